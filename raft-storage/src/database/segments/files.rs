//! The files of the segments: their names, and how they are prepared, reused and deleted.
//!
//! Overwriting a file is faster than extending it, because the sync does not have to change the length and the blocks
//! of the file. So the next segment reuses a *spare* file if there is one. A spare is an old segment or a file filled
//! with zeros. The writer never waits for a spare.
//!
//! Invariants:
//! - The content of a spare does not matter. Its frames have the number of an older segment in their checksums.
//! - The name of a segment is durable before anything is written to it.
//! - Segments are removed one by one, oldest first, and the folder is synced each time. So a crash leaves no gap.
//! - No segment is reused while another process reads the log. Such a process holds a shared lock on
//!   [`READER_LOCK_FILE`].

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{ErrorKind, Write as _},
    path::{Path, PathBuf},
    sync::{Mutex, MutexGuard},
    time::{Duration, Instant},
};

use crate::folder::files::{list_folder, private_file_options, remove_file};
use crate::{StorageError, folder::sync_folder, lock::lock, platform};

pub(crate) const SEGMENT_EXTENSION: &str = "segment";
const SPARE_EXTENSION: &str = "spare";
const READER_LOCK_FILE: &str = "LOCK";

/// The size of the first segment file. Each further segment is twice as large as the previous one, so that small logs
/// need little space.
pub(super) const FIRST_SEGMENT_BYTES: u64 = 1 << 20;
/// The size up to which segments grow.
const MAX_SEGMENT_BYTES: u64 = 32 << 20;
/// The maximum number of old segment files that are kept for reuse. A compaction with the default settings frees this
/// many segments.
const MAX_SPARE_FILES: usize = 8;
/// If no segment was started for this long, all but one of the spare files (files kept to become future segments) are
/// deleted.
const SPARE_FILE_TIMEOUT: Duration = Duration::from_secs(2);
/// How many zero bytes are written and synced at a time when a file is prepared for a future segment. The amount is
/// small, so that the log's syncs are not delayed.
const ZERO_FILL_BYTES: u64 = 128 << 10;

/// Manages the segment files in the database folder, and the spare files that are kept to become future segments.
pub(super) struct SegmentFiles {
    pub(super) dir: PathBuf,
    pub(super) max_segment_bytes: u64,
    spare_files: Mutex<SpareFiles>,
}

#[derive(Default)]
struct SpareFiles {
    file_numbers: BTreeSet<u64>,
    /// When the newest segment was started.
    segment_started_at: Option<Instant>,
    /// The segments that must not be appended to or become spares.
    damaged_segments: BTreeSet<u64>,
}

