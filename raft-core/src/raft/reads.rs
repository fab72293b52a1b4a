//! Linearizable reads without a log entry: ReadIndex and leases (thesis §6.4).
//!
//! A read can be answered when the state is applied up to the commit index that the leader had when the read arrived.
//! The leader then has to confirm that it was still the leader at that time. It does so with a round of heartbeats: a
//! node that answers had not entered a higher term by then, and with a majority of such nodes, no other leader can have
//! been elected before. A follower's request shows the same for the follower. So with three voters, the leader can
//! answer it at once. [`read_rounds`](super::read_rounds) contains the rounds, and the leases that replace them.
//!
//! Invariants:
//! - No read is answered before an entry of the leader's own term is committed.
//! - A round answers only reads that arrived before its start, with the commit index at its start.
//! - The id of a batch is never used again (see [`ReadBatch`]), and a batch does not change after it was sent.
//! - Every read is answered with [`Effect::ReadReady`] or [`Effect::ReadFailed`], after the maximum election timeout at
//!   the latest.

use super::Raft;
use super::read_rounds::ReadOrigin;
use crate::{
    Effect, NodeId, OpenMessage, ReadBatch, ReadId, ReadIndex, ReadIndexResponse, ReadReady,
    Rejection,
};

/// The reads on a follower that are waiting for a read index from the leader.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct FollowerReads {
    last: ReadBatch,
    /// The reads of the batch that was sent and has no response yet.
    sent: Vec<ReadId>,
    /// The tick at which the oldest read in `sent` arrived.
    sent_since: u64,
    /// The ticks until the unanswered read index request is sent again.
    resend_in: u32,
    /// The reads for the next request to the leader. `waiting_since` is the tick at which the first of these reads
    /// arrived.
    waiting: Vec<ReadId>,
    waiting_since: u64,
}

impl FollowerReads {
    pub(super) fn new(start: u64) -> Self {
        Self {
            last: ReadBatch { start, number: 0 },
            sent: Vec::new(),
            sent_since: 0,
            resend_in: 0,
            waiting: Vec::new(),
            waiting_since: 0,
        }
    }
}

impl Raft {
    /// Handles a read that was requested on this node.
    pub(super) fn request_read(&mut self, read: ReadId) {
        if let Some(to) = self.transfer_target() {
            self.fail_reads(vec![read], Rejection::Transferring { to });
            return;
        }

        if let Some(until) = self.lease_until()
            && self.clock < until
        {
            self.output.effects.push(Effect::ReadReady(ReadReady {
                reads: vec![read],
                index: self.commit,
                lease_until_ticks: Some(until),
            }));
            return;
        }

        if self.leader_state().is_some() {
            self.wait_for_round(ReadOrigin::Own(read));
            return;
        }
        if self.leader.is_none() {
            self.fail_reads(vec![read], Rejection::NotLeader { leader: None });
            return;
        }

        let reads = &mut self.follower_reads;
        if reads.sent.len() + reads.waiting.len() >= self.config.reads_max {
            self.fail_reads(vec![read], Rejection::Busy);
            return;
        }

        if reads.waiting.is_empty() {
            reads.waiting_since = self.ticks;
        }
        reads.waiting.push(read);
        self.send_read_batch();
    }

    pub(super) fn fail_reads(&mut self, reads: Vec<ReadId>, reason: Rejection) {
        if !reads.is_empty() {
            let effect = Effect::ReadFailed { reads, reason };
            self.output.effects.push(effect);
        }
    }

    /// Sends the waiting reads as one batch, unless another batch has no response yet.
    fn send_read_batch(&mut self) {
        let reads = &mut self.follower_reads;
        if !reads.sent.is_empty() || reads.waiting.is_empty() {
            return;
        }

        reads.sent = std::mem::take(&mut reads.waiting);
        reads.sent_since = reads.waiting_since;
        reads.last.number += 1;
        self.send_read_index();
    }

    fn send_read_index(&mut self) {
        self.follower_reads.resend_in = self.config.heartbeat_ticks;

        if let Some(leader) = self.leader {
            let request = ReadIndex {
                term: self.term(),
                batch: self.follower_reads.last,
            };
            self.send(leader, OpenMessage::ReadIndex(request));
        }
    }

    /// Resends an unanswered request after a while, because the request or its response may have been lost. Also fails
    /// reads that have waited too long.
    pub(super) fn tick_follower_reads(&mut self) {
        let reads = &mut self.follower_reads;
        if reads.sent.is_empty() {
            return;
        }

        reads.resend_in = reads.resend_in.saturating_sub(1);

        let timeout = u64::from(self.config.election_timeout_ticks_max);
        if self.ticks - reads.sent_since >= timeout {
            let mut late = std::mem::take(&mut reads.sent);
            if self.ticks - reads.waiting_since >= timeout {
                late.append(&mut reads.waiting);
            }
            self.fail_reads(late, Rejection::ReadTimedOut);
            self.send_read_batch();
        } else if reads.resend_in == 0 {
            self.send_read_index();
        }
    }

    /// Fails all waiting reads, because the role, the term or the leader has changed. The caller can retry them.
    pub(super) fn fail_follower_reads(&mut self) {
        let mut reads = std::mem::take(&mut self.follower_reads.sent);
        reads.append(&mut self.follower_reads.waiting);
        let leader = self.leader;
        self.fail_reads(reads, Rejection::NotLeader { leader });
    }

    pub(super) fn read_index_response(&mut self, from: NodeId, m: &ReadIndexResponse) {
        if self.leader != Some(from)
            || m.batch != self.follower_reads.last
            || self.follower_reads.sent.is_empty()
        {
            return; // A late or repeated response.
        }

        let reads = std::mem::take(&mut self.follower_reads.sent);
        match m.index {
            Some(index) => self.output.effects.push(Effect::ReadReady(ReadReady {
                reads,
                index,
                lease_until_ticks: None,
            })),
            None => self.fail_reads(reads, Rejection::ReadsRefused),
        }
        self.send_read_batch();
    }
}
