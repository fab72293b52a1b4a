//! How a leader replicates its log: heartbeats, entries from memory and from disk, and snapshots (paper §5.3, §7).

use std::sync::Arc;

use super::peer_progress::PeerProgress;
use super::{Raft, RoleState};
use crate::{
    AppendEntries, AppendOutcome, AppendResponse, CommitAdvanced, Effect, Entry, Heartbeat,
    HeartbeatResponse, LogId, LogIndex, NodeId, OpenMessage, PeerState, ReadFailure, RequestId,
    Violation,
};

impl Raft {
    /// Starts a round of heartbeats.
    pub(super) fn send_heartbeats(&mut self) {
        let term = self.term();
        let commit = self.commit;
        let round = self.start_round();
        let Some(state) = self.leader_state() else {
            return;
        };

        let mut heartbeats = Vec::with_capacity(state.peers.len());
        for (id, peer) in &mut state.peers {
            let commit = commit.min(peer.matched);
            peer.commit_sent = peer.commit_sent.max(commit);
            if peer.removed_at.is_some_and(|index| commit >= index) {
                peer.removed_round.get_or_insert(round);
            }

            let heartbeat = Heartbeat {
                term,
                commit,
                round,
            };
            heartbeats.push((*id, heartbeat));
        }

        for (to, heartbeat) in heartbeats {
            self.send(to, OpenMessage::Heartbeat(heartbeat));
        }
        self.confirm_rounds();
    }

    pub(super) fn heartbeat_response(&mut self, from: NodeId, m: &HeartbeatResponse) {
        let last = self.log.last().index;
        let timeout = self.config.election_timeout_ticks_min;
        let ticks = self.ticks;
        let heartbeat_ticks = u64::from(self.config.heartbeat_ticks);
        let Some(peer) = self.peer(from) else {
            return;
        };

        peer.active = true;
        if m.round.0 == 0 {
            return; // The response to another message. It only reports the term.
        }

        let was_paused = peer.state == PeerState::Probe && peer.paused;
        peer.resume();
        peer.finish_round(last, timeout);

        // Reads start rounds of their own, but checking once per heartbeat interval is enough.
        let (before, since) = peer.matched_before;
        let due = ticks - since >= heartbeat_ticks;
        if due {
            peer.matched_before = (peer.matched, ticks);
        }

        // While the next entries are read from disk, there is nothing to acknowledge.
        let made_no_progress = due && peer.matched == before && peer.reading.is_none();
        let is_stuck =
            peer.state == PeerState::Replicate && peer.matched < last && made_no_progress;

        let is_new = m.round > peer.round;
        peer.round = peer.round.max(m.round);

        let next = peer.next;
        let probes_again = was_paused && !peer.paused;
        if is_stuck || (probes_again && !self.is_cheap_to_repeat(next)) {
            // The entries may be lost, or only delayed by a slow link or disk. The response to an empty message shows
            // whether they must be sent again.
            self.check_match(from, next);
        }

        self.replicate_to(from);
        if is_new {
            self.confirm_rounds();
        }
    }

    /// Returns whether the entries from `next` on are small enough to resend with each heartbeat without congestion.
    fn is_cheap_to_repeat(&self, next: LogIndex) -> bool {
        if next < self.log.tail_first() {
            return false;
        }

        let bytes = self
            .log
            .tail_bytes_between(next.prev(), self.log.last().index);
        bytes <= self.config.append_bytes_idle_max / 32
    }

    /// Sends an empty AppendEntries to find out whether the follower has all entries before `next`.
    fn check_match(&mut self, to: NodeId, next: LogIndex) {
        if next.prev() >= self.log.start().index {
            self.send_append(to, next, Arc::from([]));
        } else if let Some(peer) = self.peer(to) {
            peer.probe(next);
        }
    }

