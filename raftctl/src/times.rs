//! The time of day of entries: computing it, showing it, and finding the entry for a time.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::bail;
use jiff::Timestamp;
use raft_actor::LogTimes;
use raft_core::{Entry, LogIndex};
use raft_storage::offline::LogSource;

use crate::entries;
use crate::extract::ChunkReader;

/// The first entry that a restore leaves out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Before {
    Index(LogIndex),
    /// The first entry at or after this time, in milliseconds since 1970.
    Time(u64),
}

pub(crate) fn parse_before(text: &str) -> Result<Before, String> {
    if let Ok(index) = text.parse() {
        return Ok(Before::Index(LogIndex(index)));
    }
    let joined = text
        .trim()
        .replace(" UTC", "Z")
        .replace(" Z", "Z")
        .replace(" +", "+")
        .replace(" -", "-");
    let time = joined.parse::<Timestamp>().ok();
    let time = time.and_then(|time| u64::try_from(time.as_millisecond()).ok());
    time.map(Before::Time).ok_or_else(|| {
        "expected an index, or a date and a time with a zone, such as \"2026-12-28 14:05 +01:00\" or \
         2026-12-28T13:05:30Z"
            .to_owned()
    })
}

/// Formats a time in UTC, in a form that `--before` accepts.
pub(crate) fn format(unix_time_ms: u64) -> String {
    Timestamp::from_millisecond(unix_time_ms.cast_signed())
        .map_or_else(|_| unix_time_ms.to_string(), |time| format!("{time:.3}"))
}

/// Computes the times of a log. Entries that follow damage have none.
pub(crate) fn read(source: &LogSource) -> LogTimes {
    let restored = source
        .snapshot()
        .map(|it| LogTimes::from_snapshot(&mut ChunkReader::new(it)));
    let mut times = restored.and_then(Result::ok).unwrap_or_default();
    // The caller reads the entries again, and reports the error then.
    let _ = source.entries(times.next_index(), |entry| times.push(&entry));
    times
}

/// An entry at which the log reaches a time.
#[derive(Debug, Default)]
pub(crate) struct Crossing {
    /// Whether the previous entry of some source is known to be earlier than that time.
    is_preceded: bool,
    /// The first command from this entry on, with its time.
    pub(crate) command: Option<(Entry, u64)>,
}

/// Finds the first entry at or after the time `wanted_ms`. Backup files are unpacked next to `target`.
pub(crate) fn find(
    sources: &[&Path],
    target: &Path,
    wanted_ms: u64,
) -> anyhow::Result<(LogIndex, Crossing)> {
    let (mut crossings, mut last_earlier) = (BTreeMap::<LogIndex, Crossing>::new(), None);
    for path in sources {
        let source = LogSource::open(path, Some(target))?;
        let (times, mut is_preceded, mut current) = (read(&source), false, None);
        source.entries(LogIndex::ZERO, |entry| {
            match times.unix_time_ms(&entry) {
                None => {}
                Some(ms) if ms < wanted_ms => {
                    last_earlier = last_earlier.max(Some((entry.id.index, ms)));
                    (is_preceded, current) = (true, None);
                }
                Some(ms) => {
                    let crossing = crossings
                        .entry(*current.get_or_insert(entry.id.index))
                        .or_default();
                    crossing.is_preceded |= is_preceded;
                    if crossing.command.is_none() && entries::command(&entry).is_some() {
                        crossing.command = Some((entry, ms));
                    }
                }
            }
            true
        })?;
    }
    choose(crossings, last_earlier, &format(wanted_ms))
}

/// `last_earlier` is the index and the time of the last entry that is earlier than the time `wanted`.
fn choose(
    mut crossings: BTreeMap<LogIndex, Crossing>,
    last_earlier: Option<(LogIndex, u64)>,
    wanted: &str,
) -> anyhow::Result<(LogIndex, Crossing)> {
    let Some((last, last_ms)) = last_earlier else {
        bail!(
            "no source has an entry from before {wanted}. Check the zone, use an older backup, or pass an index to \
             --before: entries from before library version 3 have no time of day"
        );
    };
    let mut later = crossings.split_off(&last);
    if let Some((index, _)) = crossings.first_key_value() {
        bail!(
            "the log reaches {wanted} at entry {index}, but is earlier again at entry {last}, because a leader's clock \
             was wrong. Pass an index to --before"
        );
    }
    match later.pop_first() {
        Some((index, crossing)) if !crossing.is_preceded && index != last.next() => bail!(
            "the log reaches {wanted} between the entries {last} and {index}, whose times no source has. Add folders or \
             backups to --log, or pass an index to --before"
        ),
        Some(found) => Ok(found),
        None => bail!(
            "no source has an entry from {wanted} or later: the last entry is from {}. Check the zone, or add a newer \
             folder to --log",
            format(last_ms)
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_a_zone() {
        let expected = Before::Time(1_798_463_100_000);
        for text in [
            "2026-12-28 14:05 +01:00",
            "2026-12-28 14:05:00 +0100",
            "2026-12-28 08:05 -05",
            "2026-12-28 13:05 UTC",
            "2026-12-28T13:05:00.000Z",
        ] {
            assert_eq!(parse_before(text), Ok(expected), "{text}");
        }
        assert_eq!(format(1_798_463_100_000), "2026-12-28T13:05:00.000Z");
        assert_eq!(parse_before("12"), Ok(Before::Index(LogIndex(12))));
        for text in [
            "2026-12-28 14:05",
            "14:05 +01:00",
            "2026-12-28",
            "1960-01-01 00:00Z",
        ] {
            assert!(parse_before(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_time_that_the_log_passes_twice_is_rejected() {
        let crossings = || {
            let crossing = |index| {
                (
                    LogIndex(index),
                    Crossing {
                        is_preceded: true,
                        command: None,
                    },
                )
            };
            BTreeMap::from([5, 20].map(crossing))
        };
        let error = choose(crossings(), Some((LogIndex(19), 0)), "noon").unwrap_err();
        assert!(
            error
                .to_string()
                .contains("at entry 5, but is earlier again at entry 19"),
            "{error}"
        );
        assert_eq!(
            choose(crossings(), Some((LogIndex(4), 0)), "noon")
                .unwrap()
                .0,
            LogIndex(5)
        );
    }

    #[test]
    fn a_time_in_a_gap_between_the_sources_is_rejected() {
        let choose = |last| {
            let crossings = BTreeMap::from([(LogIndex(9), Crossing::default())]);
            choose(crossings, Some((LogIndex(last), 0)), "noon").map(|it| it.0.0)
        };
        assert_eq!(choose(8).unwrap(), 9);
        assert!(
            choose(7)
                .unwrap_err()
                .to_string()
                .contains("between the entries 7 and 9")
        );
        assert!(
            choose(12)
                .unwrap_err()
                .to_string()
                .contains("earlier again")
        );
    }
}
