//! Tests that decoding refuses an invalid or corrupted ledger (the record of sessions and proposal outcomes).

use proptest::prelude::*;

use super::*;
use crate::ledger::encode::CorruptLedger;

/// A function that modifies a ledger of proposal outcomes so that decoding must refuse it.
type CorruptLedgerFn = fn(&mut Ledger);

/// Decodes the bytes. If this succeeds, encoding the ledger must return the same bytes.
fn check_round_trip(bytes: &[u8]) -> Result<(), CorruptLedger> {
    let ledger = Ledger::decode(bytes)?;
    assert!(ledger.encode() == bytes);
    Ok(())
}

#[test]
fn truncated_input_and_trailing_bytes_are_refused() {
    let bytes = encoding::log_with_all_outcomes().ledger.encode();
    for cut in 0..bytes.len() {
        let short = Ledger::decode(&bytes[..cut]);
        assert!(matches!(short, Err(CorruptLedger::Truncated(_))), "{cut}");
    }
    let long = Ledger::decode(&[&bytes[..], b"more"].concat());
    assert_eq!(long.unwrap_err(), CorruptLedger::TrailingBytes(4));
}

#[test]
fn the_error_for_a_newer_format_includes_its_number() {
    let mut bytes = Ledger::new().encode();
    bytes[0] = 3;
    let newer = Ledger::decode(&bytes).unwrap_err();
    assert_eq!(
        newer.to_string(),
        "the bookkeeping of the snapshot has format 3, but this program supports only formats up to 2"
    );
}

/// At a log time of `u64::MAX`, a new session would already be expired, and the ledger could no longer be decoded.
#[test]
fn impossible_log_times_are_refused() {
    let open = Request::OpenSession { timeout_ms: 1 };
    let mut ledger = Ledger::new();
    let mut settled = |time_ms| {
        let index = ledger.last_applied().index.next();
        let data = encode_envelope(&open, time_ms);
        let entry = Entry::new(Term(1), index, EntryKind::Command, data);
        let ApplyStep::ReportOutcome(settlement) = ledger.begin_entry(&entry).unwrap() else {
            panic!("it runs nothing");
        };
        assert_eq!(Ledger::decode(&ledger.encode()).unwrap(), ledger);
        settlement
    };
    let opened = |settlement| matches!(settlement, EntryOutcome::SessionOpened { .. });
    assert!(opened(settled(MAX_TIME_MS)));
    for time_ms in [MAX_TIME_MS + 1, u64::MAX] {
        assert_eq!(settled(time_ms), EntryOutcome::Malformed);
    }
    ledger.log_time_ms = MAX_TIME_MS + 1;
    let refused = CorruptLedger::Impossible("an impossible log time");
    assert_eq!(Ledger::decode(&ledger.encode()).unwrap_err(), refused);
}

/// Overwrites each position of a valid encoding with very large and with small numbers.
#[test]
fn huge_counts_are_refused() {
    let bytes = encoding::log_with_all_outcomes().ledger.encode();
    let mut refused = 0;
    for at in 0..bytes.len() - 8 {
        for claim in [u64::MAX, u64::MAX / 2, 1 << 40, 65_537, 0] {
            let mut bytes = bytes.clone();
            bytes[at..at + 8].copy_from_slice(&claim.to_be_bytes());
            refused += u32::from(check_round_trip(&bytes).is_err());
        }
    }
    assert!(refused > 100, "{refused}");
}

#[test]
fn ledgers_that_violate_invariants_are_refused() {
    let bytes = encoding::log_with_all_outcomes().ledger.encode();
    let good = Ledger::decode(&bytes).unwrap();
    let wrong: [(&str, CorruptLedgerFn); 8] = [
        ("a session that has expired", |l| l.log_time_ms = 1 << 40),
        ("a session out of order", |l| {
            l.last_applied = log_id(1);
            l.suppressed_indexes.ranges.clear();
        }),
        ("an outcome of a later entry", |l| {
            l.last_applied = log_id(4);
            l.suppressed_indexes.ranges.clear();
        }),
        ("an impossible log position", |l| {
            l.last_applied.term = Term(u64::MAX)
        }),
        ("an index out of order", |l| {
            l.suppressed_indexes
                .ranges
                .push_back((LogIndex(9), LogIndex(8)));
        }),
        ("an index out of order", |l| {
            let (_, last) = *l.suppressed_indexes.ranges.back().unwrap();
            l.suppressed_indexes
                .ranges
                .push_back((last.next(), last.next()));
        }),
        ("an index out of order", |l| {
            l.suppressed_indexes.first_tracked = LogIndex(100);
        }),
        ("a session's window", |l| {
            l.sessions.insert(SessionId(9), 5000, 1000, {
                let mut window = window::OutcomeWindow::new();
                window.outcomes.push_back(None);
                window
            });
        }),
    ];

    for (what, corrupt) in wrong {
        let mut corrupted = good.clone();
        corrupt(&mut corrupted);
        let refused = Ledger::decode(&corrupted.encode());
        assert_eq!(refused.unwrap_err(), CorruptLedger::Impossible(what));
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn random_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        let _ = check_round_trip(&bytes);
        let _ = check_round_trip(&[&[1], &bytes[..]].concat());
        let data = Bytes::from(bytes);
        if let Ok((time_ms, request)) = Request::decode(&data) {
            prop_assert_eq!(encode_envelope(&request, time_ms), data);
        }
    }

    #[test]
    fn damaged_ledgers_never_panic(
        corruptions in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let mut bytes = VALID_ENCODING.with(Clone::clone);
        for (at, byte) in corruptions {
            let at = at.index(bytes.len());
            bytes[at] = byte;
        }
        let _ = check_round_trip(&bytes);
    }
}

thread_local! {
    static VALID_ENCODING: Vec<u8> = encoding::log_with_all_outcomes().ledger.encode();
}
