//! Snapshots between valid nodes, over connections that can be interrupted.

use super::*;

#[actix_rt::test]
async fn a_snapshot_arrives_unchanged_and_delays_no_other_frames() {
    const BYTES: u64 = (20 << 20) + 17;
    let (mut one, mut two) = (Node::new(local(ONE)), Node::new(local(TWO)));
    // While the disk is busy, heartbeats must not wait.
    two.folder.write_ms.store(12, Ordering::SeqCst);
    let to_two = one.dial(TWO, two.address);
    one.connected(TWO).await;
    two.event(|event| matches!(event, PeerEvent::Accepted { .. }).then_some(()))
        .await;
    let sender = one.snapshots();
    let returned = one.offer_snapshot(&sender, TWO, two.address, BYTES);
    let mut late = Vec::new();
    let ended = loop {
        let before = Instant::now();
        to_two
            .try_send(encode(&heartbeat(1 + late.len() as u64)))
            .unwrap();
        let Frame::Raft(Message::Open(OpenMessage::Heartbeat(received))) =
            &two.batch().await.frames[0]
        else {
            panic!("not what was sent");
        };
        late.push(before.elapsed());
        assert_eq!(received.term, Term(late.len() as u64));
        if let Ok(sent) = one.sent.try_recv() {
            break sent;
        }
        sleep(Duration::from_millis(1)).await;
    };
    assert_eq!(ended.to, TWO);
    ended.arrived.unwrap();
    assert!(two.folder.finished.lock().unwrap()[..] == [content(0..BYTES)]);
    let arrived = two.arrived.try_recv().unwrap();
    let expected = (ONE, 1, offer(BYTES).message);
    assert_eq!((arrived.from, arrived.starts, arrived.message), expected);
    late.sort();
    let median = late[late.len() / 2];
    assert!(late.len() > 50, "only {} heartbeats", late.len());
    assert!(
        median < Duration::from_millis(10),
        "half took more than {median:?}"
    );
    // The main connection still exists, and no other one was reported.
    assert_eq!(to_two.stats().connects, 1);
    assert!(one.events.try_recv().is_err() && two.events.try_recv().is_err());
    assert!(returned.peak.load(Ordering::SeqCst) <= CHUNK as i64);
    assert!(returned.dropped.load(Ordering::SeqCst));
    let stats = two.incoming_transfers().await;
    let expected = ReceptionStats {
        offered: 1,
        chunks: BYTES.div_ceil(CHUNK as u64),
        bytes: BYTES,
        arrived: 1,
        ..ReceptionStats::default()
    };
    assert_eq!(stats, expected);
}

#[actix_rt::test]
async fn an_interrupted_transfer_is_resumed() {
    const BYTES: u64 = (4 << 20) + 1;
    const BREAKS: usize = 8;
    let (mut one, two) = (Node::new(local(ONE)), Node::new(local(TWO)));
    let seed = random_u64();
    let len = |i: u64| (seed >> (i * 7)) as usize % (400 << 10) + 1000;
    let lens: Vec<_> = (0..BREAKS as u64).map(len).collect();
    let address = proxy(two.address, lens.clone()).await;
    let sender = one.snapshots();
    let mut returned_out = 0;
    for broken in 0..=BREAKS {
        let returned = one.offer_snapshot(&sender, TWO, address, BYTES);
        let result = one.ended().await;
        returned_out += returned.chunks.load(Ordering::SeqCst);
        match result {
            Err(TransferError::Lost(_)) if broken < BREAKS => {}
            Ok(()) if broken == BREAKS => {}
            other => panic!("{other:?} after {broken} breaks; {lens:?}"),
        }
        // The receiver can notice the end later than the sender.
        let start = Instant::now();
        while two.incoming_transfers().await.broken < (broken + 1).min(BREAKS) as u64 {
            assert!(start.elapsed() < TEST_TIMEOUT);
            sleep(Duration::from_millis(1)).await;
        }
    }
    assert!(two.folder.finished.lock().unwrap()[..] == [content(0..BYTES)]);
    let (stats, chunks) = (two.incoming_transfers().await, BYTES.div_ceil(CHUNK as u64));
    // Each chunk arrived once, although some were sent again after they had been lost.
    assert_eq!((stats.chunks, stats.bytes), (chunks, BYTES), "{lens:?}");
    assert_eq!((stats.resumed, stats.offered), (BREAKS as u64, 9));
    assert_eq!(two.folder.begun.load(Ordering::SeqCst), 1);
    assert!(
        returned_out < chunks * BREAKS as u64,
        "{returned_out} chunks"
    );
}

