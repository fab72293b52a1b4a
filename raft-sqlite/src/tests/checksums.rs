//! A damaged page is an error, and never a value.

use std::fs::{self, File};
use std::io::{Seek as _, SeekFrom, Write as _};
use std::path::Path;

use raft_actor::comparison::Fingerprint;
use raft_actor::{Damage, DiskStateMachine as _, Fatal};
use tempfile::TempDir;

use super::replica::{Command, Machine, Replica};
use super::rows;
use crate::{Application, Connection, Context, Error, Sqlite, checksum, damage};

const PAGE_BYTES: usize = 4096;
/// A table, an index, long values and free pages.
const DATA: &str = "
    CREATE TABLE accounts (id INTEGER PRIMARY KEY, name TEXT UNIQUE, balance INTEGER, photo BLOB);
    WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300)
    INSERT INTO accounts SELECT i, 'account ' || i, 1000000 + i, iif(i % 100 = 0, randomblob(10000), NULL) FROM n";
const FREE_PAGES: &str = "CREATE TABLE gone AS SELECT CAST(printf('%.*c', 20000, 'g') AS BLOB)";
const READS: [&str; 3] = [
    "SELECT id, name, balance, hex(photo) FROM accounts",
    "SELECT name FROM accounts INDEXED BY sqlite_autoindex_accounts_1 WHERE name > ''",
    "SELECT sql FROM sqlite_schema",
];

/// Returns the folder of a closed database with checksums.
pub(super) fn closed_database() -> TempDir {
    let mut replica = Replica::new();
    replica.apply(1, &[Command::Migrations(vec![DATA.into()])]);

    let mut replica = replica.convert();
    replica.apply(2, &[Command::sql(FREE_PAGES)]);
    replica.apply(3, &[Command::sql("DROP TABLE gone")]);
    assert_ne!(replica.query("PRAGMA freelist_count").unwrap(), "0");
    replica.folder
}

pub(super) fn copy_of(folder: &TempDir) -> TempDir {
    let copy = tempfile::tempdir().unwrap();
    for name in ["db", "db-checksums"] {
        fs::copy(folder.path().join(name), copy.path().join(name)).unwrap();
    }
    copy
}

fn overwrite(folder: &Path, offset: usize, bytes: &[u8]) {
    let mut file = File::options().write(true).open(folder.join("db")).unwrap();
    file.seek(SeekFrom::Start(offset as u64)).unwrap();
    file.write_all(bytes).unwrap();
}

/// Returns the result of each read, of a command that reads and writes everything, and of a restored snapshot.
pub(super) fn observe(replica: &mut Replica) -> Vec<Result<String, Option<Damage>>> {
    let of_fatal = |error: Fatal| Damage::of(&*error);
    let mut results: Vec<_> = READS
        .iter()
        .map(|sql| replica.query(sql).map_err(|error| damage::of_read(&error)))
        .collect();

    let restored = try_restore(replica).map(|it| format!("{:?}", it.dump()));
    results.push(restored.map_err(of_fatal));

    let mut lines = vec![
        "try:UPDATE accounts SET balance = balance + 1, name = name || '!'".to_owned(),
        FREE_PAGES.to_owned(),
    ];
    lines.extend(READS.map(|sql| format!("try:{sql}")));
    let applied = replica
        .machine
        .begin(false)
        .and_then(|mut batch| Command::Script(lines, true).apply(&mut batch, 4));
    results.push(applied.map(|it| format!("{it:?}")).map_err(of_fatal));
    results
}

fn try_restore(replica: &Replica) -> Result<Replica, Fatal> {
    let mut bytes = Vec::new();
    replica.machine.snapshot()?(&mut bytes)?;
    Ok(Replica::from_snapshot(&bytes))
}

