//! Fuzz targets for frames of established connections.

use raft_core::{Config, Effect, Envelope, Input, Message, NodeId, Raft, Recovered, Violation};

use super::{FragmentedStream, FuzzInput, fix_checksums, raw_frame};
use crate::frame::RawFrame;
use crate::frame::field::decode_array;
use crate::frame::header::HEADER_LEN;
use crate::snapshot::wire::SnapshotFrame;
use crate::{
    DecodeError, EncodeError, Frame, FrameDecoder, FrameEncoder, FrameKind, Limits, inquiry,
};

/// The number of bytes at the start of the fuzzer's input that give the sizes of the pieces into which the stream is
/// split.
const PIECE_LENGTH_COUNT: usize = 7;
/// The capacity in bytes that a buffer may have regardless of how much was received.
const BASE_BUFFER_LEN: usize = 64 << 10;

/// Checks that `FrameDecoder` gives the same result however the bytes are split, and that it reserves memory only for
/// received bytes.
///
/// Bit 0 of the first byte says whether the checksums are corrected, and bit 1 whether the decoder is for a handshake.
/// The lengths of the pieces follow, and then the stream.
pub fn frame_pieces(data: &[u8]) {
    let Some(([flags, lengths @ ..], stream)) =
        data.split_first_chunk::<{ 1 + PIECE_LENGTH_COUNT }>()
    else {
        return;
    };
    let mut stream = stream.to_vec();
    if flags & 1 != 0 {
        fix_checksums(&mut stream);
    }
    let decoder = || match flags & 2 {
        0 => FrameDecoder::new(&Limits::default()),
        _ => FrameDecoder::for_handshake(&Limits::default()),
    };
    let whole = decode_stream(decoder(), FragmentedStream::new(&stream, &[]), usize::MAX);
    let pieces = decode_stream(
        decoder(),
        FragmentedStream::new(&stream, lengths),
        usize::from(u8::MAX),
    );
    assert_eq!(whole, pieces, "in pieces it is something else");
}

/// The frames of a stream, and the error that ended it.
#[derive(Debug, PartialEq)]
struct DecodedStream {
    frames: Vec<(FrameKind, Vec<u8>)>,
    error: Option<String>,
}

fn decode_stream(
    mut decoder: FrameDecoder,
    mut stream: FragmentedStream<'_>,
    piece_max: usize,
) -> DecodedStream {
    let mut frames = Vec::new();
    let mut fed = 0;

    loop {
        let piece = match piece_max {
            usize::MAX => std::mem::take(&mut stream.bytes),
            max => stream.next_piece(max),
        };
        if piece.is_empty() {
            return DecodedStream {
                frames,
                error: None,
            };
        }

        decoder.feed(piece);
        fed += piece.len();
        loop {
            let room = decoder.buffer_mut().capacity();
            assert!(
                room <= BASE_BUFFER_LEN + 2 * fed,
                "room for {room} of {fed}"
            );
            match decoder.next_raw() {
                Ok(Some(RawFrame { kind, body })) => frames.push((kind, body.to_vec())),
                Ok(None) => break,
                Err(error) => {
                    let error = Some(error.to_string());
                    return DecodedStream { frames, error };
                }
            }
        }
    }
}

/// Checks that any decodable frame body survives a round trip through the encoder, and that `raft-core` accepts it.
///
/// The first byte is the number of the kind. The rest is the body.
pub fn message(data: &[u8]) {
    let mut choices = FuzzInput(data);
    let Some(kind) = choices.next_kind() else {
        return;
    };
    let frame = raw_frame(kind, choices.0);

    if let Ok(decoded) = Frame::take(kind, &frame.body) {
        assert!(!kind.is_handshake());
        check_round_trip(&decoded);
        if let Frame::Raft(message) = decoded {
            check_core_accepts(message);
        }
    }

    if matches!(kind, FrameKind::Ping | FrameKind::Pong | FrameKind::Confirm) {
        let _ = decode_array::<(u64,)>(kind, &frame.body);
    }

    if matches!(kind, FrameKind::Visit | FrameKind::VisitAnswer)
        && let Ok(data) = inquiry::decode_inquiry_frame(&frame)
    {
        let again = inquiry::encode(kind, &data).expect("what was decoded can be encoded");
        let body = raw_frame(kind, &again.as_bytes()[HEADER_LEN..]);
        assert_eq!(inquiry::decode_inquiry_frame(&body).ok(), Some(data));
    }

    if let Ok(decoded) = SnapshotFrame::decode(&frame) {
        check_snapshot_round_trip(&decoded);
    }
}

fn check_round_trip(frame: &Frame) {
    let limits = Limits::default();
    let encoded = FrameEncoder::new(&limits)
        .encode(frame)
        .expect("what was decoded can be encoded");
    let mut decoder = FrameDecoder::new(&limits);
    decoder.feed(encoded.as_bytes());
    let again = decoder.next_frame().expect("what was encoded can be read");
    assert_eq!(again.as_ref(), Some(frame));
}

fn check_snapshot_round_trip(frame: &SnapshotFrame) {
    let mut encoder = FrameEncoder::for_snapshots();
    let encoded = match frame.encode(&mut encoder) {
        Ok(encoded) => encoded,
        // The offer can be decoded, but a receiver would reject it.
        Err(EncodeError::Offer { .. }) => return,
        Err(error) => panic!("what was decoded cannot be encoded: {error}"),
    };
    let mut decoder = FrameDecoder::new(&Limits::default());
    decoder.feed(encoded.as_bytes());
    let again = decoder
        .next_raw()
        .map(Option::unwrap)
        .and_then(|raw| SnapshotFrame::decode(&raw));
    assert_eq!(
        again.map_err(|error: DecodeError| error.to_string()),
        Ok(frame.clone())
    );
}

fn check_core_accepts(message: Message) {
    let id = NodeId(1);
    let from = NodeId(2);
    let config = Config::new(id, [1, 2, 3].map(NodeId));
    let mut core = Raft::new(config, Recovered::default()).expect("a new node");
    let to = id;
    let effects = core.step(Input::Received(Envelope { from, to, message }));
    let broken = |effect: &&Effect| matches!(effect, Effect::Halt(Violation::Invariant(_)));
    assert_eq!(effects.iter().find(broken), None);
    assert_eq!(core.invariants(), Ok(()));
}
