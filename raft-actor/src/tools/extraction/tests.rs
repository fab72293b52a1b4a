//! Which commands an extracted state contains, and when an extraction is refused.

use std::fs;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::*;
use crate::delivery::tests::folder::{Counter, command_at, folder_of, log_of};
use crate::ledger::time_of_day::ClockReading;
use crate::ledger::{Request, Versions};
use crate::{EntryContext, LogTimes, SimpleStateMachine};

const NOON_MS: u64 = 1_798_545_600_000;

fn clock(log_time_ms: u64, unix_time_ms: u64) -> ClockReading {
    ClockReading {
        log_time_ms,
        unix_time_ms,
    }
}

/// Returns the entry that sets the version of the state machine, and says that the log time 0 is at noon.
fn switch(machine: u32) -> Bytes {
    clock(0, NOON_MS).to_switch(Versions {
        library: 3,
        machine,
    })
}

/// Returns a log with a switch, and nine commands, of which the nth is at n seconds past noon.
fn log(machine: u32) -> Vec<Entry> {
    let commands = (1..10).map(|second| command_at(1000 * second));
    log_of(1, [switch(machine)].into_iter().chain(commands))
}

/// Returns how many commands the state contains.
fn extract(sources: &[&TempDir], before_ms: Option<u64>, counter: Counter) -> Result<u8, String> {
    let mut extraction = Extraction::new(sources[0].path());
    extraction
        .logs
        .extend(sources[1..].iter().map(|it| it.path().to_owned()));
    let time = |ms| SystemTime::UNIX_EPOCH + Duration::from_millis(NOON_MS + ms);
    extraction.before = before_ms.map(time).map(Before::Time);
    let target = tempfile::tempdir().unwrap();
    let file = target.path().join("state");
    extraction
        .write(counter, &file)
        .map_err(|error| error.to_string())?;
    Ok(fs::read(file).unwrap()[0])
}

#[test]
fn the_order_of_the_sources_does_not_change_the_state() {
    let short = folder_of(&log(0)[..4], 0, 0);
    let long = folder_of(&log(0), 0, 0);
    for sources in [[&short, &long], [&long, &short]] {
        for (before_ms, count) in [(None, 9), (Some(6000), 5), (Some(6001), 6)] {
            assert_eq!(extract(&sources, before_ms, Counter::default()), Ok(count));
        }
    }
}

#[test]
fn a_time_that_the_sources_do_not_locate_is_refused() {
    let old = folder_of(&log(0)[..3], 0, 0);
    let new = folder_of(&log(0), 7, 7);
    let why = extract(&[&old, &new], Some(4000), Counter::default()).unwrap_err();
    assert!(why.contains("between the entries 3 and 8"), "{why}");

    // The time of day passes 12:00:30 twice, but the second source has only the first crossing.
    let data = [
        switch(0),
        command_at(60_000),
        clock(61_000, NOON_MS).to_entry(),
        command_at(62_000),
        command_at(99_000),
    ];
    let log = log_of(1, data);
    let whole = folder_of(&log, 0, 0);
    let short = folder_of(&log[..2], 0, 0);
    let why = extract(&[&whole, &short], Some(30_000), Counter::default()).unwrap_err();
    assert!(why.contains("earlier again"), "{why}");
}

#[test]
fn a_program_that_is_too_old_extracts_nothing() {
    for covered in [0, 10] {
        let folder = folder_of(&log(1), covered, covered);
        let counts = [0, 1].map(|version| {
            let counter = Counter {
                version,
                ..Counter::default()
            };
            extract(&[&folder], None, counter).ok()
        });
        assert_eq!(counts, [None, Some(9)]);
    }
}

#[test]
fn a_program_that_lacks_a_variant_extracts_only_the_states_before_it() {
    #[derive(Deserialize, Serialize)]
    enum Command {
        Old,
    }

    #[derive(Default, Deserialize, Serialize)]
    struct OldProgram;

    impl SimpleStateMachine for OldProgram {
        type Command = Command;
        type Response = ();

        fn apply(&mut self, _: EntryContext, _: Command) {}
    }

    // The format for long strings marks a variant that its sender knows.
    let marked = |name: &[u8; 3]| {
        let command = Bytes::from([&b"\xdb\0\0\0\x03"[..], name].concat());
        let mut data = Vec::new();
        Request::Plain { command }.encode_into(0, &mut data);
        Bytes::from(data)
    };
    let log = log_of(
        1,
        [switch(0), marked(b"Old"), marked(b"New"), marked(b"Old")],
    );
    let folder = folder_of(&log, 0, 0);
    let target = tempfile::tempdir().unwrap();
    let file = target.path().join("state");

    let extraction = Extraction::new(folder.path());
    let error = extraction.write(OldProgram, &file).unwrap_err();
    assert!(error.to_string().contains("too old for the log"), "{error}");
    assert!(!file.exists());

    let earlier = extraction.before(Before::Index(LogIndex(3)));
    assert_eq!(earlier.write(OldProgram, &file).unwrap().last, log[1].id);
}

#[test]
fn a_state_machine_with_its_own_storage_is_not_touched() {
    let counter = Counter {
        persisted: Some(Bytes::new()),
        ..Counter::default()
    };
    let why = extract(&[&folder_of(&log(0), 0, 0)], None, counter).unwrap_err();
    assert!(why.contains("would overwrite that state"), "{why}");
}

#[test]
fn a_state_is_not_written_beside_an_old_wal() {
    let folder = folder_of(&log(0), 0, 0);
    let target = tempfile::tempdir().unwrap();
    fs::write(target.path().join("state-wal"), "").unwrap();
    let written =
        Extraction::new(folder.path()).write(Counter::default(), target.path().join("state"));
    assert!(written.unwrap_err().to_string().contains("state-wal"));
}

#[test]
fn a_failed_write_of_the_last_bytes_is_an_error() {
    let folder = folder_of(&log(0), 0, 0);
    let target = tempfile::tempdir().unwrap();
    let file = target.path().join("state");
    fs::write(&file, "").unwrap();
    let scratch = target.path().join("node");
    let read_only = File::open(file).unwrap();
    let filled = Extraction::new(folder.path()).fill(
        Counter::default(),
        &[folder.path()],
        &scratch,
        &read_only,
    );
    assert!(filled.unwrap_err().is::<std::io::Error>());
}

#[test]
fn tools_show_the_time_of_day_that_the_state_machine_has_seen() {
    // The third entry has a lower timestamp than the second, and the fourth corrects the clock.
    let data = [
        switch(0),
        command_at(50),
        command_at(40),
        clock(60, NOON_MS + 9000).to_entry(),
        command_at(70),
        command_at(80),
    ];
    let log = log_of(1, data);
    let mut times = LogTimes::default();
    assert!(log[..5].iter().all(|entry| times.push(entry)));
    let past_noon = [1, 2, 4, 5].map(|at| times.unix_time_ms(&log[at]).map(|ms| ms - NOON_MS));
    assert_eq!(past_noon, [Some(50), Some(50), Some(9010), None]);
}
