//! Helpers for locks that ignore poisoning.

use std::sync::{LockResult, Mutex, MutexGuard, PoisonError};

/// Returns the guard of a lock, even if a thread has panicked while it held the lock.
pub(crate) fn unpoisoned<Guard>(result: LockResult<Guard>) -> Guard {
    result.unwrap_or_else(PoisonError::into_inner)
}

/// Locks `mutex`, even if it is poisoned.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    unpoisoned(mutex.lock())
}
