//! Tests that encodings do not change, because logs and snapshots outlive the release that wrote them.

use std::sync::Arc;

use super::*;

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

fn unhex(hex: &str) -> Bytes {
    let hex: Vec<u8> = hex.bytes().filter(|byte| *byte != b' ').collect();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap();
    hex.chunks(2).map(byte).collect()
}

/// Returns one request of each kind, together with its expected encoding (in hex) at log time 0x0102.
fn requests_with_encodings() -> [(Request, &'static str); 6] {
    let command = Bytes::from_static(b"hi");
    [
        (plain_request(b"hi"), "01 0000000000000102 6869"),
        (plain_request(b""), "01 0000000000000102"),
        (
            Request::InSession {
                id: proposal_id(7, 300),
                lowest_pending: 299,
                command,
            },
            "02 0000000000000102 0000000000000007 000000000000012c 000000000000012b 6869",
        ),
        (
            Request::OpenSession { timeout_ms: 60_000 },
            "03 0000000000000102 000000000000ea60",
        ),
        (close_request(7), "04 0000000000000102 0000000000000007"),
        (
            cancel_request(7, 300, 299),
            "05 0000000000000102 0000000000000007 000000000000012c 000000000000012b",
        ),
    ]
}

#[test]
fn the_encoding_of_requests_does_not_change() {
    for (request, bytes) in requests_with_encodings() {
        let bytes = unhex(bytes);
        assert_eq!(encode_envelope(&request, 0x0102), bytes, "{request:?}");
        assert_eq!(Request::decode(&bytes), Ok((0x0102, request)));
    }
}

#[test]
fn a_decoded_command_shares_the_memory_of_the_entry() {
    let data = encode_envelope(&session_request(7, 1, 1), 5);
    let Ok((5, Request::InSession { command, .. })) = Request::decode(&data) else {
        panic!("not what was encoded");
    };
    assert_eq!(command.as_ptr(), data[33..].as_ptr());
}

#[test]
fn invalid_request_encodings_are_reported_as_malformed() {
    let mut wrong = vec![
        Bytes::new(),
        unhex("00 0000000000000102"),
        unhex("06 0000000000000102 0000000000000007"),
        // Sequence numbers and timeouts of 0 are invalid.
        encode_envelope(&session_request(7, 0, 0), 1),
        encode_envelope(&cancel_request(7, 0, 0), 1),
        encode_envelope(&Request::OpenSession { timeout_ms: 0 }, 1),
    ];

    for (request, bytes) in requests_with_encodings() {
        let bytes = unhex(bytes);
        let least = 9 + 24;
        let has_command = matches!(request, Request::Plain { .. } | Request::InSession { .. });
        let shortest = match request {
            Request::Plain { .. } => 9,
            Request::InSession { .. } => least,
            _ => bytes.len(),
        };
        wrong.extend((0..shortest).map(|cut| bytes.slice(..cut)));
        if !has_command {
            wrong.push(Bytes::from([&bytes[..], b"!"].concat()));
        }
    }

    for data in wrong {
        assert_eq!(
            Request::decode(&data),
            Err(MalformedEnvelope),
            "{}",
            hex(&data)
        );
    }
}

/// Returns a log that has produced a proposal outcome of each kind.
pub(super) fn log_with_all_outcomes() -> TestLog {
    let mut log = TestLog::new();
    log.append(
        EntryKind::Birth,
        Bytes::from_static(b"born"),
        empty_response(),
    );
    let a = log.open_session(5000);
    let b = log.set_time_ms(1001).open_session(7000);
    log.apply_with_response(&session_request(a, 1, 1), Ok(Bytes::from_static(b"gone")));
    log.set_time_ms(1002);
    log.apply_with_response(&session_request(a, 3, 2), Ok(Bytes::from_static(b"yes")));
    log.apply_with_response(&session_request(a, 2, 2), Err(Arc::from("no")));
    log.apply_with_response(&session_request(a, 3, 2), empty_response());
    log.apply_with_response(&session_request(a, 5, 2), empty_response());
    log.apply(&cancel_request(a, 6, 2));
    log.apply(&session_request(a, 6, 2));
    let huge = Ok(Bytes::from(vec![0; answers::MAX_STORED_RESPONSE_BYTES]));
    log.apply_with_response(&session_request(b, 2, 1), huge);
    log
}

#[test]
fn the_encoding_of_ledgers_does_not_change() {
    let bytes = concat!(
        "01 ",
        "000000000000000b 0000000000000003 ",
        "00000000000003ea ",
        "4bf356f5cb3a1fb66b9f489f84e8250a ",
        "0000000000000001 0000000000000002 ",
        "0000000000000007 0000000000000007 ",
        "000000000000000a 000000000000000a ",
        "0000000000000002 ",
        "0000000000000002 0000000000001388 00000000000003ea 0000000000000002 0000000000000005 ",
        "03 0000000000000006 0000000000000003 0000000000000002 6e6f ",
        "02 0000000000000005 0000000000000003 0000000000000003 796573 ",
        "00 ",
        "01 0000000000000008 0000000000000003 ",
        "05 0000000000000009 0000000000000003 ",
        "0000000000000003 0000000000001b58 00000000000003ea 0000000000000001 0000000000000002 ",
        "00 ",
        "04 000000000000000b 0000000000000003 ",
    );
    let log = log_with_all_outcomes();
    assert_eq!(hex(&log.ledger.encode()), hex(&unhex(bytes)));
    assert_eq!(Ledger::decode(&unhex(bytes)).unwrap(), log.ledger);
}
