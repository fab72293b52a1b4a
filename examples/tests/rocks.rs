//! Tests the state machine in `rocks.rs`, mostly without a cluster.

#![cfg(feature = "rocksdb")]

use std::fs;
use std::path::{Path, PathBuf};

use examples::rocks::{Application, Rocks, Transaction, write_first_state};
use raft_actor::{
    ApplyError, Config, DiskStateMachine, EntryContext, Fatal, Fingerprint, LogIndex, OnDisk, Raft,
    Record, Term,
};

/// Appends bytes to the key `k`. The byte 0 is refused after it was written.
struct Append;

impl Application for Append {
    type Command = u8;
    type Response = ();

    fn apply(
        tx: &Transaction<'_>,
        _: EntryContext,
        byte: u8,
    ) -> Result<Result<(), ApplyError>, Fatal> {
        tx.put("k", [tx.get("k")?.unwrap_or_default(), vec![byte]].concat())?;
        Ok(match byte {
            0 => Err(ApplyError::new("zero")),
            _ => Ok(()),
        })
    }
}

type Machine = Rocks<Append>;

fn append(machine: &mut Machine, key: u64, bytes: &[u8]) {
    let at = EntryContext {
        index: LogIndex(key),
        term: Term(1),
        log_time_ms: 0,
    };
    let mut tx = machine.begin(false).unwrap();
    for byte in bytes {
        let outcome = Machine::apply(&mut tx, at, *byte).unwrap();
        assert_eq!(outcome.is_err(), *byte == 0);
    }
    let mut record = Record::default();
    record.key = key;
    record.value = bytes.to_vec();
    Machine::commit(tx, &record).unwrap();
}

fn value(machine: &Machine) -> Vec<u8> {
    machine.database().get("k").unwrap().unwrap()
}

#[test]
fn snapshots_and_queries_are_pinned_and_leave_no_copies() {
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let copies = first.path().join("copies");
    fs::create_dir_all(copies.join("left by a crash")).unwrap();
    let mut machine = Machine::open(first.path()).unwrap();
    append(&mut machine, 255, &[1, 0, 2]);
    let [unused, failing, writer] = [(); 3].map(|()| machine.snapshot().unwrap());
    let pinned = machine.pin();
    append(&mut machine, 256, &[3]);
    assert_eq!(value(&machine), [1, 2, 3]);
    assert_eq!(machine.records(0).unwrap(), [vec![1, 0, 2], vec![3]]);
    assert_eq!(machine.records(256).unwrap(), [[3]]);
    drop((machine, unused));

    assert_eq!(pinned.view().get("k").unwrap().unwrap(), [1, 2]);
    assert!(failing(&mut [0; 100].as_mut_slice()).is_err());
    let mut bytes = Vec::new();
    writer(&mut bytes).unwrap();
    assert_eq!(fs::read_dir(copies).unwrap().count(), 0);

    Machine::restore(second.path(), 0, &mut bytes.as_slice()).unwrap();
    let restored = Machine::open(second.path()).unwrap();
    assert_eq!(value(&restored), [1, 2]);
    assert_eq!(restored.records(0).unwrap().len(), 1);
}

#[test]
fn a_fingerprint_is_pinned_and_does_not_depend_on_the_batches() {
    let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let [mut first, mut second] = folders
        .each_ref()
        .map(|it| Machine::open(it.path()).unwrap());
    append(&mut first, 2, &[1, 2]);
    append(&mut second, 1, &[1]);
    append(&mut second, 2, &[2]);
    let pinned = second.fingerprint();
    second.database().put("k", [2, 1]).unwrap();
    let [expected, pinned, edited] = [first.fingerprint(), pinned, second.fingerprint()]
        .map(|writer| Fingerprint::compute(writer.unwrap().unwrap(), None, None).unwrap());
    assert_eq!(pinned, expected);
    assert_ne!(edited["keys k*"], expected["keys k*"]);
}

fn files_with_extension(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(folder.join("db"))
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    files.retain(|file| file.extension().is_some_and(|end| end == extension));
    files.sort();
    files
}

#[test]
fn a_snapshot_finds_a_damaged_byte_in_each_table_file() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = Machine::open(folder.path()).unwrap();
    append(&mut machine, 1, &[1; 100]);
    let write = || machine.snapshot().unwrap()(&mut Vec::new());
    write().unwrap();
    let tables = files_with_extension(folder.path(), "sst");
    assert_eq!(tables.len(), 2);
    for table in tables {
        let intact = fs::read(&table).unwrap();
        let mut damaged = intact.clone();
        damaged[10] ^= 1;
        fs::write(&table, damaged).unwrap();
        let error = write().unwrap_err().to_string();
        assert!(error.starts_with("the database is damaged"), "{error}");
        fs::write(&table, intact).unwrap();
    }
}

