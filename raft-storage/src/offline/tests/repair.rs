//! Tests of repairs, and of the operations that accept disabled folders.

use proptest::{collection::vec, prelude::*};

use super::*;
use crate::{
    SnapshotSource as _, StoreKind,
    folder::{
        mark::Mark,
        store::{open::inspect, state::NodeRecords},
    },
    open_small_segments,
};

/// One write in the history of a folder.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    Append(u64),
    /// Starts a new term. The first number is how many entries are removed at most, and the second is how many are
    /// appended.
    Overwrite(u64, u64),
    Vote,
    Cursor,
    Snapshot,
    Checkpoint,
    /// Takes a snapshot like a node without a state machine.
    Retain,
    Restart,
}
use Step::*;

/// Creates a folder with segments. The data of its entries differs from that in other clusters.
pub(super) fn folder_of(cluster: u128, history: &[Step]) -> TempDir {
    let dir = tempfile::tempdir().unwrap();
    let open = || {
        open_small_segments(dir.path(), Some(NODE), 8 << 10)
            .unwrap()
            .store
    };

    let mut store = open();
    let mut update = identity_update();
    update.cluster = Some(ClusterId(cluster));
    store.record(&update).unwrap();
    store.write(&vote_batch(1, Some(1))).unwrap();

    let mut log = vec![LogId::ZERO];
    let mut term = 1;
    let mut covered = 0;
    for (number, step) in history.iter().enumerate() {
        let mut batch = Batch::new();
        let mut count = 0;
        match *step {
            Append(entries) => count = entries,
            Vote => {
                term += 1;
                batch = vote_batch(term, Some(3));
            }
            Overwrite(removed, entries) => {
                term += 1;
                count = entries;
                batch = vote_batch(term, None);
                log.truncate(log.len().saturating_sub(removed as usize).max(covered + 1));
                batch.push(None, Some(LogIndex(log.len() as u64)), [].into());
            }
            Cursor => {
                update.cursors =
                    [(format!("{}", number % 2), Some(LogIndex(number as u64)))].into();
                store.record(&update).unwrap();
            }
            Snapshot | Checkpoint | Retain if log.len() > covered + 1 => {
                let log_start = log[covered];
                let last = log[log.len() - 1];
                let configuration = known_members([1, 2, 3]).into();
                let snapshot = SnapshotMeta {
                    last,
                    configuration,
                };

                let files = store.snapshots();
                let (mut sink, content) = match step {
                    Checkpoint => (files.create_checkpoint(&snapshot).unwrap(), 2),
                    _ => (
                        files.create(&snapshot).unwrap(),
                        u8::from(matches!(step, Snapshot)),
                    ),
                };
                sink.write(&[1, content]).unwrap();
                sink.write(format!("state of {cluster} at {last:?}").as_bytes())
                    .unwrap();
                sink.finish().unwrap();

                batch.push_snapshot(SnapshotWrite {
                    snapshot,
                    log_start,
                    replaces_log: false,
                });
                covered = log.len() - 1;
            }
            Snapshot | Checkpoint | Retain => {}
            Restart => {
                store.close().unwrap();
                store = open();
            }
        }

        let entries = (0..count).map(|_| {
            let id = log_id(term, log.len() as u64);
            log.push(id);
            let data = format!("<{}> of term {term} in {cluster:<60}", id.index.0);
            Entry::new(
                id.term,
                id.index,
                raft_core::EntryKind::Command,
                data.into(),
            )
        });
        batch.push(None, None, entries.collect());
        store.write(&batch).unwrap();
    }

    store.close().unwrap();
    dir
}

/// Returns the file and the position of the last occurrence of `text` in a folder.
fn locate(dir: &Path, text: &str) -> (PathBuf, usize) {
    let position = |bytes: Vec<u8>| {
        bytes
            .windows(text.len())
            .rposition(|it| it == text.as_bytes())
    };
    let mut files = file_contents(dir).into_iter().rev();
    files
        .find_map(|(path, bytes)| Some((path, position(bytes)?)))
        .expect(text)
}

