//! Ticks, computed from a monotonic clock. The timers of an actor cannot be counted: they fire late under load, and
//! many at once after a pause.
//!
//! Leases rely on this clock. It includes the time during which the process was stopped or the operating system was
//! suspended, but not the time during which a hypervisor paused the virtual machine, which nothing inside the machine
//! can notice. So lease reads are unsafe there ([`Config::lease_reads`](crate::Config::lease_reads)).

use std::time::Duration;

/// Converts the time that has passed into ticks.
#[derive(Debug)]
pub(crate) struct Clock {
    tick: Duration,
    /// The most ticks at once. After a longer pause, the rest counts as paused, so that the waiting messages are
    /// handled before an election timeout ends.
    max_ticks: u32,
    counted: Duration,
    /// When the protocol began to count.
    began: Duration,
}

/// The ticks since the last event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Passed {
    /// Ticks of the protocol's timers.
    pub(crate) ticks: u32,
    /// Ticks before those, during which this node was paused. They count for leases, but not for elections.
    pub(super) paused_ticks: u32,
}

impl Clock {
    pub(crate) fn new(tick: Duration, max_ticks: u32, began: Duration, now: Duration) -> Self {
        Self {
            tick,
            max_ticks,
            counted: now,
            began,
        }
    }

    /// The protocol begins to count. The time since the last tick counts, too. Otherwise leases would end too late.
    pub(crate) fn begin(&mut self) {
        self.began = self.counted;
    }

    pub(crate) fn began(&self) -> Duration {
        self.began
    }

    /// The ticks since this was called last. Each of them is in one of the two numbers.
    pub(crate) fn passed(&mut self, now: Duration) -> Passed {
        let passed = now.saturating_sub(self.counted);
        let all = u32::try_from(passed.as_nanos() / self.tick.as_nanos()).unwrap_or(u32::MAX);
        self.counted += self.tick * all;
        let ticks = all.min(self.max_ticks);
        Passed {
            ticks,
            paused_ticks: all - ticks,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_follow_the_clock_and_a_pause_causes_few() {
        let start = Duration::from_secs(1000);
        let mut clock = Clock::new(Duration::from_millis(10), 10, start, start);
        let mut at = |ms| {
            let passed = clock.passed(start + Duration::from_millis(ms));
            (passed.ticks, passed.paused_ticks)
        };
        let few = [at(9), at(10), at(25), at(30), at(30)];
        assert_eq!(few, [(0, 0), (1, 0), (1, 0), (1, 0), (0, 0)]);
        let pause = [at(5036), at(5039), at(5040), at(5140), at(5250)];
        assert_eq!(pause, [(10, 490), (0, 0), (1, 0), (10, 0), (10, 1)]);
    }
}
