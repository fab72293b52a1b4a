//! The leader: it appends entries, and commits those that a majority has on disk (paper §5.3, §5.4). `replication`
//! sends them to the followers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::peer_progress::PeerProgress;
use super::read_rounds::HeartbeatRounds;
use super::transfer::Transfer;
use super::{Raft, RoleState};
use crate::quorum::{VoteResult, committed_index, vote_result};
use crate::{
    Effect, Entry, EntryKind, LogId, LogIndex, NodeId, PeerStatus, Rejection, Round, StepDownReason,
};

/// The state that only a leader has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct LeaderState {
    pub(super) peers: BTreeMap<NodeId, PeerProgress>,
    heartbeat_elapsed: u32,
    quorum_elapsed: u32,
    uncommitted_bytes: usize,
    /// The entries that were most recently sent during the current call to `step`. Followers that are at the same index
    /// share this slice.
    pub(super) slice: Option<Arc<[Entry]>>,
    pub(super) rounds: HeartbeatRounds,
    pub(super) transfer: Option<Transfer>,
    /// The number of quorum checks that must pass before the next automatic leadership transfer to a voter with a
    /// higher priority.
    pub(super) transfer_wait: u32,
    /// The number of automatic leadership transfers that this leader has started.
    pub(super) transfers: u32,
}

impl Raft {
    /// Steps down as leader, for a reason other than a higher term.
    pub(super) fn step_down(&mut self, reason: StepDownReason) {
        self.end_leadership(reason);
        self.reset_election_timer();
        self.leader = None;
    }

    pub(super) fn leader_state(&mut self) -> Option<&mut LeaderState> {
        match &mut self.role {
            RoleState::Leader(state) => Some(state),
            _ => None,
        }
    }

    pub(super) fn peer(&mut self, id: NodeId) -> Option<&mut PeerProgress> {
        self.leader_state()
            .and_then(|state| state.peers.get_mut(&id))
    }

    pub(super) fn peer_statuses(&self) -> Vec<PeerStatus> {
        let RoleState::Leader(state) = &self.role else {
            return Vec::new();
        };

        state
            .peers
            .iter()
            .map(|(id, peer)| PeerStatus {
                id: *id,
                state: peer.state,
                matched: peer.matched,
                next: peer.next,
                inflight: peer.inflight(),
                active: peer.active || peer.was_active,
                rounds: peer.catch_up.rounds,
            })
            .collect()
    }

    /// Becomes the leader, and appends an entry of the new term, which is necessary to commit earlier entries (paper
    /// §5.4.2, §8).
    pub(super) fn become_leader(&mut self) {
        let uncommitted_bytes = self
            .log
            .tail_bytes_between(self.commit, self.log.last().index);
        self.role = RoleState::Leader(LeaderState {
            uncommitted_bytes,
            ..LeaderState::default()
        });
        self.leader = Some(self.config.id);

        match &self.config.birth {
            Some(birth) if self.log.last() == LogId::ZERO => {
                let birth = birth.clone();
                self.append(EntryKind::Birth, vec![birth]);
            }
            _ => self.append(EntryKind::Noop, vec![Bytes::new()]),
        }

        self.update_peers();
        self.replicate();
    }

    /// Ends this node's leadership, and reports the outcome of pending reads and of a pending leadership transfer.
    pub(super) fn end_leadership(&mut self, reason: StepDownReason) {
        let role = std::mem::replace(&mut self.role, RoleState::Follower);
        let RoleState::Leader(state) = role else {
            return;
        };

        let effects = &mut self.output.effects;
        if let Some(Transfer { to, .. }) = state.transfer {
            effects.push(Effect::TransferEnded { to });
        }

        let reads = state.rounds.into_own_reads();
        if !reads.is_empty() {
            effects.push(Effect::ReadFailed {
                reads,
                reason: Rejection::NotLeader { leader: None },
            });
        }

        effects.push(Effect::SteppedDown(reason));
    }

    /// Appends an entry of `kind` for each item of `data`.
    pub(super) fn append(&mut self, kind: EntryKind, data: Vec<Bytes>) {
        let term = self.term();
        let mut index = self.log.last().index;
        let (entries_max, bytes_max) = self.message_limits(index.next());

        let mut bytes = 0;
        let run: Arc<[Entry]> = data
            .into_iter()
            .map(|data| {
                index = index.next();
                let entry = Entry::new(term, index, kind, data);
                bytes += entry.size_bytes();
                entry
            })
            .collect();
        self.log.push(Arc::clone(&run), 0);

        if let Some(state) = self.leader_state() {
            state.uncommitted_bytes += bytes;
            // Entries that fit into one message are sent as they are.
            if run.len() <= entries_max && bytes <= bytes_max {
                state.slice = Some(Arc::clone(&run));
            }
        }
        self.output.append.push(run);
    }

