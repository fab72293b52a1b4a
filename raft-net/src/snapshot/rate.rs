//! The limit for the rate of a node's large transfers, which can change while they run.
//!
//! Timers wake a task about a millisecond late. Without correction, this would limit the rate to one piece per
//! millisecond. So a transfer catches up on the lost time, up to [`MAX_CATCH_UP`].
//!
//! Invariant: in any interval, all transfers together exceed the rate by at most one piece per transfer, plus the bytes
//! that the rate allows in [`MAX_CATCH_UP`].

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::util::lock;

/// The minimum rate. At a lower rate, two concurrent transfers could exceed the receiver's timeout for a chunk.
const MIN_BYTES_PER_S: u64 = 128 << 10;
/// The number of bytes that a limited transfer writes at a time.
const THROTTLED_WRITE_LEN: usize = 16 << 10;

/// The maximum delay that a transfer makes up for by sending faster.
const MAX_CATCH_UP: Duration = Duration::from_millis(10);

/// Limits the rate of all transfers of a node together. Clones share the limit. By default, there is none.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct TransferRate(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    bytes_per_s: Option<u64>,
    /// The time at which all bytes reserved so far will have been sent at the limited rate.
    next_send_at: Option<Instant>,
    reserved_bytes: u64,
}

impl TransferRate {
    /// Returns the current limit, in bytes per second.
    #[must_use]
    pub fn limit(&self) -> Option<u64> {
        lock(&self.0).bytes_per_s
    }

    /// Sets or removes the limit, also for running transfers. A limit below 128 KiB per second counts as 128 KiB.
    pub fn set_limit(&self, bytes_per_second: Option<u64>) {
        lock(&self.0).bytes_per_s = bytes_per_second.map(|rate| rate.max(MIN_BYTES_PER_S));
    }

    /// Blocks until the limit allows `bytes`. They take turns with the other transfers in equal pieces, so that a snapshot
    /// keeps the share that its receiver's timeout requires.
    pub fn wait_for(&self, mut bytes: usize) {
        while bytes > 0 {
            let piece = bytes.min(self.max_write_len());
            std::thread::sleep(self.reserve(piece, Instant::now()));
            bytes -= piece;
        }
    }

    /// Reserves a time slot for `bytes`, and returns how long the transfer must wait before it sends them.
    pub(super) fn reserve(&self, bytes: usize, now: Instant) -> Duration {
        let mut state = lock(&self.0);
        state.reserved_bytes += bytes as u64;
        let Some(rate) = state.bytes_per_s else {
            return Duration::ZERO;
        };

        let takes = Duration::from_secs_f64(bytes as f64 / rate as f64);
        let earliest = now.checked_sub(MAX_CATCH_UP).unwrap_or(now);
        let at = state.next_send_at.map_or(now, |at| at.max(earliest));
        state.next_send_at = Some(at + takes);
        at.saturating_duration_since(now)
    }

    /// Returns the number of bytes that the transfers have reserved since the last call.
    #[must_use]
    pub fn take_reserved_bytes(&self) -> u64 {
        std::mem::take(&mut lock(&self.0).reserved_bytes)
    }

    /// Returns the number of bytes that a transfer may write at a time.
    pub(super) fn max_write_len(&self) -> usize {
        match self.limit() {
            Some(_) => THROTTLED_WRITE_LEN,
            None => usize::MAX,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of bytes sent in one second if each timer fires a millisecond late.
    fn bytes_sent_per_second(limit: u64) -> u64 {
        let rate = TransferRate::default();
        rate.set_limit(Some(limit));

        let start = Instant::now();
        let mut now = start;
        while now < start + Duration::from_secs(1) {
            let wait = rate.reserve(THROTTLED_WRITE_LEN, now);
            if !wait.is_zero() {
                now += wait + Duration::from_millis(1);
            }
        }
        rate.take_reserved_bytes()
    }

    #[test]
    fn a_long_write_holds_up_another_transfer_for_at_most_two_pieces() {
        let rate = TransferRate::default();
        rate.set_limit(Some(MIN_BYTES_PER_S));
        let two_pieces = Duration::from_millis(250);

        std::thread::scope(|scope| {
            let writer = scope.spawn(|| rate.wait_for(4 * THROTTLED_WRITE_LEN));
            let mut is_finished = false;
            while !is_finished {
                std::thread::sleep(Duration::from_millis(10));
                is_finished = writer.is_finished();

                let now = Instant::now();
                let send_at = now + rate.reserve(0, now);
                assert!(send_at <= Instant::now() + two_pieces);
            }
        });
        assert_eq!(rate.take_reserved_bytes(), 4 * THROTTLED_WRITE_LEN as u64);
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
