//! Tests which differences between the database and the mark file (the record of what was synced) are allowed on
//! startup, and which are refused.

use super::*;

#[test]
fn the_recorded_position_is_lowered_before_the_log_is_truncated() {
    for _ in each_store_kind() {
        let dir = populated_folder();
        let mut store = open_store(dir.path()).unwrap().store;
        let mut truncation = Batch::new();
        truncation.push(None, Some(LogIndex(20)), [].into());
        crash_point::request_crash_at(CrashPoint::MarkPositionLowered);
        store.write(&truncation).unwrap_err();
        drop(store);
        let mark = Mark::open(dir.path()).unwrap().unwrap();
        assert_eq!(mark.record().required.position, log_id(3, 19));
        drop(mark);

        let mut opened = open_store(dir.path()).unwrap();
        assert_eq!(
            opened.recovered.last,
            log_id(3, 50),
            "not cut yet, and no harm done"
        );
        crash_point::request_crash_at(CrashPoint::BatchWritten);
        opened.store.write(&truncation).unwrap_err();
        drop(opened);
        assert_eq!(
            open_store(dir.path()).unwrap().recovered.last,
            log_id(3, 19)
        );
    }
}

#[test]
fn the_database_can_be_ahead_of_the_mark_file() {
    for _ in each_store_kind() {
        let dir = populated_folder();
        let mut opened = open_store(dir.path()).unwrap();
        crash_point::request_crash_at(CrashPoint::BatchWritten);
        opened.store.write(&vote_batch(9, Some(2))).unwrap_err();
        drop(opened);
        let recovered = open_store(dir.path()).unwrap().recovered;
        assert_eq!(
            (recovered.hard_state.term, recovered.hard_state.voted_for),
            (Term(9), Some(NodeId(2)))
        );
    }
}

#[test]
fn the_database_and_the_mark_file_are_complete_after_a_kill() {
    for _ in each_store_kind() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = open_store(dir.path()).unwrap().store;
        store.write(&vote_batch(1, None)).unwrap();
        store.write(&suite::batch_of(1, 1..=100)).unwrap();
        let killed = copy_as_after_kill(dir.path());
        assert_eq!(
            Mark::open(killed.path())
                .unwrap()
                .unwrap()
                .record()
                .required
                .position,
            log_id(1, 100)
        );
        assert_eq!(
            open_store(killed.path()).unwrap().recovered.last,
            log_id(1, 100)
        );
    }
}

#[cfg(feature = "rocksdb")]
#[test]
fn a_write_ahead_log_that_lost_synced_records_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open_store(dir.path()).unwrap().store;
    store.write(&vote_batch(1, None)).unwrap();
    for index in 1..=30 {
        store.write(&suite::batch_of(1, index..=index)).unwrap();
    }
    let length = newest_wal(dir.path()).metadata().unwrap().len();
    for damage in 0..4 {
        let killed = copy_as_after_kill(dir.path());
        let wal = newest_wal(killed.path());
        match damage {
            0 => truncate_file_end(&wal, 1),
            1 => truncate_file_end(&wal, length / 2),
            2 => edit_file_from_offset(&wal, length / 2, |bytes| bytes[0] ^= 1),
            _ => edit_file_from_offset(&wal, length / 2, |bytes| bytes.fill(0)),
        }
        match open_error(killed.path()) {
            OpenError::LogLost { marked, found, .. } => {
                assert_eq!(marked.position, log_id(1, 30), "damage {damage}");
                assert!(found.position < marked.position, "damage {damage}");
            }
            error => panic!("damage {damage}: {error}"),
        }
    }
}

#[cfg(feature = "rocksdb")]
#[test]
fn an_incomplete_unacknowledged_record_does_not_prevent_a_start() {
    let dir = populated_folder();
    let mut store = open_store(dir.path()).unwrap().store;
    store.write(&suite::batch_of(3, 51..=51)).unwrap();
    crash_point::request_crash_at(CrashPoint::BatchWritten);
    store.write(&suite::batch_of(3, 52..=60)).unwrap_err();
    let killed = copy_as_after_kill(dir.path());
    truncate_file_end(&newest_wal(killed.path()), 100);
    assert_eq!(
        open_store(killed.path()).unwrap().recovered.last,
        log_id(3, 51)
    );
}

