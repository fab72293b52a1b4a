//! Decides when the node begins a snapshot by itself, and whether that is a full snapshot or a checkpoint.
//!
//! Usually, a snapshot is due when the log has reached a threshold. An *urgent* snapshot does not wait for that, and in an
//! idle cluster, the node proposes an empty entry for it.

use raft_core::LogIndex;

use super::SnapshotStage;
use crate::group::{Group, Ports};
use crate::machine::snapshot_file::SnapshotKind;

/// What decides about the next snapshot, apart from the length of the log.
#[derive(Clone, Copy)]
struct SnapshotNeeds {
    /// A checkpoint would delete a full snapshot of the database that may be needed again.
    are_checkpoints_paused: bool,
    /// A follower needs entries or a snapshot that are [damaged](crate::group::snapshots::damage) on this node.
    is_follower_waiting: bool,
    /// The database is damaged, or was damaged before a restart.
    must_check_database: bool,
    /// An operator [waits](super::shorten) for the next snapshot.
    is_operator_waiting: bool,
}

impl SnapshotNeeds {
    /// A node with a database prefers a checkpoint. But only a full snapshot can be sent to a follower, and only writing
    /// one checks the whole database. An operator does not have to wait until checkpoints resume, either.
    fn kind(self, has_database: bool) -> SnapshotKind {
        let needs_full_snapshot = self.is_follower_waiting
            || self.must_check_database
            || (self.is_operator_waiting && self.are_checkpoints_paused);

        if has_database && !needs_full_snapshot {
            SnapshotKind::Checkpoint
        } else {
            SnapshotKind::Full
        }
    }
}

impl<P: Ports> Group<P> {
    /// Begins a snapshot or a checkpoint if one is due. Called on every tick.
    pub(crate) fn take_due_snapshot(&mut self) {
        if self.view.life.running().is_none() {
            return;
        }

        self.review_shorten_request();

        let is_full_snapshot_in_use = self.serve_snapshot_requests();
        let needs = self.snapshot_needs(is_full_snapshot_in_use);
        let kind = needs.kind(self.view.is_on_disk);

        // An outvoted state may be wrong, and a program that waits for an upgrade may not have restored the state.
        let applied = self.ports.applied();
        let has_usable_state =
            !applied.is_waiting_for_upgrade && self.view.integrity.gives_snapshots();
        if !has_usable_state || !self.snapshots.may_try(kind, self.view.now.instant) {
            return;
        }

        let urgent_target = self.urgent_snapshot_target(applied.index, needs);
        let is_due = match urgent_target {
            Some(target) => self.can_cover(target, applied.index, needs),
            None => self.has_reached_threshold(applied.index, needs),
        };

        // A checkpoint is captured only with the next batch. If that batch depends on the waiting follower, a full
        // snapshot takes the checkpoint's place.
        let awaits_batch = matches!(self.snapshots.stage, SnapshotStage::Capturing)
            && self.snapshots.is_taking_checkpoint();
        let replaces_checkpoint = awaits_batch && needs.is_follower_waiting;

        let is_idle = matches!(self.snapshots.stage, SnapshotStage::Idle);
        if is_due && (is_idle || replaces_checkpoint) {
            self.capture_state(kind);
        } else if urgent_target.is_some() && (is_idle || awaits_batch) {
            // A snapshot must be newer than the current one, and a checkpoint needs a further batch for its sync.
            self.propose_empty_entry();
        }
    }

    fn snapshot_needs(&self, is_full_snapshot_in_use: bool) -> SnapshotNeeds {
        let now = self.view.now.instant;
        let may_try_full = self.snapshots.may_try(SnapshotKind::Full, now);
        let is_check_due = self.view.is_on_disk && self.view.integrity.needs_database_check();

        SnapshotNeeds {
            are_checkpoints_paused: is_full_snapshot_in_use && self.view.is_on_disk,
            is_follower_waiting: self.healing.is_follower_waiting(now) && may_try_full,
            must_check_database: self.view.integrity.has_damage_beyond_an_index()
                || (is_check_due && may_try_full),
            is_operator_waiting: self.snapshots.shorten_target().is_some(),
        }
    }

    /// If the node needs a snapshot regardless of the thresholds, returns the index that the snapshot must cover. The
    /// index 0 means that any new snapshot is enough.
    ///
    /// There are four reasons: a snapshot would repair damage, an operator wants a shorter log, the database must be
    /// checked, or an unused full snapshot of the database wastes space.
    fn urgent_snapshot_target(&self, applied: LogIndex, needs: SnapshotNeeds) -> Option<LogIndex> {
        if let Some(target) = self.healing.snapshot_target(applied, self.view.now.instant) {
            return Some(target);
        }

        let schedule = &self.snapshots;
        if let Some(target) = schedule.shorten_target() {
            return Some(target.through);
        }

        let has_full_copy = self.view.is_on_disk && schedule.has_full_snapshot();
        let wastes_space = has_full_copy && !needs.are_checkpoints_paused;
        (wastes_space || needs.must_check_database).then_some(LogIndex::ZERO)
    }

    /// Whether a snapshot at the entry `applied` would cover `target`, and could be used.
    fn can_cover(&self, target: LogIndex, applied: LogIndex, needs: SnapshotNeeds) -> bool {
        // Only the substitute for a damaged snapshot can end at the same entry as the current snapshot.
        if needs.is_follower_waiting && self.healing.needs_substitute(applied) {
            return true;
        }
        applied >= target && applied > self.snapshots.snapshot_index
    }

    /// Whether the log has grown enough for a snapshot. While checkpoints pause, only the room on the disk counts.
    fn has_reached_threshold(&self, applied: LogIndex, needs: SnapshotNeeds) -> bool {
        let schedule = &self.snapshots;
        let is_paused = needs.are_checkpoints_paused;
        let applied_bytes = self.memory.applied_bytes();
        if !is_paused && schedule.is_due(applied, applied_bytes, self.view.now.instant) {
            return true;
        }
        applied > schedule.snapshot_index && self.is_log_too_large(is_paused)
    }
}
