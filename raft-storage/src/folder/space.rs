//! Measures how much disk space a data folder uses and how much is free.

use std::{fs, path::Path};

use super::reserve::{HEADER_BYTES, RESERVE_FILE};
use super::{DATABASE, state::STATE_FOLDER};
use crate::platform;
use crate::snapshot::files::{PARTIAL_SUFFIX, SNAPSHOT_FOLDER};

pub(super) const MIB: u64 = 1 << 20;

/// The disk space of a data folder at one moment.
#[doc(hidden)]
#[derive(Clone, Copy, Debug)]
pub struct FolderSpace {
    /// The free space on the disk. If the state machine's database is on another disk, the disk with less free space
    /// counts.
    pub free_bytes: u64,
    /// The further space that a snapshot can take from the file `reserve`.
    pub reserve_bytes: u64,
    /// The size of the state machine's database.
    pub database_bytes: u64,
    pub snapshot_bytes: u64,
    /// The size of the log store.
    pub log_bytes: u64,
    /// Whether a snapshot is being written or received.
    pub has_partial_snapshot: bool,
}

impl FolderSpace {
    /// Measures the space of `data_dir`. Returns `None` if the free space is not known.
    #[must_use]
    pub fn measure(data_dir: &Path) -> Option<Self> {
        let state = data_dir.join(STATE_FOLDER);
        let snapshots = data_dir.join(SNAPSHOT_FOLDER);
        let own_bytes = platform::free_bytes(data_dir)?;
        let free_bytes = own_bytes.min(platform::free_bytes(&state).unwrap_or(u64::MAX));

        // The reserve is of no use to a database on another disk that has less free space.
        let reserve_bytes = match data_dir.join(RESERVE_FILE).metadata() {
            Ok(reserve) if own_bytes - free_bytes <= MIB => {
                reserve.len().saturating_sub(HEADER_BYTES)
            }
            _ => 0,
        };

        Some(Self {
            free_bytes,
            reserve_bytes,
            database_bytes: folder_bytes(&state),
            snapshot_bytes: folder_bytes(&snapshots),
            log_bytes: folder_bytes(&data_dir.join(DATABASE)),
            has_partial_snapshot: list(&snapshots)
                .any(|file| file.file_name().to_string_lossy().contains(PARTIAL_SUFFIX)),
        })
    }
}

/// Returns the size limit for the files of the log store in the folder `store`. A store has a few more files than its
/// entries need, so they are smaller on a small disk.
pub(crate) fn max_file_bytes(store: &Path) -> u64 {
    let Some(free) = platform::free_bytes(store) else {
        return u64::MAX;
    };

    let room = free + folder_bytes(store);
    (room / 32 / MIB).max(1) * MIB
}

/// Returns the total size of the files below `folder`, without the holes of sparse files. It skips files that
/// disappear, and does not follow links.
#[doc(hidden)]
#[must_use]
pub fn folder_bytes(folder: &Path) -> u64 {
    // On Windows, `entry.metadata()` can return an old length for a file that is open.
    list(folder)
        .map(|entry| match entry.path().symlink_metadata() {
            Ok(about) if about.is_dir() => folder_bytes(&entry.path()),
            Ok(about) => platform::stored_bytes(&about),
            Err(_) => 0,
        })
        .sum()
}

fn list(folder: &Path) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(folder).into_iter().flatten().flatten()
}
