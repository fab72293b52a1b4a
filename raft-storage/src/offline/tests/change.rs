//! Tests of snapshot imports and cluster recoveries: which inputs they refuse, and what they change in a folder.

use super::*;

fn is_locked_error(error: &OfflineError) -> bool {
    matches!(error, OfflineError::Open(error) if matches!(**error, OpenError::Locked { .. }))
}

fn export_to_file(dir: &Path, to: &Path) -> PathBuf {
    let file = to.join("exported");
    let target = ExportTarget::File {
        path: &file,
        replace: true,
    };
    export(dir, ExportFormat::Framed, target).unwrap();
    file
}

/// Returns a folder of the same cluster without a snapshot. Its entries at the index `from` and later have term 9.
fn lagging_member_folder(last: u64, from: u64) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open_store(dir.path()).store;
    store.record(&identity_update()).unwrap();
    store.write(&vote_batch(3, Some(1))).unwrap();
    for (term, first, last) in [(3, 1, last.min(200)), (4, 201, last)] {
        let end = last.min(from - 1);
        if first <= end {
            store.write(&suite::batch_of(term, first..=end)).unwrap();
        }
    }
    if from <= last {
        store.write(&suite::batch_of(9, from..=last)).unwrap();
    }
    store.close().unwrap();
    dir
}

#[test]
fn an_exported_snapshot_is_complete_and_replaces_a_file_only_on_request() {
    for _ in each_store_kind() {
        let dir = folder_with_snapshot();
        let temp = tempfile::tempdir().unwrap();
        let file = export_to_file(dir.path(), temp.path());
        let named = status(dir.path()).unwrap().snapshot.unwrap().file;
        assert_eq!(fs::read(&file).unwrap(), fs::read(named).unwrap());

        let again = ExportTarget::File {
            path: &file,
            replace: false,
        };
        let error = export(dir.path(), ExportFormat::Raw, again).unwrap_err();
        assert!(matches!(error, OfflineError::Exists { .. }), "{error}");

        let mut raw = Vec::new();
        let done = export(
            dir.path(),
            ExportFormat::Raw,
            ExportTarget::Stream(&mut raw),
        )
        .unwrap();
        assert_eq!((raw, done.bytes), (snapshot_data(600_000), 600_000));
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1);

        let none = export(
            member_folder().path(),
            ExportFormat::Raw,
            ExportTarget::Stream(&mut Vec::new()),
        );
        assert!(matches!(none, Err(OfflineError::NoSnapshot { .. })));
    }
}

#[test]
fn an_export_does_not_replace_files_of_a_data_folder() {
    for _ in each_store_kind() {
        let dir = folder_with_snapshot();
        let other = member_folder();
        let before = (file_contents(dir.path()), file_contents(other.path()));
        for target in [
            dir.path().join("mark"),
            dir.path().join("db").join("CURRENT"),
            other.path().join("mark"),
        ] {
            let to = ExportTarget::File {
                path: &target,
                replace: true,
            };
            let error = export(dir.path(), ExportFormat::Framed, to).unwrap_err();
            assert!(matches!(error, OfflineError::Inside { .. }), "{error}");
        }
        assert!(before == (file_contents(dir.path()), file_contents(other.path())));
    }
}

#[test]
fn an_import_keeps_the_entries_after_the_snapshot() {
    for _ in each_store_kind() {
        let temp = tempfile::tempdir().unwrap();
        let file = export_to_file(folder_with_snapshot().path(), temp.path());
        let dir = lagging_member_folder(270, 1000);
        let before = file_contents(dir.path());
        let import = Import::plan(dir.path(), &file).unwrap();
        assert_eq!(import.effect, ImportEffect::Begins { keeps: 20 });
        assert_eq!(import.raises_term, Some(Term(4)));
        assert!(
            file_contents(dir.path()) == before,
            "a plan changes nothing"
        );
        import.carry_out().unwrap();

        let opened = open_store(dir.path());
        let recovered = opened.recovered;
        assert_eq!(
            (recovered.log_start, recovered.last),
            (log_id(4, 250), log_id(4, 270))
        );
        assert_eq!(recovered.snapshot.unwrap().last, log_id(4, 250));
        assert_eq!(recovered.hard_state.term, Term(4));
        assert_eq!(recovered.hard_state.voted_for, None);
        let source = opened.store.snapshots().open(log_id(4, 250)).unwrap();
        let chunks = (0..source.info().chunks()).map(|n| source.read_chunk(n).unwrap());
        assert_eq!(chunks.collect::<Vec<_>>().concat(), snapshot_data(600_000));
        assert_eq!(source.info().cluster, Some(CLUSTER));
    }
}

