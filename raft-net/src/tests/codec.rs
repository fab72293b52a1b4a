//! Encoding and decoding frames, valid and invalid.

use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use raft_core::{
    AppendEntries, ENTRY_OVERHEAD_BYTES, Entry, EntryKind, Heartbeat, HeartbeatResponse, LogId,
    LogIndex, OpenMessage, ReadBatch, ReadIndexResponse, Round, Term,
};
use serde::Serialize;

use super::fixtures::example_frames;
use super::{encode, heartbeat_frame, long_frame};
use crate::frame::field::MAX_NUMBER;
use crate::frame::header::{HEADER_LEN, Header};
use crate::handshake::HandshakeInfo;
use crate::limits::MAX_COPIED_LEN;
use crate::{
    Answer, DecodeError, EncodeError, ForwardOutcome, Forwarded, Frame, FrameDecoder, FrameEncoder,
    FrameKind, ITEMS_MAX, Limits, MANAGE_LEN_MAX, MANAGED_LEN_MAX, REASON_LEN_MAX, Refusal,
};

fn append_entries(term: u64, prev: LogId, count: usize, len: usize) -> AppendEntries {
    let entries: Arc<[Entry]> = (0..count)
        .map(|i| {
            let index = LogIndex(prev.index.0 + 1 + i as u64);
            Entry::new(
                Term(term),
                index,
                EntryKind::Command,
                Bytes::from(vec![9; len]),
            )
        })
        .collect();
    AppendEntries {
        term: Term(term),
        prev,
        entries,
        commit: prev.index,
    }
}

