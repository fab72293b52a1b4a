//! Tests of restores to just before an entry, and of how the operations treat a node's notes.

use super::repair::{Step::*, damage, folder_of, repaired};
use super::*;
use crate::notes::{COPY, DOUBT, FAILED_BATCH, MINORITY, OUTVOTED, RESPONSES_CONFIRMED, TIE};
use crate::offline::{RestoredCursors, restore_before_with, restore_with};

/// Restores into an empty folder, and checks that no source has changed.
fn rewound(before: u64, sources: &[&TempDir]) -> Result<(TempDir, RestoreReport), String> {
    let paths: Vec<_> = sources.iter().map(|it| it.path().to_owned()).collect();
    let contents = || -> Vec<_> { paths.iter().map(|path| file_contents(path)).collect() };
    let unchanged = contents();
    let to = tempfile::tempdir().unwrap();
    let result = restore_before(&paths[0], to.path(), LogIndex(before), &paths[1..]);
    assert!(contents() == unchanged);
    match result {
        Ok(_) => assert_eq!(verify(to.path()).unwrap().problems, []),
        Err(_) => assert_eq!(fs::read_dir(&to).unwrap().count(), 0),
    }
    Ok((to, result.map_err(|error| error.to_string())?))
}

#[track_caller]
fn assert_refused(before: u64, sources: &[&TempDir], reason: &str) {
    let error = rewound(before, sources).unwrap_err();
    assert!(error.contains(reason), "{error}");
}

fn set_note(dir: &TempDir, name: &str) {
    let mut store = open_store(dir.path()).store;
    let cursors = [(name.to_owned(), Some(LogIndex(7)))].into();
    store
        .record(&MetadataUpdate {
            cursors,
            ..Default::default()
        })
        .unwrap();
    store.close().unwrap();
}

fn add_file(dir: &TempDir, name: &str) {
    let path = dir.path().join(name);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(path, name).unwrap();
}

fn content(dir: &TempDir) -> DatabaseStatus {
    status(dir.path()).unwrap().content.unwrap()
}

/// Returns a folder whose log starts after `start`, with a snapshot five entries later, and then five more entries.
fn log_after(start: u64) -> TempDir {
    let dir = folder_of(
        1,
        &[Append(start), Snapshot, Append(5), Snapshot, Append(5)],
    );
    // The files of the original can still contain compacted entries, which a restore would use.
    let copy = tempfile::tempdir().unwrap();
    backup(dir.path(), copy.path()).unwrap();
    copy
}

#[test]
fn each_index_is_restored_exactly_or_refused() {
    let [old, middle, new] = [5, 15, 25].map(log_after);
    let all = all_entries(folder_of(1, &[Append(35)]).path()).unwrap();

    for before in 0..=38 {
        let result = rewound(before, &[&old, &new, &middle]);
        assert_eq!(
            result.is_ok(),
            (11..=36).contains(&before),
            "{before}: {result:?}"
        );
        if let Ok((to, report)) = result {
            assert_eq!(all_entries(to.path()).unwrap(), all[5..before as usize - 1]);
            assert_eq!(report.left_out.as_ref(), all.get(before as usize - 1));
            assert_eq!(report.copy.snapshot, Some(log_id(1, 10)));
            assert_eq!(report.newest, log_id(1, 35));
        }
    }

    assert_refused(30, &[&old, &new], "from 16 through 25 are missing");
    assert_refused(20, &[&old], "from 16 through 19 are missing");
    assert_refused(10, &[&old], "is too new: it reaches entry 10");
    assert_eq!(
        rewound(31, &[&old, &new]).unwrap().1.copy.snapshot,
        Some(log_id(1, 30))
    );
    assert_refused(
        12,
        &[&old, &folder_of(2, &[Append(20)])],
        "the same cluster",
    );
}

#[test]
fn the_newest_log_and_the_highest_term_count() {
    let stale = folder_of(1, &[Append(20), Vote, Vote, Vote]);
    let newer = folder_of(1, &[Append(20), Overwrite(10, 5)]);
    for sources in [[&stale, &newer], [&newer, &stale]] {
        let (to, _) = rewound(14, &sources).unwrap();
        assert_eq!(
            all_entries(to.path()).unwrap(),
            all_entries(newer.path()).unwrap()[..13]
        );
        assert_eq!(content(&to).hard_state.term, Term(1_000_004));
        assert_refused(13, &[&to], "recovered at entry 13");
        assert_refused(19, &sources, "the newest log ends at entry 15");
    }
}

#[test]
fn a_snapshot_of_replaced_entries_is_not_used() {
    let replaced = folder_of(1, &[Append(20), Snapshot]);
    let newer = folder_of(1, &[Append(20), Overwrite(10, 15)]);
    assert_eq!(
        rewound(24, &[&newer, &replaced]).unwrap().1.copy.snapshot,
        None
    );
}