#[test]
fn an_import_replaces_a_log_without_the_snapshots_last_entry() {
    for _ in each_store_kind() {
        let temp = tempfile::tempdir().unwrap();
        let file = export_to_file(folder_with_snapshot().path(), temp.path());
        for (last, from) in [(120, 1000), (280, 240)] {
            let dir = lagging_member_folder(last, from);
            let import = Import::plan(dir.path(), &file).unwrap();
            assert!(
                matches!(import.effect, ImportEffect::Replaces { last: l } if l.index.0 == last)
            );
            import.carry_out().unwrap();
            let recovered = open_store(dir.path()).recovered;
            assert_eq!(
                (recovered.log_start, recovered.last),
                (log_id(4, 250), log_id(4, 250))
            );
            let twice = Import::plan(dir.path(), &file).unwrap_err();
            assert!(matches!(twice, OfflineError::NotNewer { .. }), "{twice}");
        }
    }
}

#[test]
fn an_import_refuses_a_file_that_was_replaced_after_the_plan() {
    for _ in each_store_kind() {
        let temp = tempfile::tempdir().unwrap();
        let file = export_to_file(folder_with_snapshot().path(), temp.path());
        let dir = lagging_member_folder(120, 1000);
        let import = Import::plan(dir.path(), &file).unwrap();

        export_to_file(folder_with_snapshot().path(), temp.path());
        let error = import.carry_out().unwrap_err();
        assert!(
            matches!(error, OfflineError::SnapshotReplaced { .. }),
            "{error}"
        );

        let recovered = open_store(dir.path()).recovered;
        assert_eq!(recovered.snapshot, None);
        assert_eq!(recovered.last, log_id(3, 120));
    }
}

#[test]
fn an_unusable_snapshot_file_is_not_reported_as_damage_of_the_folder() {
    for _ in each_store_kind() {
        let temp = tempfile::tempdir().unwrap();
        let file = export_to_file(folder_with_snapshot().path(), temp.path());
        let dir = lagging_member_folder(270, 1000);
        let bytes = fs::read(&file).unwrap();
        let refused = |content: &[u8]| {
            fs::write(&file, content).unwrap();
            let error = Import::plan(dir.path(), &file).unwrap_err().to_string();
            error
                .strip_prefix(file.to_str().unwrap())
                .unwrap()
                .to_owned()
        };

        for other in [&b""[..], &b"#!/bin/sh\necho a program\n"[..], &bytes[..5]] {
            let error = refused(other);
            assert!(
                error.starts_with(" is not an exported snapshot: use"),
                "{error}"
            );
        }

        let mut flipped = bytes.clone();
        flipped[300_000] ^= 1;
        for (damaged, words) in [
            (
                &bytes[..10],
                " is damaged: the header or the end of the snapshot has the wrong length",
            ),
            (
                &bytes[..bytes.len() - 1],
                " is damaged: the header or the end of the snapshot is incomplete",
            ),
            (
                &flipped[..],
                " is damaged: chunk 1 of the snapshot does not match its checksum",
            ),
        ] {
            let error = refused(damaged);
            assert!(error.starts_with(words), "{error}");
            assert!(error.ends_with("or export the snapshot again"), "{error}");
        }
    }
}

