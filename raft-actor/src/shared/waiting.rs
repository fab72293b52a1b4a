//! Proposals that this node has appended as the leader, and whose entries are not applied yet.
//!
//! Invariant: no proposal stays here after the applier or the node has ended. The node's handles keep this memory alive,
//! so the proposal's caller would wait forever.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard};
use std::time::Instant;

use raft_core::{LogId, LogIndex, Term};
use raft_net::lock;

use crate::shared::message::AppendedProposals;
use crate::shared::proposal::Proposal;

/// The waiting proposals. The node shares them with the applier, so it can time them out even if the state machine is
/// blocked. No lock is held while application code runs.
#[derive(Default)]
pub(crate) struct SharedProposals {
    /// Newly appended proposals that are not merged into `waiting` yet. They have their own lock, so the node is not
    /// blocked while the applier sends answers.
    newly_added: Mutex<NewlyAdded>,
    waiting: Mutex<WaitingProposals>,
}

#[derive(Default)]
struct NewlyAdded {
    batches: Vec<AppendedProposals>,
    has_ended: bool,
}

impl SharedProposals {
    pub(crate) fn add(&self, proposals: AppendedProposals) {
        let mut newly_added = lock(&self.newly_added);
        if !newly_added.has_ended {
            newly_added.batches.push(proposals);
        }
    }

    /// Drops all waiting and later proposals, whose callers then learn that the node has ended.
    pub(crate) fn end(&self) {
        lock(&self.newly_added).has_ended = true;
        self.lock().take(|_| true);
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, WaitingProposals> {
        self.merge_added(lock(&self.waiting))
    }

    pub(crate) fn try_lock(&self) -> Option<MutexGuard<'_, WaitingProposals>> {
        Some(self.merge_added(self.waiting.try_lock().ok()?))
    }

    fn merge_added<'w>(
        &self,
        mut waiting: MutexGuard<'w, WaitingProposals>,
    ) -> MutexGuard<'w, WaitingProposals> {
        let added = std::mem::take(&mut lock(&self.newly_added).batches);
        for added in added {
            waiting.add(added.first_index, added.term, added.proposals);
        }
        waiting
    }
}

/// The proposals whose entries are not applied yet, ordered by term and then by index.
#[derive(Default)]
pub(crate) struct WaitingProposals {
    runs: VecDeque<ProposalRun>,
    /// A lower bound on the deadlines of all waiting proposals.
    next_deadline: Option<Instant>,
}

/// The proposals for consecutive log entries of one term. A proposal that was already answered is replaced by `None`.
struct ProposalRun {
    first: LogIndex,
    term: Term,
    proposals: VecDeque<Option<Proposal>>,
}

impl WaitingProposals {
    pub(crate) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Adds proposals that were appended in `term`, at consecutive indexes starting at `first`.
    pub(crate) fn add(&mut self, first: LogIndex, term: Term, proposals: Vec<Proposal>) {
        let deadlines = proposals.iter().map(|proposal| proposal.waiter.deadline);
        let Some(earliest) = deadlines.min() else {
            return;
        };
        if self.next_deadline.is_none_or(|next| earliest < next) {
            self.next_deadline = Some(earliest);
        }

        let proposals = proposals.into_iter().map(Some);
        match self.runs.back_mut() {
            Some(run)
                if run.term == term && run.first.0 + run.proposals.len() as u64 == first.0 =>
            {
                run.proposals.extend(proposals);
            }
            _ => self.runs.push_back(ProposalRun {
                first,
                term,
                proposals: proposals.collect(),
            }),
        }
    }

    /// Removes the proposal for the committed entry `id`. Proposals of earlier terms are passed to `superseded`: their
    /// entries were overwritten, and will never be committed.
    pub(crate) fn take_committed(
        &mut self,
        id: LogId,
        mut superseded: impl FnMut(Proposal),
    ) -> Option<Proposal> {
        // The committed entry has a later term than the entries of this group of proposals, and its index is not higher
        // than theirs. So those entries can never be committed.
        while self.runs.front().is_some_and(|run| run.term < id.term)
            && let Some(run) = self.runs.pop_front()
        {
            for proposal in run.proposals.into_iter().flatten() {
                superseded(proposal);
            }
        }

        let run = self.runs.front_mut()?;
        if run.term != id.term || run.first != id.index {
            return None;
        }

        run.first = run.first.next();
        let proposal = run.proposals.pop_front().flatten();
        if run.proposals.is_empty() {
            self.runs.pop_front();
        }
        proposal
    }

    /// Removes and returns the proposals that are [due](Proposal::is_due). If `has_outcomes` is false, a proposal can
    /// be due only because its deadline has passed.
    pub(crate) fn take_due(&mut self, now: Instant, has_outcomes: bool) -> Vec<Proposal> {
        if !has_outcomes && self.next_deadline.is_none_or(|deadline| now < deadline) {
            return Vec::new();
        }

        let late = self.take(|proposal| proposal.is_due(now));
        self.next_deadline = self
            .runs
            .iter()
            .flat_map(|run| run.proposals.iter())
            .flatten()
            .map(|proposal| proposal.waiter.deadline)
            .min();
        late
    }

    /// Removes the proposals that meet `condition`.
    pub(crate) fn take(&mut self, condition: impl Fn(&Proposal) -> bool) -> Vec<Proposal> {
        let taken = self
            .runs
            .iter_mut()
            .flat_map(|run| run.proposals.iter_mut())
            .filter_map(|slot| slot.take_if(|proposal| condition(proposal)))
            .collect();

        self.runs
            .retain(|run| run.proposals.iter().any(Option::is_some));
        taken
    }

    /// Removes and returns the proposals up to index `through`. Used when their entries are not applied one by one.
    pub(crate) fn take_through(&mut self, through: LogIndex) -> Vec<Proposal> {
        let mut taken = Vec::new();
        while let Some(run) = self.runs.front_mut() {
            while run.first <= through
                && let Some(proposal) = run.proposals.pop_front()
            {
                run.first = run.first.next();
                taken.extend(proposal);
            }
            if !run.proposals.is_empty() {
                break;
            }
            self.runs.pop_front();
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::sync::oneshot;

    use super::*;
    use crate::ledger::Request;
    use crate::message::reply::Reply;
    use crate::shared::proposal::{Budget, ReplyTo, Waiter, node_ended};
    use crate::{Committed, ProposeError};

    /// Adds one proposal at `index`, and returns the channel on which its caller waits.
    fn append(
        proposals: &SharedProposals,
        index: u64,
    ) -> oneshot::Receiver<Result<Committed, ProposeError>> {
        let (caller, outcome) = oneshot::channel();
        let reply = ReplyTo::Propose(Reply::for_caller(caller, node_ended));
        let permit = Budget::new(1, 1).try_reserve(0).unwrap();
        let now = Instant::now();
        let request = Request::Plain {
            command: Bytes::new(),
        };

        proposals.add(AppendedProposals {
            first_index: LogIndex(index),
            term: Term(1),
            proposals: vec![Proposal::new(request, Waiter::new(reply, now, now, permit))],
        });
        outcome
    }

    /// `System::stop` ends the threads in any order, so the node can still append after the applier has gone.
    #[test]
    fn no_caller_keeps_waiting_after_the_applier_has_ended() {
        let proposals = SharedProposals::default();
        let mut earlier = append(&proposals, 1);
        assert!(earlier.try_recv().is_err());

        proposals.end();
        assert_eq!(earlier.try_recv(), Ok(node_ended()));

        let mut later = append(&proposals, 2);
        assert_eq!(later.try_recv(), Ok(node_ended()));
    }
}
