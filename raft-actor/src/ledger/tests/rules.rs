//! Tests each rule of the ledger (the record of sessions and proposal outcomes) with an example.

use std::sync::Arc;

use super::*;

fn suppressed_indexes(log: &TestLog) -> Vec<u64> {
    let known = log.ledger.suppressed_indexes.first_tracked.0..=log.ledger.last_applied().index.0;
    known
        .filter(|index| log.ledger.is_suppressed(LogIndex(*index)))
        .collect()
}

#[test]
fn a_duplicate_gets_the_outcome_of_the_original() {
    let mut log = TestLog::new();
    let s = log.open_session(5000);
    assert_eq!(log.apply(&session_request(s, 1, 1)), applied_outcome(2));
    assert_eq!(log.apply(&session_request(s, 1, 1)), applied_outcome(2));
    assert_eq!(log.apply(&session_request(s, 2, 1)), applied_outcome(4));
    log.term = 4;
    assert_eq!(log.apply(&session_request(s, 1, 1)), applied_outcome(2));
    assert_eq!(log.applied_indexes, [2, 4]);
    assert_eq!(
        log.ledger.lookup(proposal_id(s, 1)),
        Lookup::Found(applied_outcome(2))
    );
    assert_eq!(suppressed_indexes(&log), [3, 5]);
}

#[test]
fn sequence_numbers_can_arrive_in_any_order() {
    let mut log = TestLog::new();
    let s = log.open_session(5000);
    for (index, sequence) in [(2, 5), (3, 1), (4, 4), (5, 2), (6, 3)] {
        assert_eq!(
            log.apply(&session_request(s, sequence, 1)),
            applied_outcome(index)
        );
    }
    assert_eq!(log.applied_indexes, [2, 3, 4, 5, 6]);
}

#[test]
fn a_command_without_an_id_is_applied_each_time() {
    let mut log = TestLog::new();
    let plain = plain_request(b"again");
    assert_eq!(log.apply(&plain), applied_outcome(1));
    assert_eq!(log.apply(&plain), applied_outcome(2));
    assert_eq!(suppressed_indexes(&log), [0_u64; 0]);
}

#[test]
fn refusals_and_empty_responses_are_recorded_as_outcomes() {
    let mut log = TestLog::new();
    let s = log.open_session(5000);
    let refusal = Err(Arc::from("no such account"));
    for (sequence, answer) in [(1, refusal), (2, empty_response()), (3, Err(Arc::from("")))] {
        let first = log.apply_with_response(&session_request(s, sequence, 1), answer.clone());
        let at = log_id(1 + sequence);
        assert_eq!(
            first,
            EntryOutcome::Applied {
                applied_at: at,
                response: answer
            }
        );
        assert_eq!(
            log.ledger.lookup(proposal_id(s, sequence)),
            Lookup::Found(first)
        );
    }
}

#[test]
fn cancelled_commands_are_never_applied_and_applied_ones_never_cancelled() {
    let mut log = TestLog::new();
    let s = log.open_session(5000);
    let cancelled = EntryOutcome::Cancelled {
        cancelled_at: log_id(2),
    };
    assert_eq!(log.apply(&cancel_request(s, 1, 1)), cancelled);
    assert_eq!(log.apply(&session_request(s, 1, 1)), cancelled);
    assert_eq!(log.apply(&cancel_request(s, 1, 1)), cancelled);
    assert_eq!(log.apply(&session_request(s, 2, 1)), applied_outcome(5));
    assert_eq!(log.apply(&cancel_request(s, 2, 1)), applied_outcome(5));
    assert_eq!(log.apply(&session_request(s, 2, 1)), applied_outcome(5));
    assert_eq!(log.applied_indexes, [5]);
    // A cancellation is not a command, so its log entry is not listed among the suppressed (skipped) commands.
    assert_eq!(suppressed_indexes(&log), [3, 7]);
    assert_eq!(
        log.ledger.lookup(proposal_id(s, 1)),
        Lookup::Found(cancelled)
    );
}

#[test]
fn confirmed_outcomes_are_forgotten_and_the_window_never_moves_back() {
    let mut log = TestLog::new();
    let s = log.open_session(5000);
    for sequence in 1..=3 {
        log.apply(&session_request(s, sequence, 1));
    }
    assert_eq!(log.apply(&session_request(s, 4, 3)), applied_outcome(5));

    for lowest_pending in [0, 1, 3] {
        assert_eq!(
            log.apply(&session_request(s, 2, lowest_pending)),
            EntryOutcome::AlreadyAcknowledged
        );
        assert_eq!(
            log.apply(&session_request(s, 3, lowest_pending)),
            applied_outcome(4)
        );
    }
    assert_eq!(
        log.apply(&cancel_request(s, 1, 1)),
        EntryOutcome::AlreadyAcknowledged
    );

    let acknowledged = Lookup::Found(EntryOutcome::AlreadyAcknowledged);
    assert_eq!(log.ledger.lookup(proposal_id(s, 2)), acknowledged);
    assert_eq!(log.ledger.sessions.responses.memory_bytes(), {
        2 * (1 + answers::RESPONSE_OVERHEAD_BYTES)
    });
}

