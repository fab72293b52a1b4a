//! The bodies of messages are MessagePack arrays of their fields, whatever the fields contain.

use bytes::Bytes;
use raft_core::{
    AppendOutcome, AppendResponse, CommitAdvanced, DurableMessage, Heartbeat, HeartbeatResponse,
    LogId, LogIndex, OpenMessage, PreVote, PreVoteResponse, ReadBatch, ReadIndex,
    ReadIndexResponse, RequestVote, Round, Term, TimeoutNow, VoteResponse,
};
use serde::Serialize;
use serde_bytes::ByteArray;

use super::encode;
use crate::frame::field::MAX_NUMBER;
use crate::frame::header::HEADER_LEN;
use crate::snapshot::wire::SnapshotFrame;
use crate::{Frame, FrameEncoder};

/// The lowest and the highest value of each MessagePack integer width.
const BOUNDARY_NUMBERS: [u64; 10] = [
    0,
    127,
    128,
    255,
    256,
    65_535,
    65_536,
    u32::MAX as u64,
    1 << 32,
    MAX_NUMBER,
];

fn to_msgpack(fields: &impl Serialize) -> Vec<u8> {
    rmp_serde::to_vec(fields).unwrap()
}

/// Returns example messages with `n` in all numeric fields, each with its expected body.
fn example_messages(n: u64, flag: bool) -> Vec<(Frame, Vec<u8>)> {
    let term = Term(n);
    let index = LogIndex(n);
    let round = Round(n);
    let last = LogId::new(term, index);
    let transfer = flag;
    let granted = flag;
    let batch = ReadBatch {
        start: n,
        number: !n,
    };

    let read = |index| ReadIndexResponse { term, batch, index };
    let open = |message: OpenMessage, body| (Frame::Raft(message.into()), body);
    let durable = |message: DurableMessage, body| (Frame::Raft(message.into()), body);
    let response = |outcome| DurableMessage::AppendResponse(AppendResponse { term, outcome });

    vec![
        open(
            OpenMessage::Heartbeat(Heartbeat {
                term,
                commit: index,
                round,
            }),
            to_msgpack(&(n, n, n)),
        ),
        open(
            OpenMessage::HeartbeatResponse(HeartbeatResponse { term, round }),
            to_msgpack(&(n, n)),
        ),
        open(
            OpenMessage::CommitAdvanced(CommitAdvanced {
                term,
                commit: index,
            }),
            to_msgpack(&(n, n)),
        ),
        open(
            OpenMessage::PreVote(PreVote {
                term,
                last,
                transfer,
            }),
            to_msgpack(&(n, n, n, flag)),
        ),
        open(
            OpenMessage::PreVoteResponse(PreVoteResponse { term, granted }),
            to_msgpack(&(n, flag)),
        ),
        open(
            OpenMessage::TimeoutNow(TimeoutNow { term }),
            to_msgpack(&(n,)),
        ),
        open(
            OpenMessage::ReadIndex(ReadIndex { term, batch }),
            to_msgpack(&(n, n, !n)),
        ),
        open(
            OpenMessage::ReadIndexResponse(read(Some(index))),
            to_msgpack(&(n, n, !n, n)),
        ),
        open(
            OpenMessage::ReadIndexResponse(read(None)),
            to_msgpack(&(n, n, !n, ())),
        ),
        durable(
            DurableMessage::RequestVote(RequestVote {
                term,
                last,
                transfer,
            }),
            to_msgpack(&(n, n, n, flag)),
        ),
        durable(
            DurableMessage::VoteResponse(VoteResponse { term, granted }),
            to_msgpack(&(n, flag)),
        ),
        durable(
            response(AppendOutcome::Accepted { matched: index }),
            to_msgpack(&(n, n)),
        ),
        durable(
            response(AppendOutcome::Rejected {
                prev: index,
                hint: last,
            }),
            to_msgpack(&(n, n, n, n)),
        ),
        (
            Frame::Digest {
                index,
                digest: u128::from(n) << 64 | u128::from(!n),
                announced: flag,
            },
            to_msgpack(&(
                n,
                ByteArray::new((u128::from(n) << 64 | u128::from(!n)).to_be_bytes()),
                flag,
            )),
        ),
    ]
}

#[test]
fn fields_of_every_length_are_encoded_as_messagepack() {
    for n in BOUNDARY_NUMBERS {
        for (frame, body) in example_messages(n, n % 2 == 0) {
            let encoded = encode(&frame);
            assert_eq!(encoded.as_bytes()[HEADER_LEN..], body, "{frame:?}");
            let decoded = Frame::take(encoded.kind(), &body.into());
            assert_eq!(decoded.unwrap(), frame);
        }
    }
}

#[test]
fn payloads_of_every_length_are_encoded_as_messagepack() {
    for len in [0, 1, 255, 256, 60_000] {
        let data = Bytes::from(vec![7; len]);
        let binary = serde_bytes::Bytes::new(&data);
        let request = !0;
        let number = len as u64;
        let manage = Frame::Manage {
            request,
            data: data.clone(),
        };
        let encoded = encode(&manage);
        assert_eq!(
            encoded.as_bytes()[HEADER_LEN..],
            to_msgpack(&(request, binary))
        );
        let chunk = SnapshotFrame::Chunk {
            number,
            data: data.clone(),
        };
        let encoded = chunk.encode(&mut FrameEncoder::for_snapshots()).unwrap();
        assert_eq!(
            encoded.as_bytes()[HEADER_LEN..],
            to_msgpack(&(number, binary))
        );
    }
}
