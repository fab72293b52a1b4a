//! Computes ticks from a monotonic clock. Counting an actor's timer events would be wrong: timers fire late under load,
//! and many fire at once after a pause.
//!
//! Leases rely on this clock. It includes the time during which the process was stopped or the operating system was
//! suspended, but not the time during which a hypervisor paused the virtual machine, which nothing inside the machine
//! can notice. So lease reads are unsafe there ([`Config::lease_reads`](crate::Config::lease_reads)).

use std::time::Duration;

/// Converts elapsed time into Raft ticks.
#[derive(Debug)]
pub(crate) struct TickClock {
    tick_interval: Duration,
    /// The maximum number of ticks that are passed to Raft for one event. Any further ticks count as a process pause,
    /// so that queued messages are handled before an election timeout expires.
    max_ticks_per_event: u32,
    counted_until: Duration,
    /// When the protocol began to count ticks.
    began: Duration,
}

/// The number of Raft ticks that have elapsed since the group handled its last event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ElapsedTicks {
    /// The ticks that advance the protocol's timers.
    pub(crate) ticks: u32,
    /// Earlier ticks, during which this node was paused. They count for leases, but not for election timeouts.
    pub(crate) paused_ticks: u32,
}

impl TickClock {
    pub(crate) fn new(
        tick_interval: Duration,
        max_ticks: u32,
        began: Duration,
        now: Duration,
    ) -> Self {
        Self {
            tick_interval,
            max_ticks_per_event: max_ticks,
            counted_until: now,
            began,
        }
    }

    /// Starts counting ticks for the protocol. The time since the last tick is included, or leases would expire too
    /// late.
    pub(crate) fn start(&mut self) {
        self.began = self.counted_until;
    }

    pub(crate) fn began(&self) -> Duration {
        self.began
    }

    /// Returns the ticks since the last call. Each tick is counted either as a normal tick or as a paused tick.
    pub(crate) fn elapsed_ticks(&mut self, now: Duration) -> ElapsedTicks {
        let all = self.uncounted_ticks(now);
        self.counted_until += self.tick_interval * all;

        let ticks = all.min(self.max_ticks_per_event);
        ElapsedTicks {
            ticks,
            paused_ticks: all - ticks,
        }
    }

    /// Returns the time that the next call of [`elapsed_ticks`](Self::elapsed_ticks) counts as a pause.
    pub(crate) fn paused_time(&self, now: Duration) -> Duration {
        let all = self.uncounted_ticks(now);
        self.tick_interval * all.saturating_sub(self.max_ticks_per_event)
    }

    fn uncounted_ticks(&self, now: Duration) -> u32 {
        let elapsed = now.saturating_sub(self.counted_until);
        u32::try_from(elapsed.as_nanos() / self.tick_interval.as_nanos()).unwrap_or(u32::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticks_follow_the_clock_and_are_capped_after_a_pause() {
        let start = Duration::from_secs(1000);
        let mut clock = TickClock::new(Duration::from_millis(10), 10, start, start);
        let mut at = |ms| {
            let elapsed_ticks = clock.elapsed_ticks(start + Duration::from_millis(ms));
            (elapsed_ticks.ticks, elapsed_ticks.paused_ticks)
        };

        let few = [at(9), at(10), at(25), at(30), at(30)];
        assert_eq!(few, [(0, 0), (1, 0), (1, 0), (1, 0), (0, 0)]);

        let pause = [at(5036), at(5039), at(5040), at(5140), at(5250)];
        assert_eq!(pause, [(10, 490), (0, 0), (1, 0), (10, 0), (10, 1)]);
    }

    #[test]
    fn the_protocol_begins_at_the_last_counted_tick() {
        let mut clock = TickClock::new(
            Duration::from_millis(10),
            10,
            Duration::ZERO,
            Duration::ZERO,
        );
        clock.elapsed_ticks(Duration::from_millis(25));
        clock.start();
        assert_eq!(clock.began(), Duration::from_millis(20));
    }
}