#[test]
fn a_proposal_cannot_confirm_its_own_outcome() {
    let mut log = TestLog::new();
    let s = log.open_session(5000);
    assert_eq!(log.apply(&session_request(s, 7, 100)), applied_outcome(2));
    assert_eq!(
        log.apply(&session_request(s, 7, u64::MAX)),
        applied_outcome(2)
    );
    assert_eq!(
        log.apply(&session_request(s, 6, 1)),
        EntryOutcome::AlreadyAcknowledged
    );
    let cancelled = EntryOutcome::Cancelled {
        cancelled_at: log_id(5),
    };
    assert_eq!(log.apply(&cancel_request(s, 9, u64::MAX)), cancelled);
    assert_eq!(
        log.apply(&session_request(s, 8, 1)),
        EntryOutcome::AlreadyAcknowledged
    );
}

#[test]
fn sessions_expire_by_log_time_only() {
    let mut log = TestLog::new();
    let s = log.set_time_ms(1000).open_session(500);
    log.set_time_ms(1499).apply(&session_request(s, 1, 1));

    // Each entry that uses the session moves its deadline to 500 ms later, whatever the entry's outcome.
    log.set_time_ms(1998).apply(&session_request(s, 1, 1));
    log.set_time_ms(2497).apply(&cancel_request(s, 1, 1));
    assert_eq!(
        log.set_time_ms(2996).apply(&session_request(s, 2, 1)),
        applied_outcome(5)
    );

    // The log time never decreases, so an entry with an earlier time neither extends nor shortens the session.
    log.set_time_ms(10).apply(&session_request(s, 2, 1));
    assert_eq!(log.ledger.log_time_ms(), 2996);

    // Entries without a timestamp never expire a session, however many there are.
    for _ in 0..1000 {
        log.append(EntryKind::Noop, Bytes::new(), empty_response());
    }
    assert_eq!(log.ledger.lookup(proposal_id(s, 3)), Lookup::NoOutcomeYet);

    let other = log.set_time_ms(3495).open_session(500);
    assert_eq!(
        log.ledger.lookup(proposal_id(s, 2)),
        Lookup::Found(applied_outcome(5))
    );

    // Sessions expire before the entry takes effect, so an entry at the deadline is too late.
    let expired = log.set_time_ms(3496).apply(&session_request(s, 3, 1));
    assert_eq!(expired, EntryOutcome::SessionExpired);
    assert_eq!(
        log.apply(&cancel_request(s, 3, 1)),
        EntryOutcome::SessionExpired
    );
    assert_eq!(log.ledger.lookup(proposal_id(s, 2)), Lookup::Expired);
    assert_eq!(
        log.ledger.lookup(proposal_id(other, 1)),
        Lookup::NoOutcomeYet
    );
    assert!(
        log.ledger
            .is_suppressed(LogIndex(log.entries.len() as u64 - 1))
    );
}

#[test]
fn a_closed_session_is_removed_with_its_responses() {
    let mut log = TestLog::new();
    let s = log.open_session(5000);
    log.apply(&session_request(s, 1, 1));
    let close = close_request(s);
    assert_eq!(log.apply(&close), EntryOutcome::SessionClosed);
    assert_eq!(log.apply(&close), EntryOutcome::SessionClosed);
    assert_eq!(
        log.apply(&session_request(s, 1, 1)),
        EntryOutcome::SessionExpired
    );
    assert_eq!(log.ledger.sessions.responses.memory_bytes(), 0);
    assert_eq!(log.ledger.sessions.outcome_count, 0);
    assert_eq!(log.applied_indexes, [2]);
}

#[test]
fn a_session_that_is_not_applied_yet_has_not_expired() {
    let mut log = TestLog::new();
    assert_eq!(log.ledger.lookup(proposal_id(1, 1)), Lookup::NoOutcomeYet);
    assert_eq!(
        log.apply(&session_request(2, 1, 1)),
        EntryOutcome::SessionExpired
    );
    assert_eq!(log.ledger.lookup(proposal_id(1, 1)), Lookup::Expired);
    assert_eq!(log.ledger.lookup(proposal_id(2, 1)), Lookup::NoOutcomeYet);
    let s = log.open_session(5000);
    assert_eq!(log.apply(&session_request(s, 1, 1)), applied_outcome(3));
}

