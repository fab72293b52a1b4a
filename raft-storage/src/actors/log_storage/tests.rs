//! Tests of the storage actor on a memory disk whose syncs are delayed, fail or are lost.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    thread,
};

use actix::System;
use raft_core::{
    AppendEntries, AppendOutcome, AppendResponse, Config, Effect, Entry, EntryKind, Envelope,
    HardState, Input, LogId, LogIndex, OpenMessage, Raft, Recovered, SnapshotMeta, SnapshotWrite,
    Term,
};
use test_support::wait_until;

use super::*;
use crate::{InvalidWrite, LogReader, LogReads, MemoryDisk, OpenedStore, ReadEntries, Snapshots};

const NODE: NodeId = NodeId(2);

/// An actor that receives the write results of the storage actor, and forwards them to the test.
struct ResultForwarder(mpsc::Sender<WriteResult>);

impl Actor for ResultForwarder {
    type Context = Context<Self>;
}

impl Handler<WriteResult> for ResultForwarder {
    type Result = ();

    fn handle(&mut self, written: WriteResult, _: &mut Self::Context) {
        self.0.send(written).unwrap();
    }
}

#[derive(Message)]
#[rtype(result = "()")]
struct StopListening;

impl Handler<StopListening> for ResultForwarder {
    type Result = ();

    fn handle(&mut self, _: StopListening, ctx: &mut Self::Context) {
        ctx.stop();
    }
}

/// A running storage actor, and the channel on which the test receives its results.
struct TestStorage {
    addr: Addr<LogStorage>,
    listener: Addr<ResultForwarder>,
    results: mpsc::Receiver<WriteResult>,
    snapshots: Arc<dyn Snapshots>,
}

impl TestStorage {
    fn new(store: Box<dyn LogStore>) -> Self {
        let snapshots = store.snapshots();
        let (sender, results) = mpsc::channel();
        let arbiter = Arbiter::new();
        let listener =
            ResultForwarder::start_in_arbiter(&arbiter.handle(), |_| ResultForwarder(sender));
        let addr = LogStorage::start(store, listener.clone().recipient()).addr;
        Self {
            addr,
            listener,
            results,
            snapshots,
        }
    }

    fn write(&self, persist: Persist) {
        self.addr.do_send(Write(vec![persist]));
    }

    fn next_result(&self) -> Result<DurableWrites, StorageError> {
        self.results.recv_timeout(TIMEOUT).unwrap().0
    }

    fn expect_no_result(&self) {
        let results = self.results.recv_timeout(Duration::from_millis(100));
        assert!(results.is_err(), "{results:?}");
    }

    /// Makes the storage actor block in a write, so that later writes have to wait in its mailbox.
    fn block_on_write(&self, disk: &MemoryDisk) {
        disk.hold();
        self.addr.do_send(MetadataUpdate::default());
        disk.wait_until_held();
    }
}

/// Runs a test within an actor system, with a new memory disk.
fn with_memory_disk(test: impl AsyncFnOnce(MemoryDisk, TestStorage)) {
    System::new().block_on(async {
        let disk = MemoryDisk::new();
        let storage = TestStorage::new(disk.open(Some(NODE)).unwrap().store);
        test(disk, storage).await;
    });
}

fn persist_request(write: u64, hard_state: Option<u64>, append: &[Entry]) -> Persist {
    Persist {
        write: WriteId(write),
        hard_state: hard_state.map(|term| HardState {
            term: Term(term),
            voted_for: Some(NODE),
        }),
        snapshot: None,
        truncate_from: None,
        append: append.into(),
        then: WithheldMessages::default(),
    }
}

fn entry(term: u64, index: u64, length: usize) -> Entry {
    let data = vec![b'x'; length].into();
    Entry::new(Term(term), LogIndex(index), EntryKind::Command, data)
}

/// How long a test waits for something that must happen.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Returns the write that a follower requests when a leader sends it entries.
fn receive_entries(core: &mut Raft, leader: u64, entries: &[Entry]) -> Persist {
    let message = OpenMessage::AppendEntries(AppendEntries {
        term: entries[0].id.term,
        prev: LogId::ZERO,
        entries: entries.into(),
        commit: LogIndex::ZERO,
    });
    let envelope = Envelope {
        from: NodeId(leader),
        to: NODE,
        message: message.into(),
    };
    let effects = core.step(Input::Received(envelope));
    let persist = effects.into_iter().find_map(|effect| match effect {
        Effect::Persist(persist) => Some(persist),
        _ => None,
    });
    persist.expect("the follower writes")
}

