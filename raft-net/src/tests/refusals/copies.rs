//! A new process of a node, while the connections of its previous process are open.

use std::pin::pin;

use futures_util::FutureExt;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::*;
use crate::local::{Purpose, Registration, Side};
use crate::tests::{TEST_TIMEOUT, commit_frame, encode};
use crate::transport::close::CloseHandle;

const COPY: Refusal = Refusal::CopyOfRunningNode { node: NODE_1 };

/// A new process of node 1 with an empty log.
fn process(starts: u64) -> LocalNode {
    let members = members_with_folders();
    let disk = DiskState::default();
    LocalNode::new(
        NODE_1,
        folder_id(NODE_1),
        starts,
        Some(CLUSTER),
        members,
        disk,
    )
}

#[actix_rt::test]
async fn a_copy_that_dials_is_refused_however_often_it_has_started() {
    let mut original = Node::new(process(5));
    let mut two = Node::new(local_node(NODE_2));
    let to_two = original.dial(NODE_2, two.address);
    original.wait_until_connected(NODE_2).await;
    // The copies lack these entries, but the original has not lost them.
    assert!(two.local.witness(NODE_1, 5, claim(3, 10)));
    let mut copies = [4, 5, 6, 100].map(|starts| Node::new(process(starts)));
    let _senders = copies.each_ref().map(|copy| copy.dial(NODE_2, two.address));
    for copy in &mut copies {
        assert_eq!(copy.next_refusal().await, COPY);
    }
    assert!(two.local.take_lost().is_empty());
    assert!(two.local.witness(NODE_1, 5, None));
    to_two.try_send(encode(&commit_frame(1))).unwrap();
    assert_eq!(two.next_batch().await.starts, 5);
    assert_eq!(to_two.stats().connects, 1);
}

#[actix_rt::test]
async fn a_copy_that_is_dialled_is_refused() {
    let mut original = Node::new(process(1));
    let mut two = Node::new(local_node(NODE_2));
    let _to_two = original.dial(NODE_2, two.address);
    original.wait_until_connected(NODE_2).await;
    let mut copy = Node::new(process(2));
    let _to_copy = two.dial(NODE_1, copy.address);
    let outcome = two.wait_for_event(|event| match event {
        PeerEvent::Connected { .. } => Some(None),
        PeerEvent::Refused { reason, .. } => Some(Some(reason.clone())),
        _ => None,
    });
    assert_eq!(outcome.await, Some(COPY));
    let received = copy.wait_for_event(|event| match event {
        PeerEvent::Closed {
            reason: DisconnectReason::Refused(refusal),
            ..
        } => Some(refusal.clone()),
        _ => None,
    });
    assert_eq!(received.await, COPY);
    assert!(two.local.witness(NODE_1, 1, None));
}

/// Node 2 has just started. The copy's handshake arrives before node 2 has connected to the original.
#[actix_rt::test]
async fn a_copy_at_a_new_address_waits_for_the_first_connection_to_the_original() {
    let two = local_node(NODE_2);
    let copy = process(2);
    two.list(NODE_1, "original:7001");
    copy.advertise("copy:7001");
    let mut checked = pin!(check(&two, &copy));
    assert_eq!(checked.as_mut().now_or_never(), None);
    let original = register(&two, &process(1));
    for _ in 0..2 {
        sleep(Duration::from_millis(1)).await;
        original.record_ping();
    }
    assert_eq!(checked.await, Err(COPY));
    // The copy may keep running after the refusal. It must not take over when the original restarts.
    drop(original);
    assert_eq!(check(&two, &copy).await, Err(COPY));
}

#[actix_rt::test]
async fn a_copy_that_exits_during_its_handshake_is_not_recorded() {
    let limits = Limits {
        ping_interval: TEST_TIMEOUT * 10,
        handshake_timeout: TEST_TIMEOUT * 100,
        ..test_limits()
    };
    let two = Node::with_limits(local_node(NODE_2), limits);
    let original = register(&two.local, &process(1));
    original.record_ping();
    let mut copy = TcpStream::connect(two.address).await.unwrap();
    let hello = process(2)
        .handshake_info(NODE_2)
        .encode(FrameKind::Hello, &two.limits)
        .unwrap();
    copy.write_all(hello.as_bytes()).await.unwrap();
    copy.shutdown().await.unwrap();
    let answer = timeout(TEST_TIMEOUT, copy.read(&mut [0])).await;
    assert_eq!(answer.expect("the handshake ends").unwrap(), 0);
    drop(original);
    assert!(two.local.witness(NODE_1, 1, None));
}

#[actix_rt::test]
async fn a_restart_does_not_wait_if_the_previous_connections_are_closed() {
    let two = local_node(NODE_2);
    let restarted = process(2);
    two.list(NODE_1, "one:7001");
    restarted.advertise("one:7001");
    register(&two, &process(1)).record_ping();
    assert_eq!(check(&two, &restarted).now_or_never(), Some(Ok(())));
}

/// The host has died without closing the connection. Its last ping is read after the handshake of the new process.
#[actix_rt::test]
async fn a_delayed_ping_does_not_make_a_restart_a_copy() {
    let two = local_node(NODE_2);
    let restarted = process(2);
    let dead = register(&two, &process(1));
    dead.record_ping();
    sleep(Duration::from_millis(1)).await;
    let mut checked = pin!(check(&two, &restarted));
    assert_eq!(checked.as_mut().now_or_never(), None);
    sleep(Duration::from_millis(1)).await;
    dead.record_ping();
    assert_eq!(timeout(TEST_TIMEOUT, checked).await, Ok(Ok(())));
}

#[actix_rt::test]
async fn answers_to_pings_show_that_the_original_is_running() {
    let original = Node::new(process(1));
    let mut two = Node::new(local_node(NODE_2));
    let _to_original = two.dial(NODE_1, original.address);
    two.wait_until_connected(NODE_1).await;
    assert_eq!(check(&two.local, &process(2)).await, Err(COPY));
}

fn register(local: &LocalNode, peer: &LocalNode) -> Registration {
    let closer = CloseHandle::child_of(&CancellationToken::new());
    let hello = peer.handshake_info(local.node());
    let registered = local.register(Side::Accepted, Purpose::Main, &hello, None, &closer);
    registered.unwrap()
}

async fn check(local: &LocalNode, peer: &LocalNode) -> Result<(), Refusal> {
    let hello = peer.handshake_info(local.node());
    let limits = Limits::default();
    local.refuse_copy(Side::Accepted, &hello, &limits).await
}
