//! The time of day, and when the timer fires.

use super::*;

const NOON_MS: u64 = 1_798_545_600_000;

fn log_with_version(library: u32) -> TestLog {
    let mut log = TestLog::new();
    let machine = 0;
    log.append(EntryKind::Noop, Bytes::new(), empty_response());
    let switch = Versions { library, machine }.to_switch(log.time_ms);
    log.append(EntryKind::Command, switch, empty_response());
    log
}

impl TestLog {
    fn set_clock(&mut self, unix_time_ms: u64) {
        let reading = ClockReading {
            log_time_ms: self.time_ms,
            unix_time_ms,
        };
        self.append(EntryKind::Command, reading.to_entry(), empty_response());
    }

    /// Applies a command `ms` of log time later, and returns its time of day.
    fn time_after(&mut self, ms: u64) -> Option<u64> {
        self.time_ms += ms;
        self.apply(&plain_request(b"x"));
        self.ledger.unix_time_ms()
    }
}

#[test]
fn the_time_stands_still_for_a_small_correction_and_steps_back_for_a_large_one() {
    let mut log = log_with_version(3);
    assert_eq!(log.time_after(0), None);
    log.set_clock(NOON_MS);
    assert_eq!(log.time_after(5), Some(NOON_MS + 5));
    log.set_clock(NOON_MS + 5 - 10_000);
    assert_eq!(log.time_after(9_999), Some(NOON_MS + 5));
    assert_eq!(log.time_after(2), Some(NOON_MS + 6));
    for wrong_ms in [0, NOON_MS + 10 * 365 * 86_400_000] {
        log.set_clock(wrong_ms);
        assert_eq!(log.time_after(1), Some(wrong_ms + 1));
        log.set_clock(NOON_MS + 3_600_000);
        assert_eq!(log.time_after(1), Some(NOON_MS + 3_600_001));
    }
}

#[test]
fn a_correction_is_measured_at_the_later_of_the_two_log_times() {
    // The timestamp of the reading, how far the reading is behind the last command, and whether the time stands still.
    for (timestamp_ms, behind_ms, stands_still) in [
        (50_000, 11_000, true),
        (50_000, 11_001, false),
        (90_000, 11_000, true),
        (20_000, 41_000, true),
        (20_000, 41_001, false),
    ] {
        let mut log = log_with_version(3);
        log.set_time_ms(50_000).set_clock(NOON_MS);
        assert_eq!(log.time_after(0), Some(NOON_MS));
        log.set_time_ms(timestamp_ms).set_clock(NOON_MS - behind_ms);
        assert_eq!(
            log.time_after(0) == Some(NOON_MS),
            stands_still,
            "{timestamp_ms} {behind_ms}"
        );
    }
}

#[test]
fn a_reading_beyond_the_highest_time_is_ignored() {
    let mut log = log_with_version(3);
    log.set_clock(NOON_MS);
    log.set_clock(MAX_TIME_MS + 1);
    assert_eq!(log.time_after(1), Some(NOON_MS + 1));
}

#[test]
fn a_compacted_and_restored_ledger_knows_the_time_of_each_remaining_entry() {
    let mut log = log_with_version(3);
    let mut seen = Vec::new();
    for clock_ms in [NOON_MS, NOON_MS - 700, 5, NOON_MS + 9_000] {
        log.set_clock(clock_ms);
        for _ in 0..3 {
            let unix_time_ms = log.time_after(400);
            seen.push((log.ledger.last_applied().index, log.time_ms, unix_time_ms));
        }
    }
    for start in 0..seen.len() {
        log.ledger.forget_before(seen[start].0);
        let restored = Ledger::decode(&log.ledger.encode()).unwrap();
        assert_eq!(restored.clock_offsets.len(), 4 - start / 3);
        for (index, log_time_ms, expected) in &seen[start..] {
            assert_eq!(restored.unix_time_at(*index, *log_time_ms), *expected);
        }
    }
}

#[test]
fn before_version_3_a_clock_entry_is_a_malformed_entry() {
    let mut log = log_with_version(2);
    let before = log.ledger.digest();
    log.set_clock(NOON_MS);
    let head = HashedEntry::from_entry(log.entries.last().unwrap());
    let malformed = digest::next_digest(before, &head, OutcomeTag::Malformed, &[]);
    assert_eq!(log.ledger.digest(), malformed);
    assert_eq!(log.time_after(1), None);
}

#[test]
fn a_switch_to_version_3_sets_the_time() {
    let mut log = log_with_version(2);
    let library = 3;
    let machine = 0;
    let reading = ClockReading {
        log_time_ms: 1500,
        unix_time_ms: NOON_MS,
    };
    let switch = reading.to_switch(Versions { library, machine });
    log.append(EntryKind::Command, switch, empty_response());
    assert_eq!(log.ledger.unix_time_ms(), Some(NOON_MS));
}

#[test]
fn the_timer_fires_exactly_at_its_deadline() {
    let mut log = log_with_version(3);
    let deadline_ms = log.time_ms + 100;
    let is_due = [99, 1].map(|ms| {
        log.time_after(ms);
        log.ledger.is_timer_due(deadline_ms)
    });
    assert_eq!(is_due, [false, true]);
}

/// Lets the timer fail seven times, and returns the pauses.
fn pauses_of_a_failing_timer(log: &mut TestLog) -> [u64; 7] {
    [(); 7].map(|()| {
        log.time_after(log.ledger.timer_due_ms(7).saturating_sub(log.time_ms));
        let index = log.ledger.last_applied().index;
        log.ledger.record_timer(index, 7, Some(7), true);
        log.ledger = Ledger::decode(&log.ledger.encode()).unwrap();
        log.ledger.timer_due_ms(7) - log.time_ms
    })
}

#[test]
fn a_failing_timer_backs_off_from_version_3_on() {
    assert_eq!(
        pauses_of_a_failing_timer(&mut log_with_version(2)),
        [1000; 7]
    );
    let mut log = log_with_version(3);
    let pauses = [2, 4, 8, 16, 30, 30, 30].map(|seconds| seconds * 1000);
    assert_eq!(pauses_of_a_failing_timer(&mut log), pauses);
    // A command that removes only the oldest of the due deadlines does not end the pause.
    log.ledger.track_deadline(Some(8));
    assert_eq!(log.ledger.timer_due_ms(8), log.time_ms + 30_000);
    log.ledger.track_deadline(Some(log.time_ms + 5));
    assert_eq!(log.ledger.timer_due_ms(log.time_ms + 5), log.time_ms + 5);
    assert_eq!(pauses_of_a_failing_timer(&mut log), pauses);
    let index = log.ledger.last_applied().index;
    log.ledger.record_timer(index, 7, Some(7), false);
    assert_eq!(log.ledger.timer_due_ms(7), log.time_ms + 1000);
}
