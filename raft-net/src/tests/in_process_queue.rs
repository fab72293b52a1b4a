//! Frames between nodes in the same process: their limits, their order, and what happens when a connection ends.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use proptest::prelude::*;
use raft_core::{AppendEntries, Entry, EntryKind, LogId, LogIndex, NodeId, OpenMessage, Term};

use super::{
    NODE_1, NODE_2, Node, TEST_TIMEOUT, commit_frame, heartbeat_frame, local_node, long_frame,
    test_limits, wait_for_stats,
};
use crate::frame::check;
use crate::frame::field::MAX_NUMBER;
use crate::{
    Answer, EncodeError, ForwardOutcome, Forwarded, Frame, FrameDecoder, FrameEncoder, ITEMS_MAX,
    Limits, Listener, MANAGE_LEN_MAX, MANAGED_LEN_MAX, NotApplied, PeerSender, REASON_LEN_MAX,
    SendError,
};

/// Starts two nodes, and opens the main and the urgent connection from the first to the second.
async fn connected_nodes(address: &str, of_one: Limits) -> (Node, Node, PeerSender) {
    let mut one = Node::with_limits(local_node(NODE_1), of_one);
    let bound = Listener::bind(address).unwrap();
    let two = Node::with_listener(local_node(NODE_2), test_limits(), bound);
    one.local.list(NODE_2, address);
    let to_two = one.connect(NODE_2);
    one.wait_until_connected(NODE_2).await;
    wait_for_stats(&to_two, "both lanes", |stats| stats.urgent_connected).await;
    (one, two, to_two)
}

fn send(to: &PeerSender, frame: Frame) -> Result<(), SendError> {
    let mut encoder = FrameEncoder::new(&test_limits());
    to.try_send(encoder.encode_for(to, frame).unwrap())
}

/// Sends a frame that is received but not handled, so that further frames wait.
async fn block_receiver(to: &PeerSender, two: &mut Node) -> tokio::sync::OwnedSemaphorePermit {
    let held = two.block_batches().await;
    send(to, commit_frame(1)).unwrap();
    assert_eq!(two.next_batch().await.frames, [commit_frame(1)]);
    held
}

#[actix_rt::test]
async fn frames_count_as_queued_until_received() {
    const FRAME_COUNT: usize = 8;
    let narrow = Limits {
        queue_frames_max: FRAME_COUNT,
        urgent_frames_max: 2,
        ..test_limits()
    };
    let (_one, mut two, to_two) = connected_nodes("memory/frames:2", narrow).await;
    let held = block_receiver(&to_two, &mut two).await;

    for term in 2..10 {
        send(&to_two, commit_frame(term)).unwrap();
    }
    let full = send(&to_two, commit_frame(10)).unwrap_err();
    assert!(
        matches!(
            full,
            SendError::Full {
                peer: NODE_2,
                frames: FRAME_COUNT,
                ..
            }
        ),
        "{full:?}"
    );

    // The urgent connection has its own queue. Its first frame is received, and waits until the batch of the main
    // connection was handled.
    send(&to_two, heartbeat_frame(1)).unwrap();
    assert_eq!(two.next_batch().await.frames, [heartbeat_frame(1)]);
    for term in [2, 3] {
        send(&to_two, heartbeat_frame(term)).unwrap();
    }
    let full = send(&to_two, heartbeat_frame(4)).unwrap_err();
    assert!(
        matches!(full, SendError::Full { frames: 2, .. }),
        "{full:?}"
    );

    let stats = to_two.stats();
    assert_eq!(
        (stats.queued_frames, stats.dropped_full),
        (FRAME_COUNT + 2, 2)
    );
    assert_eq!((stats.frames, stats.urgent_frames), (2, 1));

    drop(held);
    let mut came = Vec::new();
    while came.len() < FRAME_COUNT + 2 {
        came.extend(two.next_batch().await.frames);
    }
    let is_urgent = |frame: &Frame| [heartbeat_frame(2), heartbeat_frame(3)].contains(frame);
    let (urgent, others): (Vec<_>, Vec<_>) = came.into_iter().partition(is_urgent);
    assert_eq!(urgent, [2, 3].map(heartbeat_frame));
    assert!(others.into_iter().eq((2..10).map(commit_frame)));

    let stats = to_two.stats();
    assert_eq!((stats.queued_frames, stats.queued_bytes), (0, 0));
    send(&to_two, commit_frame(11)).unwrap();
    assert_eq!(two.next_batch().await.frames, [commit_frame(11)]);
}