#[test]
fn compaction_drops_suppressed_indexes() {
    let mut log = TestLog::new();
    let s = log.open_session(5000);
    for _ in 2..=6 {
        log.apply(&session_request(s, 1, 1));
    }
    log.apply(&session_request(s, 2, 1));
    log.apply(&session_request(s, 2, 1));
    assert_eq!(suppressed_indexes(&log), [3, 4, 5, 6, 8]);
    assert_eq!(log.ledger.suppressed_indexes.ranges.len(), 2);
    log.ledger.forget_before(LogIndex(5));
    assert_eq!(suppressed_indexes(&log), [5, 6, 8]);
    assert!(!log.ledger.is_suppressed(LogIndex(4)));
    log.ledger.forget_before(LogIndex(2));
    assert_eq!(log.ledger.suppressed_indexes.first_tracked, LogIndex(5));
    log.ledger.forget_before(LogIndex(7));
    assert_eq!(suppressed_indexes(&log), [8]);
    // The log can begin after the last applied entry, for example after an installed snapshot.
    log.ledger.forget_before(LogIndex(10));
    log.apply(&session_request(s, 2, 1));
    log.apply(&session_request(s, 2, 1));
    assert_eq!(suppressed_indexes(&log), [10]);
}

#[test]
fn different_histories_have_different_digests() {
    let digest_of = |kind, data: &Bytes, answer: MachineResponse, term| {
        let mut log = TestLog::new();
        log.term = term;
        log.append(kind, data.clone(), answer);
        log.ledger.digest()
    };
    let plain = |command| encode_envelope(&Request::Plain { command }, 5);
    let a = plain(Bytes::from_static(b"a"));
    let b = plain(Bytes::from_static(b"b"));
    let command = EntryKind::Command;

    let digests = [
        digest_of(command, &a, empty_response(), 3),
        digest_of(command, &a, empty_response(), 4),
        digest_of(command, &b, empty_response(), 3),
        digest_of(command, &a, Ok(Bytes::from_static(b"x")), 3),
        digest_of(command, &a, Err(Arc::from("x")), 3),
        digest_of(command, &Bytes::new(), empty_response(), 3),
        digest_of(EntryKind::Noop, &Bytes::new(), empty_response(), 3),
        digest_of(EntryKind::Birth, &Bytes::new(), empty_response(), 3),
        Ledger::new().digest(),
    ];

    for (i, one) in digests.iter().enumerate() {
        for other in &digests[..i] {
            assert_ne!(one, other, "{digests:x?}");
        }
    }
}

#[test]
fn calls_in_the_wrong_order_change_nothing() {
    let mut log = TestLog::new();
    log.append(EntryKind::Noop, Bytes::new(), empty_response());
    let before = log.ledger.clone();
    let noop = |index| Entry::new(Term(3), LogIndex(index), EntryKind::Noop, Bytes::new());
    for index in [0, 1, 3] {
        let gap = OutOfOrder::NonConsecutiveEntry {
            last_applied: log_id(1),
            entry: log_id(index),
        };
        assert_eq!(log.ledger.begin_entry(&noop(index)), Err(gap));
    }
    let nothing_runs = OutOfOrder::NotApplying {
        last_applied: log_id(1),
    };
    assert_eq!(
        log.ledger.record_response(empty_response()),
        Err(nothing_runs)
    );
    assert_eq!(log.ledger, before);

    let data = encode_envelope(&plain_request(b"a"), 9);
    let entry = Entry::new(Term(3), LogIndex(2), EntryKind::Command, data);
    assert_eq!(
        log.ledger.begin_entry(&entry),
        Ok(ApplyStep::Run { command: b"a" })
    );
    assert_eq!(log.ledger.last_applied(), log_id(1));
    let still_runs = OutOfOrder::StillApplying {
        in_progress: log_id(2),
        entry: log_id(3),
    };
    assert_eq!(log.ledger.begin_entry(&noop(3)), Err(still_runs));
    log.ledger.record_response(empty_response()).unwrap();
    assert_eq!(log.ledger.last_applied(), log_id(2));
}

#[test]
fn entries_after_a_malformed_entry_are_still_applied() {
    let mut log = TestLog::new();
    let s = log.open_session(5000);
    for data in [&b""[..], b"garbage", &[2; 33][..32]] {
        let data = Bytes::copy_from_slice(data);
        let settled = log.append(EntryKind::Command, data, empty_response());
        assert_eq!(settled, Some(EntryOutcome::Malformed));
    }
    assert_eq!(log.apply(&session_request(s, 1, 1)), applied_outcome(5));
    assert_eq!(log.ledger.log_time_ms(), 1000);
}
