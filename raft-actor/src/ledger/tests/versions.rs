//! Tests how a version switch (the log entry that upgrades the cluster) changes the ledger of proposal outcomes and its
//! encoding.

use super::*;

fn versions(library: u32, machine: u32) -> Versions {
    Versions { library, machine }
}

fn append_version_switch(log: &mut TestLog, to: Versions) {
    let data = to.to_switch(log.time_ms);
    assert_eq!(log.append(EntryKind::Command, data, empty_response()), None);
}

#[test]
fn a_version_applies_after_its_switch_and_never_decreases() {
    let mut log = TestLog::new();
    assert_eq!(log.ledger.versions(), versions(0, 0));
    for (to, current) in [
        (versions(1, 0), versions(1, 0)),
        (versions(1, 3), versions(1, 3)),
        // Two leaders may each have appended a version switch, so the log can contain more than one.
        (versions(0, 2), versions(1, 3)),
        (versions(2, 1), versions(2, 3)),
    ] {
        append_version_switch(&mut log, to);
        assert_eq!(log.ledger.versions(), current);
        let decoded = Ledger::decode(&log.ledger.encode()).unwrap();
        assert_eq!(decoded.versions(), current);
        assert_eq!(decoded, log.ledger);
    }
}

#[test]
fn a_version_switch_advances_the_log_time() {
    let mut log = TestLog::new();
    let session = log.open_session(1000);
    log.set_time_ms(5000);
    append_version_switch(&mut log, versions(1, 0));
    assert_eq!(
        (log.ledger.log_time_ms(), log.ledger.session_count()),
        (5000, 0)
    );
    let expired = log.apply(&session_request(session, 1, 1));
    assert_eq!(expired, EntryOutcome::SessionExpired);
}

/// The library's first release supports only ledger format 1. It refuses other formats with an error that names the
/// format.
#[test]
fn format_1_is_used_until_the_first_version_switch() {
    let mut log = TestLog::new();
    log.open_session(1000);
    let before = log.ledger.encode();
    assert_eq!(before[0], 1);
    append_version_switch(&mut log, versions(1, 7));
    let after = log.ledger.encode();
    assert_eq!(after[..9], [2, 0, 0, 0, 1, 0, 0, 0, 7]);
    assert_eq!(after.len(), before.len() + 8);
    // Each ledger has exactly one encoding, so format 2 is invalid for a cluster that has never switched versions.
    let none = [&[2][..], &[0; 8], &before[1..]].concat();
    assert!(Ledger::decode(&none).is_err());
}

#[test]
fn the_encoding_of_a_version_switch_does_not_change() {
    let data = versions(1, 0x0203).to_switch(0x0102);
    let expected = [6, 0, 0, 0, 0, 0, 0, 1, 2, 0, 0, 0, 1, 0, 0, 2, 3];
    assert_eq!(data[..], expected);
    assert!(Request::decode(&data).is_err());
    let entry = |kind, data| Entry::new(Term(1), LogIndex(1), kind, data);
    let found = |entry| Versions::from_switch_entry(&entry);
    let longer = Bytes::from([&data[..], b"of a later version"].concat());
    for data in [&data, &longer] {
        let switch = entry(EntryKind::Command, data.clone());
        assert_eq!(found(switch), Some((0x0102, versions(1, 0x0203))));
    }
    assert_eq!(found(entry(EntryKind::Command, data.slice(..16))), None);
    assert_eq!(found(entry(EntryKind::Birth, data)), None);
}

/// Nodes that disagree on whether the cluster has switched versions have different digests, even if they apply no
/// further commands.
#[test]
fn a_version_switch_changes_the_digest() {
    let mut switched = TestLog::new();
    let mut not = TestLog::new();
    append_version_switch(&mut switched, versions(1, 0));
    not.append(
        EntryKind::Command,
        Bytes::from_static(b"?"),
        empty_response(),
    );
    assert_ne!(switched.ledger.digest(), not.ledger.digest());
}

#[test]
fn a_refusal_adds_two_bytes_to_the_encoding() {
    let mut log = TestLog::new();
    append_version_switch(&mut log, versions(2, 0));
    let before = log.ledger.encode().len();
    for index in 2..1002 {
        log.apply(&plain_request(b"command"));
        if index % 2 == 0 {
            log.ledger.record_refusal(LogIndex(index));
        }
    }
    let encoded = log.ledger.encode();
    assert_eq!(encoded.len(), before + 2 * 500 + 1);
    assert_eq!(Ledger::decode(&encoded).unwrap(), log.ledger);
}

#[test]
fn refusals_and_timers_are_encoded_from_version_2_on() {
    let mut log = TestLog::new();
    let append = |log: &mut TestLog, is_refused| {
        log.apply(&plain_request(b"command"));
        let index = log.ledger.last_applied().index;
        if is_refused {
            log.ledger.record_refusal(index);
        }
        index
    };
    let early = append(&mut log, true);
    let decoded = Ledger::decode(&log.ledger.encode()).unwrap();
    assert_eq!(decoded.is_refused(early), None);
    assert_eq!(decoded.is_refused(early.next()), Some(false));

    append_version_switch(&mut log, versions(2, 0));
    let session = log.open_session(1000);
    let refused = append(&mut log, true);
    let applied = append(&mut log, false);
    log.ledger.record_timer(applied, 900, Some(900), false);
    let encoded = log.ledger.encode();
    let decoded = Ledger::decode(&encoded).unwrap();
    assert_eq!(decoded, log.ledger);
    let refusals = [early, refused, applied].map(|index| decoded.is_refused(index));
    assert_eq!(refusals, [None, Some(true), Some(false)]);
    assert!(decoded.has_timer_fired(applied) && !decoded.has_timer_fired(refused));
    assert_eq!(decoded.timer_due_ms(900), 2000);
    assert_eq!(decoded.session_count(), 1);
    assert_eq!(
        decoded.lookup(proposal_id(session, 1)),
        Lookup::NoOutcomeYet
    );
    for len in 0..encoded.len() {
        assert!(Ledger::decode(&encoded[..len]).is_err());
    }

    // With the rules of version 1, the records are a valid session.
    let mut older = encoded;
    older[4] = 1;
    assert_eq!(Ledger::decode(&older).unwrap().session_count(), 2);
}

#[test]
fn the_log_time_of_an_entry_is_known_even_if_its_timestamp_is_lower() {
    let mut log = TestLog::new();
    let mut entries = Vec::new();
    for timestamp_ms in [50, 40, 45, 50, 70, 60, 65, 80] {
        let data = versions(2, 0).to_switch(timestamp_ms);
        log.append(EntryKind::Command, data, empty_response());
        entries.push((log.ledger.last_applied().index, timestamp_ms));
    }
    let expected = [50, 50, 50, 50, 70, 70, 70, 80];
    for first in 0..entries.len() {
        log.ledger.forget_before(entries[first].0);
        let decoded = Ledger::decode(&log.ledger.encode()).unwrap();
        let time = |&(index, ms): &(LogIndex, u64)| decoded.log_time_at(index, ms);
        let times: Vec<_> = entries[first..].iter().map(time).collect();
        assert_eq!(times, expected[first..]);
    }
}
