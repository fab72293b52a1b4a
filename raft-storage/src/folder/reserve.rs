//! The file `reserve`, which keeps disk space for a start after the log has filled the disk.
//!
//! The file begins with the settings for the margin. A start with other settings deletes it, so that the node can write
//! until it has shortened its log. A supervisor's restart with the same settings would waste it.
//!
//! A snapshot that needs the space shortens the file, which grows again afterwards. Meanwhile, the log can take that space.
//! So a shortened file records its *baseline*: the total size that it had together with the snapshots and the database.
//!
//! Invariant: however many periodic snapshots there are, the log gets at most the space of one of them from the reserve,
//! plus [`MIN_FREE_BYTES`]. A log that needs more stops the node.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use super::files::private_file_options;
use super::space::{FolderSpace, MIB};
use crate::platform;

pub(super) const RESERVE_FILE: &str = "reserve";
const MAX_RESERVE_BYTES: u64 = 128 * MIB;
/// The space that stays free for the log while a snapshot is written. The reserve can stay this much smaller.
const MIN_FREE_BYTES: u64 = 2 * MIB;

/// The part of the file that has the settings and the baseline, and that no snapshot takes.
pub(super) const HEADER_BYTES: u64 = 4096;
/// The position of [`BASELINE_TAG`], which the baseline follows as a big-endian `u64`. The value 0 means "none".
const BASELINE_OFFSET: u64 = 2048;
/// Distinguishes a baseline from the random bytes of a file that was never shortened.
const BASELINE_TAG: [u8; 8] = *b"baseline";

impl FolderSpace {
    /// Creates the file `reserve` in `data_dir`, or enlarges it. It takes at most half of the free space, unless it needs
    /// more to get back what a snapshot has taken.
    ///
    /// # Errors
    /// The file cannot be written.
    #[doc(hidden)]
    pub fn create_reserve(&self, data_dir: &Path, settings: &str) -> io::Result<()> {
        let path = data_dir.join(RESERVE_FILE);
        let baseline = read_baseline(&path).unwrap_or(0);
        let stored = path.metadata().map_or(0, |file| file.len());
        let available = self.free_bytes + self.reserve_bytes;

        let wanted = ((available + self.log_bytes) / 6).min(MAX_RESERVE_BYTES);
        if baseline > 0 && stored + MIB > wanted {
            return write_baseline(&mut File::options().write(true).open(&path)?, 0);
        }

        let earlier = baseline.saturating_sub(self.state_bytes() + MIN_FREE_BYTES);
        let limit = earlier.clamp(available / 2, available);
        match wanted.min(limit).saturating_sub(stored) / MIB {
            0 => Ok(()),
            mebibytes => append(&path, settings, mebibytes),
        }
    }

    /// Shortens the file `reserve` in `data_dir`, so that `bytes` fit beside it.
    #[doc(hidden)]
    pub fn make_room(data_dir: &Path, bytes: u64) {
        let needed = bytes.saturating_add(MIN_FREE_BYTES);
        if let Some(free) = platform::free_bytes(data_dir)
            && free < needed
            && let Some(space) = Self::measure(data_dir)
        {
            // If there is no such file, the caller's own write reports the full disk.
            let _ = space.shorten_reserve(data_dir, needed - free);
        }
    }

    /// Makes room for the next `bytes` of a snapshot file, but does not replace space that the log has taken.
    pub(crate) fn make_room_for_chunk(data_dir: &Path, bytes: u64) {
        if platform::free_bytes(data_dir).is_some_and(|free| free < bytes + MIN_FREE_BYTES)
            && let Some(space) = Self::measure(data_dir)
        {
            let _ = space.shorten_reserve_for_chunk(data_dir, bytes);
        }
    }

    fn shorten_reserve_for_chunk(&self, data_dir: &Path, bytes: u64) -> io::Result<()> {
        let path = data_dir.join(RESERVE_FILE);
        let total = path.metadata()?.len() + self.state_bytes();
        let freed_before = read_baseline(&path).unwrap_or(0).saturating_sub(total);

        let needed = (bytes + MIN_FREE_BYTES).saturating_sub(freed_before);
        self.shorten_reserve(data_dir, needed)
    }

    fn shorten_reserve(&self, data_dir: &Path, by_bytes: u64) -> io::Result<()> {
        let path = data_dir.join(RESERVE_FILE);
        let mut file = File::options().write(true).open(&path)?;
        let stored = file.metadata()?.len();

        let baseline = read_baseline(&path)
            .unwrap_or(0)
            .max(stored + self.state_bytes());
        let kept = stored.saturating_sub(by_bytes).max(HEADER_BYTES);
        if kept < stored {
            // On some file systems, even overwriting needs free space.
            file.set_len(kept)?;
            write_baseline(&mut file, baseline)?;
        }
        Ok(())
    }

    /// Deletes the file `reserve` in `data_dir`, unless it was created with `keep_for` as its settings.
    #[doc(hidden)]
    pub fn release_reserve(data_dir: &Path, keep_for: Option<&str>) {
        let path = data_dir.join(RESERVE_FILE);
        let is_kept = keep_for.is_some_and(|settings| {
            let mut stored = vec![0; settings.len()];
            let read = File::open(&path).and_then(|mut file| file.read_exact(&mut stored));
            read.is_ok() && stored == settings.as_bytes()
        });

        if !is_kept {
            // Usually, there is no such file.
            let _ = fs::remove_file(path);
        }
    }

