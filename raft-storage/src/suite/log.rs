//! Tests of log entries: writing, truncating and reading.

use super::*;

pub(super) fn entries_survive_a_restart(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=1));
    write_batch(&mut *store, &batch_of(1, 2..=200));
    write_batch(&mut *store, &batch_of(2, 201..=203));
    let mut expected = entries(1, 1..=200).to_vec();
    expected.extend_from_slice(&entries(2, 201..=203));
    assert_log(store, disk, &expected);
}

pub(super) fn empty_write_succeeds(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &Batch::new());
    write_batch(&mut *store, &batch_of(1, 1..=1));
    write_batch(&mut *store, &Batch::new());
    assert_log(store, disk, &entries(1, 1..=1));
}

pub(super) fn truncation_keeps_earlier_entries_of_a_run(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=40));
    write_batch(&mut *store, &batch_of(1, 41..=80));
    write_batch(&mut *store, &truncation_batch(17));
    assert_log(store, disk, &entries(1, 1..=16));
}

pub(super) fn truncation_removes_a_whole_run(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=5));
    write_batch(&mut *store, &batch_of(1, 6..=9));
    write_batch(&mut *store, &batch_of(1, 10..=10));
    write_batch(&mut *store, &truncation_batch(6));
    assert_log(store, disk, &entries(1, 1..=5));
}

pub(super) fn truncation_after_the_end_has_no_effect(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &truncation_batch(1));
    write_batch(&mut *store, &batch_of(1, 1..=5));
    write_batch(&mut *store, &truncation_batch(6));
    write_batch(&mut *store, &truncation_batch(100));
    write_batch(&mut *store, &batch_of(1, 6..=6));
    assert_log(store, disk, &entries(1, 1..=6));
}

pub(super) fn truncation_can_empty_the_log(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=70));
    write_batch(&mut *store, &truncation_batch(1));
    assert_log(store, disk, &[]);
}

pub(super) fn truncation_and_append_are_one_write(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=10));
    let mut batch = Batch::new();
    let new_term = hard_state(2, None);
    batch.push(Some(new_term), Some(LogIndex(4)), entries(2, 4..=100));
    batch.push(None, Some(LogIndex(90)), entries(3, 90..=91));
    write_batch(&mut *store, &batch);
    let mut expected = entries(1, 1..=3).to_vec();
    expected.extend_from_slice(&entries(2, 4..=89));
    expected.extend_from_slice(&entries(3, 90..=91));
    assert_log(store, disk, &expected);
}

pub(super) fn terms_are_recovered(disk: &Disk) {
    let mut opened = open(disk);
    let store = &mut *opened.store;
    write_batch(store, &batch_of(1, 1..=100));
    write_batch(store, &batch_of(1, 101..=101));
    let mut batch = Batch::new();
    batch.push(None, None, entries(4, 102..=103));
    batch.push(None, None, entries(6, 104..=104));
    batch.push(None, None, entries(7, 105..=110));
    write_batch(store, &batch);
    let mut batch = truncation_batch(104);
    batch.push(None, None, entries(9, 104..=104));
    write_batch(store, &batch);
    drop(opened);
    let recovered = open(disk).recovered;
    assert_eq!(
        recovered.terms,
        [log_id(1, 1), log_id(4, 102), log_id(9, 104)]
    );
    assert_eq!(recovered.last, log_id(9, 104));
}

pub(super) fn configurations_are_recovered(disk: &Disk) {
    let of = |voters: &[u64]| Configuration::of(voters.iter().copied().map(NodeId));
    let three = of(&[1, 2, 3]);
    let four = of(&[1, 2, 3, 4]);
    let two = of(&[1, 2]);
    let recovered = || {
        let recovered = open(disk).recovered;
        recovered
            .configurations
            .into_iter()
            .map(|(at, configuration)| (at.0, configuration))
            .collect::<Vec<_>>()
    };

    let mut opened = open(disk);
    let store = &mut *opened.store;
    write_batch(store, &batch_of(1, 1..=70));
    let mut batch = Batch::new();
    batch.push(
        None,
        None,
        [configuration_entry(1, 71, three.encode())].into(),
    );
    batch.push(None, None, entries(1, 72..=90));
    batch.push(
        None,
        None,
        [configuration_entry(1, 91, four.encode())].into(),
    );
    write_batch(store, &batch);
    drop(opened);
    assert_eq!(recovered(), [(71, three.clone()), (91, four.clone())]);

    let mut opened = open(disk);
    let store = &mut *opened.store;
    write_batch(store, &truncation_batch(92));
    let mut batch = truncation_batch(91);
    let follows = [configuration_entry(2, 91, two.encode()), entry(2, 92)];
    batch.push(None, None, follows.into());
    write_batch(store, &batch);
    drop(opened);
    assert_eq!(recovered(), [(71, three.clone()), (91, two)]);

    write_batch(&mut *self::open_log_store(disk), &truncation_batch(80));
    assert_eq!(recovered(), [(71, three)]);
    write_batch(&mut *self::open_log_store(disk), &truncation_batch(71));
    assert_eq!(recovered(), []);
}

