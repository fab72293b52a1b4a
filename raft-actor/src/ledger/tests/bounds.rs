//! Tests the limits of the ledger (the record of sessions and proposal outcomes), and what happens when they are
//! reached.

use super::{
    answers::{MAX_STORED_RESPONSE_BYTES, RESPONSE_OVERHEAD_BYTES},
    sessions::{GUARANTEED_OUTCOMES, MAX_OUTCOMES, MAX_SESSIONS},
    window::WINDOW,
    *,
};

const MIB: usize = 1 << 20;

fn encode_and_decode(ledger: &Ledger) -> Ledger {
    Ledger::decode(&ledger.encode()).unwrap()
}

#[test]
fn a_session_accepts_65536_unconfirmed_sequence_numbers() {
    let mut log = TestLog::new();
    let s = log.open_session(5000);
    let beyond = |lowest_pending| EntryOutcome::SequenceTooHigh { lowest_pending };
    assert_eq!(log.apply(&session_request(s, 1 + WINDOW, 1)), beyond(1));
    assert_eq!(log.apply(&cancel_request(s, u64::MAX, 1)), beyond(1));
    assert_eq!(
        log.ledger.lookup(proposal_id(s, 1 + WINDOW)),
        Lookup::NoOutcomeYet
    );
    assert!(log.ledger.is_suppressed(LogIndex(2)));

    assert_eq!(
        log.apply(&session_request(s, WINDOW, 1)),
        applied_outcome(4)
    );

    // The command that was refused above is applied once the session's window of sequence numbers has advanced.
    assert_eq!(
        log.apply(&session_request(s, 1 + WINDOW, 2)),
        applied_outcome(5)
    );
    assert_eq!(log.apply(&session_request(s, 2 + WINDOW, 2)), beyond(2));
    assert_eq!(
        log.apply(&session_request(s, u64::MAX, u64::MAX)),
        applied_outcome(7)
    );

    assert_eq!(log.ledger.sessions.outcome_count, 1);
    assert_eq!(log.ledger, encode_and_decode(&log.ledger));
}

#[test]
fn outcomes_have_a_global_limit_and_a_per_session_minimum() {
    let mut log = TestLog::new();
    let full = MAX_OUTCOMES as u64 / WINDOW;
    let sessions: Vec<_> = (0..=full).map(|_| log.open_session(5000)).collect();
    let (last, others) = sessions.split_last().unwrap();
    for s in others {
        log.apply(&session_request(*s, WINDOW, 1));
    }
    assert_eq!(log.ledger.sessions.outcome_count, MAX_OUTCOMES);

    let sure = GUARANTEED_OUTCOMES as u64;
    let beyond = EntryOutcome::SequenceTooHigh { lowest_pending: 1 };
    assert_eq!(log.apply(&session_request(*last, sure + 1, 1)), beyond);
    let index = log.entries.len() as u64 + 1;
    assert_eq!(
        log.apply(&session_request(*last, sure, 1)),
        applied_outcome(index)
    );
    assert_eq!(log.apply(&session_request(*last, sure + 1, 1)), beyond);

    // A proposal whose sequence number is below the highest one in its session needs no additional room for its
    // outcome.
    assert_eq!(
        log.apply(&session_request(others[0], 1, 1)),
        applied_outcome(index + 2)
    );

    log.apply(&close_request(others[0]));
    assert_eq!(
        log.apply(&session_request(*last, sure + 1, 1)),
        applied_outcome(index + 4)
    );
    assert_eq!(log.ledger, encode_and_decode(&log.ledger));
}

#[test]
fn there_are_at_most_10000_sessions() {
    let mut log = TestLog::new();
    for _ in 0..MAX_SESSIONS {
        log.open_session(5000);
    }
    let open = Request::OpenSession { timeout_ms: 5000 };
    assert_eq!(log.apply(&open), EntryOutcome::TooManySessions);
    log.ledger = encode_and_decode(&log.ledger);
    assert_eq!(log.apply(&open), EntryOutcome::TooManySessions);
    log.apply(&close_request(77));
    log.open_session(5000);
    assert_eq!(log.apply(&open), EntryOutcome::TooManySessions);
    log.set_time_ms(6000).open_session(5000);
    assert_eq!(log.ledger.sessions.iter().len(), 1);
}

