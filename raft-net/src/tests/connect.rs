//! Connections between nodes that accept each other.

use super::{
    CLUSTER, NODE_1, NODE_2, Node, PanicPoint, TEST_TIMEOUT, commit_frame, encode, folder_id,
    known_member, local_node, long_frame, members_without_folders, request_panic, test_limits,
};
use crate::{
    DisconnectReason, DiskState, Frame, GetListenerStats, Inbound, Limits, ListenError, Listener,
    LocalNode, PeerEvent, PeerHello, SendError, StopListener,
};

fn frames(batch: &Inbound) -> &[Frame] {
    &batch.frames
}

#[actix_rt::test]
async fn frames_are_sent_in_both_directions() {
    let mut one = Node::new(local_node(NODE_1));
    let mut two = Node::new(local_node(NODE_2));
    two.local.advertise("two.example:7002");
    let to_two = one.dial(NODE_2, two.address);
    let to_one = two.dial(NODE_1, one.address);

    let hello = one
        .wait_for_event(|event| match event {
            PeerEvent::Connected {
                peer: NODE_2,
                hello,
            } => Some(hello.clone()),
            _ => None,
        })
        .await;
    let expected = PeerHello {
        incarnation: folder_id(NODE_2),
        starts: 1,
        cluster: Some(CLUSTER),
        held: DiskState::default(),
        address: "two.example:7002".into(),
    };
    assert_eq!(hello, expected);
    two.wait_until_connected(NODE_1).await;
    assert!(to_two.is_connected() && to_one.is_connected());

    to_two.try_send(encode(&commit_frame(1))).unwrap();
    to_one.try_send(encode(&commit_frame(2))).unwrap();
    let batch = two.next_batch().await;
    assert_eq!(
        (batch.from, frames(&batch)),
        (NODE_1, &[commit_frame(1)][..])
    );
    let batch = one.next_batch().await;
    assert_eq!(
        (batch.from, frames(&batch)),
        (NODE_2, &[commit_frame(2)][..])
    );
}

#[actix_rt::test]
async fn frames_of_all_sizes_arrive_in_order() {
    let mut one = Node::new(local_node(NODE_1));
    let mut two = Node::new(local_node(NODE_2));
    let wide = Limits {
        queue_bytes_max: 100 << 20,
        ..test_limits()
    };
    one.limits = wide;
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;

    let sent: Vec<Frame> = (0..400_usize)
        .map(|i| match i % 7 {
            0 => long_frame(i * 400),
            1 if i > 300 => long_frame(3 << 20),
            1 => long_frame(15 << 10),
            _ => commit_frame(i as u64),
        })
        .collect();
    for frame in &sent {
        to_two.try_send(encode(frame)).unwrap();
    }

    let mut received = Vec::new();
    while received.len() < sent.len() {
        received.extend(two.next_batch().await.frames);
    }
    assert!(received == sent);

    let stats = to_two.stats();
    assert_eq!((stats.frames, stats.connects), (400, 1));
    assert!(stats.writes < 400, "{} writes", stats.writes);
    let received = two.listener.send(GetListenerStats).await.unwrap();
    assert_eq!(
        (received.frames, received.bytes, received.accepted),
        (400, stats.bytes, 1)
    );
    assert_eq!((stats.queued_frames, stats.queued_bytes), (0, 0));
}

#[actix_rt::test]
async fn a_batch_is_delivered_after_the_previous_one_was_handled() {
    let small = Limits {
        batch_frames_max: 3,
        ..test_limits()
    };
    let mut two = Node::with_limits(local_node(NODE_2), small);
    let mut one = Node::new(local_node(NODE_1));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;

    let held = two.block_batches().await;
    for term in 1..=7 {
        to_two.try_send(encode(&commit_frame(term))).unwrap();
    }
    let mut received = two.next_batch().await.frames;

    // Let all tasks run, so that a second batch would be delivered if it were not held back.
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert!(two.inbound.try_recv().is_err());

    drop(held);
    while received.len() < 7 {
        let frames = two.next_batch().await.frames;
        assert!(frames.len() <= 3);
        received.extend(frames);
    }
    assert_eq!(received, (1..=7).map(commit_frame).collect::<Vec<_>>());
}

#[actix_rt::test]
async fn a_connection_is_restored_when_the_listener_restarts() {
    let mut one = Node::new(local_node(NODE_1));
    let mut two = Node::new(local_node(NODE_2));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;

    two.listener.send(StopListener).await.unwrap();
    let reset = one
        .wait_for_event(|event| match event {
            PeerEvent::Lost {
                peer: NODE_2,
                reset,
                ..
            } => Some(*reset),
            _ => None,
        })
        .await;
    assert!(reset);

    let full = encode(&commit_frame(1));
    assert_eq!(
        to_two.try_send(full.clone()),
        Err(SendError::NotConnected { peer: NODE_2 })
    );

    // The connection is refused, which shows that the process has exited and not just disconnected.
    one.wait_for_event(|event| {
        matches!(
            event,
            PeerEvent::Unreachable {
                peer: NODE_2,
                refused: true,
                ..
            }
        )
        .then_some(())
    })
    .await;

    two.reopen_listener();
    one.wait_until_connected(NODE_2).await;
    to_two.try_send(full).unwrap();
    assert_eq!(frames(&two.next_batch().await), &[commit_frame(1)]);

    two.restart_listener().await;
    one.wait_until_connected(NODE_2).await;
    assert_eq!(to_two.stats().connects, 3);
}

