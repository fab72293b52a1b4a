//! The memory for decoding a frame is proportional to its length, even if it is invalid.

use std::sync::Arc;

use allocation_counter::measure;
use bytes::{Bytes, BytesMut};
use raft_core::{AppendEntries, Entry, EntryKind, LogId, LogIndex, OpenMessage, Term};

use super::codec::encode_unchecked;
use super::{encode, heartbeat_frame};
use crate::frame::header::{HEADER_LEN, Header};
use crate::snapshot::wire::SnapshotFrame;
use crate::{
    Answer, EncodedFrame, ForwardOutcome, Forwarded, Frame, FrameDecoder, FrameKind, ITEMS_MAX,
    Limits, Refusal,
};

/// The memory that decoding may allocate per byte of the frame, in bytes.
const MAX_MEMORY_PER_BYTE: u64 = 48;
/// The fixed amount of memory, in bytes, that decoding any frame may allocate on top of the per-byte allowance.
const MAX_FIXED_MEMORY: u64 = 32 << 10;

/// Runs `work`, and returns its peak memory use in bytes along with its result.
fn measure_peak_memory<T>(work: impl FnOnce() -> T) -> (u64, T) {
    let mut result = None;
    let cost = measure(|| result = Some(work()));
    (cost.bytes_max, result.unwrap())
}

fn decoder_with_input(frame: &[u8]) -> FrameDecoder {
    let mut decoder = FrameDecoder::new(&Limits::default());
    decoder.feed(frame);
    decoder
}

/// Decodes `frame`, and checks that decoding stays within the memory budget.
fn decode_within_budget(what: &str, frame: &[u8]) -> Result<Frame, String> {
    let mut decoder = decoder_with_input(frame);
    let (peak, decoded) = measure_peak_memory(|| decoder.next_frame());
    let bound = frame.len() as u64 * MAX_MEMORY_PER_BYTE + MAX_FIXED_MEMORY;
    assert!(
        peak <= bound,
        "{what}: {peak} bytes for {} on the wire",
        frame.len()
    );
    match decoded {
        Ok(frame) => Ok(frame.unwrap()),
        Err(error) => {
            let text = error.to_string();
            assert!(text.len() < 2048, "{what}: {} bytes of text", text.len());
            Err(text)
        }
    }
}

/// Encodes a frame with the given kind and body.
fn encode_frame(kind: FrameKind, body: &[u8]) -> Vec<u8> {
    let mut frame = vec![0; HEADER_LEN];
    frame.extend_from_slice(body);
    Header::write(&mut frame, kind);
    frame
}

fn frame_bytes(frame: &EncodedFrame) -> Vec<u8> {
    frame.as_bytes().to_vec()
}

#[test]
fn empty_items_need_little_memory() {
    let entry = |index| Entry::new(Term(1), LogIndex(index), EntryKind::Command, Bytes::new());
    let entries: Arc<[Entry]> = (1..=ITEMS_MAX as u64).map(entry).collect();
    let append = OpenMessage::AppendEntries(AppendEntries {
        term: Term(1),
        prev: LogId::ZERO,
        entries,
        commit: LogIndex(0),
    });
    let all = [
        Frame::Raft(append.into()),
        Frame::Forward(vec![
            Forwarded {
                request: 1,
                data: Bytes::new()
            };
            ITEMS_MAX
        ]),
        Frame::Answers(vec![
            Answer {
                request: 1,
                outcome: ForwardOutcome::Busy
            };
            ITEMS_MAX
        ]),
    ];

    for frame in all {
        let decoded = decode_within_budget("empty items", &frame_bytes(&encode(&frame)));
        assert!(decoded == Ok(frame));
    }
}

