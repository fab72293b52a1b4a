//! Keeps RocksDB from being opened or closed while the process exits.
//!
//! The exit destroys RocksDB's global variables, but other threads keep running until its very end. If one of them then
//! opens or closes a database, the process aborts. That is likely when `main` returns, because it drops the node's handle.
//!
//! Invariants:
//! - The exit waits for the opens and closes that are running, but no longer than [`EXIT_TIMEOUT`].
//! - A later open or close never returns. For the data, that is the same as a killed process.

use std::ffi::c_int;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard, Once, PoisonError};
use std::time::Duration;

/// A disk that hangs must not prevent the exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(2);
/// Enough for the start of a node with two databases. There is a limit, because a registration is never freed.
const MAX_REGISTRATIONS: u64 = 16;

struct State {
    is_exiting: bool,
    running_calls: usize,
}

static STATE: Mutex<State> = Mutex::new(State {
    is_exiting: false,
    running_calls: 0,
});
static CALL_ENDED: Condvar = Condvar::new();

fn lock_state() -> MutexGuard<'static, State> {
    STATE.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Delays the exit of the process until it is dropped.
#[non_exhaustive]
pub struct ExitGuard;

impl ExitGuard {
    /// Call this before you start a thread that opens a database. That thread could miss the beginning of the exit.
    pub fn prepare() {
        static PREPARED: Once = Once::new();
        PREPARED.call_once(register_exit_handler);
    }

    /// Never returns if the process has begun to exit.
    #[must_use]
    pub fn acquire() -> Self {
        register_exit_handler();

        let mut state = CALL_ENDED
            .wait_while(lock_state(), |state| state.is_exiting)
            .unwrap_or_else(PoisonError::into_inner);
        state.running_calls += 1;
        Self
    }
}

impl Drop for ExitGuard {
    fn drop(&mut self) {
        lock_state().running_calls -= 1;
        CALL_ENDED.notify_all();
    }
}

/// A database that holds an [`ExitGuard`] while it is closed.
pub struct GuardedDb<Db>(Option<Db>);

impl<Db> GuardedDb<Db> {
    /// Takes a database that was opened while `_guard` was held.
    #[must_use]
    pub fn new(db: Db, _guard: &ExitGuard) -> Self {
        register_exit_handler();
        Self(Some(db))
    }
}

impl<Db> Deref for GuardedDb<Db> {
    type Target = Db;

    fn deref(&self) -> &Self::Target {
        self.0.as_ref().expect("only `drop` takes the database")
    }
}

impl<Db> Drop for GuardedDb<Db> {
    fn drop(&mut self) {
        let _guard = ExitGuard::acquire();
        self.0 = None;
    }
}

extern "C" fn wait_for_running_calls() {
    let mut state = lock_state();
    if state.is_exiting {
        return;
    }

    state.is_exiting = true;
    drop(CALL_ENDED.wait_timeout_while(state, EXIT_TIMEOUT, |state| state.running_calls > 0));
}

/// Called before and after an open. RocksDB creates some global variables only when it first needs them, and a handler
/// runs before the destructors of only those variables that existed at its registration.
#[allow(unsafe_code)]
fn register_exit_handler() {
    static CALLS: AtomicU64 = AtomicU64::new(0);
    if CALLS.fetch_add(1, Ordering::Relaxed) >= MAX_REGISTRATIONS {
        return;
    }

    unsafe extern "C" {
        fn atexit(handler: extern "C" fn()) -> c_int;
    }

    // SAFETY: The declaration is that of the C standard. The handler uses only statics without destructors, and neither
    // panics nor exits. If the registration fails, the exit just does not wait.
    unsafe { atexit(wait_for_running_calls) };
}
