//! The input line: an editor that works on grapheme clusters and can recall earlier lines.

use std::collections::VecDeque;

use unicode_segmentation::{GraphemeCursor, UnicodeSegmentation};

use super::wrap;
use crate::chat;

/// How many lines are remembered.
const LINES_MAX: usize = 100;
/// The maximum length of a line, in bytes. Input beyond the limit is dropped.
pub(super) const LINE_LEN_MAX: usize = 64 << 10;

/// A line editor.
#[derive(Debug, Default)]
pub(crate) struct Input {
    text: String,
    /// The cursor position, as a byte offset on a grapheme boundary.
    cursor: usize,
    before: VecDeque<String>,
    /// While an earlier line is shown: its index in `before` (0 is the newest), and the unfinished line that it
    /// replaced.
    recalled: Option<(usize, String)>,
}

impl Input {
    pub(crate) fn text(&self) -> &str {
        &self.text
    }

    /// Returns the line and clears the editor. Saves the line for recall, unless it is blank or repeats the previous
    /// one.
    pub(crate) fn take(&mut self) -> String {
        let text = std::mem::take(&mut self.text);
        self.cursor = 0;
        self.recalled = None;

        if !text.trim().is_empty() && self.before.front() != Some(&text) {
            self.before.truncate(LINES_MAX - 1);
            self.before.push_front(text.clone());
        }
        text
    }

    /// Inserts `text` at the cursor, dropping control characters other than newlines and tabs. Returns `false` if the
    /// text was truncated to fit the length limit.
    pub(crate) fn insert(&mut self, text: &str) -> bool {
        let mut text: String = text
            .replace("\r\n", "\n")
            .replace('\r', "\n")
            .chars()
            .filter(|c| matches!(c, '\n' | '\t') || !c.is_control())
            .collect();

        let room = LINE_LEN_MAX - self.text.len();
        let fits = text.len() <= room;
        while text.len() > room {
            text.pop();
        }

        self.text.insert_str(self.cursor, &text);
        self.cursor += text.len();
        self.leave_character();
        fits
    }

    /// Moves the cursor forward to a grapheme boundary, because an edit can merge the characters around the cursor.
    fn leave_character(&mut self) {
        while !self.is_border(self.cursor) {
            self.cursor += self.text[self.cursor..]
                .chars()
                .next()
                .map_or(1, char::len_utf8);
        }
    }

    fn is_border(&self, at: usize) -> bool {
        GraphemeCursor::new(at, self.text.len(), true)
            .is_boundary(&self.text, 0)
            .unwrap_or(true)
    }

    fn before_cursor(&self) -> usize {
        self.text[..self.cursor]
            .grapheme_indices(true)
            .next_back()
            .map_or(0, |(at, _)| at)
    }

    fn behind_cursor(&self) -> usize {
        let next = self.text[self.cursor..].graphemes(true).next();
        self.cursor + next.map_or(0, str::len)
    }

    fn word_before_cursor(&self) -> usize {
        let text = self.text[..self.cursor].trim_end();
        text.char_indices()
            .rev()
            .find(|(_, c)| c.is_whitespace())
            .map_or(0, |(at, c)| at + c.len_utf8())
    }

    fn word_behind_cursor(&self) -> usize {
        let behind = &self.text[self.cursor..];
        let word = behind.len() - behind.trim_start().len();
        let end = behind[word..]
            .find(char::is_whitespace)
            .map_or(behind.len(), |at| word + at);
        self.cursor + end
    }

    pub(crate) fn left(&mut self) {
        self.cursor = self.before_cursor();
    }

    pub(crate) fn right(&mut self) {
        self.cursor = self.behind_cursor();
    }

    pub(crate) fn word_left(&mut self) {
        self.cursor = self.word_before_cursor();
    }

    pub(crate) fn word_right(&mut self) {
        self.cursor = self.word_behind_cursor();
    }

    pub(crate) fn home(&mut self) {
        self.cursor = 0;
    }

    pub(crate) fn end(&mut self) {
        self.cursor = self.text.len();
    }

    pub(crate) fn backspace(&mut self) {
        self.delete_back_to(self.before_cursor());
    }

    pub(crate) fn delete(&mut self) {
        self.text.drain(self.cursor..self.behind_cursor());
        self.leave_character();
    }

    pub(crate) fn delete_word(&mut self) {
        self.delete_back_to(self.word_before_cursor());
    }

    pub(crate) fn delete_to_start(&mut self) {
        self.delete_back_to(0);
    }

    pub(crate) fn delete_to_end(&mut self) {
        self.text.truncate(self.cursor);
    }

    fn delete_back_to(&mut self, start: usize) {
        self.text.drain(start..self.cursor);
        self.cursor = start;
        self.leave_character();
    }

    /// Recalls the previous line.
    pub(crate) fn up(&mut self) {
        let at = self.recalled.as_ref().map_or(0, |(at, _)| at + 1);
        let Some(line) = self.before.get(at) else {
            return;
        };

        let shown = std::mem::replace(&mut self.text, line.clone());
        let typed = match self.recalled.take() {
            Some((_, typed)) => typed,
            None => shown,
        };
        self.recalled = Some((at, typed));
        self.end();
    }