#[test]
fn a_database_that_is_behind_the_mark_file_is_refused() {
    for _ in each_store_kind() {
        let lies: [DurableStateEdit; 7] = [
            ("a later record", |claim| claim.records += 1),
            ("a later position", |claim| claim.position = log_id(3, 51)),
            ("another entry there", |claim| {
                claim.position = log_id(2, 40)
            }),
            ("a later term", |claim| claim.hard_state.term = Term(4)),
            ("a later term without a vote", |claim| {
                claim.hard_state = HardState {
                    term: Term(4),
                    voted_for: None,
                };
            }),
            ("a later start", |claim| claim.starts += 1),
            ("everything later", |claim| {
                *claim = DurableState {
                    starts: 9,
                    position: log_id(9, 900),
                    ..*claim
                }
            }),
        ];

        for (what, lie) in lies {
            let dir = populated_folder();
            rewrite_mark_file(dir.path(), lie);
            let error = open_error(dir.path());
            assert!(
                matches!(error, OpenError::LogLost { .. }),
                "{what}: {error}"
            );
            let error = open_error(dir.path());
            assert!(
                matches!(error, OpenError::LogLost { .. }),
                "{what}, again: {error}"
            );
        }
    }
}

#[test]
fn a_database_that_lost_a_synced_vote_is_refused() {
    for _ in each_store_kind() {
        let dir = populated_folder();
        rewrite_mark_file(dir.path(), |claim| {
            claim.hard_state.voted_for = Some(NodeId(2))
        });
        match open_error(dir.path()) {
            OpenError::VotesConflict {
                term,
                marked,
                found,
                ..
            } => {
                assert_eq!((term, marked, found), (Term(3), NodeId(2), NodeId(1)));
            }
            error => panic!("{error}"),
        }

        let dir = tempfile::tempdir().unwrap();
        open_store(dir.path())
            .unwrap()
            .store
            .write(&vote_batch(3, None))
            .unwrap();
        rewrite_mark_file(dir.path(), |claim| {
            claim.hard_state.voted_for = Some(NodeId(2))
        });
        assert!(matches!(open_error(dir.path()), OpenError::LogLost { .. }));
    }
}

#[cfg(feature = "rocksdb")]
#[test]
fn an_old_copy_of_the_database_is_refused() {
    let dir = populated_folder();
    let old = copy_as_after_kill(dir.path());
    drop(open_store(dir.path()).unwrap());
    fs::remove_dir_all(dir.path().join("db")).unwrap();
    copy_folder(&old.path().join("db"), &dir.path().join("db")).unwrap();
    let error = open_error(dir.path());
    assert!(matches!(error, OpenError::LogLost { .. }), "{error}");
}

#[test]
fn a_folder_without_its_database_or_mark_file_is_refused() {
    for _ in each_store_kind() {
        let dir = populated_folder();
        fs::rename(dir.path().join("db"), dir.path().join("db.away")).unwrap();
        let error = open_error(dir.path());
        assert!(
            matches!(error, OpenError::DatabaseMissing { .. }),
            "{error}"
        );
        fs::create_dir(dir.path().join("db")).unwrap();
        let error = open_error(dir.path());
        assert!(
            matches!(error, OpenError::DatabaseMissing { .. }),
            "an empty one: {error}"
        );
        fs::remove_dir(dir.path().join("db")).unwrap();
        fs::rename(dir.path().join("db.away"), dir.path().join("db")).unwrap();
        fs::remove_file(dir.path().join(mark::FILE)).unwrap();
        let error = open_error(dir.path());
        assert!(matches!(error, OpenError::MarkMissing { .. }), "{error}");
    }
}

#[test]
fn a_database_and_a_mark_file_from_different_folders_are_refused() {
    for _ in each_store_kind() {
        let dir = populated_folder();
        let other = populated_folder();
        fs::copy(other.path().join(mark::FILE), dir.path().join(mark::FILE)).unwrap();
        let error = open_error(dir.path());
        assert!(matches!(error, OpenError::Mixed { .. }), "{error}");
    }
}

#[test]
fn a_switch_to_library_version_4_raises_the_format_before_it_is_written() {
    for _ in each_store_kind() {
        for (library, expected) in [(3_u32, false), (4, true)] {
            let dir = populated_folder();
            let mut store = open_store(dir.path()).unwrap().store;
            let data = [
                &[crate::VERSION_SWITCH][..],
                &[0; 8],
                &library.to_be_bytes(),
                &[0; 4],
            ]
            .concat();
            let switch = raft_core::Entry::new(
                Term(3),
                LogIndex(51),
                raft_core::EntryKind::Command,
                data.into(),
            );

            let mut batch = Batch::new();
            batch.push(None, None, [switch].into());
            crash_point::request_crash_at(CrashPoint::BatchWritten);
            store.write(&batch).unwrap_err();
            drop(store);

            drop(open_store(dir.path()).unwrap());
            let record = Mark::read(dir.path()).unwrap().unwrap();
            assert_eq!(record.has_format_5, expected);
        }
    }
}
