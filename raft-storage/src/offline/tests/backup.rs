//! Tests of backups, in particular of the folder of a running node.

use std::mem::DropGuard;
use std::sync::{
    Mutex,
    atomic::{AtomicBool, Ordering},
};
use std::thread;

use raft_core::EntryKind;

use super::*;

#[test]
fn a_backup_is_complete_and_has_a_start_count_of_zero() {
    for _ in each_store_kind() {
        let dir = folder_with_snapshot();
        let temp = tempfile::tempdir().unwrap();
        let to = temp.path().join("copy");
        let copied = backup(dir.path(), &to).unwrap();
        assert_eq!((copied.node, copied.cluster), (Some(NODE), Some(CLUSTER)));
        assert_eq!((copied.entries, copied.last), (200, log_id(4, 300)));
        assert_eq!(copied.snapshot, Some(log_id(4, 250)));
        assert_eq!(all_entries(&to).unwrap(), all_entries(dir.path()).unwrap());
        assert_eq!(verify(&to).unwrap().problems, []);

        let ours = status(dir.path()).unwrap().content.unwrap();
        let theirs = status(&to).unwrap().content.unwrap();
        assert_eq!(theirs.owner.unwrap().2, 0);
        assert_eq!(
            DatabaseStatus {
                owner: ours.owner,
                ..theirs
            },
            ours
        );
        // No temporary file or folder is left next to the backup.
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1);

        let opened = open_store(&to);
        assert_eq!(opened.identity.starts, 1);
        assert_eq!(opened.recovered.last, log_id(4, 300));
        assert_eq!(opened.recovered.hard_state.term, Term(4));
        assert!(opened.store.snapshots().open(log_id(4, 250)).is_ok());
    }
}

#[test]
fn a_log_that_is_copied_in_several_batches_is_complete() {
    for _ in each_store_kind() {
        let dir = member_folder();
        let temp = tempfile::tempdir().unwrap();
        let mut store = open_store(dir.path()).store;
        let data = snapshot_data(crate::offline::backup::BATCH_BYTES / 2);
        for index in (301..=304).map(LogIndex) {
            let entry = Entry::new(Term(4), index, EntryKind::Command, data.clone().into());
            let mut batch = Batch::new();
            batch.push(None, None, [entry].into());
            store.write(&batch).unwrap();
        }
        store.close().unwrap();
        let entries = all_entries(dir.path()).unwrap();

        let [copy, rewound] = ["copy", "rewound"].map(|name| temp.path().join(name));
        backup(dir.path(), &copy).unwrap();
        assert!(all_entries(&copy).unwrap() == entries);
        restore_before(dir.path(), &rewound, LogIndex(304), &[]).unwrap();
        assert!(all_entries(&rewound).unwrap() == entries[..303]);
    }
}

#[test]
fn a_backup_file_with_an_unknown_item_is_refused() {
    assert_first_item_is_refused(99, "newer program");
}

#[test]
fn a_backup_file_with_an_undecodable_item_is_refused() {
    assert_first_item_is_refused(0, "one of its items cannot be decoded");
}

/// Gives the first item of a backup file this `kind`, with a correct checksum.
fn assert_first_item_is_refused(kind: u8, cause: &str) {
    for _ in each_store_kind() {
        let dir = member_folder();
        let mut bytes = Vec::new();
        let stream = BackupStream::open(dir.path()).unwrap();
        stream.write_to(&mut bytes).unwrap();

        // The kind of the first item follows the header and the length of the first block.
        let blocks = &mut bytes[crate::offline::backup_file::START_LEN..];
        let header_len = u32::from_be_bytes(*blocks.first_chunk().unwrap()) as usize;
        blocks[4 + header_len + 4] = kind;
        let (content, checksum) = bytes.split_last_chunk_mut().unwrap();
        *checksum = crc32c::crc32c(content).to_be_bytes();

        let temp = tempfile::tempdir().unwrap();
        let file = temp.path().join("file");
        fs::write(&file, bytes).unwrap();
        let error = backup(&file, &temp.path().join("copy")).unwrap_err();
        assert!(error.to_string().contains(cause), "{error}");
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1);
    }
}

