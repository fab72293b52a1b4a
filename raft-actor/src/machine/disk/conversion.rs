//! Replaces a database with a copy whose pages have checksums. [`group::conversion`](crate::group::integrity::conversion)
//! decides when.
//!
//! Invariant: the copy is complete and durable before it becomes the current database, and nothing is applied in between.
//! So a crash leaves one of two databases with the same content.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use raft_net::lock;
use raft_storage::StateFolders;

use super::space::Space;
use super::{DiskStateMachine, Fatal, NOT_OPEN, OnDisk};

/// How often a running conversion measures the free disk space.
const MEASURE_INTERVAL: Duration = Duration::from_millis(100);

/// Tells a long task whether to give up. It is called often.
pub type IsCancelled = Arc<dyn Fn() -> bool + Send + Sync>;

/// Ends a conversion before it fills the disk, which would stop the node. A copy can be larger than its original.
struct SpaceWatch {
    folders: StateFolders,
    min_free_bytes: u64,
    measured_at: Mutex<Instant>,
    is_exhausted: AtomicBool,
}

impl SpaceWatch {
    fn is_exhausted(&self) -> bool {
        let mut measured_at = lock(&self.measured_at);
        if measured_at.elapsed() >= MEASURE_INTERVAL {
            *measured_at = Instant::now();
            let space = self.folders.space();
            if space.is_some_and(|it| it.free_bytes < self.min_free_bytes) {
                self.is_exhausted.store(true, Ordering::Relaxed);
            }
        }
        self.is_exhausted.load(Ordering::Relaxed)
    }
}

impl<D: DiskStateMachine> OnDisk<D> {
    /// Fails if the copy would not fit on the disk. Returns how many bytes must stay free for the log.
    pub(super) fn check_space_for_copy(&self) -> Result<u64, Fatal> {
        let Some(folder) = self.folders.as_ref().ok_or(NOT_OPEN)?.space() else {
            return Ok(0);
        };

        let space = Space::for_conversion(&folder);
        if space.missing_bytes().is_some() {
            return Err(format!("the conversion {space}").into());
        }
        Ok((space.needed_bytes - folder.database_bytes) / 2)
    }

    /// Writes the copy. After an error, the current database is unchanged, and the copy is deleted.
    pub(super) fn write_copy(&self, is_cancelled: IsCancelled) -> Result<(), Fatal> {
        let folders = self.folders.as_ref().ok_or(NOT_OPEN)?;
        let database = self.database.as_ref().ok_or(NOT_OPEN)?;
        database.check_files()?;

        let min_free_bytes = self.check_space_for_copy()?;
        let watch = Arc::new(SpaceWatch {
            folders: folders.clone(),
            min_free_bytes,
            measured_at: Mutex::new(Instant::now()),
            is_exhausted: AtomicBool::new(false),
        });
        let must_stop: IsCancelled = {
            let watch = Arc::clone(&watch);
            Arc::new(move || is_cancelled() || watch.is_exhausted())
        };

        match folders.prepare_next(|empty| database.convert(empty, &must_stop)) {
            Err(_) if watch.is_exhausted() => {
                Err("the conversion has run out of disk space".into())
            }
            result => result,
        }
    }

    /// Makes the copy the current database. After an error, the node must stop.
    pub(super) fn switch_to_copy(&mut self) -> Result<(), Fatal> {
        let folders = self.folders.as_ref().ok_or(NOT_OPEN)?;
        self.database = None;

        let folder = folders.switch_to_next()?;
        self.open_in(&folder)
    }
}
