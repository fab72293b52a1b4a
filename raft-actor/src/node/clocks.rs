//! The clocks of a node.

use std::time::{Instant, SystemTime};

use crate::group::Now;
use crate::platform::time_since_boot;

impl Now {
    /// Returns the current time of each clock.
    pub(crate) fn read() -> Self {
        let unix_time = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        Self {
            instant: Instant::now(),
            since_boot: time_since_boot(),
            unix_time_ms: unix_time.as_millis() as u64,
        }
    }
}
