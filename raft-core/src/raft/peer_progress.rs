//! The leader's view of a follower's replication progress.
//!
//! ```text
//!            accepted                        entries are sent without waiting,
//!   Probe ------------> Replicate            so `next` is ahead of `matched`
//!    ^ ^                    |
//!    | +--------------------+
//!    |  rejected, unreachable
//!    |                                       accepted after the start of the log:
//!    +---------------- Snapshot ---------->  Replicate
//!     the transfer ended  ^
//!                         |
//!                         +-- from both, if `next` was compacted
//! ```
//!
//! Invariants:
//! - `matched < next`, and `matched` never decreases within a term, because late and repeated acknowledgements have no
//!   effect.
//! - A late rejection can cause unnecessary messages, but entries up to `matched` are not sent again.

use std::collections::VecDeque;

use crate::{LogIndex, PeerState, RequestId, Round};

/// The maximum number of times that the delay before retrying a failed snapshot is doubled.
const DOUBLINGS_MAX: u32 = 7;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct PeerProgress {
    pub(super) state: PeerState,
    pub(super) matched: LogIndex,
    pub(super) next: LogIndex,
    /// Whether a probe for the follower's last matching entry is unanswered. If so, no entries are sent until the
    /// follower answers the probe or a heartbeat.
    pub(super) paused: bool,
    /// The number of heartbeat responses to ignore before replication resumes. This backoff grows with
    /// `failed_snapshots`, the number of consecutive failed snapshot transfers.
    pub(super) skipped_responses: u32,
    pub(super) failed_snapshots: u32,
    /// The id and the first index of the pending disk read for this follower. No entries are sent until the read
    /// completes.
    pub(super) reading: Option<(RequestId, LogIndex)>,
    /// The highest commit index sent to the follower, capped at the index up to which its log matched.
    pub(super) commit_sent: LogIndex,
    /// The last round of heartbeats that the follower has answered.
    pub(super) round: Round,
    /// Whether the follower has sent a message since the last quorum check.
    pub(super) active: bool,
    /// An earlier value of `matched`, and the tick at which it was recorded. If `matched` has not changed for a
    /// heartbeat interval, messages may have been lost.
    pub(super) matched_before: (LogIndex, u64),
    pub(super) catch_up: CatchUp,
    /// Whether the follower was active at the last quorum check.
    pub(super) was_active: bool,
    /// Whether the follower is a learner that the current configuration marks for automatic promotion.
    pub(super) joining: bool,
    /// Whether a membership change has requested the promotion of this learner, regardless of the number of voters.
    pub(super) promotion_requested: bool,
    /// The index of the configuration entry that removed the follower from the cluster. The follower receives the log
    /// until it knows of its removal.
    pub(super) removed_at: Option<LogIndex>,
    /// Ticks since the follower's removal was committed.
    pub(super) removed_ticks: u32,
    /// The first round of heartbeats that tells the follower that its removal is committed.
    pub(super) removed_round: Option<Round>,
    inflight: VecDeque<(LogIndex, usize)>,
    inflight_bytes: usize,
}

/// Tracks how a follower catches up, in rounds (thesis §4.2.1). A round ends when the follower has all entries that
/// were in the log when the round started.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct CatchUp {
    target: LogIndex,
    /// The ticks since the start of the current catch-up round, which is when the follower was last known to be up to
    /// date.
    pub(super) ticks: u32,
    pub(super) rounds: u32,
    /// Whether the follower's last catch-up round took less than an election timeout.
    pub(super) is_up_to_date: bool,
}

impl PeerProgress {
    /// Creates the progress of a follower whose log is unknown. The leader searches for the last matching entry,
    /// starting at `next`.
    pub(super) fn new(next: LogIndex) -> Self {
        Self {
            state: PeerState::Probe,
            matched: LogIndex::ZERO,
            next,
            paused: false,
            skipped_responses: 0,
            failed_snapshots: 0,
            reading: None,
            commit_sent: LogIndex::ZERO,
            round: Round(0),
            active: false,
            matched_before: (LogIndex::ZERO, 0),
            catch_up: CatchUp {
                target: next.prev(),
                ticks: 0,
                rounds: 0,
                is_up_to_date: false,
            },
            was_active: false,
            joining: false,
            promotion_requested: false,
            removed_at: None,
            removed_ticks: 0,
            removed_round: None,
            inflight: VecDeque::new(),
            inflight_bytes: 0,
        }
    }

    /// Returns the number of unanswered messages with entries.
    pub(super) fn inflight(&self) -> usize {
        self.inflight.len()
    }

