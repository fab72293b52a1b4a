//! Measures how long the ledger of proposal outcomes takes to process one entry:
//!
//! `cargo test --release -p raft-actor --lib ledger::tests::speed -- --ignored --nocapture`

use std::time::{Duration, Instant};

use super::*;

const ENTRY_COUNT: u64 = 200_000;
const ENTRIES_PER_RUN: usize = 2_000;

fn measure_time_per_entry(
    what: &str,
    sessions: u64,
    request: impl Fn(u64) -> Request,
    answer: &MachineResponse,
) -> Duration {
    let mut log = TestLog::new();
    for _ in 0..sessions {
        log.open_session(60_000);
    }
    let entry = |i| {
        let data = encode_envelope(&request(i), 1000 + i / 100);
        let index = LogIndex(sessions + 1 + i);
        Entry::new(Term(3), index, EntryKind::Command, data)
    };
    let entries: Vec<_> = (0..ENTRY_COUNT).map(entry).collect();
    // Report the fastest repetition, because other processes on the machine may slow some repetitions down.
    let mut each = Duration::MAX;
    for run in entries.chunks(ENTRIES_PER_RUN) {
        let start = Instant::now();
        for entry in run {
            if let ApplyStep::Run { command } = log.ledger.begin_entry(entry).unwrap() {
                std::hint::black_box(command);
                std::hint::black_box(log.ledger.record_response(answer.clone()).unwrap());
            }
        }
        each = each.min(start.elapsed() / ENTRIES_PER_RUN as u32);
    }
    let start = Instant::now();
    let copy = log.ledger.clone();
    let cloned = start.elapsed();
    let start = Instant::now();
    let bytes = copy.encode();
    let encoded = start.elapsed();
    println!(
        "{what}: {each:?} an entry (best run); then clone {cloned:?}, encode {encoded:?}, {} bytes",
        bytes.len()
    );
    each
}

fn requests_of_256_bytes(sessions: u64, outstanding: u64) -> impl Fn(u64) -> Request {
    move |i| {
        let sequence = 1 + i / sessions;
        Request::InSession {
            id: proposal_id(1 + i % sessions, sequence),
            lowest_pending: sequence.saturating_sub(outstanding),
            command: Bytes::from_static(&[7; 256]),
        }
    }
}

#[test]
#[ignore = "measures; by itself and in release"]
fn an_entry_takes_less_than_a_microsecond() {
    let some = Ok(Bytes::from_static(b"an answer of 24 bytes ok"));
    let plain = |_| plain_request(&[7; 256]);
    let all = [
        measure_time_per_entry("plain", 0, plain, &some),
        measure_time_per_entry(
            "1 session, no answer",
            1,
            requests_of_256_bytes(1, 16),
            &empty_response(),
        ),
        measure_time_per_entry(
            "1 session, 16 outstanding",
            1,
            requests_of_256_bytes(1, 16),
            &some,
        ),
        measure_time_per_entry(
            "1 session, 10000 outstanding",
            1,
            requests_of_256_bytes(1, 10_000),
            &some,
        ),
        measure_time_per_entry(
            "100 sessions, 16 outstanding",
            100,
            requests_of_256_bytes(100, 16),
            &some,
        ),
        measure_time_per_entry(
            "10000 sessions, 16 outstanding",
            10_000,
            requests_of_256_bytes(10_000, 16),
            &some,
        ),
    ];
    assert!(
        all.iter().all(|each| *each < Duration::from_micros(1)),
        "{all:?}"
    );
}
