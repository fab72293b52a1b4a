//! Snapshots between valid nodes, over connections that can be interrupted.

use super::*;

#[actix_rt::test]
async fn a_snapshot_arrives_unchanged_and_delays_no_other_frames() {
    const SNAPSHOT_BYTES: u64 = (4 << 20) + 17;
    let mut one = Node::new(local_node(NODE_1));
    let mut two = Node::new(local_node(NODE_2));
    // While the disk is busy, heartbeats must not wait.
    let store = Arc::clone(&two.snapshot_store);
    store.blocks_writes.store(true, Ordering::SeqCst);
    let to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    two.wait_for_event(|event| matches!(event, PeerEvent::Accepted { .. }).then_some(()))
        .await;

    let sender = one.snapshot_sender();
    let returned = one.offer_snapshot(&sender, NODE_2, two.address, SNAPSHOT_BYTES);
    wait_until("a write begins", async || {
        store.written_chunks.load(Ordering::SeqCst) > 0
    })
    .await;

    for frame in [heartbeat_frame(1), commit_frame(1)] {
        to_two.try_send(encode(&frame)).unwrap();
        assert_eq!(two.next_batch().await.frames, [frame]);
    }

    store.blocks_writes.store(false, Ordering::SeqCst);
    let ended = timeout(TEST_TIMEOUT, one.sent_snapshots.recv())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(ended.to, NODE_2);
    ended.arrived.unwrap();

    assert!(
        two.snapshot_store.finished_snapshots.lock().unwrap()[..]
            == [snapshot_content(0..SNAPSHOT_BYTES)]
    );
    let arrived = two.arrived_snapshots.try_recv().unwrap();
    let expected = (NODE_1, 1, offer(SNAPSHOT_BYTES).message);
    assert_eq!((arrived.from, arrived.starts, arrived.message), expected);

    // The main connection still exists, and no other connection was reported.
    assert_eq!(to_two.stats().connects, 1);
    assert!(one.events.try_recv().is_err() && two.events.try_recv().is_err());
    assert!(returned.peak_bytes.load(Ordering::SeqCst) <= CHUNK_BYTES as i64);
    assert!(returned.is_source_dropped.load(Ordering::SeqCst));

    let stats = two.reception_stats().await;
    let expected = ReceptionStats {
        offered: 1,
        chunks: SNAPSHOT_BYTES.div_ceil(CHUNK_BYTES as u64),
        bytes: SNAPSHOT_BYTES,
        arrived: 1,
        ..ReceptionStats::default()
    };
    assert_eq!(stats, expected);
}

#[actix_rt::test]
async fn an_interrupted_transfer_is_resumed() {
    const SNAPSHOT_BYTES: u64 = (4 << 20) + 1;
    const INTERRUPTION_COUNT: usize = 8;
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::new(local_node(NODE_2));
    // The connection breaks within the first chunk, near the end of a chunk, and after several chunks.
    let lens = vec![
        1000, 400_000, 65_536, 66_500, 250_000, 30_000, 131_500, 333_333,
    ];
    let address = resetting_proxy(two.address, lens.clone()).await;

    let sender = one.snapshot_sender();
    let mut returned_out = 0;
    for broken in 0..=INTERRUPTION_COUNT {
        let returned = one.offer_snapshot(&sender, NODE_2, address, SNAPSHOT_BYTES);
        let result = one.next_transfer_result().await;
        returned_out += returned.chunks_read.load(Ordering::SeqCst);
        match result {
            Err(TransferError::Lost(_)) if broken < INTERRUPTION_COUNT => {}
            Ok(()) if broken == INTERRUPTION_COUNT => {}
            other => panic!("{other:?} after {broken} breaks; {lens:?}"),
        }

        // The receiver can notice the lost connection later than the sender.
        let expected = (broken + 1).min(INTERRUPTION_COUNT) as u64;
        wait_until("the receiver to notice", async || {
            two.reception_stats().await.broken >= expected
        })
        .await;
    }

    assert!(
        two.snapshot_store.finished_snapshots.lock().unwrap()[..]
            == [snapshot_content(0..SNAPSHOT_BYTES)]
    );
    let stats = two.reception_stats().await;
    let chunks = SNAPSHOT_BYTES.div_ceil(CHUNK_BYTES as u64);
    // Each chunk arrived once, although some were sent again after they had been lost.
    assert_eq!(
        (stats.chunks, stats.bytes),
        (chunks, SNAPSHOT_BYTES),
        "{lens:?}"
    );
    assert_eq!(
        (stats.resumed, stats.offered),
        (INTERRUPTION_COUNT as u64, 9)
    );
    assert_eq!(two.snapshot_store.begun_count.load(Ordering::SeqCst), 1);
    assert!(
        returned_out < chunks * INTERRUPTION_COUNT as u64,
        "{returned_out} chunks"
    );
}

