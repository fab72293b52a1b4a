//! Tests for writing frames directly from a sender's thread, bypassing the connection's task.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use test_support::asynchronous::wait_until;

use super::tls::{Pki, tls_node};
use super::{NODE_1, NODE_2, Node, TEST_TIMEOUT, commit_frame, encode, local_node, long_frame};
use crate::{Frame, PeerSender, SendError};

/// Starts two nodes, and connects the first to the second.
async fn connected_nodes() -> (Node, Node, PeerSender) {
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::new(local_node(NODE_2));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    (one, two, to_two)
}

/// Receives frames until `count` commit indexes have arrived.
async fn receive_commit_frames(node: &mut Node, count: usize) -> Vec<Frame> {
    let mut commits = Vec::new();
    let long = long_frame(60 << 10);
    while commits.len() < count {
        let frames = node.next_batch().await.frames;
        commits.extend(frames.into_iter().filter(|frame| *frame != long));
    }
    commits
}

#[actix_rt::test]
async fn the_frame_is_written_when_the_call_returns() {
    let (_one, mut two, to_two) = connected_nodes().await;
    to_two.try_send_now(encode(&commit_frame(1))).unwrap();
    // The connection's task has had no chance to run yet.
    let stats = to_two.stats();
    assert_eq!((stats.frames, stats.writes), (1, 1));
    assert_eq!((stats.queued_frames, stats.queued_bytes), (0, 0));
    assert_eq!(stats.bytes, encode(&commit_frame(1)).len() as u64);
    assert_eq!(receive_commit_frames(&mut two, 1).await, [commit_frame(1)]);
}

#[actix_rt::test]
async fn waiting_frames_are_sent_first() {
    let (_one, mut two, to_two) = connected_nodes().await;
    to_two.try_send(encode(&commit_frame(1))).unwrap();
    to_two.try_send_now(encode(&commit_frame(2))).unwrap();
    assert_eq!(to_two.stats().queued_frames, 2);
    to_two.try_send(encode(&commit_frame(3))).unwrap();
    let all = [commit_frame(1), commit_frame(2), commit_frame(3)];
    assert_eq!(receive_commit_frames(&mut two, 3).await, all);
    to_two.try_send_now(encode(&commit_frame(4))).unwrap();
    assert_eq!(to_two.stats().queued_frames, 0, "nothing waits any more");
    assert_eq!(receive_commit_frames(&mut two, 1).await, [commit_frame(4)]);
}

#[actix_rt::test]
async fn a_partly_written_frame_is_completed_first() {
    let (one, mut two, to_two) = connected_nodes().await;
    // No further ping is sent until the first one is answered.
    wait_until("the first pong", async || {
        to_two.stats().round_trip.is_some()
    })
    .await;

    // The test's timer and the ping timer fire together, and the test runs first. So the connection's task finds both a
    // partly written frame and a ping that is due.
    let block = async { thread::sleep(one.limits.ping_interval) };
    tokio::join!(tokio::time::sleep(Duration::from_millis(50)), block);

    // While a batch is not handled, the buffers of the sockets fill up.
    let held = two.block_batches().await;
    let mut sent = 0;
    let since = Instant::now();
    while to_two.stats().queued_frames < 4 {
        assert!(since.elapsed() < TEST_TIMEOUT);
        to_two.try_send_now(encode(&long_frame(60 << 10))).unwrap();
        sent += 1;
        to_two.try_send_now(encode(&commit_frame(sent))).unwrap();
    }
    let stats = to_two.stats();
    assert!(stats.queued_bytes > 0 && stats.frames > 0);

    drop(held);
    let all: Vec<_> = (1..=sent).map(commit_frame).collect();
    assert_eq!(receive_commit_frames(&mut two, all.len()).await, all);
    let stats = to_two.stats();
    assert_eq!((stats.frames, stats.queued_bytes), (2 * sent, 0));
}

#[actix_rt::test]
async fn frames_from_many_threads_arrive_whole_and_in_order() {
    const FRAMES_PER_THREAD: u64 = 2_000;
    let (_one, mut two, to_two) = connected_nodes().await;

    let threads: Vec<_> = (0..4)
        .map(|thread| {
            let to_two = to_two.clone();
            thread::spawn(move || {
                for number in 1..=FRAMES_PER_THREAD {
                    let frame = encode(&commit_frame(thread * FRAMES_PER_THREAD + number));
                    let send = match number % 3 {
                        0 => PeerSender::try_send,
                        _ => PeerSender::try_send_now,
                    };
                    while let Err(error) = send(&to_two, frame.clone()) {
                        assert!(matches!(error, SendError::Full { .. }), "{error}");
                        thread::sleep(Duration::from_millis(1));
                    }
                }
            })
        })
        .collect();

    let received = receive_commit_frames(&mut two, 4 * FRAMES_PER_THREAD as usize).await;
    for thread in threads {
        thread.join().unwrap();
    }

    let mut last = [0, 1, 2, 3].map(|thread| thread * FRAMES_PER_THREAD);
    for frame in received {
        let of_thread = last
            .iter_mut()
            .rfind(|last| frame == commit_frame(**last + 1));
        *of_thread.expect("a frame is the next one of its thread") += 1;
    }
    assert_eq!(last, [1, 2, 3, 4].map(|thread| thread * FRAMES_PER_THREAD));
}

#[actix_rt::test]
async fn sending_continues_while_connections_are_lost() {
    let (mut one, mut two, to_two) = connected_nodes().await;
    let ended = Arc::new(AtomicBool::new(false));
    let sending = {
        let ended = Arc::clone(&ended);
        let to_two = to_two.clone();
        thread::spawn(move || {
            let mut sent = 0_u64;
            while !ended.load(Ordering::Relaxed) {
                // The error is ignored: sending fails while there is no connection or the queue is full.
                let _ = to_two.try_send_now(encode(&commit_frame(1)));
                sent += 1;
                if sent.is_multiple_of(64) {
                    thread::sleep(Duration::from_micros(200));
                }
            }
        })
    };

    for _ in 0..5 {
        two.restart_listener().await;
        one.wait_until_connected(NODE_2).await;
    }
    ended.store(true, Ordering::Relaxed);
    sending.join().unwrap();

    wait_until("an empty queue", async || to_two.stats().queued_frames == 0).await;
    to_two.try_send_now(encode(&commit_frame(2))).unwrap();
    let received = async { while !two.next_batch().await.frames.contains(&commit_frame(2)) {} };
    tokio::time::timeout(TEST_TIMEOUT, received).await.unwrap();

    let stats = to_two.stats();
    assert_eq!(
        (stats.queued_frames, stats.queued_bytes),
        (0, 0),
        "{stats:?}"
    );
    assert_eq!(stats.connects, 6);
}

#[actix_rt::test]
async fn tls_connections_do_not_use_direct_writes() {
    let pki = Pki::new();
    let mut one = tls_node(NODE_1, &pki.tls(NODE_1));
    let mut two = tls_node(NODE_2, &pki.tls(NODE_2));
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    to_two.try_send_now(encode(&commit_frame(1))).unwrap();
    assert_eq!(to_two.stats().queued_frames, 1);
    assert_eq!(receive_commit_frames(&mut two, 1).await, [commit_frame(1)]);
}
