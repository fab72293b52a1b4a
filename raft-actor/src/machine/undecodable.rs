//! Logs why a command could not be decoded. The response to the proposer does not contain the reason, because the
//! response must be the same on nodes of all versions.

use std::cell::Cell;
use std::time::{Duration, Instant};

use super::EntryContext;
use crate::errors::CodecError;

/// The minimum time between two log lines. An application that proposes one undecodable command usually proposes many.
const LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The length at which the cause is cut off in the log.
const MAX_CAUSE_CHARS: usize = 300;

thread_local! {
    /// When this thread last logged an undecodable command, and how many such warnings it has suppressed since then.
    static LAST_LOGGED: Cell<(Option<Instant>, u64)> = const { Cell::new((None, 0)) };
}

pub(super) fn log_undecodable_command(at: EntryContext, expected: &str, why: &CodecError) {
    let now = Instant::now();
    let (last, left_out) = LAST_LOGGED.get();
    if last.is_some_and(|last| now.saturating_duration_since(last) < LOG_INTERVAL) {
        LAST_LOGGED.set((last, left_out + 1));
        return;
    }

    LAST_LOGGED.set((Some(now), 0));

    // The cause can quote a client's text, so it is shortened and escaped.
    let why: String = why.to_string().chars().take(MAX_CAUSE_CHARS).collect();
    tracing::warn!(
        index = %at.index, left_out,
        "refused a command that is not a valid {expected}: {why:?}. Run the same version of the program on all nodes and \
         clients"
    );
}

#[cfg(test)]
mod tests {
    use std::io::{self, Write};
    use std::sync::{Arc, Mutex};

    use raft_core::{LogIndex, Term};

    use super::*;

    #[derive(Clone, Default)]
    struct CapturedLog(Arc<Mutex<Vec<u8>>>);

    impl Write for CapturedLog {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.lock().unwrap().write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn undecodable_commands_are_logged_once_in_a_short_line() {
        let lines = CapturedLog::default();
        let writer = lines.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_writer(move || writer.clone())
            .finish();

        let at = EntryContext::new(LogIndex(7), Term(1), 0);
        tracing::subscriber::with_default(subscriber, || {
            for _ in 0..3 {
                let why =
                    CodecError::Decode("missing field `key`".to_owned() + &"\nERROR".repeat(9999));
                log_undecodable_command(at, "store::Command", &why);
            }
        });

        let text = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
        assert_eq!(text.matches("missing field `key`").count(), 1, "{text}");
        assert!(text.contains("store::Command"), "{text}");
        assert_eq!(text.lines().count(), 1);
        assert!(text.len() < 1000, "{text}");
    }
}
