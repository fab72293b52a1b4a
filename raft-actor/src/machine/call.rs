//! Calls the application's code, which may panic, or wait for async code with any executor.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use futures_util::FutureExt as _;
use futures_util::future::lazy;
use tokio::runtime::Handle;

use super::stack::with_machine_stack;

/// How tokio's panics begin if code blocks a thread of the node with `block_on`, with a method such as `blocking_lock`,
/// or with `block_in_place`.
const TOKIO_BLOCKING_PANICS: [&str; 3] = [
    "Cannot start a runtime from within a runtime",
    "Cannot block the current thread from within a runtime",
    "cannot call `block_in_place` from a `current_thread` runtime",
];

/// The runtime for the tokio tasks that a state machine spawns. The state machine can wait for them, because they run on
/// another thread. The default leaves them to the current runtime.
#[derive(Clone, Default)]
pub(crate) struct TaskSpawner(pub(crate) Option<Handle>);

impl TaskSpawner {
    /// Runs `call`, in which `tokio::spawn` uses this runtime.
    pub(crate) fn run<T>(self, call: impl FnOnce() -> T) -> T {
        let _entered = self.0.as_ref().map(Handle::enter);
        call()
    }
}

/// Runs the application's code with [enough stack](with_machine_stack), and turns a panic into an error.
pub(crate) fn call_catching_panic<T>(call: impl FnOnce() -> T) -> Result<T, String> {
    let guarded = || without_task_budget(|| with_machine_stack(call));
    catch_unwind(AssertUnwindSafe(guarded)).map_err(|panic| describe_panic(panic.as_ref()))
}

/// Runs `call` without tokio's limit on the operations of a task. Beyond that limit, even a free lock waits until the
/// task has yielded, which never happens while `call` blocks the thread.
#[inline]
pub(crate) fn without_task_budget<T>(call: impl FnOnce() -> T) -> T {
    tokio::task::unconstrained(lazy(|_| call()))
        .now_or_never()
        .expect("a lazy future is ready at its first poll")
}

fn describe_panic(panic: &dyn Any) -> String {
    let text = panic
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| panic.downcast_ref().map(String::as_str))
        .unwrap_or("without a message");

    match TOKIO_BLOCKING_PANICS
        .iter()
        .find(|start| text.starts_with(*start))
    {
        Some(cause) => format!(
            "panicked: {cause}. In a state machine, wait for async code with `raft_actor::block_on` instead of \
             tokio's blocking functions"
        ),
        None => format!("panicked: {text}"),
    }
}
