//! What could make a restarted node differ: cached statements, samples in the statistics, and `setup`.

use raft_actor::{DiskStateMachine as _, Position, Update, sql};
use test_support::asynchronous::wait_until;

use super::cluster::{select, start};
use super::files::{create, start_from};
use super::replica::{After, Command, Replica, assert_equal};
use crate::writer::Writer;
use crate::{Db, Migration, SqlOnly, Statement};

#[tokio::test]
async fn a_statement_returns_the_columns_that_its_transaction_has_left() {
    const UPDATE: &str = "UPDATE t SET a = a RETURNING *";
    const SELECT: &str = "SELECT v.* FROM v";
    let schema =
        "CREATE TABLE t (a, b); INSERT INTO t VALUES (1, 2); CREATE VIEW v AS SELECT a FROM t";
    let cases: [(&[&str], &str, &[i64]); 6] = [
        (&["ALTER TABLE t ADD c DEFAULT 3"], UPDATE, &[1, 2, 3]),
        (&["; /* a */ alter table t drop b"], UPDATE, &[1, 3]),
        (&["CREATE TEMP TABLE t AS SELECT 7 AS a"], UPDATE, &[7]),
        (
            &["DROP VIEW v", "CREATE VIEW v AS SELECT * FROM t"],
            SELECT,
            &[1, 3],
        ),
        (
            &["ALTER TABLE t ADD d", UPDATE, "ALTER TABLE t DROP d"],
            UPDATE,
            &[1, 3],
        ),
        (
            &["\u{a0}ALTER TABLE t ADD e DEFAULT 4"],
            "\u{3000}SELECT * FROM t",
            &[1, 3, 4],
        ),
    ];

    let (_cluster, nodes) = start::<SqlOnly>(1).await;
    let db = &nodes[0];
    db.migrate(&[Migration::new("t", schema)]).await.unwrap();

    for (changes, cached, expected) in cases {
        db.execute(cached, []).await.unwrap();
        let statements = changes
            .iter()
            .chain([&cached])
            .map(|sql| Statement::new(*sql, []));
        let last = db.transaction(statements).await.unwrap().pop().unwrap();

        let row: Vec<i64> = (0..).map_while(|column| last.get(0, column).ok()).collect();
        assert_eq!(row, expected, "{changes:?}");
    }
    assert_eq!(
        select(db, "SELECT sql FROM sqlite_schema WHERE name = 'v'").await,
        "CREATE VIEW v AS SELECT * FROM t"
    );
}

#[tokio::test]
async fn the_comment_that_bypasses_the_cache_is_not_shown() {
    const WRONG: &str = "SELECT missing FROM t";
    let (_cluster, nodes) = start::<SqlOnly>(1).await;
    let db = &nodes[0];

    let statements = ["CREATE TABLE t (a)", WRONG].map(|sql| Statement::new(sql, []));
    let error = db.transaction(statements).await.unwrap_err();
    let text = error.to_string();
    assert!(text.ends_with(&format!("in {WRONG} at offset 7")), "{text}");
    assert!(
        matches!(error, crate::Error::Refused { reason, .. } if reason == "SQLite error 1: the statement failed")
    );

    let mut events = db.raft().updates(Position::Start).await.unwrap();
    let command = loop {
        if let Update::Command { command, .. } = events.recv().await.unwrap() {
            break command;
        }
    };
    let listed = sql::describe(&command).unwrap();
    assert_eq!(listed, format!("CREATE TABLE t (a); {WRONG}"));
}

#[test]
fn a_cached_statement_notices_that_its_table_or_view_was_dropped() {
    let schema = "CREATE TABLE t (a);
        CREATE VIEW v AS WITH n(x) AS (SELECT 1 UNION ALL SELECT x + 1 FROM n LIMIT 5) SELECT x FROM n";

    for (change, cached) in [
        ("DROP VIEW v", "SELECT x FROM v"),
        ("DROP VIEW v", "INSERT INTO t SELECT x FROM v"),
        ("DROP TABLE t", "REINDEX t"),
        ("DROP TABLE t", "EXPLAIN SELECT a FROM t"),
        ("DROP TABLE t", "DELETE FROM t WHERE a = ?"),
    ] {
        let commands = [
            Command::Migrations(vec![schema.to_owned()]),
            Command::sql(cached),
            Command::transaction(&[change.to_owned(), cached.to_owned()]),
        ];
        let running = Replica::run(&commands, || After::Commit);
        let restarted = Replica::run(&commands, || After::Restart);
        assert_equal(&commands, &running, &restarted);
    }
}