#[test]
fn invalid_frames_need_little_memory() {
    use FrameKind as K;
    let million: Vec<(u64, u8, &serde_bytes::Bytes)> =
        vec![(1, 0, serde_bytes::Bytes::new(b"")); 1_000_000];
    let text = "\u{7}".repeat(1 << 20);
    let all = [
        (
            "a million empty entries",
            encode_unchecked(K::AppendEntries, &(1, 1, 1, 1, million)),
            "4096",
        ),
        (
            "a claim of all items",
            encode_frame(K::Forward, &[0xdc, 0x10, 0]),
            "",
        ),
        (
            "a claim of more",
            encode_frame(K::Answers, &[0xdd, 0xff, 0xff, 0xff, 0xff]),
            "4096",
        ),
        (
            "a claim within",
            encode_frame(K::AppendEntries, &[0x95, 1, 1, 1, 1, 0xdc, 0x10, 0]),
            "",
        ),
        (
            "a claim of bytes",
            encode_frame(K::Forward, &[0x91, 0x92, 1, 0xc6, 0xff, 0xff, 0xff, 0xff]),
            "",
        ),
        (
            "a thousand deep",
            encode_frame(K::Answers, &[0x91; 1000]),
            "body of a Answers frame",
        ),
        (
            "a text for a number",
            encode_unchecked(K::Heartbeat, &(&text, 1, 1)),
            "",
        ),
        (
            "bytes for a list",
            encode_unchecked(K::Forward, &serde_bytes::Bytes::new(text.as_bytes())),
            "",
        ),
        ("a text for a frame", encode_unchecked(K::Digest, &text), ""),
    ];

    for (what, frame, says) in all {
        let error = decode_within_budget(what, &frame).unwrap_err();
        assert!(error.contains(says), "{what}: {error}");
    }
}

#[test]
fn long_refusal_texts_are_truncated() {
    let frame = encode_unchecked(
        FrameKind::Refuse,
        &(200_u8, "x".repeat(1 << 20), serde_bytes::Bytes::new(b"")),
    );
    let raw = decoder_with_input(&frame).next_raw().unwrap().unwrap();
    let (peak, refusal) = measure_peak_memory(|| Refusal::decode(&raw).unwrap());
    assert!(peak < 4 << 10, "{peak} bytes");
    assert!(refusal.to_string().len() <= 1024);
}

#[test]
fn an_oversized_configuration_needs_little_memory() {
    let mut configuration = vec![1, 0];
    configuration.extend(10_000_u16.to_be_bytes());
    configuration.extend((1..=10_000_u64).flat_map(u64::to_be_bytes));
    configuration.extend([0; 10]);
    let body = (
        7_u64,
        6_u64,
        302_u64,
        serde_bytes::Bytes::new(&configuration),
        serde_bytes::Bytes::new(&[7; 16]),
        1_u64,
        1_u32,
    );
    let frame = encode_unchecked(FrameKind::SnapshotOffer, &body);

    let raw = decoder_with_input(&frame).next_raw().unwrap().unwrap();
    let (peak, decoded) = measure_peak_memory(|| SnapshotFrame::decode(&raw).map(drop));
    assert!(
        peak <= frame.len() as u64 * MAX_MEMORY_PER_BYTE,
        "{peak} bytes"
    );
    assert!(
        decoded
            .unwrap_err()
            .to_string()
            .contains("the offer of a snapshot")
    );
}

#[test]
fn a_payload_does_not_keep_other_frames_in_memory() {
    // Other frames that were read at the same time are not kept in memory.
    let beats: Vec<u8> = (0..10_000)
        .flat_map(|_| frame_bytes(&encode(&heartbeat_frame(1))))
        .collect();
    for len in [1, 10 << 10, 64 << 10] {
        let data = Bytes::from(vec![7; len]);
        let short = encode(&Frame::Forward(vec![Forwarded { request: 1, data }]));

        let mut kept = None;
        let cost = measure(|| {
            let mut decoder = FrameDecoder::new(&Limits::default());
            *decoder.buffer_mut() = BytesMut::with_capacity(256 << 10);
            decoder.feed(short.as_bytes());
            decoder.feed(&beats[..(256 << 10) - short.len()]);
            let Ok(Some(Frame::Forward(items))) = decoder.next_frame() else {
                panic!("not what was sent");
            };
            kept = Some(items);
        });

        let bound = (short.len() * 16).max(1024);
        assert!(
            cost.bytes_current <= bound as i64 + 1024,
            "{len}: {} bytes",
            cost.bytes_current
        );
        assert_eq!(kept.unwrap()[0].data.len(), len);
    }
}