    pub(super) fn append_response(&mut self, from: NodeId, m: &AppendResponse) {
        let last = self.log.last().index;
        let start = self.log.start().index;
        let timeout = self.config.election_timeout_ticks_min;
        let Some(peer) = self.peer(from) else {
            return;
        };
        peer.active = true;

        match m.outcome {
            AppendOutcome::Accepted { matched } => {
                let is_new = peer.record_accepted(matched, start);
                peer.finish_round(last, timeout);
                if is_new {
                    self.advance_commit();
                    self.send_timeout_now_if_ready(from);
                }
            }
            AppendOutcome::Rejected { prev, hint } => {
                let late = match peer.state {
                    PeerState::Probe => prev.next() != peer.next,
                    PeerState::Replicate => prev >= peer.next,
                    PeerState::Snapshot => true,
                };
                if late || prev <= peer.matched {
                    return;
                }

                let common = if hint.index < start {
                    hint.index.next() // The follower needs a snapshot.
                } else {
                    let common = self.log.last_at_most(hint.index, hint.term);
                    common.index.next().min(prev)
                };
                if let Some(peer) = self.peer(from) {
                    peer.probe(common);
                }
            }
        }

        self.replicate_to(from);
    }

    pub(super) fn peer_unreachable(&mut self, id: NodeId) {
        if let Some(peer) = self.peer(id)
            && peer.state == PeerState::Replicate
        {
            peer.probe(peer.matched.next());
        }
    }

    /// Discards the acknowledgements of a peer that has lost the acknowledged entries.
    pub(super) fn peer_forgot(&mut self, id: NodeId) {
        let last = self.log.last().index;
        let Some(peer) = self.peer(id) else {
            return;
        };

        let mut fresh = PeerProgress::new(last);
        fresh.removed_at = peer.removed_at;
        fresh.joining = peer.joining;
        fresh.promotion_requested = peer.promotion_requested;
        *peer = fresh;

        self.replicate_to(id);
    }

    /// Sends the commit index to the followers that have not received it during the current call to `step`.
    ///
    /// The index is only sent when all entries are committed. Otherwise, the next entries or the next heartbeat contain
    /// the commit index. Under load, this saves a message for each batch and follower.
    pub(super) fn send_commit(&mut self) {
        let term = self.term();
        let commit = self.commit;
        let is_all = commit == self.log.last().index;
        let Some(state) = self.leader_state() else {
            return;
        };
        state.slice = None;
        if !is_all {
            return;
        }

        let mut messages = Vec::new();
        for (id, peer) in &mut state.peers {
            let commit = commit.min(peer.matched);
            if commit > peer.commit_sent {
                peer.commit_sent = commit;
                messages.push((*id, CommitAdvanced { term, commit }));
            }
        }

        for (to, message) in messages {
            self.send(to, OpenMessage::CommitAdvanced(message));
        }
    }

    /// Sends the commit index to one follower, capped at the index that the follower has acknowledged, as in a
    /// heartbeat.
    pub(super) fn send_commit_to(&mut self, id: NodeId) {
        let term = self.term();
        let commit = self.commit;
        let Some(peer) = self.peer(id) else { return };

        let commit = commit.min(peer.matched);
        if commit > peer.commit_sent {
            peer.commit_sent = commit;
            let message = CommitAdvanced { term, commit };
            self.send(id, OpenMessage::CommitAdvanced(message));
        }
    }

    pub(super) fn replicate(&mut self) {
        let Some(state) = self.leader_state() else {
            return;
        };

        // Followers take turns, one message at a time, so that those that lack the same entries receive the same slice,
        // and the same encoded frame.
        let mut behind: Vec<NodeId> = state.peers.keys().copied().collect();
        while !behind.is_empty() {
            behind.retain(|peer| self.send_next(*peer));
        }
    }

    /// Sends a follower the entries that it lacks, within the limits on messages in flight.
    pub(super) fn replicate_to(&mut self, to: NodeId) {
        while self.send_next(to) {}
    }

    /// Sends a follower the next message with entries that it lacks. Returns whether there may be more to send.
    fn send_next(&mut self, to: NodeId) -> bool {
        let inflight_max = self.config.inflight_max;
        let inflight_bytes_max = self.config.inflight_bytes_max;
        let last = self.log.last().index;
        let tail_first = self.log.tail_first();
        let start = self.log.start().index;
        let request = RequestId(self.last_read_request.0 + 1);

        let Some(peer) = self.peer(to) else {
            return false;
        };
        if peer.reading.is_some() || !peer.has_room(inflight_max, inflight_bytes_max) {
            return false;
        }

        let next = peer.next;
        if next > last && peer.state == PeerState::Replicate {
            return false;
        }
        if next.prev() < start {
            self.send_snapshot(to);
            return false;
        }

        if next < tail_first {
            peer.reading = Some((request, next));
            self.last_read_request = request;
            self.read(request, next, tail_first.prev());
            return false;
        }

        let entries = self.slice(next);
        self.send_append(to, next, entries);
        true
    }