#[test]
fn a_write_with_too_few_values_bypasses_the_cache() {
    const WRITE: &str = "INSERT INTO t VALUES (?1, ?3)";
    let mut statements = [
        Statement::new("DROP TABLE t", []),
        Statement::new(WRITE, (1, 2)),
        Statement::new(WRITE, (1, 2, 3)),
    ];

    crate::statement::bypass_cache_after_schema_change(&mut statements).unwrap();
    assert_ne!(statements[1].sql, WRITE);
    assert_eq!(statements[2].sql, WRITE);
}

#[test]
fn a_plan_in_an_adopted_database_does_not_depend_on_when_it_was_compiled() {
    // One job becomes due each second, from the start of the replicas' time on.
    const JOBS: &str = "CREATE TABLE jobs (id INTEGER PRIMARY KEY, due, priority);
        CREATE INDEX by_due ON jobs (due); CREATE INDEX by_priority ON jobs (priority);
        WITH n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT 1000)
        INSERT INTO jobs SELECT i, unixepoch('2026-07-01 12:00') + 1000 - i, i % 10 FROM n;
        ANALYZE";
    let next_job = [Command::sql(
        "SELECT id FROM jobs WHERE due <= unixepoch() AND priority > 7 LIMIT 1",
    )];

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("jobs.db");
    let original = create(&file, JOBS);
    let adopt = || -> Replica {
        let mut replica = start_from(&file).unwrap();
        replica.apply(1, &next_job);
        replica.apply(2, &next_job);
        replica
    };

    let mut running = adopt();
    let mut restarted = adopt().restart();
    assert_eq!(
        running.apply(9000, &next_job),
        restarted.apply(9000, &next_job)
    );

    let counts = "SELECT count(*), EXISTS (SELECT 1 FROM sqlite_stat4) FROM sqlite_stat1";
    assert_eq!(running.query(counts).unwrap(), "2|0");
    assert_eq!(super::rows(&original, counts).unwrap(), "2|1");
    assert_eq!(running.machine.warning(), None);
}

async fn names_the_delete(db: &Db) -> bool {
    let warnings = db.raft().health().await.unwrap().warnings;
    warnings.iter().any(|warning| {
        warning.kind() == "ReplicasMayDiffer"
            && warning.to_string().contains("\"DELETE FROM sqlite_stat4\"")
    })
}

#[tokio::test]
async fn a_node_warns_until_the_samples_are_deleted() {
    let dump = "CREATE TABLE t (v); CREATE INDEX i ON t (v); ANALYZE sqlite_schema;
        INSERT INTO sqlite_stat4 VALUES ('t', 'i', '1 1', '0 0', '0 0', x'030909')";
    let (mut cluster, nodes) = start::<SqlOnly>(1).await;
    nodes[0]
        .migrate(&[Migration::new("dump", dump)])
        .await
        .unwrap();
    wait_until("the warning", async || names_the_delete(&nodes[0]).await).await;

    cluster.restart(1).await;
    let db = Db::new(cluster.raft(1));
    wait_until("the warning again", async || names_the_delete(&db).await).await;

    db.execute("DELETE FROM sqlite_stat4", []).await.unwrap();
    wait_until("its end", async || !names_the_delete(&db).await).await;
}

/// Returns the text of the warning at the start of a node with this `setup`.
fn warning_for(setup: crate::copy::Setup) -> Option<String> {
    let folder = tempfile::tempdir().unwrap();
    let db = crate::ffi::open(&folder.path().join("db"), Default::default()).unwrap();
    let writer = Writer::open(db, setup, "").unwrap();
    writer.risks.warning().map(|warning| warning.to_string())
}

#[test]
fn a_setup_that_writes_or_leaves_temporary_objects_causes_a_warning() {
    let cases: [(crate::copy::Setup, &str); 6] = [
        (
            |db| db.execute_batch("pragma main.OPTIMIZE = 0x10002"),
            "runs PRAGMA optimize",
        ),
        (|db| db.execute_batch("ANALYZE"), "writes to"),
        (
            |db| db.execute_batch("PRAGMA user_version = 2"),
            "writes to",
        ),
        (
            |db| db.execute_batch("CREATE TABLE IF NOT EXISTS t (v)"),
            "writes to",
        ),
        (
            |db| db.execute_batch("CREATE TEMP VIEW v AS SELECT 1"),
            "temporary view v,",
        ),
        (
            |db| db.execute_batch("CREATE TABLE temp.t (v)"),
            "temporary table t,",
        ),
    ];

    for (setup, expected) in cases {
        let warning = warning_for(setup).expect(expected);
        assert!(warning.contains(expected), "{warning}");
    }
}

#[test]
fn a_setup_that_only_configures_its_connection_causes_no_warning() {
    let warning = warning_for(|db| {
        db.execute_batch(
            "PRAGMA journal_mode = WAL; PRAGMA cache_size = 99; PRAGMA temp_store = MEMORY;
             SELECT * FROM json_each('[]')",
        )
    });
    assert_eq!(warning, None);
}
