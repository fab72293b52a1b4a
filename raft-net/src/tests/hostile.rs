//! Tests with unknown hosts, and with peers that send invalid data.

use std::sync::Arc;

use actix::prelude::*;
use test_support::asynchronous::in_time;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::codec::encode_unchecked;
use super::snapshots::SharedSnapshotStore;
use super::{NODE_1, NODE_2, Node, commit_frame, encode, local_node, recipients, test_limits};
use crate::handshake::{HandshakeInfo, read_frame, send_confirm};
use crate::{
    DisconnectReason, FrameDecoder, FrameKind, GetListenerStats, Inbound, Limits, Listener,
    LocalNode, PeerEvent, Recipients, Refusal,
};

/// Opens a main connection from node 1 to `node`, and completes the handshake.
pub(super) async fn open_main_connection(node: &Node) -> TcpStream {
    connect_as(node, &local_node(NODE_1), FrameKind::Hello).await
}

/// Opens a connection from `from` to `node` with a `hello` frame, and completes the handshake.
pub(super) async fn connect_as(node: &Node, from: &LocalNode, hello: FrameKind) -> TcpStream {
    let mut stream = TcpStream::connect(node.address).await.unwrap();
    let introduction = from.handshake_info(node.local.node());
    let hello = introduction.encode(hello, &test_limits()).unwrap();
    stream.write_all(hello.as_bytes()).await.unwrap();
    let mut decoder = FrameDecoder::new(&Limits::default());
    let frame = in_time(read_frame(&mut stream, &mut decoder))
        .await
        .unwrap();
    assert_eq!(frame.kind, FrameKind::Welcome);
    let nonce = HandshakeInfo::decode(&frame).unwrap().extra.nonce;
    assert_ne!(nonce, 0);
    send_confirm(&mut stream, nonce, &test_limits())
        .await
        .unwrap();
    stream
}

/// Replays a recorded session, whose nonce was valid only at the time of the recording.
#[actix_rt::test]
async fn a_replayed_handshake_is_refused() {
    let mut two = Node::new(local_node(NODE_2));
    let one = local_node(NODE_1);
    let mut live = connect_as(&two, &one, FrameKind::Hello).await;
    live.write_all(encode(&commit_frame(1)).as_bytes())
        .await
        .unwrap();
    assert_eq!(two.next_batch().await.frames, [commit_frame(1)]);

    for kind in [
        FrameKind::Hello,
        FrameKind::UrgentHello,
        FrameKind::SnapshotHello,
    ] {
        let mut recorded = TcpStream::connect(two.address).await.unwrap();
        let hello = one.handshake_info(NODE_2).encode(kind, &test_limits());
        recorded.write_all(hello.unwrap().as_bytes()).await.unwrap();
        send_confirm(&mut recorded, 7, &test_limits())
            .await
            .unwrap();
        // The node may have closed the connection already.
        let _ = recorded
            .write_all(encode(&commit_frame(9)).as_bytes())
            .await;

        let sent = two
            .wait_for_event(|event| match event {
                PeerEvent::Turned { peer, reason, .. } => Some((*peer, reason.clone())),
                _ => None,
            })
            .await;
        assert_eq!(sent, (Some(NODE_1), Refusal::Replayed));
    }

    // The connection of the real peer still works.
    live.write_all(encode(&commit_frame(2)).as_bytes())
        .await
        .unwrap();
    assert_eq!(two.next_batch().await.frames, [commit_frame(2)]);
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    assert_eq!((stats.accepted, stats.frames), (1, 2));
}

/// If a refusal were accepted as the first frame, the other side could choose what this node logs and counts.
#[actix_rt::test]
async fn a_refusal_instead_of_a_hello_is_invalid() {
    let mut two = Node::new(local_node(NODE_2));
    let mut stream = TcpStream::connect(two.address).await.unwrap();
    let refusal = Refusal::UnknownNode { node: NODE_1 }
        .encode(&test_limits())
        .unwrap();
    stream.write_all(refusal.as_bytes()).await.unwrap();
    let sent = two
        .wait_for_event(|event| match event {
            PeerEvent::Turned { peer, reason, .. } => Some((*peer, reason.clone())),
            _ => None,
        })
        .await;
    let named = matches!(sent, (None, Refusal::Malformed { .. }));
    assert!(named, "{sent:?}");
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    let malformed = sent.1.number();
    assert_eq!(stats.refused.keys().collect::<Vec<_>>(), [&malformed]);
}

#[actix_rt::test]
async fn frames_before_an_invalid_one_are_delivered() {
    let mut two = Node::new(local_node(NODE_2));
    let mut stream = open_main_connection(&two).await;
    let mut bytes = encode(&commit_frame(1)).as_bytes().to_vec();
    bytes.extend(encode_unchecked(FrameKind::Heartbeat, &(u64::MAX, 1, 1)));
    bytes.extend_from_slice(encode(&commit_frame(2)).as_bytes());
    stream.write_all(&bytes).await.unwrap();
    assert_eq!(two.next_batch().await.frames, [commit_frame(1)]);
    let reason = two
        .wait_for_event(|event| match event {
            PeerEvent::Closed {
                peer: NODE_1,
                reason,
            } => Some(reason.to_string()),
            _ => None,
        })
        .await;
    assert!(reason.contains("out of range"), "{reason}");
    assert!(two.inbound.try_recv().is_err());
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    assert_eq!(stats.malformed, [("number", 1)].into());
    assert_eq!(stats.frames, 1);
    let _ = stream.read(&mut [0]).await;
}