pub(super) fn invalid_configuration_is_reported(disk: &Disk) {
    let mut store = open_log_store(disk);
    let mut batch = batch_of(1, 1..=4);
    batch.push(
        None,
        None,
        [configuration_entry(1, 5, "nobody".into())].into(),
    );
    write_batch(&mut *store, &batch);
    drop(store);
    match disk(Some(NODE)).expect_err("no configuration") {
        OpenError::Damaged {
            cause:
                StorageError::Damaged {
                    item: StoredItem::Entry(index),
                    damage: Damage::Configuration(_),
                    ..
                },
            ..
        } => assert_eq!(index, LogIndex(5)),
        error => panic!("{error}"),
    }
}

pub(super) fn reads_respect_range_and_size_limit(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(1, 1..=150));
    write_batch(&mut *store, &batch_of(1, 151..=151));
    let reader = store.reader();
    let read = |from, through, bytes_max| {
        let entries = reader.read(LogIndex(from), LogIndex(through), bytes_max);
        entries
            .expect("reads")
            .into_iter()
            .map(|entry| entry.id.index.0)
            .collect::<Vec<_>>()
    };
    assert_eq!(read(1, 1, usize::MAX), [1]);
    assert_eq!(read(60, 130, usize::MAX), (60..=130).collect::<Vec<_>>());
    assert_eq!(read(150, 999, usize::MAX), [150, 151]);
    assert_eq!(read(7, 9, 0), [7], "at least one");
    let one = entry(1, 100).size_bytes();
    assert_eq!(read(100, 999, one), [100], "the sum is reached");
    assert_eq!(read(100, 999, one + 1), [100, 101]);
    assert_eq!(read(100, 999, 3 * one), [100, 101, 102]);
}

pub(super) fn failed_reads_return_the_reason(disk: &Disk) {
    let mut store = open_log_store(disk);
    let reader = store.reader();
    let read = |from, through| reader.read(LogIndex(from), LogIndex(through), usize::MAX);
    let missing = |result: Result<Vec<Entry>, StorageError>| match result {
        Err(StorageError::Missing { index, last }) => (index.0, last.0),
        other => panic!("not missing: {other:?}"),
    };
    assert_eq!(missing(read(1, 1)), (1, 0));
    write_batch(&mut *store, &batch_of(1, 1..=100));
    assert_eq!(missing(read(101, 200)), (101, 100));
    assert!(matches!(read(5, 4), Err(StorageError::EmptyRange { .. })));
    let first = LogIndex(1);
    assert!(matches!(read(0, 4), Err(StorageError::Compacted { first: f }) if f == first));
}

pub(super) fn entries_keep_their_kind_and_data(disk: &Disk) {
    let lengths = [0, 1, 256, 70_000, 64 << 10, 0, 3];
    let kinds = [EntryKind::Birth, EntryKind::Noop, EntryKind::Command];
    let entries: Arc<[Entry]> = lengths
        .iter()
        .zip(1..)
        .map(|(&length, index)| {
            let data = (0..length)
                .map(|byte| (byte % 251) as u8)
                .collect::<Vec<_>>();
            let kind = kinds[length % kinds.len()];
            Entry::new(Term(2), LogIndex(index), kind, Bytes::from(data))
        })
        .collect();
    let mut store = open_log_store(disk);
    let mut batch = Batch::new();
    batch.push(None, None, entries.clone());
    write_batch(&mut *store, &batch);
    assert_log(store, disk, &entries);
}

pub(super) fn gap_in_the_log_is_refused(disk: &Disk) {
    let mut store = open_log_store(disk);
    write_batch(&mut *store, &batch_of(2, 1..=2));
    let error = store.write(&batch_of(2, 4..=4)).expect_err("a gap");
    assert!(
        matches!(error, StorageError::Refused(InvalidWrite::Gap { .. })),
        "{error}"
    );
    let error = store.write(&batch_of(2, 3..=3)).expect_err("poisoned");
    assert!(
        matches!(error, StorageError::Refused(InvalidWrite::Gap { .. })),
        "{error}"
    );
    assert!(store.close().is_err());
    drop(store);
    let mut store = self::open_log_store(disk);
    let error = store.write(&batch_of(1, 3..=3)).expect_err("a lower term");
    assert!(
        matches!(error, StorageError::Refused(InvalidWrite::Gap { .. })),
        "{error}"
    );
    drop(store);
    assert_log(self::open_log_store(disk), disk, &entries(2, 1..=2));
}