#[actix_rt::test]
async fn a_peer_that_does_not_read_fills_only_the_queue() {
    let narrow = Limits {
        queue_bytes_max: 256 << 10,
        queue_frames_max: 100,
        ..test_limits()
    };
    let mut one = Node::with_limits(local_node(NODE_1), narrow);
    let mut two = Node::new(local_node(NODE_2));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    let held = two.block_batches().await;

    let too_large = to_two.try_send(encode(&long_frame(300 << 10)));
    assert!(matches!(
        too_large,
        Err(SendError::TooLarge { peer: NODE_2, .. })
    ));

    let frame = encode(&long_frame(60 << 10));
    let mut sent = 0;
    let full = loop {
        match to_two.try_send(frame.clone()) {
            Ok(()) => sent += 1,
            // Frames are written until the buffers of the sockets are full.
            Err(SendError::Full { bytes, .. }) => {
                let before = to_two.stats().bytes;
                tokio::time::sleep(std::time::Duration::from_millis(100)).await;
                if to_two.stats().bytes == before {
                    break bytes;
                }
            }
            Err(error) => panic!("{error}"),
        }
    };
    assert!(full <= 256 << 10);
    assert!(to_two.stats().dropped_full > 0);

    // Once the peer has read the queued frames, check the limit on the number of frames, too.
    drop(held);
    let mut received = 0;
    while received < sent {
        received += two.next_batch().await.frames.len();
    }

    let small = encode(&commit_frame(1));
    for _ in 0..100 {
        to_two.try_send(small.clone()).unwrap();
    }
    let full = to_two.try_send(small);
    assert!(matches!(full, Err(SendError::Full { frames: 100, .. })));
}

#[actix_rt::test]
async fn frames_that_wait_for_a_lost_connection_are_dropped_and_counted() {
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::new(local_node(NODE_2));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    let _held = two.block_batches().await;
    let frame = encode(&long_frame(1 << 20));
    while to_two.try_send(frame.clone()).is_ok() {
        tokio::task::yield_now().await;
    }
    two.listener.do_send(StopListener);
    one.wait_for_event(|event| matches!(event, PeerEvent::Lost { .. }).then_some(()))
        .await;
    let stats = to_two.stats();
    assert!(stats.dropped_lost > 0);
    assert_eq!(
        (stats.queued_frames, stats.queued_bytes, stats.connected),
        (0, 0, false)
    );
}

#[actix_rt::test]
async fn no_task_is_left_after_a_stop() {
    let mut one = Node::new(local_node(NODE_1));
    let mut two = Node::new(local_node(NODE_2));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    to_two.stop();
    to_two.stopped().await;
    assert!(!to_two.is_connected());
    assert_eq!(two.frames_until_closed().await, []);
    // Dropping the last sender closes the connection, too.
    drop(one.dial(NODE_2, two.address));
    two.listener.send(StopListener).await.unwrap();
    assert!(!two.listener.connected());
    two.reopen_listener();
}

#[actix_rt::test]
async fn the_error_names_an_address_in_use() {
    let bound = Listener::bind("127.0.0.1:0").unwrap();
    let address = bound.local_addr().to_string();
    let error = Listener::bind(&address).unwrap_err();
    assert!(matches!(&error, ListenError::AddressInUse { address: named } if *named == address));
    assert!(error.to_string().contains(&address));
    assert!(matches!(
        Listener::bind("nonsense"),
        Err(ListenError::Bind { .. })
    ));
}

#[actix_rt::test]
async fn a_newer_connection_replaces_a_half_open_one() {
    let mut two = Node::new(local_node(NODE_2));
    let mut one = Node::new(local_node(NODE_1));

    // The first connection of node 1 stays open. One batch on it is being handled, and more are waiting.
    let held = two.block_batches().await;
    let old = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    old.try_send(encode(&commit_frame(1))).unwrap();
    two.next_batch().await;
    old.try_send(encode(&commit_frame(2))).unwrap();

    // The same process connects again. The other side has not noticed the end of the first connection.
    let new = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    let ends = two
        .wait_for_event(|event| match event {
            PeerEvent::Closed {
                peer: NODE_1,
                reason,
            } => Some(matches!(reason, DisconnectReason::Replaced)),
            _ => None,
        })
        .await;
    assert!(ends);
    two.wait_for_event(|event| {
        matches!(event, PeerEvent::Accepted { peer: NODE_1, .. }).then_some(())
    })
    .await;

    old.stop();
    drop(held);
    new.try_send(encode(&commit_frame(3))).unwrap();
    assert_eq!(frames(&two.next_batch().await), &[commit_frame(3)]);
}