#[actix_rt::test]
async fn resuming_requires_the_same_file_and_has_a_timeout() {
    let brief = Limits {
        snapshot_kept_timeout: Duration::from_millis(200),
        ..limits()
    };
    let mut one = Node::new(local(ONE));
    let two = Node::with(local(TWO), brief);
    let broken = vec![300 << 10, 300 << 10];
    let address = proxy(two.address, broken).await;
    let sender = one.snapshots();
    one.offer_snapshot(&sender, TWO, address, 1 << 20);
    one.ended().await.unwrap_err();
    until("it is kept", || {
        two.folder.chunks.load(Ordering::SeqCst) > 0
    })
    .await;
    // A file with a different length counts as a different file.
    one.offer_snapshot(&sender, TWO, address, (1 << 20) - 1);
    one.ended().await.unwrap_err();
    until("the first is dropped for the second", || {
        two.folder.abandoned.load(Ordering::SeqCst) >= 1
    })
    .await;
    until("the second is dropped in time", || {
        two.folder.abandoned.load(Ordering::SeqCst) == 2
    })
    .await;
    one.offer_snapshot(&sender, TWO, address, 1 << 20);
    one.ended().await.unwrap();
    let stats = two.incoming_transfers().await;
    assert_eq!((stats.resumed, stats.arrived), (0, 1));
    assert_eq!(two.folder.begun.load(Ordering::SeqCst), 3);
}

#[actix_rt::test]
async fn the_sender_learns_why_a_snapshot_was_rejected() {
    let (mut one, two) = (Node::new(local(ONE)), Node::new(local(TWO)));
    let sender = one.snapshots();
    let folder = Arc::clone(&two.folder);
    let set = |flag: &AtomicBool, on| flag.store(on, Ordering::SeqCst);

    set(&folder.refuses, true);
    one.offer_snapshot(&sender, TWO, two.address, 1 << 20);
    let refused = not_taken(one.ended().await);
    assert_eq!(refused.why, WhyNotTaken::Failed);
    assert_eq!(refused.to_string(), "it could not be stored: no room");
    set(&folder.refuses, false);

    // The disk becomes full while many chunks are still in transit.
    folder.fail_at_chunk.store(3, Ordering::SeqCst);
    one.offer_snapshot(&sender, TWO, two.address, 64 << 20);
    let full = not_taken(one.ended().await);
    assert_eq!(full.to_string(), "it could not be stored: the disk is full");
    assert_eq!(folder.abandoned.load(Ordering::SeqCst), 1);

    set(&folder.unwanted, true);
    one.offer_snapshot(&sender, TWO, two.address, 10);
    assert_eq!(not_taken(one.ended().await).why, WhyNotTaken::Unwanted);
    set(&folder.unwanted, false);

    // A snapshot can be empty.
    one.offer_snapshot(&sender, TWO, two.address, 0);
    one.ended().await.unwrap();

    one.offer_snapshot(&sender, THREE, two.address, 10);
    let other = one.ended().await;
    assert!(matches!(
        other,
        Err(TransferError::Refused(Refusal::NotMe {
            asked: THREE,
            am: TWO
        }))
    ));
    two.listener.send(StopListener).await.unwrap();
    one.offer_snapshot(&sender, TWO, two.address, 10);
    assert!(matches!(
        one.ended().await,
        Err(TransferError::Unreachable(_))
    ));
}

