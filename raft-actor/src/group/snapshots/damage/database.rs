//! Tracks damage in the database of a [`DiskStateMachine`](crate::DiskStateMachine), and decides whether a snapshot may
//! contain that damage.
//!
//! A snapshot, a fingerprint, a command or a read can find the damage. The node then tries to take a full snapshot from
//! time to time, because a snapshot that passes its checks shows that the damage is gone.
//!
//! Invariants:
//! - No snapshot contains known damage while another voter can provide an intact state.
//! - Unless only an index is damaged, the node keeps the log and the snapshot from which it could rebuild its database.

use raft_core::LogIndex;

use crate::group::{Group, Ports};
use crate::machine::disk::damage::{Damage, StateError};
use crate::machine::fingerprint::Parts;
use crate::shared::integrity::Finding;

impl<P: Ports> Group<P> {
    /// Handles damage that the applier has reported.
    pub(crate) fn on_database_damaged(&mut self, damage: Damage) {
        // A wrong index can look like a malformed page to a query, so the result of a whole check is more exact.
        if !self.view.integrity.has_damaged_database() || damage == Damage::File {
            self.set_database_damage(Some(damage));
        }
    }

    /// Handles the result of checking the whole database as of the entry at `index`.
    pub(crate) fn on_database_checked(&mut self, index: LogIndex, damage: Option<Damage>) {
        if index > self.healing.restored_through {
            self.set_database_damage(damage);
        }
    }

    pub(crate) fn on_snapshot_restored(&mut self, bytes: u64) {
        self.snapshots.snapshot_bytes = bytes;
        self.record_database_damage(None);
        self.snapshots.forget_failures_from_damage();
        self.healing.restored_through = self.snapshots.snapshot_index;
        self.healing.damaged_copy = None;
    }

    fn set_database_damage(&mut self, damage: Option<Damage>) {
        match (self.view.integrity.damage(), damage) {
            (None, Some(_)) => self.metrics.node.damage_found.increment(1),
            (Some(_), None) => tracing::info!("the database has passed its checks again"),
            _ => {}
        }
        self.record_database_damage(damage);
    }

    fn record_database_damage(&mut self, damage: Option<Damage>) {
        let applied = self.ports.applied().index;
        self.record_finding(Finding::Database { damage, applied });
    }

    /// Records what a fingerprint has found. Returns the fingerprint, unless the database is damaged.
    pub(crate) fn check_fingerprint(
        &mut self,
        index: LogIndex,
        result: Result<Parts, StateError>,
    ) -> Result<Parts, String> {
        match &result {
            // Only a snapshot can show that this kind of damage is gone.
            Ok(_) if self.view.integrity.damage() == Some(Damage::File) => {
                return Err("the database is damaged or has lost files".to_owned());
            }
            Ok(_) => self.on_database_checked(index, None),
            Err(StateError { damage: None, .. }) => {}
            Err(StateError { damage, .. }) => self.on_database_checked(index, *damage),
        }
        result.map_err(|error| error.message)
    }

    /// Whether an intact snapshot, or a log that begins at entry 1, still has the state.
    pub(super) fn can_rebuild_database(&self) -> bool {
        !self.healing.is_damaged()
            && self.healing.damaged_copy != Some(self.snapshots.snapshot_index)
            && (self.snapshots.has_full_snapshot() || self.view.log_start() == LogIndex::ZERO)
    }

    /// Returns the worst damage that a snapshot for a follower or a backup may contain now.
    pub(crate) fn tolerated_damage(&self) -> Option<Damage> {
        let view = &self.view;
        view.raft()?;

        let mut is_any_unknown = false;
        for id in view.other_voters() {
            match view.report_of(id) {
                Some(report) if view.has_reported(id) => {
                    // A voter that needs a snapshot itself cannot provide one. Right after a compaction, the last report
                    // of a voter that keeps up can also be from before the start of the log.
                    let keeps_up = report.applied >= view.log_start() || view.can_serve(id);
                    if !report.is_damaged && keeps_up {
                        return None;
                    }
                }
                _ => is_any_unknown = true,
            }
        }

        // The repair of an index needs a commit, and that commit may need the follower that waits for the snapshot.
        if is_any_unknown || self.can_rebuild_database() {
            Some(Damage::Index)
        } else {
            Some(Damage::Page)
        }
    }
}