#[actix_rt::test]
async fn resuming_requires_the_same_file_and_has_a_timeout() {
    let brief = Limits {
        snapshot_kept_timeout: Duration::from_millis(200),
        ..test_limits()
    };
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::with_limits(local_node(NODE_2), brief);
    let broken = vec![300 << 10, 300 << 10];
    let address = resetting_proxy(two.address, broken).await;
    let sender = one.snapshot_sender();

    one.offer_snapshot(&sender, NODE_2, address, 1 << 20);
    one.next_transfer_result().await.unwrap_err();
    wait_until("it is kept", async || {
        two.snapshot_store.written_chunks.load(Ordering::SeqCst) > 0
    })
    .await;

    // A file with a different length counts as a different file.
    one.offer_snapshot(&sender, NODE_2, address, (1 << 20) - 1);
    one.next_transfer_result().await.unwrap_err();
    wait_until("the first is dropped for the second", async || {
        two.snapshot_store.abandoned_count.load(Ordering::SeqCst) >= 1
    })
    .await;
    wait_until("the second is dropped in time", async || {
        two.snapshot_store.abandoned_count.load(Ordering::SeqCst) == 2
    })
    .await;

    one.offer_snapshot(&sender, NODE_2, address, 1 << 20);
    one.next_transfer_result().await.unwrap();
    let stats = two.reception_stats().await;
    assert_eq!((stats.resumed, stats.arrived), (0, 1));
    assert_eq!(two.snapshot_store.begun_count.load(Ordering::SeqCst), 3);
}

#[actix_rt::test]
async fn the_sender_learns_why_a_snapshot_was_rejected() {
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::new(local_node(NODE_2));
    let sender = one.snapshot_sender();
    let folder = Arc::clone(&two.snapshot_store);
    let set = |flag: &AtomicBool, on| flag.store(on, Ordering::SeqCst);

    set(&folder.refuses_offers, true);
    one.offer_snapshot(&sender, NODE_2, two.address, 1 << 20);
    let refused = expect_rejection(one.next_transfer_result().await);
    assert_eq!(refused.why, WhyNotTaken::Failed);
    assert_eq!(refused.to_string(), "it could not be stored: no room");
    set(&folder.refuses_offers, false);

    // The disk becomes full while many chunks are still in transit.
    folder.fail_at_chunk.store(3, Ordering::SeqCst);
    one.offer_snapshot(&sender, NODE_2, two.address, 64 << 20);
    let full = expect_rejection(one.next_transfer_result().await);
    assert_eq!(full.to_string(), "it could not be stored: the disk is full");
    assert_eq!(folder.abandoned_count.load(Ordering::SeqCst), 1);

    set(&folder.declines_install, true);
    one.offer_snapshot(&sender, NODE_2, two.address, 10);
    assert_eq!(
        expect_rejection(one.next_transfer_result().await).why,
        WhyNotTaken::Unwanted
    );
    set(&folder.declines_install, false);

    // A snapshot can be empty.
    one.offer_snapshot(&sender, NODE_2, two.address, 0);
    one.next_transfer_result().await.unwrap();

    one.offer_snapshot(&sender, NODE_3, two.address, 10);
    let other = one.next_transfer_result().await;
    assert!(matches!(
        other,
        Err(TransferError::Refused(Refusal::NotMe {
            asked: NODE_3,
            am: NODE_2
        }))
    ));
    two.listener.send(StopListener).await.unwrap();
    one.offer_snapshot(&sender, NODE_2, two.address, 10);
    assert!(matches!(
        one.next_transfer_result().await,
        Err(TransferError::Unreachable(_))
    ));
}

