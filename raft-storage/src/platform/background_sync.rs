//! Syncs a large file in parts, while it is being written.
//!
//! If a large file were only synced at the end, a sync of the log would have to wait for all its data, because file systems
//! preserve the order of these writes. If the writer itself synced each part, the disk would be idle while it writes.
//!
//! Invariants:
//! - At most two parts are not synced yet.
//! - No error is lost. The system reports a failed write to only one sync, so the file's last sync would not see it.

use std::fs::File;
use std::io;
use std::thread::{self, JoinHandle};

const PART_BYTES: u64 = 4 << 20;

/// Syncs the written parts of a file on another thread. Call [`finish`](Self::finish) before the sync that makes the file
/// durable.
///
/// It closes duplicates of the descriptor, which releases this process's POSIX locks. So do not use it for a database that
/// other processes open.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct BackgroundSync {
    /// What was written since the last sync began.
    new_bytes: u64,
    running: Option<JoinHandle<io::Result<()>>>,
}

impl BackgroundSync {
    /// Counts bytes that were written to `file`. If they complete a part, this waits for the sync of the previous part,
    /// and starts the next one.
    ///
    /// # Errors
    /// A sync has failed.
    pub fn record_written(&mut self, file: &File, bytes: u64) -> io::Result<()> {
        self.new_bytes += bytes;
        if self.new_bytes < PART_BYTES {
            return Ok(());
        }

        self.new_bytes = 0;
        self.finish()?;

        let started = file.try_clone().and_then(|file| {
            let thread = thread::Builder::new().name("raft-sync".to_owned());
            thread.spawn(move || file.sync_data())
        });
        match started {
            Ok(running) => self.running = Some(running),
            // The process is short of files or threads.
            Err(_) => file.sync_data()?,
        }
        Ok(())
    }

    /// Waits for the running sync.
    ///
    /// # Errors
    /// That sync has failed.
    pub fn finish(&mut self) -> io::Result<()> {
        let Some(running) = self.running.take() else {
            return Ok(());
        };
        running
            .join()
            .unwrap_or_else(|_| Err(io::Error::other("the sync has panicked")))
    }
}

#[cfg(all(test, unix))]
mod tests {
    use std::os::fd::OwnedFd;

    use super::*;

    #[test]
    fn the_error_of_a_sync_is_reported_with_the_next_part_or_at_the_end() {
        // A pipe cannot be synced.
        let (_reader, writer) = io::pipe().unwrap();
        let pipe = File::from(OwnedFd::from(writer));

        let mut sync = BackgroundSync::default();
        sync.record_written(&pipe, PART_BYTES - 1).unwrap();
        sync.finish().unwrap();
        sync.record_written(&pipe, 1).unwrap();
        sync.finish().unwrap_err();

        sync.record_written(&pipe, PART_BYTES).unwrap();
        sync.record_written(&pipe, PART_BYTES).unwrap_err();
    }
}
