//! Members that send or receive snapshots in invalid ways.

use std::sync::atomic::Ordering;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use raft_core::membership::Configuration;
use raft_core::{LogIndex, NodeId, Term};
use test_support::asynchronous::{in_time, wait_until};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

use super::codec::encode_unchecked;
use super::snapshots::{CHUNK_BYTES, connect_as, offer, snapshot_content};
use super::{
    NODE_1, NODE_2, Node, SHORT_TIMEOUT, TEST_TIMEOUT, encode, heartbeat_frame, local_node,
    reset_after, test_limits,
};
use crate::handshake::read_frame;
use crate::snapshot::wire::SnapshotFrame;
use crate::{
    ChunkSource, DisconnectReason, DiskState, FrameDecoder, FrameEncoder, FrameKind, Limits,
    LocalNode, NotTaken, PeerEvent, SNAPSHOT_CHUNK_LEN_MAX, SnapshotOffer, TransferError,
    WhyNotTaken,
};

fn encode_snapshot_frame(frame: &SnapshotFrame) -> Vec<u8> {
    let mut encoder = FrameEncoder::for_snapshots();
    frame.encode(&mut encoder).unwrap().as_bytes().to_vec()
}

fn encoded_offer(bytes: u64) -> Vec<u8> {
    encode_snapshot_frame(&SnapshotFrame::Offer(offer(bytes)))
}

fn encoded_chunk(number: u64, len: u64) -> Vec<u8> {
    let data = Bytes::from(snapshot_content(0..len));
    encode_snapshot_frame(&SnapshotFrame::Chunk { number, data })
}

/// Encodes a snapshot offer that `change` makes invalid, bypassing the checks of the encoder.
fn invalid_offer(change: impl Fn(&mut SnapshotOffer)) -> Vec<u8> {
    let mut offer = offer(10);
    change(&mut offer);
    let snapshot = &offer.message.snapshot;
    let configuration = snapshot.configuration.encode();
    encode_unchecked(
        FrameKind::SnapshotOffer,
        &(
            offer.message.term.0,
            snapshot.last.term.0,
            snapshot.last.index.0,
            serde_bytes::Bytes::new(&configuration),
            serde_bytes::ByteArray::new(offer.id.to_be_bytes()),
            offer.bytes,
            offer.chunk_bytes,
        ),
    )
}

/// Waits for the last answer of the receiver, and ignores the others.
async fn last_answer(stream: &mut TcpStream) -> Result<(), NotTaken> {
    let mut decoder = FrameDecoder::for_handshake(&test_limits());
    loop {
        let frame = timeout(TEST_TIMEOUT, read_frame(stream, &mut decoder)).await;
        match SnapshotFrame::decode(&frame.unwrap().unwrap()).unwrap() {
            SnapshotFrame::Accept { .. } => {}
            SnapshotFrame::Done(result) => return result,
            other => panic!("{other:?}"),
        }
    }
}

