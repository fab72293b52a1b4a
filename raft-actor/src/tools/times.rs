//! The time of day of stored entries: parsing it, showing it, and finding the entry for a time.

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::path::Path;
use std::time::{Duration, SystemTime};

use bytes::{Buf as _, Bytes};
use jiff::Timestamp;
use raft_core::{Entry, EntryKind, LogIndex};
use raft_storage::SnapshotSource;
use raft_storage::offline::LogSource;

use crate::subscriptions::LogEntryData;
use crate::{Fatal, LogTimes};

/// The forms of a time besides RFC 3339, which allows no space before the offset.
const TIME_FORMATS: [&str; 6] = [
    "%F %R %:::z",
    "%F %R %z",
    "%F %T%.f %:::z",
    "%F %T%.f %z",
    "%FT%R %:::z",
    "%FT%T%.f %:::z",
];

/// The first entry that is left out of an earlier state. It can be parsed from an index, or from a time with its zone,
/// such as `2026-12-28 14:05 +01:00`.
///
/// Needs the feature `cli`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Before {
    /// The entry with this index.
    Index(LogIndex),
    /// The first entry at or after this time.
    Time(SystemTime),
}

impl std::str::FromStr for Before {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_before(text)
    }
}

/// Parses an index, also with commas between the thousands, as the dashboard prints it.
///
/// # Errors
/// The text is not such a number.
pub fn parse_index(text: &str) -> Result<u64, std::num::ParseIntError> {
    let text = text.trim();
    let has_valid_groups =
        text.split(',').skip(1).all(|group| group.len() == 3) && !text.starts_with(',');
    if has_valid_groups {
        text.replace(',', "").parse()
    } else {
        text.parse()
    }
}

fn parse_before(text: &str) -> Result<Before, String> {
    if let Ok(index) = parse_index(text) {
        return Ok(Before::Index(LogIndex(index)));
    }

    if let Some(timestamp) = parse_time(&text.trim().to_ascii_uppercase())
        && let Ok(ms) = u64::try_from(timestamp.as_millisecond())
    {
        let time = SystemTime::UNIX_EPOCH + Duration::from_millis(ms);
        return Ok(Before::Time(time));
    }

    Err(
        "expected an index, or a date and a time with a zone, such as \"2026-12-28 14:05 +01:00\", \
         \"2026-12-28 13:05 UTC\" or 2026-12-28T13:05:30Z"
            .to_owned(),
    )
}

fn parse_time(text: &str) -> Option<Timestamp> {
    // jiff parses offsets, but no abbreviations.
    let text = match text.strip_suffix("UTC") {
        Some(time) => format!("{time}+00"),
        None => text.to_owned(),
    };
    let parse_as = |format| Timestamp::strptime(format, &text).ok();
    text.parse()
        .ok()
        .or_else(|| TIME_FORMATS.into_iter().find_map(parse_as))
}

/// Formats a time in UTC, in a form that `--before` accepts.
#[must_use]
pub fn format(unix_time_ms: u64) -> String {
    match Timestamp::from_millisecond(unix_time_ms.cast_signed()) {
        Ok(time) => format!("{time:.3}"),
        Err(_) => unix_time_ms.to_string(),
    }
}

/// Computes the times of a log. Entries that follow damage have none.
#[must_use]
pub fn read(source: &LogSource) -> LogTimes {
    let mut times = source
        .snapshot()
        .and_then(|snapshot| LogTimes::from_snapshot(&mut ChunkReader::new(snapshot)).ok())
        .unwrap_or_default();

    // The caller reads the entries again, and reports the error then.
    let _ = source.entries(times.next_index(), |entry| times.push(&entry));
    times
}

/// The result of [`find`].
#[derive(Debug)]
pub struct Found {
    /// The first entry that is left out.
    pub index: LogIndex,
    /// For a time: the first command from that entry on, with its time of day.
    pub command: Option<(Entry, u64)>,
}

/// An entry at which the log reaches a time.
#[derive(Debug, Default)]
struct Crossing {
    /// Whether the previous entry of some source is known to be earlier than that time.
    is_preceded: bool,
    /// The first command from this entry on, with its time.
    command: Option<(Entry, u64)>,
}

