//! Tests of the mark file: incomplete or damaged copies of its record, and lowering the recorded log position.

use raft_core::{HardState, LogIndex, Term};

use super::*;

const NODE: NodeId = NodeId(7);
const INCARNATION: Incarnation = Incarnation(0xfeed);

fn durable_state(term: u64, position: (u64, u64)) -> DurableState {
    DurableState {
        starts: 1,
        records: 4,
        hard_state: HardState {
            term: Term(term),
            voted_for: Some(NodeId(2)),
        },
        position: log_id(position.0, position.1),
    }
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

fn new_record(node: Option<NodeId>) -> MarkRecord {
    MarkRecord::new(node, INCARNATION, StoreKind::RocksDb)
}

#[test]
fn only_an_enabled_rocksdb_folder_uses_format_version_1() {
    let version = |store, conversion_id| {
        encode(
            1,
            &MarkRecord {
                store,
                conversion_id,
                ..new_record(None)
            },
        )[MAGIC.len()]
    };
    assert_eq!(version(StoreKind::RocksDb, None), 1);
    assert_eq!(version(StoreKind::RocksDb, Some(0)), 3);
    assert_eq!(version(StoreKind::Segments, None), 3);
}

#[test]
fn the_first_frame_of_a_segment_is_synced_at_once() {
    let dir = tempfile::tempdir().unwrap();
    let mut mark = Mark::create(dir.path(), new_record(None)).unwrap();
    for (segment, number, is_synced) in [(1, 1, true), (1, 2, false), (2, 3, true)] {
        mark.set_frame(FrameId {
            segment,
            frame_number: number,
        });
        mark.write_records(number).unwrap();
        assert_eq!(mark.unsynced_since.is_none(), is_synced, "frame {number}");
    }
}

fn state_after_reopen(dir: &Path) -> DurableState {
    Mark::open(dir).unwrap().unwrap().record().required
}

fn overwrite_record_copy(dir: &Path, slot: usize, bytes: &[u8]) {
    let file = OpenOptions::new().write(true).open(dir.join(FILE)).unwrap();
    file.write_all_at(bytes, COPY_OFFSETS[slot]).unwrap();
}

fn state_in_record_copy(dir: &Path, slot: usize) -> DurableState {
    let file = File::open(dir.join(FILE)).unwrap();
    read_copy(&file, COPY_OFFSETS[slot])
        .unwrap()
        .unwrap()
        .1
        .required
}

#[test]
fn a_new_file_requires_no_data_and_a_missing_file_is_none() {
    let dir = tempfile::tempdir().unwrap();
    assert!(Mark::open(dir.path()).unwrap().is_none());
    Mark::create(dir.path(), new_record(None)).unwrap();
    let record = Mark::open(dir.path()).unwrap().unwrap().record();
    assert_eq!((record.owner, record.incarnation), (None, INCARNATION));
    assert_eq!(record.required, DurableState::default());
    assert!(!dir.path().join(NEW_FILE).exists());
}

#[test]
fn the_written_state_is_read_back() {
    let dir = tempfile::tempdir().unwrap();
    let mut mark = Mark::create(dir.path(), new_record(Some(NODE))).unwrap();
    mark.write_synced(durable_state(3, (2, 9))).unwrap();
    assert_eq!(state_after_reopen(dir.path()), durable_state(3, (2, 9)));
    for index in 10..20 {
        mark.write_position(log_id(3, index)).unwrap();
        assert_eq!(state_after_reopen(dir.path()), durable_state(3, (3, index)));
    }
    mark.sync_if_dirty().unwrap();
    assert_eq!(state_after_reopen(dir.path()), durable_state(3, (3, 19)));
}

#[test]
fn the_copy_that_was_synced_last_is_not_overwritten() {
    let dir = tempfile::tempdir().unwrap();
    let mut mark = Mark::create(dir.path(), new_record(Some(NODE))).unwrap();
    for round in 1..=5 {
        mark.write_synced(durable_state(round, (round, 10 * round)))
            .unwrap();
        let synced = 1 - mark.next_copy_index;
        for step in 1..=3 {
            mark.write_position(log_id(round, 10 * round + step))
                .unwrap();
            assert_eq!(
                state_in_record_copy(dir.path(), synced),
                durable_state(round, (round, 10 * round))
            );
        }
        // Simulate a power failure by corrupting the copy of the record that was not synced.
        overwrite_record_copy(dir.path(), 1 - synced, &[0xaa; 100]);
        assert_eq!(
            state_after_reopen(dir.path()),
            durable_state(round, (round, 10 * round))
        );
    }
}

#[test]
fn a_damaged_copy_is_overwritten_first() {
    let dir = tempfile::tempdir().unwrap();
    let mut mark = Mark::create(dir.path(), new_record(Some(NODE))).unwrap();
    mark.write_synced(durable_state(1, (1, 1))).unwrap();
    let torn = mark.next_copy_index;
    overwrite_record_copy(dir.path(), torn, &[0; COPY_LEN]);
    let mark = Mark::open(dir.path()).unwrap().unwrap();
    assert_eq!(mark.next_copy_index, torn);
}

#[test]
fn a_lowered_log_position_is_written_to_both_copies() {
    let dir = tempfile::tempdir().unwrap();
    let mut mark = Mark::create(dir.path(), new_record(Some(NODE))).unwrap();
    mark.write_synced(durable_state(1, (1, 50))).unwrap();
    mark.write_position(log_id(1, 60)).unwrap();
    mark.lower_position(log_id(1, 40)).unwrap();
    assert_eq!(state_in_record_copy(dir.path(), 0).position, log_id(1, 40));
    assert_eq!(state_in_record_copy(dir.path(), 1).position, log_id(1, 40));
    mark.lower_position(log_id(1, 45)).unwrap();
    assert_eq!(
        state_after_reopen(dir.path()).position,
        log_id(1, 40),
        "nothing is raised"
    );
}

#[test]
fn a_file_with_two_damaged_copies_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    Mark::create(dir.path(), new_record(Some(NODE))).unwrap();
    for slot in 0..2 {
        overwrite_record_copy(dir.path(), slot, &[0; COPY_LEN]);
    }
    let error = Mark::open(dir.path()).unwrap_err();
    assert!(matches!(error, OpenError::MarkDamaged { .. }), "{error}");
    assert!(
        error
            .to_string()
            .contains(dir.path().join(FILE).to_str().unwrap())
    );
    File::create(dir.path().join(FILE)).unwrap();
    let error = Mark::open(dir.path()).unwrap_err();
    assert!(
        matches!(error, OpenError::MarkDamaged { .. }),
        "an empty file: {error}"
    );
}

