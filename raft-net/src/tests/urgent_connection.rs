//! Tests for the urgent connection (votes and heartbeats), and for detecting a silent peer.

use std::time::{Duration, Instant};

use test_support::asynchronous::in_time;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::codec::encode_unchecked;
use super::hostile::{connect_as, open_main_connection};
use super::{
    CLUSTER, NODE_1, NODE_2, Node, SHORT_TIMEOUT, TEST_TIMEOUT, commit_frame, encode, folder_id,
    heartbeat_frame, local_node, long_frame, members_with_folders, reset_after, test_limits,
    wait_for_stats,
};
use crate::handshake::read_frame;
use crate::{
    DisconnectReason, DiskState, FrameDecoder, FrameKind, GetListenerStats, Limits, LocalNode,
    PeerEvent, PeerSender, SendError,
};

/// Limits with frequent pings and short timeouts.
fn short_timeouts() -> Limits {
    Limits {
        ping_interval: Duration::from_millis(20),
        idle_timeout: Duration::from_millis(300),
        ..test_limits()
    }
}

async fn wait_for_both_connections(sender: &PeerSender) {
    wait_for_stats(sender, "both lanes", |stats| {
        stats.connected && stats.urgent_connected
    })
    .await;
}

impl Node {
    async fn wait_for_disconnect(&mut self) -> DisconnectReason {
        let event = tokio::time::timeout(TEST_TIMEOUT, async {
            loop {
                match self.events.recv().await {
                    Some(PeerEvent::Lost { reason, .. } | PeerEvent::Closed { reason, .. }) => {
                        return reason;
                    }
                    Some(_) => {}
                    None => panic!("the sink is gone"),
                }
            }
        });
        event.await.expect("a connection is lost")
    }
}

