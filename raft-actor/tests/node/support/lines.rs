//! Collects log lines.

use std::io::Write;
use std::sync::{Arc, LazyLock, Mutex};
use std::time::Duration;

use tracing::Dispatch;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::EnvFilter;

/// The lines that were logged on the thread of a test. The test's nodes must run on that thread too; see
/// `Config::current_thread`.
#[derive(Clone, Default)]
pub(crate) struct CapturedLogs(Arc<Mutex<Vec<u8>>>);

/// Whether a line reports a delay that a busy machine can cause. `elapsed` is how long the nodes have run.
pub(crate) fn reports_delay(line: &str, elapsed: Duration) -> bool {
    let could_lack_leader = elapsed >= Duration::from_secs(5);
    line.contains("a write of the log took long")
        || (could_lack_leader && line.contains("no leader has been known for"))
}

impl Write for CapturedLogs {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.lock().unwrap().extend(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

/// Keeps a second dispatcher registered. With only one, `tracing` asks the first thread that reaches a log statement
/// whether the statement is enabled, and caches the answer for all threads. Another test's thread would then disable
/// the statement.
static SECOND_DISPATCHER: LazyLock<Dispatch> =
    LazyLock::new(|| Dispatch::new(tracing_subscriber::registry()));

impl CapturedLogs {
    /// Captures the log lines that match `filter` until the returned guard is dropped.
    pub(crate) fn capture(filter: &str) -> (Self, DefaultGuard) {
        LazyLock::force(&SECOND_DISPATCHER);
        let lines = Self::default();
        let guard = tracing::dispatcher::set_default(&lines.dispatcher(filter));
        (lines, guard)
    }

    /// Captures the log lines of all threads. A process can do this only once.
    pub(crate) fn capture_process(filter: &str) -> Self {
        let lines = Self::default();
        tracing::dispatcher::set_global_default(lines.dispatcher(filter)).unwrap();
        lines
    }

    fn dispatcher(&self, filter: &str) -> Dispatch {
        let writer = self.clone();
        let builder = tracing_subscriber::fmt().with_env_filter(EnvFilter::new(filter));
        builder
            .with_ansi(false)
            .with_writer(move || writer.clone())
            .into()
    }

    pub(crate) fn lines(&self) -> Vec<String> {
        let text = String::from_utf8(self.0.lock().unwrap().clone()).unwrap();
        text.lines().map(str::to_owned).collect()
    }
}
