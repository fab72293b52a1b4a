//! `fixtures/frames.hex` has an example of every frame. The bytes of a released version never change. A new kind gets a
//! new line.

mod refusals;

use std::fmt::Write;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use raft_core::membership::Configuration;
use raft_core::{
    AppendEntries, AppendOutcome, AppendResponse, ClusterId, CommitAdvanced, DurableMessage, Entry,
    EntryKind, Heartbeat, HeartbeatResponse, Incarnation, InstallSnapshot, LogId, LogIndex, NodeId,
    OpenMessage, PreVote, PreVoteResponse, ReadBatch, ReadIndex, ReadIndexResponse, RequestVote,
    Round, SnapshotMeta, Term, TimeoutNow, VoteResponse,
};

use crate::frame::field::{MAX_NUMBER, decode_array};
use crate::handshake::{Address, Extra, HandshakeInfo};
use crate::snapshot::wire::SnapshotFrame;
use crate::{
    Abilities, Answer, CertificateProblem, DiskState, EncodedFrame, ForwardOutcome, Forwarded,
    Frame, FrameDecoder, FrameEncoder, FrameKind, Limits, NotApplied, NotTaken, Refusal,
    SnapshotOffer, WhyNotTaken, inquiry,
};

pub(super) use refusals::refusals;

/// The text used for all refusals in the fixtures. Real texts can change, because they are not part of the format.
const REFUSAL_TEXT: &str = "why";

const FROZEN_FRAMES: &str = include_str!("../../fixtures/frames.hex");

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

/// Examples of all frames of established connections.
pub(super) fn example_frames() -> Vec<(&'static str, Frame)> {
    let open = |message: OpenMessage| Frame::Raft(message.into());
    let durable = |message: DurableMessage| Frame::Raft(message.into());
    let term = Term(7);
    let entry = |term, index, kind, data: &'static [u8]| {
        Entry::new(Term(term), LogIndex(index), kind, Bytes::from_static(data))
    };
    let entries: Arc<[Entry]> = [
        entry(6, 301, EntryKind::Birth, b"who"),
        entry(6, 302, EntryKind::Command, b"hello"),
        entry(7, 303, EntryKind::Noop, b""),
        entry(7, 304, EntryKind::Configuration, b"they"),
    ]
    .into();
    let answer = |request, outcome| Answer { request, outcome };
    let batch = ReadBatch {
        start: u64::MAX,
        number: 17,
    };
    let rejected = AppendOutcome::Rejected {
        prev: LogIndex(300),
        hint: log_id(4, 250),
    };

    vec![
        (
            "append_entries",
            open(OpenMessage::AppendEntries(AppendEntries {
                term,
                prev: log_id(6, 300),
                entries,
                commit: LogIndex(299),
            })),
        ),
        (
            "append_entries_empty",
            open(OpenMessage::AppendEntries(AppendEntries {
                term: Term(MAX_NUMBER),
                prev: log_id(MAX_NUMBER, MAX_NUMBER),
                entries: [].into(),
                commit: LogIndex(MAX_NUMBER),
            })),
        ),
        (
            "heartbeat",
            open(OpenMessage::Heartbeat(Heartbeat {
                term,
                commit: LogIndex(299),
                round: Round(1000),
            })),
        ),
        (
            "heartbeat_response",
            open(OpenMessage::HeartbeatResponse(HeartbeatResponse {
                term,
                round: Round(1000),
            })),
        ),
        (
            "commit_advanced",
            open(OpenMessage::CommitAdvanced(CommitAdvanced {
                term,
                commit: LogIndex(303),
            })),
        ),
        (
            "pre_vote",
            open(OpenMessage::PreVote(PreVote {
                term,
                last: log_id(6, 302),
                transfer: true,
            })),
        ),
        (
            "pre_vote_response",
            open(OpenMessage::PreVoteResponse(PreVoteResponse {
                term,
                granted: true,
            })),
        ),
        (
            "timeout_now",
            open(OpenMessage::TimeoutNow(TimeoutNow { term })),
        ),
        (
            "read_index",
            open(OpenMessage::ReadIndex(ReadIndex { term, batch })),
        ),
        (
            "read_index_response",
            open(OpenMessage::ReadIndexResponse(ReadIndexResponse {
                term,
                batch,
                index: Some(LogIndex(303)),
            })),
        ),
        (
            "read_index_response_later",
            open(OpenMessage::ReadIndexResponse(ReadIndexResponse {
                term,
                batch,
                index: None,
            })),
        ),
        (
            "request_vote",
            durable(DurableMessage::RequestVote(RequestVote {
                term,
                last: log_id(6, 302),
                transfer: false,
            })),
        ),
        (
            "request_vote_transfer",
            durable(DurableMessage::RequestVote(RequestVote {
                term,
                last: log_id(6, 302),
                transfer: true,
            })),
        ),
        (
            "vote_response",
            durable(DurableMessage::VoteResponse(VoteResponse {
                term,
                granted: false,
            })),
        ),
        (
            "append_accepted",
            durable(DurableMessage::AppendResponse(AppendResponse {
                term,
                outcome: AppendOutcome::Accepted {
                    matched: LogIndex(303),
                },
            })),
        ),
        (
            "append_rejected",
            durable(DurableMessage::AppendResponse(AppendResponse {
                term,
                outcome: rejected,
            })),
        ),
        (
            "forward",
            Frame::Forward(vec![
                Forwarded {
                    request: u64::MAX,
                    data: Bytes::from_static(b"hello"),
                },
                Forwarded {
                    request: 0,
                    data: Bytes::new(),
                },
            ]),
        ),
        (
            "answers",
            Frame::Answers(vec![
                answer(
                    1,
                    ForwardOutcome::Committed {
                        index: LogIndex(303),
                        term,
                        response: Bytes::from_static(b"done"),
                    },
                ),
                answer(
                    2,
                    ForwardOutcome::NotLeader {
                        leader: Some(NodeId(3)),
                    },
                ),
                answer(3, ForwardOutcome::NotLeader { leader: None }),
                answer(4, ForwardOutcome::Busy),
                answer(5, ForwardOutcome::TooLarge { max: 1 << 20 }),
                answer(6, ForwardOutcome::Superseded),
                answer(7, ForwardOutcome::Unknown),
            ]),
        ),
        (
            "answers_not_run",
            Frame::Answers(not_applied_outcomes(term).collect()),
        ),
        (
            "digest",
            Frame::Digest {
                index: LogIndex(303),
                digest: 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10,
                announced: true,
            },
        ),
        (
            "digest_answered",
            Frame::Digest {
                index: LogIndex(MAX_NUMBER),
                digest: u128::MAX,
                announced: false,
            },
        ),
        (
            "manage",
            Frame::Manage {
                request: u64::MAX,
                data: Bytes::from_static(b"remove 3"),
            },
        ),
        (
            "managed",
            Frame::Managed {
                request: 0,
                data: Bytes::new(),
            },
        ),
    ]
}