#[test]
fn a_backup_without_its_database_is_refused() {
    for _ in each_store_kind() {
        let dir = member_folder();
        let temp = tempfile::tempdir().unwrap();
        let to = temp.path().join("copy");
        backup(dir.path(), &to).unwrap();
        fs::remove_dir_all(to.join("db")).unwrap();
        let error = test_stores::open(&to, Some(NODE)).unwrap_err();
        assert!(
            matches!(error, OpenError::DatabaseMissing { .. }),
            "{error}"
        );
    }
}

#[test]
fn a_backup_overwrites_nothing_and_refuses_damaged_folders() {
    for _ in each_store_kind() {
        let dir = member_folder();
        let temp = tempfile::tempdir().unwrap();
        let to = temp.path().join("copy");
        fs::create_dir(&to).unwrap();
        fs::write(to.join("thesis.tex"), "x").unwrap();
        let error = backup(dir.path(), &to).unwrap_err();
        assert!(matches!(error, OfflineError::NotEmpty { .. }), "{error}");
        fs::remove_file(to.join("thesis.tex")).unwrap();
        let error = backup(dir.path(), &dir.path().join("copy")).unwrap_err();
        assert!(matches!(error, OfflineError::Inside { .. }), "{error}");

        let damaged = temporary_copy(dir.path());
        let table = largest_data_file(damaged.path());
        flip_bit(&table, 100);
        let error = backup(damaged.path(), &to).unwrap_err().to_string();
        assert!(error.contains(damaged.path().to_str().unwrap()), "{error}");
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1);
        assert_eq!(fs::read_dir(&to).unwrap().count(), 0);
        backup(dir.path(), &to).unwrap();
    }
}

/// Creates backups in a loop while a writer appends, truncates and compacts. Each backup opens like an ordinary folder,
/// and contains everything that was acknowledged before it started.
#[test]
fn a_backup_of_a_busy_folder_contains_all_acknowledged_entries() {
    for store in each_store_kind() {
        let dir = tempfile::tempdir().unwrap();
        drop(open_store(dir.path()));
        let stop = AtomicBool::new(false);
        // The last acknowledged entry that the writer will not truncate.
        let acknowledged = Mutex::new(LogId::ZERO);
        let temp = tempfile::tempdir().unwrap();
        let mut backups = 0;

        thread::scope(|scope| {
            // Otherwise, a failed test would wait for the writer forever.
            let _stop = DropGuard::new(&stop, |stop| stop.store(true, Ordering::Relaxed));
            let writer = scope.spawn(|| {
                each_store_kind().find(|kind| *kind == store);
                write_until_stopped(dir.path(), &stop, &acknowledged);
            });
            while *acknowledged.lock().unwrap() == LogId::ZERO && !writer.is_finished() {
                thread::yield_now();
            }

            // Continue until the writer has compacted its log and reopened its store.
            while (backups < 10 || acknowledged.lock().unwrap().term < Term(7))
                && !writer.is_finished()
            {
                let before = *acknowledged.lock().unwrap();
                let to = temp.path().join("copy");
                let copied = repeat_while_moving(|| backup(dir.path(), &to));
                assert!(copied.last >= before, "{copied:?} of {before}");

                let opened = test_stores::open(&to, Some(NODE)).unwrap();
                let recovered = opened.recovered;
                assert!(recovered.last >= before, "{} of {before}", recovered.last);
                if before.index > recovered.log_start.index {
                    let read = opened
                        .store
                        .reader()
                        .read(before.index, before.index, 1)
                        .unwrap();
                    assert_eq!(read[0].id, before);
                }
                drop(opened.store);

                assert_eq!(verify(&to).unwrap().problems, []);
                assert_eq!(repeat_while_moving(|| verify(dir.path())).problems, []);
                fs::remove_dir_all(&to).unwrap();
                backups += 1;
            }

            stop.store(true, Ordering::Relaxed);
            writer.join().unwrap();
        });
    }
}