    fn state_bytes(&self) -> u64 {
        self.snapshot_bytes + self.database_bytes
    }
}

fn append(path: &Path, settings: &str, mebibytes: u64) -> io::Result<()> {
    // A file system can compress zeros.
    let mut block = vec![0; MIB as usize];
    getrandom::fill(&mut block).map_err(|error| io::Error::other(error.to_string()))?;

    let mut file = private_file_options()
        .create(true)
        .append(true)
        .open(path)?;
    file.write_all(settings.as_bytes())?;
    for _ in 0..mebibytes {
        file.write_all(&block)?;
    }
    Ok(())
}

fn read_baseline(path: &Path) -> Option<u64> {
    let mut file = File::open(path).ok()?;
    let mut fields = [[0; 8]; 2];
    file.seek(SeekFrom::Start(BASELINE_OFFSET)).ok()?;
    file.read_exact(fields.as_flattened_mut()).ok()?;

    let [tag, baseline] = fields;
    (tag == BASELINE_TAG).then(|| u64::from_be_bytes(baseline))
}

fn write_baseline(file: &mut File, baseline: u64) -> io::Result<()> {
    file.seek(SeekFrom::Start(BASELINE_OFFSET))?;
    file.write_all([BASELINE_TAG, baseline.to_be_bytes()].as_flattened())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A disk of 100 MiB, on which only the reserve is a real file. All sizes are in MiB.
    struct Disk {
        folder: tempfile::TempDir,
        log: u64,
        snapshots: u64,
    }

    impl Disk {
        /// Returns a full disk with a reserve of 16 MiB, and a snapshot of 4 MiB.
        fn full() -> Self {
            let mut disk = Self {
                folder: tempfile::tempdir().unwrap(),
                log: 0,
                snapshots: 4,
            };
            disk.grow_reserve();
            disk.fill_with_log();
            assert_eq!(disk.reserve(), 16);
            disk
        }

        fn reserve(&self) -> u64 {
            let file = self.folder.path().join(RESERVE_FILE).metadata();
            file.map_or(0, |file| file.len() / MIB)
        }

        fn free(&self) -> u64 {
            100 - self.log - self.snapshots - self.reserve()
        }

        fn space(&self) -> FolderSpace {
            FolderSpace {
                free_bytes: self.free() * MIB,
                reserve_bytes: self.reserve() * MIB,
                database_bytes: 0,
                snapshot_bytes: self.snapshots * MIB,
                log_bytes: self.log * MIB,
                has_partial_snapshot: false,
            }
        }

        fn fill_with_log(&mut self) {
            self.log += self.free();
        }

        fn grow_reserve(&self) {
            self.space().create_reserve(self.folder.path(), "").unwrap();
        }

        /// Replaces the snapshot, and returns whether the new one fits.
        fn take_snapshot(&mut self, size: u64) -> bool {
            self.space()
                .shorten_reserve_for_chunk(self.folder.path(), size * MIB)
                .unwrap();

            let fits = self.free() >= size;
            if fits {
                self.snapshots = size;
            }
            fits
        }
    }

    #[test]
    fn repeated_snapshots_do_not_pass_the_reserve_to_the_log() {
        let mut disk = Disk::full();
        for _ in 0..10 {
            assert!(disk.take_snapshot(4));
            disk.grow_reserve();
            disk.fill_with_log();
            assert_eq!(disk.reserve(), 14);
        }
    }

    #[test]
    fn a_log_that_grows_faster_than_the_reserve_gets_the_space_of_only_one_snapshot() {
        let mut disk = Disk::full();
        for round in 0..10 {
            assert_eq!(disk.take_snapshot(4), round == 0);
            disk.fill_with_log();
            disk.grow_reserve();
            assert_eq!(disk.reserve(), 10);
        }
    }

    /// Shortening a sparse file frees nothing, as if the log took the space at once.
    #[cfg(target_os = "linux")]
    #[test]
    fn a_snapshot_of_known_size_gets_its_space_although_the_log_has_taken_some() {
        // Other processes change the free space by much less than this.
        const UNIT: u64 = 64 << 30;

        let folder = tempfile::tempdir().unwrap();
        let reserve = File::create(folder.path().join(RESERVE_FILE)).unwrap();
        reserve.set_len(3 * UNIT + UNIT / 2).unwrap();

        for units_left in [2, 1] {
            let free = platform::free_bytes(folder.path()).unwrap();
            FolderSpace::make_room(folder.path(), free + UNIT);
            assert_eq!(reserve.metadata().unwrap().len() / UNIT, units_left);
        }
    }

    #[test]
    fn a_growing_state_can_use_the_whole_reserve() {
        let mut disk = Disk::full();
        for size in [6, 8, 10, 10] {
            assert!(disk.take_snapshot(size));
        }
        assert_eq!(disk.reserve(), 0);
    }

    #[test]
    fn a_reserve_that_is_complete_again_forgets_its_baseline() {
        let mut disk = Disk::full();
        disk.take_snapshot(1);
        disk.log = 0;
        disk.grow_reserve();
        disk.grow_reserve();

        disk.fill_with_log();
        assert!(disk.take_snapshot(1));
    }
}
