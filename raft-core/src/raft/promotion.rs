//! Decides which learners a leader promotes automatically.
//!
//! An additional voter is not always an improvement: with two voters, the failure of either of them stops the cluster.
//! So the leader promotes learners only if the cluster then tolerates more failures:
//!
//! | voters | learners that are up to date | action |
//! |---|---|---|
//! | an odd number | 1 | none: the learner is a spare |
//! | an odd number, all up to date | 2 | both become voters, in one joint change |
//! | an odd number, one of which is behind | any | none, until it has caught up or has failed |
//! | an even number, after a manual change or because a voter has left | 1 | it becomes a voter |
//! | an odd number, one of which has failed | 1 | it replaces the failed voter, which becomes a learner |
//! | an odd number, one of which is being removed or demoted | 1 | it replaces this voter, in the same change |
//!
//! Invariants:
//! - Only learners that have joined are promoted ([`Configuration::joining`]), not permanent learners.
//! - The quorum size grows only while all voters are up to date. Otherwise, voters that have already failed could leave
//!   the healthy nodes without a majority.
//! - No node is removed. If a replaced voter returns, it is a spare, and becomes a voter again when it is needed.
//! - A voter is replaced only if it has been behind for [`FAILED_AFTER`] minimum election timeouts, all of them under
//!   this leader. So neither a restart nor a change of the leader replaces a voter.
//! - If a membership change has requested the promotion of a learner, the learner becomes a voter as soon as it is up
//!   to date, regardless of the number of voters. Only the current leader remembers the request. If the leader changes
//!   before the promotion, the request has to be repeated.
//!
//! [`Configuration::joining`]: crate::membership::Configuration::joining

use super::{Raft, RoleState};
use crate::NodeId;
use crate::membership::{Change, Configuration, MemberChange, apply};

/// The number of minimum election timeouts for which a voter has to be behind before it is considered failed. With the
/// default settings, this is half a minute.
const FAILED_AFTER: u32 = 60;

impl Raft {
    /// Returns the number of ticks since the node `id` was last known to be up to date. The value grows if that node is
    /// offline or slow, or if its disk hangs. For a healthy follower, it is at most a few heartbeat intervals. Returns
    /// `None` for the local node, and for nodes to which it does not replicate.
    #[must_use]
    pub fn overdue_ticks(&self, id: NodeId) -> Option<u32> {
        let RoleState::Leader(state) = &self.role else {
            return None;
        };
        Some(state.peers.get(&id)?.catch_up.ticks)
    }

    /// Returns whether the node `id` is up to date (thesis §4.2.1), so that it could vote without delaying commits.
    #[must_use]
    pub fn has_caught_up(&self, id: NodeId) -> bool {
        let RoleState::Leader(state) = &self.role else {
            return false;
        };

        let timeout = self.config.election_timeout_ticks_min;
        state
            .peers
            .get(&id)
            .is_some_and(|peer| peer.has_caught_up(timeout))
    }

    /// Returns whether a membership change has requested the promotion of the learner `id`. This leader promotes the
    /// learner as soon as it is up to date.
    #[must_use]
    pub fn is_promotion_pending(&self, id: NodeId) -> bool {
        let RoleState::Leader(state) = &self.role else {
            return false;
        };
        state
            .peers
            .get(&id)
            .is_some_and(|peer| peer.promotion_requested)
    }

    /// Returns the learners whose promotion `change` requests. Nodes that are not members yet are excluded, because
    /// they must join first.
    pub(super) fn requested_promotions(&self, change: &Change) -> Vec<NodeId> {
        let (Change::Auto(steps) | Change::Simple(steps) | Change::EnterJoint { steps, .. }) =
            change
        else {
            return Vec::new();
        };

        let learners = &self.configurations.latest().learners;
        steps
            .iter()
            .filter_map(|step| match step {
                MemberChange::Join(id) if learners.contains(id) => Some(*id),
                _ => None,
            })
            .collect()
    }

    /// If `change` removes or demotes a voter and leaves an even number of voters, returns an extended change that also
    /// promotes a learner, so that the cluster tolerates as many failures as before. Learners whose promotion `change`
    /// requests are preferred.
    pub(super) fn with_replacement(&self, change: &Change) -> Option<Change> {
        let Change::Auto(steps) = change else {
            return None;
        };

        let before = self.configurations.latest();
        let next = apply(before, change).ok()?;
        if next.voters.len() >= before.voters.len() || !next.voters.len().is_multiple_of(2) {
            return None;
        }

        let spare = self
            .requested_promotions(change)
            .into_iter()
            .chain(next.joining.iter().copied())
            .find(|id| next.joining.contains(id) && self.has_caught_up(*id))?;

        let mut steps = steps.clone();
        steps.push(MemberChange::AddVoter(spare));
        Some(Change::Auto(steps))
    }

    /// Promotes the `requested` learners once they have completed another catch-up round, which proves that they are
    /// still running.
    pub(super) fn promote_when_caught_up(&mut self, requested: &[NodeId]) {
        let last = self.log.last().index;
        for id in requested {
            // Another part of the same change may have given the node another role.
            if let Some(peer) = self.peer(*id)
                && peer.joining
                && !peer.promotion_requested
            {
                peer.promotion_requested = true;
                peer.start_catching_up(last);
            }
        }
    }

    /// Returns the changes to the voters that this leader should make automatically, if any. See the [module](self).
    pub(super) fn promotion(&self) -> Option<Vec<MemberChange>> {
        let RoleState::Leader(state) = &self.role else {
            return None;
        };
        let configuration = self.configurations.latest();
        let timeout = self.config.election_timeout_ticks_min;

        let is_ready = |id: NodeId| match state.peers.get(&id) {
            Some(peer) => peer.has_caught_up(timeout),
            None => id == self.config.id && configuration.voters.contains(&id),
        };
        let failed = || {
            let (ticks, id) = configuration
                .voters
                .iter()
                .filter_map(|id| {
                    let peer = state.peers.get(id)?;
                    Some((peer.catch_up.ticks, *id))
                })
                .max()?;
            (ticks >= timeout.saturating_mul(FAILED_AFTER)).then_some(id)
        };

        configuration.next_promotion(is_ready, |id| self.is_promotion_pending(id), failed)
    }
}

impl Configuration {
    /// Returns the next change that a leader makes to the voters by itself, if any. `is_ready` says whether a member is
    /// up to date, `is_requested` whether a learner's promotion was requested, and `failed` returns a failed voter.
    #[must_use]
    pub fn next_promotion(
        &self,
        is_ready: impl Fn(NodeId) -> bool,
        is_requested: impl Fn(NodeId) -> bool,
        failed: impl FnOnce() -> Option<NodeId>,
    ) -> Option<Vec<MemberChange>> {
        // This runs in each step, so it does not allocate unless there is something to do.
        let ready = || self.joining.iter().copied().filter(|id| is_ready(*id));
        if let Some(requested) = ready().find(|id| is_requested(*id)) {
            return Some(vec![MemberChange::AddVoter(requested)]);
        }

        let mut spares = ready();
        let first = spares.next()?;
        if self.voters.len().is_multiple_of(2) {
            return Some(vec![MemberChange::AddVoter(first)]);
        }

        if let Some(failed) = failed() {
            return Some(vec![
                MemberChange::AddVoter(first),
                MemberChange::AddLearner(failed),
                MemberChange::Join(failed),
            ]);
        }

        let second = spares.next()?;
        if !self.voters.iter().all(|id| is_ready(*id)) {
            return None;
        }
        Some(vec![
            MemberChange::AddVoter(first),
            MemberChange::AddVoter(second),
        ])
    }
}
