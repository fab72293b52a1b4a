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

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    /// This thread does not run its system, so it looks like a main thread that is busy stopping the arbiters.
    #[test]
    fn each_action_waits_for_a_busy_main_thread_which_receives_only_one_ping() {
        let _runner = System::new();
        let watch = Arc::new(SystemWatch::new(System::current()).unwrap());

        for _ in 0..2 {
            let requested_at = Instant::now();
            let (sender, delays) = mpsc::channel();
            watch.run_unless_stopped(move || sender.send(requested_at.elapsed()).unwrap());

            let delay = delays.recv_timeout(test_support::TIMEOUT).unwrap();
            assert!(delay >= MAIN_THREAD_TIMEOUT, "{delay:?}");
            assert_eq!(Arc::strong_count(&watch.ping), 2);
        }
    }

    #[test]
    fn a_stop_during_the_wait_for_the_main_thread_drops_the_action() {
        let _runner = System::new();
        let watch = Arc::new(SystemWatch::new(System::current()).unwrap());

        let requested_at = Instant::now();
        let (sender, calls) = mpsc::channel();
        watch.run_unless_stopped(move || sender.send(()).unwrap());
        test_support::wait_until("the ping", || Arc::strong_count(&watch.ping) > 1);
        watch.arbiter.stop();

        // On a busy machine, the wait can be over before the stop.
        let is_late = requested_at.elapsed() >= MAIN_THREAD_TIMEOUT;
        let call = calls.recv_timeout(test_support::TIMEOUT);
        assert!(is_late || call == Err(mpsc::RecvTimeoutError::Disconnected));
    }
}
