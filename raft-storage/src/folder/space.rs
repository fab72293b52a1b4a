//! Measures how much disk space a data folder uses and how much is free, and reserves space for a start on a full disk.

use std::io::{self, Read as _, Write as _};
use std::{fs, path::Path};

use super::{DATABASE, files::private_file_options, state::STATE_FOLDER};
use crate::platform;
use crate::snapshot::files::{PARTIAL_SUFFIX, SNAPSHOT_FOLDER};

const MIB: u64 = 1 << 20;
/// A file that occupies space. It begins with the settings for the margin. A start with other settings deletes it, so that
/// the node can write until it has shortened its log. A supervisor's restart with the same settings would waste it. A
/// snapshot that needs the space also deletes it.
const RESERVE_FILE: &str = "reserve";
const MAX_RESERVE_BYTES: u64 = 128 * MIB;
/// The space that stays free for the log while a snapshot is written, and when the reserve returns.
const MIN_FREE_BYTES: u64 = 2 * MIB;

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
        let [state, snapshots] = [STATE_FOLDER, SNAPSHOT_FOLDER].map(|name| data_dir.join(name));
        let is_partial =
            |file: fs::DirEntry| file.file_name().to_string_lossy().contains(PARTIAL_SUFFIX);
        let own_bytes = platform::free_bytes(data_dir)?;
        let free_bytes = own_bytes.min(platform::free_bytes(&state).unwrap_or(u64::MAX));
        // The reserve is of no use to a database on another disk that has less free space.
        let reserve = data_dir.join(RESERVE_FILE).metadata().ok();
        let reserve = reserve.filter(|_| own_bytes - free_bytes <= MIB);
        Some(Self {
            free_bytes,
            reserve_bytes: reserve.map_or(0, |it| it.len()),
            database_bytes: folder_bytes(&state),
            snapshot_bytes: folder_bytes(&snapshots),
            log_bytes: folder_bytes(&data_dir.join(DATABASE)),
            has_partial_snapshot: list(&snapshots).any(is_partial),
        })
    }

    /// Creates the file `reserve` in `data_dir`, or enlarges it. It takes at most half of the free space, unless it needs
    /// more to get back to `earlier_bytes`.
    ///
    /// # Errors
    /// The file cannot be written.
    #[doc(hidden)]
    pub fn create_reserve(
        &self,
        data_dir: &Path,
        settings: &str,
        earlier_bytes: u64,
    ) -> io::Result<()> {
        let path = data_dir.join(RESERVE_FILE);
        let stored = path.metadata().map_or(0, |it| it.len());
        let free = self.free_bytes + self.reserve_bytes;
        let bytes = ((free + self.log_bytes) / 6).min(MAX_RESERVE_BYTES);
        let limit = (free / 2).max(earlier_bytes.min(free.saturating_sub(MIN_FREE_BYTES)));
        let blocks = bytes.min(limit).saturating_sub(stored) / MIB;
        if blocks == 0 {
            return Ok(());
        }
        // A file system can compress zeros.
        let mut block = vec![0; MIB as usize];
        getrandom::fill(&mut block).map_err(|error| io::Error::other(error.to_string()))?;
        let mut file = private_file_options()
            .create(true)
            .append(true)
            .open(path)?;
        file.write_all(settings.as_bytes())?;
        (0..blocks).try_for_each(|_| file.write_all(&block))
    }

    /// Deletes the file `reserve` in `data_dir` if `bytes` do not fit beside it.
    #[doc(hidden)]
    pub fn make_room(data_dir: &Path, bytes: u64) {
        if platform::free_bytes(data_dir)
            .is_some_and(|free| free.saturating_sub(MIN_FREE_BYTES) < bytes)
        {
            Self::release_reserve(data_dir, None);
        }
    }

    /// Deletes the file `reserve` in `data_dir`, unless it was created with `keep_for` as its settings.
    #[doc(hidden)]
    pub fn release_reserve(data_dir: &Path, keep_for: Option<&str>) {
        let path = data_dir.join(RESERVE_FILE);
        let is_kept = keep_for.is_some_and(|settings| {
            let mut stored = vec![0; settings.len()];
            let read = fs::File::open(&path).and_then(|mut file| file.read_exact(&mut stored));
            read.is_ok() && stored == settings.as_bytes()
        });
        if !is_kept {
            // Usually, there is no such file.
            let _ = fs::remove_file(path);
        }
    }
}

/// Returns the size limit for the files of the log store in the folder `store`. A store has a few more files than its
/// entries need, so they are smaller on a small disk.
pub(crate) fn max_file_bytes(store: &Path) -> u64 {
    let room = platform::free_bytes(store).map(|free| free + folder_bytes(store));
    room.map_or(u64::MAX, |room| (room / 32 / MIB).max(1) * MIB)
}

/// Returns the total size of the files below `folder`, without the holes of sparse files. It skips files that
/// disappear, and does not follow links.
#[doc(hidden)]
#[must_use]
pub fn folder_bytes(folder: &Path) -> u64 {
    // On Windows, `entry.metadata()` can return an old length for a file that is open.
    let sizes = list(folder).map(|entry| match entry.path().symlink_metadata() {
        Ok(about) if about.is_dir() => folder_bytes(&entry.path()),
        about => about.map_or(0, |about| platform::stored_bytes(&about)),
    });
    sizes.sum()
}

fn list(folder: &Path) -> impl Iterator<Item = fs::DirEntry> {
    fs::read_dir(folder).into_iter().flatten().flatten()
}
