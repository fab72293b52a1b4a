//! Makes a comparison follow the pace that the node has [chosen](crate::group::snapshots::pace) for its background work.
//!
//! Invariant: running work follows a new pace after at most [`STEP_BYTES`] and one pause.

use std::io;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use raft_net::lock;

/// The work pauses after this many bytes.
const STEP_BYTES: usize = 64 << 10;
/// Work that counts no bytes pauses after this time.
const STEP_TIME: Duration = Duration::from_micros(500);
/// Work that yields the processor pauses for at least this many times as long as its last step, up to
/// [`MAX_EXTRA_PAUSE`]. That limits the CPU time for rows that are expensive to read.
const PAUSE_FACTOR: u32 = 5;
const MAX_EXTRA_PAUSE: Duration = Duration::from_millis(5);
/// Limits the pause after a very large row, because the work cannot be cancelled while it pauses.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// How fast a comparison may run. The default is full speed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Speed {
    pub(crate) bytes_per_second: Option<u64>,
    pub(crate) yields_processor: bool,
}

impl Speed {
    /// Returns the pause after a step that has handled `bytes`, and has taken the time `worked`.
    fn pause_after(self, bytes: usize, worked: Duration) -> Duration {
        let Some(rate) = self.bytes_per_second else {
            return Duration::ZERO;
        };

        // Work that counts no bytes has no other way to keep to a rate.
        let min_pause = if self.yields_processor || bytes == 0 {
            (PAUSE_FACTOR * worked).min(MAX_EXTRA_PAUSE)
        } else {
            Duration::ZERO
        };
        let due = Duration::from_secs_f64(bytes as f64 / rate as f64);
        due.saturating_sub(worked).clamp(min_pause, MAX_PAUSE)
    }
}

/// The current speed of a node's comparisons. Clones share it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Pace(Arc<Mutex<Speed>>);

impl Pace {
    pub(crate) fn get(&self) -> Speed {
        *lock(&self.0)
    }

    pub(crate) fn set(&self, speed: Speed) {
        *lock(&self.0) = speed;
    }
}

/// Slows down the work of a fingerprint, and notices that the fingerprint was cancelled.
#[derive(Clone, Debug, Default)]
pub struct Pacer {
    /// `None` if the work never pauses.
    pace: Option<Pace>,
    /// The work is cancelled when the requester drops its `Arc`.
    requester: Option<Weak<()>>,
    step_bytes: usize,
    step_began: Option<Instant>,
}

impl Pacer {
    pub(super) fn new(pace: Option<Pace>, requester: Option<Weak<()>>) -> Self {
        Self {
            pace,
            requester,
            ..Self::default()
        }
    }

    /// Does the remaining work at full speed.
    pub fn stop_pausing(&mut self) {
        self.pace = None;
    }

    /// Pauses if the work since the last pause has taken long enough. Call it often.
    ///
    /// # Errors
    /// The comparison was cancelled.
    pub fn pause(&mut self) -> io::Result<()> {
        if self.step_began.get_or_insert_with(Instant::now).elapsed() >= STEP_TIME {
            self.end_step();
        }
        self.check_cancelled()
    }

    /// Counts `bytes` of work, and pauses if the work is ahead of its rate.
    #[inline]
    pub(super) fn pace(&mut self, bytes: usize) -> io::Result<()> {
        self.check_cancelled()?;

        self.step_bytes += bytes;
        if self.step_bytes >= STEP_BYTES {
            self.end_step();
        }
        Ok(())
    }

    fn end_step(&mut self) {
        let bytes = std::mem::take(&mut self.step_bytes);
        if let Some(pace) = &self.pace {
            let worked = self.step_began.map_or(Duration::ZERO, |at| at.elapsed());
            std::thread::sleep(pace.get().pause_after(bytes, worked));
        }
        self.step_began = Some(Instant::now());
    }

    #[inline]
    fn check_cancelled(&self) -> io::Result<()> {
        if let Some(requester) = &self.requester
            && requester.strong_count() == 0
        {
            return Err(io::Error::other("the comparison was cancelled"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_pause_is_as_long_as_the_rate_or_the_clients_require() {
        let step = Duration::from_micros(200);
        for (bytes_per_second, yields_processor, bytes, worked, expected) in [
            (None, false, 1000, step, Duration::ZERO),
            (None, false, 0, step, Duration::ZERO),
            (Some(100_000), false, 1000, MS, 9 * MS),
            (Some(100_000), false, 1000, 20 * MS, Duration::ZERO),
            (Some(100_000), false, 0, step, MS),
            (Some(100_000), true, 1000, step, 10 * MS - step),
            (Some(100_000_000), true, 1000, step, MS),
            (Some(100_000), true, 1000, 20 * MS, MAX_EXTRA_PAUSE),
            (Some(1), false, 1000, MS, MAX_PAUSE),
        ] {
            let speed = Speed {
                bytes_per_second,
                yields_processor,
            };
            let pause = speed.pause_after(bytes, worked);
            assert_eq!(pause, expected, "{speed:?} {bytes} {worked:?}");
        }
    }
}
