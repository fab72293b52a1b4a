//! Reserves stack space for deeply nested values. Encoding, decoding, cloning and dropping such values is recursive,
//! and a stack overflow aborts the process.
//!
//! Invariant: the size of a thread's stack affects only the speed, never the outcome of a command.

use std::cell::Cell;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::call::without_task_budget;

/// The maximum nesting depth of a value. Each struct, list, map, `Some`, newtype and enum variant around a value is one
/// level. Replicas apply this limit, so it can change only with the version of the library.
pub(super) const MAX_NESTING: usize = 1000;
/// The nesting limit for data that was written before [`MAX_NESTING`] was introduced. Older versions decoded on a 2 MiB
/// stack, so a deeper value would have had less than 32 bytes of stack per level.
pub(super) const MAX_LEGACY_NESTING: usize = 65_536;
/// The stack space reserved per nesting level for encoding or decoding, in bytes. The worst case is a debug build with
/// large types.
const CODEC_STACK_BYTES_PER_LEVEL: usize = 32 << 10;
/// The stack space reserved per nesting level for the state machine's code, in bytes.
const MACHINE_STACK_BYTES_PER_LEVEL: usize = 4 << 10;
/// The stack space assumed per nesting level for cloning or dropping a value, in bytes.
const DROP_STACK_BYTES_PER_LEVEL: usize = 256;

/// The deepest nesting that this process has encoded or decoded. A state machine may still contain such a value.
static DEEPEST_NESTING: AtomicUsize = AtomicUsize::new(0);

/// Runs `call` on a new stack if the current stack has fewer than `bytes` left. Unused stack space occupies no memory.
fn with_reserved_stack<R>(bytes: usize, call: impl FnOnce() -> R) -> R {
    stacker::maybe_grow(bytes, bytes + bytes / 2, call)
}

/// Returns how many bytes are left on the current stack.
fn remaining_stack_bytes() -> usize {
    stacker::remaining_stack().unwrap_or(0)
}

/// Runs application code with enough stack for the most deeply nested value seen so far. Nested calls allocate no
/// further stack.
pub(crate) fn with_machine_stack<R>(call: impl FnOnce() -> R) -> R {
    with_reserved_stack(
        DEEPEST_NESTING.load(Ordering::Relaxed) * MACHINE_STACK_BYTES_PER_LEVEL,
        call,
    )
}

/// Runs `call` with enough stack to encode or decode [`MAX_NESTING`] levels. This takes a few system calls.
pub(crate) fn with_large_stack<R>(call: impl FnOnce() -> R) -> R {
    with_reserved_stack(MAX_NESTING * CODEC_STACK_BYTES_PER_LEVEL, call)
}

/// Wraps a value and drops it on a large stack, because dropping a deeply nested value is recursive.
pub(crate) struct DropOnLargeStack<T>(pub(crate) Option<T>);

impl<T> Drop for DropOnLargeStack<T> {
    fn drop(&mut self) {
        if let Some(state) = self.0.take() {
            without_task_budget(|| with_machine_stack(|| with_large_stack(|| drop(state))));
        }
    }
}

/// The nesting limit for a value that is returned to the application. The calling thread must have enough stack to
/// drop the value.
pub(super) fn max_nesting_for_caller() -> usize {
    (remaining_stack_bytes() / DROP_STACK_BYTES_PER_LEVEL).clamp(MAX_NESTING, MAX_LEGACY_NESTING)
}

/// Tracks and limits the nesting depth of one value.
pub(super) struct Depth {
    limit: usize,
    deepest: Cell<usize>,
}

impl Depth {
    /// Calls `attempt`, limited to the depth that fits on the current stack. If the value is nested more deeply, calls
    /// `attempt` again on a large stack.
    pub(super) fn run_with_limit<T, E>(
        limit: usize,
        mut attempt: impl FnMut(&Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let shallow = Self::new(limit.min(remaining_stack_bytes() / CODEC_STACK_BYTES_PER_LEVEL));
        if shallow.limit > 0 {
            let result = attempt(&shallow);
            if shallow.deepest.get() <= shallow.limit {
                return result;
            }
        }

        Self::run_on_large_stack(limit, attempt)
    }

    /// Calls `attempt` on a large stack.
    pub(super) fn run_on_large_stack<T, E>(
        limit: usize,
        attempt: impl FnOnce(&Self) -> Result<T, E>,
    ) -> Result<T, E> {
        let depth = Self::new(limit);
        let value = with_large_stack(|| attempt(&depth))?;
        DEEPEST_NESTING.fetch_max(depth.deepest.get(), Ordering::Relaxed);
        Ok(value)
    }

    fn new(limit: usize) -> Self {
        Self {
            limit,
            deepest: Cell::new(0),
        }
    }

    /// Runs `call` for a part of the value at nesting depth `level`. Fails if that depth exceeds the limit.
    #[inline]
    pub(super) fn run_at_level<T, E>(
        &self,
        level: usize,
        error: fn(String) -> E,
        call: impl FnOnce() -> Result<T, E>,
    ) -> Result<T, E> {
        self.deepest.set(self.deepest.get().max(level));
        if level > self.limit {
            return Err(error(format!(
                "it is nested more than {} levels deep. Use a flatter type, such as a list",
                self.limit
            )));
        }

        if level <= MAX_NESTING {
            call()
        } else {
            with_large_stack(call)
        }
    }
}