#[cfg(unix)]
#[test]
fn deleted_files_are_noticed_or_no_longer_needed() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = Machine::open(folder.path()).unwrap();
    append(&mut machine, 1, &[1]);

    for log in files_with_extension(folder.path(), "log") {
        fs::remove_file(log).unwrap();
    }
    machine.check_files().unwrap();

    // With all files in place, the check flushes nothing.
    let tables = files_with_extension(folder.path(), "sst");
    append(&mut machine, 2, &[0]);
    machine.check_files().unwrap();
    assert_eq!(files_with_extension(folder.path(), "sst"), tables);

    let db = folder.path().join("db");
    let manifest = fs::read_to_string(db.join("CURRENT")).unwrap();
    let mut files = vec![db.join("CURRENT"), db.join(manifest.trim())];
    files.extend(files_with_extension(folder.path(), "sst"));
    for file in files {
        let moved = folder.path().join("moved");
        fs::rename(&file, &moved).unwrap();
        let error = machine
            .check_files()
            .expect_err(&file.display().to_string());
        assert!(error.to_string().contains("has lost files"), "{error}");
        fs::rename(&moved, &file).unwrap();
        machine.check_files().unwrap();
    }

    drop(machine);
    assert_eq!(value(&Machine::open(folder.path()).unwrap()), [1]);
}

#[test]
fn restore_refuses_paths_and_incomplete_snapshots() {
    let restore = |name: &str, size: u64, rest: &[u8]| {
        let folder = tempfile::tempdir().unwrap();
        let length = [u8::try_from(name.len()).unwrap()];
        let bytes = [&length, name.as_bytes(), &size.to_be_bytes(), rest].concat();
        Machine::restore(folder.path(), 0, &mut bytes.as_slice()).map_err(|error| error.to_string())
    };
    assert_eq!(restore("CURRENT", 1, b"x\0"), Ok(()));
    for name in ["../x", "..", "a/b", "a\\b", "c:x"] {
        let error = restore(name, 1, b"x\0").unwrap_err();
        assert!(error.contains("invalid file name"), "{error}");
    }
    assert!(restore("CURRENT", 1, b"x").is_err());
    assert!(restore("CURRENT", 9, b"x\0").is_err());
    assert!(restore("other", 1, b"x\0").is_err());
}

#[test]
fn an_existing_database_becomes_a_first_state() {
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let existing = rocksdb::DB::open_default(first.path().join("old")).unwrap();
    existing.put("k", [7]).unwrap();
    let file = first.path().join("first");
    write_first_state(&existing, &file).unwrap();
    Machine::restore(second.path(), 0, &mut fs::File::open(file).unwrap()).unwrap();
    let restored = Machine::open(second.path()).unwrap();
    assert_eq!(value(&restored), [7]);
    assert!(restored.records(0).unwrap().is_empty());
}

#[tokio::test]
async fn the_state_of_an_earlier_cluster_becomes_a_first_state() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("state");
    let mut expected = Vec::new();

    for number in 1..=3 {
        let config = Config::at(format!("memory/first-state:{number}"))
            .lead()
            .data_dir(folder.path().join(number.to_string()));
        let config = if number > 1 {
            config.first_state(&file)
        } else {
            config
        };

        // The second start checks the records.
        for _ in 0..2 {
            let raft = Raft::start_with(config.clone(), OnDisk::<Machine>::new())
                .await
                .unwrap();
            raft.apply::<OnDisk<Machine>>(&number).await.unwrap();
            expected.push(number);

            let read = raft.read(|db: &Machine| (value(db), db.snapshot().unwrap()));
            let (bytes, write) = read.await.unwrap().value;
            assert_eq!(bytes, expected);

            write(&mut fs::File::create(&file).unwrap()).unwrap();
            raft.shutdown().await.unwrap();
        }
    }
}