/// Returns example answers for proposals that had no effect on the state machine.
fn not_applied_outcomes(term: Term) -> impl Iterator<Item = Answer> {
    let index = LogIndex(303);
    let why = |why| ForwardOutcome::NotApplied { why };
    let refused = |reason| ForwardOutcome::Refused {
        index,
        term,
        reason: Bytes::from_static(reason),
    };
    let outcomes = vec![
        refused("zu wenig Geld: 3 €".as_bytes()),
        refused(b""),
        why(NotApplied::AnswerForgotten { index, term }),
        why(NotApplied::Cancelled { index, term }),
        why(NotApplied::SessionExpired),
        why(NotApplied::BeyondWindow),
        why(NotApplied::Acknowledged),
        why(NotApplied::TooManySessions),
        why(NotApplied::Malformed),
    ];
    let answer = |(request, outcome)| Answer { request, outcome };
    (1..).zip(outcomes).map(answer)
}

/// Examples of all frames of snapshot connections.
fn snapshot_frames() -> Vec<(&'static str, SnapshotFrame)> {
    let not_taken = |why| {
        SnapshotFrame::Done(Err(NotTaken {
            why,
            text: REFUSAL_TEXT.into(),
        }))
    };
    let mut configuration = Configuration::of([1, 2, 3].map(NodeId));
    configuration.learners.insert(NodeId(u64::MAX));
    let offer = SnapshotOffer {
        message: InstallSnapshot {
            term: Term(7),
            snapshot: SnapshotMeta {
                last: log_id(6, 302),
                configuration: Arc::new(configuration),
            },
        },
        id: 0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10,
        bytes: 1 << 33,
        chunk_bytes: 256 << 10,
    };
    let chunk = SnapshotFrame::Chunk {
        number: 32_767,
        data: Bytes::from_static(b"state"),
    };

    let mut all = vec![
        ("snapshot_offer", SnapshotFrame::Offer(offer)),
        ("snapshot_wanted", SnapshotFrame::Accept { from: 1000 }),
        ("snapshot_chunk", chunk),
        ("snapshot_arrived", SnapshotFrame::Done(Ok(()))),
    ];

    let rejection_reasons = [
        ("snapshot_unwanted", WhyNotTaken::Unwanted),
        ("snapshot_busy", WhyNotTaken::Busy),
        ("snapshot_failed", WhyNotTaken::Failed),
        ("snapshot_unsound", WhyNotTaken::Unsound),
        ("snapshot_too_large", WhyNotTaken::TooLarge),
        ("snapshot_out_of_order", WhyNotTaken::OutOfOrder),
        ("snapshot_wrong_length", WhyNotTaken::WrongLength),
        ("snapshot_trailing", WhyNotTaken::Trailing),
        ("snapshot_malformed", WhyNotTaken::Malformed),
        ("snapshot_slow", WhyNotTaken::Slow),
        ("snapshot_from_the_future", WhyNotTaken::Other(200)),
    ];
    all.extend(rejection_reasons.map(|(name, why)| (name, not_taken(why))));
    all
}

