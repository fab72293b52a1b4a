//! The rounds of heartbeats with which a leader confirms reads, and its lease. See [`reads`](super::reads).
//!
//! **Leases.** If [`Config::lease_drift_ticks`](crate::Config::lease_drift_ticks) is set, a node that has answered a
//! heartbeat does not help to elect another leader for the minimum election timeout, whatever terms it hears of. So a
//! leader can answer reads on its own for this time, minus the clock drift and one tick, counted from the start of the
//! last round that a majority has answered. The leader gives up its lease for the rest of the term before its first
//! TimeoutNow, and starts a new one with each configuration.

use std::collections::VecDeque;

use super::leader::as_index;
use super::{Raft, RoleState};
use crate::quorum::committed_index;
use crate::{
    Effect, LogIndex, NodeId, OpenMessage, ReadBatch, ReadId, ReadIndex, ReadIndexResponse,
    ReadReady, Rejection, Round,
};

/// The origin of a read that waits for the leader's confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum ReadOrigin {
    Own(ReadId),
    Follower(NodeId, ReadBatch),
}

/// A leader's rounds of heartbeats, and the reads that wait for a round to confirm the leadership.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct HeartbeatRounds {
    /// The number of the last heartbeat round that was started.
    last: Round,
    /// The heartbeat rounds that no majority has answered yet, each with the tick at which it started.
    unanswered: VecDeque<(Round, u64)>,
    /// The tick from which the lease counts: the start of the last heartbeat round that a majority has answered.
    lease_from: Option<u64>,
    lease_given_up: bool,
    /// The reads that wait for the next heartbeat round. `waiting_since` is the tick at which the first of these reads
    /// arrived.
    waiting: Vec<ReadOrigin>,
    waiting_since: u64,
    /// The unfinished heartbeat round that will confirm a batch of reads.
    in_progress: Option<ReadRound>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct ReadRound {
    number: Round,
    index: LogIndex,
    origins: Vec<ReadOrigin>,
    since: u64,
}

impl HeartbeatRounds {
    /// Gives up the lease for the rest of the term.
    pub(super) fn give_up_lease(&mut self) {
        self.lease_given_up = true;
        self.lease_from = None;
    }

    /// Ends the current lease. Only a heartbeat round that starts after this call can grant a new lease.
    pub(super) fn restart_lease(&mut self) {
        self.lease_from = None;
        self.unanswered.clear();
    }

    /// Returns the pending reads that were requested on the leader itself, when those reads can no longer be confirmed.
    pub(super) fn into_own_reads(self) -> Vec<ReadId> {
        let confirming = self
            .in_progress
            .map(|round| round.origins)
            .unwrap_or_default();
        own_reads(confirming.into_iter().chain(self.waiting))
    }
}

fn own_reads(origins: impl IntoIterator<Item = ReadOrigin>) -> Vec<ReadId> {
    origins
        .into_iter()
        .filter_map(|origin| match origin {
            ReadOrigin::Own(read) => Some(read),
            ReadOrigin::Follower(..) => None,
        })
        .collect()
}

impl Raft {
    /// Handles a follower's request for a read index.
    pub(super) fn read_index(&mut self, from: NodeId, m: &ReadIndex) {
        let Some(state) = self.leader_state() else {
            return;
        };
        if state.transfer.is_some() {
            self.send_read_index_response(from, m.batch, None);
            return;
        }
        if !state.peers.contains_key(&from) {
            return;
        }

        if self.is_majority_with(from) {
            self.send_commit_to(from);
            self.send_read_index_response(from, m.batch, Some(self.commit));
            return;
        }

        let Some(state) = self.leader_state() else {
            return;
        };
        let rounds = &mut state.rounds;
        let origin = ReadOrigin::Follower(from, m.batch);
        if let Some(round) = &rounds.in_progress
            && round.origins.contains(&origin)
        {
            return;
        }

        // A node has only one request at a time. If an earlier one is still waiting, it is either the same or outdated.
        rounds.waiting.retain(|other| match other {
            ReadOrigin::Own(_) => true,
            ReadOrigin::Follower(id, _) => *id != from,
        });
        self.wait_for_round(origin);
    }

    /// Returns whether this leader and `from` form a majority, so that a request from that follower needs no heartbeat
    /// round. The follower sent the request after the reads arrived, and had not entered a higher term. The request
    /// therefore proves as much as a heartbeat response.
    fn is_majority_with(&self, from: NodeId) -> bool {
        if !self.has_committed_in_its_term() {
            return false;
        }

        // The two nodes are a majority if their acknowledgements alone would commit an entry.
        let acknowledged = |id| {
            if id == self.config.id || id == from {
                LogIndex(1)
            } else {
                LogIndex::ZERO
            }
        };
        committed_index(self.configurations.latest(), acknowledged) > LogIndex::ZERO
    }

    fn send_read_index_response(&mut self, to: NodeId, batch: ReadBatch, index: Option<LogIndex>) {
        let response = ReadIndexResponse {
            term: self.term(),
            batch,
            index,
        };
        self.send(to, OpenMessage::ReadIndexResponse(response));
    }

    pub(super) fn wait_for_round(&mut self, origin: ReadOrigin) {
        let RoleState::Leader(state) = &mut self.role else {
            return;
        };

        let rounds = &mut state.rounds;
        let confirming = rounds
            .in_progress
            .as_ref()
            .map_or(0, |round| round.origins.len());
        if rounds.waiting.len() + confirming >= self.config.reads_max {
            match origin {
                ReadOrigin::Own(read) => self.fail_reads(vec![read], Rejection::Busy),
                ReadOrigin::Follower(to, batch) => self.send_read_index_response(to, batch, None),
            }
            return;
        }

        if rounds.waiting.is_empty() {
            rounds.waiting_since = self.ticks;
        }
        rounds.waiting.push(origin);
        self.start_read_round();
    }

