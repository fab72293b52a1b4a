//! Helpers for locking mutexes regardless of poisoning, for paths, and for generating random numbers.

use std::hash::{BuildHasher, Hasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::{LockResult, Mutex, MutexGuard, PoisonError};

/// Returns the guard of a lock, even if a thread has panicked while it held the lock. Use it only for data whose
/// updates cannot panic halfway.
pub fn unpoisoned<Guard>(result: LockResult<Guard>) -> Guard {
    result.unwrap_or_else(PoisonError::into_inner)
}

/// Locks `mutex`, even if it is poisoned.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    unpoisoned(mutex.lock())
}

/// Returns a path that keeps naming the same file if the program changes its working directory. It does not resolve links.
///
/// A path that names no file stays as it is. It may be a secret that was given in place of a path, and errors must still
/// recognise that.
#[must_use]
pub fn absolute_if_exists(path: &Path) -> PathBuf {
    match std::path::absolute(path) {
        Ok(absolute) if absolute.exists() => absolute,
        _ => path.to_owned(),
    }
}

/// Returns a random number that need not be secret. The standard library seeds its hash keys with randomness from the
/// operating system.
pub(crate) fn random_u64() -> u64 {
    RandomState::new().build_hasher().finish()
}
