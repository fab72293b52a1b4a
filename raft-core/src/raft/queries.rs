//! Read-only accessors for the state of a node.

use std::sync::Arc;

use super::{Raft, RoleState};
use crate::membership::Configuration;
use crate::{LogId, LogIndex, NodeId, Role, SnapshotMeta, Status, Term};

impl Raft {
    /// Returns the role of this node.
    #[must_use]
    pub fn role(&self) -> Role {
        match self.role {
            RoleState::Follower => Role::Follower,
            RoleState::PreCandidate { .. } => Role::PreCandidate,
            RoleState::Candidate { .. } => Role::Candidate,
            RoleState::Leader(_) => Role::Leader,
        }
    }

    /// Returns the id of this node.
    #[must_use]
    pub fn id(&self) -> NodeId {
        self.config.id
    }

    /// Returns the current term.
    #[must_use]
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Returns the leader of the current term, if it is known.
    #[must_use]
    pub fn leader(&self) -> Option<NodeId> {
        self.leader
    }

    /// Returns the index up to which the log is known to be committed.
    #[must_use]
    pub fn commit(&self) -> LogIndex {
        self.commit
    }

    /// Returns the last index that was passed to the caller with [`Effect::Commit`](crate::Effect::Commit) or
    /// [`Effect::Restore`](crate::Effect::Restore).
    #[must_use]
    pub fn handed_out(&self) -> LogIndex {
        self.handed_out
    }

    /// Returns the index up to which the log is durable on this node.
    #[must_use]
    pub fn durable(&self) -> LogIndex {
        self.writes.durable()
    }

    /// Returns whether the node is waiting for its disk, that is, whether [`Input::Persisted`](crate::Input::Persisted)
    /// for all writes in progress would have an effect now. If not, the caller can delay that input until right before
    /// the next one. For example, a leader does not need its own disk before the followers have answered, and a
    /// follower does not need its disk before it knows that new entries are committed.
    #[must_use]
    pub fn awaits_disk(&self) -> bool {
        if self.writes.is_empty() {
            return false;
        }

        let decides = match &self.role {
            RoleState::Follower => false,
            RoleState::PreCandidate { .. } | RoleState::Candidate { .. } => true,
            RoleState::Leader(_) => self.committed_if(self.log.last().index) > self.commit,
        };

        // This includes a snapshot that is not installed yet, because everything in it is committed.
        decides || self.commit > self.writes.durable()
    }

    /// Returns the last entry of the log.
    #[must_use]
    pub fn last(&self) -> LogId {
        self.log.last()
    }

    /// Returns the last entry that was removed from the start of the log, or [`LogId::ZERO`] if none was.
    #[must_use]
    pub fn log_start(&self) -> LogId {
        self.log.start()
    }

    /// Returns the configuration in effect: the latest one in the log, committed or not (paper §6).
    #[must_use]
    pub fn configuration(&self) -> &Configuration {
        self.configurations.latest()
    }

    /// Returns the index of the entry that contains the current configuration, or 0 for the initial configuration.
    #[must_use]
    pub fn configuration_index(&self) -> LogIndex {
        self.configurations.latest_index()
    }

    /// Returns whether this node is the only voter in the current configuration.
    #[must_use]
    pub fn is_only_voter(&self) -> bool {
        let configuration = self.configurations.latest();
        configuration.votes(self.config.id)
            && configuration
                .voters
                .union(&configuration.voters_outgoing)
                .all(|voter| *voter == self.config.id)
    }

    /// Returns the latest snapshot of this node. The snapshot may not be on disk yet.
    #[must_use]
    pub fn snapshot(&self) -> Option<&SnapshotMeta> {
        self.snapshot.as_ref()
    }

    /// Returns the metadata for a snapshot of the state at `index`. Returns `None` if that entry has not been returned
    /// as committed yet, if the current snapshot already covers it, or if this node joined later and does not know the
    /// members at that index.
    #[must_use]
    pub fn snapshot_at(&self, index: LogIndex) -> Option<SnapshotMeta> {
        let newest = self.snapshot.as_ref().map_or(LogId::ZERO, |s| s.last);
        if index > self.handed_out || index <= newest.index {
            return None;
        }

        let configuration = self.configurations.at(index)?;
        if configuration.voters.is_empty() {
            return None;
        }

        Some(SnapshotMeta {
            last: LogId::new(self.log.term_at(index)?, index),
            configuration: Arc::clone(configuration),
        })
    }

    /// Returns the complete state, for users, metrics and tests.
    #[must_use]
    pub fn status(&self) -> Status {
        Status {
            id: self.config.id,
            role: self.role(),
            term: self.term(),
            voted_for: self.hard_state.voted_for,
            leader: self.leader,
            commit: self.commit,
            handed_out: self.handed_out,
            durable: self.writes.durable(),
            last: self.log.last(),
            log_start: self.log.start(),
            snapshot: self.snapshot.as_ref().map_or(LogId::ZERO, |s| s.last),
            configuration: Configuration::clone(self.configurations.latest()),
            configuration_index: self.configurations.latest_index(),
            transfer: self.transfer_target(),
            lease_until_ticks: self.lease_until(),
            peers: self.peer_statuses(),
        }
    }
}
