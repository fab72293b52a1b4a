//! Faults of one node's files. They stop that node, or are reported as damage, and are never refusals.

use std::fs::{self, File};
use std::io::{Seek as _, SeekFrom, Write as _};

use raft_actor::DiskStateMachine as _;

use super::replica::{Command, Replica};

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

fn assert_stops(replica: &mut Replica, sql: &str, cause: &str) {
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
    }
}

#[test]
fn a_damaged_page_stops_the_node_even_if_the_command_ignores_the_error() {
    assert_stops(&mut damaged_replica(), "SELECT * FROM a", "SQLite error 11");
}

#[test]
fn a_temporary_file_that_cannot_be_created_stops_the_node() {
    let sql = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 300)
               SELECT count(DISTINCT printf('%d%50000c', i, 'x')) FROM n";
    let mut replica = Replica::new();
    assert!(replica.apply(1, &[Command::sql(sql)])[0].is_ok());
    // This also shows that temporary files are in the state folder.
    fs::remove_dir(replica.folder.path().join("copies")).unwrap();
    assert_stops(&mut replica, sql, "SQLite error 14");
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