#[actix_rt::test]
async fn the_number_of_simultaneous_transfers_is_limited() {
    let four = NodeId(4);
    let members = |of| {
        let members = crate::tests::without_folders([ONE, TWO, THREE, four]);
        LocalNode::new(
            of,
            Incarnation(of.0.into()),
            1,
            Some(CLUSTER),
            members,
            DiskState::default(),
        )
    };
    let mut one = Node::new(members(ONE));
    let two = Node::new(members(TWO));
    let (mut three, mut four) = (Node::new(members(THREE)), Node::new(members(four)));
    two.folder.write_ms.store(20, Ordering::SeqCst);
    let senders = [one.snapshots(), three.snapshots(), four.snapshots()];
    one.offer_snapshot(&senders[0], TWO, two.address, 2 << 20);
    three.offer_snapshot(&senders[1], TWO, two.address, (2 << 20) - 1);
    until("both have begun", || {
        two.folder.begun.load(Ordering::SeqCst) == 2
    })
    .await;
    four.offer_snapshot(&senders[2], TWO, two.address, 10);
    assert_eq!(not_taken(four.ended().await).why, WhyNotTaken::Busy);
    one.ended().await.unwrap();
    three.ended().await.unwrap();
    four.offer_snapshot(&senders[2], TWO, two.address, 10);
    four.ended().await.unwrap();
    let mut finished = two.folder.finished.lock().unwrap().clone();
    finished.sort_by_key(Vec::len);
    assert!(finished == [10, (2 << 20) - 1, 2 << 20].map(|len| content(0..len)));
}

#[actix_rt::test]
async fn a_new_transfer_of_the_same_file_continues_the_running_one() {
    let (mut one, two) = (Node::new(local(ONE)), Node::new(local(TWO)));
    two.folder.write_ms.store(10, Ordering::SeqCst);
    let sender = one.snapshots();
    one.offer_snapshot(&sender, TWO, two.address, 2 << 20);
    until("it runs", || two.folder.chunks.load(Ordering::SeqCst) > 3).await;
    one.offer_snapshot(&sender, TWO, two.address, 2 << 20);
    // Either transfer can report first.
    let ends = [one.ended().await, one.ended().await];
    assert_ne!(ends[0].is_ok(), ends[1].is_ok(), "{ends:?}");
    let stats = two.incoming_transfers().await;
    assert_eq!((stats.resumed, stats.chunks), (1, 32));
    assert!(two.folder.finished.lock().unwrap()[..] == [content(0..2 << 20)]);
}

#[actix_rt::test]
async fn a_slow_disk_delays_the_sender_and_needs_no_memory() {
    let (mut one, two) = (Node::new(local(ONE)), Node::new(local(TWO)));
    two.folder.write_ms.store(300, Ordering::SeqCst);
    let sender = one.snapshots();
    let returned = one.offer_snapshot(&sender, TWO, two.address, 256 << 20);
    let mut before = u64::MAX;
    loop {
        sleep(Duration::from_millis(100)).await;
        let now = returned.chunks.load(Ordering::SeqCst);
        if now > 0 && now == std::mem::replace(&mut before, now) {
            break;
        }
    }
    let sent = returned.chunks.load(Ordering::SeqCst) * CHUNK as u64;
    assert!(sent < 32 << 20, "{sent} bytes are on their way");
    assert!(returned.peak.load(Ordering::SeqCst) <= CHUNK as i64);
    sender.stop();
    sender.stopped().await;
    assert!(matches!(one.ended().await, Err(TransferError::Stopped)));
    assert!(returned.dropped.load(Ordering::SeqCst));
}

