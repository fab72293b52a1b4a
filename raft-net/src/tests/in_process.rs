//! Nodes in the same process that connect without a network: what differs from TCP, and that each kind of connection
//! works.

use bytes::Bytes;
use tokio::sync::mpsc::channel;

use super::snapshots::snapshot_content;
use super::tls::{Pki, tls_node};
use super::{NODE_1, NODE_2, Node, encode, heartbeat_frame, local_node, long_frame, test_limits};
use crate::{
    DialError, DisconnectReason, FrameEncoder, InquiryError, ListenError, Listener, LocalNode,
    PeerEvent, Refusal, SendError, StopListener, inquire,
};

fn node_listening_at(local: LocalNode, address: &str) -> Node {
    Node::with_listener(local, test_limits(), Listener::bind(address).unwrap())
}

#[actix_rt::test]
async fn frames_arrive_on_both_connections_and_a_stopped_node_is_noticed() {
    const ADDRESS: &str = "memory/lanes:2";
    let mut one = Node::new(local_node(NODE_1));
    let mut two = node_listening_at(local_node(NODE_2), ADDRESS);
    one.local.list(NODE_2, ADDRESS);
    let to_two = one.connect(NODE_2);
    one.wait_until_connected(NODE_2).await;
    assert_eq!(to_two.address(), ADDRESS);

    let mut encoder = FrameEncoder::new(&test_limits());
    for frame in [long_frame(7), long_frame(1 << 20), heartbeat_frame(1)] {
        let whole = encoder.encode_for(&to_two, frame.clone()).unwrap();
        to_two.try_send(whole).unwrap();
        assert_eq!(two.next_batch().await.frames, [frame]);
    }
    assert_eq!(to_two.stats().queued_frames, 0);
    assert_eq!(to_two.stats().queued_bytes, 0);

    for frame in [long_frame(7), heartbeat_frame(1)] {
        let refused = to_two.try_send(encode(&frame));
        assert_eq!(refused, Err(SendError::NotConnected { peer: NODE_2 }));
    }
    assert_eq!(to_two.stats().dropped_not_connected, 2);

    two.listener.send(StopListener).await.unwrap();
    one.wait_for_event(|event| matches!(event, PeerEvent::Lost { reset: true, .. }).then_some(()))
        .await;
    one.wait_for_event(|event| {
        matches!(event, PeerEvent::Unreachable { refused: true, .. }).then_some(())
    })
    .await;

    let _again = node_listening_at(two.local.clone(), ADDRESS);
    one.wait_until_connected(NODE_2).await;
}

#[actix_rt::test]
async fn the_error_names_an_address_in_use() {
    const ADDRESS: &str = "memory/named:1";
    let bound = Listener::bind(ADDRESS).unwrap();
    let error = Listener::bind(ADDRESS).unwrap_err();
    assert!(matches!(&error, ListenError::AddressInUse { address } if address == ADDRESS));
    assert!(bound.local_addr().ip().is_loopback());
    drop(bound);
    Listener::bind(ADDRESS).unwrap();
    let nonsense = Listener::bind("memory/named");
    assert!(matches!(nonsense, Err(ListenError::Bind { .. })));
}

/// The sender and the receiver each run on a thread with its own runtime.
#[actix_rt::test]
async fn a_snapshot_arrives_unchanged() {
    const ADDRESS: &str = "memory/snapshot:2";
    const SNAPSHOT_BYTES: u64 = (4 << 20) + 17;
    let mut one = Node::new(local_node(NODE_1));
    let two = node_listening_at(local_node(NODE_2), ADDRESS);
    let sender = one.snapshot_sender();
    let _handed = one.offer_snapshot(&sender, NODE_2, ADDRESS, SNAPSHOT_BYTES);
    one.next_transfer_result().await.unwrap();
    assert!(
        two.snapshot_store.finished_snapshots.lock().unwrap()[..]
            == [snapshot_content(0..SNAPSHOT_BYTES)]
    );
}

#[actix_rt::test]
async fn a_joining_node_receives_inquiries_and_then_listens() {
    const ADDRESS: &str = "memory/joining:2";
    let (inquiries, mut inquiries_told) = channel(1);
    let (dialled, _dialled_told) = channel(1);
    let bound = Listener::bind(ADDRESS).unwrap();
    let listener = bound
        .start_joining(None, None, test_limits(), inquiries, dialled)
        .unwrap();
    let limits = test_limits();
    let asked = inquire(ADDRESS, Bytes::from_static(b"you?"), None, &limits);
    let answers = async {
        let inquiry = inquiries_told.recv().await.unwrap();
        inquiry.reply.send(Ok(inquiry.data)).unwrap();
    };
    let (asked, ()) = tokio::join!(asked, answers);
    assert_eq!(asked.unwrap(), b"you?".as_slice());
    let bound = listener.stop().await;
    let two = Node::with_listener(local_node(NODE_2), limits, bound);
    let mut one = Node::new(local_node(NODE_1));
    one.local.list(NODE_2, ADDRESS);
    let _to_two = one.connect(NODE_2);
    one.wait_until_connected(NODE_2).await;
    drop(two);
}

#[actix_rt::test]
async fn tls_rejects_in_process_addresses() {
    const ADDRESS: &str = "memory/tls:2";
    let pki = Pki::new();
    let tls = pki.tls(NODE_1);
    let plain = node_listening_at(local_node(NODE_2), ADDRESS);
    let answer = inquire(ADDRESS, Bytes::new(), Some(&tls), &test_limits()).await;
    let Err(InquiryError::Unreachable(DialError::Handshake { source, .. })) = answer else {
        panic!("not refused: {answer:?}");
    };
    assert!(matches!(source, DisconnectReason::NotTls));
    let mut one = tls_node(NODE_1, &tls);
    one.local.list(NODE_2, ADDRESS);
    let _to_two = one.connect(NODE_2);
    let why = one.wait_for_event(|event| match event {
        PeerEvent::Unreachable { reason, .. } => Some(reason.to_string()),
        _ => None,
    });
    assert!(why.await.contains("does not speak TLS"));
    plain.listener.send(StopListener).await.unwrap();
    let _secured = node_listening_at(local_node(NODE_2).with_tls(pki.tls(NODE_2)), ADDRESS);
    let answer = inquire(ADDRESS, Bytes::new(), None, &test_limits()).await;
    let Err(InquiryError::Refused { refusal, .. }) = answer else {
        panic!("not refused: {answer:?}");
    };
    assert_eq!(refusal, Refusal::TlsWanted);
}
