//! The clocks of a node.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use crate::view::Now;

/// The clock that keeps running while the machine is suspended. On Linux, the monotonic clock stops during that time.
#[cfg(any(
    target_os = "linux",
    target_os = "android",
    target_os = "fuchsia",
    target_os = "openbsd"
))]
const BOOT_CLOCK: ClockId = ClockId::Boottime;
/// On Apple systems, the monotonic clock keeps running while the machine is suspended.
#[cfg(not(any(
    target_os = "linux",
    target_os = "android",
    target_os = "fuchsia",
    target_os = "openbsd"
)))]
const BOOT_CLOCK: ClockId = ClockId::Monotonic;

impl Now {
    /// Returns the current time of each clock.
    pub(crate) fn read() -> Self {
        Self {
            instant: Instant::now(),
            since_boot: time_since_boot(),
        }
    }
}

/// The time since the machine booted, including time spent suspended. Lease expiry is measured with this clock.
pub(crate) fn time_since_boot() -> Duration {
    let time = clock_gettime(BOOT_CLOCK);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    Duration::new(seconds, u32::try_from(time.tv_nsec).unwrap_or(0))
}
