//! Tests what happens if files of the database are lost or incomplete, or a snapshot names other files.

use std::path::PathBuf;

use super::*;

/// Commits a transaction that sets the key `number`, with a record of that number.
fn put(machine: &mut Machine, number: u8) {
    let record = Record {
        key: number.into(),
        value: vec![number],
        ..Record::default()
    };

    let mut tx = machine.begin(false).unwrap();
    let steps = vec![Step::Put(vec![number], number)];
    Machine::apply(&mut tx, AT, steps).unwrap().unwrap();
    Machine::commit(tx, &record).unwrap();
}

fn keys(machine: &Machine) -> Vec<u8> {
    let rows = rows(&machine.view());
    rows.into_iter().flat_map(|(key, _)| key).collect()
}

fn all_files(folder: &Path) -> Vec<PathBuf> {
    let mut files: Vec<_> = fs::read_dir(folder.join("db"))
        .unwrap()
        .map(|file| file.unwrap().path())
        .collect();
    files.sort();
    files
}

fn files_with_extension(folder: &Path, extension: &str) -> Vec<PathBuf> {
    let mut files = all_files(folder);
    files.retain(|file| file.extension().is_some_and(|end| end == extension));
    files
}

#[test]
fn the_check_of_an_intact_database_flushes_nothing() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = Machine::open(folder.path()).unwrap();
    put(&mut machine, 1);

    machine.check_files().unwrap();
    assert_eq!(files_with_extension(folder.path(), "sst").len(), 0);
}

#[cfg(unix)]
#[test]
fn the_check_saves_the_writes_of_a_deleted_log() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = Machine::open(folder.path()).unwrap();
    put(&mut machine, 1);

    for log in files_with_extension(folder.path(), "log") {
        fs::remove_file(log).unwrap();
    }
    machine.check_files().unwrap();

    drop(machine);
    assert_eq!(keys(&Machine::open(folder.path()).unwrap()), [1]);
}

#[cfg(unix)]
#[test]
fn the_check_reports_each_lost_file_as_damage() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = Machine::open(folder.path()).unwrap();
    put(&mut machine, 1);
    drop(machine.snapshot().unwrap());

    let mut files = files_with_extension(folder.path(), "sst");
    assert_eq!(files.len(), 2);
    let db = folder.path().join("db");
    let manifest = fs::read_to_string(db.join("CURRENT")).unwrap();
    files.extend([db.join("CURRENT"), db.join(manifest.trim())]);

    let moved = folder.path().join("moved");
    for file in files {
        fs::rename(&file, &moved).unwrap();
        let error = machine.check_files().expect_err(&file.to_string_lossy());
        assert_eq!(Damage::of(&error), Some(Damage::File), "{error}");

        fs::rename(&moved, &file).unwrap();
        machine.check_files().unwrap();
    }
}

/// Changes a byte in the first block of a table file. A second call undoes the change.
fn flip_bit(table: &Path) {
    let mut bytes = fs::read(table).unwrap();
    bytes[5] ^= 1;
    fs::write(table, bytes).unwrap();
}

#[test]
fn a_snapshot_finds_damage_in_the_data_and_in_the_records() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = Machine::open(folder.path()).unwrap();
    put(&mut machine, 1);
    let write_snapshot = || machine.snapshot().unwrap()(&mut Vec::new());
    write_snapshot().unwrap();

    let tables = files_with_extension(folder.path(), "sst");
    assert_eq!(tables.len(), 2);
    for table in tables {
        flip_bit(&table);
        let error = write_snapshot().unwrap_err();
        assert_eq!(Damage::of(&error), Some(Damage::File), "{error}");
        flip_bit(&table);
    }
}

#[test]
fn a_damaged_database_does_not_become_a_first_state() {
    let [old, own] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let path = old.path().join("db");
    let db = rocksdb::DB::open_default(&path).unwrap();
    db.put("key", "value").unwrap();
    db.flush().unwrap();
    drop(db);
    flip_bit(&files_with_extension(old.path(), "sst")[0]);

    let machine = Machine::open(own.path()).unwrap();
    let error = machine.first_state(&path).map(drop).unwrap_err();
    assert_eq!(Damage::of(&*error), Some(Damage::File), "{error}");
}

/// Imitates a power cut just after RocksDB has begun a new write-ahead log. The old log has lost its last transaction,
/// and the new log is complete.
#[test]
fn recovery_stops_at_the_first_lost_transaction() {
    let [running, crashed] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let crashed_db = crashed.path().join("db");
    fs::create_dir(&crashed_db).unwrap();
    let copy = |file: &Path| fs::copy(file, crashed_db.join(file.file_name().unwrap())).unwrap();

    let mut machine = Machine::open(running.path()).unwrap();
    put(&mut machine, 1);
    let old_files = all_files(running.path());
    for file in &old_files {
        copy(file);
    }

    put(&mut machine, 2);
    // Taking a snapshot makes RocksDB begin a new write-ahead log.
    drop(machine.snapshot().unwrap());
    put(&mut machine, 3);
    let new_log = files_with_extension(running.path(), "log").pop().unwrap();
    assert!(!old_files.contains(&new_log));
    assert!(copy(&new_log) > 0);

    let recovered = Machine::open(crashed.path()).unwrap();
    assert_eq!(recovered.records(0).unwrap(), [[1]]);
    assert_eq!(keys(&recovered), [1]);
}

/// Restores a snapshot that begins with this name and size of a file.
fn restore(name: &str, size: u64, rest: &[u8]) -> Result<(), Fatal> {
    let folder = tempfile::tempdir().unwrap();
    let mut snapshot = vec![u8::try_from(name.len()).unwrap()];
    snapshot.extend(name.as_bytes());
    snapshot.extend(size.to_be_bytes());
    snapshot.extend(rest);
    Machine::restore(folder.path(), 0, &mut snapshot.as_slice())
}

#[test]
fn a_snapshot_cannot_name_a_file_in_another_folder() {
    for name in ["../x", "..", "a/b", "a\\b", "c:x"] {
        let error = restore(name, 1, b"x\0").unwrap_err().to_string();
        assert!(error.contains("invalid file name"), "{error}");
    }
}

#[test]
fn an_incomplete_snapshot_is_refused() {
    restore("CURRENT", 1, b"x\0").unwrap();

    restore("CURRENT", 1, b"x").expect_err("the list has no end");
    restore("CURRENT", 9, b"x\0").expect_err("the file is too short");
    restore("other", 1, b"x\0").expect_err("CURRENT is missing");
}
