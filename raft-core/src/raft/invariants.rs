//! The invariants of a node's state, all in one place.

use super::{Raft, RoleState};
use crate::{LogId, Violation};

impl Raft {
    /// Checks the invariants that hold after every step. Debug builds call this after each step.
    pub fn invariants(&self) -> Result<(), Violation> {
        let check = |holds: bool, what: &str| {
            if holds {
                Ok(())
            } else {
                Err(Violation::Invariant(format!("{what}: {:?}", self.status())))
            }
        };

        let last = self.log.last().index;
        let durable = self.writes.durable();
        self.log.check().map_err(Violation::Invariant)?;

        let snapshot = self.snapshot.as_ref().map_or(LogId::ZERO, |s| s.last);
        check(
            self.log.start().index <= snapshot.index && snapshot.index <= self.commit,
            "the log's start, the snapshot and the commit index are out of order",
        )?;
        check(
            self.log.contains(snapshot),
            "the log does not contain the last entry of the snapshot",
        )?;
        check(
            self.handed_out >= snapshot.index || self.restoring.is_some(),
            "the snapshot was never passed on to be restored",
        )?;

        check(
            self.configurations.latest_index() <= last
                && self.configurations.latest().validate().is_none(),
            "the configuration in effect does not come from the log",
        )?;

        check(
            self.handed_out <= self.commit,
            "passed on entries that are not committed",
        )?;
        check(
            self.handed_out <= durable,
            "passed on entries that are not durable",
        )?;
        check(
            self.commit <= last && durable <= last,
            "the commit index or the durable index is beyond the end of the log",
        )?;
        check(
            self.log.last().term <= self.term(),
            "the last entry has a higher term than the node",
        )?;

        let leads = matches!(self.role, RoleState::Leader(_));
        check(
            leads == (self.leader == Some(self.config.id)),
            "the role of the node contradicts the leader that it knows",
        )?;

        let has_campaigned = leads || matches!(self.role, RoleState::Candidate { .. });
        check(
            self.early_pre_vote.is_none() || (self.leader.is_none() && !has_campaigned),
            "an early election is pending although the node knows a leader or campaigns",
        )?;
        let own_vote = self.hard_state.voted_for == Some(self.config.id);
        check(
            !has_campaigned || own_vote,
            "the node campaigns without having voted for itself",
        )?;

        for peer in self.peer_statuses() {
            check(
                peer.matched < peer.next,
                "a peer's next index is not above its match index",
            )?;
            check(
                peer.next <= last.next(),
                "a peer's next index is beyond the end of the log",
            )?;
        }
        Ok(())
    }
}