#[actix_rt::test]
async fn bytes_count_as_queued_until_received() {
    const MAX_QUEUE_BYTES: usize = 1 << 20;
    let narrow = Limits {
        queue_bytes_max: MAX_QUEUE_BYTES,
        ..test_limits()
    };
    let (_one, mut two, to_two) = connected_nodes("memory/bytes:2", narrow).await;
    let held = block_receiver(&to_two, &mut two).await;

    let mut sent = 0;
    let full = loop {
        match send(&to_two, long_frame(100 << 10)) {
            Ok(()) => sent += 1,
            Err(full) => break full,
        }
    };
    assert_eq!(sent, 10);
    assert!(
        matches!(full, SendError::Full { frames: 10, .. }),
        "{full:?}"
    );
    let stats = to_two.stats();
    assert!(
        (1000 << 10..=MAX_QUEUE_BYTES).contains(&stats.queued_bytes),
        "{stats:?}"
    );

    let never = send(&to_two, long_frame(MAX_QUEUE_BYTES)).unwrap_err();
    assert!(matches!(never, SendError::TooLarge { .. }), "{never:?}");

    drop(held);
    wait_for_stats(&to_two, "all taken", |stats| stats.queued_frames == 0).await;
    let stats = to_two.stats();
    assert_eq!((stats.queued_bytes, stats.frames), (0, 11));
    assert!((1000 << 10..=MAX_QUEUE_BYTES).contains(&stats.queued_bytes_max));
    send(&to_two, long_frame(100 << 10)).unwrap();
}

#[actix_rt::test]
async fn frames_of_both_connections_arrive_before_their_end_is_reported() {
    let (_one, mut two, to_two) = connected_nodes("memory/last-words:2", test_limits()).await;
    let held = block_receiver(&to_two, &mut two).await;
    for term in 2..1000 {
        send(&to_two, commit_frame(term)).unwrap();
    }
    send(&to_two, heartbeat_frame(1)).unwrap();
    assert_eq!(two.next_batch().await.frames, [heartbeat_frame(1)]);
    send(&to_two, heartbeat_frame(2)).unwrap();
    to_two.stop();
    to_two.stopped().await;
    let stats = to_two.stats();
    assert!(!stats.connected);
    assert_eq!(stats.dropped_lost, 999, "what waited then counts as lost");
    drop(held);
    let frames = two.frames_until_closed().await.into_iter();
    let (main, urgent): (Vec<_>, Vec<_>) = frames.partition(|frame| *frame != heartbeat_frame(2));
    assert_eq!(urgent, [heartbeat_frame(2)]);
    assert!(main.into_iter().eq((2..1000).map(commit_frame)));
    let stats = to_two.stats();
    assert_eq!((stats.queued_frames, stats.dropped_lost), (0, 999));
}

#[actix_rt::test]
async fn frames_arrive_although_the_last_ping_cannot_be_answered() {
    let ping_interval = Duration::from_millis(20);
    let frequent_pings = Limits {
        ping_interval,
        ..test_limits()
    };
    let (_one, mut two, to_two) = connected_nodes("memory/last-ping:2", frequent_pings).await;
    let held = block_receiver(&to_two, &mut two).await;
    send(&to_two, commit_frame(2)).unwrap();
    // The next ping is read only after the connection was closed.
    tokio::time::sleep(2 * ping_interval).await;
    to_two.stop();
    to_two.stopped().await;
    drop(held);
    assert_eq!(two.frames_until_closed().await, [commit_frame(2)]);
}

#[actix_rt::test]
async fn pings_are_answered_during_a_flood_of_frames() {
    let frequent_pings = Limits {
        ping_interval: Duration::from_millis(20),
        ..test_limits()
    };
    let (_one, mut two, to_two) = connected_nodes("memory/flood:2", frequent_pings).await;
    let since = Instant::now();
    let before = to_two.ping_count();
    // There are always frames on the main connection, and none on the urgent one. A ping is only sent after the
    // previous one was answered.
    while to_two.ping_count() < before + 10 || to_two.stats().frames < 1000 {
        assert!(since.elapsed() < TEST_TIMEOUT, "{:?}", to_two.stats());
        while send(&to_two, commit_frame(1)).is_ok() {}
        tokio::task::yield_now().await;
        while two.inbound.try_recv().is_ok() {}
    }
    let stats = to_two.stats();
    assert_eq!((stats.connects, stats.urgent_connects), (1, 1));
}

fn payload_strategy(lengths: impl Strategy<Value = usize>) -> impl Strategy<Value = Bytes> {
    lengths.prop_map(|len| Bytes::from(vec![b'x'; len]))
}

fn number_strategy() -> impl Strategy<Value = u64> {
    prop_oneof![
        4 => 0_u64..300,
        2 => MAX_NUMBER - 2..=MAX_NUMBER,
        1 => MAX_NUMBER + 1..=MAX_NUMBER + 2,
        1 => Just(u64::MAX),
    ]
}