#[actix_rt::test]
async fn invalid_transfers_are_rejected_with_the_reason() {
    use WhyNotTaken as W;
    let one = local_node(NODE_1);
    let two = Node::new(local_node(NODE_2));

    let len = CHUNK_BYTES as u64;
    let both = |first: Vec<u8>, second: Vec<u8>| [first, second].concat();
    let absurd = invalid_offer(|offer| offer.bytes = u64::MAX);
    let no_chunks = invalid_offer(|offer| offer.chunk_bytes = 0);
    let long_chunks = invalid_offer(|offer| offer.chunk_bytes = SNAPSHOT_CHUNK_LEN_MAX as u32 + 1);
    let term = invalid_offer(|offer| offer.message.term = Term(1));
    let index = invalid_offer(|offer| offer.message.snapshot.last.index = LogIndex(0));
    let no_members = invalid_offer(|offer| {
        offer.message.snapshot.configuration = Configuration::default().into()
    });
    let garbage = encode_unchecked(FrameKind::SnapshotOffer, &"what");
    let damaged = {
        let mut bytes = encoded_chunk(0, len);
        bytes[100] ^= 1;
        bytes
    };
    let too_long = encode_unchecked(
        FrameKind::SnapshotChunk,
        &(
            0_u64,
            serde_bytes::Bytes::new(&vec![0; SNAPSHOT_CHUNK_LEN_MAX + 200]),
        ),
    );

    let cases = [
        ("absurd length", absurd, W::TooLarge, 0),
        ("empty chunks", no_chunks, W::Unsound, 0),
        ("long chunks", long_chunks, W::Unsound, 0),
        ("a term before the last entry's", term, W::Unsound, 0),
        ("an index of 0", index, W::Unsound, 0),
        ("no members", no_members, W::Unsound, 0),
        ("no offer", garbage, W::Malformed, 0),
        ("a chunk first", encoded_chunk(0, len), W::Malformed, 0),
        (
            "a heartbeat first",
            encode(&heartbeat_frame(1)).as_bytes().to_vec(),
            W::Malformed,
            0,
        ),
        (
            "the wrong chunk",
            both(encoded_offer(3 * len), encoded_chunk(1, len)),
            W::OutOfOrder,
            1,
        ),
        (
            "a chunk twice",
            both(
                both(encoded_offer(3 * len), encoded_chunk(0, len)),
                encoded_chunk(0, len),
            ),
            W::OutOfOrder,
            1,
        ),
        (
            "too few bytes",
            both(encoded_offer(3 * len), encoded_chunk(0, len - 1)),
            W::WrongLength,
            1,
        ),
        (
            "too many bytes",
            both(encoded_offer(3 * len), encoded_chunk(0, len + 1)),
            W::WrongLength,
            1,
        ),
        (
            "too many in the last",
            both(encoded_offer(10), encoded_chunk(0, 11)),
            W::WrongLength,
            1,
        ),
        (
            "a frame that is too long",
            both(encoded_offer(3 * len), too_long),
            W::Malformed,
            1,
        ),
        (
            "a damaged chunk",
            both(encoded_offer(3 * len), damaged),
            W::Malformed,
            1,
        ),
        (
            "an offer twice",
            both(encoded_offer(3 * len), encoded_offer(3 * len)),
            W::Malformed,
            1,
        ),
        (
            "bytes behind the end",
            both(
                encoded_offer(10),
                both(encoded_chunk(0, 10), encoded_chunk(1, 1)),
            ),
            W::Trailing,
            1,
        ),
        (
            "a byte behind the end",
            both(encoded_offer(10), both(encoded_chunk(0, 10), vec![0])),
            W::Trailing,
            1,
        ),
    ];

    let mut begun = 0;
    for (name, bytes, expected, sinks) in cases {
        let counted = |stats: &crate::ReceptionStats| {
            let counted = stats.not_taken.get(&expected.number());
            counted.copied().unwrap_or_default()
        };
        let before = counted(&two.reception_stats().await);

        let mut stream = connect_as(&one, &two).await;
        stream.write_all(&bytes).await.unwrap();
        let refused = last_answer(&mut stream).await.unwrap_err();
        assert_eq!(refused.why, expected, "{name}: {refused}");

        begun += sinks;
        let folder = &two.snapshot_store;
        assert_eq!(folder.begun_count.load(Ordering::SeqCst), begun, "{name}");
        assert_eq!(
            folder.abandoned_count.load(Ordering::SeqCst),
            begun,
            "{name}"
        );
        assert_eq!(counted(&two.reception_stats().await), before + 1, "{name}");
    }
    assert!(
        two.snapshot_store
            .finished_snapshots
            .lock()
            .unwrap()
            .is_empty()
    );

    // The node still accepts a valid snapshot afterwards.
    let mut stream = connect_as(&one, &two).await;
    let good = both(encoded_offer(10), encoded_chunk(0, 10));
    stream.write_all(&good).await.unwrap();
    last_answer(&mut stream).await.unwrap();
}

fn short_timeouts() -> Limits {
    Limits {
        stall_timeout: SHORT_TIMEOUT * 2 / 3,
        snapshot_chunk_timeout: SHORT_TIMEOUT,
        snapshot_finish_timeout: SHORT_TIMEOUT,
        ..test_limits()
    }
}

