//! Tests of snapshots: how they are written, installed and deleted, and how they change the log.

use super::*;

fn snapshot_meta(term: u64, index: u64) -> SnapshotMeta {
    SnapshotMeta {
        last: log_id(term, index),
        configuration: Configuration::of([NODE, NodeId(9)]).into(),
    }
}

/// Returns `len` bytes of snapshot data that vary from position to position.
fn snapshot_data(len: usize) -> Vec<u8> {
    (0..len).map(|at| (at % 251 + at / 9973) as u8).collect()
}

fn take_snapshot(snapshots: &dyn Snapshots, meta: &SnapshotMeta, state: &[u8]) {
    let mut sink = snapshots.create(meta).expect("is begun");
    for piece in state.chunks(7001) {
        sink.write(piece).expect("is written");
    }
    sink.finish().expect("is finished");
}

fn read_snapshot(snapshots: &dyn Snapshots, last: LogId) -> Vec<u8> {
    let source = snapshots.open(last).expect("is there");
    assert_eq!(source.info().meta.last, last);
    let chunks = (0..source.info().chunks()).map(|n| source.read_chunk(n).expect("is whole"));
    chunks.collect::<Vec<_>>().concat()
}

fn snapshot_exists(snapshots: &dyn Snapshots, last: LogId) -> bool {
    match snapshots.open(last) {
        Ok(_) => true,
        Err(StorageError::NoSnapshot { last: asked }) if asked == last => false,
        Err(error) => panic!("{error}"),
    }
}