pub(super) fn damage(dir: &TempDir, text: &str) {
    let (path, at) = locate(dir.path(), text);
    flip_bit(&path, at);
}

/// Damages the header of the frame with `text`, which must be in the frame's first sector.
fn lose_frame(dir: &TempDir, text: &str) {
    let (path, at) = locate(dir.path(), text);
    flip_bit(&path, at / 512 * 512 + 13);
}

/// Repairs a folder into an existing, empty one, and checks that no source has changed.
pub(super) fn repaired(dir: &TempDir, from: &[&TempDir]) -> (TempDir, RepairReport) {
    let contents = || -> Vec<_> {
        let all = from.iter().chain([&dir]);
        all.map(|it| file_contents(it.path())).collect()
    };
    let before = contents();
    let to = tempfile::tempdir().unwrap();
    let paths: Vec<_> = from.iter().map(|it| it.path().to_owned()).collect();
    let report = repair(dir.path(), to.path(), &paths).unwrap();
    assert!(contents() == before);
    (to, report)
}

/// Returns the records, the last entry and all entries. The records exclude the snapshot pointer and the note `COPY`.
fn content(dir: &Path) -> (NodeRecords, LogId, Vec<Entry>) {
    let (_, found, _) = inspect(dir).unwrap().database.unwrap();
    let mut records = NodeRecords {
        pointer: None,
        ..found.records
    };
    records.revision -= u64::from(records.cursors.remove(crate::notes::COPY).is_some());
    (records, found.outline.last(), all_entries(dir).unwrap())
}

fn assert_disabled(dir: &Path) {
    let error = test_stores::open(dir, Some(NODE)).unwrap_err();
    assert!(
        matches!(error, OpenError::IncompleteRepair { .. }),
        "{error}"
    );
}

#[test]
fn three_folders_with_different_damaged_entries_repair_each_other() {
    let histories = [
        [Append(10); 6].to_vec(),
        [Append(4); 15].to_vec(),
        [Append(15); 4].to_vec(),
    ];
    let folders = histories.map(|history| folder_of(1, &history));
    let before = folders.each_ref().map(|dir| content(dir.path()));
    for (dir, entry) in folders.iter().zip(["<60>", "<1>", "<33>"]) {
        damage(dir, entry);
    }
    for (number, dir) in folders.iter().enumerate() {
        let (to, report) = repaired(
            dir,
            &[&folders[(number + 1) % 3], &folders[(number + 2) % 3]],
        );
        assert_eq!(report.missing, [""; 0]);
        assert_eq!(content(to.path()), before[number]);
        assert_eq!(open_store(to.path()).identity.starts, 2);
    }
}

#[test]
fn a_running_or_intact_folder_is_refused_but_can_be_a_source() {
    let [dir, other] = [0; 2].map(|_| folder_of(1, &[Append(3); 3]));
    let before = content(dir.path());
    let temp = tempfile::tempdir().unwrap();
    let [to, file, second] = ["to", "file", "second"].map(|name| temp.path().join(name));
    let error = repair(dir.path(), &to, &[]).unwrap_err();
    assert!(matches!(error, OfflineError::Intact { .. }), "{error}");
    let _running = open_store(other.path());
    let error = repair(other.path(), &to, &[]).unwrap_err().to_string();
    assert!(error.contains("is in use") && !to.exists(), "{error}");

    let stream = BackupStream::open(other.path()).unwrap();
    stream.write_to(fs::File::create(&file).unwrap()).unwrap();
    damage(&dir, "<5>");
    for (to, from) in [(to, file), (second, other.path().to_owned())] {
        let note = format!("took the entries from 4 through 6 from {}", from.display());
        assert_eq!(repair(dir.path(), &to, &[from]).unwrap().notes, [note]);
        assert_eq!(content(&to), before);
        assert_eq!(
            fs::read_dir(to).unwrap().count(),
            2,
            "the database and the mark"
        );
    }
    let file = temp.path().join("file");
    flip_bit(&file, 100);
    let report = repair(dir.path(), &temp.path().join("third"), &[file]).unwrap();
    assert!(
        report.notes[0].contains("not an intact backup"),
        "{report:?}"
    );
}