fn new_follower() -> Raft {
    let config = Config::new(NODE, [1, 2, 3].map(NodeId));
    Raft::new(config, Recovered::default()).unwrap()
}

fn accepted_outcome(matched: u64) -> AppendOutcome {
    let matched = LogIndex(matched);
    AppendOutcome::Accepted { matched }
}

fn append_outcomes(durable: &DurableWrites) -> Vec<(NodeId, AppendOutcome)> {
    let outcome = |(to, message): &(NodeId, DurableMessage)| match message {
        DurableMessage::AppendResponse(AppendResponse { outcome, .. }) => (*to, outcome.clone()),
        other => panic!("{other:?}"),
    };
    durable.messages.iter().map(outcome).collect()
}

#[test]
fn writes_that_arrive_during_a_sync_are_combined() {
    with_memory_disk(async |disk, storage| {
        storage.block_on_write(&disk);
        for index in 1..=10 {
            storage.write(persist_request(index, None, &[entry(1, index, 10)]));
        }
        disk.release();
        assert_eq!(storage.next_result().unwrap().through, WriteId(10));
        assert_eq!(disk.syncs(), 2, "one for what blocked, one for all ten");
        storage.expect_no_result();
    });
}

#[test]
fn nothing_is_confirmed_before_the_sync() {
    with_memory_disk(async |disk, storage| {
        disk.hold();
        storage.write(receive_entries(&mut new_follower(), 1, &[entry(1, 1, 5)]));
        disk.wait_until_held();
        storage.expect_no_result();
        disk.release();
        let durable = storage.next_result().unwrap();
        assert_eq!(
            append_outcomes(&durable),
            [(NodeId(1), accepted_outcome(1))]
        );
    });
}

#[test]
fn a_crash_before_the_sync_releases_no_message() {
    with_memory_disk(async |disk, storage| {
        disk.hold();
        storage.write(receive_entries(&mut new_follower(), 1, &[entry(1, 1, 5)]));
        disk.wait_until_held();
        disk.crash();
        assert!(matches!(storage.next_result(), Err(StorageError::Crashed)));
        storage.expect_no_result();
    });
}

#[test]
fn an_acknowledgement_of_entries_that_the_same_batch_removes_is_dropped() {
    with_memory_disk(async |disk, storage| {
        let mut core = new_follower();
        let first = receive_entries(&mut core, 1, &[1, 2, 3].map(|index| entry(1, index, 5)));
        assert_eq!(first.then.peek().len(), 1);
        let second = receive_entries(&mut core, 3, &[entry(2, 1, 5)]);
        assert_eq!(second.truncate_from, Some(LogIndex(1)));
        let through = second.write;
        storage.block_on_write(&disk);
        storage.write(first);
        storage.write(second);
        disk.release();
        let durable = storage.next_result().unwrap();
        assert_eq!(durable.through, through);
        assert_eq!(
            append_outcomes(&durable),
            [(NodeId(3), accepted_outcome(1))]
        );
        storage.addr.send(Close).await.unwrap().unwrap();
        assert_eq!(
            disk.open(Some(NODE)).unwrap().recovered.last,
            LogId::new(Term(2), LogIndex(1))
        );
    });
}

#[test]
fn messages_of_separate_batches_are_released_in_order() {
    with_memory_disk(async |_, storage| {
        let mut core = new_follower();
        for matched in 1..=5 {
            let entries = (1..=matched).map(|index| entry(1, index, 5));
            storage.write(receive_entries(&mut core, 1, &entries.collect::<Vec<_>>()));
        }
        let mut results = Vec::new();
        while results.len() < 5 {
            results.extend(append_outcomes(&storage.next_result().unwrap()));
        }
        let all = [1, 2, 3, 4, 5].map(|matched| (NodeId(1), accepted_outcome(matched)));
        assert_eq!(results, all);
    });
}