/// Waits until the snapshot that ends at `last` was deleted. The deletion can happen some time after the write that
/// refers to a newer snapshot.
fn wait_until_deleted(snapshots: &dyn Snapshots, last: LogId) {
    for _ in 0..6_000 {
        if !snapshot_exists(snapshots, last) {
            return;
        }
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
    panic!("{last} is still there");
}

/// Returns a batch that refers to a snapshot. The snapshot either replaces the log, or compacts it up to `start`.
fn snapshot_batch(last: LogId, start: LogId, replaces_log: bool) -> Batch {
    let mut batch = Batch::new();
    batch.push_snapshot(SnapshotWrite {
        snapshot: snapshot_meta(last.term.0, last.index.0),
        log_start: start,
        replaces_log,
    });
    batch
}

/// Writes a short snapshot that ends at `last`, and compacts the log up to and including `start`.
fn compact(store: &mut dyn LogStore, last: LogId, start: LogId) {
    take_snapshot(
        &*store.snapshots(),
        &snapshot_meta(last.term.0, last.index.0),
        b"state",
    );
    write_batch(store, &snapshot_batch(last, start, false));
}

/// Installs a short snapshot that replaces the log.
fn install_snapshot(store: &mut dyn LogStore, last: LogId) {
    take_snapshot(
        &*store.snapshots(),
        &snapshot_meta(last.term.0, last.index.0),
        b"state",
    );
    write_batch(store, &snapshot_batch(last, last, true));
}

/// Checks that the log is `expected` and starts after `start`, now and after the store was opened again.
fn assert_log_after(mut store: Box<dyn LogStore>, disk: &Disk, start: LogId, expected: &[Entry]) {
    let check = |store: &dyn LogStore| {
        let reader = store.reader();
        assert_eq!(read_from(&*reader, start.index.0 + 1), expected);
        if start.index > LogIndex::ZERO {
            let first = start.index.next();
            let below = reader.read(start.index, LogIndex(u64::MAX), 1);
            assert!(
                matches!(below, Err(StorageError::Compacted { first: f }) if f == first),
                "{below:?}"
            );
        }
    };
    check(&*store);
    store.close().expect("closes");
    drop(store);
    let opened = open(disk);
    check(&*opened.store);
    let recovered = &opened.recovered;
    assert_eq!(recovered.log_start, start);
    let last = expected.last().map_or(start, |entry| entry.id);
    assert_eq!(recovered.last, last);
    assert!(expected.ends_with(&recovered.tail));
}

pub(super) fn snapshot_is_read_as_written(disk: &Disk) {
    let opened = open(disk);
    let snapshots = opened.store.snapshots();

    for (len, index) in [0, 1, CHUNK_BYTES, 3 * CHUNK_BYTES + 5]
        .into_iter()
        .zip(1..)
    {
        let meta = snapshot_meta(2, index);
        let state = snapshot_data(len);
        let mut sink = snapshots.create(&meta).expect("is begun");
        let (first, rest) = state.split_at(len / 3);
        sink.write(first).expect("is written");
        sink.write(&[]).expect("nothing is written");
        sink.write(rest).expect("is written");
        let info = sink.finish().expect("is finished");

        assert_eq!((info.bytes, &info.meta), (len as u64, &meta));
        assert_eq!(info.chunks(), len.div_ceil(CHUNK_BYTES) as u64);
        assert_eq!(read_snapshot(&*snapshots, meta.last), state);
        let source = snapshots.open(meta.last).expect("is there");
        assert_eq!(*source.info(), info);

        for absent in [info.chunks(), u64::MAX] {
            let error = source.read_chunk(absent).expect_err("no such chunk");
            let named = matches!(error, StorageError::Damaged { item: StoredItem::Chunk(n), .. } if n == absent);
            assert!(named, "{error}");
        }
    }
}

pub(super) fn unfinished_snapshot_does_not_exist(disk: &Disk) {
    let opened = open(disk);
    let snapshots = opened.store.snapshots();
    let meta = snapshot_meta(1, 4);
    let mut sink = snapshots.create(&meta).expect("is begun");
    sink.write(&snapshot_data(2 * CHUNK_BYTES))
        .expect("is written");
    assert!(!snapshot_exists(&*snapshots, meta.last));
    drop(sink);
    assert!(!snapshot_exists(&*snapshots, meta.last));
    let mut sink = snapshots.create(&meta).expect("is begun");
    sink.write(&snapshot_data(2 * CHUNK_BYTES))
        .expect("is written");
    // Leak the sink to simulate a crash, in which its destructor would not run.
    std::mem::forget(sink);
    drop((opened, snapshots));
    assert!(!snapshot_exists(&*open(disk).store.snapshots(), meta.last));
}

pub(super) fn unreferenced_snapshot_is_deleted(disk: &Disk) {
    let opened = open(disk);
    let snapshots = opened.store.snapshots();
    take_snapshot(&*snapshots, &snapshot_meta(1, 4), b"state");
    assert!(snapshot_exists(&*snapshots, log_id(1, 4)));
    drop((opened, snapshots));
    let opened = open(disk);
    assert!(!snapshot_exists(&*opened.store.snapshots(), log_id(1, 4)));
    assert_eq!(opened.recovered.snapshot, None);
}

pub(super) fn referenced_snapshot_survives_a_restart(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=100));
    let state = snapshot_data(CHUNK_BYTES + 9);
    take_snapshot(&*store.snapshots(), &snapshot_meta(1, 60), &state);
    write_batch(
        &mut *store,
        &snapshot_batch(log_id(1, 60), log_id(1, 60), false),
    );
    write_batch(&mut *store, &batch_of(1, 101..=110));
    assert_log_after(store, disk, log_id(1, 60), &entries(1, 61..=110));
    let opened = open(disk);
    assert_eq!(opened.recovered.snapshot, Some(snapshot_meta(1, 60)));
    assert_eq!(
        read_snapshot(&*opened.store.snapshots(), log_id(1, 60)),
        state
    );
}

pub(super) fn compacted_log_can_start_at_any_index(disk: &Disk) {
    // Write the entries in batches of ten, so that they are stored in the groups 1..=10, 11..=20 and so on.
    let mut store = open_log_store(disk);
    for first in (1..=91).step_by(10) {
        write_batch(&mut *store, &batch_of(1, first..=first + 9));
    }
    for start in [1, 9, 10, 11, 20, 57, 90, 99] {
        compact(&mut *store, log_id(1, start), log_id(1, start));
        assert_log_after(store, disk, log_id(1, start), &entries(1, start + 1..=100));
        store = self::open_log_store(disk);
    }
}

pub(super) fn covered_entries_can_be_kept(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=100));
    compact(&mut *store, log_id(1, 80), LogId::ZERO);
    compact(&mut *store, log_id(1, 90), log_id(1, 30));
    compact(&mut *store, log_id(1, 95), log_id(1, 30));
    assert_log_after(store, disk, log_id(1, 30), &entries(1, 31..=100));
    assert_eq!(open(disk).recovered.snapshot, Some(snapshot_meta(1, 95)));
}