#[actix_rt::test]
async fn the_number_of_simultaneous_transfers_is_limited() {
    let four = NodeId(4);
    let members = |of| {
        let members = crate::tests::without_folders([NODE_1, NODE_2, NODE_3, four]);
        LocalNode::new(
            of,
            Incarnation(of.0.into()),
            1,
            Some(CLUSTER),
            members,
            DiskState::default(),
        )
    };

    let mut one = Node::new(members(NODE_1));
    let two = Node::new(members(NODE_2));
    let mut three = Node::new(members(NODE_3));
    let mut four = Node::new(members(four));

    two.snapshot_store
        .blocks_writes
        .store(true, Ordering::SeqCst);
    let senders = [
        one.snapshot_sender(),
        three.snapshot_sender(),
        four.snapshot_sender(),
    ];
    one.offer_snapshot(&senders[0], NODE_2, two.address, 2 << 20);
    three.offer_snapshot(&senders[1], NODE_2, two.address, (2 << 20) - 1);
    wait_until("both have begun", async || {
        two.snapshot_store.begun_count.load(Ordering::SeqCst) == 2
    })
    .await;

    four.offer_snapshot(&senders[2], NODE_2, two.address, 10);
    assert_eq!(
        expect_rejection(four.next_transfer_result().await).why,
        WhyNotTaken::Busy
    );

    two.snapshot_store
        .blocks_writes
        .store(false, Ordering::SeqCst);
    one.next_transfer_result().await.unwrap();
    three.next_transfer_result().await.unwrap();
    four.offer_snapshot(&senders[2], NODE_2, two.address, 10);
    four.next_transfer_result().await.unwrap();

    let mut finished = two
        .snapshot_store
        .finished_snapshots
        .lock()
        .unwrap()
        .clone();
    finished.sort_by_key(Vec::len);
    assert!(finished == [10, (2 << 20) - 1, 2 << 20].map(|len| snapshot_content(0..len)));
}

#[actix_rt::test]
async fn a_new_transfer_of_the_same_file_continues_the_running_one() {
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::new(local_node(NODE_2));
    // At this rate, the first transfer would take ten seconds.
    let write_delay_ms = &two.snapshot_store.write_delay_ms;
    write_delay_ms.store(300, Ordering::SeqCst);

    let sender = one.snapshot_sender();
    one.offer_snapshot(&sender, NODE_2, two.address, 2 << 20);
    wait_until("it runs", async || {
        two.snapshot_store.written_chunks.load(Ordering::SeqCst) > 3
    })
    .await;

    one.offer_snapshot(&sender, NODE_2, two.address, 2 << 20);
    wait_until("the second offer", async || {
        two.reception_stats().await.offered == 2
    })
    .await;
    write_delay_ms.store(0, Ordering::SeqCst);

    // Either transfer can report first.
    let ends = [
        one.next_transfer_result().await,
        one.next_transfer_result().await,
    ];
    assert_ne!(ends[0].is_ok(), ends[1].is_ok(), "{ends:?}");
    let stats = two.reception_stats().await;
    assert_eq!((stats.resumed, stats.chunks), (1, 32));
    assert!(
        two.snapshot_store.finished_snapshots.lock().unwrap()[..] == [snapshot_content(0..2 << 20)]
    );
}

#[actix_rt::test]
async fn a_slow_disk_delays_the_sender_and_memory_stays_bounded() {
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::new(local_node(NODE_2));
    two.snapshot_store
        .write_delay_ms
        .store(300, Ordering::SeqCst);

    let sender = one.snapshot_sender();
    let returned = one.offer_snapshot(&sender, NODE_2, two.address, 256 << 20);
    let mut before = u64::MAX;
    loop {
        sleep(Duration::from_millis(100)).await;
        let now = returned.chunks_read.load(Ordering::SeqCst);
        if now > 0 {
            if now == before {
                break;
            }
            before = now;
        }
    }

    let sent = returned.chunks_read.load(Ordering::SeqCst) * CHUNK_BYTES as u64;
    assert!(sent < 32 << 20, "{sent} bytes are on their way");
    assert!(returned.peak_bytes.load(Ordering::SeqCst) <= CHUNK_BYTES as i64);

    sender.stop();
    sender.stopped().await;
    assert!(matches!(
        one.next_transfer_result().await,
        Err(TransferError::Stopped)
    ));
    assert!(returned.is_source_dropped.load(Ordering::SeqCst));
}

#[actix_rt::test]
async fn all_transfers_share_the_limited_rate() {
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::new(local_node(NODE_2));
    let three = Node::new(local_node(NODE_3));
    let rate = crate::TransferRate::default();
    let sender = one.snapshot_sender().with_rate(rate.clone());
    rate.set_limit(Some(2 << 20));
    let start = Instant::now();
    one.offer_snapshot(&sender, NODE_2, two.address, 1 << 20);
    one.offer_snapshot(&sender, NODE_3, three.address, 1 << 20);
    one.next_transfer_result().await.unwrap();
    one.next_transfer_result().await.unwrap();
    let took = start.elapsed();
    assert!(took > Duration::from_millis(950), "{took:?}");
    assert_eq!(rate.take_reserved_bytes() >> 20, 2);
}