#[actix_rt::test]
async fn a_slow_sender_is_rejected_and_can_resume() {
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::with_limits(local_node(NODE_2), short_timeouts());
    let begin = [
        encoded_offer(10 * CHUNK_BYTES as u64),
        encoded_chunk(0, CHUNK_BYTES as u64),
    ]
    .concat();

    let mut silent = connect_as(&one.local, &two).await;
    silent.write_all(&begin).await.unwrap();
    let slow = last_answer(&mut silent).await.unwrap_err();
    assert_eq!(slow.why, WhyNotTaken::Slow);

    // One byte at a time is too slow, even though there is progress.
    let mut trickling = connect_as(&one.local, &two).await;
    let again = encoded_offer(10 * CHUNK_BYTES as u64);
    trickling.write_all(&again).await.unwrap();
    let start = Instant::now();
    for byte in encoded_chunk(1, CHUNK_BYTES as u64) {
        if trickling.write_all(&[byte]).await.is_err() {
            break;
        }
        assert!(start.elapsed() < TEST_TIMEOUT, "it is read for ever");
        sleep(Duration::from_millis(20)).await;
    }
    let stats = two.reception_stats().await;
    assert_eq!(
        stats.not_taken.get(&WhyNotTaken::Slow.number()),
        Some(&2),
        "{stats:?}"
    );
    let sender = one.snapshot_sender();
    // On a busy machine, a real sender can miss the short timeouts, too.
    while two.reception_stats().await.arrived == 0 {
        assert!(start.elapsed() < TEST_TIMEOUT, "it never arrives");
        one.offer_snapshot(&sender, NODE_2, two.address, 10 * CHUNK_BYTES as u64);
        let _ = one.next_transfer_result().await;
    }
    let stats = two.reception_stats().await;
    assert!(stats.resumed >= 2 && stats.chunks == 10, "{stats:?}");
}

/// Accepts a connection as node 2, and answers the handshake and the offer.
async fn accept_as_receiver(socket: &TcpListener, local: &LocalNode, wanted: u64) -> TcpStream {
    let (mut stream, _) = in_time(socket.accept()).await.unwrap();
    let mut decoder = FrameDecoder::new(&test_limits());
    let hello = in_time(read_frame(&mut stream, &mut decoder))
        .await
        .unwrap();
    assert_eq!(hello.kind, FrameKind::SnapshotHello);
    let welcome = local
        .handshake_info(NODE_1)
        .encode(FrameKind::Welcome, &test_limits())
        .unwrap();
    stream.write_all(welcome.as_bytes()).await.unwrap();
    let confirm = in_time(read_frame(&mut stream, &mut decoder))
        .await
        .unwrap();
    assert_eq!(confirm.kind, FrameKind::Confirm);
    let offer = in_time(read_frame(&mut stream, &mut decoder))
        .await
        .unwrap();
    assert_eq!(offer.kind, FrameKind::SnapshotOffer);
    let wanted = encode_snapshot_frame(&SnapshotFrame::Accept { from: wanted });
    stream.write_all(&wanted).await.unwrap();
    stream
}

#[actix_rt::test]
async fn a_receiver_that_does_not_respond_ends_the_transfer() {
    let mut one = Node::with_limits(local_node(NODE_1), short_timeouts());
    let two = local_node(NODE_2);
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let sender = one.snapshot_sender();

    one.offer_snapshot(&sender, NODE_2, address, 64 << 20);
    let _reads_nothing = accept_as_receiver(&socket, &two, 0).await;
    let stalled = one.next_transfer_result().await;
    assert!(
        matches!(stalled, Err(TransferError::Lost(_))),
        "{stalled:?}"
    );

    one.offer_snapshot(&sender, NODE_2, address, 10);
    let _answers_nothing = accept_as_receiver(&socket, &two, 0).await;
    let silent = one.next_transfer_result().await;
    assert!(
        matches!(
            silent,
            Err(TransferError::Lost(DisconnectReason::Stalled(_)))
        ),
        "{silent:?}"
    );

    // The receiver sends nothing.
    one.offer_snapshot(&sender, NODE_2, address, 10);
    let (_mute, _) = in_time(socket.accept()).await.unwrap();
    let limit = Duration::from_millis(100);
    assert!(timeout(limit, one.sent_snapshots.recv()).await.is_err());
    sender.stop();
    assert!(matches!(
        one.next_transfer_result().await,
        Err(TransferError::Stopped)
    ));
}

#[actix_rt::test]
async fn an_invalid_answer_ends_the_transfer() {
    let mut one = Node::new(local_node(NODE_1));
    let two = local_node(NODE_2);
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let sender = one.snapshot_sender();

    one.offer_snapshot(&sender, NODE_2, address, 10);
    let _beyond = accept_as_receiver(&socket, &two, 2).await;
    let beyond = one.next_transfer_result().await;
    assert!(
        matches!(
            beyond,
            Err(TransferError::Lost(DisconnectReason::Malformed(_)))
        ),
        "{beyond:?}"
    );

    // The receiver confirms the snapshot before it was sent.
    one.offer_snapshot(&sender, NODE_2, address, 64 << 20);
    let mut early = accept_as_receiver(&socket, &two, 0).await;
    let arrived = encode_snapshot_frame(&SnapshotFrame::Done(Ok(())));
    early.write_all(&arrived).await.unwrap();
    let early = one.next_transfer_result().await;
    assert!(
        matches!(
            early,
            Err(TransferError::Lost(DisconnectReason::Malformed(_)))
        ),
        "{early:?}"
    );
}

