//! Measures the work of one command against its limits. The limits on [memory](crate::memory) have their own module.
//!
//! From library version 5 on, the steps of SQLite's virtual machine decide, because they are the same on every node. The other
//! limits end statements whose single steps take much time or disk space. The pages depend on how densely a node's file is
//! packed, but SQLite has no count of the bytes in the changed rows.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use cpu_time::ThreadTime;

use crate::authorizer::Access;
use crate::checksum::MIN_PAGE_BYTES;
use crate::{Error, rules};

const MAX_STEPS: u64 = 100_000_000;
const MAX_DISK_BYTES: u64 = 1 << 30;
/// On a slow machine, a `DELETE` from a table with indexes needs about a minute for all steps.
const MAX_CPU_TIME: Duration = Duration::from_mins(10);
const MAX_CPU_TIME_BEFORE_VERSION_5: Duration = Duration::from_secs(10);
/// A migration may do this many times as much work as an ordinary command.
pub(crate) const MIGRATION_FACTOR: u32 = 100;
pub(crate) const STEPS_PER_CHECK: u16 = 1000;
/// Reading the CPU time is a system call, so it happens at most this often.
const CPU_CHECK_INTERVAL: Duration = Duration::from_millis(10);

/// One reason for all limits, because nodes may reach different limits first.
pub(crate) const TOO_COSTLY: &str = "the command needs too much work, memory or disk space. Check its joins and recursion, or split it";
pub(crate) const TOO_COSTLY_BEFORE_VERSION_5: &str = "the command needs too much work: more than 100 million steps, 1 GiB \
    of writes or 10 s of CPU time. Check its joins and recursion, or split it";
const DISK_SPACE: &str = "disk space";
const UNINDEXED_KEY: &str =
    ". A DELETE reaches this limit early if a foreign key that refers to its table has no index";

#[cfg(test)]
thread_local! {
    /// Makes this thread's commands look slower.
    pub(crate) static ADDED_CPU_TIME: std::cell::Cell<Duration> = const { std::cell::Cell::new(Duration::ZERO) };
    /// Makes the writes of this thread's commands look larger.
    pub(crate) static DISK_SCALE: std::cell::Cell<u64> = const { std::cell::Cell::new(1) };
}

/// A write of SQLite to one of its files.
#[derive(Clone, Copy)]
pub(crate) struct FileWrite {
    /// A number that no other file of this process has.
    pub(crate) file: u64,
    /// Whether the file keeps the old pages for a savepoint.
    pub(crate) is_journal: bool,
    pub(crate) offset: u64,
    pub(crate) bytes: u64,
}

/// The disk space that a command has written to. The cache decides how often SQLite writes a page, so each place counts once.
#[derive(Default)]
struct DiskUse {
    /// For each file, one bit for each place at which a page can begin.
    written: BTreeMap<u64, Vec<u64>>,
    /// The changed pages and the temporary files.
    bytes: u64,
    /// This has its own limit, because it also depends on which pages the earlier commands of the batch have freed.
    journal_bytes: u64,
}

impl DiskUse {
    fn record(&mut self, write: FileWrite) {
        // Shorter writes are the headers of pages.
        if write.bytes < MIN_PAGE_BYTES as u64 {
            return;
        }

        let place = write.offset / MIN_PAGE_BYTES as u64;
        let word = (place / 64) as usize;
        let bit = 1 << (place % 64);

        let written = self.written.entry(write.file).or_default();
        if written.len() <= word {
            written.resize(word + 1, 0);
        }
        if written[word] & bit != 0 {
            return;
        }

        written[word] |= bit;
        if write.is_journal {
            self.journal_bytes += write.bytes;
        } else {
            self.bytes += write.bytes;
        }
    }
}

/// The work that a command has done so far.
#[derive(Default)]
pub(crate) struct Work {
    access: Access,
    is_before_version_5: bool,
    steps: u64,
    /// All writes, including repeated ones. They count only before library version 5.
    written_bytes: u64,
    disk: DiskUse,
    /// The CPU time at the first check, and when the CPU time was last read.
    cpu_clock: Option<(ThreadTime, Instant)>,
    cpu_time: Duration,
}

impl Work {
    pub(crate) fn new(access: Access, library_version: u32) -> Self {
        Self {
            access,
            is_before_version_5: library_version < rules::VERSION_5,
            ..Self::default()
        }
    }

    /// Counts a write, and returns whether it may happen. A few steps can write gigabytes, so the next check would be too late.
    pub(crate) fn allow_write(&mut self, write: FileWrite) -> bool {
        #[cfg(test)]
        let write = FileWrite {
            bytes: write.bytes
                * if write.bytes < MIN_PAGE_BYTES as u64 {
                    1
                } else {
                    DISK_SCALE.get()
                },
            ..write
        };

        self.written_bytes += write.bytes;
        self.disk.record(write);
        self.is_before_version_5 || self.refusal().is_none()
    }

    /// Counts [`STEPS_PER_CHECK`] steps, and the time that they have taken.
    pub(crate) fn on_progress(&mut self) {
        self.steps += u64::from(STEPS_PER_CHECK);

        let now = Instant::now();
        match &mut self.cpu_clock {
            None => self.cpu_clock = ThreadTime::try_now().ok().map(|start| (start, now)),
            Some((start, read_at)) if now >= *read_at + CPU_CHECK_INTERVAL => {
                self.cpu_time = start.try_elapsed().unwrap_or_default();
                *read_at = now;
            }
            Some(_) => {}
        }

        #[cfg(test)]
        {
            self.cpu_time = self.cpu_time.max(ADDED_CPU_TIME.get());
        }
    }

    /// Warns if the command has come near a limit.
    pub(crate) fn warn_if_near_limit(&self) {
        if self.steps == 0 && self.written_bytes == 0 {
            return;
        }

        let (share, limit) = self.highest_share();
        if share > 0.5 {
            tracing::warn!(
                "a command has used {:.0}% of its limit on {limit}: split such commands",
                share * 100.0
            );
        }
    }

    /// Returns the highest share of a limit that the command has used, and the name of that limit.
    fn highest_share(&self) -> (f64, &'static str) {
        let (disk_bytes, max_cpu_time) = if self.is_before_version_5 {
            (self.written_bytes, MAX_CPU_TIME_BEFORE_VERSION_5)
        } else {
            (self.disk.bytes.max(self.disk.journal_bytes), MAX_CPU_TIME)
        };

        let mut highest = (self.steps as f64 / MAX_STEPS as f64, "steps");
        for other in [
            (disk_bytes as f64 / MAX_DISK_BYTES as f64, DISK_SPACE),
            (self.cpu_time.div_duration_f64(max_cpu_time), "CPU time"),
        ] {
            if other.0 > highest.0 {
                highest = other;
            }
        }

        let (share, limit) = highest;
        match self.access {
            Access::Command => (share, limit),
            Access::Migration => (share / f64::from(MIGRATION_FACTOR), limit),
        }
    }

    /// Returns the refusal if the command has passed a limit. Further advice is only in the detail, because the reason of a
    /// refusal never changes.
    pub(crate) fn refusal(&self) -> Option<Error> {
        let (share, limit) = self.highest_share();
        if share <= 1.0 {
            return None;
        }

        let reason = if self.is_before_version_5 {
            TOO_COSTLY_BEFORE_VERSION_5
        } else {
            TOO_COSTLY
        };
        let mut detail = format!("{reason}. It has passed the limit on {limit}");
        if limit != DISK_SPACE {
            detail += UNINDEXED_KEY;
        }
        Some(Error::refuse(reason).with_detail(detail))
    }
}