fn append_frame(message: AppendEntries) -> Frame {
    Frame::Raft(OpenMessage::AppendEntries(message).into())
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

/// Encodes a frame with a valid header and an arbitrary, unvalidated body.
pub(super) fn encode_unchecked(kind: FrameKind, body: &impl Serialize) -> Vec<u8> {
    let mut frame = vec![0; HEADER_LEN];
    rmp_serde::encode::write(&mut frame, body).unwrap();
    Header::write(&mut frame, kind);
    frame
}

fn decode(bytes: &[u8]) -> Result<Option<Frame>, DecodeError> {
    let mut decoder = FrameDecoder::new(&Limits::default());
    decoder.feed(bytes);
    decoder.next_frame()
}

#[test]
fn a_256_byte_entry_encodes_to_under_300_bytes() {
    let frame =
        |count, term, prev| encode(&append_frame(append_entries(term, prev, count, 256))).len();
    assert!(frame(1, 7, log_id(7, 65_000)) < 300, "a frame of one entry");
    let highest = log_id(MAX_NUMBER, MAX_NUMBER - 2);
    let more = frame(2, MAX_NUMBER, highest) - frame(1, MAX_NUMBER, highest);
    assert!(
        more < 300,
        "an entry more, with the highest term, costs {more}"
    );
}

#[test]
fn the_same_entries_are_encoded_once() {
    let mut encoder = FrameEncoder::new(&Limits::default());
    let message = append_entries(7, log_id(7, 10), 3, 100);
    let first = encoder.encode(&append_frame(message.clone())).unwrap();
    encoder.encode(&heartbeat_frame(7)).unwrap();
    let again = encoder.encode(&append_frame(message.clone())).unwrap();
    assert_eq!(first.as_bytes().as_ptr(), again.as_bytes().as_ptr());
    let later = AppendEntries {
        commit: LogIndex(11),
        ..message
    };
    let later = encoder.encode(&append_frame(later)).unwrap();
    assert_ne!(first.as_bytes(), later.as_bytes());
}

#[test]
fn payloads_are_slices_of_the_frame() {
    let mut decoder = FrameDecoder::new(&Limits::default());
    decoder.feed(encode(&long_frame(MAX_COPIED_LEN)).as_bytes());
    let start = decoder.buffer_mut().as_ptr() as usize;
    let Ok(Some(Frame::Forward(items))) = decoder.next_frame() else {
        panic!("not what was sent");
    };
    let at = items[0].data.as_ptr() as usize - start;
    assert!(at < MAX_COPIED_LEN + HEADER_LEN, "copied to {at}");
}

#[test]
fn frames_that_the_receiver_would_reject_are_not_encoded() {
    let limits = Limits {
        frame_len_max: 1000,
        ..Limits::default()
    };
    let mut encoder = FrameEncoder::new(&limits);
    let mut encode = |frame| encoder.encode(&frame);

    assert!(matches!(
        encode(long_frame(1000)),
        Err(EncodeError::TooLong { .. })
    ));
    assert!(matches!(
        encode(long_frame(971)),
        Err(EncodeError::TooLong {
            len: 1001,
            max: 1000
        })
    ));
    assert!(encode(long_frame(970)).is_ok());

    let item = Forwarded {
        request: 0,
        data: Bytes::new(),
    };
    assert!(matches!(
        encode(Frame::Forward(vec![item; ITEMS_MAX + 1])),
        Err(EncodeError::TooManyItems { items }) if items == ITEMS_MAX + 1
    ));

    assert!(matches!(
        encode(heartbeat_frame(1 << 63)),
        Err(EncodeError::Number { .. })
    ));
    let term = Term(7);
    let batch = ReadBatch::default();
    let high = [
        OpenMessage::Heartbeat(Heartbeat {
            term,
            commit: LogIndex(0),
            round: Round(1 << 63),
        }),
        OpenMessage::HeartbeatResponse(HeartbeatResponse {
            term,
            round: Round(1 << 63),
        }),
        OpenMessage::ReadIndexResponse(ReadIndexResponse {
            term,
            batch,
            index: Some(LogIndex(1 << 63)),
        }),
    ];
    for message in high {
        assert!(matches!(
            encode(Frame::Raft(message.into())),
            Err(EncodeError::Number { .. })
        ));
    }

    let mut gap = append_entries(7, log_id(7, 10), 2, 1);
    gap.prev.index = LogIndex(9);
    assert!(matches!(
        encode(append_frame(gap)),
        Err(EncodeError::NotARun {
            index: LogIndex(11)
        })
    ));

    let mut above = append_entries(7, log_id(7, 10), 2, 1);
    above.term = Term(6);
    assert!(matches!(
        encode(append_frame(above)),
        Err(EncodeError::NotARun { .. })
    ));
}

#[test]
fn payloads_within_the_documented_limit_fit() {
    let limits = Limits {
        frame_len_max: 100_000,
        ..Limits::default()
    };
    let max = limits.payload_len_max();
    let mut encoder = FrameEncoder::new(&limits);
    let mut fits = |frame| encoder.encode(&frame).unwrap();

    let high = log_id(MAX_NUMBER, MAX_NUMBER - 5000);
    let one = max - ENTRY_OVERHEAD_BYTES;
    fits(append_frame(append_entries(MAX_NUMBER, high, 1, one)));
    fits(append_frame(append_entries(
        MAX_NUMBER,
        high,
        max / ENTRY_OVERHEAD_BYTES,
        0,
    )));
    fits(append_frame(append_entries(
        MAX_NUMBER,
        high,
        300,
        max / 300 - ENTRY_OVERHEAD_BYTES,
    )));

    let data = Bytes::from(vec![0; max]);
    fits(Frame::Forward(vec![Forwarded {
        request: u64::MAX,
        data: data.clone(),
    }]));
    fits(Frame::Answers(vec![Answer {
        request: u64::MAX,
        outcome: ForwardOutcome::Committed {
            index: high.index,
            term: high.term,
            response: data,
        },
    }]));
}

#[test]
fn each_field_of_the_header_is_checked() {
    let good = encode(&heartbeat_frame(7)).as_bytes().to_vec();
    let with = |at: usize, byte: u8| {
        let mut frame = good.clone();
        frame[at] = byte;
        decode(&frame).unwrap_err()
    };

    assert!(matches!(with(0, b'R'), DecodeError::Magic));
    assert!(matches!(
        with(4, 2),
        DecodeError::Version {
            found: 2,
            expected: 1
        }
    ));
    assert!(matches!(
        with(4, 0),
        DecodeError::Version {
            found: 0,
            expected: 1
        }
    ));
    assert!(matches!(with(5, 99), DecodeError::Kind { number: 99 }));
    assert!(matches!(with(7, 1), DecodeError::Flags { flags: 1 }));
    assert!(matches!(with(15, 1), DecodeError::Group { group: 1 }));
    assert!(matches!(with(16, 0xff), DecodeError::TooLong { .. }));
    assert!(matches!(with(20, !good[20]), DecodeError::Checksum { .. }));
    assert!(matches!(with(24, !good[24]), DecodeError::Checksum { .. }));

    assert!(matches!(decode(b"GET / HTTP/1.1"), Err(DecodeError::Magic)));
    assert!(matches!(decode(b"r"), Ok(None)));
    assert!(matches!(decode(b"x"), Err(DecodeError::Magic)));
    assert!(matches!(
        decode(&encode_unchecked(FrameKind::Hello, &1)),
        Err(DecodeError::OutOfPlace {
            kind: FrameKind::Hello
        })
    ));
}

#[test]
fn an_announced_length_reserves_no_memory() {
    let mut frame = encode(&heartbeat_frame(7)).as_bytes().to_vec();
    frame[16..20].copy_from_slice(&((8_u32 << 20) - 24).to_be_bytes());
    let mut decoder = FrameDecoder::new(&Limits::default());
    decoder.feed(&frame);
    for _ in 0..1000 {
        assert!(matches!(decoder.next_frame(), Ok(None)));
        decoder.feed(b"!");
    }
    assert!(decoder.buffer_mut().capacity() < 8 << 10);
}

#[test]
fn a_body_must_have_the_fields_of_its_kind() {
    use FrameKind as K;
    let wrong = decode(&encode_unchecked(K::Heartbeat, &"text")).unwrap_err();
    assert!(matches!(
        wrong,
        DecodeError::Body {
            kind: K::Heartbeat,
            ..
        }
    ));
    let short = decode(&encode_unchecked(K::Heartbeat, &(1,))).unwrap_err();
    assert!(matches!(short, DecodeError::Body { .. }));
    let long = decode(&encode_unchecked(K::Heartbeat, &(1, 2, 3, 4))).unwrap_err();
    assert!(matches!(long, DecodeError::Body { .. }));

    let empty = decode(&{
        let mut frame = vec![0; HEADER_LEN];
        Header::write(&mut frame, K::Heartbeat);
        frame
    });
    assert!(matches!(empty, Err(DecodeError::Body { .. })));

    let mut trailing = encode_unchecked(K::Heartbeat, &(1, 2, 3));
    trailing.push(0);
    Header::write(&mut trailing, K::Heartbeat);
    let trailing = decode(&trailing).unwrap_err();
    assert!(matches!(
        trailing,
        DecodeError::Trailing { kind: K::Heartbeat }
    ));

    let outcome = decode(&encode_unchecked(K::Answers, &[(1_u64, 99_u8)])).unwrap_err();
    assert!(matches!(
        outcome,
        DecodeError::Body {
            kind: K::Answers,
            ..
        }
    ));
    let excess = decode(&encode_unchecked(K::Answers, &[(1_u64, 2_u8, 3_u8)])).unwrap_err();
    assert!(matches!(
        excess,
        DecodeError::Body {
            kind: K::Answers,
            ..
        }
    ));
    let why = decode(&encode_unchecked(K::Answers, &[(1_u64, 7_u8, 7_u8)])).unwrap_err();
    assert!(matches!(why, DecodeError::Body { .. }));

    for reason in [&b"\xff"[..], &[b'x'; REASON_LEN_MAX + 1]] {
        let body = [(1_u64, 6_u8, 1_u64, 1_u64, serde_bytes::Bytes::new(reason))];
        let refused = decode(&encode_unchecked(K::Answers, &body)).unwrap_err();
        assert!(matches!(refused, DecodeError::Reason { .. }));

        let outcome = ForwardOutcome::Refused {
            index: LogIndex(1),
            term: Term(1),
            reason: Bytes::copy_from_slice(reason),
        };
        let answers = Frame::Answers(vec![Answer {
            request: 1,
            outcome,
        }]);
        let unsaid = FrameEncoder::new(&Limits::default()).encode(&answers);
        assert!(matches!(unsaid, Err(EncodeError::Reason { .. })));
    }

    let nested = vec![0x91; 2000];
    let mut frame = vec![0; HEADER_LEN];
    frame.extend(nested);
    Header::write(&mut frame, K::Answers);
    assert!(matches!(decode(&frame), Err(DecodeError::Body { .. })));
}

#[test]
fn administrative_frames_have_their_own_limits() {
    use FrameKind as K;
    let manage = |len| Frame::Manage {
        request: 1,
        data: Bytes::from(vec![7; len]),
    };
    let managed = |len| Frame::Managed {
        request: 1,
        data: Bytes::from(vec![7; len]),
    };

    for (kind, max, frame) in [
        (
            K::Manage,
            MANAGE_LEN_MAX,
            &manage as &dyn Fn(usize) -> Frame,
        ),
        (K::Managed, MANAGED_LEN_MAX, &managed),
    ] {
        let longest = frame(max);
        assert_eq!(decode(encode(&longest).as_bytes()).unwrap(), Some(longest));

        let unsaid = FrameEncoder::new(&Limits::default()).encode(&frame(max + 1));
        assert!(matches!(unsaid, Err(EncodeError::Payload { .. })));

        let data = vec![7; max + 1];
        let refused = decode(&encode_unchecked(
            kind,
            &(1_u64, serde_bytes::Bytes::new(&data)),
        ))
        .unwrap_err();
        assert!(matches!(refused, DecodeError::Payload { len, .. } if len == max + 1));
    }
}

#[test]
fn terms_indexes_and_rounds_are_limited_and_ids_are_not() {
    use FrameKind as K;
    const OUT_OF_RANGE: u64 = MAX_NUMBER + 1;
    fn rejected_field(kind: FrameKind, body: &impl Serialize) -> &'static str {
        match decode(&encode_unchecked(kind, body)) {
            Err(DecodeError::Number {
                what,
                number: OUT_OF_RANGE,
            }) => what,
            other => panic!("not refused: {other:?}"),
        }
    }

    assert_eq!(rejected_field(K::Heartbeat, &(OUT_OF_RANGE, 0, 0)), "term");
    assert_eq!(rejected_field(K::Heartbeat, &(1, OUT_OF_RANGE, 0)), "index");
    assert_eq!(rejected_field(K::Heartbeat, &(1, 0, OUT_OF_RANGE)), "round");
    assert_eq!(
        rejected_field(K::HeartbeatResponse, &(1, OUT_OF_RANGE)),
        "round"
    );
    assert_eq!(
        rejected_field(K::CommitAdvanced, &(1, OUT_OF_RANGE)),
        "index"
    );
    assert_eq!(rejected_field(K::TimeoutNow, &(OUT_OF_RANGE,)), "term");

    let read = |term: u64, index: Option<u64>| (term, u64::MAX, u64::MAX, index);
    let response = K::ReadIndexResponse;
    assert_eq!(rejected_field(response, &read(OUT_OF_RANGE, None)), "term");
    assert_eq!(
        rejected_field(response, &read(1, Some(OUT_OF_RANGE))),
        "index"
    );
    assert!(decode(&encode_unchecked(response, &read(1, Some(MAX_NUMBER)))).is_ok());
    assert_eq!(rejected_field(K::ReadIndex, &(OUT_OF_RANGE, 0, 0)), "term");
    assert!(decode(&encode_unchecked(K::ReadIndex, &(1, u64::MAX, u64::MAX))).is_ok());
}

