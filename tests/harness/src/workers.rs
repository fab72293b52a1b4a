//! Background threads that generate load.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

/// Threads that each call a function in a loop. Dropping this value stops the loops, and waits until each current call
/// has returned.
#[derive(Debug, Default)]
pub struct WorkerThreads {
    should_stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl WorkerThreads {
    /// Starts a thread that calls `step` until it returns false or `self` is dropped.
    pub fn spawn_loop(&mut self, mut step: impl FnMut() -> bool + Send + 'static) {
        let stop = Arc::clone(&self.should_stop);
        let run = move || while !stop.load(Ordering::Relaxed) && step() {};
        self.threads.push(thread::spawn(run));
    }

    /// Whether all threads have finished.
    pub fn all_finished(&self) -> bool {
        self.threads.iter().all(JoinHandle::is_finished)
    }
}

impl Drop for WorkerThreads {
    fn drop(&mut self) {
        self.should_stop.store(true, Ordering::Relaxed);
        for thread in self.threads.drain(..) {
            // A thread that panicked has already printed its message.
            let _ = thread.join();
        }
    }
}