    pub(super) fn propose(&mut self, commands: Vec<Bytes>) {
        let RoleState::Leader(state) = &self.role else {
            self.reject(Rejection::NotLeader {
                leader: self.leader,
            });
            return;
        };
        if let Some(Transfer { to, .. }) = state.transfer {
            self.reject(Rejection::Transferring { to });
            return;
        }
        if state.uncommitted_bytes >= self.config.uncommitted_bytes_max {
            self.reject(Rejection::Busy);
            return;
        }

        let first = self.log.last().index.next();
        let term = self.term();
        let count = commands.len();
        if count > 0 {
            self.append(EntryKind::Command, commands);
        }
        self.output
            .effects
            .push(Effect::Appended { first, term, count });

        self.replicate();
    }

    pub(super) fn tick_leader(&mut self) {
        if self.disk_is_stuck() {
            // Otherwise, the heartbeats would prevent the election of a node that can write.
            self.step_down(StepDownReason::StuckDisk);
            return;
        }
        let RoleState::Leader(state) = &mut self.role else {
            return;
        };

        for peer in state.peers.values_mut() {
            peer.catch_up.ticks = peer.catch_up.ticks.saturating_add(1);
        }

        state.quorum_elapsed += 1;
        state.heartbeat_elapsed += 1;
        let check_quorum = state.quorum_elapsed >= self.config.election_timeout_ticks_min;
        let heartbeat = state.heartbeat_elapsed >= self.config.heartbeat_ticks;

        if check_quorum {
            state.quorum_elapsed = 0;
            if !self.heard_from_a_quorum() {
                // Without a majority, this leader cannot commit anything (check-quorum, thesis §6.2).
                self.step_down(StepDownReason::NoQuorum);
                return;
            }
            self.transfer_to_higher_priority();
        }

        self.tick_transfer();
        self.tick_removed_peers();
        self.tick_read_rounds();

        if heartbeat {
            if let Some(state) = self.leader_state() {
                state.heartbeat_elapsed = 0;
            }
            self.send_heartbeats();
        }
    }

    /// Returns whether a majority has sent a message since the last call.
    fn heard_from_a_quorum(&mut self) -> bool {
        let Some(state) = self.leader_state() else {
            return false;
        };

        let mut heard = BTreeMap::new();
        for (id, peer) in &mut state.peers {
            peer.was_active = peer.active;
            peer.active = false;
            if peer.was_active {
                heard.insert(*id, true);
            }
        }
        heard.insert(self.config.id, true);

        vote_result(self.configurations.latest(), &heard) == VoteResult::Won
    }

    /// Commits the entries that a majority has on disk, if the last of them is of the current term (paper §5.4.2).
    pub(super) fn advance_commit(&mut self) {
        let index = self.committed_if(self.writes.durable());
        if index <= self.commit {
            return;
        }

        let first = !self.has_committed_in_its_term();
        let committed_bytes = self.log.tail_bytes_between(self.commit, index);
        self.commit = index;
        if let Some(state) = self.leader_state() {
            state.uncommitted_bytes -= committed_bytes;
        }

        if first {
            self.start_read_round();
        }
    }

    /// Returns what the commit index would be if the leader's own log were durable up to `own`. Returns the current
    /// commit index if the resulting entry is from an earlier term, or if this node is not the leader.
    pub(super) fn committed_if(&self, own: LogIndex) -> LogIndex {
        let RoleState::Leader(state) = &self.role else {
            return self.commit;
        };

        let index = committed_index(self.configurations.latest(), |id| {
            if id == self.config.id {
                own
            } else {
                state
                    .peers
                    .get(&id)
                    .map_or(LogIndex::ZERO, |peer| peer.matched)
            }
        });

        if index > self.commit && self.log.term_at(index) == Some(self.term()) {
            index
        } else {
            self.commit
        }
    }

    /// Returns whether an entry of the current term is committed. Before that, a leader does not know how far the log
    /// is committed.
    pub(super) fn has_committed_in_its_term(&self) -> bool {
        self.log.term_at(self.commit) == Some(self.term())
    }
}

/// Converts a round number into a log index, so that [`committed_index`] can be reused for rounds.
pub(super) fn as_index(round: Round) -> LogIndex {
    LogIndex(round.0)
}
