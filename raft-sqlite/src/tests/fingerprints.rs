//! Tests what changes the fingerprint of a database. The scenarios test that correct replicas have the same
//! fingerprint.

use raft_actor::DiskStateMachine;
use raft_actor::comparison::Fingerprint;

use super::replica::{Command, Machine, Replica};
use crate::Connection;

const SCHEMA: &str = "
    CREATE TABLE plain (x, now AS (abs(x)));
    INSERT INTO plain (rowid, x) VALUES (3, NULL), (5, 1), (7, 0.5), (8, CAST(x'ff' AS TEXT)), (9, x'00');
    CREATE INDEX by_x ON plain (x) /* a comment */ ;
    CREATE TABLE \"odd ' name\" (k PRIMARY KEY, v) WITHOUT ROWID; INSERT INTO \"odd ' name\" VALUES (1, 2);
    CREATE TABLE counted (id INTEGER PRIMARY KEY AUTOINCREMENT); INSERT INTO counted VALUES (4);
    CREATE VIEW varying AS SELECT 1 AS id, random() AS x;
    CREATE VIRTUAL TABLE outside USING fts5(x, content = varying, content_rowid = id);
    CREATE VIRTUAL TABLE f USING fts5(x); INSERT INTO f VALUES ('one'); INSERT INTO f VALUES ('two');
    CREATE VIRTUAL TABLE bare USING fts5(x, content = ''); INSERT INTO bare VALUES ('one');
    CREATE VIRTUAL TABLE old USING fts4(x); INSERT INTO old VALUES ('one');
    CREATE VIRTUAL TABLE old_bare USING fts4(x, content=''); INSERT INTO old_bare (docid, x) VALUES (1, 'one');
    CREATE VIRTUAL TABLE r USING rtree(id, low, high); INSERT INTO r VALUES (1, 2, 3);";

fn filled() -> (Replica, Connection) {
    let mut replica = Replica::new();
    replica
        .apply(1, &[Command::Migrations(vec![SCHEMA.into()])])
        .remove(0)
        .unwrap();
    let tool = Connection::open(replica.machine.file()).unwrap();
    (replica, tool)
}

#[test]
fn an_edit_from_outside_changes_only_its_part() {
    let (replica, tool) = filled();
    for (sql, expected) in [
        (
            "UPDATE plain SET x = CAST(x'fe' AS TEXT) WHERE rowid = 8",
            "plain",
        ),
        ("UPDATE plain SET rowid = 1 WHERE rowid = 3", "plain"),
        ("UPDATE \"odd ' name\" SET v = '2'", "odd ' name"),
        ("UPDATE sqlite_sequence SET seq = 9", "sqlite_sequence"),
        ("UPDATE f SET x = 'three'", "f_content"),
        ("UPDATE old SET x = 'three'", "old_content"),
        ("INSERT INTO bare VALUES ('two')", "bare_docsize"),
        ("UPDATE r SET high = 4", "r"),
        ("UPDATE raft_meta SET unix_time_ms = 1", "raft_meta"),
        ("DROP INDEX by_x", "sqlite_schema"),
        (
            "CREATE TRIGGER g AFTER INSERT ON PLAIN BEGIN SELECT 1; END",
            "sqlite_schema",
        ),
        ("PRAGMA user_version = 1", "sqlite_schema"),
        (
            "ANALYZE; REINDEX; INSERT INTO f (f) VALUES ('optimize'); DELETE FROM raft_records",
            "",
        ),
    ] {
        let pinned = replica.machine.fingerprint().unwrap().unwrap();
        tool.execute_batch(sql).unwrap();

        let before = Fingerprint::compute(pinned, None, None).unwrap();
        let mut after = replica.fingerprint();
        after.retain(|name, part| before.get(name) != Some(part));
        assert_eq!(String::from_iter(after.into_keys()), expected, "{sql}");
    }
}