    /// Starts a heartbeat round for the waiting reads, unless such a round is in progress or no entry of the current
    /// term is committed.
    pub(super) fn start_read_round(&mut self) {
        if !self.has_committed_in_its_term() {
            return;
        }

        let index = self.commit;
        let Some(state) = self.leader_state() else {
            return;
        };
        let rounds = &mut state.rounds;
        if rounds.in_progress.is_some() || rounds.waiting.is_empty() {
            return;
        }

        rounds.in_progress = Some(ReadRound {
            number: Round(rounds.last.0 + 1),
            index,
            origins: std::mem::take(&mut rounds.waiting),
            since: rounds.waiting_since,
        });
        self.send_heartbeats();
    }

    /// Returns the last heartbeat round that was started, or 0 if none was.
    pub(super) fn last_round(&self) -> Round {
        match &self.role {
            RoleState::Leader(state) => state.rounds.last,
            _ => Round(0),
        }
    }

    /// Starts a new heartbeat round, and returns its number.
    pub(super) fn start_round(&mut self) -> Round {
        let clock = self.clock;
        let leases = self.config.lease_drift_ticks.is_some();
        let lease_max = u64::from(self.config.election_timeout_ticks_min);
        let Some(state) = self.leader_state() else {
            return Round(0);
        };

        let rounds = &mut state.rounds;
        rounds.last.0 += 1;
        if leases && !rounds.lease_given_up {
            rounds.unanswered.push_back((rounds.last, clock));
            // A round that is older than the longest lease cannot start one.
            while let Some((_, started)) = rounds.unanswered.front()
                && clock - started > lease_max
            {
                rounds.unanswered.pop_front();
            }
        }
        rounds.last
    }

    /// Determines which heartbeat rounds a majority has answered, and answers the reads that have waited for those
    /// rounds.
    pub(super) fn confirm_rounds(&mut self) {
        let RoleState::Leader(state) = &mut self.role else {
            return;
        };

        let rounds = &mut state.rounds;
        let peers = &state.peers;
        let answered = committed_index(self.configurations.latest(), |id| {
            if id == self.config.id {
                as_index(rounds.last)
            } else {
                peers
                    .get(&id)
                    .map_or(LogIndex::ZERO, |peer| as_index(peer.round))
            }
        });
        let answered = Round(answered.0);

        while let Some((round, clock)) = rounds.unanswered.front().copied()
            && round <= answered
        {
            rounds.unanswered.pop_front();
            rounds.lease_from = Some(clock);
        }

        let confirmed = rounds.in_progress.take_if(|round| round.number <= answered);
        let Some(round) = confirmed else {
            return;
        };

        for origin in &round.origins {
            if let ReadOrigin::Follower(to, batch) = *origin {
                self.send_read_index_response(to, batch, Some(round.index));
            }
        }

        let reads = own_reads(round.origins);
        if !reads.is_empty() {
            self.output.effects.push(Effect::ReadReady(ReadReady {
                reads,
                index: round.index,
                lease_until_ticks: None,
            }));
        }

        self.start_read_round();
    }

    /// Fails the reads that have waited for the maximum election timeout.
    pub(super) fn tick_read_rounds(&mut self) {
        let ticks = self.ticks;
        let timeout = u64::from(self.config.election_timeout_ticks_max);
        let Some(state) = self.leader_state() else {
            return;
        };

        let rounds = &mut state.rounds;
        let late_round = rounds
            .in_progress
            .take_if(|round| ticks - round.since >= timeout);
        let mut late = late_round.map(|round| round.origins).unwrap_or_default();
        if !rounds.waiting.is_empty() && ticks - rounds.waiting_since >= timeout {
            late.append(&mut rounds.waiting);
        }

        if !late.is_empty() {
            self.fail_reads(own_reads(late), Rejection::ReadTimedOut);
            self.start_read_round();
        }
    }

    /// Fails all waiting reads, because the leadership is being transferred. The caller can retry them.
    pub(super) fn fail_waiting_reads(&mut self, reason: Rejection) {
        let Some(state) = self.leader_state() else {
            return;
        };

        let rounds = &mut state.rounds;
        let confirming = rounds.in_progress.take();
        let mut origins = confirming.map(|round| round.origins).unwrap_or_default();
        origins.append(&mut rounds.waiting);

        for origin in &origins {
            if let ReadOrigin::Follower(to, batch) = *origin {
                self.send_read_index_response(to, batch, None);
            }
        }
        self.fail_reads(own_reads(origins), reason);
    }

    /// Returns the tick until which this leader can use its lease to answer reads.
    pub(super) fn lease_until(&self) -> Option<u64> {
        let drift = self.config.lease_drift_ticks?;
        let RoleState::Leader(state) = &self.role else {
            return None;
        };
        if state.rounds.lease_given_up || !self.has_committed_in_its_term() {
            return None;
        }

        // A node that answers between two of its ticks has promised up to one tick less than the timeout.
        let lease = self
            .config
            .election_timeout_ticks_min
            .saturating_sub(drift + 1);
        let from = state.rounds.lease_from?;
        Some(from.saturating_add(u64::from(lease)))
    }
}