#[test]
fn the_folder_of_a_removed_node_is_not_restored() {
    let dir = member_folder();
    let left = MetadataUpdate {
        known: Some(known_members([1, 2, 3]).reduced_to([NodeId(1), NodeId(3)])),
        ..MetadataUpdate::default()
    };
    open_store(dir.path()).store.record(&left).unwrap();
    let to = tempfile::tempdir().unwrap();
    let error = restore_before(dir.path(), to.path(), LogIndex(25), &[]).unwrap_err();
    assert!(matches!(error, OfflineError::Departed { .. }), "{error}");
}

#[test]
fn a_restore_drops_notes_and_cursors_or_clamps_the_cursors() {
    for _ in each_store_kind() {
        let dir = member_folder();
        let whole = tempfile::tempdir().unwrap();
        for name in [COPY, TIE, FAILED_BATCH] {
            set_note(&dir, name);
        }
        assert_eq!(content(&dir).readers().count(), 1);
        restore(dir.path(), whole.path()).unwrap();
        for to in [whole, rewound(25, &[&dir]).unwrap().0] {
            assert_eq!(content(&to).cursors, [].into());
        }

        let [whole, part] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        restore_with(dir.path(), whole.path(), RestoredCursors::Keep).unwrap();
        restore_before_with(
            dir.path(),
            part.path(),
            LogIndex(25),
            &[],
            RestoredCursors::Keep,
        )
        .unwrap();
        for (to, at) in [(whole, 40), (part, 24)] {
            assert_eq!(
                content(&to).cursors,
                [("a reader".to_owned(), LogIndex(at))].into()
            );
        }
    }
}

#[test]
fn a_database_is_copied_only_if_nothing_can_rebuild_it() {
    let dir = folder_of(
        1,
        &[Append(10), Checkpoint, Append(5), Checkpoint, Append(5)],
    );
    add_file(&dir, "state/1/db");
    for (other, is_copied) in [
        (log_after(30), true),
        (log_after(5), false),
        (folder_of(1, &[Append(10)]), false),
    ] {
        let (to, report) = rewound(18, &[&dir, &other]).unwrap();
        assert_eq!(report.has_copied_database, is_copied);
        assert_eq!(to.path().join("state/1/db").exists(), is_copied);
    }
    assert_refused(15, &[&dir], "too new");
    let from_other = rewound(18, &[&folder_of(1, &[Append(3)]), &dir]);
    assert!(!from_other.is_ok_and(|(_, report)| report.has_copied_database));
    assert_refused(18, &[&log_after(30), &dir], "are missing");
    let _running = open_store(dir.path());
    let to = tempfile::tempdir().unwrap();
    let error = restore_before(dir.path(), to.path(), LogIndex(18), &[]).unwrap_err();
    assert!(error.to_string().contains("is in use"), "{error}");
}

/// The database is a named pipe, so the test decides when its copy ends.
#[cfg(target_os = "linux")]
#[test]
fn a_restore_fails_if_the_node_starts_while_its_database_is_copied() {
    use rustix::fs::{CWD, Mode, mkfifoat};

    for stops_again in [false, true] {
        let dir = folder_of(
            1,
            &[Append(10), Checkpoint, Append(5), Checkpoint, Append(5)],
        );
        let pipe = dir.path().join("state/db");
        let to = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("state")).unwrap();
        mkfifoat(CWD, &pipe, Mode::RWXU).unwrap();
        let path = dir.path().to_owned();
        let node = std::thread::spawn(move || {
            let _copying = fs::File::create(pipe).unwrap();
            let opened = open_store(&path);
            if stops_again { None } else { Some(opened) }
        });
        let error = restore_before(dir.path(), to.path(), LogIndex(18), &[]).unwrap_err();
        match error {
            OfflineError::Moving { .. } if stops_again => {}
            _ => assert!(
                !stops_again && error.to_string().contains("is in use"),
                "{error}"
            ),
        }
        assert_eq!(fs::read_dir(&to).unwrap().count(), 0);
        node.join().unwrap();
    }
}

#[test]
fn a_state_from_a_tie_is_the_last_choice_and_causes_a_warning() {
    let tied = log_after(5);
    let whole = folder_of(1, &[Append(15)]);
    set_note(&tied, TIE);
    assert_eq!(rewound(14, &[&tied, &whole]).unwrap().1.copy.snapshot, None);
    let notes = rewound(14, &[&tied, &log_after(5)])
        .unwrap()
        .1
        .notes
        .concat();
    assert!(
        notes.contains("took the snapshot") && !notes.contains("may be wrong"),
        "{notes}"
    );
    let notes = rewound(14, &[&tied]).unwrap().1.notes;
    assert!(notes.concat().contains("may be wrong"), "{notes:?}");
}

