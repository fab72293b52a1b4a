//! The clock from which a leader takes the log time: the cluster-wide timestamp that is stored in new entries.
//!
//! Every node runs its clock while it knows a leader. So the next leader continues where the last one stopped, and an
//! idle cluster needs no writes. A node corrects its clock from the entries that it appends and the reports of its
//! peers.
//!
//! Invariants:
//! - A leader's clock is not corrected. So between two of its entries, the log time advances by the real time.
//! - Each reading carries the term of the leader that it comes from. A reading from a later term wins, even if its time
//!   is lower. Otherwise, a node that was partitioned while the others restarted would make the log time jump.

use std::time::{Duration, Instant};

use raft_core::{Entry, EntryKind, LogIndex, Persist, Term};
use raft_storage::{LogReader, StorageError};
use serde::{Deserialize, Serialize};

use crate::ledger::{ApplyProgress, MAX_TIME_MS, Request, Versions};
use crate::machine::snapshot_file::FIRST_ENTRY;

/// A reading of the clock that timestamps log entries. Of two readings, the greater one is the more recent.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct LogTime {
    pub(crate) term: Term,
    pub(crate) ms: u64,
}

impl LogTime {
    /// Returns the timestamp that is stored in a log entry, if the entry has one.
    fn parse(entry: &Entry) -> Option<Self> {
        if entry.kind != EntryKind::Command {
            return None;
        }

        let ms = match Request::decode_borrowed(&entry.data) {
            Ok((ms, _)) => ms,
            Err(_) => Versions::parse_switch(&entry.data)?.0,
        };
        Some(Self {
            term: entry.id.term,
            ms,
        })
    }
}

/// The clock that provides the timestamps of new log entries. See the [module documentation](self).
#[derive(Debug)]
pub(crate) struct LogClock {
    time: LogTime,
    /// The instant at which the clock showed `time`. `None` while the clock is stopped.
    since: Option<Instant>,
    /// The index of the first entry with a timestamp, used to detect the truncation of that entry. It is 0 if the entry
    /// is in a snapshot or predates this process, and `None` if there is no such entry.
    first_timed_index: Option<LogIndex>,
}

impl LogClock {
    /// Creates a clock that starts at the last timestamp in the log. The log ends at `last`, and `applied` says how far
    /// the log has been applied.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub(crate) fn recover(
        log: &dyn LogReader,
        applied: &ApplyProgress,
        last: LogIndex,
    ) -> Result<Self, StorageError> {
        let mut time = (applied.index > LogIndex::ZERO).then_some(LogTime {
            term: applied.term,
            ms: applied.log_time_ms,
        });
        for index in (applied.index.0 + 1..=last.0).rev().map(LogIndex) {
            if let Some(found) = log.read(index, index, 1)?.first().and_then(LogTime::parse) {
                time = Some(found);
                break;
            }
        }

        // A first state ends at entry 1, which has no time.
        let has_timed_entry = time.is_some_and(|time| time.ms > 0 || last > FIRST_ENTRY.index);
        Ok(Self {
            time: time.unwrap_or_default(),
            since: None,
            first_timed_index: has_timed_entry.then_some(LogIndex::ZERO),
        })
    }

    pub(crate) fn read(&self, now: Instant) -> LogTime {
        let counted = self.since.map(|since| now.saturating_duration_since(since));
        let ms = u64::try_from(counted.unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
        let ms = self.time.ms.saturating_add(ms).min(MAX_TIME_MS);
        LogTime { ms, ..self.time }
    }

    /// Whether no log entry has a timestamp yet, which means that the cluster has never had a command or a version
    /// switch.
    pub(crate) fn is_unused(&self) -> bool {
        self.first_timed_index.is_none()
    }

    /// Sets the clock to `time`, unless its own reading is more recent. With `exact`, the clock can also move backward
    /// within a term.
    pub(crate) fn adjust(&mut self, time: LogTime, exact: bool, now: Instant) {
        if time > self.read(now) || (exact && time.term == self.time.term) {
            self.time = time;
            if self.since.is_some() {
                self.since = Some(now);
            }
        }
    }

    /// Tracks a log write, and returns the last timestamp among the written entries.
    pub(crate) fn track_write(&mut self, write: &Persist) -> Option<LogTime> {
        if write.snapshot.is_some() {
            self.first_timed_index = Some(LogIndex::ZERO);
        }
        if let Some(from) = write.truncate_from
            && self.first_timed_index.is_some_and(|first| from <= first)
        {
            self.first_timed_index = None;
        }
        if self.first_timed_index.is_none() {
            self.first_timed_index = write
                .append
                .iter()
                .find(|entry| LogTime::parse(entry).is_some())
                .map(|entry| entry.id.index);
        }

        write.append.iter().rev().find_map(LogTime::parse)
    }

    /// Starts or stops the clock, depending on whether there is a leader. If this node is the leader, `leads` is its
    /// term.
    pub(crate) fn on_leader_changed(
        &mut self,
        has_leader: bool,
        leads: Option<Term>,
        now: Instant,
    ) {
        self.time = self.read(now);
        self.since = has_leader.then_some(now);
        if let Some(term) = leads {
            self.time.term = term;
        }
    }

    /// Excludes a pause of this process from the clock, because the cluster may have had no leader during the pause.
    pub(crate) fn skip(&mut self, paused: Duration, now: Instant) {
        self.since = self.since.map(|since| (since + paused).min(now));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_runs_only_with_a_leader_and_follows_the_latest_term() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let time = |term, ms| LogTime {
            term: Term(term),
            ms,
        };
        let mut clock = LogClock {
            time: time(1, 50),
            since: None,
            first_timed_index: None,
        };

        clock.on_leader_changed(true, None, at(100));
        assert_eq!(clock.read(at(130)), time(1, 80));
        clock.adjust(time(1, 70), false, at(130));
        assert_eq!(clock.read(at(130)), time(1, 80));

        clock.adjust(time(1, 70), true, at(130));
        clock.skip(Duration::from_millis(500), at(640));
        clock.on_leader_changed(false, None, at(640));
        assert_eq!(clock.read(at(9000)), time(1, 80));

        clock.adjust(time(2, 60), false, at(9000));
        clock.adjust(time(1, 999), true, at(9000));
        clock.on_leader_changed(true, Some(Term(3)), at(9000));
        assert_eq!(clock.read(at(9005)), time(3, 65));
    }

    #[test]
    fn after_a_restart_the_clock_continues_at_the_newest_timestamp() {
        use crate::delivery::tests::folder::{command_at, folder_of, log_of, open};

        let folder = folder_of(&log_of(1, [10, 20, 30].map(command_at)), 0, 0);
        let store = open(&folder).store;
        let clock = LogClock::recover(&*store.reader(), &ApplyProgress::default(), LogIndex(3));
        assert_eq!(clock.unwrap().read(Instant::now()).ms, 30);
    }
}