#[test]
fn an_incomplete_repair_only_starts_in_another_cluster() {
    let history = [Append(3), Append(3), Overwrite(3, 3), Append(3)];
    let dir = folder_of(1, &history);
    let foreign = folder_of(2, &history);
    let overwritten = folder_of(1, &history[..2]);
    damage(&dir, "<5> of term 2");
    let (to, report) = repaired(&dir, &[&foreign, &overwritten]);
    assert_eq!(report.missing.len(), 1);
    assert!(
        report.missing[0].ends_with("from 4 through 6"),
        "{report:?}"
    );
    assert_disabled(to.path());

    let temp = tempfile::tempdir().unwrap();
    let [copy, restored] = ["copy", "restored"].map(|name| temp.path().join(name));
    backup(to.path(), &copy).unwrap();
    assert_disabled(&copy);
    restore(&copy, &restored).unwrap();
    Recovery::plan(to.path(), &node_ids([2]))
        .unwrap()
        .carry_out()
        .unwrap();
    for dir in [to.path(), &restored] {
        let opened = open_store(dir);
        assert_eq!(opened.recovered.last, log_id(1, 3));
        assert_ne!(opened.identity.cluster, Some(ClusterId(1)));
    }
}

#[test]
fn a_lost_write_with_a_vote_and_a_truncation_is_repeated() {
    for appended in [0, 1] {
        let history = [Append(3), Append(3), Overwrite(3, appended), Cursor];
        let dir = folder_of(1, &history);
        let other = folder_of(1, &history);
        let before = content(dir.path());
        lose_frame(&dir, "hard_state");
        let (to, report) = repaired(&dir, &[&other]);
        assert_eq!(report.missing, [""; 0]);
        assert_eq!(content(to.path()), before);
    }
}

#[test]
fn writes_after_an_outdated_mark_file_must_be_intact() {
    for damaged in [None, Some("<7>"), Some("<8>"), Some("<10>")] {
        let dir = folder_of(1, &[Append(3), Append(3)]);
        let other = temporary_copy(dir.path());
        let mark = dir.path().join("mark");
        let mut store = open_store(dir.path()).store;
        let outdated = fs::read(&mark).unwrap();
        for index in [7, 8, 9, 10] {
            let kind = raft_core::EntryKind::Command;
            let data = format!("<{index}>").into();
            let mut batch = Batch::new();
            batch.push(
                None,
                None,
                [Entry::new(Term(1), LogIndex(index), kind, data)].into(),
            );
            store.write(&batch).unwrap();
        }
        store.close().unwrap();
        fs::write(&mark, outdated).unwrap();
        let before = content(dir.path());
        damage(&dir, "<2>");
        damaged.inspect(|text| lose_or_damage(&dir, text));
        let (to, report) = repaired(&dir, &[&other]);
        match damaged {
            None => assert_eq!(content(to.path()), before),
            Some(_) => assert!(
                report.missing[0].starts_with("the last write"),
                "{report:?}"
            ),
        }
    }

    fn lose_or_damage(dir: &TempDir, text: &str) {
        if text == "<7>" {
            lose_frame(dir, text)
        } else {
            damage(dir, text)
        }
    }
}

#[test]
fn only_a_state_machine_allows_dropping_entries_and_its_database_is_copied() {
    for step in [Snapshot, Checkpoint, Retain] {
        let dir = folder_of(1, &[Append(3), Append(3), Append(3), step, Append(3)]);
        fs::create_dir_all(dir.path().join("state/1/empty")).unwrap();
        fs::write(dir.path().join("state/1/db"), "rows").unwrap();
        damage(&dir, "<5>");
        let (to, report) = repaired(&dir, &[]);
        if matches!(step, Retain) {
            assert!(!report.missing.is_empty() && file_contents(to.path()).is_empty());
            continue;
        }
        assert_eq!(
            report.notes,
            ["dropped the entries from 1 through 6, which the snapshot covers"]
        );
        assert_eq!(fs::read(to.path().join("state/1/db")).unwrap(), b"rows");
        assert!(to.path().join("state/1/empty").is_dir());
        let snapshots = |dir: &TempDir| file_contents(&dir.path().join("snapshots")).into_values();
        assert!(snapshots(&to).eq(snapshots(&dir)));
        assert_eq!(open_store(to.path()).recovered.log_start, log_id(1, 6));
    }
}