    /// Returns whether another message with entries can be sent.
    pub(super) fn has_room(&self, inflight_max: usize, inflight_bytes_max: usize) -> bool {
        match self.state {
            PeerState::Probe => !self.paused,
            PeerState::Replicate => {
                self.inflight.len() < inflight_max && self.inflight_bytes < inflight_bytes_max
            }
            PeerState::Snapshot => false,
        }
    }

    /// Records that entries up to `last` were sent.
    pub(super) fn record_sent(&mut self, last: LogIndex, bytes: usize) {
        match self.state {
            PeerState::Probe => self.paused = true,
            PeerState::Replicate => {
                self.next = last.next();
                self.inflight.push_back((last, bytes));
                self.inflight_bytes += bytes;
            }
            PeerState::Snapshot => {}
        }
    }

    /// Records that the follower has acknowledged all entries up to `matched`. The leader's log starts after `start`.
    /// Returns whether the match index has advanced.
    pub(super) fn record_accepted(&mut self, matched: LogIndex, start: LogIndex) -> bool {
        while let Some((last, bytes)) = self.inflight.front().copied()
            && last <= matched
        {
            self.inflight.pop_front();
            self.inflight_bytes -= bytes;
        }

        let is_new = matched > self.matched;
        self.matched = self.matched.max(matched);
        self.next = self.next.max(self.matched.next());

        let found = match self.state {
            PeerState::Probe => self.next == self.matched.next(),
            PeerState::Replicate => false,
            PeerState::Snapshot => self.matched >= start,
        };
        if found {
            self.state = PeerState::Replicate;
        }
        is_new
    }

    /// Restarts the search for the last matching entry at `next`.
    pub(super) fn probe(&mut self, next: LogIndex) {
        self.state = PeerState::Probe;
        self.next = next.max(self.matched.next());
        self.paused = false;
        self.reading = None;
        self.catch_up.is_up_to_date = false;
        self.inflight.clear();
        self.inflight_bytes = 0;
    }

    /// Pauses replication until the follower has received a snapshot.
    pub(super) fn wait_for_snapshot(&mut self) {
        self.probe(self.next);
        self.state = PeerState::Snapshot;
    }

    /// Records that a snapshot transfer has ended. An acknowledgement may still follow. `arrived` is the last index of
    /// the snapshot, and replication resumes after it with the next heartbeat response. If the transfer failed
    /// (`None`), replication resumes at the previous index, after a delay that grows with each consecutive failure.
    pub(super) fn record_snapshot_sent(&mut self, arrived: Option<LogIndex>) {
        if self.state != PeerState::Snapshot {
            return;
        }

        self.probe(arrived.map_or(self.next, LogIndex::next));
        self.paused = true;

        if arrived.is_some() {
            self.failed_snapshots = 0;
        } else {
            self.skipped_responses = (1 << self.failed_snapshots) - 1;
            self.failed_snapshots = (self.failed_snapshots + 1).min(DOUBLINGS_MAX);
        }
    }

    /// Handles a heartbeat response by allowing another `AppendEntries`, because the previous one may have been lost.
    pub(super) fn resume(&mut self) {
        if self.skipped_responses > 0 {
            self.skipped_responses -= 1;
        } else {
            self.paused = false;
        }
    }

    /// Returns whether the follower is up to date: neither its last nor its current catch-up round has reached
    /// `ticks_max` (thesis §4.2.1). This shows that the follower is running and that its disk works.
    pub(super) fn has_caught_up(&self, ticks_max: u32) -> bool {
        self.catch_up.is_up_to_date && self.catch_up.ticks < ticks_max
    }

    /// Starts the first catch-up round. `last` is the leader's last log index.
    pub(super) fn start_catching_up(&mut self, last: LogIndex) {
        self.catch_up = CatchUp {
            target: last,
            ticks: 0,
            rounds: 0,
            is_up_to_date: false,
        };
    }

    /// Starts the next catch-up round if the follower has completed the current one. `last` is the leader's last log
    /// index. The follower is up to date if the round took less than `ticks_max`.
    pub(super) fn finish_round(&mut self, last: LogIndex, ticks_max: u32) {
        if self.matched < self.catch_up.target || self.state != PeerState::Replicate {
            return;
        }

        self.catch_up.is_up_to_date = self.catch_up.ticks < ticks_max;
        self.catch_up.rounds = self.catch_up.rounds.saturating_add(1);
        self.catch_up.target = last;
        self.catch_up.ticks = 0;
    }
}