#[actix_rt::test]
async fn connections_that_become_invalid_are_closed() {
    let node_without_cluster = |node| {
        LocalNode::new(
            node,
            folder_id(node),
            1,
            None,
            members_without_folders(),
            DiskState::default(),
        )
    };

    let mut one = Node::new(node_without_cluster(NODE_1));
    let mut two = Node::new(node_without_cluster(NODE_2));
    let _to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    two.wait_for_event(|event| matches!(event, PeerEvent::Accepted { .. }).then_some(()))
        .await;

    let set_members = |one| {
        let members = [(NODE_1, one), (NODE_2, folder_id(NODE_2))]
            .map(|(id, is)| (id, known_member(id, Some(is))));
        two.local.set_members(members.into(), NODE_2);
    };
    // Setting the same members again closes no connection.
    two.local.set_cluster(CLUSTER);
    set_members(folder_id(NODE_1));
    set_members(raft_core::Incarnation(99));

    let closed = two
        .wait_for_event(|event| match event {
            PeerEvent::Closed {
                peer: NODE_1,
                reason,
            } => Some(reason.to_string()),
            _ => None,
        })
        .await;
    assert!(closed.contains("disk was wiped"), "{closed}");
    one.wait_for_event(|event| {
        matches!(event, PeerEvent::Refused { peer: NODE_2, .. }).then_some(())
    })
    .await;
}

#[actix_rt::test]
async fn a_restarted_node_is_accepted() {
    let mut two = Node::new(local_node(NODE_2));
    for starts in 1..=3 {
        let again = LocalNode::new(
            NODE_1,
            folder_id(NODE_1),
            starts,
            Some(CLUSTER),
            super::members_with_folders(),
            DiskState::default(),
        );
        let mut one = Node::new(again);
        let to_two = one.dial(NODE_2, two.address);
        one.wait_until_connected(NODE_2).await;

        let seen = two
            .wait_for_event(|event| match event {
                PeerEvent::Accepted {
                    peer: NODE_1,
                    hello,
                } => Some(hello.starts),
                _ => None,
            })
            .await;
        assert_eq!(seen, starts);

        to_two.stop();
        to_two.stopped().await;
    }
}

#[actix_rt::test]
async fn a_node_connects_back_without_waiting_for_the_backoff() {
    let patient = Limits {
        backoff_min: TEST_TIMEOUT * 1000,
        backoff_max: TEST_TIMEOUT * 1000,
        ..test_limits()
    };
    let mut one = Node::with_limits(local_node(NODE_1), patient);
    let mut two = Node::new(local_node(NODE_2));
    two.listener.send(StopListener).await.unwrap();
    let _to_two = one.dial(NODE_2, two.address);
    one.wait_for_event(|event| matches!(event, PeerEvent::Unreachable { .. }).then_some(()))
        .await;
    two.reopen_listener();
    let _to_one = two.dial(NODE_1, one.address);
    one.wait_until_connected(NODE_2).await;
}

#[actix_rt::test]
async fn a_panic_ends_one_connection_and_is_reported() {
    let mut one = Node::new(local_node(NODE_1));
    let mut two = Node::new(local_node(NODE_2));
    let to_two = one.dial(NODE_2, two.address);
    let to_one = two.dial(NODE_1, one.address);
    one.wait_until_connected(NODE_2).await;
    two.wait_until_connected(NODE_1).await;

    request_panic(PanicPoint::Write);
    to_two.try_send(encode(&commit_frame(1))).unwrap();
    let panicked = one
        .wait_for_event(|event| match event {
            PeerEvent::Lost { reason, .. } => Some(matches!(reason, DisconnectReason::Panicked)),
            _ => None,
        })
        .await;
    assert!(panicked);
    one.wait_until_connected(NODE_2).await;

    request_panic(PanicPoint::Read);
    to_two.try_send(encode(&commit_frame(2))).unwrap();
    two.wait_for_event(|event| match event {
        PeerEvent::Closed {
            reason: DisconnectReason::Panicked,
            ..
        } => Some(()),
        _ => None,
    })
    .await;
    one.wait_until_connected(NODE_2).await;

    to_two.try_send(encode(&commit_frame(3))).unwrap();
    assert_eq!(frames(&two.next_batch().await), &[commit_frame(3)]);
    assert_eq!(to_two.stats().connects, 3);
    assert_eq!(to_one.stats().connects, 1, "the other connection stayed");
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    assert_eq!(stats.panicked, 1);
}

#[actix_rt::test]
async fn a_panic_while_a_loss_is_reported_does_not_end_reconnecting() {
    let mut one = Node::new(local_node(NODE_1));
    let mut two = Node::new(local_node(NODE_2));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    for panic in [PanicPoint::Log, PanicPoint::Report] {
        request_panic(panic);
        two.restart_listener().await;
        let panicked = one
            .wait_for_event(|event| match event {
                PeerEvent::Lost { reason, .. } => {
                    Some(matches!(reason, DisconnectReason::Panicked))
                }
                _ => None,
            })
            .await;
        assert_eq!(panicked, panic == PanicPoint::Report);
        one.wait_until_connected(NODE_2).await;
    }
    assert_eq!(to_two.stats().connects, 3);
}
