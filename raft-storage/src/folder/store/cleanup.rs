//! A thread that frees disk space: it deletes old snapshots and the files before the start of the log, and
//! [maintains](crate::database::Database::maintain) the database.
//!
//! This work has its own thread, because deleting a file of several gigabytes can take longer than a write may wait.
//!
//! Invariants:
//! - The thread only deletes data that a durable write has made unreachable. So it can fail or be interrupted at any
//!   time. Leftover data is invisible to readers, and the next cleanup deletes it.
//! - Closing the store waits for the thread to stop.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
        mpsc::{self, Receiver, RecvTimeoutError, Sender},
    },
    thread::{Builder, JoinHandle},
    time::Duration,
};

use super::SharedDatabase;
use crate::{StorageError, snapshot::files::SnapshotFiles};

/// How long the cleanup thread waits before it retries database maintenance that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// A handle to the cleanup thread.
pub(super) struct CleanupThread {
    wake_sender: Option<Sender<()>>,
    stop_requested: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl CleanupThread {
    pub(super) fn start(
        shared: Arc<SharedDatabase>,
        snapshots: SnapshotFiles,
    ) -> Result<Self, StorageError> {
        let (wake, woken) = mpsc::channel();
        let stop_requested = Arc::new(AtomicBool::new(false));
        let stops = Arc::clone(&stop_requested);
        let thread = Builder::new()
            .name("raft-cleanup".to_owned())
            .spawn(move || run_cleanup_loop(&shared, &snapshots, &woken, &stops))
            .map_err(StorageError::io("start a thread for", "the data folder"))?;

        Ok(Self {
            wake_sender: Some(wake),
            stop_requested,
            thread: Some(thread),
        })
    }

    /// Wakes the thread. Call this after a compaction, after a new snapshot, or when the database needs maintenance.
    pub(super) fn wake(&self) {
        if let Some(wake) = &self.wake_sender {
            // Sending only fails if the cleanup thread has panicked. In that case, the disk space is freed after the
            // next restart.
            let _ = wake.send(());
        }
    }

    /// Ends the thread after its current operation.
    pub(super) fn stop(&mut self) {
        self.stop_requested.store(true, Ordering::Relaxed);
        self.wake_sender = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

fn run_cleanup_loop(
    shared: &SharedDatabase,
    snapshots: &SnapshotFiles,
    woken: &Receiver<()>,
    stopping: &AtomicBool,
) {
    let mut pause = RETRY_DELAY;
    loop {
        match woken.recv_timeout(pause) {
            Ok(()) => {
                // Discard the other pending wake-ups, because one cleanup covers them all.
                while woken.try_recv().is_ok() {}
                warn_if_not_deleted(shared.drop_files());
                warn_if_not_deleted(snapshots.remove_older());
            }
            Err(RecvTimeoutError::Timeout) => {}
            Err(RecvTimeoutError::Disconnected) => return,
        }

        let maintained = shared.maintain(&|| !stopping.load(Ordering::Relaxed));
        pause = *maintained.as_ref().unwrap_or(&RETRY_DELAY);
        warn_on_error(
            maintained.map(drop),
            "cannot maintain the files of the log: no data is lost",
        );
    }
}

pub(super) fn warn_if_not_deleted(result: Result<(), StorageError>) {
    warn_on_error(
        result,
        "cannot delete old files: trying again after the next compaction",
    );
}

fn warn_on_error(result: Result<(), StorageError>, consequence: &str) {
    match result {
        Ok(()) | Err(StorageError::Closed) => {}
        Err(error) => tracing::warn!(%error, "{consequence}"),
    }
}