pub(super) fn empty_log_continues_after_the_snapshot(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=70));
    compact(&mut *store, log_id(1, 70), log_id(1, 70));
    assert_log_after(store, disk, log_id(1, 70), &[]);
    let mut store = self::open_log_store(disk);
    let read = store.reader().read(LogIndex(71), LogIndex(80), 1);
    assert!(
        matches!(read, Err(StorageError::Missing { last, .. }) if last == LogIndex(70)),
        "{read:?}"
    );
    write_batch(&mut *store, &batch_of(2, 71..=75));
    assert_log_after(store, disk, log_id(1, 70), &entries(2, 71..=75));
}

pub(super) fn compaction_can_be_repeated(disk: &Disk) {
    let mut store = open_log_store(disk);
    for round in 1..=12 {
        let last = round * 50;
        write_batch(&mut *store, &batch_of(1, last - 49..=last));
        compact(&mut *store, log_id(1, last - 10), log_id(1, last - 20));
        if round % 4 == 0 {
            let left = entries(1, last - 19..=last);
            assert_log_after(store, disk, log_id(1, last - 20), &left);
            store = self::open_log_store(disk);
        }
    }
}

pub(super) fn readers_see_compaction(disk: &Disk) {
    let mut store = open_log_store(disk);
    let reader = store.reader();
    write_batch(&mut *store, &batch_of(1, 1..=300));
    assert_eq!(read_all(&*reader).len(), 300);
    compact(&mut *store, log_id(1, 250), log_id(1, 200));
    for from in [0, 1, 199, 200] {
        let read = reader.read(LogIndex(from), LogIndex(300), usize::MAX);
        let told = matches!(read, Err(StorageError::Compacted { first }) if first == LogIndex(201));
        assert!(told, "{from}: {read:?}");
    }
    assert_eq!(read_from(&*reader, 201).len(), 100);
}

pub(super) fn terms_are_recovered(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=20));
    write_batch(&mut *store, &batch_of(3, 21..=40));
    write_batch(&mut *store, &batch_of(4, 41..=60));

    let terms = || open(disk).recovered.terms;
    compact(&mut *store, log_id(1, 10), log_id(1, 10));
    drop(store);
    assert_eq!(terms(), [log_id(1, 11), log_id(3, 21), log_id(4, 41)]);

    compact(
        &mut *self::open_log_store(disk),
        log_id(1, 20),
        log_id(1, 20),
    );
    assert_eq!(terms(), [log_id(3, 21), log_id(4, 41)]);

    compact(
        &mut *self::open_log_store(disk),
        log_id(4, 50),
        log_id(3, 21),
    );
    assert_eq!(terms(), [log_id(3, 22), log_id(4, 41)]);

    compact(
        &mut *self::open_log_store(disk),
        log_id(4, 60),
        log_id(4, 60),
    );
    assert_eq!(terms(), []);
}

pub(super) fn configurations_are_recovered(disk: &Disk) {
    let of = |voters: &[u64]| Configuration::of(voters.iter().copied().map(NodeId));
    let two = of(&[1, 2]);
    let three = of(&[1, 2, 3]);
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=5));
    for (index, configuration) in [(6, &two), (7, &three)] {
        let mut batch = Batch::new();
        let encoded = configuration.encode();
        batch.push(
            None,
            None,
            [super::configuration_entry(1, index, encoded)].into(),
        );
        write_batch(&mut *store, &batch);
    }
    compact(&mut *store, log_id(1, 6), log_id(1, 6));
    drop(store);
    let recovered = open(disk).recovered;
    assert_eq!(recovered.configurations, [(LogIndex(7), three)]);
    let snapshot = recovered.snapshot.expect("is named");
    assert_eq!(snapshot.configuration, snapshot_meta(1, 6).configuration);
}

pub(super) fn snapshot_replaces_a_shorter_log(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=30));
    install_snapshot(&mut *store, log_id(2, 500));
    write_batch(&mut *store, &batch_of(2, 501..=510));
    assert_log_after(store, disk, log_id(2, 500), &entries(2, 501..=510));
}

