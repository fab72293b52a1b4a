//! Checks what the nodes have applied and which answers their callers have received.
//!
//! Invariants that are checked:
//! - `one-order`: every node applies the same commands in the same order, with the same indexes, log times and
//!   versions.
//! - `applied-once`: no command is applied twice.
//! - `outcome-true`: a committed command has the index and the response that its caller received. A command is never
//!   applied if its caller received an error that says it was not applied.
//! - `read-fresh`: a read sees every command whose outcome was known when the read started, and every command that an
//!   earlier read saw.
//! - `state-whole`: a snapshot holds the state of the commands that it covers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use raft_actor::simulation::TimerEntry;
use raft_actor::{EntryContext, LogIndex};

use crate::events::Counts;
use crate::log_time::LogTimeChecker;
use crate::order::OrderChecker;
use crate::timers::{Deadlines, TimerChecker};

/// The unique number of a command.
pub(crate) type CommandId = u64;

/// A command as it was passed to a state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct AppliedCommand {
    pub(crate) command: CommandId,
    pub(crate) context: EntryContext,
    pub(crate) machine_version: u32,
    pub(crate) is_refused: bool,
    /// The deadlines before the command.
    pub(crate) deadlines: Deadlines,
}

/// The commands that the nodes of a cluster have applied, and the state needed to check them.
#[derive(Default)]
pub(crate) struct History {
    pub(crate) now: Duration,
    pub(crate) log_time: LogTimeChecker,
    pub(crate) clocks: crate::time_of_day::SystemClocks,
    pub(crate) order: OrderChecker,
    pub(crate) timers: TimerChecker,
    /// Until this time, nodes with a database may cause empty entries, which look like the entries for the timer.
    pub(crate) empty_entries_until: Duration,
    /// The events that the checks of the history have counted.
    pub(crate) counts: Counts,
    /// The highest version that a state machine has used.
    pub(crate) highest_version: u32,
    /// An index at which the cluster uses library version 2, which has timers and records refusals.
    pub(crate) library_switched_by: Option<LogIndex>,
    /// When each command was first proposed.
    proposal_times: Vec<Duration>,
    /// The applied commands in log order.
    log: Vec<AppliedCommand>,
    /// The position of each command among the applied commands, starting at 1.
    positions: BTreeMap<CommandId, u64>,
    /// For each applied command, the digest of all commands up to and including that command.
    prefix_digests: Vec<u64>,
    /// The commands that must never be applied, because their callers received an error that says they were not
    /// applied.
    forbidden_commands: BTreeSet<CommandId>,
    /// The names of the checks whose violations are ignored.
    pub(crate) skipped: Vec<String>,
    violation: Option<String>,
}

/// A handle to the history, shared by all state machines and the checks.
#[derive(Clone, Default)]
pub(crate) struct SharedHistory(Arc<Mutex<History>>);

impl SharedHistory {
    pub(crate) fn lock(&self) -> MutexGuard<'_, History> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl History {
    /// Records a violation. Only the first one is kept.
    pub(crate) fn record_violation(&mut self, what: String) {
        if !self.skipped.iter().any(|check| what.starts_with(check)) {
            self.violation.get_or_insert(what);
        }
    }

    pub(crate) fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    /// The number of commands that at least one node has applied.
    pub(crate) fn len(&self) -> u64 {
        self.log.len() as u64
    }

    /// The first command that was applied.
    pub(crate) fn first_command(&self) -> Option<AppliedCommand> {
        self.log.first().copied()
    }

    /// Returns the number of commands up to and including `index`.
    pub(crate) fn count_through(&self, index: LogIndex) -> u64 {
        self.log
            .partition_point(|applied| applied.context.index <= index) as u64
    }

    /// Returns the first command after `index`.
    pub(crate) fn first_after(&self, index: LogIndex) -> Option<AppliedCommand> {
        self.log.get(self.count_through(index) as usize).copied()
    }

    /// Allocates the number for a new command, and records `now` as the time of its proposal.
    pub(crate) fn record_proposal(&mut self, now: Duration) -> CommandId {
        self.proposal_times.push(now);
        self.proposal_times.len() as CommandId
    }

    /// Returns a digest of all applied commands.
    pub(crate) fn digest(&self) -> u64 {
        self.prefix_digests.last().copied().unwrap_or(0)
    }