#[actix_rt::test]
async fn a_heartbeat_does_not_wait_for_large_frames() {
    let narrow = Limits {
        queue_bytes_max: 1 << 20,
        ..test_limits()
    };
    let mut one = Node::with_limits(local_node(NODE_1), narrow);
    let mut two = Node::new(local_node(NODE_2));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    wait_for_both_connections(&to_two).await;

    // While a batch is not handled, the buffers of the sockets fill up, and then the queue.
    let _held = two.block_batches().await;
    let frame = encode(&long_frame(60 << 10));
    let mut stuffed_at = 0;
    loop {
        match to_two.try_send(frame.clone()) {
            Ok(()) => {}
            Err(SendError::Full { .. }) if to_two.stats().bytes == stuffed_at => break,
            Err(SendError::Full { .. }) => {
                stuffed_at = to_two.stats().bytes;
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
            Err(error) => panic!("{error}"),
        }
    }
    assert_ne!(two.next_batch().await.frames, [heartbeat_frame(1)]);

    to_two.try_send(encode(&heartbeat_frame(1))).unwrap();
    assert_eq!(two.next_batch().await.frames, [heartbeat_frame(1)]);

    // The first heartbeat is not handled either, but the next ones are still sent.
    to_two.try_send(encode(&heartbeat_frame(2))).unwrap();
    to_two.try_send(encode(&heartbeat_frame(3))).unwrap();
    let stats = to_two.stats();
    assert!(stats.queued_bytes_max > 900 << 10 && stats.queued_bytes_max <= 1 << 20);
    wait_for_stats(&to_two, "urgent frames", |stats| stats.urgent_frames == 3).await;
}

#[actix_rt::test]
async fn the_urgent_connection_has_its_own_limit() {
    let narrow = Limits {
        urgent_frames_max: 4,
        ..test_limits()
    };
    let mut one = Node::with_limits(local_node(NODE_1), narrow);
    let two = Node::new(local_node(NODE_2));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    wait_for_both_connections(&to_two).await;
    for term in 1..=4 {
        to_two.try_send(encode(&heartbeat_frame(term))).unwrap();
    }
    // No other task has had a chance to run yet.
    let full = to_two.try_send(encode(&heartbeat_frame(5)));
    assert!(
        matches!(full, Err(SendError::Full { frames: 4, .. })),
        "{full:?}"
    );
    to_two.try_send(encode(&commit_frame(6))).unwrap();
}

#[actix_rt::test]
async fn urgent_frames_fall_back_to_the_main_connection() {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut one = Node::new(local_node(NODE_1));
    let to_two = one.dial(NODE_2, socket.local_addr().unwrap());
    // The operating system accepts the second connection, but there is no handshake.
    let (mut stream, mut decoder) = accept_handshake(&socket).await;
    one.wait_until_connected(NODE_2).await;
    to_two.try_send(encode(&heartbeat_frame(1))).unwrap();
    let mut kinds = Vec::new();
    while kinds.len() < 2 {
        kinds.push(
            in_time(read_frame(&mut stream, &mut decoder))
                .await
                .unwrap()
                .kind,
        );
    }
    assert!(kinds.contains(&FrameKind::Heartbeat), "{kinds:?}");
    assert!(!to_two.stats().urgent_connected);
}

#[actix_rt::test]
async fn an_unresponsive_urgent_connection_is_bypassed() {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let patient = Limits {
        idle_timeout: TEST_TIMEOUT,
        ..short_timeouts()
    };
    let mut one = Node::with_limits(local_node(NODE_1), patient);
    let to_two = one.dial(NODE_2, socket.local_addr().unwrap());

    let two = local_node(NODE_2);
    let (mut main, mut decoder) = accept_handshake_as(&two, &socket).await;
    one.wait_until_connected(NODE_2).await;

    // After the handshake, the fake peer answers nothing.
    let (mut silent, mut silent_decoder) = accept_handshake_as(&two, &socket).await;
    let ping = in_time(read_frame(&mut silent, &mut silent_decoder))
        .await
        .unwrap();
    assert_eq!(ping.kind, FrameKind::Ping);

    tokio::time::sleep(short_timeouts().ping_interval * 4).await;
    to_two.try_send(encode(&heartbeat_frame(2))).unwrap();
    let received = async {
        loop {
            let frame = in_time(read_frame(&mut main, &mut decoder)).await.unwrap();
            if frame.kind == FrameKind::Heartbeat {
                return crate::Frame::take(frame.kind, &frame.body).unwrap();
            }
        }
    };
    let received = tokio::time::timeout(TEST_TIMEOUT, received).await.unwrap();
    assert_eq!(received, heartbeat_frame(2));
    assert!(to_two.stats().urgent_connected);
}

#[actix_rt::test]
async fn the_urgent_connection_reconnects_and_closes_with_the_main_connection() {
    let mut two = Node::new(local_node(NODE_2));
    let mut one = Node::new(local_node(NODE_1));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    wait_for_both_connections(&to_two).await;
    // A second urgent connection from the same process replaces the first one.
    let _stream = connect_as(&two, &one.local, FrameKind::UrgentHello).await;
    wait_for_stats(&to_two, "a new lane", |stats| stats.urgent_connects == 2).await;
    wait_for_both_connections(&to_two).await;
    to_two.try_send(encode(&heartbeat_frame(7))).unwrap();
    assert_eq!(two.next_batch().await.frames, [heartbeat_frame(7)]);
    assert_eq!(to_two.stats().connects, 1, "the main one stayed");
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    assert_eq!((stats.accepted, stats.accepted_urgent), (1, 3));
    two.restart_listener().await;
    one.wait_until_connected(NODE_2).await;
    wait_for_both_connections(&to_two).await;
    to_two.stop();
    to_two.stopped().await;
    let stats = to_two.stats();
    assert!(!stats.connected && !stats.urgent_connected && stats.round_trip.is_none());
}

#[actix_rt::test]
async fn a_restarted_peer_replaces_all_its_old_connections() {
    let mut two = Node::new(local_node(NODE_2));
    let started = |starts| {
        let cluster = Some(CLUSTER);
        LocalNode::new(
            NODE_1,
            folder_id(NODE_1),
            starts,
            cluster,
            members_with_folders(),
            DiskState::default(),
        )
    };
    let _main = connect_as(&two, &started(1), FrameKind::Hello).await;
    // A connection from the restarted peer closes the main connection of its previous process.
    let mut urgent = connect_as(&two, &started(2), FrameKind::UrgentHello).await;
    let reason = two.wait_for_disconnect().await;
    assert!(matches!(reason, DisconnectReason::Replaced), "{reason}");
    let beat = encode(&heartbeat_frame(3));
    urgent.write_all(beat.as_bytes()).await.unwrap();
    assert_eq!(two.next_batch().await.starts, 2);
    let _main = connect_as(&two, &started(3), FrameKind::Hello).await;
    let end = tokio::time::timeout(TEST_TIMEOUT, urgent.read(&mut [0])).await;
    assert_eq!(end.expect("it ends").unwrap_or(0), 0);
}

#[actix_rt::test]
async fn outgoing_connections_are_closed_when_the_peer_restarts() {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut one = Node::new(local_node(NODE_1));
    let started = |starts| {
        let cluster = Some(CLUSTER);
        LocalNode::new(
            NODE_2,
            folder_id(NODE_2),
            starts,
            cluster,
            members_with_folders(),
            DiskState::default(),
        )
    };
    let _to_two = one.dial(NODE_2, socket.local_addr().unwrap());
    let _silent = accept_handshake_as(&started(1), &socket).await;
    one.wait_until_connected(NODE_2).await;
    // The old host does not respond any more, and the node connects from another one.
    let _again = connect_as(&one, &started(2), FrameKind::Hello).await;
    let reason = one.wait_for_disconnect().await;
    assert!(matches!(reason, DisconnectReason::Replaced), "{reason}");
}

#[actix_rt::test]
async fn a_disconnect_is_reported_after_the_last_urgent_frame() {
    let mut two = Node::new(local_node(NODE_2));
    let one = local_node(NODE_1);
    let main = connect_as(&two, &one, FrameKind::Hello).await;
    let mut urgent = connect_as(&two, &one, FrameKind::UrgentHello).await;

    let held = two.block_batches().await;
    let beat = encode(&heartbeat_frame(1));
    urgent.write_all(beat.as_bytes()).await.unwrap();
    two.next_batch().await;

    // The process dies while its last heartbeat is being handled.
    let since = Instant::now();
    drop((main, urgent));
    let early = tokio::time::timeout(Duration::from_millis(100), two.wait_for_disconnect()).await;
    drop(held);
    let reason = match early {
        Ok(reason) => {
            // A busy machine can pause the test for as long as the listener waits for the urgent connection.
            let waited = since.elapsed();
            assert!(
                waited >= Duration::from_millis(500),
                "the end is received too early"
            );
            reason
        }
        Err(_) => two.wait_for_disconnect().await,
    };
    assert!(reason.is_reset(), "{reason}");

    // The urgent connection stays open this time, so the close is reported after a timeout.
    let main = connect_as(&two, &one, FrameKind::Hello).await;
    let _urgent = connect_as(&two, &one, FrameKind::UrgentHello).await;
    drop(main);
    two.wait_for_disconnect().await;
}

#[actix_rt::test]
async fn the_round_trip_is_measured() {
    let patient = Limits {
        idle_timeout: TEST_TIMEOUT,
        ..short_timeouts()
    };
    let mut one = Node::with_limits(local_node(NODE_1), patient);
    let two = Node::new(local_node(NODE_2));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    wait_for_stats(&to_two, "a round trip", |stats| stats.round_trip.is_some()).await;
    let trip = to_two.stats().round_trip.unwrap();
    assert!(trip.smoothed > Duration::ZERO && trip.smoothed < TEST_TIMEOUT);
    // Pings do not count as frames.
    tokio::time::sleep(Duration::from_millis(100)).await;
    assert_eq!(to_two.stats().frames, 0);
    let received = two.listener.send(GetListenerStats).await.unwrap();
    assert_eq!(
        (received.frames, received.bytes, received.batches),
        (0, 0, 0)
    );
}

/// Accepts a connection, and completes the handshake as node 2.
async fn accept_handshake(socket: &TcpListener) -> (TcpStream, FrameDecoder) {
    accept_handshake_as(&local_node(NODE_2), socket).await
}

/// Like [`accept_handshake`], but answers as `two`, so that several connections reach the same process.
async fn accept_handshake_as(two: &LocalNode, socket: &TcpListener) -> (TcpStream, FrameDecoder) {
    let (mut stream, _) = in_time(socket.accept()).await.unwrap();
    let mut decoder = FrameDecoder::new(&Limits::default());
    in_time(read_frame(&mut stream, &mut decoder))
        .await
        .unwrap();
    let welcome = two
        .handshake_info(NODE_1)
        .encode(FrameKind::Welcome, &test_limits())
        .unwrap();
    stream.write_all(welcome.as_bytes()).await.unwrap();
    let confirm = in_time(read_frame(&mut stream, &mut decoder))
        .await
        .unwrap();
    assert_eq!(confirm.kind, FrameKind::Confirm);
    (stream, decoder)
}

#[actix_rt::test]
async fn a_peer_that_does_not_answer_pings_is_disconnected() {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut one = Node::with_limits(local_node(NODE_1), short_timeouts());
    let to_two = one.dial(NODE_2, socket.local_addr().unwrap());
    let (_stream, _) = accept_handshake(&socket).await;
    one.wait_until_connected(NODE_2).await;
    // Successful writes do not prove that the peer is running.
    let chatter = async {
        loop {
            let _ = to_two.try_send(encode(&commit_frame(1)));
            let waits = to_two.stats().round_trip.map(|trip| trip.last);
            assert!(waits.is_none_or(|waits| waits < TEST_TIMEOUT));
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::select! {
        reason = one.wait_for_disconnect() => assert!(matches!(reason, DisconnectReason::Idle(_)), "{reason}"),
        () = chatter => {}
    }
}

#[actix_rt::test]
async fn a_silent_peer_is_disconnected() {
    let mut two = Node::with_limits(local_node(NODE_2), short_timeouts());
    let since = Instant::now();
    let _stream = open_main_connection(&two).await;
    let reason = two.wait_for_disconnect().await;
    assert!(matches!(reason, DisconnectReason::Idle(_)), "{reason}");
    assert!(since.elapsed() >= two.limits.idle_timeout);
}

#[actix_rt::test]
async fn pings_keep_a_connection_alive_while_a_batch_is_handled() {
    let impatient = Limits {
        idle_timeout: SHORT_TIMEOUT,
        ..short_timeouts()
    };
    let mut two = Node::with_limits(local_node(NODE_2), impatient);
    let patient = Limits {
        idle_timeout: TEST_TIMEOUT,
        ..short_timeouts()
    };
    let mut one = Node::with_limits(local_node(NODE_1), patient);
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    // Handling the batch takes longer than the idle timeout. The time does not count, because nothing is read
    // meanwhile. The urgent connection carries only pings.
    let held = two.block_batches().await;
    to_two.try_send(encode(&commit_frame(1))).unwrap();
    two.next_batch().await;
    tokio::time::sleep(SHORT_TIMEOUT * 3 / 2).await;
    drop(held);
    to_two.try_send(encode(&commit_frame(2))).unwrap();
    assert_eq!(two.next_batch().await.frames, [commit_frame(2)]);
    let stats = to_two.stats();
    assert_eq!((stats.connects, stats.urgent_connects), (1, 1));
}

#[actix_rt::test]
async fn an_unexpected_pong_closes_the_connection() {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut one = Node::new(local_node(NODE_1));
    let _to_two = one.dial(NODE_2, socket.local_addr().unwrap());
    let (mut stream, mut decoder) = accept_handshake(&socket).await;
    let ping = in_time(read_frame(&mut stream, &mut decoder))
        .await
        .unwrap();
    assert_eq!(ping.kind, FrameKind::Ping);
    // Send the correct pong, and then a duplicate.
    for _ in 0..2 {
        let pong = encode_unchecked(FrameKind::Pong, &(1_u64,));
        stream.write_all(&pong).await.unwrap();
    }
    let reason = one.wait_for_disconnect().await;
    assert!(matches!(reason, DisconnectReason::Malformed(_)), "{reason}");
}

#[actix_rt::test]
async fn the_accepting_side_sends_a_pong_for_each_ping() {
    let mut two = Node::new(local_node(NODE_2));
    let mut stream = open_main_connection(&two).await;
    let pong = encode_unchecked(FrameKind::Pong, &(1_u64,));
    stream.write_all(&pong).await.unwrap();
    let reason = two.wait_for_disconnect().await;
    assert!(matches!(reason, DisconnectReason::Malformed(_)), "{reason}");
    // Pings that arrive together get one answer.
    let two = Node::new(local_node(NODE_2));
    let mut stream = open_main_connection(&two).await;
    let pings: Vec<u8> = (1_u64..=100)
        .flat_map(|n| encode_unchecked(FrameKind::Ping, &(n,)))
        .collect();
    stream.write_all(&pings).await.unwrap();
    let mut decoder = FrameDecoder::new(&Limits::default());
    loop {
        let pong = in_time(read_frame(&mut stream, &mut decoder))
            .await
            .unwrap();
        assert_eq!(pong.kind, FrameKind::Pong);
        let (number,): (u64,) = rmp_serde::from_slice(&pong.body).unwrap();
        if number == 100 {
            break;
        }
    }
}

#[actix_rt::test]
#[cfg_attr(windows, ignore = "Windows discards unread data at a reset")]
async fn frames_are_delivered_even_if_the_pong_cannot_be_sent() {
    let small_batches = Limits {
        batch_frames_max: 2,
        ..test_limits()
    };
    let mut two = Node::with_limits(local_node(NODE_2), small_batches);
    let stream = open_main_connection(&two).await;
    let frames = [1, 2, 3, 4, 5].map(commit_frame);
    let mut bytes = Vec::new();
    for (number, frame) in (1_u64..).zip(&frames) {
        bytes.extend(encode(frame).as_bytes());
        bytes.extend(encode_unchecked(FrameKind::Ping, &(number,)));
    }
    reset_after(stream, &bytes).await;
    assert_eq!(two.frames_until_closed().await, frames);
}

#[actix_rt::test]
async fn a_ping_on_request_does_not_wait_for_the_interval() {
    let rare_pings = Limits {
        ping_interval: TEST_TIMEOUT * 10,
        ..test_limits()
    };
    let one = Node::with_limits(local_node(NODE_1), rare_pings);
    let two = Node::new(local_node(NODE_2));
    let to_two = one.dial(NODE_2, two.address);
    wait_for_both_connections(&to_two).await;

    test_support::asynchronous::wait_until("three pings", async || {
        to_two.ping();
        to_two.urgent_ping_count() >= 3
    })
    .await;
}