    /// Returns how many entries, and how many bytes, a message that starts at `next` can contain.
    pub(super) fn message_limits(&self, next: LogIndex) -> (usize, usize) {
        let config = &self.config;
        let bytes = if next.prev() > self.commit {
            config.append_bytes_max
        } else {
            config.append_bytes_max.min(config.append_bytes_idle_max)
        };
        (config.append_entries_max, bytes)
    }

    /// Asks the caller to read the entries for one `AppendEntries` from disk.
    fn read(&mut self, request: RequestId, from: LogIndex, through: LogIndex) {
        let (entries_max, bytes_max) = self.message_limits(from);
        let limit = LogIndex(from.0.saturating_add(entries_max as u64 - 1));
        self.output.effects.push(Effect::Read {
            request,
            from,
            through: through.min(limit),
            bytes_max,
        });
    }

    /// Returns the entries for one `AppendEntries` that starts at index `next`.
    fn slice(&mut self, next: LogIndex) -> Arc<[Entry]> {
        if let RoleState::Leader(state) = &self.role
            && let Some(slice) = &state.slice
            && slice.first().is_some_and(|entry| entry.id.index == next)
        {
            return Arc::clone(slice);
        }

        let last = self.log.last().index;
        if next > last {
            return Arc::from([]);
        }

        let (entries_max, bytes_max) = self.message_limits(next);
        let slice = self.log.slice(next, last, entries_max, bytes_max);
        if let Some(state) = self.leader_state() {
            state.slice = Some(Arc::clone(&slice));
        }
        slice
    }

    /// Sends `entries`, which start at `next`. If they are empty, the response shows whether the follower has all
    /// entries before `next`.
    fn send_append(&mut self, to: NodeId, next: LogIndex, entries: Arc<[Entry]>) {
        let prev_term = self.log.term_at(next.prev()).unwrap_or_default();
        let message = AppendEntries {
            term: self.term(),
            prev: LogId::new(prev_term, next.prev()),
            entries,
            commit: self.commit,
        };

        let bytes = message.entries.iter().map(Entry::size_bytes).sum();
        if let Some(peer) = self.peer(to) {
            // In `Probe`, nothing more is sent before the response, so empty messages count, too.
            if peer.state == PeerState::Probe || !message.entries.is_empty() {
                peer.record_sent(message.last_index(), bytes);
            }
            let commit = message.commit.min(message.last_index());
            peer.commit_sent = peer.commit_sent.max(commit);
        }

        self.send(to, OpenMessage::AppendEntries(message));
    }

    pub(super) fn entries_read(
        &mut self,
        request: RequestId,
        result: Result<Vec<Entry>, ReadFailure>,
    ) -> Result<(), Violation> {
        let start = self.log.start().index;
        let waiting = self.leader_state().and_then(|state| {
            state
                .peers
                .iter_mut()
                .find(|(_, peer)| peer.reading.is_some_and(|(id, _)| id == request))
        });
        let Some((&to, peer)) = waiting else {
            // This node no longer leads, or looks for the last common entry elsewhere. The requested entries may be
            // gone.
            return Ok(());
        };

        let from = peer.reading.take().map(|(_, from)| from);
        let next = peer.next;
        if from != Some(next) || next.prev() < start {
            // A late acknowledgement has shown that the follower has more entries, or the requested ones were
            // compacted.
            self.replicate_to(to);
            return Ok(());
        }

        let is_in_snapshot = self
            .snapshot
            .as_ref()
            .is_some_and(|snapshot| next <= snapshot.last.index);
        if is_in_snapshot && result == Err(ReadFailure::Compacted) {
            self.send_snapshot(to);
            return Ok(());
        }

        let mut entries = result.map_err(|failure| Violation::Log(failure.to_string()))?;
        entries.truncate(self.config.append_entries_max);

        let mut expected = next;
        for entry in &entries {
            if entry.id.index != expected || !self.log.contains(entry.id) {
                let what = format!(
                    "the log on disk has entry {} where entry {expected} should be",
                    entry.id
                );
                return Err(Violation::Log(what));
            }
            expected = expected.next();
        }
        if entries.is_empty() {
            return Err(Violation::Log(format!(
                "the log on disk has no entry {next}"
            )));
        }

        self.send_append(to, next, Arc::from(entries));
        self.replicate_to(to);
        Ok(())
    }
}
