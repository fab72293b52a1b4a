//! Writes to the standard error on a thread of its own, so that a reader that has stopped cannot block a node.
//! The lossy queue of `tracing-appender` would also drop the final error and the chat's outcomes.
//!
//! Invariants:
//! - Each line is written whole, and in the order of the calls.
//! - When the queue is full, a log line is dropped. A later line gives the number of dropped lines.

use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use tokio::sync::Semaphore;

const MAX_WAITING_LINES: usize = 4096;

/// A queue of lines for the standard error. The chat uses it too.
#[derive(Clone, Debug)]
pub struct StderrQueue {
    /// Each line comes with a guard, which is dropped when the line is written.
    lines: mpsc::Sender<(String, Box<dyn Send>)>,
    room: Arc<Semaphore>,
    dropped: Arc<AtomicU64>,
}

impl StderrQueue {
    /// Starts the thread.
    ///
    /// # Errors
    /// The thread cannot be started.
    pub fn start() -> io::Result<Self> {
        let (lines, waiting) = mpsc::channel();
        let dropped = Arc::default();
        let queue = Self {
            lines,
            room: Arc::new(Semaphore::new(MAX_WAITING_LINES)),
            dropped: Arc::clone(&dropped),
        };

        std::thread::Builder::new().name("stderr".into()).spawn(move || {
            for (mut line, _guard) in waiting {
                let count = dropped.swap(0, Ordering::Relaxed);
                if count > 0 {
                    line = format!("dropped {count} log lines, because the standard error was not read fast enough\n{line}");
                }

                // The program keeps running if the standard error is closed.
                let _ = io::stderr().write_all(line.as_bytes());
            }
        })?;
        Ok(queue)
    }

    /// Queues `line`, which must end with a newline.
    ///
    /// # Errors
    /// Returns the line if the queue is full.
    pub fn push(&self, line: String) -> Result<(), String> {
        let Ok(permit) = Arc::clone(&self.room).try_acquire_owned() else {
            return Err(line);
        };
        let _ = self.lines.send((line, Box::new(permit)));
        Ok(())
    }

    /// Waits until the queue has room for a line.
    pub async fn room(&self) {
        let _ = self.room.acquire().await;
    }

    /// Queues `last` even if the queue is full, and blocks until it is written. Returns `false` after `limit`.
    pub fn drain(&self, last: String, limit: Duration) -> bool {
        let (guard, written) = mpsc::channel::<()>();
        let _ = self.lines.send((last, Box::new(guard)));
        written.recv_timeout(limit) != Err(mpsc::RecvTimeoutError::Timeout)
    }

    /// Queues the messages of panics while the standard error is not read, because the usual hook would block.
    pub(super) fn guard_panic_hook(self) {
        let usual = std::panic::take_hook();
        let limit = Duration::from_millis(100);
        std::panic::set_hook(Box::new(move |panic| {
            if self.room.available_permits() > 0 && self.drain(String::new(), limit) {
                usual(panic);
            } else {
                let _ = self.clone().write(format!("{panic}\n").as_bytes());
            }
        }));
    }
}

/// The writer for `tracing`, which passes each line in a single call.
impl Write for StderrQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.push(String::from_utf8_lossy(line).into()).is_err() {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
