//! Tests of the mark file: incomplete or damaged slots, and lowering the position.

use raft_core::{HardState, LogIndex, Term};

use super::*;

const NODE: NodeId = NodeId(7);
const INCARNATION: Incarnation = Incarnation(0xfeed);

fn claim(term: u64, position: (u64, u64)) -> DurableState {
    DurableState {
        starts: 1,
        records: 4,
        hard_state: HardState {
            term: Term(term),
            voted_for: Some(NodeId(2)),
        },
        position: id(position.0, position.1),
    }
}

fn id(term: u64, index: u64) -> LogId {
    LogId::new(Term(term), LogIndex(index))
}

fn record(node: Option<NodeId>) -> MarkRecord {
    MarkRecord::new(node, INCARNATION, StoreKind::RocksDb)
}

#[test]
fn only_the_mark_of_an_enabled_rocksdb_folder_has_version_1() {
    let version = |store, conversion| {
        encode(
            1,
            &MarkRecord {
                store,
                conversion,
                ..record(None)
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
    let mut mark = Mark::create(dir.path(), record(None)).unwrap();
    for (segment, number, is_synced) in [(1, 1, true), (1, 2, false), (2, 3, true)] {
        mark.set_frame(FrameId { segment, number });
        mark.write_records(number).unwrap();
        assert_eq!(mark.unsynced_since.is_none(), is_synced, "frame {number}");
    }
}

fn claim_after_reopen(dir: &Path) -> DurableState {
    Mark::open(dir).unwrap().unwrap().record().claim
}

fn overwrite(dir: &Path, slot: usize, bytes: &[u8]) {
    let file = OpenOptions::new().write(true).open(dir.join(FILE)).unwrap();
    file.write_all_at(bytes, SLOT_OFFSETS[slot]).unwrap();
}

fn slot_claim(dir: &Path, slot: usize) -> DurableState {
    let file = File::open(dir.join(FILE)).unwrap();
    read_slot(&file, SLOT_OFFSETS[slot])
        .unwrap()
        .unwrap()
        .1
        .claim
}

#[test]
fn a_new_mark_claims_nothing_and_a_missing_one_is_none() {
    let dir = tempfile::tempdir().unwrap();
    assert!(Mark::open(dir.path()).unwrap().is_none());
    Mark::create(dir.path(), record(None)).unwrap();
    let record = Mark::open(dir.path()).unwrap().unwrap().record();
    assert_eq!((record.node, record.incarnation), (None, INCARNATION));
    assert_eq!(record.claim, DurableState::default());
    assert!(!dir.path().join(NEW_FILE).exists());
}

#[test]
fn written_marks_are_read_again() {
    let dir = tempfile::tempdir().unwrap();
    let mut mark = Mark::create(dir.path(), record(Some(NODE))).unwrap();
    mark.write_synced(claim(3, (2, 9))).unwrap();
    assert_eq!(claim_after_reopen(dir.path()), claim(3, (2, 9)));
    for index in 10..20 {
        mark.write_position(id(3, index)).unwrap();
        assert_eq!(claim_after_reopen(dir.path()), claim(3, (3, index)));
    }
    mark.settle().unwrap();
    assert_eq!(claim_after_reopen(dir.path()), claim(3, (3, 19)));
}

#[test]
fn the_slot_that_was_synced_last_is_not_written() {
    let dir = tempfile::tempdir().unwrap();
    let mut mark = Mark::create(dir.path(), record(Some(NODE))).unwrap();
    for round in 1..=5 {
        mark.write_synced(claim(round, (round, 10 * round)))
            .unwrap();
        let synced = 1 - mark.writable_slot;
        for step in 1..=3 {
            mark.write_position(id(round, 10 * round + step)).unwrap();
            assert_eq!(
                slot_claim(dir.path(), synced),
                claim(round, (round, 10 * round))
            );
        }
        // The power fails, and the data that was not synced is incomplete.
        overwrite(dir.path(), 1 - synced, &[0xaa; 100]);
        assert_eq!(
            claim_after_reopen(dir.path()),
            claim(round, (round, 10 * round))
        );
    }
}

#[test]
fn a_damaged_slot_is_written_first() {
    let dir = tempfile::tempdir().unwrap();
    let mut mark = Mark::create(dir.path(), record(Some(NODE))).unwrap();
    mark.write_synced(claim(1, (1, 1))).unwrap();
    let torn = mark.writable_slot;
    overwrite(dir.path(), torn, &[0; SLOT_LEN]);
    let mark = Mark::open(dir.path()).unwrap().unwrap();
    assert_eq!(mark.writable_slot, torn);
}

#[test]
fn a_lowered_position_is_in_both_slots() {
    let dir = tempfile::tempdir().unwrap();
    let mut mark = Mark::create(dir.path(), record(Some(NODE))).unwrap();
    mark.write_synced(claim(1, (1, 50))).unwrap();
    mark.write_position(id(1, 60)).unwrap();
    mark.lower_position(id(1, 40)).unwrap();
    assert_eq!(slot_claim(dir.path(), 0).position, id(1, 40));
    assert_eq!(slot_claim(dir.path(), 1).position, id(1, 40));
    mark.lower_position(id(1, 45)).unwrap();
    assert_eq!(
        claim_after_reopen(dir.path()).position,
        id(1, 40),
        "nothing is raised"
    );
}

#[test]
fn two_damaged_slots_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    Mark::create(dir.path(), record(Some(NODE))).unwrap();
    for slot in 0..2 {
        overwrite(dir.path(), slot, &[0; SLOT_LEN]);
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
fn a_newer_mark_is_refused_with_both_versions() {
    let dir = tempfile::tempdir().unwrap();
    let mark = Mark::create(dir.path(), record(Some(NODE))).unwrap();
    let mut slot = encode(9, &mark.record());
    slot[MAGIC.len()] = 4;
    checksummed::finish(MAGIC, &mut slot[MAGIC.len()..]);
    overwrite(dir.path(), 1, &slot);
    let error = Mark::open(dir.path()).unwrap_err();
    assert!(
        matches!(
            error,
            OpenError::NewerFormat {
                found: 4,
                known: 3,
                ..
            }
        ),
        "{error}"
    );
}

#[test]
fn any_flipped_bit_invalidates_a_slot() {
    let mark = MarkRecord {
        claim: claim(5, (4, 1000)),
        frame: FrameId {
            segment: 2,
            number: 9,
        },
        conversion: Some(8),
        ..MarkRecord::new(Some(NODE), INCARNATION, StoreKind::Segments)
    };
    let slot: [u8; SLOT_LEN] = encode(3, &mark).try_into().unwrap();
    assert_eq!(decode(&slot), Ok((3, mark)));
    for bit in 0..SLOT_LEN * 8 {
        let mut damaged = slot;
        damaged[bit / 8] ^= 1 << (bit % 8);
        assert!(decode(&damaged).is_err(), "bit {bit}");
    }
}

#[test]
fn the_owner_is_written_to_both_slots() {
    let dir = tempfile::tempdir().unwrap();
    let mut mark = Mark::create(dir.path(), record(None)).unwrap();
    mark.write_both(Some(NODE), claim(2, (1, 5))).unwrap();
    drop(mark);
    let file = File::open(dir.path().join(FILE)).unwrap();
    for at in SLOT_OFFSETS {
        let (_, record) = read_slot(&file, at).unwrap().unwrap();
        assert_eq!((record.node, record.claim), (Some(NODE), claim(2, (1, 5))));
    }
}