#[actix_rt::test]
async fn all_transfers_share_the_limited_rate() {
    let slow = Limits {
        snapshot_bytes_per_s: Some(2 << 20),
        ..limits()
    };
    let mut one = Node::with(local(ONE), slow);
    let (two, three) = (Node::new(local(TWO)), Node::new(local(THREE)));
    let sender = one.snapshots();
    let start = Instant::now();
    one.offer_snapshot(&sender, TWO, two.address, 1 << 20);
    one.offer_snapshot(&sender, THREE, three.address, 1 << 20);
    one.ended().await.unwrap();
    one.ended().await.unwrap();
    let took = start.elapsed();
    assert!(took > Duration::from_millis(950), "{took:?}");
}

#[actix_rt::test]
async fn a_panic_ends_one_transfer_and_is_reported() {
    let (mut one, two) = (Node::new(local(ONE)), Node::new(local(TWO)));
    let sender = one.snapshots();
    let source = TestSource {
        bytes: 1 << 20,
        returned: Arc::default(),
        panic_at_chunk: Some(2),
    };
    let received = one.sink.clone().recipient();
    let address = two.address.to_string();
    sender.send(TWO, address, offer(1 << 20), Box::new(source), received);
    assert!(matches!(one.ended().await, Err(TransferError::Panicked)));
    // The receiver may still be writing.
    while two.incoming_transfers().await.broken == 0 {
        sleep(Duration::from_millis(1)).await;
    }

    two.folder.panics.store(true, Ordering::SeqCst);
    one.offer_snapshot(&sender, TWO, two.address, 1 << 20);
    assert!(matches!(one.ended().await, Err(TransferError::Lost(_))));
    two.folder.panics.store(false, Ordering::SeqCst);
    one.offer_snapshot(&sender, TWO, two.address, 1 << 20);
    one.ended().await.unwrap();
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    assert_eq!((stats.panicked, stats.snapshots.arrived), (1, 1));
}

/// The number of threads of this process whose name ends with `named`.
fn threads(named: &str) -> usize {
    let tasks = std::fs::read_dir("/proc/self/task").unwrap();
    let name = |task: std::io::Result<std::fs::DirEntry>| {
        std::fs::read_to_string(task.ok()?.path().join("comm")).ok()
    };
    let names = tasks.filter_map(name);
    names
        .filter(|name| name.trim().starts_with("snap-") && name.trim().ends_with(named))
        .count()
}

#[cfg(target_os = "linux")]
#[actix_rt::test]
async fn stopping_at_any_point_releases_all_resources() {
    // No other test uses these ids.
    let (one, two) = (NodeId(71), NodeId(72));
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
    let all = || threads("-71") + threads("-72");
    let mut seen = 0;
    for round in 0..24 {
        let (mut near, far) = (Node::new(members(71)), Node::new(members(72)));
        far.folder.write_ms.store(1, Ordering::SeqCst);
        let sender = near.snapshots();
        let returned = near.offer_snapshot(&sender, two, far.address, 4 << 20);
        sleep(Duration::from_micros(random_u64() % 60_000)).await;
        seen = seen.max(all());
        // Alternate which side is stopped first.
        if round % 2 == 0 {
            sender.stop();
            sender.stopped().await;
        } else {
            far.listener.send(StopListener).await.unwrap();
        }
        let _ = near.ended().await;
        assert!(near.sent.try_recv().is_err(), "the result is reported once");
        assert!(returned.dropped.load(Ordering::SeqCst));
        sender.stop();
        sender.stopped().await;
        if round % 2 == 0 {
            far.listener.send(StopListener).await.unwrap();
        }
        until("its threads end", || all() == 0).await;
        let folder = &far.folder;
        let ended =
            folder.abandoned.load(Ordering::SeqCst) + folder.finished.lock().unwrap().len() as u64;
        assert_eq!(folder.begun.load(Ordering::SeqCst), ended);
        // Transfers that start after the stop end immediately.
        near.offer_snapshot(&sender, two, far.address, 10);
        assert!(matches!(near.ended().await, Err(TransferError::Stopped)));
    }
    assert!(seen > 0, "no thread was ever seen");
}
