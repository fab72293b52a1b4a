//! Tests what a commit stores, and what snapshots and fingerprints contain.

use super::*;
use crate::machine::fingerprint::{Fingerprint, Parts};

/// Commits a record whose value is its key as text.
fn commit_record(machine: &mut Machine, key: u64, obsolete: &[u64]) {
    let record = Record {
        key,
        value: key.to_string().into_bytes(),
        obsolete: obsolete.to_vec(),
    };
    let tx = machine.begin(false).unwrap();
    Machine::commit(tx, &record).unwrap();
}

#[test]
fn records_are_in_the_order_of_their_keys_until_they_are_obsolete() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = Machine::open(folder.path()).unwrap();
    for key in [255, 256, 257] {
        commit_record(&mut machine, key, &[]);
    }
    assert_eq!(machine.records(0).unwrap(), [b"255", b"256", b"257"]);
    assert_eq!(machine.records(256).unwrap(), [b"256", b"257"]);

    commit_record(&mut machine, 258, &[255, 257]);
    assert_eq!(machine.records(0).unwrap(), [b"256", b"258"]);
}

/// Returns how often RocksDB has synced its write-ahead log for a commit.
fn sync_count(machine: &Machine) -> u64 {
    let statistics = machine.database.db.property_value("rocksdb.dbstats");
    let statistics = statistics.unwrap().unwrap();

    // The line continues like "2 writes, 1 syncs".
    let (_, counts) = statistics.split_once("Cumulative WAL:").unwrap();
    counts.split_whitespace().nth(2).unwrap().parse().unwrap()
}

#[test]
fn a_commit_is_synced_if_the_node_asks_for_it() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = Machine::open(folder.path()).unwrap();

    for sync in [false, true] {
        let before = sync_count(&machine);
        let tx = machine.begin(sync).unwrap();
        Machine::commit(tx, &Record::default()).unwrap();
        assert_eq!(sync_count(&machine) > before, sync);
    }
}

#[test]
fn a_snapshot_has_no_later_writes_and_leaves_no_copies() {
    let [old, new] = [(); 2].map(|()| tempfile::tempdir().unwrap());
    let copies = old.path().join("copies");
    fs::create_dir_all(copies.join("left by a crash")).unwrap();

    let mut machine = Machine::open(old.path()).unwrap();
    commit(&mut machine, vec![Step::Put(vec![1], 1)]).unwrap();
    let [unused, failing, write] = [(); 3].map(|()| machine.snapshot().unwrap());
    commit(&mut machine, vec![Step::Put(vec![1], 2)]).unwrap();
    commit_record(&mut machine, 1, &[]);

    drop(unused);
    failing(&mut [0; 100].as_mut_slice()).expect_err("the buffer is too small");
    let mut snapshot = Vec::new();
    write(&mut snapshot).unwrap();
    assert_eq!(fs::read_dir(copies).unwrap().count(), 0);

    Machine::restore(new.path(), 0, &mut snapshot.as_slice()).unwrap();
    let restored = Machine::open(new.path()).unwrap();
    assert_eq!(rows(&restored.view()), [(vec![1], vec![1])]);
    assert_eq!(restored.records(0).unwrap().len(), 1);
}

fn hash(writer: FingerprintWriter) -> Parts {
    Fingerprint::compute(writer, None, None).unwrap()
}

#[test]
fn a_fingerprint_depends_only_on_the_keys_and_values_at_its_start() {
    let folder = tempfile::tempdir().unwrap();
    let mut machine = Machine::open(folder.path()).unwrap();
    let pin_with_row = |machine: &Machine, key: &str, value: &str| {
        machine.database.db.put(key, value).unwrap();
        let writer = machine.fingerprint().unwrap().unwrap();
        machine.database.db.delete(key).unwrap();
        writer
    };

    let expected = hash(pin_with_row(&machine, "ab", "c"));
    commit_record(&mut machine, 1, &[]);
    assert_eq!(hash(pin_with_row(&machine, "ab", "c")), expected);

    for (key, value) in [("ab", "x"), ("ax", "c"), ("a", "bc")] {
        let found = hash(pin_with_row(&machine, key, value));
        assert_ne!(found, expected, "{key}, {value}");
    }
}

/// Each method except `apply` writes its own name as a key.
struct Callbacks;

impl Application for Callbacks {
    type Command = ();
    type Response = ();

    fn apply(_: &Transaction<'_>, _: EntryContext, (): ()) -> Result<(), ApplyError> {
        Err(ApplyError::new("refused"))
    }

    fn next_deadline(tx: &Transaction<'_>) -> Result<Option<u64>, Fatal> {
        tx.put("next_deadline", "");
        Ok(Some(7))
    }

    fn on_deadline(tx: &Transaction<'_>, _: EntryContext) -> Result<(), Fatal> {
        tx.put("on_deadline", "");
        Ok(())
    }

    fn supported_version() -> u32 {
        3
    }

    fn version_changed(tx: &Transaction<'_>, from: u32, to: u32) -> Result<(), Fatal> {
        tx.put("version_changed", format!("{from} to {to}"));
        Ok(())
    }
}

#[test]
fn timers_and_version_changes_keep_their_writes_but_next_deadline_does_not() {
    type WithCallbacks = Rocks<Callbacks>;
    assert_eq!(WithCallbacks::supported_version(), 3);
    let folder = tempfile::tempdir().unwrap();
    let mut machine = WithCallbacks::open(folder.path()).unwrap();

    // A refusal must not undo the writes of the call before it.
    let mut tx = machine.begin(false).unwrap();
    WithCallbacks::on_deadline(&mut tx, AT).unwrap();
    WithCallbacks::apply(&mut tx, AT, ()).unwrap().unwrap_err();
    WithCallbacks::version_changed(&mut tx, 1, 2).unwrap();
    WithCallbacks::apply(&mut tx, AT, ()).unwrap().unwrap_err();
    assert_eq!(WithCallbacks::next_deadline(&mut tx).unwrap(), Some(7));
    WithCallbacks::commit(tx, &Record::default()).unwrap();

    let expected: Rows = vec![
        ("on_deadline".into(), "".into()),
        ("version_changed".into(), "1 to 2".into()),
    ];
    assert_eq!(rows(&machine.view()), expected);
}
