//! The clocks of a node.

use std::time::Instant;

use crate::group::view::Now;
use crate::platform::time_since_boot;

impl Now {
    /// Returns the current time of each clock.
    pub(crate) fn read() -> Self {
        Self {
            instant: Instant::now(),
            since_boot: time_since_boot(),
        }
    }
}