impl SegmentFiles {
    pub(super) fn new(dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            max_segment_bytes: MAX_SEGMENT_BYTES,
            spare_files: Mutex::default(),
        }
    }

    fn spares(&self) -> MutexGuard<'_, SpareFiles> {
        lock(&self.spare_files)
    }

    pub(super) fn has_spare_file(&self) -> bool {
        !self.spares().file_numbers.is_empty()
    }

    pub(super) fn set_damaged(&self, segment: u64) {
        self.spares().damaged_segments.insert(segment);
    }

    pub(super) fn is_damaged(&self, segment: u64) -> bool {
        self.spares().damaged_segments.contains(&segment)
    }

    pub(super) fn path(&self, segment: u64) -> PathBuf {
        self.dir.join(format!("{segment:012}.{SEGMENT_EXTENSION}"))
    }

    fn spare_path(&self, number: u64) -> PathBuf {
        self.path(number).with_extension(SPARE_EXTENSION)
    }

    /// Returns the capacity of a segment in bytes. A segment only exceeds it if it holds a single, larger frame.
    pub(super) fn capacity(&self, segment: u64) -> u64 {
        let doublings = segment.saturating_sub(1).min(16);
        (FIRST_SEGMENT_BYTES << doublings).min(self.max_segment_bytes)
    }

    /// Lists the numbers of the segment files that exist in the folder.
    pub(super) fn list_segments(&self) -> Result<BTreeSet<u64>, StorageError> {
        self.list_file_numbers(SEGMENT_EXTENSION)
    }

    fn list_file_numbers(&self, extension: &str) -> Result<BTreeSet<u64>, StorageError> {
        let files = list_folder(&self.dir)?;
        let number = |file: &fs::DirEntry| {
            let path = file.path();
            let number = path.file_stem()?.to_str()?.parse().ok()?;
            let is_ours = number > 0 && path == self.path(number).with_extension(extension);
            is_ours.then_some(number)
        };
        Ok(files.iter().filter_map(number).collect())
    }

    /// Takes a shared lock that prevents segment files from being reused until the returned file is dropped. If the
    /// lock file is missing, no node is running.
    pub(super) fn lock_for_reading(&self) -> Option<File> {
        let lock = File::open(self.dir.join(READER_LOCK_FILE)).ok()?;
        lock.lock_shared().ok()?;
        Some(lock)
    }

    /// Prepares the folder for a writer whose log ends in `segment`. Later segment files contain no complete frame, and
    /// are deleted.
    pub(super) fn start_writing(&self, segment: u64) -> Result<(), StorageError> {
        open_or_create(&self.dir.join(READER_LOCK_FILE))?;
        for later in self.list_segments()?.range(segment + 1..) {
            remove_file(&self.path(*later))?;
        }
        self.spares().file_numbers = self.list_file_numbers(SPARE_EXTENSION)?;
        Ok(())
    }

    /// Opens a segment for writing, and creates it if it is missing.
    pub(super) fn open(&self, segment: u64) -> Result<File, StorageError> {
        let file = open_or_create(&self.path(segment))?;
        sync_folder(&self.dir)?;
        Ok(file)
    }

    /// Opens a new segment for writing. If a spare file (an old segment or a zero-filled file) exists, it is renamed
    /// and reused.
    pub(super) fn open_new_segment(&self, segment: u64) -> Result<File, StorageError> {
        let spare = {
            let mut spares = self.spares();
            spares.segment_started_at = Some(Instant::now());
            spares.file_numbers.pop_last()
        };

        if let Some(spare) = spare.map(|number| self.spare_path(number)) {
            match platform::rename(&spare, self.path(segment)) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                renamed => renamed.map_err(StorageError::io("rename", &spare))?,
            }
        }

        self.open(segment)
    }

    /// Deletes the segment files before `oldest`, or keeps them as spare files for reuse.
    pub(super) fn remove_before(&self, oldest: u64) -> Result<(), StorageError> {
        let capacity = self.capacity(oldest + 1);
        for &segment in self.list_segments()?.range(..oldest) {
            let path = self.path(segment);
            let bytes = fs::metadata(&path).map_or(0, |file| file.len());
            let fits = (capacity / 2..=capacity).contains(&bytes);

            let lock = File::open(self.dir.join(READER_LOCK_FILE));
            let reuse = fits
                && !self.is_damaged(segment)
                && self.spares().file_numbers.len() < MAX_SPARE_FILES
                && lock.as_ref().is_ok_and(|lock| lock.try_lock().is_ok());
            if reuse {
                platform::rename(&path, self.spare_path(segment))
                    .map_err(StorageError::io("rename", &path))?;
            } else {
                remove_file(&path)?;
            }
            drop(lock);

            sync_folder(&self.dir)?;
            if reuse {
                self.spares().file_numbers.insert(segment);
            }
        }
        Ok(())
    }

    /// Creates a zero-filled spare file for `segment`, unless a spare exists or the log may soon need the disk space.
    pub(super) fn create_spare_file(
        &self,
        segment: u64,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<(), StorageError> {
        let path = self.spare_path(segment);
        let bytes = self.capacity(segment);
        let is_full = platform::free_bytes(&self.dir).is_some_and(|free| free < 4 * bytes);
        if is_full || self.has_spare_file() {
            return Ok(());
        }

        // Never overwrite an existing file: the writer may have just chosen that file as its next segment.
        let mut file = match private_file_options().create_new(true).open(&path) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(()),
            created => created.map_err(StorageError::io("create", &path))?,
        };

        let zeros = vec![0; bytes.min(ZERO_FILL_BYTES) as usize];
        for _ in 0..bytes / zeros.len() as u64 {
            if !should_continue() {
                break;
            }
            if let Err(error) = file.write_all(&zeros).and_then(|()| file.sync_data()) {
                remove_file(&path)?;
                return Err(StorageError::io("write", &path)(error));
            }
        }
        drop(file);

        self.spares().file_numbers.insert(segment);
        Ok(())
    }

    /// Deletes the spare files that are not needed soon. Returns the delay until the next call.
    pub(super) fn remove_excess_spares(&self) -> Result<Duration, StorageError> {
        loop {
            let mut spares = self.spares();
            if spares.file_numbers.len() <= 1 {
                return Ok(Duration::MAX);
            }
            if spares
                .segment_started_at
                .is_some_and(|at| at.elapsed() < SPARE_FILE_TIMEOUT)
            {
                return Ok(SPARE_FILE_TIMEOUT);
            }

            let oldest = spares.file_numbers.pop_first().unwrap_or_default();
            drop(spares);
            remove_file(&self.spare_path(oldest))?;
        }
    }
}

fn open_or_create(path: &Path) -> Result<File, StorageError> {
    platform::retry_open(|| private_file_options().open(path))
        .map_err(StorageError::io("create", path))
}
