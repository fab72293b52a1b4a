//! The delivered messages, the changes of the cluster between them, and the scroll position.
//!
//! The size of the history is limited. Plain mode can show older messages that are still in the log. The view either
//! follows the newest message or has its bottom row anchored to a message, so that new messages and width changes do
//! not move the text that the user is reading.
//!
//! Invariant: the messages are in log order, and a change of leader precedes the messages of its term.

use std::collections::VecDeque;

use raft_actor::Term;
use unicode_segmentation::UnicodeSegmentation;

use super::changes::Change;
use super::names::Names;
use super::wrap;
use crate::chat::Message;

const MESSAGES_MAX: usize = 10_000;
/// The maximum length of a message text, in bytes. Longer texts are truncated.
const TEXT_LEN_MAX: usize = 4096;
/// The maximum length of a sender name, in characters. Longer names are truncated.
const NAME_CHARS_MAX: usize = 32;

/// One message, or one change of the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) source: Source,
    term: Term,
    pub(crate) text: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    Message { index: u64, from: String },
    Change(Change),
}

impl Entry {
    /// The key by which the history is sorted. A change follows a message with the same index.
    fn order(&self) -> (Term, u64, bool) {
        match self.source {
            Source::Message { index, .. } => (self.term, index, false),
            Source::Change(change) => (self.term, change.index.0, true),
        }
    }
}

/// One screen row of a wrapped message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Row<'a> {
    pub(crate) entry: &'a Entry,
    pub(crate) is_first: bool,
    pub(crate) text: String,
}

/// The position of the bottom visible row: row `rows`, counted from 1, of the message with this `number`.
#[derive(Clone, Copy, Debug)]
struct Bottom {
    number: u64,
    rows: usize,
}

/// The most recent delivered messages and the scroll position.
#[derive(Debug, Default)]
pub(crate) struct History {
    entries: VecDeque<Entry>,
    /// The sequence number of the first entry. Unlike log indexes, these numbers have no gaps.
    first: u64,
    /// The scroll position, or `None` while the view follows the newest message.
    bottom: Option<Bottom>,
    /// How many messages there were when the view stopped following.
    seen: u64,
    name_width: usize,
    last_index: u64,
    last_term: Term,
}

impl History {
    /// Adds the message that was delivered at `index`, after all earlier messages.
    pub(crate) fn push(&mut self, index: u64, term: Term, message: &Message) {
        let from: String = message.from.chars().take(NAME_CHARS_MAX).collect();
        let from = wrap::printable(&from).replace('\n', "\\n");

        self.name_width = self.name_width.max(wrap::width(&from));
        self.last_index = index;
        self.last_term = term;
        self.insert(Entry {
            source: Source::Message { index, from },
            term,
            text: kept(&message.text),
        });
    }

    pub(crate) fn push_change(&mut self, change: Change, names: &Names) {
        self.insert(Entry {
            source: Source::Change(change),
            term: change.term,
            text: change.describe(names),
        });
    }

    /// Describes the changes again, because the name of a node can arrive after a change about it.
    pub(crate) fn update_names(&mut self, names: &Names) {
        for entry in &mut self.entries {
            if let Source::Change(change) = &entry.source {
                entry.text = change.describe(names);
            }
        }
    }

