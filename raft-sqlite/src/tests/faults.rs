//! Faults of one node's files. They stop that node, or are reported as damage, and are never refusals.

use std::fs::{self, File};
use std::io::{Seek as _, SeekFrom, Write as _};

use raft_actor::comparison::Fingerprint;
use raft_actor::{Damage, DiskStateMachine as _};

use super::replica::{Command, Machine, Replica};
use crate::{Connection, Options};

/// Returns a replica in which the first page of the table `a` is overwritten. The replica has not read that table yet.
fn damaged_replica() -> Replica {
    let mut replica = Replica::new();
    replica.apply(1, &[Command::sql("CREATE TABLE a AS SELECT 1 AS x")]);
    let page: u64 = replica
        .query("SELECT rootpage FROM sqlite_schema WHERE name = 'a'")
        .unwrap()
        .parse()
        .unwrap();
    let replica = replica.restart();
    let mut file = File::options()
        .write(true)
        .open(replica.folder.path().join("db"))
        .unwrap();
    file.seek(SeekFrom::Start((page - 1) * 4096)).unwrap();
    file.write_all(&[0xff; 100]).unwrap();
    replica
}

fn assert_stops(replica: &mut Replica, sql: &str, cause: &str, damage: Option<Damage>) {
    let script = |start: &str| Command::Script(vec![format!("{start}{sql}")], true);
    let two = Command::Statements(vec![
        crate::Statement::new("SELECT 1", []),
        crate::Statement::new(sql, []),
    ]);
    for command in [
        Command::sql(sql),
        two,
        script(""),
        script("try:"),
        script("unwrap:"),
        Command::Migrations(vec![sql.into()]),
    ] {
        let error = command
            .apply(&mut replica.machine.begin(false).unwrap(), 2)
            .unwrap_err();
        assert!(error.to_string().contains(cause), "{command:?}: {error}");
        assert_eq!(Damage::of(&*error), damage, "{command:?}: {error}");
    }
}

#[test]
fn a_damaged_page_stops_the_node_even_if_the_command_ignores_the_error() {
    assert_stops(
        &mut damaged_replica(),
        "SELECT * FROM a",
        "SQLite error 11",
        Some(Damage::Page),
    );
}

#[test]
fn a_temporary_file_that_cannot_be_created_stops_the_node() {
    let sql = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300)
               SELECT count(DISTINCT printf('%d%50000c', i, 'x')) FROM n";
    let mut replica = Replica::new();
    assert!(replica.apply(1, &[Command::sql(sql)])[0].is_ok());
    // This also shows that temporary files are in the state folder.
    fs::remove_dir(replica.folder.path().join("copies")).unwrap();
    assert_stops(&mut replica, sql, "SQLite error 14", None);
    assert!(
        replica
            .query(sql)
            .unwrap_err()
            .to_string()
            .contains("unable to open")
    );
}

#[test]
fn a_snapshot_reports_damage_and_leaves_no_copy() {
    let replica = damaged_replica();
    let error = replica.machine.snapshot().unwrap()(&mut Vec::new()).unwrap_err();
    assert!(
        error.to_string().starts_with("the database is damaged"),
        "{error}"
    );
    assert_eq!(
        fs::read_dir(replica.folder.path().join("copies"))
            .unwrap()
            .count(),
        0
    );
}

/// Returns a replica in which one bit has flipped in the text `name`, in the root page of `object`.
fn replica_with_flipped_name(sql: &str, object: &str) -> Replica {
    let mut replica = Replica::new();
    replica.apply(1, &[Command::Migrations(vec![sql.into()])])[0]
        .as_ref()
        .unwrap();
    let page = replica.query(&format!(
        "SELECT rootpage FROM sqlite_schema WHERE name = '{object}'"
    ));
    let start = (page.unwrap().parse::<usize>().unwrap() - 1) * 4096;
    let Replica { machine, folder } = replica;
    drop(machine);
    let file = folder.path().join("db");
    let mut bytes = fs::read(&file).unwrap();
    let offset = bytes[start..].windows(4).position(|it| it == b"name");
    bytes[start + offset.unwrap()] ^= 1;
    fs::write(file, bytes).unwrap();
    let machine = Machine::open(folder.path()).unwrap();
    Replica { machine, folder }
}

/// Returns the damage that a snapshot and a fingerprint both report.
fn find_damage(replica: &Replica) -> Option<Damage> {
    let mut bytes = Vec::new();
    let written = replica.machine.snapshot().unwrap()(&mut bytes);
    assert!(bytes.starts_with(b"SQLite") && bytes.len().is_multiple_of(4096));
    let damage = written.err().map(|error| Damage::of(&error).unwrap());
    let parts = Fingerprint::compute(replica.machine.fingerprint().unwrap().unwrap(), None, None);
    assert_eq!(parts.err().map(|error| error.damage.unwrap()), damage);
    damage
}

