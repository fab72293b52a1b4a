//! Tests of the read-only operations.

use super::*;
use crate::{folder::mark::Mark, test_stores::symlink};

/// Runs all operations that only read.
fn run_all_reads(dir: &Path) {
    let outside = tempfile::tempdir().unwrap();
    let file = outside.path().join("file");
    let _ = status(dir);
    let _ = all_entries(dir);
    let _ = verify(dir);
    let to = ExportTarget::File {
        path: &file,
        replace: false,
    };
    let _ = export(dir, ExportFormat::Framed, to);
    let _ = backup(dir, &outside.path().join("copy"));
    let _ = Import::plan(dir, &file);
    let _ = Recovery::plan(dir, &node_ids([1, 2]));
}

#[test]
#[cfg(feature = "rocksdb")]
fn a_database_whose_creation_was_interrupted_is_no_problem() {
    use crate::folder::store::crash_point::{self, CrashPoint};

    for _ in each_store_kind().filter(|kind| *kind == crate::StoreKind::RocksDb) {
        let dir = tempfile::tempdir().unwrap();
        crash_point::request_crash_at(CrashPoint::MarkFileCreated);
        crate::test_stores::open(dir.path(), Some(NODE)).unwrap_err();
        // A full disk can leave a database without its column families.
        drop(rocksdb::DB::open_default(dir.path().join(crate::folder::DATABASE)).unwrap());
        let report = verify(dir.path()).unwrap();
        assert!(report.problems.is_empty(), "{report:?}");
        assert!(
            report.notes[0].reason.contains("creates it again"),
            "{report:?}"
        );
        open_store(dir.path());
    }
}

#[test]
fn the_status_describes_an_intact_folder_without_changing_it() {
    for _ in each_store_kind() {
        let dir = folder_with_snapshot();
        let before = file_contents(dir.path());
        run_all_reads(dir.path());
        assert_eq!(file_contents(dir.path()), before);

        let status = status(dir.path()).unwrap();
        assert!(status.refusal.is_none(), "{:?}", status.refusal);
        assert_eq!(status.used, FolderUse::Free);
        let content = status.content.unwrap();
        assert_eq!(
            content.owner.map(|(node, _, starts)| (node, starts)),
            Some((Some(NODE), 3))
        );
        assert_eq!(content.cluster, Some(CLUSTER));
        assert_eq!(
            (content.log_start, content.last),
            (log_id(3, 100), log_id(4, 300))
        );
        assert_eq!(content.entries, 200);
        let terms: Vec<_> = content
            .terms
            .iter()
            .map(|t| (t.term.0, t.first.0, t.last.0))
            .collect();
        assert_eq!(terms, [(3, 101, 200), (4, 201, 300)]);
        assert_eq!(content.configuration.unwrap().0, LogIndex(250));
        assert_eq!(content.cursors["a reader"], LogIndex(40));
        let snapshot = status.snapshot.unwrap();
        assert_eq!(
            (snapshot.last, snapshot.bytes),
            (log_id(4, 250), Some(600_000))
        );
        assert!(snapshot.wrong.is_none());
        assert_eq!(status.mark.unwrap().claim.position, log_id(4, 300));
        assert!(status.disk.snapshots > 600_000 && status.disk.total > status.disk.snapshots);

        let found = all_entries(dir.path()).unwrap();
        assert_eq!(found.len(), 200);
        assert_eq!(
            (found[0].id, found[199].id),
            (log_id(3, 101), log_id(4, 300))
        );
        assert_eq!(&found[0].data[..], b"entry 101 of term 3");
        let report = verify(dir.path()).unwrap();
        assert_eq!((report.problems, report.notes), (vec![], vec![]));
        let checked = report.checked;
        // The first ten entries of the first stored run were compacted, but are still on disk, and are counted as
        // intact.
        assert!(checked.entries >= 200, "{checked:?}");
        assert_eq!((checked.records, checked.chunks), (7, 3));
    }
}

#[test]
fn the_status_shows_unused_folders_and_those_of_removed_nodes() {
    for _ in each_store_kind() {
        let dir = tempfile::tempdir().unwrap();
        let open = || test_stores::open(dir.path(), None).unwrap().store;
        drop(open());
        let told = || status(dir.path()).unwrap();
        let whose = |status: &FolderStatus| status.content.as_ref().unwrap().owner.unwrap().0;

        let seen = told();
        assert_eq!((whose(&seen), seen.mark.unwrap().node), (None, None));
        assert!(!seen.content.unwrap().has_departed());

        open().record(&identity_update()).unwrap();
        let seen = told();
        assert_eq!(
            (whose(&seen), seen.mark.unwrap().node),
            (Some(NODE), Some(NODE))
        );
        let content = seen.content.unwrap();
        assert_eq!(content.known, Some(known_members([1, 2, 3])));
        assert!(!content.has_departed());

        let left = MetadataUpdate {
            known: Some(known_members([1, 2, 3]).reduced_to([NodeId(1), NodeId(3)])),
            ..MetadataUpdate::default()
        };
        open().record(&left).unwrap();
        assert!(told().content.unwrap().has_departed());
        assert_eq!(verify(dir.path()).unwrap().problems, []);
    }
}

