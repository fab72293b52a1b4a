//! Followers: how they replicate the log (paper §5.3) and vote (§5.2, §5.4.1; thesis §9.6).

use std::sync::Arc;

use super::{Raft, RoleState};
use crate::membership::Configuration;
use crate::{
    AppendEntries, AppendOutcome, AppendResponse, CommitAdvanced, DurableMessage, Entry, EntryKind,
    HardState, Heartbeat, HeartbeatResponse, LogIndex, NodeId, OpenMessage, PreVote,
    PreVoteResponse, RequestVote, StepDownReason, Term, Violation, VoteResponse,
};

impl Raft {
    /// Returns whether this node is the leader, or has heard from its leader within the minimum election timeout.
    pub(super) fn has_leader(&self) -> bool {
        matches!(self.role, RoleState::Leader(_))
            || (self.leader.is_some() && self.heard_leader_recently())
    }

    /// Returns whether this node must not help to elect `candidate`. That is the case if the node is in contact with a
    /// leader or, with leases, if a lease that it granted in any term may still be valid (thesis §6.4.1).
    pub(super) fn must_reject(&self, candidate: NodeId) -> bool {
        // If the candidate was the leader of this node, it has stepped down.
        if self.leader == Some(candidate) {
            return false;
        }

        let uses_leases = self.config.lease_drift_ticks.is_some();
        self.has_leader() || (uses_leases && self.heard_leader_recently())
    }

    /// Returns whether this node has heard from a leader of any term within the minimum election timeout. This is also
    /// true right after startup, because the node may have granted a lease before it restarted.
    pub(super) fn heard_leader_recently(&self) -> bool {
        self.ticks - self.leader_heard_at < u64::from(self.config.election_timeout_ticks_min)
    }

    /// Enters `term` if it is higher than the current one, and follows `leader`.
    pub(super) fn become_follower(&mut self, term: Term, leader: Option<NodeId>) {
        if term > self.term() {
            self.hard_state = HardState {
                term,
                voted_for: None,
            };
            self.output.hard_state_changed = true;
        }

        let led = matches!(self.role, RoleState::Leader(_));
        if led {
            self.end_leadership(StepDownReason::HigherTerm);
        }
        if leader.is_some() || led {
            self.reset_election_timer();
        }
        if leader.is_some() {
            self.early_pre_vote = None;
        }

        self.role = RoleState::Follower;
        self.leader = leader;
    }

    /// Accepts `from` as the leader, after receiving a message that only the leader of the current term sends.
    pub(super) fn follow(&mut self, from: NodeId) {
        debug_assert!(self.leader.is_none_or(|leader| leader == from));
        self.leader_heard_at = self.ticks;
        if let RoleState::PreCandidate { transfer: true, .. } = self.role {
            return; // This leader has requested the election.
        }
        self.become_follower(self.term(), Some(from));
    }

    pub(super) fn append_entries(
        &mut self,
        from: NodeId,
        m: &AppendEntries,
    ) -> Result<(), Violation> {
        self.follow(from);
        if self.writes.is_full() {
            return Ok(());
        }

        let outcome = if m.prev.index < self.log.start().index {
            self.check_compacted(from, m)?;
            AppendOutcome::Accepted {
                matched: self.commit,
            }
        } else if self.log.contains(m.prev) {
            self.append_missing(from, m)?;
            let matched = m.last_index();
            self.commit = self.commit.max(m.commit.min(matched));
            AppendOutcome::Accepted { matched }
        } else {
            AppendOutcome::Rejected {
                prev: m.prev.index,
                hint: self.log.last_at_most(m.prev.index, m.prev.term),
            }
        };

        self.answer_append(from, outcome);
        Ok(())
    }

    /// Checks the part of an `AppendEntries` that this node has already compacted. Those entries are committed, so the
    /// leader must have the same entries. Returns a violation if the ids in the message show otherwise.
    fn check_compacted(&self, from: NodeId, m: &AppendEntries) -> Result<(), Violation> {
        let sent = m.entries.iter().map(|entry| entry.id);
        for id in std::iter::once(m.prev).chain(sent) {
            if self.contradicts_committed(id) {
                return Err(self.committed_conflict(from, id.index));
            }
        }
        Ok(())
    }

