//! Compacts the log of a node whose state is in a database, and copies that database only on demand.
//!
//! A *checkpoint* is a snapshot with only the ledger. The applier captures it before a batch, and syncs that batch. A
//! follower, a backup or a subscriber needs a *full snapshot* instead, which replaces the checkpoint. The next
//! checkpoint would delete the full snapshot, so the node takes no checkpoints while the full snapshot may be needed
//! again.
//!
//! Invariants:
//! - The database is durably ahead of the checkpoint. So even a node without a leader can always take a full snapshot,
//!   although Raft accepts only a snapshot that is newer than the current one.
//! - A checkpoint is never sent.

use std::collections::BTreeSet;
use std::time::Instant;

use raft_core::{Input, LogId, LogIndex, NodeId};

use super::{SnapshotSchedule, SnapshotStage};
use crate::errors::SnapshotError;
use crate::group::{Group, Ports};
use crate::machine::snapshot_file::SnapshotKind;
use crate::message::reply::Reply;

/// With a database, the log keeps this many times the configured margin, so that a follower needs no copy of the
/// database after a short outage.
pub(crate) const MARGIN_FACTOR: u64 = 100;
/// Checkpoints resume early when the log has grown by this many bytes or by the size of the full snapshot, whichever is
/// more.
const MAX_GROWTH_BYTES: u64 = 1 << 30;
/// After failed transfers, Raft waits for up to this many heartbeats.
const MAX_RETRY_HEARTBEATS: u32 = 128;

/// Who needs a full snapshot, and until when checkpoints pause. See the [module documentation](self).
#[derive(Default)]
pub(super) struct Checkpoints {
    /// The last entry of the newest checkpoint.
    pub(super) newest: Option<LogIndex>,
    /// Set while a full snapshot is needed that covers at least this index.
    pub(super) wanted_index: Option<LogIndex>,
    /// The peers for which Raft has requested a transfer that has not begun.
    pub(super) waiting_peers: Vec<NodeId>,
    /// The peers to which the snapshot is being sent.
    pub(super) transfers: BTreeSet<NodeId>,
    /// When the current snapshot was last taken on demand, requested or sent, or when the node started.
    pub(super) last_used_at: Option<Instant>,
}

impl SnapshotSchedule {
    pub(crate) fn has_checkpoint(&self) -> bool {
        self.checkpoints.newest == Some(self.snapshot_index)
    }

    /// Whether there is a snapshot, and it has the whole state.
    pub(super) fn has_full_snapshot(&self) -> bool {
        self.is_full_through(LogIndex(1))
    }

    /// Whether the snapshot, if there is one, has the whole state and covers `index`.
    pub(super) fn is_full_through(&self, index: LogIndex) -> bool {
        !self.has_checkpoint() && self.snapshot_index >= index
    }
}

impl<P: Ports> Group<P> {
    /// Makes sure that the snapshot and the log contain the whole state, and that the snapshot covers `index`.
    /// Without a state machine, the log is the application's data, so no snapshot is taken.
    pub(crate) fn request_full_snapshot(
        &mut self,
        index: LogIndex,
        caller: Option<Reply<Result<LogId, SnapshotError>>>,
    ) {
        let schedule = &mut self.snapshots;
        let is_wanted = self.view.has_machine && index > LogIndex::ZERO;
        let refusal = if !self.view.is_on_disk && !is_wanted {
            SnapshotError::NothingNew
        } else if self.view.life.running().is_none() {
            super::not_running_error(&self.view.life)
        } else {
            schedule.checkpoints.wanted_index = schedule.checkpoints.wanted_index.max(Some(index));
            schedule.waiting_callers.extend(caller);
            self.take_wanted_snapshot();
            return;
        };

        if let Some(caller) = caller {
            caller.send(Err(refusal));
        }
    }

    /// If the snapshot that ends at `last` is a checkpoint, delays the transfer and returns `true`.
    pub(super) fn delays_transfer(&mut self, to: NodeId, last: LogId) -> bool {
        let is_connected = self.view.is_connected(to);
        let checkpoints = &mut self.snapshots.checkpoints;
        if checkpoints.newest != Some(last.index) {
            if is_connected {
                checkpoints.transfers.insert(to);
            }
            checkpoints.last_used_at = checkpoints
                .last_used_at
                .map(|at| at.min(self.view.now.instant));
            return false;
        }

        checkpoints.waiting_peers.push(to);
        if is_connected {
            checkpoints.wanted_index.get_or_insert_default();
        }
        true
    }

    fn take_wanted_snapshot(&mut self) {
        let schedule = &mut self.snapshots;
        let now = self.view.now.instant;
        let Some(index) = schedule.checkpoints.wanted_index else {
            return;
        };

        // A checkpoint that waits for the next batch is given up.
        let is_free = matches!(
            (&schedule.stage, schedule.kind),
            (SnapshotStage::Idle, _) | (SnapshotStage::Capturing, SnapshotKind::Checkpoint)
        );
        if !is_free || schedule.has_pending_write() {
            return;
        }

        if schedule.is_full_through(index) {
            schedule.kind = SnapshotKind::Full;
            schedule.checkpoints.last_used_at = Some(now);
            schedule.finish(&Err(SnapshotError::NothingNew));
        } else if schedule.may_try(SnapshotKind::Full, now)
            || !schedule.waiting_callers.is_empty()
            || self.is_last_failure_tolerated()
        {
            self.capture_state(SnapshotKind::Full);
        }
    }

    /// Takes a full snapshot if one is wanted, and returns whether checkpoints pause. Called on every tick.
    pub(super) fn serve_snapshot_requests(&mut self) -> bool {
        self.take_wanted_snapshot();

        // A follower keeps waiting after a failed attempt. Otherwise, Raft would wait longer before each new request.
        if self.view.leads() && self.snapshots.has_checkpoint() && self.has_waiting_follower() {
            self.snapshots
                .checkpoints
                .wanted_index
                .get_or_insert_default();
        }

        if self.snapshots.checkpoints.wanted_index.is_none() {
            // Raft then asks again, for the new snapshot.
            for to in std::mem::take(&mut self.snapshots.checkpoints.waiting_peers) {
                self.step(Input::SnapshotSent { to, arrived: false });
                // The snapshot must outlast Raft's pause before that request.
                let longest_pause = MAX_RETRY_HEARTBEATS * self.view.config.heartbeat_interval;
                self.snapshots.checkpoints.last_used_at =
                    Some(self.view.now.instant + longest_pause);
            }
        }

        let schedule = &mut self.snapshots;
        let now = self.view.now.instant;
        if !schedule.checkpoints.transfers.is_empty() {
            schedule.checkpoints.last_used_at = Some(now);
        }

        let is_recent = |at| now < at + self.view.config.snapshot_pause;
        !schedule.has_checkpoint()
            && schedule.checkpoints.last_used_at.is_some_and(is_recent)
            && schedule.growth_bytes(self.memory.applied_bytes())
                < schedule.snapshot_bytes.max(MAX_GROWTH_BYTES)
    }
}
