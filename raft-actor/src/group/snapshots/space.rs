//! The disk space that snapshots and the log need. A node rejects a snapshot that cannot fit, and warns before a
//! snapshot or the log no longer fits.
//!
//! Invariants:
//! - The node's thread never waits for the disk. It reads the result of the last measurement.
//! - A snapshot is rejected only after a new measurement, and never if the free space is unknown.
//! - The file `reserve` gives up the space that a snapshot needs. It grows again when that snapshot is written or
//!   restored.

use std::path::{Path, PathBuf};
use std::sync::Mutex;

use raft_core::LogIndex;
use raft_net::lock;
use raft_storage::FolderSpace;

use super::margin;
use crate::Config;
use crate::machine::disk::space::{SnapshotSpaceFn, Space};
use crate::monitoring::HealthWarning;
use crate::shared::message::RecoveredState;

/// If the log fills the disk at the start, no new reserve is created for this many measurements (30 s). The reserve was
/// probably just deleted, and the store needs that space to shorten the log.
const RECOVERY_MEASUREMENTS: u32 = 60;

/// Watches the disk of the data folder. Without a data folder, it reports nothing and rejects no snapshot.
#[derive(Default)]
pub(crate) struct SpaceMonitor {
    folder: Option<PathBuf>,
    /// Set if the state is in a database.
    snapshot_space: Option<SnapshotSpaceFn>,
    /// The size limit of the margin, unless it adapts to the disk.
    fixed_margin_bytes: Option<u64>,
    margin_settings: String,
    state: Mutex<MonitorState>,
    /// Keeps the reserve from growing while an offer is checked. The node's thread never takes this lock.
    measuring: Mutex<()>,
}

#[derive(Default)]
struct MonitorState {
    /// The space for the next snapshot that this node takes.
    own: Option<Space>,
    log_room_bytes: Option<u64>,
    /// `MarginTooLarge` and `LogFillsDisk`.
    log_warnings: [Option<HealthWarning>; 2],
    /// How many of the [`RECOVERY_MEASUREMENTS`] remain. It is `None` before the first measurement.
    recovery_left: Option<u32>,
    /// The latest snapshot from a leader, until it is applied: the index of its last entry, and the space that it needs.
    offered: Option<(LogIndex, Space)>,
}

impl MonitorState {
    /// Counts a measurement, and returns whether the node still recovers from a full disk.
    fn count_recovery(&mut self, folder: &FolderSpace) -> bool {
        let [_, log_fills_disk] = &self.log_warnings;
        let is_full = log_fills_disk.is_some() && folder.reserve_bytes == 0;
        let before = self.recovery_left.unwrap_or(RECOVERY_MEASUREMENTS);
        let left = if is_full { before.saturating_sub(1) } else { 0 };
        self.recovery_left = Some(left);
        left > 0
    }
}

impl SpaceMonitor {
    pub(crate) fn new(config: &Config, state: &RecoveredState) -> Self {
        let fixed_bytes = margin::fixed_bytes(config, state.kind_on_disk.is_some());
        Self {
            folder: config.data_folder().map(Into::into),
            snapshot_space: state.snapshot_space,
            fixed_margin_bytes: if state.has_machine { fixed_bytes } else { None },
            margin_settings: config.margin_settings(),
            ..Self::default()
        }
    }

    pub(crate) fn folder(&self) -> Option<&Path> {
        self.folder.as_deref()
    }

    fn measure(&self) -> Option<FolderSpace> {
        FolderSpace::measure(self.folder()?)
    }

    /// Measures the space for the log and for the next snapshot of this node. This blocks.
    pub(crate) fn update(&self) {
        let _measuring = lock(&self.measuring);
        // A snapshot in progress already uses some of the space that it needs.
        let Some(folder) = self.measure().filter(|it| !it.has_partial_snapshot) else {
            return;
        };

        let bytes = self
            .snapshot_space
            .map(|space| space(folder.database_bytes));
        let mut space = Space::new(bytes.unwrap_or(folder.snapshot_bytes), &folder);
        if bytes.is_some() {
            // The next checkpoint deletes a full snapshot.
            space.needed_bytes = space.needed_bytes.saturating_sub(folder.snapshot_bytes);
        }

        lock(&self.state).own = Some(space);
        self.update_log_room(&folder, space.needed_bytes);
        self.update_reserve(&folder);
    }