#[test]
fn only_the_requested_range_is_read() {
    for _ in each_store_kind() {
        let dir = member_folder();
        let mut found = Vec::new();
        let range = EntryRange {
            from: LogIndex(195),
            through: LogIndex(203),
        };
        entries(dir.path(), range, |entry| {
            found.push(entry.id.index.0);
            found.len() < 7
        })
        .unwrap();
        assert_eq!(found, [195, 196, 197, 198, 199, 200, 201]);
        let empty = EntryRange {
            from: LogIndex(301),
            through: LogIndex(400),
        };
        entries(dir.path(), empty, |_| panic!("there is none")).unwrap();
    }
}

#[test]
fn folders_that_are_not_data_folders_are_refused_and_not_changed() {
    let temp = tempfile::tempdir().unwrap();
    for dir in [temp.path().to_owned(), temp.path().join("missing")] {
        let error = status(&dir).unwrap_err();
        assert!(
            matches!(error, OfflineError::NotADataFolder { .. }),
            "{error}"
        );
        assert!(verify(&dir).is_err() && Recovery::plan(&dir, &node_ids([2])).is_err());
    }
    assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 0);
}

#[test]
fn the_error_says_why_a_path_is_not_a_data_folder() {
    let temp = tempfile::tempdir().unwrap();
    let path = |name: &str| temp.path().join(name);
    fs::create_dir(path("folder")).unwrap();
    fs::write(path("file"), "x").unwrap();
    // Windows only allows privileged users to create a symbolic link.
    if cfg!(unix) {
        symlink(&path("gone"), &path("link"));
    }

    let target = path("gone").display().to_string();
    for (name, words) in [
        (
            "folder",
            "it contains neither a mark file nor a log store".to_owned(),
        ),
        ("file", "it is a file".to_owned()),
        ("missing", "it does not exist".to_owned()),
        (
            "link",
            format!("it is a link to {target}, which does not exist"),
        ),
    ] {
        if name == "link" && !cfg!(unix) {
            continue;
        }
        let dir = path(name);
        let error = status(&dir).unwrap_err().to_string();
        let expected = format!("{} is not a data folder: {words}. Use the", dir.display());
        assert!(error.starts_with(&expected), "{error}");
    }
}

/// The test uses a symbolic link that points to itself, because missing permissions would not stop the root user.
#[cfg(feature = "rocksdb")]
#[test]
#[cfg_attr(windows, ignore = "needs Unix: symbolic links")]
fn an_inaccessible_file_is_not_reported_as_missing() {
    let temp = tempfile::tempdir().unwrap();
    let link = temp.path().join("link");
    symlink(&link, &link);
    let error = status(&link).unwrap_err();
    assert!(
        matches!(error, OfflineError::Inaccessible { .. }),
        "{error}"
    );
    let words = format!(
        "this folder cannot be read: cannot access {}",
        link.display()
    );
    assert!(error.to_string().starts_with(&words), "{error}");

    let dir = folder_with_snapshot();
    let snapshot = status(dir.path()).unwrap().snapshot.unwrap().file;
    for file in [dir.path().join("db").join("CURRENT"), snapshot] {
        let content = fs::read(&file).unwrap();
        fs::remove_file(&file).unwrap();
        symlink(&file, &file);
        let refusal = status(dir.path()).unwrap().refusal.unwrap();
        assert!(matches!(refusal, OpenError::Refused { .. }), "{refusal}");
        let words = format!("cannot access {}", file.display());
        assert!(refusal.to_string().starts_with(&words), "{refusal}");
        fs::remove_file(&file).unwrap();
        fs::write(&file, content).unwrap();
    }
}

#[cfg(feature = "rocksdb")]
#[test]
fn all_problems_are_listed_and_not_only_the_first() {
    let dir = folder_with_snapshot();
    let snapshot = status(dir.path()).unwrap().snapshot.unwrap().file;
    test_stores::edit_database(dir.path(), |db, change| {
        // Damage the log: store a later run of entries under the key of an earlier run, and delete another run.
        let (_, value) = db.run_containing(LogIndex(150)).unwrap().unwrap();
        change.put_encoded_entries(LogIndex(131), &value);
        change.delete_entries(LogIndex(171), LogIndex(171));
        let (key, _) = db.records().unwrap().pop_first().unwrap();
        change.put_record(&key, b"nonsense");
    });
    flip_bit(&snapshot, 1000);
    flip_bit(&snapshot, 590_000);

    let before = file_contents(dir.path());
    let report = verify(dir.path()).unwrap();
    assert!(file_contents(dir.path()) == before);
    let texts: Vec<_> = report.problems.iter().map(ToString::to_string).collect();
    let all = texts.join("\n");
    for expected in [
        "the record with the entries from 131 on: does not match its checksum",
        "the record with the entries from 181 on: does not follow the previous record: entry 171 is missing",
        "does not match its checksum",
        "chunk 0 of the snapshot: does not match its checksum",
        "chunk 2 of the snapshot: does not match its checksum",
    ] {
        assert!(all.contains(expected), "{expected}\nis not in\n{all}");
    }
    assert!(all.contains("the record \"") && texts.len() >= 5, "{all}");
    assert!(report.checked.entries > 150, "{:?}", report.checked);
}