    /// Appends the entries that this log lacks, and removes those that conflict with them.
    ///
    /// Matching entries stay as they are. Truncating and writing them again could lose acknowledged data.
    fn append_missing(&mut self, from: NodeId, m: &AppendEntries) -> Result<(), Violation> {
        let Some(new) = m
            .entries
            .iter()
            .position(|entry| !self.log.contains(entry.id))
        else {
            return Ok(());
        };
        let first = m.entries[new].id.index;
        if first <= self.commit {
            return Err(self.committed_conflict(from, first));
        }

        let configurations = configurations_of(&m.entries[new..]);
        let mut changed = !configurations.is_empty();
        if first <= self.log.last().index {
            self.log.truncate(first);
            self.writes.truncate(first);
            if self.configurations.truncate(first) {
                changed = true;
            }
            self.output.truncate_from = Some(first);
        }

        self.log.push(Arc::clone(&m.entries), new);
        for (index, configuration) in configurations {
            self.configurations.push(index, configuration);
        }
        if changed {
            self.configuration_changed();
        }

        let appended = if new == 0 {
            Arc::clone(&m.entries)
        } else {
            Arc::from(&m.entries[new..])
        };
        self.output.append.push(appended);
        Ok(())
    }

    /// Returns the violation to report when a leader contradicts the committed entry at `index`. This can only happen
    /// if a disk has lost data.
    pub(super) fn committed_conflict(&self, leader: NodeId, index: LogIndex) -> Violation {
        Violation::CommittedConflict {
            leader,
            term: self.term(),
            index,
        }
    }

    pub(super) fn answer_append(&mut self, to: NodeId, outcome: AppendOutcome) {
        let response = AppendResponse {
            term: self.term(),
            outcome,
        };
        self.send_durable(to, DurableMessage::AppendResponse(response));
    }

    pub(super) fn heartbeat(&mut self, from: NodeId, m: &Heartbeat) {
        self.follow(from);
        self.commit = self.commit.max(m.commit);

        let response = HeartbeatResponse {
            term: self.term(),
            round: m.round,
        };
        self.send(from, OpenMessage::HeartbeatResponse(response));
    }

    pub(super) fn commit_advanced(&mut self, from: NodeId, m: &CommitAdvanced) {
        self.follow(from);
        self.commit = self.commit.max(m.commit);
    }

    pub(super) fn pre_vote(&mut self, from: NodeId, m: &PreVote) {
        let free = m.transfer || !self.must_reject(from);
        let granted = m.term > self.term() && m.last >= self.log.last() && free;
        if granted {
            self.defer_to(from, m);
        }

        let term = if granted { m.term } else { self.term() };
        self.send(
            from,
            OpenMessage::PreVoteResponse(PreVoteResponse { term, granted }),
        );
    }

    pub(super) fn request_vote(&mut self, from: NodeId, m: &RequestVote) {
        if self.writes.is_full() {
            return;
        }

        let free = self.hard_state.voted_for.is_none_or(|to| to == from);
        let is_up_to_date = m.last >= self.log.last();
        let granted = free && is_up_to_date && (m.transfer || !self.must_reject(from));
        if granted {
            debug_assert!(!matches!(
                self.role,
                RoleState::Leader(_) | RoleState::Candidate { .. }
            ));

            if self.hard_state.voted_for.is_none() {
                self.output.hard_state_changed = true;
            }
            self.hard_state.voted_for = Some(from);
            self.role = RoleState::Follower;
            self.early_pre_vote = None;
            self.reset_election_timer();
        }

        let response = VoteResponse {
            term: self.term(),
            granted,
        };
        self.send_durable(from, DurableMessage::VoteResponse(response));
    }
}

/// Returns the configurations in `entries`, with their indexes. The entries must already have been validated.
fn configurations_of(entries: &[Entry]) -> Vec<(LogIndex, Configuration)> {
    entries
        .iter()
        .filter(|entry| entry.kind == EntryKind::Configuration)
        .filter_map(|entry| {
            let configuration = Configuration::decode(&entry.data).ok()?;
            Some((entry.id.index, configuration))
        })
        .collect()
}