    /// Recalls the next line. After the newest one, restores the unfinished line.
    pub(crate) fn down(&mut self) {
        let Some((at, typed)) = self.recalled.take() else {
            return;
        };

        if at == 0 {
            self.text = typed;
        } else {
            self.text = self.before[at - 1].clone();
            self.recalled = Some((at - 1, typed));
        }
        self.end();
    }

    /// Returns the part of the line that fits in `columns`, and the column of the cursor. Text before the cursor takes
    /// priority, and text after it fills the remaining space.
    pub(crate) fn window(&self, columns: usize) -> (String, usize) {
        let columns = columns.max(1);
        let (before, after) = self.text.split_at(self.cursor);

        let mut shown = Vec::new();
        let mut cursor = 0;
        let mut used = 0;
        for grapheme in before.graphemes(true).rev().map(on_one_row) {
            // One column is left for the cursor.
            if used + wrap::max_width(grapheme) >= columns {
                break;
            }
            used += wrap::max_width(grapheme);
            cursor += wrap::width(grapheme);
            shown.push(grapheme);
        }
        shown.reverse();

        for grapheme in after.graphemes(true).map(on_one_row) {
            used += wrap::max_width(grapheme);
            if used > columns {
                break;
            }
            shown.push(grapheme);
        }

        (shown.concat(), cursor)
    }
}

fn on_one_row(grapheme: &str) -> &str {
    match grapheme {
        "\n" => "⏎",
        "\t" => " ",
        grapheme if grapheme.contains(chat::must_escape) => "�",
        grapheme => grapheme,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(text: &str) -> Input {
        let mut input = Input::default();
        assert!(input.insert(text));
        input
    }

    #[test]
    fn editing_goes_by_characters_as_shown() {
        let mut line = input("ae\u{301}👩‍👩‍👧b");
        line.left();
        line.backspace();
        assert_eq!(line.text(), "ae\u{301}b");

        line.left();
        line.delete();
        assert_eq!(line.text(), "ab");
        line.insert("x");
        assert_eq!(line.text(), "axb");

        line.home();
        line.backspace();
        line.left();
        line.delete();
        line.end();
        line.delete();
        line.right();
        line.insert("!");
        assert_eq!(line.text(), "xb!");
    }

    #[test]
    fn a_joining_character_does_not_leave_the_cursor_within_another() {
        let mut line = input("👩👧");
        line.left();
        line.insert("\u{200d}");
        line.backspace();
        assert!(line.text().is_char_boundary(line.cursor));

        line.home();
        line.insert("e");
        line.insert("\u{301}");
        line.left();
        assert_eq!(line.cursor, 0);
    }

    #[test]
    fn words_and_ends_are_deleted() {
        let mut line = input("one  two three  ");
        line.delete_word();
        assert_eq!(line.text(), "one  two ");
        line.word_left();
        line.delete_to_end();
        assert_eq!(line.text(), "one  ");

        line.insert("é");
        line.word_left();
        line.word_left();
        line.word_right();
        assert_eq!(line.cursor, 3);
        line.delete_to_start();
        assert_eq!(line.text(), "  é");

        line.word_left();
        line.delete_word();
        assert_eq!(line.text(), "  é");
    }

    #[test]
    fn lines_come_back_and_so_does_what_was_being_typed() {
        let mut line = Input::default();
        for text in ["one", "two", "two", " "] {
            line.insert(text);
            line.take();
        }

        line.insert("thr");
        line.down();
        assert_eq!(line.text(), "thr");

        line.up();
        assert_eq!(line.text(), "two");
        line.up();
        line.up();
        assert_eq!(line.text(), "one");

        line.down();
        line.down();
        assert_eq!(line.text(), "thr");
    }

    #[test]
    fn a_paste_is_cleaned_and_bounded() {
        let mut line = input("a\r\nb\rc\td\x1b\0");
        assert_eq!(line.text(), "a\nb\nc\td");
        assert_eq!(line.window(20).0, "a⏎b⏎c d");
        assert!(!line.insert(&"x".repeat(LINE_LEN_MAX)));
        assert_eq!(line.text().len(), LINE_LEN_MAX);
    }

    #[test]
    fn the_cursor_is_always_in_the_window() {
        let mut line = input("abcdefghij 日本語");
        for columns in 1..30 {
            for _ in 0..20 {
                let (shown, cursor) = line.window(columns);
                assert!(
                    cursor < columns && wrap::width(&shown) <= columns,
                    "{columns}: {shown}"
                );
                line.left();
            }
            line.end();
        }

        assert_eq!(line.window(6), ("本語".into(), 4));
        line.home();
        assert_eq!(line.window(6), ("abcdef".into(), 0));

        assert_eq!(input("👍🏽👍🏽x").window(8), ("👍🏽x".into(), 3));
    }
}