#[cfg(feature = "rocksdb")]
#[test]
fn a_scan_continues_after_an_unreadable_part_of_a_table_file() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = open_store(dir.path()).store;
    store.write(&vote_batch(1, None)).unwrap();
    for index in 1..=400 {
        // The data must be varied enough that it cannot be compressed to almost nothing.
        let data: Vec<u8> = (0..2000u64)
            .flat_map(|at| (at * index * 2_654_435_761).to_be_bytes())
            .collect();
        let entry = Entry::new(
            Term(1),
            LogIndex(index),
            raft_core::EntryKind::Command,
            data.into(),
        );
        let mut batch = Batch::new();
        batch.push(None, None, [entry].into());
        store.write(&batch).unwrap();
    }
    store.close().unwrap();
    open_store(dir.path()).store.close().unwrap();

    let table = largest_data_file(dir.path());
    let len = fs::metadata(&table).unwrap().len() as usize;
    flip_bit(&table, len / 3);
    flip_bit(&table, len / 3 * 2);

    let report = verify(dir.path()).unwrap();
    let unreadable: Vec<_> = report
        .problems
        .iter()
        .filter(|problem| problem.item.starts_with("the entries from"))
        .collect();
    assert_eq!(unreadable.len(), 2, "{:#?}", report.problems);
    assert!(report.checked.entries > 380, "{:?}", report.checked);
    assert!(unreadable[0].reason.contains(".sst"), "{:?}", unreadable[0]);
}

#[test]
fn a_damaged_mark_file_is_a_problem_only_if_both_copies_are_damaged() {
    for _ in each_store_kind() {
        let dir = member_folder();
        let mark = dir.path().join("mark");
        flip_bit(&mark, 100);
        let report = verify(dir.path()).unwrap();
        // Whether information is lost depends on which of the mark file's two copies is the newer one.
        assert_eq!(report.notes.len(), 1, "{report:?}");
        flip_bit(&mark, 4196);
        let report = verify(dir.path()).unwrap();
        assert_eq!(report.problems.len(), 2, "{report:?}");
        assert!(Mark::read(dir.path()).is_err());
    }
}

#[test]
fn the_folder_of_a_running_node_can_be_read() {
    for _ in each_store_kind() {
        let dir = member_folder();
        let mut store = open_store(dir.path()).store;
        store.write(&suite::batch_of(4, 301..=310)).unwrap();
        let seen = status(dir.path()).unwrap();
        assert!(matches!(seen.used, FolderUse::By(_)));
        assert!(seen.refusal.is_none(), "{:?}", seen.refusal);
        assert_eq!(seen.content.unwrap().last, log_id(4, 310));
        assert_eq!(all_entries(dir.path()).unwrap().len(), 310);
        assert_eq!(verify(dir.path()).unwrap().problems, []);
        store.write(&suite::batch_of(4, 311..=312)).unwrap();
        store.close().unwrap();
    }
}

mod slow {
    use super::*;

    /// Damages every file in several ways. No operation changes a byte, the status reports the same error as a node,
    /// and if the folder is refused, the verification reports a problem.
    #[test]
    #[ignore = "slow"]
    fn the_status_reports_the_same_damage_as_a_node() {
        for _ in each_store_kind() {
            let whole = folder_with_snapshot();
            let mut refusals = 0;
            for (path, content) in file_contents(whole.path()) {
                let name = path.strip_prefix(whole.path()).unwrap();
                let len = content.len();
                if len == 0 || name.to_string_lossy().contains("LOG") {
                    continue;
                }

                for way in ["flip early", "flip late", "half", "gone"] {
                    let dir = temporary_copy(whole.path());
                    let file = dir.path().join(name);
                    match way {
                        "flip early" => flip_bit(&file, len / 3),
                        "flip late" => flip_bit(&file, len - 1 - len / 9),
                        "half" => fs::write(&file, &content[..len / 2]).unwrap(),
                        _ => fs::remove_file(&file).unwrap(),
                    }

                    let what = format!("{way}: {}", name.display());
                    let before = file_contents(dir.path());
                    run_all_reads(dir.path());
                    let seen = status(dir.path()).unwrap();
                    let report = verify(dir.path()).unwrap();
                    assert!(file_contents(dir.path()) == before, "{what}: changed");

                    let told = seen.refusal.as_ref().map(ToString::to_string);
                    let refused = test_stores::open(dir.path(), Some(NODE))
                        .err()
                        .map(|error| error.to_string());
                    assert_eq!(told, refused, "{what}");
                    if refused.is_some() {
                        refusals += 1;
                        assert!(!report.problems.is_empty(), "{what}: no problem is named");
                    }
                }
            }

            assert!(refusals > 10, "{refusals}");
        }
    }
}
