//! Tests of how a folder's owner and stored members are set, restored after a crash, detected as lost, and read from an
//! older format.

use raft_core::{ClusterId, Incarnation, membership::Configuration};

use super::*;
use crate::format::records::FolderOwner;

/// Returns a folder without an owner.
fn folder_without_owner() -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut opened = test_stores::open(dir.path(), None).unwrap();
    assert_eq!(opened.identity.node, None);
    opened.store.close().unwrap();
    dir
}

fn known_members() -> Configuration {
    Configuration::of_folders([2, 5].map(|id| (NodeId(id), Incarnation(u128::from(id) + 70))))
}

/// Returns the metadata update that a node stores when it has joined a cluster.
fn join_update() -> MetadataUpdate {
    MetadataUpdate {
        node: Some(NODE),
        known: Some(known_members()),
        cluster: Some(ClusterId(7)),
        ..MetadataUpdate::default()
    }
}

fn owner_in_mark_file(dir: &Path) -> Option<NodeId> {
    Mark::read(dir).unwrap().unwrap().owner
}

/// Returns a folder in which a power failure has left the owner in the database, but not in the mark file.
fn folder_with_half_written_owner() -> TempDir {
    let dir = folder_without_owner();
    let mut store = test_stores::open(dir.path(), None).unwrap().store;
    crash_point::request_crash_at(CrashPoint::OwnerWritten);
    let error = store.record(&join_update()).unwrap_err();
    assert!(matches!(error, StorageError::Injected), "{error}");
    drop(store);
    assert_eq!(owner_in_mark_file(dir.path()), None);
    dir
}

#[test]
fn a_half_written_owner_is_completed_by_the_next_start() {
    for _ in each_store_kind() {
        for node in [None, Some(NODE)] {
            let dir = folder_with_half_written_owner();
            let identity = test_stores::open(dir.path(), node).unwrap().identity;
            assert_eq!((identity.node, identity.starts), (Some(NODE), 3));
            assert_eq!(identity.cluster, Some(ClusterId(7)));
            assert_eq!(identity.known, Some(known_members()));
            assert_eq!(owner_in_mark_file(dir.path()), Some(NODE));
        }
    }
}

#[test]
fn other_nodes_cannot_open_a_folder_with_a_half_written_owner() {
    for _ in each_store_kind() {
        let dir = folder_with_half_written_owner();
        let before = file_contents(dir.path());
        let error = test_stores::open(dir.path(), Some(NodeId(6))).unwrap_err();
        assert!(
            matches!(error, OpenError::WrongNode { belongs_to, .. } if belongs_to == NODE),
            "{error}"
        );
        assert!(
            before == file_contents(dir.path()),
            "not a byte has changed"
        );
    }
}

#[test]
fn a_new_owner_is_in_the_mark_file_before_the_update_returns() {
    for _ in each_store_kind() {
        let dir = folder_without_owner();
        let mut store = test_stores::open(dir.path(), None).unwrap().store;
        store.record(&join_update()).unwrap();
        let killed = copy_as_after_kill(dir.path());
        assert_eq!(owner_in_mark_file(killed.path()), Some(NODE));
        let identity = test_stores::open(killed.path(), None).unwrap().identity;
        assert_eq!(identity.node, Some(NODE));
    }
}

#[test]
fn a_missing_identity_record_is_reported_as_data_loss() {
    for _ in each_store_kind() {
        let dir = folder_without_owner();
        let mut store = test_stores::open(dir.path(), None).unwrap().store;
        store.record(&join_update()).unwrap();
        store.close().unwrap();

        edit_database(dir.path(), |db, rows| {
            let owner = NodeRecords::load(db).unwrap().owner.unwrap();
            state::put(
                rows,
                "identity",
                &FolderOwner {
                    node: None,
                    ..owner
                },
            );
        });
        let error = open_error(dir.path());
        assert!(matches!(error, OpenError::LogLost { .. }), "{error}");

        edit_database(dir.path(), |db, rows| {
            let owner = NodeRecords::load(db).unwrap().owner.unwrap();
            let node = Some(NodeId(6));
            state::put(rows, "identity", &FolderOwner { node, ..owner });
        });
        let error = open_error(dir.path());
        assert!(matches!(error, OpenError::WrongNode { .. }), "{error}");
    }
}

