//! Waits for a future without an async runtime, or on a thread whose runtime is blocked.

use std::sync::OnceLock;

use actix::System;
use tokio::runtime::{Builder, Handle, RuntimeFlavor};

/// Blocks the thread until `future` is complete. It lets applications without an async runtime call the methods of
/// [`Raft`](crate::Raft), and lets a state machine call async code, where tokio's own `block_on` would panic.
///
/// When a state machine calls this function, the future's tokio timers, sockets and tasks use a runtime on another
/// thread. So create them inside the future: `block_on(async { sleep(time).await })`. To use your own multi-threaded
/// runtime, hold the guard of its [`Handle::enter`] during the call.
///
/// Never wait for a proposal or a read inside a state machine, because both need the thread that this function blocks.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let blocks_runtime = System::is_registered()
        && Handle::try_current()
            .is_ok_and(|runtime| runtime.runtime_flavor() == RuntimeFlavor::CurrentThread);
    let _entered = if blocks_runtime {
        background_runtime().map(Handle::enter)
    } else {
        None
    };

    // Otherwise, tokio would make the future yield to the blocked runtime after some operations, and never wake it.
    futures_executor::block_on(tokio::task::unconstrained(future))
}

/// Returns a runtime with a thread of its own, or `None` if the process lacks the resources for it.
fn background_runtime() -> Option<&'static Handle> {
    static RUNTIME: OnceLock<Option<Handle>> = OnceLock::new();

    let start = || {
        let (send, started) = std::sync::mpsc::channel();
        let run = move || {
            let runtime = Builder::new_current_thread().enable_all().build().ok()?;
            send.send(runtime.handle().clone()).ok()?;
            runtime.block_on(std::future::pending::<Option<()>>())
        };

        std::thread::Builder::new()
            .name("raft-block-on".to_owned())
            .spawn(run)
            .ok()?;
        started.recv().ok()
    };
    RUNTIME.get_or_init(start).as_ref()
}