    /// Returns the position of an applied command among all commands (starting at 1), and its log index.
    pub(crate) fn position_of(&self, command: CommandId) -> Option<(u64, u64)> {
        let place = *self.positions.get(&command)?;
        Some((place, self.log[place as usize - 1].context.index.0))
    }

    /// Returns the index of a command that the state machine has refused.
    pub(crate) fn refusal_index(&self, command: CommandId) -> Option<LogIndex> {
        let applied = self.log[*self.positions.get(&command)? as usize - 1];
        applied.is_refused.then_some(applied.context.index)
    }

    /// Records that a command must never be applied, because its caller received an error that says it was not applied.
    pub(crate) fn record_not_applied(&mut self, command: CommandId) {
        if let Some((_, index)) = self.position_of(command) {
            self.record_violation(format!(
                "outcome-true: command {command} is at index {index}, \
                 but its caller was told that it is certainly not applied"
            ));
        }
        self.forbidden_commands.insert(command);
    }

    /// Checks and records the next command of a state machine that has applied `count` commands.
    pub(crate) fn record_applied(&mut self, count: u64, applied: AppliedCommand) {
        let command = applied.command;
        let index = applied.context.index;
        if applied.deadlines.is_due(applied.context.log_time_ms) {
            self.record_violation(format!("timer-first: the timer is due at {applied:?}"));
        }
        if let Some(before) = self.log.get(count as usize) {
            if *before != applied {
                self.record_violation(format!("one-order: {applied:?} in the place of {before:?}"));
            }
            return;
        }
        if self.forbidden_commands.contains(&command) {
            self.record_violation(format!(
                "outcome-true: command {command} was applied at index {index}, \
                 although its caller was told that it never is"
            ));
        }

        let times = [self.proposal_times[command as usize - 1], self.now];
        let [proposed, now] = times.map(|time| time.as_millis() as i64);
        let entry = (applied.context.term.0, applied.context.log_time_ms as i64);
        if let Err(what) = self.log_time.check_timestamp(entry, (proposed, now)) {
            self.record_violation(format!("{what} at index {index}"));
        }
        if let Some(time_ms) = applied.context.unix_time_ms()
            && let Err(what) =
                self.clocks
                    .check((entry.0, time_ms as i64), (proposed, now), &mut self.counts)
        {
            self.record_violation(format!("{what} at index {index}"));
        }

        self.log.push(applied);
        let digest = extend_digest(self.digest(), command);
        self.prefix_digests.push(digest);
        if self.positions.insert(command, self.len()).is_some() {
            self.record_violation(format!(
                "applied-once: command {command} was applied a second time, at index {index}"
            ));
        }

        let term = applied.context.term;
        if let Err(what) = self.order.check_applied(command, term, &mut self.counts) {
            self.record_violation(format!("{what}, at index {index}"));
        }
    }

    /// Checks and records a call of the timer, which has changed the deadlines from `before` to `after`.
    pub(crate) fn record_timer(&mut self, at: EntryContext, before: Deadlines, after: Deadlines) {
        match self.timers.check_call(at, before, &mut self.counts) {
            Ok(true) => self.timers.record_deadlines(at.index, after),
            Ok(false) => {}
            Err(what) => self.record_violation(what),
        }
    }

    /// Checks an entry that a node writes for the timer.
    pub(crate) fn record_timer_entry(&mut self, entry: TimerEntry) {
        let may_be_empty = self.now < self.empty_entries_until;
        if let Err(what) = self
            .timers
            .check_entry(entry, may_be_empty, &mut self.counts)
        {
            self.record_violation(what);
        }
    }

    /// Checks that a snapshot of `count` commands has the digest of those commands.
    pub(crate) fn check_snapshot(&mut self, count: u64, digest: u64) {
        let expected = match count {
            0 => Some(0),
            _ => self.prefix_digests.get(count as usize - 1).copied(),
        };
        if expected != Some(digest) {
            self.record_violation(format!(
                "state-whole: a snapshot of {count} commands has another state than they make"
            ));
        }
    }
}

pub(crate) fn extend_digest(digest: u64, command: CommandId) -> u64 {
    (digest.rotate_left(5) ^ command).wrapping_mul(0x517c_c1b7_2722_0a95)
}