#[test]
fn the_notes_describe_the_source_that_has_given_the_snapshot() {
    let too_new = log_after(15);
    let tied = log_after(5);
    assert_eq!(rewound(14, &[&tied]).unwrap().1.notes, [""; 0]);
    set_note(&tied, TIE);
    let notes = rewound(14, &[&too_new, &tied]).unwrap().1.notes.concat();
    let donor = format!("took the snapshot from {}", tied.path().display());
    assert!(
        notes.contains(&donor) && notes.contains("may be wrong"),
        "{notes}"
    );
}

#[test]
fn a_restored_folder_keeps_the_first_entry_and_not_the_count_of_starts() {
    let whole = folder_of(1, &[Append(5), Restart, Restart]);
    for before in [0, 1] {
        assert_refused(before, &[&whole], "the lowest index is 2");
    }
    let (to, _) = rewound(2, &[&whole]).unwrap();
    assert_eq!(all_entries(to.path()).unwrap().len(), 1);
    assert_eq!(content(&to).owner.map(|(.., starts)| starts), Some(1));
}

#[test]
fn an_outvoted_folder_gives_its_log_but_not_its_state() {
    let outvoted = log_after(15);
    let temp = tempfile::tempdir().unwrap();
    set_note(&outvoted, OUTVOTED);
    let dir = outvoted.path();
    let to = &temp.path().join("to");
    for result in [
        backup(dir, to).map(drop),
        restore(dir, to).map(drop),
        BackupStream::open(dir).map(drop),
        export(
            dir,
            ExportFormat::Raw,
            ExportTarget::Stream(&mut Vec::new()),
        )
        .map(drop),
        extract(dir, to, |_| true, |_, _| Ok(())),
    ] {
        assert!(
            matches!(result, Err(OfflineError::Outvoted { .. })),
            "{result:?}"
        );
    }
    assert_refused(24, &[&outvoted], "was outvoted");
    let (to, report) = rewound(24, &[&outvoted, &log_after(5)]).unwrap();
    assert_eq!(
        (report.copy.snapshot, content(&to).outvoted_at()),
        (Some(log_id(1, 10)), None)
    );

    for (text, is_repaired) in [("<18>", true), ("state of", false)] {
        let damaged = log_after(15);
        damage(&damaged, text);
        assert_eq!(
            repaired(&damaged, &[&outvoted]).1.missing.is_empty(),
            is_repaired
        );
    }
}

#[test]
fn another_nodes_snapshot_makes_an_outvoted_node_a_copy() {
    let dir = log_after(15);
    let other = log_after(18);
    set_note(&dir, OUTVOTED);
    add_file(&dir, "state/1/db");
    add_file(&dir, "set-aside/entry-3");
    let [bad_entry, bad_snapshot] = ["<18>", "state of"].map(|text| {
        let damaged = temporary_copy(dir.path());
        damage(&damaged, text);
        repaired(&damaged, &[&other]).0
    });
    assert_eq!(content(&bad_entry).outvoted_at(), Some(LogIndex(7)));

    let file = status(other.path()).unwrap().snapshot.unwrap().file;
    Import::plan(dir.path(), &file)
        .unwrap()
        .carry_out()
        .unwrap();
    for copy in [dir, bad_snapshot] {
        assert_eq!(
            (content(&copy).cursors[COPY], content(&copy).outvoted_at()),
            (LogIndex(23), None)
        );
        let files = ["state", "set-aside/entry-3", "set-aside/state-23/1/db"];
        assert_eq!(
            files.map(|it| copy.path().join(it).exists()),
            [false, true, true]
        );
        assert_eq!(verify(copy.path()).unwrap().problems, []);
    }
}

#[test]
fn a_repair_of_damaged_records_keeps_the_notes_of_a_difference() {
    let dir = log_after(5);
    let notes = [TIE, MINORITY, DOUBT, RESPONSES_CONFIRMED];
    for name in notes {
        set_note(&dir, name);
    }
    test_stores::edit_database(dir.path(), |_, change| {
        change.put_record(&crate::format::records::key("forced"), b"damaged");
    });

    let (to, _) = repaired(&dir, &[]);
    let expected = notes.map(|name| (name.to_owned(), LogIndex(7)));
    assert_eq!(content(&to).cursors, expected.into());
}

#[cfg(feature = "rocksdb")]
#[test]
fn a_conversion_and_a_recovery_keep_the_notes_and_what_was_set_aside() {
    let dir = log_after(5);
    let to = tempfile::tempdir().unwrap();
    set_note(&dir, OUTVOTED);
    add_file(&dir, "set-aside/entry-3");
    convert(dir.path(), to.path()).unwrap();
    Recovery::plan(to.path(), &[NODE].into())
        .unwrap()
        .carry_out()
        .unwrap();
    assert_eq!(content(&to).outvoted_at(), Some(LogIndex(7)));
    assert!(to.path().join("set-aside/entry-3").exists());
}