#[test]
fn a_vote_alone_and_an_empty_write_are_confirmed() {
    with_memory_disk(async |disk, storage| {
        storage.write(persist_request(1, Some(4), &[]));
        assert_eq!(storage.next_result().unwrap().through, WriteId(1));
        storage.write(persist_request(2, None, &[]));
        assert_eq!(storage.next_result().unwrap().through, WriteId(2));
        assert_eq!(disk.syncs(), 1, "all before the second is durable already");
    });
}

#[test]
fn a_large_batch_is_written_before_the_mailbox_is_empty() {
    with_memory_disk(async |disk, storage| {
        storage.block_on_write(&disk);
        for index in 1..=12 {
            storage.write(persist_request(index, None, &[entry(1, index, 1 << 20)]));
        }
        disk.release();
        let throughs = [(); 3].map(|()| storage.next_result().unwrap().through.0);
        assert_eq!(throughs, [4, 8, 12]);
    });
}

#[test]
fn a_failed_write_is_reported_once_and_nothing_is_written_after_it() {
    with_memory_disk(async |disk, storage| {
        disk.fail_write(2);
        storage.write(persist_request(1, None, &[entry(1, 1, 5)]));
        storage.next_result().unwrap();
        storage.write(persist_request(2, Some(3), &[]));
        assert!(matches!(storage.next_result(), Err(StorageError::Injected)));
        for write in 3..6 {
            storage.write(persist_request(write, None, &[]));
        }
        let recorded = storage.addr.send(MetadataUpdate::default()).await.unwrap();
        assert!(matches!(recorded, Err(StorageError::Injected)));
        let closed = storage.addr.send(Close).await.unwrap();
        assert!(matches!(closed, Err(StorageError::Injected)));
        storage.expect_no_result();
        let recovered = disk.open(Some(NODE)).unwrap().recovered;
        assert_eq!(
            (recovered.last.index, recovered.hard_state.term),
            (LogIndex(1), Term(0))
        );
    });
}

#[test]
fn a_snapshot_is_written_in_one_batch_with_other_writes() {
    with_memory_disk(async |disk, storage| {
        let last = LogId::new(Term(2), LogIndex(100));
        let meta = SnapshotMeta {
            last,
            ..SnapshotMeta::default()
        };
        let mut sink = storage.snapshots.create(&meta).unwrap();
        sink.write(b"state").unwrap();
        sink.finish().unwrap();

        let install = Persist {
            snapshot: Some(Box::new(SnapshotWrite {
                snapshot: meta.clone(),
                log_start: last,
                replaces_log: true,
            })),
            ..persist_request(2, Some(3), &[])
        };
        let before = persist_request(1, None, &[entry(1, 1, 5)]);
        let behind = persist_request(3, None, &[entry(3, 101, 5)]);
        storage.addr.do_send(Write(vec![before, install, behind]));
        assert_eq!(storage.next_result().unwrap().through, WriteId(3));
        assert_eq!(disk.syncs(), 1);

        storage.addr.send(Close).await.unwrap().unwrap();
        let recovered = disk.open(Some(NODE)).unwrap().recovered;
        assert_eq!(recovered.snapshot, Some(meta));
        assert_eq!((recovered.log_start, recovered.last.index.0), (last, 101));
    });
}

#[test]
fn a_write_that_refers_to_a_missing_snapshot_fails() {
    with_memory_disk(async |_, storage| {
        let last = LogId::new(Term(1), LogIndex(1));
        let snapshot = SnapshotMeta {
            last,
            ..SnapshotMeta::default()
        };
        let taken = Persist {
            snapshot: Some(Box::new(SnapshotWrite {
                snapshot,
                log_start: last,
                replaces_log: false,
            })),
            ..persist_request(2, None, &[])
        };
        let before = persist_request(1, None, &[entry(1, 1, 5)]);
        storage.addr.do_send(Write(vec![before, taken]));

        let error = storage.next_result().unwrap_err();
        assert!(
            matches!(
                error,
                StorageError::Refused(InvalidWrite::SnapshotAbsent { .. })
            ),
            "{error}"
        );
    });
}

/// A store that counts the calls of `settle`, and panics on a write.
struct PanickingStore {
    periodic_sync_count: Arc<AtomicU64>,
}

