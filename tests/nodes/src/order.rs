//! Checks that commands are applied in the order in which one node has accepted them (`sender-order`).
//!
//! The order holds across all callers and sessions of a node, until the node restarts. A command that is never applied
//! leaves a gap, which is allowed. A command that was submitted more than once is exempt, because any of its copies may
//! be the one that is applied.

use std::collections::BTreeMap;

use raft_actor::Term;

use crate::events::{Counts, Event};
use crate::history::CommandId;

/// One start of a node: the index of its host, and the id of its process.
pub(crate) type Sender = (usize, u64);

/// A command as a node has received it from a caller.
#[derive(Clone, Copy)]
struct Submission {
    sender: Sender,
    /// The position among all submissions, starting at 1.
    number: u64,
}

/// The last command of a sender that was applied.
struct LastApplied {
    command: CommandId,
    number: u64,
    term: Term,
    /// The number of the latest submission at the time when the command was applied.
    latest_number: u64,
}

/// Compares the order in which commands are applied with the order in which they were submitted.
#[derive(Default)]
pub(crate) struct OrderChecker {
    /// The submission of each command, or `None` if there were several.
    submissions: BTreeMap<CommandId, Option<Submission>>,
    latest_number: u64,
    last_applied: BTreeMap<Sender, LastApplied>,
}

impl OrderChecker {
    pub(crate) fn record_submission(&mut self, sender: Sender, command: CommandId) {
        self.latest_number += 1;
        let number = self.latest_number;
        self.submissions
            .entry(command)
            .and_modify(|submission| *submission = None)
            .or_insert(Some(Submission { sender, number }));
    }

    /// Checks the next command in the log, whose entry has the term `term`.
    pub(crate) fn check_applied(
        &mut self,
        command: CommandId,
        term: Term,
        counts: &mut Counts,
    ) -> Result<(), String> {
        let Some(&Some(Submission { sender, number })) = self.submissions.get(&command) else {
            return Ok(());
        };

        let applied = LastApplied {
            command,
            number,
            term,
            latest_number: self.latest_number,
        };
        let Some(previous) = self.last_applied.insert(sender, applied) else {
            return Ok(());
        };
        if number < previous.number {
            return Err(format!(
                "sender-order: n{} has accepted command {command} before command {}, but it is applied later",
                sender.0, previous.command
            ));
        }

        let were_both_in_flight = number <= previous.latest_number;
        counts.add_if(were_both_in_flight, Event::OrderKept);
        counts.add_if(
            were_both_in_flight && term != previous.term,
            Event::OrderKeptAcrossLeaders,
        );
        Ok(())
    }
}
