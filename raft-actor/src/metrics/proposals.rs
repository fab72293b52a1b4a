//! Counts the results of this process's proposals.
//!
//! Invariant: this is the only metric that is updated for each proposal, so an update must cost almost nothing.

use std::time::Duration;

use super::registry::{Counter, Histogram, Registry};
use crate::ProposeError;
use crate::ledger::EntryOutcome;

/// The number of proposals with each result, and the latency of the committed ones.
pub(crate) struct ProposalMetrics {
    result_counters: [Counter; RESULT_LABELS.len()],
    duration: Histogram,
}

/// The result of a proposal. Each variant is one value of the label `outcome`.
#[derive(Clone, Copy)]
enum ProposalResult {
    Committed,
    Refused,
    Cancelled,
    Forgotten,
    SessionExpired,
    TooManySessions,
    TooLarge,
    Invalid,
    Busy,
    NoLeader,
    Superseded,
    ShuttingDown,
    Failed,
    Unknown,
}

/// The labels of [`ProposalResult`]s, in the same order.
const RESULT_LABELS: [&str; 14] = [
    "committed",
    "refused",
    "cancelled",
    "forgotten",
    "session_expired",
    "too_many_sessions",
    "too_large",
    "invalid",
    "busy",
    "no_leader",
    "superseded",
    "shutting_down",
    "failed",
    "unknown",
];

impl ProposalMetrics {
    pub(crate) fn new(registry: &Registry) -> Self {
        Self {
            result_counters: RESULT_LABELS
                .map(|label| registry.counter("raft_proposals_total", &[("outcome", label)])),
            duration: registry.histogram("raft_proposal_duration_seconds", &[]),
        }
    }

    /// Counts an answered proposal. `took` is the time since the node received it.
    pub(crate) fn record_outcome(
        &self,
        outcome: Result<&EntryOutcome, &ProposeError>,
        took: Duration,
    ) {
        let outcome = match outcome {
            Ok(outcome) => outcome,
            Err(error) => {
                self.record_error(error);
                return;
            }
        };

        let result = match outcome {
            EntryOutcome::Applied {
                response: Err(reason),
                ..
            } if crate::machine::encoding_failure(reason).is_none() => ProposalResult::Refused,
            EntryOutcome::Applied { .. }
            | EntryOutcome::SessionOpened { .. }
            | EntryOutcome::SessionClosed => {
                self.duration.record(took);
                ProposalResult::Committed
            }
            EntryOutcome::Cancelled { .. } => ProposalResult::Cancelled,
            EntryOutcome::ResponseForgotten { .. } | EntryOutcome::AlreadyAcknowledged => {
                ProposalResult::Forgotten
            }
            EntryOutcome::SessionExpired => ProposalResult::SessionExpired,
            EntryOutcome::TooManySessions => ProposalResult::TooManySessions,
            EntryOutcome::SequenceTooHigh { .. } | EntryOutcome::Malformed => {
                ProposalResult::Invalid
            }
        };
        self.count_result(result);
    }

    /// Counts a proposal that is answered with an error.
    pub(crate) fn record_error(&self, error: &ProposeError) {
        self.count_result(match error {
            ProposeError::TooLarge { .. } => ProposalResult::TooLarge,
            ProposeError::Busy => ProposalResult::Busy,
            ProposeError::NoLeader { .. } | ProposeError::Outnumbered => ProposalResult::NoLeader,
            ProposeError::Superseded => ProposalResult::Superseded,
            ProposeError::ShuttingDown => ProposalResult::ShuttingDown,
            ProposeError::Failed(_) => ProposalResult::Failed,
            ProposeError::Refused { .. } => ProposalResult::Refused,
            ProposeError::ResponseNotEncoded { .. } | ProposeError::ResponseNotDecoded { .. } => {
                ProposalResult::Committed
            }
            ProposeError::Cancelled => ProposalResult::Cancelled,
            ProposeError::SessionExpired(_) => ProposalResult::SessionExpired,
            ProposeError::TooManySessions => ProposalResult::TooManySessions,
            ProposeError::Done(_) | ProposeError::ResponseForgotten { .. } => {
                ProposalResult::Forgotten
            }
            ProposeError::BeyondWindow(_)
            | ProposeError::InvalidCommand(_)
            | ProposeError::SequenceZero
            | ProposeError::Malformed => ProposalResult::Invalid,
            ProposeError::Unknown { .. } => ProposalResult::Unknown,
        });
    }

    fn count_result(&self, result: ProposalResult) {
        self.result_counters[result as usize].increment(1);
    }
}

#[cfg(test)]
mod tests {
    use raft_core::NodeId;

    use super::*;

    #[test]
    fn each_result_has_its_own_label() {
        let registry = Registry::new(NodeId(1));
        let proposals = ProposalMetrics::new(&registry);
        for error in [
            ProposeError::Busy,
            ProposeError::ShuttingDown,
            ProposeError::Malformed,
        ] {
            proposals.record_error(&error);
        }
        proposals.count_result(ProposalResult::Committed);
        proposals.count_result(ProposalResult::Unknown);

        let text = registry.render();
        for (at, label) in RESULT_LABELS.iter().enumerate() {
            let is_counted =
                ["busy", "shutting_down", "invalid", "committed", "unknown"].contains(label);
            let count = u64::from(is_counted);
            let line = format!("raft_proposals_total{{node=\"1\",outcome=\"{label}\"}} {count}\n");
            assert!(text.contains(&line), "{at}: {line} is not in {text}");
        }
    }
}
