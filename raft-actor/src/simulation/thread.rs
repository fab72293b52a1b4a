//! A simulated thread, which runs real actors only when the simulation schedules it.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Wake, Waker};

use tokio::task::LocalSet;

/// The async tasks of one simulated thread. Their timers never fire, because the Tokio runtime is entered but does not
/// run.
#[derive(Default)]
pub(super) struct SimThread {
    tasks: LocalSet,
    wake_flag: Arc<WakeFlag>,
}

#[derive(Default)]
struct WakeFlag(AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

impl SimThread {
    /// Calls the closure `start`, so that the actors and tasks that the closure spawns run on this simulated thread.
    pub(super) fn start<R>(&self, start: impl FnOnce() -> R) -> R {
        let _entered = self.tasks.enter();
        start()
    }

    /// Runs the tasks until none of them can make progress.
    pub(super) fn run_until_idle(&mut self) {
        let waker = Waker::from(Arc::clone(&self.wake_flag));
        loop {
            let _ = Pin::new(&mut self.tasks).poll(&mut Context::from_waker(&waker));
            let was_woken = self.wake_flag.0.swap(false, Ordering::Relaxed);
            if !was_woken {
                return;
            }
        }
    }
}
