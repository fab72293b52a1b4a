//! The deadlines of the simulated state machine, and the checks of its timer.
//!
//! Invariants that are checked:
//! - `timer-due`: the timer fires only if a deadline is due, and only once a second for a deadline that stays due.
//! - `timer-first`: no command is applied while the timer is due.
//! - `timer-same`: on every node, the timer fires at the same entries and for the same deadlines.
//! - `timer-entry`: a leader writes an entry for the timer only if the timer is due, and if it has applied its previous
//!   such entry and those of earlier leaders. The empty entries with which a database replaces a full snapshot look the
//!   same, so this is not checked while there is such a snapshot.

use std::collections::BTreeMap;

use processes::Random;
use raft_actor::simulation::TimerEntry;
use raft_actor::{EntryContext, LogIndex, Term};

use crate::events::{Counts, Event};

/// The documented pause after a call that has not advanced the deadline.
pub(crate) const RETRY_MS: u64 = 1_000;
const DEADLINE_COUNT: usize = 4;
/// Deadlines are multiples of this time, so that several of them are often equal.
const GRID_MS: u64 = 200;

/// What a command does to the deadlines.
#[derive(Clone, Copy, Debug)]
pub(crate) struct DeadlineChange {
    /// Which of the deadlines changes.
    pub(crate) slot: u8,
    /// The time from the command to the deadline, which is then rounded down, possibly into the past. `None` cancels
    /// the deadline.
    pub(crate) delay_ms: Option<u16>,
    /// How many of the next calls of the timer do nothing, so that a deadline stays in the past.
    pub(crate) ignored_calls: u8,
}

impl DeadlineChange {
    pub(crate) fn random(random: &mut Random) -> Self {
        let delay_ms = random.below(1_000) as u16;
        Self {
            slot: random.below(DEADLINE_COUNT as u64) as u8,
            delay_ms: random.permille(800).then_some(delay_ms),
            ignored_calls: if random.permille(50) { 2 } else { 0 },
        }
    }

    pub(crate) fn encode(self) -> [u8; 4] {
        let [high, low] = self.delay_ms.unwrap_or(u16::MAX).to_be_bytes();
        [self.slot, high, low, self.ignored_calls]
    }

    pub(crate) fn decode([slot, high, low, ignored_calls]: [u8; 4]) -> Self {
        Self {
            slot,
            delay_ms: Some(u16::from_be_bytes([high, low])).filter(|ms| *ms != u16::MAX),
            ignored_calls,
        }
    }
}

/// The part of the replicated state that concerns the timer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Deadlines {
    /// The log time of each deadline, or 0 if it is not set.
    times_ms: [u64; DEADLINE_COUNT],
    pub(crate) ignored_calls: u64,
    /// How often the timer has fired.
    call_count: u64,
    /// The deadline that the last call has left in the past, or 0. The library keeps its own record of this.
    overdue_ms: u64,
    last_call_ms: u64,
}

impl Deadlines {
    pub(crate) fn next(&self) -> Option<u64> {
        self.times_ms.into_iter().filter(|ms| *ms > 0).min()
    }

    /// Returns the log time from which the timer must fire.
    pub(crate) fn due_ms(&self) -> Option<u64> {
        self.next().map(|ms| {
            if ms <= self.overdue_ms {
                self.last_call_ms + RETRY_MS
            } else {
                ms
            }
        })
    }

    pub(crate) fn is_due(&self, now_ms: u64) -> bool {
        self.due_ms().is_some_and(|due_ms| due_ms <= now_ms)
    }

    /// Applies a change, and returns what has happened.
    pub(crate) fn change(&mut self, change: DeadlineChange, now_ms: u64) -> Option<Event> {
        let round = |delay_ms| ((now_ms + u64::from(delay_ms)) / GRID_MS * GRID_MS).max(1);
        let time_ms = change.delay_ms.map_or(0, round);
        self.ignored_calls = self.ignored_calls.max(change.ignored_calls.into());
        let slot = &mut self.times_ms[usize::from(change.slot)];
        match (std::mem::replace(slot, time_ms), time_ms) {
            (0, _) => None,
            (_, 0) => Some(Event::DeadlineCancelled),
            _ => Some(Event::DeadlineMoved),
        }
    }

