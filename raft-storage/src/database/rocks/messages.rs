//! Receives RocksDB's own log messages.
//!
//! After RocksDB has recovered from a failure in the background, only these messages tell the cause. By default, they go to
//! a file beside the database, and are lost if the disk is full.

use std::panic::catch_unwind;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::time::Duration;

use rocksdb::{InfoLogger, LogLevel};

/// RocksDB logs a failure directly after it has counted it, but its thread can be delayed in between.
const MAX_MESSAGE_DELAY: Duration = Duration::from_secs(5);

/// The latest error that a database has logged.
#[derive(Default)]
pub(super) struct LastError {
    message: Mutex<Option<String>>,
    arrived: Condvar,
}

impl LastError {
    /// Returns a logger that records errors here, and passes them and the warnings to the node's log.
    pub(super) fn logger(self: Arc<Self>) -> InfoLogger {
        InfoLogger::new_callback_logger(LogLevel::Warn, move |level, message| {
            let is_error = matches!(level, LogLevel::Error | LogLevel::Fatal);
            if is_error || level == LogLevel::Warn {
                // A subscriber can panic, and unwinding into RocksDB would abort the process.
                let _ = catch_unwind(|| tracing::info!("RocksDB reports: {}", message.trim_end()));
            }
            if is_error {
                let mut last = self.message.lock().unwrap_or_else(PoisonError::into_inner);
                *last = Some(message.trim_end().to_owned());
                self.arrived.notify_all();
            }
        })
    }

    /// Returns the message, after waiting for it if none has arrived yet.
    pub(super) fn wait(&self) -> Option<String> {
        let last = self.message.lock().unwrap_or_else(PoisonError::into_inner);
        let (last, _) = self
            .arrived
            .wait_timeout_while(last, MAX_MESSAGE_DELAY, |last| last.is_none())
            .unwrap_or_else(PoisonError::into_inner);
        last.clone()
    }
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use test_support::process::{assert_passes, child_command, is_child};
    use test_support::wait_until;

    use super::super::{Database, LOG, OpenMode, RocksDb};

    #[test]
    fn a_failed_flush_names_its_cause_after_rocksdb_has_recovered() {
        assert_failed_flush_names_its_cause();
    }

    #[test]
    fn a_subscriber_that_panics_does_not_abort_the_process() {
        if !is_child() {
            return assert_passes(&mut child_command());
        }

        let writer = || -> std::io::Sink { panic!("on purpose") };
        tracing_subscriber::fmt().with_writer(writer).init();
        assert_failed_flush_names_its_cause();
    }

    fn assert_failed_flush_names_its_cause() {
        let dir = tempfile::tempdir().unwrap();
        let store = RocksDb::open(dir.path(), OpenMode::Create).unwrap();
        let put = || store.db.put_cf(store.family(LOG), [1], [1]);
        put().unwrap();
        store.check_health().unwrap();

        // After the failure, RocksDB deletes these links, and flushes again.
        for number in 1..100 {
            let table = dir.path().join(format!("{number:06}.sst"));
            std::os::unix::fs::symlink("/dev/full", table).unwrap();
        }

        // This call succeeds if its thread wakes up only after the second flush.
        let _ = store.db.flush_cf(store.family(LOG));
        wait_until("RocksDB has recovered", || put().is_ok());

        let error = store.check_health().unwrap_err().to_string();
        assert!(error.contains("No space left on device"), "{error}");
    }
}