/// Returns the index that `before` means in the logs of `sources`. Backup files are unpacked next to `target`.
///
/// # Errors
/// A source cannot be read, or the sources do not show where the time is.
pub fn find(sources: &[&Path], target: &Path, before: Before) -> Result<Found, Fatal> {
    let wanted_ms = match before {
        Before::Index(index) => {
            return Ok(Found {
                index,
                command: None,
            });
        }
        Before::Time(time) => time.duration_since(SystemTime::UNIX_EPOCH)?.as_millis() as u64,
    };

    let mut crossings = BTreeMap::<LogIndex, Crossing>::new();
    let mut last_earlier = None;
    for path in sources {
        let source = LogSource::open(path, Some(target))?;
        let times = read(&source);
        let mut is_preceded = false;
        let mut current = None;

        source.entries(LogIndex::ZERO, |entry| {
            match times.unix_time_ms(&entry) {
                None => {}
                Some(ms) if ms < wanted_ms => {
                    last_earlier = last_earlier.max(Some((entry.id.index, ms)));
                    is_preceded = true;
                    current = None;
                }
                Some(ms) => {
                    let index = *current.get_or_insert(entry.id.index);
                    let crossing = crossings.entry(index).or_default();
                    crossing.is_preceded |= is_preceded;
                    if crossing.command.is_none() && command_of(&entry).is_some() {
                        crossing.command = Some((entry, ms));
                    }
                }
            }
            true
        })?;
    }

    let (index, Crossing { command, .. }) = choose(crossings, last_earlier, &format(wanted_ms))?;
    Ok(Found { index, command })
}

pub(crate) fn command_of(entry: &Entry) -> Option<Bytes> {
    match (entry.kind, LogEntryData::decode(&entry.data)?) {
        (EntryKind::Command, (_, LogEntryData::Command { command, .. })) => Some(command),
        _ => None,
    }
}

/// `last_earlier` is the index and the time of the last entry that is earlier than the time `wanted`.
fn choose(
    mut crossings: BTreeMap<LogIndex, Crossing>,
    last_earlier: Option<(LogIndex, u64)>,
    wanted: &str,
) -> Result<(LogIndex, Crossing), String> {
    let Some((last, last_ms)) = last_earlier else {
        return Err(format!(
            "no source has an entry from before {wanted}. Check the zone, use an older backup, or pass an index to \
             --before: entries from before library version 3 have no time of day"
        ));
    };

    let mut later = crossings.split_off(&last);
    if let Some((index, _)) = crossings.first_key_value() {
        return Err(format!(
            "the log reaches {wanted} at entry {index}, but is earlier again at entry {last}, because a leader's clock \
             was wrong. Pass an index to --before"
        ));
    }

    match later.pop_first() {
        Some((index, crossing)) if !crossing.is_preceded && index != last.next() => Err(format!(
            "the log reaches {wanted} between the entries {last} and {index}, whose times no source has. Add folders or \
             backups to --log, or pass an index to --before"
        )),
        Some(found) => Ok(found),
        None => Err(format!(
            "no source has an entry from {wanted} or later: the last entry is from {}. Check the zone, or add a newer \
             folder to --log",
            format(last_ms)
        )),
    }
}

/// Reads the content of a snapshot. The storage checks each chunk.
pub struct ChunkReader<'s> {
    snapshot: &'s dyn SnapshotSource,
    unread: std::ops::Range<u64>,
    chunk: Bytes,
}

impl<'s> ChunkReader<'s> {
    /// Starts at the beginning of `snapshot`.
    pub fn new(snapshot: &'s dyn SnapshotSource) -> Self {
        Self {
            snapshot,
            unread: 0..snapshot.info().chunks(),
            chunk: Bytes::new(),
        }
    }
}

impl Read for ChunkReader<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.chunk.is_empty()
            && let Some(number) = self.unread.next()
        {
            self.chunk = self.snapshot.read_chunk(number).map_err(io::Error::other)?;
        }
        (&mut self.chunk).reader().read(buffer)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_needs_a_zone() {
        let expected = Before::Time(SystemTime::UNIX_EPOCH + Duration::from_secs(1_798_463_100));
        for text in [
            "2026-12-28 14:05 +01:00",
            "2026-12-28 14:05:00 +0100",
            "2026-12-28 08:05 -05",
            "2026-12-28 14:05 +0100",
            "2026-12-28 14:05:00.000 +01:00",
            "2026-12-28 14:05:00+01:00",
            "2026-12-28 13:05z",
            "2026-12-28 13:05 UTC",
            "2026-12-28 13:05 utc",
            "2026-12-28T13:05:00 UTC",
            "2026-12-28T14:05 +01:00",
            "2026-12-28  8:05 -05",
            "2026-12-28T13:05:00.000Z",
        ] {
            assert_eq!(parse_before(text), Ok(expected), "{text}");
        }

        assert_eq!(format(1_798_463_100_000), "2026-12-28T13:05:00.000Z");
        assert_eq!(parse_before("12"), Ok(Before::Index(LogIndex(12))));
        assert_eq!(parse_before("20,313"), Ok(Before::Index(LogIndex(20_313))));

        for text in [
            "2026-12-28 14:05",
            "2026-12-28 14:05 CET",
            "2026-12-28 14:05 UTC+01",
            "2026-12-28 14:05 UTC01",
            "14:05 +01:00",
            "2026-12-28",
            "2026-12-28 1:05 pm UTC",
            "14,05",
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
            choose(crossings, Some((LogIndex(last), 0)), "noon").map(|(index, _)| index.0)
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