#[test]
fn vacuum_into_keeps_the_fingerprint() {
    let (replica, tool) = filled();
    let folder = tempfile::tempdir().unwrap();
    tool.execute("VACUUM INTO ?1", [folder.path().join("db").to_str()])
        .unwrap();
    let machine = Machine::open(folder.path()).unwrap();
    assert_eq!(
        Replica { machine, folder }.fingerprint(),
        replica.fingerprint()
    );
}

#[test]
fn hashes_never_change() {
    let parts = filled().0.fingerprint();
    let found = ["plain", "sqlite_schema"]
        .map(|name| format!("{} {:x}", parts[name].rows, parts[name].hash));
    assert_eq!(
        Vec::from(found),
        [
            "5 27730882531a34574109c1a3702972fb",
            "13 19607d7fc46a12688886db6a7dd2fb0a"
        ]
    );
}

#[test]
fn a_cancelled_check_reports_no_damage() {
    let (replica, _) = filled();
    let writer = replica.machine.fingerprint().unwrap().unwrap();
    let error = Fingerprint::compute(writer, None, Some(std::sync::Weak::new())).unwrap_err();
    assert_eq!(
        (error.message.as_str(), error.damage),
        ("the comparison was cancelled", None)
    );
}

#[test]
fn a_failed_scan_does_not_hide_damage() {
    let (replica, tool) = filled();
    let damage_after = |sql| {
        tool.execute_batch(sql).unwrap();
        let writer = replica.machine.fingerprint().unwrap().unwrap();
        Fingerprint::compute(writer, None, None).unwrap_err().damage
    };

    let unreadable_table = "DROP TABLE r_parent";
    assert_eq!(damage_after(unreadable_table), None);

    let wrong_index = "PRAGMA writable_schema = ON;
        UPDATE sqlite_schema SET sql = 'CREATE INDEX by_x ON plain (-x)' WHERE name = 'by_x'";
    assert!(damage_after(wrong_index).is_some());
}

#[test]
fn damage_is_found_even_if_the_wal_has_ended_the_scan() {
    const LARGE: &str =
        "CREATE TABLE large (i, bytes); CREATE INDEX part ON large (i) WHERE i < 5000;
        WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 5000)
        INSERT INTO large SELECT i, zeroblob(100) FROM n";
    // The check meets the last row only after it has looked at the WAL.
    const WRONG_INDEX: &str = "PRAGMA writable_schema = ON;
        UPDATE sqlite_schema SET sql = replace(sql, '<', '<=') WHERE name = 'part'";

    let error_after = |sql| {
        let (replica, tool) = filled();
        tool.execute_batch(LARGE).unwrap();
        tool.execute_batch(sql).unwrap();

        let pinned = replica.machine.fingerprint().unwrap().unwrap();
        // This is two and a half times the allowance.
        tool.execute_batch("INSERT INTO large VALUES (0, zeroblob(10 << 20))")
            .unwrap();
        Fingerprint::compute(pinned, None, None).unwrap_err()
    };

    let intact = error_after("");
    assert!(intact.message.contains("WAL has grown"), "{intact}");
    let damaged = error_after(WRONG_INDEX);
    assert!(damaged.damage.is_some(), "{damaged}");
}

#[test]
fn a_scan_ends_if_the_wal_grows_too_much() {
    let (mut replica, _) = filled();
    let insert = |bytes| Command::sql(&format!("INSERT INTO large VALUES (zeroblob({bytes}))"));
    replica.apply(
        2,
        &[Command::sql("CREATE TABLE large (x)"), insert(1 << 20)],
    );
    let pinned = replica.machine.fingerprint().unwrap().unwrap();
    replica.apply(4, &[12 << 20; 3].map(insert));
    assert_eq!(replica.query("SELECT count(*) FROM large").unwrap(), "4");
    let error = Fingerprint::compute(pinned, None, None).unwrap_err();
    assert!(error.message.contains("WAL has grown"), "{error}");
    assert!((7..3000).any(|index| {
        std::thread::sleep(std::time::Duration::from_millis(20));
        replica.apply(index, &[insert(1)]);
        replica.machine.pool.wal_bytes() <= 32 << 20
    }));
}