    fn update_log_room(&self, folder: &FolderSpace, snapshot_bytes: u64) {
        let usable = folder.free_bytes + folder.log_bytes;
        // A node that is far from having room for a snapshot needs its log all the more.
        let room_bytes = usable - snapshot_bytes.min(usable / 2);

        // A third is for the growth between two snapshots, and for the store's own files.
        let too_large = self
            .fixed_margin_bytes
            .filter(|bytes| *bytes > room_bytes / 3 * 2);
        let log_bytes = folder.log_bytes;
        let free_bytes = folder.free_bytes;
        let warnings = [
            too_large.map(|margin_bytes| HealthWarning::MarginTooLarge {
                margin_bytes,
                room_bytes,
            }),
            (log_bytes / 3 > free_bytes).then_some(HealthWarning::LogFillsDisk {
                log_bytes,
                free_bytes,
            }),
        ];

        lock(&self.state).log_room_bytes = Some(room_bytes);
        let previous = std::mem::replace(&mut lock(&self.state).log_warnings, warnings);
        for change in previous.into_iter().zip(warnings) {
            if let (None, Some(warning)) = change {
                tracing::warn!("{warning}");
            }
        }
    }

    pub(crate) fn needs_reserve(&self) -> bool {
        self.log_warnings() != [None; 2]
    }

    fn update_reserve(&self, folder: &FolderSpace) {
        let Some(dir) = &self.folder else { return };
        if lock(&self.state).count_recovery(folder) {
            return;
        }
        if !self.needs_reserve() {
            FolderSpace::release_reserve(dir, None);
            return;
        }

        let offered = lock(&self.state).offered;
        if offered.is_none_or(|(_, space)| space.missing_bytes().is_some())
            && let Err(error) = folder.create_reserve(dir, &self.margin_settings)
        {
            tracing::debug!(%error, "cannot reserve disk space for the next start");
        }
    }

    /// The disk space that the log can use: its current size and the free space, less the space for a snapshot.
    pub(super) fn log_room_bytes(&self) -> Option<u64> {
        lock(&self.state).log_room_bytes
    }

    pub(crate) fn log_warnings(&self) -> [Option<HealthWarning>; 2] {
        lock(&self.state).log_warnings
    }

    /// Checks whether a snapshot of `bytes` that ends at `last` can be received and restored. This blocks.
    pub(super) fn check_offer(&self, last: LogIndex, bytes: u64) -> Result<(), Space> {
        let _measuring = lock(&self.measuring);
        let space = self.measure().map(|folder| {
            // The new database replaces the old one, and is assumed to be as large as the snapshot.
            let growth = if self.snapshot_space.is_some() {
                bytes.saturating_sub(folder.database_bytes)
            } else {
                0
            };
            Space::new(bytes.saturating_add(growth), &folder)
        });
        lock(&self.state).offered = space.map(|space| (last, space));

        if let Some(space) = space
            && let Some(dir) = self.folder.as_deref()
        {
            if space.missing_bytes().is_some() {
                return Err(space);
            }
            FolderSpace::make_room(dir, space.needed_bytes);
        }
        Ok(())
    }

