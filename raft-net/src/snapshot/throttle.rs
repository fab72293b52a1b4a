//! The limit for the rate at which a node sends snapshots.
//!
//! Timers wake a task about a millisecond late. Without correction, this would limit the rate to one piece per
//! millisecond. So the throttle catches up on the lost time, up to [`MAX_CATCH_UP`].
//!
//! Invariant: in any interval, all transfers together exceed the rate by at most one piece per transfer, plus the bytes
//! that the rate allows in [`MAX_CATCH_UP`].

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::util::lock;

/// The minimum rate. At a lower rate, two concurrent transfers could exceed the receiver's timeout for a chunk.
const MIN_BYTES_PER_S: u64 = 128 << 10;
/// The number of bytes that a throttled transfer writes at a time.
pub(super) const THROTTLED_WRITE_LEN: usize = 16 << 10;

/// The maximum delay that the throttle makes up for by sending faster.
const MAX_CATCH_UP: Duration = Duration::from_millis(10);

/// Limits the rate of all transfers of a node.
#[derive(Debug)]
pub(super) struct Throttle {
    bytes_per_s: Option<u64>,
    /// The time at which all bytes reserved so far will have been sent at the limited rate.
    next_send_at: Mutex<Option<Instant>>,
}

impl Throttle {
    pub(super) fn new(bytes_per_s: Option<u64>) -> Self {
        Self {
            bytes_per_s: bytes_per_s.map(|rate| rate.max(MIN_BYTES_PER_S)),
            next_send_at: Mutex::new(None),
        }
    }

    /// Returns the number of bytes that a transfer may write at a time.
    pub(super) fn max_write_len(&self) -> usize {
        match self.bytes_per_s {
            Some(_) => THROTTLED_WRITE_LEN,
            None => usize::MAX,
        }
    }

    /// Waits until `bytes` can be sent.
    pub(super) async fn wait_for_capacity(&self, bytes: usize) {
        let Some(rate) = self.bytes_per_s else {
            return;
        };

        let now = Instant::now();
        let at = self.reserve(rate, bytes, now);
        // Skip the timer if no wait is needed: even for a deadline in the past, it would take a millisecond.
        if at > now {
            sleep_until(at).await;
        }
    }

    /// Reserves a time slot for sending `bytes`, and returns the time at which they can be sent.
    fn reserve(&self, rate: u64, bytes: usize, now: Instant) -> Instant {
        let takes = Duration::from_secs_f64(bytes as f64 / rate as f64);
        let mut free_at = lock(&self.next_send_at);
        let earliest = now.checked_sub(MAX_CATCH_UP).unwrap_or(now);
        let at = free_at.map_or(now, |free_at| free_at.max(earliest));
        *free_at = Some(at + takes);
        at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of bytes sent in one second if each timer fires a millisecond late.
    fn bytes_sent_per_second(rate: u64) -> u64 {
        let throttle = Throttle::new(Some(rate));
        let start = Instant::now();
        let mut now = start;
        let mut sent = 0;
        while now < start + Duration::from_secs(1) {
            let at = throttle.reserve(rate, THROTTLED_WRITE_LEN, now);
            if at > now {
                now = at + Duration::from_millis(1);
            }
            sent += THROTTLED_WRITE_LEN as u64;
        }
        sent
    }

    #[test]
    fn late_timers_neither_lower_nor_raise_the_rate() {
        for mib in [1, 16, 64, 1024] {
            let rate = mib << 20;
            let burst = (mib << 20) / 100 + THROTTLED_WRITE_LEN as u64;
            let sent = bytes_sent_per_second(rate);
            assert!(sent + burst >= rate, "{mib} MiB/s: {sent}");
            assert!(sent <= rate + 2 * burst, "{mib} MiB/s: {sent}");
        }
    }
}