#[test]
fn an_import_refuses_unsuitable_snapshots() {
    for _ in each_store_kind() {
        let temp = tempfile::tempdir().unwrap();
        let file = export_to_file(folder_with_snapshot().path(), temp.path());
        let dir = lagging_member_folder(270, 1000);
        let refused = |dir: &Path, file: &Path| {
            let before = file_contents(dir);
            let error = Import::plan(dir, file).unwrap_err();
            assert!(file_contents(dir) == before);
            error
        };

        // The import refuses a snapshot file that is truncated or has a flipped bit.
        let bytes = fs::read(&file).unwrap();
        let damaged = temp.path().join("damaged");
        for at in [3, 40, 1000, 300_000, bytes.len() - 3] {
            fs::write(&damaged, &bytes).unwrap();
            flip_bit(&damaged, at);
            let error = refused(dir.path(), &damaged).to_string();
            assert!(error.contains(damaged.to_str().unwrap()), "{error}");
            fs::write(&damaged, &bytes[..at]).unwrap();
            refused(dir.path(), &damaged);
        }

        // The import refuses a snapshot of another cluster, and a folder that belongs to no cluster.
        let other = tempfile::tempdir().unwrap();
        let mut store = open_store(other.path()).store;
        store.write(&suite::batch_of(1, 1..=3)).unwrap();
        store.close().unwrap();
        let error = refused(other.path(), &file);
        assert!(matches!(error, OfflineError::NoCluster { .. }), "{error}");
        let mut store = open_store(other.path()).store;
        store
            .record(&MetadataUpdate {
                cluster: Some(ClusterId(7)),
                ..MetadataUpdate::default()
            })
            .unwrap();

        // The import refuses a folder that is in use. The folder's files are not compared, because the open store
        // changes them in the background.
        let error = Import::plan(other.path(), &file).unwrap_err();
        assert!(is_locked_error(&error), "{error}");
        store.close().unwrap();
        let error = refused(other.path(), &file);
        assert!(
            matches!(error, OfflineError::OtherCluster { .. }),
            "{error}"
        );

        // The import is refused if the node has run since the import was planned.
        let import = Import::plan(dir.path(), &file).unwrap();
        let mut store = open_store(dir.path()).store;
        assert!(is_locked_error(&import.carry_out().unwrap_err()));
        store.write(&suite::batch_of(4, 271..=272)).unwrap();
        store.close().unwrap();
        assert!(matches!(
            import.carry_out(),
            Err(OfflineError::Moving { .. })
        ));
        assert!(open_store(dir.path()).recovered.snapshot.is_none());
    }
}

#[test]
fn the_remaining_nodes_are_the_only_voters_after_a_recovery() {
    for _ in each_store_kind() {
        for (dir, has_snapshot) in [(member_folder(), false), (folder_with_snapshot(), true)] {
            let dir = dir.path();
            let before = file_contents(dir);
            let recovery = Recovery::plan(dir, &node_ids([2, 3])).unwrap();
            assert!(file_contents(dir) == before, "a plan changes nothing");
            assert_eq!(recovery.voters_before, node_ids([1, 2, 3]));
            assert_eq!(recovery.cluster_before, CLUSTER);
            assert_eq!(recovery.cluster, cluster_after(CLUSTER, &node_ids([2, 3])));
            let entries = all_entries(dir).unwrap();
            assert_eq!(recovery.carry_out().unwrap(), RecoveryResult::Now);

            let after = file_contents(dir);
            let again = Recovery::plan(dir, &node_ids([2, 3])).unwrap();
            assert!(again.done && again.cluster == recovery.cluster);
            assert_eq!(again.carry_out().unwrap(), RecoveryResult::Before);
            assert!(
                file_contents(dir) == after,
                "a second recovery changes nothing"
            );
            assert_eq!(verify(dir).unwrap().problems, []);
            assert_eq!(all_entries(dir).unwrap(), entries);

            let mut opened = open_store(dir);
            let identity = opened.identity;
            assert_eq!(identity.cluster, Some(recovery.cluster));
            // The id of the lost node is not assigned again.
            let expected = Configuration {
                last_id: NodeId(1),
                ..known_members([2, 3])
            };
            assert_eq!(identity.known.as_ref(), Some(&expected));
            let recovered = opened.recovered;
            assert_eq!(
                recovered.configurations,
                [(LogIndex(300), expected.clone())]
            );
            let of_snapshot = recovered.snapshot.as_ref().map(|it| &*it.configuration);
            assert_eq!(of_snapshot, has_snapshot.then_some(&expected));
            assert_eq!(recovered.last, log_id(4, 300));
            opened.store.write(&suite::batch_of(4, 301..=301)).unwrap();
            opened.store.close().unwrap();
            // Simulate the loss of one of the two remaining nodes, and recover a second time.
            let second = Recovery::plan(dir, &node_ids([2])).unwrap();
            assert_eq!(second.voters_before, node_ids([2, 3]));
            assert_eq!(second.changes, []);
            second.carry_out().unwrap();
            let opened = open_store(dir);
            let alone = Configuration {
                last_id: NodeId(3),
                ..known_members([2])
            };
            assert_eq!(opened.identity.known.as_ref(), Some(&alone));
            assert_eq!(opened.recovered.configurations, [(LogIndex(301), alone)]);
        }
    }
}

