//! Writes to the standard error on a dedicated thread.
//!
//! Outcomes and logs share the stream, and a slow or stalled reader must not block the node. When the queue is full, a
//! log line is dropped and counted, whereas an outcome waits. Each line is written whole, so lines never interleave.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::mpsc::error::TrySendError;
use tokio::sync::{mpsc, oneshot};

use crate::chat;

/// How many lines may wait to be written.
const LINES_WAITING_MAX: usize = 4096;

enum Item {
    Line(String),
    Flush(oneshot::Sender<()>),
}

/// A handle that queues lines for the writer thread.
#[derive(Clone, Debug)]
pub(crate) struct Stderr {
    items: mpsc::Sender<Item>,
    dropped: Arc<AtomicU64>,
}

impl Stderr {
    /// Starts the thread.
    pub(crate) fn start() -> io::Result<Self> {
        let (items, mut waiting) = mpsc::channel(LINES_WAITING_MAX);
        let dropped = Arc::new(AtomicU64::new(0));
        let this = Self {
            items,
            dropped: dropped.clone(),
        };
        std::thread::Builder::new()
            .name("stderr".into())
            .spawn(move || {
                while let Some(item) = waiting.blocking_recv() {
                    match item {
                        Item::Line(line) => write(&line),
                        Item::Flush(done) => drop(done.send(())),
                    }
                    let dropped = dropped.swap(0, Ordering::Relaxed);
                    if dropped > 0 {
                        write(&format!(
                            "demo-chat: dropped {dropped} lines of the log, because the standard error was not read fast \
                             enough\n"
                        ));
                    }
                }
            })?;
        Ok(this)
    }

    /// Queues `line`, which must end with a newline. Returns the line as the error if the queue is full.
    pub(crate) fn line(&self, line: String) -> Result<(), String> {
        match self.items.try_send(Item::Line(line)) {
            Err(TrySendError::Full(Item::Line(line))) => Err(line),
            // The writer thread runs until the program exits. If it had stopped, there would be nowhere to report that.
            _ => Ok(()),
        }
    }

    /// Waits until the queue has room for a line.
    pub(crate) async fn room(&self) {
        let _ = self.items.reserve().await;
    }

    /// Waits until all lines queued so far are written, for at most `limit`.
    pub(crate) async fn flush(&self, limit: Duration) {
        let flush = async {
            let (done, written) = oneshot::channel();
            if self.items.send(Item::Flush(done)).await.is_ok() {
                let _ = written.await;
            }
        };
        let _ = tokio::time::timeout(limit, flush).await;
    }
}

/// The writer for [`tracing`], which passes each event's line in a single call.
impl Write for Stderr {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self
            .line(String::from_utf8_lossy(line).into_owned())
            .is_err()
        {
            self.dropped.fetch_add(1, Ordering::Relaxed);
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Writes an error or a notice as one line to the standard error, bypassing the queue.
pub(crate) fn complain(message: &str) {
    write(&format!("demo-chat: {}\n", chat::one_line(message)));
}

fn write(line: &str) {
    // The program keeps running if the standard error is closed.
    let _ = io::stderr().lock().write_all(line.as_bytes());
}
