//! The limits of the operating system for this process: open files and threads.
//!
//! RocksDB aborts the process if it cannot start a thread, and actix panics. So before a data folder is opened, this
//! module briefly takes as many files and threads as a node needs to start.

use std::{
    path::Path,
    sync::Mutex,
    thread::{self, Builder},
};

use crate::{
    OpenError,
    lock::lock,
    platform::{self, open_files_limit},
};

/// The number of open files that a node needs: about 30 for its database, 15 for its threads, and up to 6 for each
/// peer.
pub(crate) const MIN_OPEN_FILES: usize = 64;
/// The number of threads that a node needs: one for the node itself, plus the threads of its storage, its state machine
/// and its database.
pub(crate) const MIN_THREADS: usize = 12;

/// Checks whether the limits allow a node to start with the folder `dir`.
///
/// # Errors
/// [`OpenError::TooFewFiles`] and [`OpenError::TooFewThreads`].
pub(crate) fn check_process_limits(dir: &Path) -> Result<(), OpenError> {
    let free = count_available_files(dir);
    if free < MIN_OPEN_FILES {
        return Err(OpenError::TooFewFiles {
            limit: open_files_limit(),
            free: free as u64,
            needed: MIN_OPEN_FILES as u64,
        });
    }

    let free = count_available_threads();
    if free < MIN_THREADS {
        return Err(OpenError::TooFewThreads {
            free: free as u64,
            needed: MIN_THREADS as u64,
        });
    }
    Ok(())
}

/// Returns how many more files can be opened, counting only up to the number that a node needs.
fn count_available_files(dir: &Path) -> usize {
    let opened: Vec<_> = std::iter::from_fn(|| platform::open_folder(dir).ok())
        .take(MIN_OPEN_FILES)
        .collect();
    opened.len()
}

/// Returns how many more threads can be started, counting only up to the number that a node needs.
fn count_available_threads() -> usize {
    let gate = Mutex::new(());
    thread::scope(|scope| {
        let closed = gate.lock();
        let wait = || drop(lock(&gate));
        let start = || Builder::new().spawn_scoped(scope, wait).ok();
        let started = std::iter::from_fn(start).take(MIN_THREADS).count();
        drop(closed);
        started
    })
}

/// Raises the limit of open files as far as the user of this process is allowed to, and returns the new limit.
///
/// This is meant for whole programs: a service, and tools like `raftctl`, because reading the folder of a running node
/// opens all its files at once. A node inside another application never changes that application's limits.
pub fn raise_files_limit() -> u64 {
    platform::raise_files_limit();
    open_files_limit()
}