/// Flips one bit in each round, before or after the database is opened.
fn flip_bits(rounds: u64) {
    let original = closed_database();
    let bytes = fs::read(original.path().join("db")).unwrap();
    let expected = observe(&mut Replica::open(copy_of(&original)));
    assert!(expected.iter().all(Result::is_ok));

    let mut error_count = 0;
    for seed in 0..rounds {
        let mut rng = fastrand::Rng::with_seed(seed);
        let offset = rng.usize(..if seed % 8 == 0 { 100 } else { bytes.len() });
        let flipped = [bytes[offset] ^ (1 << rng.u8(..8))];

        for is_running in [false, true] {
            let place = format!("seed {seed}, byte {offset}, running: {is_running}");
            let folder = copy_of(&original);
            if !is_running {
                overwrite(folder.path(), offset, &flipped);
            }
            let machine = match Machine::open(folder.path()) {
                Ok(machine) => machine,
                Err(error) => {
                    assert_eq!(Damage::of(&*error), Some(Damage::Page), "{place}: {error}");
                    continue;
                }
            };
            overwrite(folder.path(), offset, &flipped);

            let found = observe(&mut Replica { machine, folder });
            for (number, (found, expected)) in found.iter().zip(&expected).enumerate() {
                let is_reported = *found == Err(Some(Damage::Page));
                assert!(
                    is_reported || found == expected,
                    "{place}: result {number} is wrong"
                );
                error_count += u64::from(is_reported);
            }
        }
    }
    assert!(error_count > rounds);
}

#[test]
fn a_flipped_bit_never_changes_a_result() {
    flip_bits(25);
}

mod slow {
    #[test]
    #[ignore = "slow"]
    fn a_flipped_bit_never_changes_a_result() {
        super::flip_bits(1000);
    }
}

fn assert_is_damaged(replica: &Replica) {
    let error = replica.query(READS[0]).unwrap_err();
    assert_eq!(error.to_string(), damage::WRONG_CHECKSUM);
    assert_eq!(replica.machine.take_damage(), Some(Damage::Page));

    let writer = replica.machine.fingerprint().unwrap().unwrap();
    let error = Fingerprint::compute(writer, None, None).unwrap_err();
    assert_eq!(error.damage, Some(Damage::Page));
}

/// Returns a database in which one byte of a long value has changed, which `integrity_check` alone would not find.
fn with_changed_value() -> TempDir {
    let folder = closed_database();
    let db = Connection::open(folder.path().join("db")).unwrap();
    let sql = "SELECT min(pgoffset) FROM dbstat WHERE pagetype = 'overflow'";
    let page: usize = rows(&db, sql).unwrap().parse().unwrap();
    drop(db);

    overwrite(folder.path(), page + 100, b"changed");
    folder
}

#[test]
fn a_snapshot_of_a_damaged_page_keeps_its_wrong_checksum() {
    let replica = Replica::open(with_changed_value());
    assert_is_damaged(&replica);

    let mut bytes = Vec::new();
    let error = replica.machine.snapshot().unwrap()(&mut bytes).unwrap_err();
    assert_eq!(Damage::of(&error), Some(Damage::Page));
    assert_is_damaged(&Replica::from_snapshot(&bytes));
}

#[test]
fn a_damaged_free_page_is_harmless_and_reaches_no_snapshot() {
    let folder = closed_database();
    let bytes = fs::read(folder.path().join("db")).unwrap();
    let trunk = u32::from_be_bytes(bytes[32..36].try_into().unwrap()) as usize;
    let list = &bytes[(trunk - 1) * PAGE_BYTES..];
    let leaf = u32::from_be_bytes(list[8..12].try_into().unwrap()) as usize;
    overwrite(folder.path(), (leaf - 1) * PAGE_BYTES + 50, b"changed");

    let replica = Replica::open(folder);
    replica.fingerprint();
    let mut snapshot = Vec::new();
    replica.machine.snapshot().unwrap()(&mut snapshot).unwrap();
    for (page, offset) in snapshot.chunks(PAGE_BYTES).zip((0..).step_by(PAGE_BYTES)) {
        assert!(checksum::is_intact(page, offset), "the page at {offset}");
    }
}

#[test]
fn a_page_in_the_wrong_place_or_full_of_zeros_is_damaged() {
    let original = closed_database();
    let bytes = fs::read(original.path().join("db")).unwrap();
    let db = Connection::open(original.path().join("db")).unwrap();
    let sql = "SELECT pgoffset FROM dbstat WHERE name = 'accounts' AND pagetype = 'leaf' LIMIT 2";
    let leaves = rows(&db, sql).unwrap();
    let leaves: Vec<usize> = leaves.split(", ").map(|it| it.parse().unwrap()).collect();

    for page in [&bytes[leaves[1]..][..PAGE_BYTES], &[0; PAGE_BYTES]] {
        let folder = copy_of(&original);
        overwrite(folder.path(), leaves[0], page);
        assert_is_damaged(&Replica::open(folder));
    }
}

