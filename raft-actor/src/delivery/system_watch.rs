//! Finds out whether `System::stop` was called on an actix system of the application.

use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use actix::{Arbiter, System};
use tokio::sync::oneshot;

/// After this time without an answer, a system's main thread counts as blocked by the application.
const MAIN_THREAD_TIMEOUT: Duration = Duration::from_millis(250);

/// An idle arbiter in the application's system. The system's own arbiter cannot serve for this, because it also ends if
/// the system is dropped without a stop, and a node keeps running then.
pub(crate) struct SystemWatch {
    system: System,
    arbiter: Arbiter,
    /// Has a further reference while the main thread has not answered a ping.
    ping: Arc<()>,
}

impl SystemWatch {
    /// Must be called in an actix system, which need not be `system`.
    pub(crate) fn new(system: System) -> io::Result<Self> {
        // An arbiter registers with the current system. A runtime without I/O needs no file descriptors.
        let previous = System::current();
        System::set_current(system.clone());
        let built = Arbiter::builder()
            .name(|_, _| "raft-stop-watch".into())
            .runtime(|| tokio::runtime::Builder::new_current_thread().build())
            .try_build();
        System::set_current(previous);

        Ok(Self {
            system,
            arbiter: built?,
            ping: Arc::default(),
        })
    }

    pub(super) fn system_id(&self) -> usize {
        self.system.id()
    }

    /// Whether the stop has reached this watch. It may have reached the system's other arbiters earlier.
    pub(super) fn has_seen_stop(&self) -> bool {
        !self.arbiter.alive()
    }

    /// Waits until `System::stop` is called.
    pub(crate) async fn wait_for_stop(self) {
        let (sender, dropped) = oneshot::channel::<()>();
        self.arbiter.spawn(async move {
            let _sender = sender;
            std::future::pending().await
        });
        let _ = dropped.await;
    }

    /// Calls `action` soon on another thread, unless a stop has ended any arbiter of the system by now. In that case,
    /// `action` is dropped.
    pub(super) fn run_unless_stopped(self: &Arc<Self>, action: impl FnOnce() + Send + 'static) {
        let watch = Arc::clone(self);
        self.arbiter.spawn_fn(move || {
            watch.wait_for_main_thread();

            // An arbiter runs nothing that it has received after the request to stop. Dropping the watch is such a
            // request too, so the task keeps the watch.
            Arbiter::current().spawn_fn(move || {
                action();
                drop(watch);
            });
        });
    }

    /// The main thread asks one arbiter after the other to stop, and does nothing else meanwhile. So when it answers or
    /// drops a ping, it has asked either all arbiters or none.
    fn wait_for_main_thread(&self) {
        // Further pings to a blocked thread would accumulate without a limit.
        if Arc::strong_count(&self.ping) > 1 {
            std::thread::sleep(MAIN_THREAD_TIMEOUT);
            return;
        }

        let (sender, dropped) = mpsc::channel::<()>();
        let ping = (Arc::clone(&self.ping), sender);
        self.system.arbiter().spawn_fn(move || drop(ping));
        let _ = dropped.recv_timeout(MAIN_THREAD_TIMEOUT);
    }
}

impl Drop for SystemWatch {
    fn drop(&mut self) {
        self.arbiter.stop();
    }
}