#[test]
fn entries_must_be_consecutive_with_valid_terms_and_kinds() {
    let encode_unchecked = |term, prev: LogId, entries: Vec<(u64, u8)>| {
        let data = serde_bytes::Bytes::new(b"");
        let entries: Vec<_> = entries
            .into_iter()
            .map(|(term, kind)| (term, kind, data))
            .collect();
        let body = (term, prev.term.0, prev.index.0, 0, entries);
        decode(&encode_unchecked(FrameKind::AppendEntries, &body))
    };

    assert!(encode_unchecked(7, log_id(5, 10), vec![(5, 1), (7, 0), (7, 3)]).is_ok());
    assert!(matches!(
        encode_unchecked(7, log_id(5, 10), vec![(5, 1), (7, 4)]),
        Err(DecodeError::EntryKind {
            number: 4,
            index: LogIndex(12)
        })
    ));
    assert!(matches!(
        encode_unchecked(7, log_id(5, 10), vec![(4, 1)]),
        Err(DecodeError::EntryTerm {
            index: LogIndex(11),
            ..
        })
    ));
    assert!(matches!(
        encode_unchecked(7, log_id(5, 10), vec![(8, 1)]),
        Err(DecodeError::EntryTerm { .. })
    ));
    assert!(matches!(
        encode_unchecked(7, log_id(5, MAX_NUMBER), vec![(5, 1)]),
        Err(DecodeError::Number { what: "index", .. })
    ));

    assert!(encode_unchecked(7, log_id(5, 0), vec![(5, 1); ITEMS_MAX]).is_ok());
    assert!(matches!(
        encode_unchecked(7, log_id(5, 0), vec![(5, 1); ITEMS_MAX + 1]),
        Err(DecodeError::Body { .. })
    ));
}