const INDEXED: &str =
    "CREATE TABLE a (x); CREATE UNIQUE INDEX by_x ON a (x); INSERT INTO a VALUES ('name')";

#[test]
fn a_wrong_index_is_found_until_it_is_rebuilt() {
    for reindex in [
        Command::sql("REINDEX"),
        Command::Migrations(vec![INDEXED.into(), "REINDEX".into()]),
    ] {
        let mut replica = replica_with_flipped_name(INDEXED, "by_x");
        assert_eq!(find_damage(&replica), Some(Damage::Index));
        let error = Command::sql("DELETE FROM a WHERE rowid = 1")
            .apply(&mut replica.machine.begin(false).unwrap(), 2)
            .unwrap_err();
        assert_eq!(Damage::of(&*error), Some(Damage::Index));
        assert!(error.to_string().contains("REINDEX"), "{error}");
        replica.apply(2, &[reindex])[0].as_ref().unwrap();
        assert_eq!(find_damage(&replica), None);
    }
}

#[test]
fn a_generated_column_that_fails_hides_no_damage_in_other_tables() {
    let replica = replica_with_flipped_name(INDEXED, "by_x");
    // A command cannot add such a column, but a first state can have one.
    let sql = "CREATE TABLE later (x); INSERT INTO later VALUES ('{'); ALTER TABLE later ADD y TEXT AS (json(x))";
    let tool = Connection::open(replica.machine.file()).unwrap();
    tool.execute_batch(sql).unwrap();
    super::rows(&tool, "PRAGMA integrity_check(1)").unwrap_err();
    assert_eq!(find_damage(&replica), Some(Damage::Index));
}

#[test]
fn a_malformed_page_is_reported_by_the_checks_and_by_reads() {
    let replica = damaged_replica();
    assert_eq!(find_damage(&replica), Some(Damage::Page));
    replica.query("SELECT * FROM unknown").unwrap_err();
    assert_eq!(replica.machine.take_damage(), None);
    replica.query("SELECT * FROM a").unwrap_err();
    assert_eq!(replica.machine.take_damage(), Some(Damage::Page));
}

#[test]
fn a_damaged_database_is_not_shrunk() {
    let Replica { machine, folder } = replica_with_flipped_name(INDEXED, "by_x");
    drop(machine);
    let before = fs::read(folder.path().join("db")).unwrap();
    drop(Machine::open_with(folder.path(), &Options::new().shrink_at_start(true)).unwrap());
    assert!(fs::read(folder.path().join("db")).unwrap() == before);
}

#[test]
fn a_snapshot_has_no_records_because_nothing_checks_their_bytes() {
    let mut replica = Replica::new();
    replica.apply(1, &[Command::sql("CREATE TABLE a (x)")]);
    assert!(replica.restore().machine.records(0).unwrap().is_empty());
}

#[cfg(unix)]
#[test]
fn deleted_and_replaced_files_are_noticed() {
    for (name, is_replaced) in [("db", false), ("db", true), ("db-wal", false)] {
        let replica = Replica::new();
        replica.machine.check_files().unwrap();
        let file = replica.folder.path().join(name);
        fs::remove_file(&file).unwrap();
        if is_replaced {
            File::create(file).unwrap();
        }
        assert!(
            replica
                .machine
                .check_files()
                .unwrap_err()
                .to_string()
                .contains("was deleted")
        );
    }
}

#[test]
fn a_flipped_bit_in_a_name_or_in_the_header_is_not_an_ordinary_error() {
    let mut replica = Replica::new();
    replica.apply(1, &[Command::Migrations(vec![INDEXED.into()])]);
    let replica = replica.restart();
    let file = replica.machine.file();
    let intact = replica.fingerprint();

    let bytes = fs::read(&file).unwrap();
    let find = |text: &str| {
        bytes
            .windows(text.len())
            .position(|it| it == text.as_bytes())
            .unwrap()
    };

    const SCHEMA_FORMAT: usize = 47;
    for (offset, mask, expected) in [
        (SCHEMA_FORMAT, 1, Some(Damage::Page)),
        (find("value BLOB"), 1, Some(Damage::Page)),
        (find("secret"), 0x80, Some(Damage::Page)),
        (find("name TEXT"), 0x80, Some(Damage::Page)),
        (find("id INTEGER"), 0x80, None),
    ] {
        let mut damaged = bytes.clone();
        damaged[offset] ^= mask;
        fs::write(&file, damaged).unwrap();

        let found = match replica.machine.fingerprint() {
            Ok(writer) => Fingerprint::compute(writer.unwrap(), None, None).map_err(|it| it.damage),
            Err(error) => Err(Damage::of(&*error)),
        };
        match expected {
            Some(_) => assert_eq!(found, Err(expected), "byte {offset}"),
            None => assert_ne!(found.unwrap(), intact),
        }
    }
}