pub(super) fn snapshot_replaces_a_longer_log(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=300));
    install_snapshot(&mut *store, log_id(3, 100));
    assert_log_after(store, disk, log_id(3, 100), &[]);
    let mut store = self::open_log_store(disk);
    write_batch(&mut *store, &batch_of(3, 101..=120));
    assert_log_after(store, disk, log_id(3, 100), &entries(3, 101..=120));
}

pub(super) fn snapshot_vote_and_entries_are_one_write(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=30));
    take_snapshot(&*store.snapshots(), &snapshot_meta(4, 200), b"state");
    let mut batch = Batch::new();
    batch.push(None, Some(LogIndex(20)), entries(2, 20..=40));
    batch.push_snapshot(SnapshotWrite {
        snapshot: snapshot_meta(4, 200),
        log_start: log_id(4, 200),
        replaces_log: true,
    });
    batch.push(Some(hard_state(5, Some(2))), None, entries(5, 201..=260));
    batch.push(None, Some(LogIndex(250)), entries(5, 250..=251));
    write_batch(&mut *store, &batch);
    assert_log_after(store, disk, log_id(4, 200), &entries(5, 201..=251));
    let recovered = open(disk).recovered;
    assert_eq!(recovered.hard_state, hard_state(5, Some(2)));
    assert_eq!(recovered.snapshot, Some(snapshot_meta(4, 200)));
}

pub(super) fn snapshots_replace_the_log_repeatedly(disk: &Disk) {
    let mut store = open_log_store(disk);
    for round in 1..=8 {
        let last = log_id(round, round * 100);
        install_snapshot(&mut *store, last);
        write_batch(
            &mut *store,
            &batch_of(round, last.index.0 + 1..=last.index.0 + 70),
        );
    }
    compact(&mut *store, log_id(8, 840), log_id(8, 820));
    assert_log_after(store, disk, log_id(8, 820), &entries(8, 821..=870));
}

pub(super) fn older_snapshots_are_deleted(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=100));
    let snapshots = store.snapshots();
    for index in [10, 20, 40] {
        take_snapshot(&*snapshots, &snapshot_meta(1, index), b"state");
    }
    write_batch(
        &mut *store,
        &snapshot_batch(log_id(1, 20), log_id(1, 20), false),
    );
    wait_until_deleted(&*snapshots, log_id(1, 10));
    assert!(snapshot_exists(&*snapshots, log_id(1, 20)));
    assert!(
        snapshot_exists(&*snapshots, log_id(1, 40)),
        "its write may be on its way"
    );
    write_batch(
        &mut *store,
        &snapshot_batch(log_id(1, 40), log_id(1, 40), false),
    );
    wait_until_deleted(&*snapshots, log_id(1, 20));
    assert!(snapshot_exists(&*snapshots, log_id(1, 40)));
}

pub(super) fn open_snapshot_stays_readable(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=100));
    let snapshots = store.snapshots();
    let state = snapshot_data(3 * CHUNK_BYTES);
    take_snapshot(&*snapshots, &snapshot_meta(1, 10), &state);
    write_batch(
        &mut *store,
        &snapshot_batch(log_id(1, 10), log_id(1, 10), false),
    );
    let source = snapshots.open(log_id(1, 10)).expect("is there");
    assert_eq!(
        source.read_chunk(0).expect("is whole"),
        state[..CHUNK_BYTES]
    );
    compact(&mut *store, log_id(1, 50), log_id(1, 50));
    wait_until_deleted(&*snapshots, log_id(1, 10));
    assert_eq!(
        source.read_chunk(2).expect("is whole"),
        state[2 * CHUNK_BYTES..]
    );
}

pub(super) fn unneeded_snapshot_can_be_removed(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=100));
    compact(&mut *store, log_id(1, 50), log_id(1, 50));
    let snapshots = store.snapshots();
    take_snapshot(&*snapshots, &snapshot_meta(1, 90), b"state");
    for last in [log_id(1, 90), log_id(1, 50), log_id(1, 77)] {
        snapshots.remove(last).expect("is removed, or left");
    }
    assert!(!snapshot_exists(&*snapshots, log_id(1, 90)));
    assert!(
        snapshot_exists(&*snapshots, log_id(1, 50)),
        "the log begins behind it"
    );
}