#[test]
fn the_error_for_a_newer_format_names_both_versions() {
    let dir = tempfile::tempdir().unwrap();
    let mark = Mark::create(dir.path(), new_record(Some(NODE))).unwrap();
    let mut slot = encode(9, &mark.record());
    slot[MAGIC.len()] = 6;
    checksummed::write_checksum(MAGIC, &mut slot[MAGIC.len()..]);
    overwrite_record_copy(dir.path(), 1, &slot);
    let error = Mark::open(dir.path()).unwrap_err();
    assert!(
        matches!(
            error,
            OpenError::NewerFormat {
                found: 6,
                known: 5,
                ..
            }
        ),
        "{error}"
    );
}

#[test]
fn any_flipped_bit_invalidates_a_record_copy() {
    let mark = MarkRecord {
        required: durable_state(5, (4, 1000)),
        frame: FrameId {
            segment: 2,
            frame_number: 9,
        },
        conversion_id: Some(8),
        ..MarkRecord::new(Some(NODE), INCARNATION, StoreKind::Segments)
    };
    let slot: [u8; COPY_LEN] = encode(3, &mark).try_into().unwrap();
    assert_eq!(decode(&slot), Ok((3, mark)));
    for bit in 0..COPY_LEN * 8 {
        let mut damaged = slot;
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(decode(&damaged).is_err(), "bit {bit}");
    }
}

#[test]
fn the_owner_is_written_to_both_copies() {
    let dir = tempfile::tempdir().unwrap();
    let mut mark = Mark::create(dir.path(), new_record(None)).unwrap();
    mark.write_both(Some(NODE), durable_state(2, (1, 5)))
        .unwrap();
    drop(mark);
    let file = File::open(dir.path().join(FILE)).unwrap();
    for at in COPY_OFFSETS {
        let (_, record) = read_copy(&file, at).unwrap().unwrap();
        assert_eq!(
            (record.owner, record.required),
            (Some(NODE), durable_state(2, (1, 5)))
        );
    }
}