impl LogStore for PanickingStore {
    fn write(&mut self, _: &Batch) -> Result<(), StorageError> {
        panic!("on purpose")
    }

    fn record(&mut self, _: &MetadataUpdate) -> Result<(), StorageError> {
        Ok(())
    }

    fn settle(&mut self) -> Result<(), StorageError> {
        self.periodic_sync_count.fetch_add(1, Ordering::Relaxed);
        Ok(())
    }

    fn reader(&self) -> Arc<dyn LogReader> {
        unreachable!("nobody reads here")
    }

    fn snapshots(&self) -> Arc<dyn Snapshots> {
        MemoryDisk::new()
            .open(Some(NODE))
            .unwrap()
            .store
            .snapshots()
    }

    fn close(&mut self) -> Result<(), StorageError> {
        Ok(())
    }
}

#[test]
fn a_panic_is_reported_like_any_other_failure() {
    System::new().block_on(async {
        let settled = Arc::default();
        let storage = TestStorage::new(Box::new(PanickingStore {
            periodic_sync_count: settled,
        }));
        storage.write(persist_request(1, None, &[entry(1, 1, 1)]));
        let error = storage.next_result().unwrap_err();
        assert!(
            matches!(&error, StorageError::Panicked(why) if why == "on purpose"),
            "{error}"
        );
        let closed = storage.addr.send(Close).await.unwrap();
        assert!(matches!(closed, Err(StorageError::Panicked(_))));
    });
}

#[test]
fn an_idle_store_is_synced() {
    System::new().block_on(async {
        let settled = Arc::<AtomicU64>::default();
        let store = PanickingStore {
            periodic_sync_count: settled.clone(),
        };
        let _bench = TestStorage::new(Box::new(store));
        wait_until("a periodic sync", || settled.load(Ordering::Relaxed) >= 1);
    });
}

async fn check_close_writes_pending_data(open: impl Fn() -> OpenedStore) {
    let opened = open();
    let reads = LogReads::start(opened.store.reader());
    let storage = TestStorage::new(opened.store);
    for index in 1..=100 {
        storage.write(persist_request(
            index,
            Some(index),
            &[entry(index, index, 10)],
        ));
    }
    storage.addr.send(Close).await.unwrap().unwrap();

    let reopened = open();
    assert_eq!(
        reopened.recovered.last,
        LogId::new(Term(100), LogIndex(100))
    );
    assert_eq!(reopened.recovered.hard_state.term, Term(100));
    while storage.next_result().unwrap().through < WriteId(100) {}
    let read = ReadEntries {
        from: LogIndex(1),
        through: LogIndex(100),
        bytes_max: 1000,
    };
    let closed = reads.send(read).await.unwrap();
    assert!(matches!(closed, Err(StorageError::Closed)));
    let reads = LogReads::start(reopened.store.reader());
    assert_eq!(reads.send(read).await.unwrap().unwrap()[0], entry(1, 1, 10));
    wait_until("the actor ends", || !storage.addr.connected());
}

#[test]
fn close_writes_pending_data_and_releases_the_disk() {
    System::new().block_on(async {
        let disk = MemoryDisk::new();
        check_close_writes_pending_data(|| disk.open(Some(NODE)).unwrap()).await;
        #[cfg(feature = "rocksdb")]
        {
            let dir = tempfile::tempdir().unwrap();
            check_close_writes_pending_data(|| {
                crate::open_rocksdb(dir.path(), Some(NODE)).unwrap()
            })
            .await;
        }
    });
}

#[test]
fn the_actor_ends_when_its_listener_has_ended() {
    with_memory_disk(async |disk, storage| {
        storage.listener.send(StopListening).await.unwrap();
        storage.write(persist_request(1, None, &[entry(1, 1, 5)]));
        wait_until("the disk is free", || disk.open(Some(NODE)).is_ok());
    });
}

#[test]
fn the_actor_ends_when_its_last_address_is_dropped() {
    with_memory_disk(async |disk, storage| {
        storage.write(persist_request(1, None, &[entry(1, 1, 5)]));
        storage.next_result().unwrap();
        drop(storage.addr);
        wait_until("the disk is free", || disk.open(Some(NODE)).is_ok());
        assert!(
            storage.results.try_recv().is_err(),
            "an orderly end is no failure"
        );
    });
}