pub(super) fn snapshot_at_same_entry_replaces_the_first(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=100));
    let snapshots = store.snapshots();
    take_snapshot(&*snapshots, &snapshot_meta(1, 50), b"one");
    let first = snapshots.open(log_id(1, 50)).expect("is there").info().id;
    take_snapshot(&*snapshots, &snapshot_meta(1, 50), b"another");
    let second = snapshots.open(log_id(1, 50)).expect("is there").info().id;
    assert_ne!(
        first, second,
        "what was fetched of one does not go on with the other"
    );
    write_batch(
        &mut *store,
        &snapshot_batch(log_id(1, 50), log_id(1, 50), false),
    );
    drop((store, snapshots));
    assert_eq!(
        read_snapshot(&*self::open_log_store(disk).snapshots(), log_id(1, 50)),
        b"another"
    );
}

pub(super) fn missing_snapshot_is_refused(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=100));
    for _ in 0..2 {
        let error = store
            .write(&snapshot_batch(log_id(1, 50), log_id(1, 50), false))
            .expect_err("absent, and then poisoned");
        let absent = matches!(error, StorageError::Refused(InvalidWrite::SnapshotAbsent { last }) if last == log_id(1, 50));
        assert!(absent, "{error}");
    }
    drop(store);
    assert_log(self::open_log_store(disk), disk, &entries(1, 1..=100));
}

pub(super) fn older_or_out_of_range_snapshot_is_refused(disk: &Disk) {
    let mut first = open_log_store(disk);
    write_batch(&mut *first, &batch_of(1, 1..=100));
    compact(&mut *first, log_id(1, 50), log_id(1, 40));
    drop(first);

    for (last, start) in [
        (log_id(1, 49), log_id(1, 45)),
        (log_id(1, 50), log_id(1, 50)),
        (log_id(1, 101), log_id(1, 60)),
        (log_id(2, 60), log_id(1, 50)),
        (log_id(1, 60), log_id(1, 61)),
        (log_id(1, 60), log_id(1, 39)),
        (log_id(1, 60), log_id(2, 50)),
    ] {
        let mut store = self::open_log_store(disk);
        take_snapshot(
            &*store.snapshots(),
            &snapshot_meta(last.term.0, last.index.0),
            b"state",
        );

        let error = store
            .write(&snapshot_batch(last, start, false))
            .expect_err("misplaced");
        let misplaced = matches!(
            error,
            StorageError::Refused(
                InvalidWrite::SnapshotBack { .. } | InvalidWrite::SnapshotOutside { .. }
            )
        );
        assert!(misplaced, "{last} with {start}: {error}");
    }

    assert_log_after(
        open_log_store(disk),
        disk,
        log_id(1, 40),
        &entries(1, 41..=100),
    );
    assert_eq!(open(disk).recovered.snapshot, Some(snapshot_meta(1, 50)));
}

pub(super) fn covered_entries_are_not_truncated(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=100));
    compact(&mut *store, log_id(1, 50), log_id(1, 40));
    let mut kept = truncation_batch(51);
    kept.push(None, None, entries(2, 51..=52));
    write_batch(&mut *store, &kept);
    let error = store.write(&truncation_batch(50)).expect_err("covered");
    assert!(
        matches!(
            error,
            StorageError::Refused(InvalidWrite::CutOfCovered { .. })
        ),
        "{error}"
    );
    drop(store);
    let mut expected = entries(1, 41..=50).to_vec();
    expected.extend_from_slice(&entries(2, 51..=52));
    assert_log_after(self::open_log_store(disk), disk, log_id(1, 40), &expected);
}

pub(super) fn closed_store_returns_errors(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=100));
    compact(&mut *store, log_id(1, 50), log_id(1, 40));
    let snapshots = store.snapshots();
    let mut begun = snapshots.create(&snapshot_meta(1, 60)).expect("is begun");
    begun.write(b"half").expect("is written");
    store.close().expect("closes");
    assert!(matches!(begun.finish(), Err(StorageError::Closed)));
    let refused = snapshots.create(&snapshot_meta(1, 60)).map(drop);
    assert!(matches!(refused, Err(StorageError::Closed)));
    let refused = snapshots.open(log_id(1, 50)).map(drop);
    assert!(matches!(refused, Err(StorageError::Closed)));
    drop(store);
    assert!(!snapshot_exists(
        &*self::open_log_store(disk).snapshots(),
        log_id(1, 60)
    ));
}