/// Maps the file into memory, if the VFS allows that.
struct Mapped;

impl Application for Mapped {
    type Command = ();
    type Response = ();

    fn apply(_: &Connection, _: Context, (): &()) -> Result<(), Error> {
        Ok(())
    }

    fn setup(db: &Connection) -> rusqlite::Result<()> {
        db.pragma_update(None, "mmap_size", 1 << 30)
    }
}

#[test]
fn a_memory_map_does_not_bypass_the_checksums() {
    let folder = with_changed_value();
    let machine = Sqlite::<Mapped>::open(folder.path()).unwrap();
    let error = machine.reader().read(|db| rows(db, READS[0])).unwrap_err();
    assert_eq!(damage::of_read(&error), Some(Damage::Page));
}

#[test]
fn a_program_that_closes_the_database_last_leaves_the_checksums_valid() {
    let mut replica = Replica::open(closed_database());
    let other = Connection::open(replica.machine.file()).unwrap();
    rows(&other, READS[2]).unwrap();
    replica.apply(4, &[Command::sql("UPDATE accounts SET balance = 7")]);

    let Replica { machine, folder } = replica;
    drop(machine);
    drop(other);
    let sum = Replica::open(folder).query("SELECT sum(balance) FROM accounts");
    assert_eq!(sum.unwrap(), "2100");
}

/// The manual's way to run `REINDEX` on a stopped node.
#[test]
fn a_file_that_was_edited_without_its_marker_is_converted_again() {
    let folder = closed_database();
    fs::remove_file(folder.path().join("db-checksums")).unwrap();
    let tool = Connection::open(folder.path().join("db")).unwrap();
    tool.execute_batch("UPDATE accounts SET balance = 7; REINDEX")
        .unwrap();
    drop(tool);

    // The snapshot has reserved bytes, but must not pass for one with checksums.
    let replica = Replica::open(folder).restore();
    assert!(replica.machine.lacks_checksums());

    let replica = replica.convert();
    replica.fingerprint();
    assert_eq!(
        replica.query("SELECT sum(balance) FROM accounts").unwrap(),
        "2100"
    );
}

#[test]
fn a_new_database_gets_no_checksums_from_the_marker_of_a_lost_one() {
    let folder = closed_database();
    fs::remove_file(folder.path().join("db")).unwrap();
    assert!(Replica::open(folder).machine.lacks_checksums());
}

#[test]
fn a_conversion_keeps_the_content_with_any_page_size_and_auto_vacuum() {
    for (page_bytes, auto_vacuum) in [(512, "FULL"), (4096, "INCREMENTAL"), (65536, "NONE")] {
        let folder = tempfile::tempdir().unwrap();
        let tool = Connection::open(folder.path().join("db")).unwrap();
        let settings =
            format!("PRAGMA page_size = {page_bytes}; PRAGMA auto_vacuum = {auto_vacuum}");
        tool.execute_batch(&format!("{settings}; {DATA}")).unwrap();
        drop(tool);

        let mut replica = Replica::open(folder);
        replica.apply(1, &[Command::sql("DELETE FROM accounts WHERE id < 150")]);
        let before = (replica.dump(), replica.machine.records(0).unwrap());
        let mut replica = replica.convert();
        assert!(before == (replica.dump(), replica.machine.records(0).unwrap()));

        replica.apply(
            2,
            &[
                Command::sql(FREE_PAGES),
                Command::sql("DROP TABLE accounts"),
            ],
        );
        let replica = replica.restart().restore();
        assert!(!replica.machine.lacks_checksums());
        replica.fingerprint();
    }
}

#[test]
fn a_damaged_database_is_not_converted() {
    let mut replica = Replica::new();
    replica.apply(1, &[Command::Migrations(vec![DATA.into()])]);
    let sql = "SELECT min(pgoffset) FROM dbstat WHERE name = 'sqlite_autoindex_accounts_1' AND pagetype = 'leaf'";
    let leaf: usize = replica.query(sql).unwrap().parse().unwrap();
    let Replica { machine, folder } = replica;
    drop(machine);
    // The end of the page has a name and its rowid.
    overwrite(folder.path(), leaf + PAGE_BYTES - 4, b"x");

    let error = Replica::open(folder).try_convert().err().unwrap();
    assert_eq!(Damage::of(&*error), Some(Damage::Index));
}