fn outcome_strategy() -> impl Strategy<Value = ForwardOutcome> {
    let place = || {
        (
            number_strategy().prop_map(LogIndex),
            number_strategy().prop_map(Term),
        )
    };
    let reason = || {
        let long = REASON_LEN_MAX - 1..REASON_LEN_MAX + 2;
        prop_oneof![
            payload_strategy(0_usize..20),
            payload_strategy(long),
            Just(Bytes::from_static(b"\xff"))
        ]
    };

    prop_oneof![
        (place(), payload_strategy(0_usize..400)).prop_map(|((index, term), response)| {
            ForwardOutcome::Committed {
                index,
                term,
                response,
            }
        }),
        (place(), reason()).prop_map(|((index, term), reason)| {
            ForwardOutcome::Refused {
                index,
                term,
                reason,
            }
        }),
        place().prop_map(|(index, term)| ForwardOutcome::NotApplied {
            why: NotApplied::Cancelled { index, term },
        }),
        place().prop_map(|(index, term)| ForwardOutcome::NotApplied {
            why: NotApplied::AnswerForgotten { index, term },
        }),
        any::<Option<u64>>().prop_map(|leader| ForwardOutcome::NotLeader {
            leader: leader.map(NodeId),
        }),
        any::<u64>().prop_map(|max| ForwardOutcome::TooLarge { max }),
        Just(ForwardOutcome::Busy),
    ]
}

/// Generates AppendEntries frames whose entries are usually, but not always, consecutive.
fn append_strategy() -> impl Strategy<Value = Frame> {
    let entry = (0_u64..2, 0_u64..40, payload_strategy(0_usize..300))
        .prop_map(|(rise, gap, data)| (rise, u64::from(gap == 0), data));
    let entries = prop::collection::vec(entry, 0..12);

    (
        number_strategy(),
        number_strategy(),
        number_strategy(),
        0_u64..12,
        entries,
    )
        .prop_map(|(prev_term, prev_index, commit, above, entries)| {
            let mut term = prev_term;
            let mut index = prev_index;
            let entries: Arc<[Entry]> = entries
                .into_iter()
                .map(|(rise, gap, data)| {
                    term = term.saturating_add(rise);
                    index = index.saturating_add(1 + gap);
                    Entry::new(Term(term), LogIndex(index), EntryKind::Command, data)
                })
                .collect();

            let message = AppendEntries {
                term: Term(prev_term.saturating_add(above)),
                prev: LogId::new(Term(prev_term), LogIndex(prev_index)),
                entries,
                commit: LogIndex(commit),
            };
            Frame::Raft(OpenMessage::AppendEntries(message).into())
        })
}

fn frame_strategy() -> impl Strategy<Value = Frame> {
    let forwarded = || {
        let item = (any::<u64>(), payload_strategy(0_usize..600));
        item.prop_map(|(request, data)| Forwarded { request, data })
    };
    let answer = (any::<u64>(), outcome_strategy())
        .prop_map(|(request, outcome)| Answer { request, outcome });
    let short = Forwarded {
        request: u64::MAX,
        data: Bytes::new(),
    };

    prop_oneof![
        prop::collection::vec(forwarded(), 0..8).prop_map(Frame::Forward),
        (ITEMS_MAX - 1..ITEMS_MAX + 2)
            .prop_map(move |items| Frame::Forward(vec![short.clone(); items])),
        prop::collection::vec(answer, 0..12).prop_map(Frame::Answers),
        append_strategy(),
        (
            any::<u64>(),
            payload_strategy(MANAGE_LEN_MAX - 2..MANAGE_LEN_MAX + 3)
        )
            .prop_map(|(request, data)| Frame::Manage { request, data }),
        (
            any::<u64>(),
            payload_strategy(MANAGED_LEN_MAX - 2..MANAGED_LEN_MAX + 3)
        )
            .prop_map(|(request, data)| Frame::Managed { request, data }),
        (
            number_strategy().prop_map(LogIndex),
            any::<u128>(),
            any::<bool>()
        )
            .prop_map(|(index, digest, announced)| Frame::Digest {
                index,
                digest,
                announced
            }),
        number_strategy().prop_map(heartbeat_frame),
    ]
}

proptest! {
    /// Frames within a process obey the same limits as encoded ones. Their length is an estimate, which is too high by
    /// at most 40 bytes for each item.
    #[test]
    fn frames_within_a_process_obey_the_same_limits(
        frame in frame_strategy(),
        frame_len_max in prop_oneof![500_usize..4000, Just(300_000), Just(8 << 20)],
    ) {
        let limits = Limits { frame_len_max, ..Limits::default() };
        let encoded = FrameEncoder::new(&limits).encode(&frame);
        match (check(&frame, frame_len_max), encoded) {
            (Ok(content), Ok(encoded)) => {
                prop_assert!(content.max_encoded_len() >= encoded.len());
                prop_assert_eq!(content.kind, encoded.kind());
                let mut decoder = FrameDecoder::new(&limits);
                decoder.feed(encoded.as_bytes());
                prop_assert_eq!(decoder.next_frame().unwrap(), Some(frame));
            }
            (Ok(content), Err(EncodeError::TooLong { len, max })) => {
                prop_assert!(len > max && content.max_encoded_len() >= len);
            }
            (Err(here), Err(there)) => prop_assert_eq!(here.to_string(), there.to_string()),
            (here, there) => prop_assert!(false, "{:?}, but {:?}", here, there),
        }
    }
}
