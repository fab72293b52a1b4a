//! Lets a node answer its proposals from its own ledger, if the leader's answer is lost or late.
//!
//! After a change of leader, the second copy of a proposal waits behind the whole backlog, although the first copy may
//! be applied much earlier. So the node *watches* its ledger for the id of a proposal, unless the outcome will come
//! from an entry that this node has appended itself.
//!
//! Invariants:
//! - The applier looks up the watched ids after each time slice. So an outcome is found even if a later command blocks
//!   the applier.
//! - [`Proposal::answer`] replaces an unknown outcome with the one that was found.
//! - The list holds only unanswered proposals, and those that were answered since the last tick.

use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

use raft_core::LogId;
use raft_net::lock;

use super::{Proposal, Settled};
use crate::ledger::{EntryOutcome, Ledger, Lookup};
use crate::sessions::ProposalId;

/// How long a proposal that was sent only once still waits for the leader's answer after this node has applied it. Only
/// the leader can recognise a concurrent call with the same id. The wait also keeps callers from outpacing a leader
/// that is a little slower than this node.
const LEADER_ANSWER_TIMEOUT: Duration = Duration::from_millis(500);

/// Receives the outcome of one proposal from the applier.
pub(crate) struct Watch {
    id: ProposalId,
    /// Entries up to this one are older than all copies of the proposal.
    older: LogId,
    /// The outcome, and when it was found.
    found: OnceLock<(Settled, Instant)>,
}

impl Watch {
    /// Returns the outcome if it was found, and whether it certainly belongs to an earlier call with the same id.
    pub(super) fn outcome(&self) -> Option<(Settled, bool)> {
        let (settled, _) = self.found.get()?;
        let is_cancelled = matches!(settled.outcome, EntryOutcome::Cancelled { .. });
        Some((settled.clone(), !is_cancelled && settled.at <= self.older))
    }
}

/// The watches of a node's proposals. The node shares them with the applier.
#[derive(Default)]
pub(crate) struct Watches(Mutex<Vec<Arc<Watch>>>);

impl Watches {
    /// Watches those of `proposals` that have an id. `last` is the last entry in this node's log.
    pub(crate) fn add<'p>(&self, proposals: impl Iterator<Item = &'p mut Proposal>, last: LogId) {
        let mut watches = None;
        for proposal in proposals.filter(|proposal| proposal.watch.is_none()) {
            let Some(id) = proposal.id() else { continue };
            let older = if proposal.copy_count == 0 {
                last
            } else {
                LogId::ZERO
            };

            let watch = proposal.watch.insert(Arc::new(Watch {
                id,
                older,
                found: OnceLock::new(),
            }));
            watches
                .get_or_insert_with(|| lock(&self.0))
                .push(Arc::clone(watch));
        }
    }

    fn unanswered(&self) -> MutexGuard<'_, Vec<Arc<Watch>>> {
        let mut watches = lock(&self.0);
        watches.retain(|watch| Arc::strong_count(watch) > 1);
        watches
    }

    /// Records the outcomes that `ledger` holds. The ledger must not be in the middle of a batch.
    pub(crate) fn look_up(&self, ledger: &Ledger, now: Instant) {
        for watch in self.unanswered().iter() {
            if watch.found.get().is_none()
                && let Lookup::Found(outcome) = ledger.lookup(watch.id)
                && let EntryOutcome::Applied { applied_at: at, .. }
                | EntryOutcome::ResponseForgotten { applied_at: at }
                | EntryOutcome::Cancelled { cancelled_at: at } = outcome
            {
                watch.found.get_or_init(|| (Settled { at, outcome }, now));
            }
        }
    }

    /// Whether the outcome of an unanswered proposal was found. Called on every tick.
    pub(crate) fn has_outcomes(&self) -> bool {
        self.unanswered().iter().any(|it| it.found.get().is_some())
    }
}

impl Proposal {
    /// Whether to stop waiting for the leader, because this node's ledger has the outcome. `is_sent` is whether a
    /// leader still has to answer the latest copy.
    pub(crate) fn is_settled_locally(&self, is_sent: bool, now: Instant) -> bool {
        if self.copy_count == 0 {
            return false;
        }
        let Some(watch) = &self.watch else {
            return false;
        };
        let Some((settled, found_at)) = watch.found.get() else {
            return false;
        };

        let is_only_copy = is_sent && self.copy_count == 1 && settled.at > watch.older;
        !is_only_copy || now >= *found_at + LEADER_ANSWER_TIMEOUT
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{LogIndex, Term};

    use super::*;
    use crate::ledger::Request;
    use crate::sessions::SessionId;
    use crate::shared::proposal::{Budget, ReplyTo, Waiter};

    /// The end of the log when the watch begins, and the entry after it.
    const LAST: LogId = LogId {
        term: Term(1),
        index: LogIndex(5),
    };
    const NEXT: LogId = LogId {
        term: Term(1),
        index: LogIndex(6),
    };

    /// Returns a proposal that is watched after `sent_before` copies, and whose outcome is then found at `at`.
    fn found(
        watches: &Watches,
        sent_before: u32,
        at: LogId,
        is_cancelled: bool,
        now: Instant,
    ) -> Proposal {
        let id = ProposalId {
            session: SessionId(1),
            sequence: 1,
        };
        let permit = Budget::new(1, 1).try_reserve(1).unwrap();
        let waiter = Waiter::new(ReplyTo::OwnSession(Box::new(drop)), now, now, permit);
        let mut proposal = Proposal::new(
            Request::Cancel {
                id,
                lowest_pending: 1,
            },
            waiter,
        );
        proposal.copy_count = sent_before;

        watches.add([&mut proposal].into_iter(), LAST);
        assert!(!watches.has_outcomes() && !proposal.is_settled_locally(false, now));

        let outcome = if is_cancelled {
            EntryOutcome::Cancelled { cancelled_at: at }
        } else {
            EntryOutcome::ResponseForgotten { applied_at: at }
        };
        proposal
            .watch
            .as_ref()
            .unwrap()
            .found
            .get_or_init(|| (Settled { at, outcome }, now));
        assert!(watches.has_outcomes());
        proposal
    }

    #[test]
    fn an_outcome_belongs_to_an_earlier_call_only_if_it_is_older_than_every_copy() {
        let watches = Watches::default();
        for (sent_before, at, is_cancelled, expected) in [
            (0, LAST, false, true),
            (0, NEXT, false, false),
            (0, LAST, true, false),
            (1, LAST, false, false),
        ] {
            let proposal = found(&watches, sent_before, at, is_cancelled, Instant::now());
            let (settled, is_earlier) = proposal.watch.as_ref().unwrap().outcome().unwrap();
            assert_eq!((settled.at, is_earlier), (at, expected));
        }
    }

    #[test]
    fn only_a_single_copy_that_a_leader_still_has_to_answer_waits() {
        let watches = Watches::default();
        let now = Instant::now();
        for (copies, at, is_sent, at_once, later) in [
            (0, LAST, false, false, false),
            (1, NEXT, true, false, true),
            (1, NEXT, false, true, true),
            (1, LAST, true, true, true),
            (2, NEXT, true, true, true),
        ] {
            let mut proposal = found(&watches, 0, at, false, now);
            proposal.copy_count = copies;
            let settled = [now, now + LEADER_ANSWER_TIMEOUT]
                .map(|at| proposal.is_settled_locally(is_sent, at));
            assert_eq!(settled, [at_once, later], "{copies} copies, found at {at}");
        }
    }
}
