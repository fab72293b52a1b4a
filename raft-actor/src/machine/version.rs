//! Tells a state machine's `snapshot` and `restore` which of its versions the state has.
//!
//! These methods have no parameter for it, and a [`SimpleStateMachine`](crate::SimpleStateMachine) has no field. So the
//! calling thread holds the version, which also works for a state machine that wraps another one.

use std::cell::Cell;
use std::mem::DropGuard;

use super::codec;
use crate::ledger::Versions;

thread_local! {
    static MACHINE_VERSION: Cell<Option<u32>> = const { Cell::new(None) };
}

/// Runs `call`, which reads or writes a state with these `versions`.
pub(crate) fn with_versions<R>(versions: Versions, call: impl FnOnce() -> R) -> R {
    let before = MACHINE_VERSION.replace(Some(versions.machine));
    let _restore = DropGuard::new(before, |before| MACHINE_VERSION.set(before));

    codec::with_library_version(versions.library, call)
}

/// Returns the state machine's version, or `None` outside of [`with_versions`].
pub(super) fn current() -> Option<u32> {
    MACHINE_VERSION.get()
}