/// Follows the advice of [`OfflineError::Moving`]. On a busy machine, the writer can reopen its store during every attempt.
fn repeat_while_moving<T>(read: impl Fn() -> Result<T, OfflineError>) -> T {
    let settled = test_support::wait_for(test_support::TIMEOUT, || match read() {
        Err(OfflineError::Moving { .. }) => None,
        result => Some(result.unwrap()),
    });
    settled.expect("every read was overtaken by the writer")
}

fn write_until_stopped(dir: &Path, stop: &AtomicBool, acknowledged: &Mutex<LogId>) {
    let mut store = open_store(dir).store;
    store.record(&identity_update()).unwrap();

    let mut term = 1;
    let mut last = 0;
    let mut rounds = 0;
    while !stop.load(Ordering::Relaxed) {
        store.write(&vote_batch(term, None)).unwrap();
        for _ in 0..20 {
            store
                .write(&suite::batch_of(term, last + 1..=last + 30))
                .unwrap();
            last += 30;
            *acknowledged.lock().unwrap() = log_id(term, last);
        }

        // Append entries that are not acknowledged, and are truncated later.
        store
            .write(&suite::batch_of(term, last + 1..=last + 10))
            .unwrap();
        let mut truncation = Batch::new();
        truncation.push(None, Some(LogIndex(last + 1)), [].into());
        store.write(&truncation).unwrap();

        if rounds % 3 == 2 {
            compact(
                &mut *store,
                log_id(term, last),
                log_id(term, last - 50),
                300_000,
            );
        }
        if rounds % 5 == 4 {
            // Reopening the store moves the content of the write-ahead log file into a table file, and deletes the log
            // file.
            store.close().unwrap();
            store = open_store(dir).store;
        }

        rounds += 1;
        term += 1;
    }

    store.close().unwrap();
}

/// The root of a volume cannot be replaced by a rename, and contains files of the system.
#[test]
fn backups_and_restores_fill_an_existing_folder_in_place() {
    for _ in each_store_kind() {
        for copy in [backup, restore] {
            let dir = folder_with_snapshot();
            let volume = tempfile::tempdir().unwrap();
            let to = volume.path();
            fs::create_dir(to.join("lost+found")).unwrap();
            // An interrupted copy has left this folder, on which no node may start.
            fs::create_dir_all(to.join("unfinished-copy-1/db")).unwrap();
            let error = test_stores::open(to, None).unwrap_err();
            assert!(matches!(error, OpenError::NotEmpty { .. }), "{error}");

            copy(dir.path(), to).unwrap();
            let mut names: Vec<_> = fs::read_dir(to)
                .unwrap()
                .map(|it| it.unwrap().file_name())
                .filter(|name| name != "lock")
                .collect();
            names.sort();
            assert_eq!(names, ["db", "lost+found", "mark", "snapshots"]);
            assert_eq!(all_entries(to).unwrap(), all_entries(dir.path()).unwrap());
            assert_eq!(verify(to).unwrap().problems, []);
        }
    }
}

#[test]
fn a_restored_folder_is_the_only_voter_of_a_new_cluster_with_a_higher_term() {
    for _ in each_store_kind() {
        let dir = folder_with_snapshot();
        let temp = tempfile::tempdir().unwrap();
        let to = temp.path().join("restored");
        let cluster = restore(dir.path(), &to).unwrap().cluster;
        let opened = open_store(&to);
        assert!(opened.identity.cluster == cluster && cluster != Some(CLUSTER));
        assert_eq!(opened.identity.known.unwrap().members(), [NODE].into());
        let state = opened.recovered.hard_state;
        assert_eq!((state.term, state.voted_for), (Term(1_000_004), None));
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 1);
    }
}