#[test]
fn all_waiting_writes_are_written_when_the_last_address_is_dropped() {
    with_memory_disk(async |disk, storage| {
        storage.block_on_write(&disk);
        for index in 1..=1000 {
            storage.write(persist_request(index, None, &[entry(1, index, 5)]));
        }
        drop(storage.addr);
        disk.release();
        wait_until("the disk is free", || disk.open(Some(NODE)).is_ok());
        let last = disk.open(Some(NODE)).unwrap().recovered.last;
        assert_eq!(last.index, LogIndex(1000));
    });
}

#[test]
fn writes_that_are_dropped_with_the_system_are_reported() {
    struct ChannelListener(mpsc::Sender<WriteResult>);

    impl WriteListener for ChannelListener {
        fn hear(&mut self, written: WriteResult) {
            self.0.send(written).unwrap();
        }

        fn is_there(&self) -> bool {
            true
        }
    }

    let (sender, results) = mpsc::channel();
    let storage = System::new().block_on(async {
        let store = MemoryDisk::new().open(Some(NODE)).unwrap().store;
        let storage = LogStorage::start_on_current_thread(store, ChannelListener(sender));
        let started = storage.addr.send(MetadataUpdate::default());
        started.await.unwrap().unwrap();
        let write = persist_request(1, None, &[entry(1, 1, 5)]);
        storage.addr.do_send(Write(vec![write]));
        storage
    });
    assert!(!storage.addr.connected());
    let result = results.try_recv().unwrap().0;
    assert!(matches!(result, Err(StorageError::Ended)), "{result:?}");
}

#[test]
fn all_waiting_reads_are_answered_when_the_last_address_is_dropped() {
    /// A log reader whose reads block until the test drops the sender of its channel.
    struct BlockedReader(std::sync::Mutex<mpsc::Receiver<()>>);

    impl LogReader for BlockedReader {
        fn read(&self, _: LogIndex, _: LogIndex, _: usize) -> Result<Vec<Entry>, StorageError> {
            let _ = self.0.lock().unwrap().recv();
            Ok(Vec::new())
        }
    }

    System::new().block_on(async {
        let (release, blocked) = mpsc::channel();
        let reads = LogReads::start(Arc::new(BlockedReader(blocked.into())));
        let read = ReadEntries {
            from: LogIndex(1),
            through: LogIndex(1),
            bytes_max: 1,
        };
        let sent: Vec<_> = (0..1000).map(|_| reads.clone().send(read)).collect();
        drop((reads, release));
        for sent in sent {
            sent.await.unwrap().unwrap();
        }
    });
}

#[test]
fn the_periodic_sync_runs_although_writes_never_pause() {
    /// A store that sends another full batch to the actor during each write, so that the mailbox is never empty.
    struct BusyStore(Arc<std::sync::OnceLock<Addr<LogStorage>>>, mpsc::Sender<()>);

    impl LogStore for BusyStore {
        fn write(&mut self, _: &Batch) -> Result<(), StorageError> {
            let large = persist_request(1, None, &[entry(1, 1, MAX_BATCH_BYTES)]);
            self.0.wait().do_send(Write(vec![large]));
            thread::sleep(Duration::from_millis(50));
            Ok(())
        }

        fn record(&mut self, _: &MetadataUpdate) -> Result<(), StorageError> {
            Ok(())
        }

        fn settle(&mut self) -> Result<(), StorageError> {
            self.1.send(()).unwrap();
            Err(StorageError::Injected)
        }

        fn reader(&self) -> Arc<dyn LogReader> {
            unreachable!("nobody reads here")
        }

        fn snapshots(&self) -> Arc<dyn Snapshots> {
            let opened = MemoryDisk::new().open(Some(NODE)).unwrap();
            opened.store.snapshots()
        }

        fn close(&mut self) -> Result<(), StorageError> {
            Ok(())
        }
    }

    System::new().block_on(async {
        let addr = Arc::default();
        let (sender, settled) = mpsc::channel();
        let storage = TestStorage::new(Box::new(BusyStore(Arc::clone(&addr), sender)));
        addr.set(storage.addr.clone()).unwrap();
        storage.write(persist_request(1, None, &[]));
        settled.recv_timeout(TIMEOUT).unwrap();
    });
}