/// Decodes the frames in `pieces` up to the first error. Returns the frames and the error message.
fn decode_pieces(pieces: &[&[u8]]) -> (Vec<Frame>, Option<String>) {
    let mut decoder = FrameDecoder::new(&Limits::default());
    let mut frames = Vec::new();
    for piece in pieces {
        decoder.feed(piece);
        loop {
            match decoder.next_frame() {
                Ok(Some(frame)) => frames.push(frame),
                Ok(None) => break,
                Err(error) => return (frames, Some(error.to_string())),
            }
        }
    }
    (frames, None)
}

fn split_into_pieces<'a>(bytes: &'a [u8], cuts: &[prop::sample::Index]) -> Vec<&'a [u8]> {
    let mut at: Vec<usize> = cuts.iter().map(|cut| cut.index(bytes.len() + 1)).collect();
    at.push(0);
    at.push(bytes.len());
    at.sort_unstable();
    at.windows(2).map(|pair| &bytes[pair[0]..pair[1]]).collect()
}

proptest! {
    #[test]
    fn decoding_does_not_depend_on_read_boundaries(
        picks in prop::collection::vec(any::<prop::sample::Index>(), 1..8),
        cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..20),
    ) {
        let all = example_frames();
        let picked: Vec<Frame> = picks.iter().map(|pick| pick.get(&all).1.clone()).collect();
        let mut bytes = Vec::new();
        for frame in &picked {
            bytes.extend_from_slice(encode(frame).as_bytes());
        }
        prop_assert_eq!(decode_pieces(&split_into_pieces(&bytes, &cuts)), (picked, None));
    }

    #[test]
    fn corruption_errors_do_not_depend_on_read_boundaries(
        pick in any::<prop::sample::Index>(),
        at in any::<prop::sample::Index>(),
        flip in 1..=u8::MAX,
        cuts in prop::collection::vec(any::<prop::sample::Index>(), 0..20),
    ) {
        let all = example_frames();
        let mut bytes = encode(&pick.get(&all).1).as_bytes().to_vec();
        let at = at.index(bytes.len());
        bytes[at] ^= flip;
        let whole = decode_pieces(&[&bytes]);
        prop_assert!(whole.0.is_empty());
        prop_assert_eq!(decode_pieces(&split_into_pieces(&bytes, &cuts)), whole);
    }

    #[test]
    fn invalid_bodies_never_cause_a_panic(
        kind in prop::sample::select(FrameKind::ALL),
        body in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let mut frame = vec![0; HEADER_LEN];
        frame.extend(body);
        Header::write(&mut frame, kind);
        let _ = decode_pieces(&[&frame]);
        let mut decoder = FrameDecoder::new(&Limits::default());
        decoder.feed(&frame);
        if let Ok(Some(raw)) = decoder.next_raw() {
            let _ = HandshakeInfo::decode(&raw);
            let _ = Refusal::decode(&raw);
        }
    }
}
