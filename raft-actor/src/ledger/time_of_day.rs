//! The replicated time of day: the log time, plus an offset that the leader has written into the log.
//!
//! A *clock entry* has the tag 7, a log time, and the leader's system clock at that log time (8 bytes each, big-endian).
//! A [version switch](super::versions) can end with the system clock too. Both count from [`TIME_OF_DAY_VERSION`] on.
//!
//! Invariants:
//! - The time of day decreases only if a reading is more than [`MAX_STANDSTILL_MS`] behind it. After a smaller
//!   correction, it stands still until the clock has caught up.
//! - The ledger knows the time of day of every entry that is still in the log.

use bytes::{Buf, Bytes};
use raft_core::LogIndex;

use super::{Ledger, MAX_TIME_MS, Versions};

/// The library version from which entries have a time of day, and a failing timer backs off.
pub(crate) const TIME_OF_DAY_VERSION: u32 = 3;
/// The leader writes a new reading when its system clock has moved this far against the log time.
pub(crate) const MAX_DRIFT_MS: u64 = 500;
/// Covers a correction of 10 s, and the drift that the readings before and after it may have.
const MAX_STANDSTILL_MS: u64 = 10_000 + 2 * MAX_DRIFT_MS;

const CLOCK_TAG: u8 = 7;

/// The leader's system clock at one log time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockReading {
    pub(crate) log_time_ms: u64,
    pub(crate) unix_time_ms: u64,
}

impl ClockReading {
    pub(crate) fn offset_ms(self) -> i64 {
        self.unix_time_ms.cast_signed() - self.log_time_ms.cast_signed()
    }

    /// Encodes a clock entry.
    pub(crate) fn to_entry(self) -> Bytes {
        let times = [self.log_time_ms, self.unix_time_ms].map(u64::to_be_bytes);
        [&[CLOCK_TAG], times.as_flattened()].concat().into()
    }

    /// Encodes a switch to `versions` that also has this reading.
    pub(crate) fn to_switch(self, versions: Versions) -> Bytes {
        let switch = versions.to_switch(self.log_time_ms);
        [&switch[..], &self.unix_time_ms.to_be_bytes()]
            .concat()
            .into()
    }

    /// Returns the reading in the data of a clock entry or of a version switch.
    #[inline]
    pub(crate) fn parse(data: &[u8]) -> Option<Self> {
        let (log_time_ms, mut rest) = match data.strip_prefix(&[CLOCK_TAG]) {
            Some(mut rest) => {
                let log_time_ms = rest.try_get_u64().ok()?;
                (log_time_ms, rest)
            }
            None => {
                let (log_time_ms, _) = Versions::parse_switch(data)?;
                (log_time_ms, &data[super::versions::VERSION_SWITCH_LEN..])
            }
        };
        let unix_time_ms = rest.try_get_u64().ok()?;

        if log_time_ms > MAX_TIME_MS || unix_time_ms > MAX_TIME_MS {
            return None;
        }
        Some(Self {
            log_time_ms,
            unix_time_ms,
        })
    }
}

/// The relation between the time of day and the log time, for the entries from `first` on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ClockOffset {
    pub(super) first: LogIndex,
    pub(super) offset_ms: i64,
    /// The time of day does not fall below this value.
    pub(super) floor_ms: u64,
}

impl ClockOffset {
    fn unix_time_ms(&self, log_time_ms: u64) -> u64 {
        let unix_time_ms = log_time_ms.saturating_add_signed(self.offset_ms);
        unix_time_ms.max(self.floor_ms)
    }
}

impl Ledger {
    /// The time of day at the current entry, in ms since 1970. `None` before the first reading.
    #[inline]
    pub(crate) fn unix_time_ms(&self) -> Option<u64> {
        Some(self.clock_offsets.back()?.unix_time_ms(self.log_time_ms))
    }

    /// Returns the time of day at the applied entry `index`, whose [log time](Self::log_time_at) is `log_time_ms`.
    pub(crate) fn unix_time_at(&self, index: LogIndex, log_time_ms: u64) -> Option<u64> {
        let count = self
            .clock_offsets
            .partition_point(|offset| offset.first <= index);
        let position = count.checked_sub(1)?;
        Some(self.clock_offsets[position].unix_time_ms(log_time_ms))
    }

    /// Applies the reading in the next entry. The log time must still be that of the previous entry.
    pub(super) fn set_clock(&mut self, reading: ClockReading) {
        if self.versions.library < TIME_OF_DAY_VERSION {
            return;
        }

        let mut new = ClockOffset {
            first: self.last_applied.index.next(),
            offset_ms: reading.offset_ms(),
            floor_ms: 0,
        };
        let new_ms = new.unix_time_ms(self.log_time_ms.max(reading.log_time_ms));
        let old_ms = self.unix_time_ms().unwrap_or(0);
        if old_ms.saturating_sub(new_ms) <= MAX_STANDSTILL_MS {
            new.floor_ms = old_ms;
        }

        self.clock_offsets.push_back(new);
    }
}