#[test]
fn a_snapshot_from_a_recovered_folder_has_the_new_cluster_id() {
    for _ in each_store_kind() {
        let dir = folder_with_snapshot();
        let recovery = Recovery::plan(dir.path(), &node_ids([2])).unwrap();
        recovery.carry_out().unwrap();
        let mut framed = Vec::new();
        let done = export(
            dir.path(),
            ExportFormat::Framed,
            ExportTarget::Stream(&mut framed),
        )
        .unwrap();
        assert_eq!(done.info.cluster, Some(recovery.cluster));
        assert_eq!(done.info.meta.configuration.voters, node_ids([2]));
        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("file");
        fs::write(&file, framed).unwrap();
        // The snapshot is valid, and is only refused because it is not newer.
        let error = Import::plan(dir.path(), &file).unwrap_err();
        assert!(matches!(error, OfflineError::NotNewer { .. }), "{error}");
    }
}

#[test]
fn a_recovery_refuses_unknown_voters_and_folders_of_other_nodes() {
    for _ in each_store_kind() {
        let dir = member_folder();
        let refused = |voters: &[u64]| {
            Recovery::plan(dir.path(), &node_ids(voters.iter().copied())).unwrap_err()
        };

        let error = refused(&[2, 9]);
        assert!(
            matches!(
                error,
                OfflineError::NotAMember {
                    node: NodeId(9),
                    ..
                }
            ),
            "{error}"
        );
        let error = refused(&[1, 3]);
        assert!(
            matches!(error, OfflineError::NotAVoter { node: NODE, .. }),
            "{error}"
        );
        assert!(matches!(refused(&[]), OfflineError::NoVoters));

        let store = open_store(dir.path()).store;
        assert!(is_locked_error(&refused(&[2])));
        drop(store);

        let recovery = Recovery::plan(dir.path(), &node_ids([2])).unwrap();
        let mut store = open_store(dir.path()).store;
        assert!(is_locked_error(&recovery.carry_out().unwrap_err()));
        store.write(&suite::batch_of(4, 301..=301)).unwrap();
        store.close().unwrap();
        assert!(matches!(
            recovery.carry_out(),
            Err(OfflineError::Moving { .. })
        ));
    }
}

#[test]
fn a_recovery_lists_the_membership_changes_in_the_log() {
    for _ in each_store_kind() {
        let dir = member_folder();
        let mut store = open_store(dir.path()).store;
        store
            .write(&configuration_batch(
                301,
                &Configuration::of([NodeId(1), NODE]),
            ))
            .unwrap();
        store.close().unwrap();
        let recovery = Recovery::plan(dir.path(), &node_ids([2])).unwrap();
        assert_eq!(recovery.changes, [LogIndex(301)]);
        assert_eq!(recovery.voters_before, node_ids([1, 2]));
        recovery.carry_out().unwrap();
        let recovered = open_store(dir.path()).recovered;
        let alone = Configuration {
            last_id: NodeId(3),
            ..known_members([2])
        };
        assert_eq!(recovered.configurations, [(LogIndex(301), alone)]);
    }
}

/// Returns a batch that appends a configuration entry at `index`.
fn configuration_batch(index: u64, configuration: &Configuration) -> Batch {
    let entry = Entry::new(
        Term(4),
        LogIndex(index),
        raft_core::EntryKind::Configuration,
        configuration.encode(),
    );
    let mut batch = Batch::new();
    batch.push(None, None, [entry].into());
    batch
}