/// A database deletes its records behind a snapshot, and a node without a snapshot rejects it for that gap.
#[test]
fn the_database_is_left_out_if_its_snapshot_is_dropped() {
    let cases = [
        (Checkpoint, "state of", false),
        (Snapshot, "state of", false),
        (Restart, "<5>", true),
    ];
    for (step, damaged, is_copied) in cases {
        let dir = folder_of(1, &[Append(3), step, Append(3), Append(3)]);
        fs::create_dir_all(dir.path().join("state/1")).unwrap();
        fs::write(dir.path().join("state/1/db"), "rows").unwrap();
        damage(&dir, damaged);

        let donor = folder_of(1, &[Append(9)]);
        let (to, report) = repaired(&dir, &[&donor]);
        assert!(report.missing.is_empty(), "{report:?}");
        assert_eq!(report.copy.unwrap().snapshot, None);
        assert_eq!(to.path().join("state").exists(), is_copied, "{step:?}");
    }
}

#[test]
fn a_damaged_snapshot_is_only_replaced_by_a_full_one_that_fits() {
    let dir = folder_of(1, &[Append(3), Checkpoint, Append(3), Append(3)]);
    let before = content(dir.path());
    damage(&dir, "state of");
    let checkpoint = folder_of(1, &[Append(6), Checkpoint]);
    let ahead = folder_of(1, &[Append(10), Snapshot]);
    let diverged = folder_of(1, &[Append(5), Overwrite(1, 2), Snapshot]);
    Recovery::plan(dir.path(), &node_ids([1, 2])).unwrap_err();
    let (to, report) = repaired(&dir, &[&checkpoint, &ahead, &diverged]);
    assert_eq!(
        (report.missing.len(), report.copy.unwrap().snapshot),
        (0, None)
    );
    assert_eq!(content(to.path()), before);

    let compacted = folder_of(
        1,
        &[Append(1), Checkpoint, Append(2), Checkpoint, Append(6)],
    );
    damage(&compacted, "state of");
    let (_, report) = repaired(&compacted, &[&checkpoint, &ahead, &diverged]);
    assert!(
        report.copy.is_none() && report.missing[0].contains("snapshot"),
        "{report:?}"
    );
    for last in [2, 3, 6] {
        let (to, report) = repaired(&dir, &[&ahead, &folder_of(1, &[Append(last), Snapshot])]);
        assert_eq!(report.copy.unwrap().snapshot, Some(log_id(1, last)));
        assert_eq!(content(to.path()), before);
    }
}

#[test]
fn both_stores_are_repaired() {
    for _ in each_store_kind() {
        let dir = folder_with_snapshot();
        let mut store = open_store(dir.path()).store;
        // RocksDB compresses its table files, so the data is random.
        let entries = (301..=900).map(|index| {
            let data = (0..64).flat_map(|_| crate::snapshot::random_id().unwrap().to_be_bytes());
            let kind = raft_core::EntryKind::Command;
            Entry::new(Term(4), LogIndex(index), kind, data.collect())
        });
        let mut batch = Batch::new();
        batch.push(None, None, entries.collect());
        store.write(&batch).unwrap();
        store.close().unwrap();
        open_store(dir.path()).store.close().unwrap();

        let other = temporary_copy(dir.path());
        let before = content(dir.path());
        flip_bit(&largest_data_file(dir.path()), 300_000);
        let snapshot = file_contents(&dir.path().join("snapshots"))
            .pop_first()
            .unwrap()
            .0;
        flip_bit(&snapshot, 300_000);

        let (to, report) = repaired(&dir, &[&other]);
        assert_eq!(report.missing, [""; 0]);
        assert_eq!(content(to.path()), before);
        assert_eq!(verify(to.path()).unwrap().checked.chunks, 3);
        assert!(
            report.notes[1].starts_with("took the entries"),
            "{report:?}"
        );
    }
}