/// Imitates a power cut just after RocksDB has begun a new write-ahead log. The old log has lost its last transaction,
/// and the new log is complete.
#[test]
fn recovery_stops_at_the_first_lost_transaction() {
    let [first, second] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let db = first.path().join("db");
    let crashed = second.path().join("db");
    let files = |are_logs: bool| -> Vec<PathBuf> {
        let all = fs::read_dir(&db).unwrap().map(|file| file.unwrap().path());
        let is_log = |file: &PathBuf| file.extension().is_some_and(|end| end == "log");
        all.filter(|file| is_log(file) == are_logs).collect()
    };
    let copy = |file: &PathBuf| fs::copy(file, crashed.join(file.file_name().unwrap())).unwrap();
    fs::create_dir(&crashed).unwrap();
    let mut machine = Machine::open(first.path()).unwrap();
    append(&mut machine, 1, &[1]);
    let old_logs = files(true);
    for file in old_logs.iter().chain(&files(false)) {
        copy(file);
    }
    append(&mut machine, 2, &[2]);
    // Taking a snapshot makes RocksDB begin a new write-ahead log.
    drop(machine.snapshot().unwrap());
    append(&mut machine, 3, &[3]);
    let new_log = files(true).into_iter().max().unwrap();
    assert!(!old_logs.contains(&new_log) && copy(&new_log) > 0);

    let recovered = Machine::open(second.path()).unwrap();
    assert_eq!(recovered.records(0).unwrap(), [[1]]);
    assert_eq!(value(&recovered), [1]);
}

impl raft_actor::rocks::Application for Append {
    type Command = u8;
    type Response = ();

    fn apply(
        tx: &raft_actor::rocks::Transaction<'_>,
        _: EntryContext,
        byte: u8,
    ) -> Result<(), ApplyError> {
        tx.put("k", [tx.get("k")?.unwrap_or_default(), vec![byte]].concat());
        Ok(())
    }
}

#[test]
fn the_module_and_the_file_share_folders_snapshots_and_fingerprints() {
    type Module = raft_actor::rocks::Rocks<Append>;
    fn fingerprint(machine: &impl DiskStateMachine) -> String {
        let parts = Fingerprint::compute(machine.fingerprint().unwrap().unwrap(), None, None);
        format!("{:?}", parts.unwrap())
    }
    let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
    let [first, second, third] = folders.each_ref().map(|it| it.path());
    let mut file = Machine::open(first).unwrap();
    let mut snapshots = [Vec::new(), Vec::new()];
    append(&mut file, 1, &[1]);
    file.snapshot().unwrap()(&mut snapshots[0]).unwrap();
    append(&mut file, 2, &[2]);
    let expected = fingerprint(&file);
    drop(file);

    let module = Module::open(first).unwrap();
    assert_eq!(fingerprint(&module), expected);
    assert_eq!(module.records(0).unwrap(), [[1], [2]]);
    module.snapshot().unwrap()(&mut snapshots[1]).unwrap();
    drop(module);
    Module::restore(second, 0, &mut &snapshots[0][..]).unwrap();
    assert_eq!(
        Module::open(second).unwrap().view().get("k").unwrap(),
        Some(vec![1])
    );
    Machine::restore(third, 0, &mut &snapshots[1][..]).unwrap();
    for folder in [first, third] {
        assert_eq!(fingerprint(&Machine::open(folder).unwrap()), expected);
    }
}

#[test]
fn options_for_other_folders_and_prefixes_are_ignored() {
    struct Local;

    impl Application for Local {
        type Command = ();
        type Response = ();

        fn options() -> rocksdb::Options {
            let mut options = rocksdb::Options::default();
            let elsewhere = "/dev/null/elsewhere";
            options.set_prefix_extractor(rocksdb::SliceTransform::create_fixed_prefix(1));
            options.set_memtable_prefix_bloom_ratio(0.1);
            options.set_comparator("own", Box::new(<[u8]>::cmp));
            options.set_wal_dir(elsewhere);
            options.set_db_paths(&[rocksdb::DBPath::new(elsewhere, 1 << 30).unwrap()]);
            options
        }

        fn apply(
            _: &Transaction<'_>,
            _: EntryContext,
            (): (),
        ) -> Result<Result<(), ApplyError>, Fatal> {
            Ok(Ok(()))
        }
    }
    let folder = tempfile::tempdir().unwrap();
    let machine = Rocks::<Local>::open(folder.path()).unwrap();
    machine.database().put("b", "").unwrap();
    let start = rocksdb::IteratorMode::From(b"a", rocksdb::Direction::Forward);
    assert_eq!(machine.database().iterator(start).count(), 1);
    machine.snapshot().unwrap()(&mut Vec::new()).unwrap();
}
