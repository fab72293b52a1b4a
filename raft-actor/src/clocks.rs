//! The clocks of a node.

use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use crate::view::Now;

/// The clock that includes suspended time. On Linux, the monotonic clock stops while the machine is suspended.
#[cfg(any(
    target_os = "linux",
    target_os = "android",
    target_os = "fuchsia",
    target_os = "openbsd"
))]
const CLOCK: ClockId = ClockId::Boottime;
/// On Apple systems, the monotonic clock keeps running while the machine is suspended.
#[cfg(not(any(
    target_os = "linux",
    target_os = "android",
    target_os = "fuchsia",
    target_os = "openbsd"
)))]
const CLOCK: ClockId = ClockId::Monotonic;

impl Now {
    /// Returns the current time of each clock.
    pub(crate) fn read() -> Self {
        Self {
            instant: Instant::now(),
            boot: boot_time(),
        }
    }
}

/// The time since the machine booted, including time spent suspended. Lease expiry is measured with this clock.
pub(crate) fn boot_time() -> Duration {
    let time = clock_gettime(CLOCK);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    Duration::new(seconds, u32::try_from(time.tv_nsec).unwrap_or(0))
}