#[test]
fn a_restored_ledger_also_drops_the_oldest_responses_first() {
    let mut log = TestLog::new();
    let a = log.open_session(5000);
    let b = log.open_session(5000);
    let big = Bytes::from(vec![7; MIB]);
    let fit = (MAX_STORED_RESPONSE_BYTES / (MIB + RESPONSE_OVERHEAD_BYTES)) as u64;

    let sequences = |ledger: &Ledger, s| {
        let kept = |sequence: &u64| match ledger.lookup(proposal_id(s, *sequence)) {
            Lookup::Found(EntryOutcome::Applied { .. }) => true,
            Lookup::Found(EntryOutcome::ResponseForgotten { applied_at: at }) => {
                assert_eq!(at.term, Term(3));
                false
            }
            other => panic!("{other:?}"),
        };
        (1..=fit).filter(kept).collect::<Vec<_>>()
    };

    for sequence in 1..=fit {
        let s = if sequence % 2 == 0 { a } else { b };
        log.apply_with_response(&session_request(s, sequence, 1), Ok(big.clone()));
        log.apply_with_response(&session_request(a + b - s, sequence, 1), empty_response());
    }
    let all: Vec<_> = (1..=fit).collect();
    assert_eq!(sequences(&log.ledger, a), all);

    let before = log.ledger.encode();
    let mut copy = TestLog::new();
    copy.ledger = Ledger::decode(&before).unwrap();

    for log in [&mut log, &mut copy] {
        for sequence in fit + 1..=fit + 3 {
            log.apply_with_response(&session_request(b, sequence, 1), Ok(big.clone()));
        }

        // The responses to proposal 2 of session `a` and proposals 1 and 3 of `b` are dropped. Empty responses
        // use no memory, so they are kept.
        assert_eq!(sequences(&log.ledger, a), [&[1], &all[2..]].concat());
        assert_eq!(sequences(&log.ledger, b), [&[2], &all[3..]].concat());
        let forgotten = log.apply(&session_request(a, 2, 1));
        assert_eq!(
            forgotten,
            EntryOutcome::ResponseForgotten {
                applied_at: log_id(5)
            }
        );
        assert_eq!(log.apply(&cancel_request(a, 2, 1)), forgotten);
    }

    assert_eq!(log.ledger, copy.ledger);
    assert!(log.ledger.encode().len() < MAX_STORED_RESPONSE_BYTES + MIB);
}

#[test]
fn an_oversized_response_is_not_stored_and_evicts_nothing() {
    let mut log = TestLog::new();
    let s = log.open_session(5000);
    assert_eq!(log.apply(&session_request(s, 1, 1)), applied_outcome(2));
    let answer: MachineResponse = Ok(Bytes::from(vec![0; MAX_STORED_RESPONSE_BYTES]));
    let first = log.apply_with_response(&session_request(s, 2, 1), answer.clone());
    assert_eq!(
        first,
        EntryOutcome::Applied {
            applied_at: log_id(3),
            response: answer
        }
    );
    let forgotten = EntryOutcome::ResponseForgotten {
        applied_at: log_id(3),
    };
    assert_eq!(log.apply(&session_request(s, 2, 1)), forgotten);
    assert_eq!(log.apply(&session_request(s, 1, 1)), applied_outcome(2));
    assert_eq!(log.ledger, encode_and_decode(&log.ledger));
}

#[test]
fn a_stored_response_does_not_retain_its_source_buffer() {
    let mut log = TestLog::new();
    let s = log.open_session(5000);
    let buffer = Bytes::from(vec![1; MIB]);
    log.apply_with_response(&session_request(s, 1, 1), Ok(buffer.slice(..1)));
    assert!(buffer.is_unique());
}

#[test]
fn a_session_releases_memory_after_a_burst_of_proposals() {
    let mut log = TestLog::new();
    let s = log.open_session(5000);
    log.apply(&session_request(s, WINDOW, 1));
    log.apply(&session_request(s, WINDOW + 1, WINDOW));
    let session = log.ledger.sessions.get(SessionId(s)).unwrap();
    assert!(session.outcome_window.outcomes.capacity() <= 64);
}

#[test]
fn closed_sessions_leave_no_deadlines() {
    let mut log = TestLog::new();
    for _ in 0..100 {
        let s = log.open_session(u64::MAX);
        log.apply(&close_request(s));
    }
    assert_eq!(log.ledger.sessions.deadlines.len(), 0);
}