#[actix_rt::test]
async fn unknown_hosts_cannot_block_a_peer() {
    let narrow = Limits {
        handshakes_max: 4,
        connections_max: 6,
        ..test_limits()
    };
    let mut two = Node::with_limits(local_node(NODE_2), narrow);

    let mut others = Vec::new();
    for _ in 0..20 {
        others.push(TcpStream::connect(two.address).await.unwrap());
    }
    let sent = two
        .wait_for_event(|event| match event {
            PeerEvent::Turned {
                peer: None, reason, ..
            } => Some(reason.clone()),
            _ => None,
        })
        .await;
    assert_eq!(sent, Refusal::TooManyConnections);

    let mut one = Node::new(local_node(NODE_1));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    to_two.try_send(encode(&commit_frame(1))).unwrap();
    assert_eq!(two.next_batch().await.frames, [commit_frame(1)]);

    for _ in 0..20 {
        others.push(TcpStream::connect(two.address).await.unwrap());
    }
    // Newer connections evict older ones. The first connection received the reason why it was closed.
    let mut decoder = FrameDecoder::new(&Limits::default());
    let frame = in_time(read_frame(&mut others[0], &mut decoder))
        .await
        .unwrap();
    assert_eq!(
        Refusal::decode(&frame).unwrap(),
        Refusal::TooManyConnections
    );

    to_two.try_send(encode(&commit_frame(2))).unwrap();
    assert_eq!(two.next_batch().await.frames, [commit_frame(2)]);
    assert_eq!(to_two.stats().connects, 1);
}

#[actix_rt::test]
async fn other_processes_on_a_peers_host_cannot_block_the_peer() {
    let narrow = Limits {
        connections_per_address_max: 2,
        ..test_limits()
    };
    let mut two = Node::with_limits(local_node(NODE_2), narrow);
    let mut others = Vec::new();
    for _ in 0..2 {
        others.push(TcpStream::connect(two.address).await.unwrap());
    }

    let one = local_node(NODE_1);
    let mut main = connect_as(&two, &one, FrameKind::Hello).await;
    let _urgent = connect_as(&two, &one, FrameKind::UrgentHello).await;

    let mut decoder = FrameDecoder::new(&Limits::default());
    let mut refusal = async |other: &mut TcpStream| {
        let frame = in_time(read_frame(other, &mut decoder)).await.unwrap();
        Refusal::decode(&frame).unwrap()
    };
    for other in &mut others {
        assert_eq!(refusal(other).await, Refusal::TooManyConnections);
    }

    // Both connections allowed for this address are now established, so there is no room for another one.
    let mut other = TcpStream::connect(two.address).await.unwrap();
    assert_eq!(refusal(&mut other).await, Refusal::TooManyConnections);

    main.write_all(encode(&commit_frame(1)).as_bytes())
        .await
        .unwrap();
    assert_eq!(two.next_batch().await.frames, [commit_frame(1)]);
}

#[actix_rt::test]
async fn the_accepting_side_sends_only_pongs_and_refusals() {
    let socket = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut one = Node::new(local_node(NODE_1));
    let _sender = one.dial(NODE_2, socket.local_addr().unwrap());

    let (mut stream, _) = in_time(socket.accept()).await.unwrap();
    let mut decoder = FrameDecoder::new(&Limits::default());
    in_time(read_frame(&mut stream, &mut decoder))
        .await
        .unwrap();
    let welcome = local_node(NODE_2)
        .handshake_info(NODE_1)
        .encode(FrameKind::Welcome, &test_limits())
        .unwrap();
    stream.write_all(welcome.as_bytes()).await.unwrap();
    one.wait_until_connected(NODE_2).await;

    stream
        .write_all(encode(&commit_frame(9)).as_bytes())
        .await
        .unwrap();
    let malformed = one
        .wait_for_event(|event| match event {
            PeerEvent::Lost { reason, reset, .. } => {
                assert!(!reset);
                Some(matches!(reason, DisconnectReason::Malformed(_)))
            }
            _ => None,
        })
        .await;
    assert!(malformed);
    assert!(one.inbound.try_recv().is_err());
}

/// An actor that panics when it receives an event.
struct PanickingRecipient;

impl Actor for PanickingRecipient {
    type Context = Context<Self>;
}

impl Handler<Inbound> for PanickingRecipient {
    type Result = ();

    fn handle(&mut self, _: Inbound, _: &mut Self::Context) {
        panic!("on purpose");
    }
}

#[actix_rt::test]
async fn a_stopped_recipient_ends_the_connection_but_not_the_listener() {
    let events = Node::new(local_node(NODE_2));
    let bound = Listener::bind("127.0.0.1:0").unwrap();
    let address = bound.local_addr();
    let recipients = Recipients {
        inbound: PanickingRecipient.start().recipient(),
        ..recipients(&events.collector)
    };
    let folder = Arc::new(SharedSnapshotStore(events.snapshot_store.clone()));
    let listener = bound.start(local_node(NODE_2), test_limits(), recipients, folder);
    let mut one = Node::new(local_node(NODE_1));
    let to_two = one.dial(NODE_2, address);
    one.wait_until_connected(NODE_2).await;
    to_two.try_send(encode(&commit_frame(1))).unwrap();
    one.wait_for_event(|event| matches!(event, PeerEvent::Lost { reset: true, .. }).then_some(()))
        .await;
    one.wait_until_connected(NODE_2).await;
    assert_eq!(listener.send(GetListenerStats).await.unwrap().accepted, 2);
}