#[test]
fn members_only_in_the_log_can_be_recovered() {
    for _ in each_store_kind() {
        let dir = member_folder();
        let mut store = open_store(dir.path()).store;
        // Node 3 was removed, nodes 4 and 5 were added, and node 1 has a new address.
        let mut in_log = known_members([1, 2, 4]);
        in_log.learners.insert(NodeId(5));
        in_log.last_id = NodeId(3);
        let moved = in_log.about.get_mut(&NodeId(1)).unwrap();
        moved.address = "10.0.1.1:7001".to_owned();
        let moved = moved.clone();
        store.write(&configuration_batch(301, &in_log)).unwrap();
        store.close().unwrap();

        let error = Recovery::plan(dir.path(), &node_ids([2, 6])).unwrap_err();
        assert!(
            matches!(
                error,
                OfflineError::NotAMember {
                    node: NodeId(6),
                    ..
                }
            ),
            "{error}"
        );

        let recovery = Recovery::plan(dir.path(), &node_ids([1, 2, 4])).unwrap();
        assert_eq!(recovery.voters_before, node_ids([1, 2, 4]));
        recovery.carry_out().unwrap();

        let opened = open_store(dir.path());
        let mut expected = known_members([1, 2, 4]);
        expected.about.insert(NodeId(1), moved);
        expected.last_id = NodeId(5);
        assert_eq!(opened.identity.known.as_ref(), Some(&expected));
        assert_eq!(opened.recovered.configurations, [(LogIndex(301), expected)]);
    }
}

#[test]
fn a_node_missing_from_its_own_log_can_be_recovered() {
    for _ in each_store_kind() {
        let dir = tempfile::tempdir().unwrap();
        let mut store = test_stores::open(dir.path(), None).unwrap().store;
        let joined = MetadataUpdate {
            node: Some(NodeId(4)),
            known: Some(Configuration {
                last_id: NodeId(3),
                ..known_members([1, 2, 4])
            }),
            ..identity_update()
        };
        store.record(&joined).unwrap();
        store.write(&vote_batch(4, None)).unwrap();

        // The log ends with an older configuration, which does not contain node 4.
        store.write(&suite::batch_of(4, 1..=300)).unwrap();
        store
            .write(&configuration_batch(301, &known_members([1, 2, 3])))
            .unwrap();
        store.close().unwrap();

        let error = Recovery::plan(dir.path(), &node_ids([3, 4])).unwrap_err();
        assert!(
            matches!(
                error,
                OfflineError::NotAMember {
                    node: NodeId(3),
                    ..
                }
            ),
            "a removed node was accepted with its old log: {error}"
        );

        let recovery = Recovery::plan(dir.path(), &node_ids([2, 4])).unwrap();
        recovery.carry_out().unwrap();

        let expected = Configuration {
            last_id: NodeId(3),
            ..known_members([2, 4])
        };
        let opened = test_stores::open(dir.path(), Some(NodeId(4))).unwrap();
        assert_eq!(opened.identity.known.as_ref(), Some(&expected));
        assert_eq!(opened.recovered.configurations, [(LogIndex(301), expected)]);
        drop(opened);
        assert!(Recovery::plan(dir.path(), &node_ids([2, 4])).unwrap().done);
    }
}

#[test]
fn folders_of_removed_nodes_and_unused_folders_are_not_recovered() {
    for _ in each_store_kind() {
        let dir = member_folder();
        let left = MetadataUpdate {
            known: Some(known_members([1, 2, 3]).reduced_to([NodeId(1), NodeId(3)])),
            ..MetadataUpdate::default()
        };
        open_store(dir.path()).store.record(&left).unwrap();
        let error = Recovery::plan(dir.path(), &node_ids([2])).unwrap_err();
        assert!(
            matches!(error, OfflineError::Departed { node: NODE, .. }),
            "{error}"
        );
        let dir = tempfile::tempdir().unwrap();
        drop(test_stores::open(dir.path(), None).unwrap());
        let error = Recovery::plan(dir.path(), &node_ids([2])).unwrap_err();
        assert!(matches!(error, OfflineError::NoCluster { .. }), "{error}");
    }
}

#[test]
fn the_derivation_of_the_recovered_cluster_id_is_stable() {
    let after = |voters: &[u64]| cluster_after(ClusterId(1), &node_ids(voters.iter().copied()));
    assert_eq!(
        after(&[1, 2]).to_string(),
        "14de04c333790a8b401f00f1b69d975c"
    );
    assert_ne!(after(&[1, 2]), after(&[1]));
    assert_ne!(after(&[1, 2]), after(&[1, 2, 3]));
}