/// A chunk source that reports each requested chunk number, and blocks until the test sends the chunk.
struct SlowSource {
    requested_chunks: mpsc::Sender<u64>,
    chunks: mpsc::Receiver<Bytes>,
}

impl ChunkSource for SlowSource {
    fn chunk(&mut self, number: u64) -> Result<Bytes, String> {
        self.requested_chunks.send(number).unwrap();
        Ok(self.chunks.recv_timeout(TEST_TIMEOUT).unwrap())
    }
}

#[actix_rt::test]
#[cfg_attr(windows, ignore = "Windows discards unread data at a reset")]
async fn a_sender_with_a_slow_disk_learns_why_the_receiver_closed_the_connection() {
    let mut one = Node::new(local_node(NODE_1));
    let two = local_node(NODE_2);
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap().to_string();
    let (asked, requests) = mpsc::channel();
    let (disk, chunks) = mpsc::channel();
    let source = Box::new(SlowSource {
        requested_chunks: asked,
        chunks,
    });
    let sender = one.snapshot_sender();
    sender.send(
        NODE_2,
        address,
        offer(10),
        source,
        one.collector.clone().recipient(),
    );
    let stream = accept_as_receiver(&socket, &two, 0).await;
    assert_eq!(requests.recv_timeout(TEST_TIMEOUT), Ok(0));

    let rejection = NotTaken {
        why: WhyNotTaken::Failed,
        text: "no space left on device".to_owned(),
    };
    let last = encode_snapshot_frame(&SnapshotFrame::Done(Err(rejection.clone())));
    reset_after(stream, &last).await;
    disk.send(snapshot_content(0..10).into()).unwrap();
    match one.next_transfer_result().await {
        Err(TransferError::NotTaken(reported)) => assert_eq!(reported, rejection),
        other => panic!("{other:?}"),
    }
}

#[actix_rt::test]
async fn snapshot_connections_are_validated_like_others() {
    let mut one = Node::new(local_node(NODE_1));
    let mut two = Node::new(local_node(NODE_2));
    two.snapshot_store
        .blocks_writes
        .store(true, Ordering::SeqCst);
    two.local
        .set_members(super::members_with_folders(), NodeId(9));
    let other = {
        let members = super::without_folders([NODE_1, NODE_2, NodeId(9)]);
        let held = DiskState::default();
        LocalNode::new(
            NodeId(9),
            super::folder_id(NodeId(9)),
            1,
            Some(super::CLUSTER),
            members,
            held,
        )
    };
    let mut nine = Node::new(other);
    let strange = nine.snapshot_sender();
    nine.offer_snapshot(&strange, NODE_2, two.address, 10);
    assert!(matches!(
        nine.next_transfer_result().await,
        Err(TransferError::Refused(_))
    ));
    let sent = two.wait_for_event(|event| match event {
        PeerEvent::Turned { peer, .. } => Some(*peer),
        _ => None,
    });
    assert_eq!(sent.await, Some(NodeId(9)));

    let sender = one.snapshot_sender();
    one.offer_snapshot(&sender, NODE_2, two.address, 8 << 20);
    wait_until("it runs", async || {
        two.snapshot_store.written_chunks.load(Ordering::SeqCst) > 0
    })
    .await;
    // A connection from the restarted node 1 ends the transfers of its previous process.
    let later = LocalNode::new(
        NODE_1,
        super::folder_id(NODE_1),
        2,
        Some(super::CLUSTER),
        super::members_with_folders(),
        DiskState::default(),
    );
    let mut later = Node::new(later);
    let _to_two = later.dial(NODE_2, two.address);
    later.wait_until_connected(NODE_2).await;
    two.snapshot_store
        .blocks_writes
        .store(false, Ordering::SeqCst);
    let ended = one.next_transfer_result().await;
    assert!(matches!(ended, Err(TransferError::Lost(_))), "{ended:?}");
}