    /// Inserts `entry` in its order, because a node that restarts knows the leader before it has delivered the old
    /// messages. Drops the oldest entry if the history is full.
    fn insert(&mut self, entry: Entry) {
        let at = self
            .entries
            .partition_point(|other| other.order() <= entry.order());
        self.entries.insert(at, entry);

        if let Some(bottom) = &mut self.bottom
            && bottom.number >= self.first + at as u64
        {
            bottom.number += 1;
            self.seen += 1;
        }

        if self.entries.len() > MESSAGES_MAX {
            self.entries.pop_front();
            self.first += 1;
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// The log index of the last message, or 0 if there is none.
    pub(crate) fn last_index(&self) -> u64 {
        self.last_index
    }

    /// The term of the last message, or 0 if there is none.
    pub(crate) fn last_term(&self) -> Term {
        self.last_term
    }

    /// The width of the widest sender name so far, in columns.
    pub(crate) fn name_width(&self) -> usize {
        self.name_width
    }

    /// The number of messages that arrived since the user scrolled up, or `None` while the view follows the newest one.
    pub(crate) fn unseen(&self) -> Option<u64> {
        self.bottom.map(|_| self.end() - self.seen)
    }

    /// Scrolls to the newest message and follows new ones.
    pub(crate) fn follow(&mut self) {
        self.bottom = None;
    }

    fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    fn entry(&self, number: u64) -> Option<&Entry> {
        let at = usize::try_from(number.checked_sub(self.first)?).ok()?;
        self.entries.get(at)
    }

    fn rows_of(&self, number: u64, columns: usize) -> usize {
        self.entry(number)
            .map_or(0, |entry| wrap::wrap(&entry.text, columns).len())
    }

    /// Returns the position of the bottom visible row, or `None` if the history is empty.
    fn bottom(&self, columns: usize) -> Option<Bottom> {
        if self.entries.is_empty() {
            return None;
        }

        let number = match self.bottom {
            Some(bottom) => bottom.number.max(self.first),
            None => self.end() - 1,
        };

        let all = self.rows_of(number, columns);
        let rows = match self.bottom {
            Some(bottom) if bottom.number == number => bottom.rows.min(all),
            _ => all,
        };
        Some(Bottom { number, rows })
    }

    /// Scrolls up by `rows`, stopping when the first row reaches the top of the screen.
    pub(crate) fn scroll_up(&mut self, rows: usize, columns: usize, height: usize) {
        let Some(start) = self.bottom(columns) else {
            return;
        };

        let wanted = height.saturating_add(rows);
        let mut above = start.rows;
        let mut number = start.number;
        while above < wanted && number > self.first {
            number -= 1;
            above += self.rows_of(number, columns);
        }

        let mut left = above.saturating_sub(height).min(rows);
        if left == 0 {
            return;
        }

        let mut bottom = start;
        while left >= bottom.rows {
            left -= bottom.rows;
            bottom.number -= 1;
            bottom.rows = self.rows_of(bottom.number, columns);
        }
        bottom.rows -= left;

        if self.bottom.is_none() {
            self.seen = self.end();
        }
        self.bottom = Some(bottom);
    }

    /// Scrolls down by `rows`. At the end of the history, the view follows new messages again.
    pub(crate) fn scroll_down(&mut self, rows: usize, columns: usize) {
        if self.bottom.is_none() {
            return;
        }
        let Some(mut bottom) = self.bottom(columns) else {
            return;
        };

        bottom.rows = bottom.rows.saturating_add(rows);
        loop {
            let all = self.rows_of(bottom.number, columns);
            let is_last = bottom.number + 1 == self.end();
            if is_last && bottom.rows >= all {
                self.follow();
                return;
            }
            if bottom.rows <= all {
                break;
            }
            bottom.rows -= all;
            bottom.number += 1;
        }

        self.bottom = Some(bottom);
    }

    /// Returns at most `height` visible rows, from top to bottom, with the text wrapped to `columns`.
    pub(crate) fn visible(&self, columns: usize, height: usize) -> Vec<Row<'_>> {
        let Some(bottom) = self.bottom(columns) else {
            return Vec::new();
        };

        let mut rows = VecDeque::new();
        let mut number = bottom.number;
        let mut take = bottom.rows;
        while rows.len() < height
            && let Some(entry) = self.entry(number)
        {
            let wrapped = wrap::wrap(&entry.text, columns);
            for (at, text) in wrapped.into_iter().take(take).enumerate().rev() {
                rows.push_front(Row {
                    entry,
                    is_first: at == 0,
                    text,
                });
            }

            take = usize::MAX;
            let Some(before) = number.checked_sub(1) else {
                break;
            };
            number = before;
        }

        // If the screen has become wider, the rows so far may not fill it. Add the rows below the anchor.
        let mut below = bottom;
        while rows.len() < height
            && let Some(entry) = self.entry(below.number)
        {
            let wrapped = wrap::wrap(&entry.text, columns);
            for (at, text) in wrapped.into_iter().enumerate().skip(below.rows) {
                rows.push_back(Row {
                    entry,
                    is_first: at == 0,
                    text,
                });
            }
            below = Bottom {
                number: below.number + 1,
                rows: 0,
            };
        }

        if below.number == bottom.number {
            rows.drain(..rows.len().saturating_sub(height));
        } else {
            rows.truncate(height);
        }
        rows.into()
    }
}

/// Truncates `text` to [`TEXT_LEN_MAX`] bytes, escapes it for the screen, and appends the number of bytes omitted.
fn kept(text: &str) -> String {
    if text.len() <= TEXT_LEN_MAX {
        return wrap::printable(text);
    }

    let grapheme_boundary = text
        .grapheme_indices(true)
        .map(|(at, _)| at)
        .take_while(|at| *at <= TEXT_LEN_MAX)
        .last();
    let cut = match grapheme_boundary {
        Some(at) if at > 0 => at,
        _ => text.floor_char_boundary(TEXT_LEN_MAX),
    };

    format!(
        "{}… ({} more bytes)",
        wrap::printable(&text[..cut]),
        text.len() - cut
    )
}

#[cfg(test)]
mod tests;