#[test]
fn a_lost_truncation_does_not_bring_the_old_entries_back() {
    for _ in each_store_kind() {
        let dir = folder_with_snapshot();
        let write = |term, truncate_from, last| {
            let kind = raft_core::EntryKind::Command;
            let entry = |index| Entry::new(Term(term), LogIndex(index), kind, "command".into());
            let mut store = open_store(dir.path()).store;
            let mut batch = vote_batch(term, None);
            batch.push(None, truncate_from, (301..=last).map(entry).collect());
            store.write(&batch).unwrap();
            store.close().unwrap();
        };
        write(8, None, 340);
        let outdated = temporary_copy(dir.path());
        write(9, Some(LogIndex(301)), 310);
        std::fs::copy(dir.path().join("mark"), outdated.path().join("mark")).unwrap();
        let (to, report) = repaired(&outdated, &[&dir]);
        if report.missing.is_empty() {
            assert_eq!(content(to.path()).1, log_id(9, 310));
        } else {
            assert_disabled(to.path());
        }
    }
}

#[test]
fn a_converted_original_can_be_copied_and_only_starts_in_another_cluster() {
    let dir = folder_of(1, &[Append(3), Snapshot]);
    let temp = tempfile::tempdir().unwrap();
    let recover = || {
        let recovery = Recovery::plan(dir.path(), &node_ids([1, 2])).unwrap();
        assert_eq!(recovery.carry_out().unwrap(), RecoveryResult::Now);
        open_store(dir.path()).identity.cluster
    };
    let disable = |id| {
        Mark::open(dir.path())
            .unwrap()
            .unwrap()
            .write_conversion(Some(id))
            .unwrap()
    };
    let earlier = recover();
    disable(6);
    backup(dir.path(), &temp.path().join("unfinished")).unwrap_err();
    disable(7);
    assert_eq!(
        backup(dir.path(), &temp.path().join("copy"))
            .unwrap()
            .entries,
        3
    );
    restore(dir.path(), &temp.path().join("restored")).unwrap();
    let error = test_stores::open(dir.path(), Some(NODE)).unwrap_err();
    assert!(matches!(error, OpenError::Converted { .. }), "{error}");

    // If a recovery is interrupted before it enables the folder, the next recovery completes it with the same cluster
    // id.
    let disabled = fs::read(dir.path().join("mark")).unwrap();
    let recovery = Recovery::plan(dir.path(), &node_ids([1, 2])).unwrap();
    recovery.carry_out().unwrap();
    fs::write(dir.path().join("mark"), disabled).unwrap();
    assert_eq!(recover(), Some(recovery.cluster));
    assert_ne!(earlier, Some(recovery.cluster));
}

#[test]
fn the_temporary_copies_of_other_processes_are_removed() {
    let dir = folder_of(1, &[Append(3)]);
    let temp = tempfile::tempdir().unwrap();
    for name in [
        "to.unfinished-copy-1",
        "to.unfinished-copy-2",
        "to.temporary-1",
        "too.unfinished-copy-1",
    ] {
        fs::create_dir_all(temp.path().join(name).join("db")).unwrap();
    }
    let has_rocksdb = each_store_kind().any(|store| store == StoreKind::RocksDb);
    let copy = if has_rocksdb { convert } else { backup };
    copy(dir.path(), &temp.path().join("to")).unwrap();
    let mut names: Vec<_> = fs::read_dir(temp.path())
        .unwrap()
        .map(|it| it.unwrap().file_name())
        .collect();
    names.sort();
    assert_eq!(names, ["to", "to.temporary-1", "too.unfinished-copy-1"]);
}