/// Examples of hello and `Welcome` frames.
fn example_handshakes() -> [(&'static str, FrameKind, HandshakeInfo); 6] {
    let members_without_folders = HandshakeInfo {
        version_min: 1,
        version_max: 1,
        cluster: None,
        from: NodeId(1),
        to: NodeId(2),
        incarnation: Incarnation(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10),
        start_count: 3,
        process_nonce: 0xfeed,
        expected_incarnation: None,
        disk_state: DiskState {
            term: Term(7),
            last: log_id(6, 302),
        },
        members: [1, 2, u64::MAX].map(NodeId).into(),
        address: Address::default(),
        extra: Extra::default(),
    };
    let members_with_folders = HandshakeInfo {
        cluster: Some(ClusterId(u128::MAX)),
        expected_incarnation: Some(Incarnation(1)),
        disk_state: DiskState {
            term: Term(MAX_NUMBER),
            last: log_id(MAX_NUMBER, MAX_NUMBER),
        },
        members: [1, 2].map(NodeId).into(),
        address: Address("node-1.example:7001".into()),
        ..members_without_folders.clone()
    };
    let abilities = Abilities {
        features: Abilities::VERSION_SWITCH,
        machine_version: 7,
        max_command_bytes: 4 << 20,
        ..Abilities::default()
    };
    [
        ("hello", FrameKind::Hello, members_without_folders),
        ("welcome", FrameKind::Welcome, members_with_folders.clone()),
        (
            "snapshot_hello",
            FrameKind::SnapshotHello,
            members_with_folders.clone(),
        ),
        (
            "urgent_hello",
            FrameKind::UrgentHello,
            members_with_folders.clone(),
        ),
        (
            "hello_with_abilities",
            FrameKind::Hello,
            HandshakeInfo {
                extra: Extra {
                    nonce: 0,
                    abilities,
                },
                ..members_with_folders.clone()
            },
        ),
        (
            "welcome_with_nonce_and_abilities",
            FrameKind::Welcome,
            HandshakeInfo {
                extra: Extra {
                    nonce: 0xfeed_0000_0000_beef,
                    abilities,
                },
                ..members_with_folders
            },
        ),
    ]
}

/// Returns examples of the frames whose body is a single number.
fn number_only_frames() -> [(&'static str, FrameKind, u64); 3] {
    [
        ("confirm", FrameKind::Confirm, 0x0102_0304_0506_0708),
        ("ping", FrameKind::Ping, 1000),
        ("pong", FrameKind::Pong, u64::MAX),
    ]
}

fn example_inquiries() -> [(&'static str, FrameKind, &'static [u8]); 2] {
    [
        ("visit", FrameKind::Visit, b"who?"),
        ("visit_answer", FrameKind::VisitAnswer, b""),
    ]
}

fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut hex, byte| {
        let _ = write!(hex, "{byte:02x}");
        hex
    })
}