    /// Returns the space for the next snapshot, and a warning if the free space is low. If the node has rejected a
    /// leader's snapshot, the result describes that snapshot until `applied` reaches its last entry.
    pub(crate) fn status(&self, applied: LogIndex) -> Option<(Space, Option<HealthWarning>)> {
        let mut state = lock(&self.state);
        if state.offered.is_some_and(|(last, _)| last <= applied) {
            state.offered = None;
        }

        let refused = state
            .offered
            .map(|(_, space)| space)
            .filter(|space| space.missing_bytes().is_some());
        let space = refused.or(state.own)?;
        let Space {
            needed_bytes,
            free_bytes,
        } = space;

        let is_low = free_bytes < needed_bytes.saturating_add(needed_bytes / 4);
        let warning = match refused {
            Some(_) => Some(HealthWarning::SnapshotRefused {
                needed_bytes,
                free_bytes,
            }),
            None => is_low.then_some(HealthWarning::LowDiskSpace {
                needed_bytes,
                free_bytes,
            }),
        };
        Some((space, warning))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    impl SpaceMonitor {
        pub(crate) fn with_log_room(bytes: u64) -> Self {
            let monitor = Self::default();
            lock(&monitor.state).log_room_bytes = Some(bytes);
            monitor
        }
    }

    #[test]
    fn the_log_leaves_room_for_a_snapshot_but_keeps_half_of_the_space() {
        let dir = tempfile::tempdir().unwrap();
        let monitor = SpaceMonitor::default();
        let mut folder = FolderSpace::measure(dir.path()).unwrap();
        folder.free_bytes = 70;
        folder.log_bytes = 30;

        let rooms = [0, 20, 90].map(|snapshot_bytes| {
            monitor.update_log_room(&folder, snapshot_bytes);
            monitor.log_room_bytes()
        });
        assert_eq!(rooms, [100, 80, 50].map(Some));
    }

    #[test]
    fn a_node_has_a_reserve_for_its_settings_while_it_warns_about_the_log() {
        let dir = tempfile::tempdir().unwrap();
        let config = Config::without_id()
            .data_dir(dir.path())
            .snapshot_margin_bytes(40 << 20);
        let state = RecoveredState {
            progress: Default::default(),
            cluster: None,
            has_machine: true,
            has_fingerprints: false,
            variants: None,
            kind_on_disk: None,
            snapshot_space: None,
        };
        let monitor = SpaceMonitor::new(&config, &state);
        let mut folder = monitor.measure().unwrap();

        for (free_mib, log_mib, snapshot_mib, expected) in [
            (60, 0, 0, None),
            (59, 0, 0, Some("MarginTooLarge")),
            (60, 0, 1, Some("MarginTooLarge")),
            (20, 60, 0, None),
            (20, 61, 0, Some("LogFillsDisk")),
            (21, 61, 0, None),
        ] {
            let case = format!("{free_mib}, {log_mib}, {snapshot_mib}");
            folder.free_bytes = free_mib << 20;
            folder.log_bytes = log_mib << 20;
            monitor.update_log_room(&folder, snapshot_mib << 20);
            monitor.update_reserve(&folder);

            let warnings = monitor.log_warnings();
            let kinds: Vec<_> = warnings.iter().flatten().map(HealthWarning::kind).collect();
            assert_eq!(kinds, expected.as_slice(), "{case}");

            // A start with the same settings makes this call.
            FolderSpace::release_reserve(dir.path(), Some(&config.margin_settings()));
            let has_reserve = dir.path().join("reserve").exists();
            assert_eq!(has_reserve, expected.is_some(), "{case}");
        }
    }

    #[test]
    fn the_reserve_returns_only_after_an_accepted_snapshot_is_applied() {
        let dir = tempfile::tempdir().unwrap();
        let monitor = SpaceMonitor {
            folder: Some(dir.path().into()),
            fixed_margin_bytes: Some(u64::MAX),
            ..SpaceMonitor::default()
        };
        let mut folder = monitor.measure().unwrap();
        folder.free_bytes = 12 << 20;
        monitor.update_log_room(&folder, 0);
        monitor.check_offer(LogIndex(9), 1).unwrap();

        let has_reserve = [8, 9].map(|applied| {
            monitor.status(LogIndex(applied));
            monitor.update_reserve(&folder);
            dir.path().join("reserve").exists()
        });
        assert_eq!(has_reserve, [false, true]);
    }

    #[test]
    fn after_a_start_on_a_full_disk_the_reserve_returns_only_later() {
        for (first_log_mib, expected) in [(100, RECOVERY_MEASUREMENTS), (1, 2)] {
            let dir = tempfile::tempdir().unwrap();
            let monitor = SpaceMonitor {
                folder: Some(dir.path().into()),
                ..SpaceMonitor::default()
            };
            let mut folder = monitor.measure().unwrap();
            folder.free_bytes = 4 << 20;
            folder.log_bytes = first_log_mib << 20;

            let created_at = (1..100).find(|_| {
                monitor.update_log_room(&folder, 0);
                monitor.update_reserve(&folder);
                folder.log_bytes = 100 << 20;
                dir.path().join("reserve").exists()
            });
            assert_eq!(created_at, Some(expected));
        }
    }
}