#[actix_rt::test]
async fn a_panic_ends_one_transfer_and_is_reported() {
    let mut one = Node::new(local_node(NODE_1));
    let two = Node::new(local_node(NODE_2));
    let sender = one.snapshot_sender();
    let source = TestSource {
        total_bytes: 1 << 20,
        stats: Arc::default(),
        panic_at_chunk: Some(2),
    };
    let received = one.collector.clone().recipient();
    let address = two.address.to_string();
    sender.send(NODE_2, address, offer(1 << 20), Box::new(source), received);
    assert!(matches!(
        one.next_transfer_result().await,
        Err(TransferError::Panicked)
    ));
    // The receiver may still be writing.
    wait_until("the broken transfer", async || {
        two.reception_stats().await.broken > 0
    })
    .await;

    two.snapshot_store
        .panics_on_write
        .store(true, Ordering::SeqCst);
    one.offer_snapshot(&sender, NODE_2, two.address, 1 << 20);
    assert!(matches!(
        one.next_transfer_result().await,
        Err(TransferError::Lost(_))
    ));
    two.snapshot_store
        .panics_on_write
        .store(false, Ordering::SeqCst);
    one.offer_snapshot(&sender, NODE_2, two.address, 1 << 20);
    one.next_transfer_result().await.unwrap();
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    assert_eq!((stats.panicked, stats.snapshots.arrived), (1, 1));
}

/// The number of threads of this process whose name ends with `named`.
fn count_threads(named: &str) -> usize {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap();
    let name = |task: std::io::Result<std::fs::DirEntry>| {
        std::fs::read_to_string(task.ok()?.path().join("comm")).ok()
    };
    let names = tasks.filter_map(name);
    names
        .filter(|name| name.trim().starts_with("snap-") && name.trim().ends_with(named))
        .count()
}

#[actix_rt::test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
async fn stopping_at_any_point_releases_all_resources() {
    // No other test uses the node ids 71 and 72.
    let one = NodeId(71);
    let two = NodeId(72);
    let members = |of| {
        let members = crate::tests::without_folders([one, two]);
        let folder = Incarnation(of);
        LocalNode::new(
            NodeId(of as u64),
            folder,
            1,
            Some(CLUSTER),
            members,
            DiskState::default(),
        )
    };
    let all = || count_threads("-71") + count_threads("-72");

    for round in 0..24 {
        let mut near = Node::new(members(71));
        let far = Node::new(members(72));
        far.snapshot_store.write_delay_ms.store(1, Ordering::SeqCst);
        let sender = near.snapshot_sender();

        let blocks_writes = &far.snapshot_store.blocks_writes;
        blocks_writes.store(round == 0, Ordering::SeqCst);
        let returned = near.offer_snapshot(&sender, two, far.address, 4 << 20);
        if round == 0 {
            wait_until("a thread starts", async || all() > 0).await;
            blocks_writes.store(false, Ordering::SeqCst);
        }
        sleep(Duration::from_micros(round * 2500)).await;

        // Alternate which side is stopped first.
        if round % 2 == 0 {
            sender.stop();
            sender.stopped().await;
        } else {
            far.listener.send(StopListener).await.unwrap();
        }
        let _ = near.next_transfer_result().await;
        assert!(
            near.sent_snapshots.try_recv().is_err(),
            "the result is reported once"
        );
        assert!(returned.is_source_dropped.load(Ordering::SeqCst));

        sender.stop();
        sender.stopped().await;
        if round % 2 == 0 {
            far.listener.send(StopListener).await.unwrap();
        }
        wait_until("its threads end", async || all() == 0).await;
        let folder = &far.snapshot_store;
        let ended = folder.abandoned_count.load(Ordering::SeqCst)
            + folder.finished_snapshots.lock().unwrap().len() as u64;
        assert_eq!(folder.begun_count.load(Ordering::SeqCst), ended);

        // Transfers that start after the stop end immediately.
        near.offer_snapshot(&sender, two, far.address, 10);
        assert!(matches!(
            near.next_transfer_result().await,
            Err(TransferError::Stopped)
        ));
    }
}