fn from_hex(hex: &str) -> Vec<u8> {
    (0..hex.len())
        .step_by(2)
        .map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap())
        .collect()
}

fn fixture_bytes(name: &str) -> Vec<u8> {
    let line = FROZEN_FRAMES
        .lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
    from_hex(line.unwrap_or_else(|| panic!("no fixture of {name}")))
}

/// Returns all example frames, encoded by the current code.
fn encoded_examples() -> Vec<(&'static str, EncodedFrame)> {
    let limits = Limits::default();
    let mut encoder = FrameEncoder::new(&limits);
    let mut all = Vec::new();

    for (name, kind, introduction) in example_handshakes() {
        all.push((name, introduction.encode(kind, &limits).unwrap()));
    }
    for (name, kind, number) in number_only_frames() {
        all.push((name, encoder.encode_body(kind, &(number,), 0).unwrap()));
    }
    for (name, kind, data) in example_inquiries() {
        all.push((
            name,
            inquiry::encode(kind, &Bytes::from_static(data)).unwrap(),
        ));
    }
    for (name, refusal, _) in refusals() {
        all.push((
            name,
            refusal
                .encode_with_text(REFUSAL_TEXT.to_owned(), &limits)
                .unwrap(),
        ));
    }
    for (name, frame) in example_frames() {
        all.push((name, encoder.encode(&frame).unwrap()));
    }
    for (name, frame) in snapshot_frames() {
        all.push((name, frame.encode(&mut encoder).unwrap()));
    }

    all
}

#[test]
fn every_frame_encodes_to_its_frozen_bytes() {
    let now: String = encoded_examples()
        .iter()
        .map(|(name, frame)| format!("{name} {}\n", to_hex(frame.as_bytes())))
        .collect();
    assert!(
        now == FROZEN_FRAMES,
        "the format has changed; if no released version is concerned, fixtures/frames.hex \
         becomes:\n{now}"
    );
}

#[test]
fn every_frozen_frame_decodes_to_its_value() {
    let limits = Limits::default();
    let read = |name| {
        let mut decoder = FrameDecoder::new(&limits);
        decoder.feed(&fixture_bytes(name));
        let frame = decoder.next_raw().unwrap().unwrap();
        assert!(decoder.buffer_mut().is_empty());
        frame
    };

    for (name, kind, introduction) in example_handshakes() {
        let frame = read(name);
        assert_eq!(frame.kind, kind);
        assert_eq!(HandshakeInfo::decode(&frame).unwrap(), introduction);
    }

    for (name, kind, number) in number_only_frames() {
        let frame = read(name);
        assert_eq!(frame.kind, kind);
        assert_eq!(
            decode_array::<(u64,)>(kind, &frame.body).unwrap(),
            (number,)
        );
        assert!(Frame::take(frame.kind, &frame.body).is_err(), "{name}");
    }

    for (name, kind, data) in example_inquiries() {
        let frame = read(name);
        assert_eq!(frame.kind, kind);
        assert_eq!(inquiry::decode_inquiry_frame(&frame).unwrap(), data);
        assert!(Frame::take(frame.kind, &frame.body).is_err(), "{name}");
    }

    for (name, _, refusal) in refusals() {
        assert_eq!(Refusal::decode(&read(name)).unwrap(), refusal, "{name}");
    }

    for (name, frame) in example_frames() {
        let raw = read(name);
        assert_eq!(Frame::take(raw.kind, &raw.body).unwrap(), frame, "{name}");
    }

    for (name, frame) in snapshot_frames() {
        let raw = read(name);
        assert_eq!(SnapshotFrame::decode(&raw).unwrap(), frame, "{name}");
        assert!(Frame::take(raw.kind, &raw.body).is_err(), "{name}");
    }
}

#[test]
fn every_kind_has_a_fixture() {
    let kinds: Vec<u8> = FROZEN_FRAMES
        .lines()
        .filter_map(|line| line.split(' ').nth(1))
        .map(|frame| from_hex(frame)[5])
        .collect();
    for kind in FrameKind::ALL {
        assert!(kinds.contains(&(*kind as u8)), "no fixture of {kind:?}");
    }
}