    /// Handles a call of the timer. It removes only the earliest deadlines, so later ones need further calls.
    pub(crate) fn fire(&mut self, now_ms: u64) {
        let next_ms = self.next().unwrap_or_default();
        self.call_count += 1;
        self.last_call_ms = now_ms;

        if self.ignored_calls > 0 {
            self.ignored_calls -= 1;
            self.overdue_ms = next_ms;
        } else {
            self.times_ms = self.times_ms.map(|ms| if ms == next_ms { 0 } else { ms });
            self.overdue_ms = 0;
        }
    }

    pub(crate) fn to_numbers(self) -> [u64; 8] {
        let [a, b, c, d] = self.times_ms;
        let ignored = self.ignored_calls;
        let count = self.call_count;
        [
            a,
            b,
            c,
            d,
            ignored,
            count,
            self.overdue_ms,
            self.last_call_ms,
        ]
    }

    pub(crate) fn from_numbers(numbers: [u64; 8]) -> Self {
        let [
            times_ms @ ..,
            ignored_calls,
            call_count,
            overdue_ms,
            last_call_ms,
        ] = numbers;
        Self {
            times_ms,
            ignored_calls,
            call_count,
            overdue_ms,
            last_call_ms,
        }
    }
}

/// The calls of the timer in the whole cluster, and the state needed to check them.
#[derive(Default)]
pub(crate) struct TimerChecker {
    /// The entry of each call, and the deadlines before the call.
    calls: Vec<(EntryContext, Deadlines)>,
    /// The deadlines after each entry at which they have changed.
    deadlines: BTreeMap<LogIndex, Deadlines>,
    /// The last entry that the leader of each term has written for the timer.
    last_entries: BTreeMap<Term, LogIndex>,
}

impl TimerChecker {
    /// Returns the deadlines after the entry `index`.
    pub(crate) fn deadlines_at(&self, index: LogIndex) -> Deadlines {
        let last = self.deadlines.range(..=index).next_back();
        last.map(|(_, deadlines)| *deadlines).unwrap_or_default()
    }

    /// Returns the first entry after `index` at which the timer has fired.
    pub(crate) fn first_call_after(&self, index: LogIndex) -> Option<EntryContext> {
        let position = self.calls.partition_point(|(at, _)| at.index <= index);
        self.calls.get(position).map(|(at, _)| *at)
    }

    pub(crate) fn record_deadlines(&mut self, index: LogIndex, deadlines: Deadlines) {
        self.deadlines.insert(index, deadlines);
    }

    /// Checks a call of the timer at the entry `at`, on a state machine that had the deadlines `before`. Returns
    /// whether this is the first state machine that has got so far.
    pub(crate) fn check_call(
        &mut self,
        at: EntryContext,
        before: Deadlines,
        counts: &mut Counts,
    ) -> Result<bool, String> {
        if !before.is_due(at.log_time_ms) {
            return Err(format!("timer-due: fired at {at:?} with {before:?}"));
        }
        if let Some(first) = self.calls.get(before.call_count as usize) {
            return if *first == (at, before) {
                Ok(false)
            } else {
                Err(format!(
                    "timer-same: fired at {at:?} with {before:?}, instead of {first:?}"
                ))
            };
        }

        let equal = before
            .times_ms
            .iter()
            .filter(|ms| Some(**ms) == before.next());
        let last_index = self.calls.last().map(|(last, _)| last.index);
        counts.add(Event::TimerFired);
        counts.add_if(equal.count() > 1, Event::DeadlinesEqual);
        counts.add_if(last_index == Some(at.index), Event::TimerFiredTwice);
        counts.add_if(before.due_ms() != before.next(), Event::TimerRetried);
        self.calls.push((at, before));
        Ok(true)
    }

    /// Checks an entry for the timer that a node writes to its log. The leader writes it before any follower.
    pub(crate) fn check_entry(
        &mut self,
        entry: TimerEntry,
        may_be_empty: bool,
        counts: &mut Counts,
    ) -> Result<(), String> {
        let last_index = self.last_entries.entry(entry.id.term).or_default();
        if entry.id.index <= *last_index {
            return Ok(());
        }
        let previous = std::mem::replace(last_index, entry.id.index);
        let deadlines = self.deadlines_at(entry.applied.index);
        let is_current = entry.applied.term == entry.id.term && entry.applied.index >= previous;
        if is_current && deadlines.is_due(entry.timestamp_ms) {
            counts.add(Event::TimerEntryWritten);
        } else if may_be_empty {
            counts.add(Event::EmptyEntryWritten);
        } else {
            return Err(format!(
                "timer-entry: {entry:?} follows entry {previous}, with {deadlines:?}"
            ));
        }
        Ok(())
    }
}
