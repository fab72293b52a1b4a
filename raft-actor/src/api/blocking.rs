//! Waits for a future without an async runtime, or on a thread whose runtime is blocked.

use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::Duration;

use tokio::runtime::{Builder, Handle, RuntimeFlavor};

/// The shortest and the longest pause after which a future on a runtime's thread is polled without having been woken.
const MIN_POLL_INTERVAL: Duration = Duration::from_micros(50);
const MAX_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Blocks the thread until `future` is complete. It lets applications without an async runtime call the methods of
/// [`Raft`](crate::Raft), and lets a state machine call async code, where tokio's own `block_on` would panic. It works in
/// every method of a state machine, in the writers that those methods return, and in
/// [`testing::check`](crate::testing::check). Calls can be nested.
///
/// The future's tokio timers, sockets and tasks use a runtime on another thread. So create them inside the future:
/// `block_on(async { sleep(time).await })`. To use your own multi-threaded runtime, hold the guard of its
/// [`Handle::enter`] during the call.
///
/// Never wait for a proposal or a read inside a state machine, because both need the thread that this function blocks.
///
/// On a thread of a runtime, and so in a state machine, tokio's `yield_now` hangs inside `FuturesUnordered`, which
/// `buffer_unordered` and a large `join_all` also use. Tokio leaves the waking of such a future to the blocked runtime. Run
/// these futures in a task instead: `block_on(async { tokio::spawn(join_all(futures)).await })`.
pub fn block_on<F: Future>(future: F) -> F::Output {
    let flavor = Handle::try_current()
        .ok()
        .map(|runtime| runtime.runtime_flavor());
    let _entered = if flavor == Some(RuntimeFlavor::MultiThread) {
        None
    } else {
        background_runtime().map(Handle::enter)
    };

    // Otherwise, tokio would make the future yield to the blocked runtime after some operations.
    let future = tokio::task::unconstrained(future);
    poll_to_completion(future, flavor.is_some())
}

/// Polls `future` on this thread. The executors of other crates hang at tokio's `yield_now`, which leaves the waking to
/// the runtime that they block. So if there may be such a runtime, this function also polls after a pause.
fn poll_to_completion<F: Future>(future: F, may_block_runtime: bool) -> F::Output {
    let signal = Arc::new(WakeSignal {
        thread: thread::current(),
        is_woken: AtomicBool::new(false),
    });
    let waker = Waker::from(Arc::clone(&signal));
    let mut context = Context::from_waker(&waker);
    let mut future = pin!(future);

    let mut pause = MIN_POLL_INTERVAL;
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut context) {
            return output;
        }
        if signal.is_woken.load(Ordering::Acquire) {
            pause = MIN_POLL_INTERVAL;
        } else if may_block_runtime {
            thread::park_timeout(pause);
            pause = MAX_POLL_INTERVAL.min(2 * pause);
        } else {
            thread::park();
        }
        signal.is_woken.swap(false, Ordering::AcqRel);
    }
}

struct WakeSignal {
    thread: Thread,
    /// Unparking is not enough, because a nested call can consume the thread's token.
    is_woken: AtomicBool,
}

impl Wake for WakeSignal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::Release);
        self.thread.unpark();
    }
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

        thread::Builder::new()
            .name("raft-block-on".to_owned())
            .spawn(run)
            .ok()?;
        started.recv().ok()
    };
    RUNTIME.get_or_init(start).as_ref()
}