fn any_step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (1..8u64).prop_map(Append),
        3 => (1..12u64, 0..6u64).prop_map(|(removed, added)| Overwrite(removed, added)),
        4 => prop::sample::select(&[Vote, Cursor, Snapshot, Restart][..]),
    ]
}

/// Damages a random byte of a folder in one of several ways. Returns whether it was in the mark file.
fn damage_randomly(dir: &TempDir, (place, kind): (prop::sample::Index, u8)) -> bool {
    let files = file_contents(dir.path());
    // Most bytes are unused zeros, so only choose among the others and their neighbours.
    let places = files.iter().flat_map(|(path, bytes)| {
        let used =
            (0..bytes.len()).filter(|at| bytes[*at] != 0 || bytes[at.saturating_sub(8)] != 0);
        used.map(move |at| (path, at))
    });
    let places: Vec<_> = places.collect();
    if places.is_empty() {
        return false;
    }

    let (path, at) = *place.get(&places);
    let mut bytes = files[path].clone();
    match kind {
        0 => bytes.truncate(at),
        1 => bytes
            .iter_mut()
            .skip(at / 512 * 512)
            .take(512)
            .for_each(|byte| *byte = 0),
        2 => bytes.clear(),
        3..=6 => bytes[at / 512 * 512] ^= 1,
        _ => bytes[at] ^= 1 << (kind % 8),
    }

    fs::write(path, bytes).unwrap();
    path.ends_with("mark")
}

fn check_random_repairs(cases: u32) {
    proptest!(ProptestConfig::with_cases(cases), |(
        history in vec(any_step(), 1..30),
        lengths in any::<[prop::sample::Index; 2]>(),
        own_damage in vec((any::<prop::sample::Index>(), 0..16u8), 1..4),
        other_damage in vec((any::<prop::sample::Index>(), 0..16u8), 2)
    )| {
        let dir = folder_of(1, &history);
        let foreign = folder_of(2, &history);
        // The source `behind` has entries that the folder has overwritten later. The source `ahead` has overwritten
        // some of the folder's entries.
        let behind = folder_of(1, &history[..lengths[0].index(history.len() + 1)]);
        let ahead = [&history[..], &[Overwrite(lengths[1].index(4) as u64, 5), Snapshot]].concat();
        let ahead = folder_of(1, &ahead);
        let (records, last, entries) = content(dir.path());

        let mut has_hit_mark = false;
        for damage in own_damage {
            has_hit_mark |= damage_randomly(&dir, damage);
        }
        damage_randomly(&behind, other_damage[0]);
        damage_randomly(&ahead, other_damage[1]);

        if verify(dir.path()).unwrap().problems.is_empty() {
            // Only the mark file can show that the last write is lost.
            prop_assert!(has_hit_mark || content(dir.path()) == (records, last, entries));
            return Ok(());
        }

        let (to, report) = repaired(&dir, &[&foreign, &behind, &ahead]);
        let Some(copy) = report.copy else {
            prop_assert!(!report.missing.is_empty() && file_contents(to.path()).is_empty());
            return Ok(());
        };
        if !report.missing.is_empty() {
            assert_disabled(to.path());
            return Ok(());
        }

        let found = content(to.path());
        prop_assert_eq!((found.0, found.1), (records, last));
        // The logs can start at different entries, but must end in the same way.
        prop_assert!(found.2.iter().rev().zip(entries.iter().rev()).all(|(a, b)| a == b));
        let has_dropped = report.notes.iter().any(|note| note.starts_with("dropped"));
        prop_assert!(found.2.len() >= entries.len() || has_dropped);

        if let Some(last) = copy.snapshot {
            let file = consistent::open_snapshot(&inspect(to.path()).unwrap()).unwrap().unwrap();
            let state = format!("state of 1 at {last:?}");
            prop_assert_eq!(&file.read_chunk(0).unwrap()[2..], state.as_bytes());
        }
    });
}

#[test]
fn a_repair_is_equal_to_the_original_or_does_not_start() {
    check_random_repairs(6);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_repair_is_equal_to_the_original_or_does_not_start() {
        check_random_repairs(64);
    }
}