#[cfg(feature = "rocksdb")]
#[test]
fn a_log_file_that_lost_the_assigned_id_is_refused() {
    let dir = folder_without_owner();
    let mut store = test_stores::open(dir.path(), None).unwrap().store;
    store.record(&join_update()).unwrap();
    let killed = copy_as_after_kill(dir.path());
    truncate_file_end(&newest_wal(killed.path()), 1);
    let error = open_error(killed.path());
    assert!(matches!(error, OpenError::LogLost { .. }), "{error}");
}

/// Simulates a node that has lost its data folder. Its new folder has the node id from the list of peers, and the
/// cluster assigns the node another id.
#[test]
fn a_node_with_an_unused_folder_can_join_under_another_id() {
    for _ in each_store_kind() {
        let other = NodeId(9);
        let mut known = known_members();
        known.learners.insert(other);
        let elsewhere = MetadataUpdate {
            node: Some(other),
            known: Some(known),
            ..join_update()
        };

        for crash in [
            None,
            Some(CrashPoint::MarkPositionLowered),
            Some(CrashPoint::OwnerWritten),
        ] {
            let dir = tempfile::tempdir().unwrap();
            let mut store = open_store(dir.path()).unwrap().store;
            if let Some(point) = crash {
                crash_point::request_crash_at(point);
            }
            assert_eq!(
                store.record(&elsewhere).is_ok(),
                crash.is_none(),
                "{crash:?}"
            );
            drop(store);

            let mut opened = test_stores::open(dir.path(), None).unwrap();
            let given = crash != Some(CrashPoint::MarkPositionLowered);
            let node = if given { other } else { NODE };
            assert_eq!(opened.identity.node, Some(node), "{crash:?}");
            assert_eq!(owner_in_mark_file(dir.path()), Some(node));

            opened.store.record(&elsewhere).unwrap();
            drop(opened);
            assert_eq!(owner_in_mark_file(dir.path()), Some(other));

            // After the node has joined, its id cannot change.
            let mut store = test_stores::open(dir.path(), None).unwrap().store;
            let error = store.record(&join_update()).unwrap_err();
            assert!(
                matches!(
                    error,
                    StorageError::Refused(crate::InvalidWrite::OtherNode { .. })
                ),
                "{error}"
            );
        }

        // The node's id also cannot change once the node has voted.
        let dir = tempfile::tempdir().unwrap();
        let mut store = open_store(dir.path()).unwrap().store;
        store.write(&vote_batch(1, None)).unwrap();
        let error = store.record(&elsewhere).unwrap_err();
        assert!(matches!(error, StorageError::Refused(_)), "{error}");
    }
}

/// Returns a member's folder in the format of an earlier version.
fn folder_of_earlier_version() -> TempDir {
    let dir = populated_folder();
    edit_database(dir.path(), |db, rows| {
        let mut state = NodeRecords::load(db).unwrap();
        state::put(rows, "members", &known_members().folders());
        state.members = Some(known_members().folders());
        state.count_change(rows);
    });
    dir
}

#[test]
fn members_stored_by_an_earlier_version_are_read() {
    for _ in each_store_kind() {
        let dir = folder_of_earlier_version();
        let cursor = MetadataUpdate {
            cursors: [("mail".to_owned(), Some(LogIndex(3)))].into(),
            ..MetadataUpdate::default()
        };
        for _ in 0..2 {
            let mut opened = open_store(dir.path()).unwrap();
            assert_eq!(opened.identity.known, Some(known_members()));
            assert!(!opened.identity.has_departed());
            opened.store.record(&cursor).unwrap();
        }

        let more = Configuration::of([NODE, NodeId(9)]);
        let record = MetadataUpdate {
            known: Some(more.clone()),
            ..MetadataUpdate::default()
        };
        let mut store = open_store(dir.path()).unwrap().store;
        store.record(&record).unwrap();
        store.record(&cursor).unwrap();
        store.close().unwrap();

        assert_eq!(open_store(dir.path()).unwrap().identity.known, Some(more));
        edit_database(dir.path(), |db, _| {
            assert_eq!(NodeRecords::load(db).unwrap().members, None)
        });
    }
}
