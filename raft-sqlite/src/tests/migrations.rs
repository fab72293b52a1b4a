//! Migrations as other tools write and record them.

use raft_actor::messages::ShortenLog;
use raft_actor::{Position, Update};
use test_cluster::Cluster;
use test_support::asynchronous::in_time;

use super::cluster::{select, start};
use crate::command::Sql;
use crate::{Connection, Db, Error, Migration, SqlOnly, schema_check};

const PRICES: (&str, &str) = (
    "1_prices.sql",
    "CREATE TABLE IF NOT EXISTS prices (n); INSERT INTO prices VALUES (5)",
);
const CENTS: (&str, &str) = ("2_cents.sql", "UPDATE prices SET n = n * 100");
const NOTES: (&str, &str) = ("3_notes.sql", "CREATE TABLE notes (x)");
const TABLES: &str =
    "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB 'raft_*' ORDER BY name";

fn list(files: &[(&str, &str)]) -> Vec<Migration> {
    Migration::from_files(files.iter().copied()).unwrap()
}

fn names(paths: &[&str]) -> Result<Vec<String>, Error> {
    let migrations = Migration::from_files(paths.iter().map(|path| (path, "SELECT 1")))?;
    Ok(migrations.into_iter().map(|it| it.name).collect())
}

async fn single() -> (Cluster, Db) {
    let (cluster, mut nodes) = start::<SqlOnly>(1).await;
    (cluster, nodes.remove(0))
}

/// The caller must shut the node down, because RocksDB can abort a process that exits while a database is open.
async fn adopt(sql: &str) -> (Cluster, Db) {
    let folder = tempfile::tempdir().unwrap();
    let cluster = Cluster::in_folders(1);
    let file = folder.path().join("app.db");
    Connection::open(&file).unwrap().execute_batch(sql).unwrap();
    let config = cluster.config_without_id(1).lead().first_state(&file);
    let db = Db::start(config).await.unwrap();
    (cluster, db)
}

async fn assert_refused(db: &Db, migrations: &[Migration], expected: &str) {
    let before = select(db, TABLES).await;
    let error = db.migrate(migrations).await.unwrap_err();
    assert!(
        matches!(error, Error::Refused { .. }) && error.to_string().contains(expected),
        "{error}"
    );
    assert_eq!(select(db, TABLES).await, before);
}

#[test]
fn each_layout_has_the_order_of_its_tool() {
    let diesel = [
        "2024-03-13_170000_c/up.sql",
        "2018-01-14-171611_a/up.sql",
        "20240313000000_d/up.sql",
        "20190101_b/up.sql",
    ];
    assert_eq!(
        names(&diesel).unwrap(),
        [
            "2018-01-14-171611_a",
            "20190101_b",
            "2024-03-13_170000_c",
            "20240313000000_d"
        ]
    );

    let sqlx = ["20180114171611_b.sql", "20240313_a.sql"];
    assert_eq!(
        names(&sqlx).unwrap(),
        ["20240313_a.sql", "20180114171611_b.sql"]
    );

    let refinery = [
        "V10__d.sql",
        "old/V1__a.sql",
        "U2__b.sql",
        "V3__c.rs",
        "mod.rs",
        "old/README.md",
    ];
    assert_eq!(
        names(&refinery).unwrap(),
        ["V1__a.sql", "U2__b.sql", "V3__c.rs", "V10__d.sql"]
    );

    let goose = [
        "00002_b.go",
        "00002_b_test.go",
        "main.go",
        "00001_a.sql",
        ".git/1_x.sql",
    ];
    assert_eq!(names(&goose).unwrap(), ["00001_a.sql", "00002_b.go"]);

    let error = names(&["1_a.sql", "postgres/1_a.sql"])
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("postgres") && error.contains("a subfolder must have"),
        "{error}"
    );
}

#[test]
fn an_embedded_folder_equals_the_folder_on_disk() {
    let embedded = crate::embed_migrations!("$CARGO_MANIFEST_DIR/src/tests/embedded").unwrap();
    assert_eq!(
        embedded,
        Migration::from_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/embedded")).unwrap()
    );
    assert_eq!(
        Vec::from_iter(embedded.iter().map(|it| &it.name)),
        ["2018-01-14-171611_a", "2024-03-13_170000_b"]
    );
}

#[tokio::test]
async fn down_sections_and_local_statements_do_not_run() {
    let (_cluster, db) = single().await;
    let migrations = list(&[
        ("1_goose.sql", "\u{feff}-- +goose Up\r\n-- +goose StatementBegin\r\nCREATE TABLE a (x)\r\n-- +goose StatementEnd\r\n--+goose down\r\nDROP TABLE a;"),
        ("2_dbmate.sql", "-- migrate:up transaction:false\nCREATE TABLE b (x)\n-- migrate:down\nDROP TABLE a;\n-- migrate:up\nCREATE TABLE c (x);"),
        ("3_reversed.sql", "-- +migrate Down\nDROP TABLE a;\n-- +migrate Up notransaction\nCREATE TABLE d (x);"),
        (
            "4_tuning.sql",
            "PRAGMA auto_vacuum = 2; PRAGMA encoding = 'UTF-8'; INSERT INTO a VALUES ('; VACUUM; ');
             CREATE TRIGGER t AFTER INSERT ON b BEGIN SELECT 1; END; /* ; */ pragma main.Optimize; ANALYZE a; VACUUM",
        ),
    ]);
    assert_eq!(db.migrate(&migrations).await.unwrap(), 4);
    assert_eq!(select(&db, TABLES).await, "a, b, c, d");
    assert_eq!(select(&db, "SELECT x FROM a").await, "; VACUUM; ");
    assert_eq!(db.migrate(&migrations).await.unwrap(), 0);
}

/// Otherwise a command would act differently on a node that has restarted since the migration.
#[tokio::test]
async fn legacy_alter_table_ends_with_its_migration() {
    let (_cluster, db) = single().await;
    let sql =
        "PRAGMA legacy_alter_table = ON; CREATE TABLE a (x); CREATE VIEW v AS SELECT x FROM a";
    db.migrate(&list(&[("1_a.sql", sql)])).await.unwrap();
    db.execute("ALTER TABLE a RENAME TO b", []).await.unwrap();
    db.execute("INSERT INTO b VALUES (7)", []).await.unwrap();
    assert_eq!(select(&db, "SELECT x FROM v").await, "7");
}

#[tokio::test]
async fn a_list_that_cannot_work_does_not_run_in_part() {
    let (_cluster, db) = single().await;
    let large = format!("SELECT '{}'", "x".repeat(1 << 20));
    for (file, expected) in [
        (
            (
                "2_b.sql",
                "-- +goose Up\n-- +goose ENVSUB ON\nSELECT '${A}'",
            ),
            "ENVSUB",
        ),
        (
            ("2_b.go", "package migrations"),
            "2_b.go cannot run, because it is a program",
        ),
        (("V2__b.rs", "pub fn migration() {}"), "it is a program"),
        (
            ("2_b.sql", "PRAGMA recursive_triggers = ON"),
            "PRAGMA recursive_triggers",
        ),
        (("2_b.sql", "VACUUM INTO 'copy.db'"), "2_b.sql"),
        (("2_b.sql", &large), "max_command_bytes"),
    ] {
        assert_refused(&db, &list(&[PRICES, file, NOTES]), expected).await;
    }
}

#[tokio::test]
async fn a_migration_of_a_merged_branch_runs_after_the_applied_ones() {
    let (_cluster, db) = single().await;
    assert_eq!(db.migrate(&list(&[PRICES, NOTES])).await.unwrap(), 2);
    assert_eq!(db.migrate(&list(&[PRICES, CENTS, NOTES])).await.unwrap(), 1);

    for unchanged in [
        &[PRICES, CENTS, NOTES][..],
        &[PRICES, NOTES],
        &[("9_renamed.sql", CENTS.1)],
    ] {
        assert_eq!(db.migrate(&list(unchanged)).await.unwrap(), 0);
    }

    assert_refused(
        &db,
        &list(&[PRICES, (CENTS.0, "SELECT 1"), NOTES]),
        "2_cents.sql differs",
    )
    .await;
    assert_refused(
        &db,
        &list(&[PRICES, NOTES, ("4_new.sql", "SELECT 1")]),
        "lacks the applied migration 2_cents.sql",
    )
    .await;
    assert_eq!(select(&db, "SELECT n FROM prices").await, "500");

    // The same text under a new name is a new migration.
    assert_eq!(
        db.migrate(&list(&[PRICES, ("0_again.sql", CENTS.1), CENTS, NOTES]))
            .await
            .unwrap(),
        1
    );
    assert_eq!(select(&db, "SELECT n FROM prices").await, "50000");
}

#[tokio::test]
async fn the_records_of_other_tools_are_honoured() {
    let diesel = [
        ("2018-01-14-171611_a/up.sql", PRICES.1),
        ("2024-03-13_170000_b/up.sql", CENTS.1),
        ("2025-01-01-000000_c/up.sql", NOTES.1),
    ];
    let refinery = [
        ("V1__a.sql", PRICES.1),
        ("V2__b.rs", "code"),
        ("V3__c.sql", NOTES.1),
    ];
    let numbered = [PRICES, CENTS, NOTES];

    for (table, records, files) in [
        (
            "_sqlx_migrations (version, success)",
            "(1, 1), (2, 1)",
            &numbered[..],
        ),
        (
            "_sqlx_migrations (version, success)",
            "(1, 1), (2, 1)",
            &[CENTS, NOTES],
        ),
        (
            "__diesel_schema_migrations (version)",
            "('20180114171611'), ('20240313')",
            &diesel,
        ),
        ("refinery_schema_history (version)", "(1), (2)", &refinery),
        (
            "goose_db_version (id, version_id, is_applied)",
            "(1, 0, 1), (2, 1, 1), (3, 2, 1), (4, 3, 1), (5, 3, 0)",
            &numbered,
        ),
        ("schema_migrations (version)", "('001'), ('002')", &numbered),
        ("schema_migrations (version, dirty)", "(2, 0)", &numbered),
        (
            "gorp_migrations (id)",
            "('1_prices.sql'), ('2_cents.sql')",
            &numbered,
        ),
    ] {
        let sql = format!(
            "{}; {}; CREATE TABLE {table}; INSERT INTO {table} VALUES {records}",
            PRICES.1, CENTS.1
        );
        let (_cluster, db) = adopt(&sql).await;

        for expected in [1, 0] {
            assert_eq!(db.migrate(&list(files)).await.unwrap(), expected, "{table}");
        }
        assert_eq!(
            select(&db, "SELECT n, (SELECT count(*) FROM notes) FROM prices").await,
            "500|0",
            "{table}"
        );
        db.raft().shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn records_that_do_not_match_the_list_are_refused() {
    let sql = "CREATE TABLE _sqlx_migrations (version, success); INSERT INTO _sqlx_migrations VALUES (1, 1), (2, 1), (3, 0)";
    let (_cluster, db) = adopt(sql).await;

    let unnumbered = [Migration::new("prices", PRICES.1)];
    assert_refused(
        &db,
        &unnumbered,
        "no name in the list begins with that number",
    )
    .await;
    assert_refused(
        &db,
        &list(&[("20260101_prices.sql", PRICES.1)]),
        "original names",
    )
    .await;
    assert_refused(
        &db,
        &list(&[PRICES, CENTS, NOTES]),
        "migration 3 has failed",
    )
    .await;
    assert_refused(
        &db,
        &list(&[("1_squashed.sql", "SELECT 1")]),
        "the database has migration 2",
    )
    .await;

    db.execute("DROP TABLE _sqlx_migrations", []).await.unwrap();
    assert_eq!(db.migrate(&unnumbered).await.unwrap(), 1);
    db.raft().shutdown().await.unwrap();
}

/// A stored log can have whole files in another order, and can ignore the records of other tools and files with code.
#[tokio::test]
async fn a_cluster_with_the_mistakes_of_an_earlier_release_starts_unchanged() {
    let sql = "CREATE TABLE prices (n); CREATE TABLE _sqlx_migrations (version, success); INSERT INTO _sqlx_migrations VALUES (1, 1)";
    let (_cluster, db) = adopt(sql).await;

    let goose = (
        "3_goose.sql",
        "-- +goose Up\nCREATE TABLE a (x);\n-- +goose Down\nDROP TABLE a;",
    );
    let files = [
        PRICES,
        ("2_code.go", "code"),
        goose,
        ("2018-01-14-171611_a/up.sql", CENTS.1),
        ("2024-03-13_170000_b/up.sql", "UPDATE prices SET n = n + 1"),
    ];
    let migrations = list(&files);

    let earlier = [0, 2, 4, 3].map(|position| migrations[position].proposed(false));
    let timeout = db.raft().propose_timeout();
    assert_eq!(
        db.propose::<usize>(Sql::Migrations(earlier.into()), timeout)
            .await
            .unwrap(),
        4
    );

    assert_eq!(db.migrate(&migrations).await.unwrap(), 0);
    let with = |file| [migrations.clone(), list(&[file])].concat();
    assert_eq!(db.migrate(&with(("9_last.go", "code"))).await.unwrap(), 0);
    assert_refused(&db, &with(("1_own_numbers.sql", NOTES.1)), "has its number").await;

    assert_eq!(
        db.migrate(&[migrations, list(&[("4_notes.sql", NOTES.1)])].concat())
            .await
            .unwrap(),
        1
    );
    assert_eq!(select(&db, TABLES).await, "_sqlx_migrations, notes, prices");
    assert_eq!(select(&db, "SELECT n FROM prices").await, "600");
    db.raft().shutdown().await.unwrap();
}

#[test]
fn the_check_of_an_adopted_schema_names_what_will_not_work() {
    let findings = |sql: &str| {
        let file = tempfile::NamedTempFile::new().unwrap();
        let db = Connection::open(file.path()).unwrap();
        db.execute_batch(&format!(
            "PRAGMA foreign_keys = OFF; CREATE TABLE p (id INTEGER PRIMARY KEY, name); {sql}"
        ))
        .unwrap();
        schema_check::check(
            file.path(),
            |db| crate::math::install(db, crate::math::EXACT),
            true,
        )
        .unwrap()
    };

    for (sql, expected) in [
        (
            "CREATE TABLE t (at DEFAULT (datetime('now', 'LocalTime')))",
            "table t will be refused, because 'LocalTime'",
        ),
        (
            "CREATE TRIGGER t AFTER INSERT ON p BEGIN SELECT time('now', 'utc'); END",
            "trigger t will be refused",
        ),
        (
            "CREATE TABLE t (v DEFAULT (sqlite_version()))",
            "sqlite_version() can differ",
        ),
        ("CREATE TABLE t (p REFERENCES p (rowid))", "and not `rowid`"),
        (
            "CREATE TABLE t (p REFERENCES p (name))",
            "foreign key mismatch",
        ),
        (
            "CREATE TABLE t (p REFERENCES gone (id))",
            "no such table: main.gone",
        ),
        (
            "CREATE TABLE t (n DEFAULT (pow(2, 3)))",
            "only a read may call it",
        ),
        ("CREATE TABLE t (id DEFAULT (uuid()))", "Application::setup"),
        (
            "CREATE TABLE t (p REFERENCES p ON DELETE CASCADE)",
            "child rows: p.",
        ),
        (
            "CREATE TABLE t (p REFERENCES p); INSERT INTO t VALUES (1), (2)",
            "2 rows violate",
        ),
    ] {
        let found = findings(sql);
        assert!(
            found.iter().any(|it| it.contains(expected)),
            "{sql}: {found:?}"
        );
    }

    let harmless = "CREATE TABLE t (id INTEGER PRIMARY KEY AUTOINCREMENT, p REFERENCES p, zone DEFAULT 'UTC' CHECK (zone IN ('a', 'UTC')),
            at DEFAULT (datetime('now')), n DEFAULT (floor(1.5)), twice AS (2 * n));
        CREATE VIEW v AS SELECT datetime(at, 'localtime') FROM t; CREATE VIRTUAL TABLE f USING fts5 (x);
        CREATE TRIGGER i AFTER INSERT ON t BEGIN INSERT INTO f VALUES (new.zone); END; ANALYZE";
    assert_eq!(findings(harmless), [""; 0]);
}

#[tokio::test]
async fn a_migration_can_contain_the_statistics_of_a_dump() {
    let (_cluster, db) = single().await;
    let dump = "CREATE TABLE t (v); ANALYZE sqlite_schema; INSERT INTO sqlite_stat1 VALUES ('t', NULL, '7')";
    db.migrate(&[Migration::new("dump", dump)]).await.unwrap();
    assert_eq!(select(&db, "SELECT stat FROM sqlite_stat1").await, "7");
}

#[tokio::test]
async fn a_migration_that_a_comment_would_hide_is_refused() {
    let (_cluster, db) = single().await;
    assert_refused(
        &db,
        &[Migration::new("old", "-- a table\rCREATE TABLE t (v)\r")],
        "line endings",
    )
    .await;
}

#[tokio::test]
async fn a_shortened_log_keeps_the_checks_that_follow_the_last_migration() {
    let (_cluster, db) = single().await;
    let raft = db.raft();
    let mut updates = raft.updates(Position::Start).await.unwrap();
    for new_count in [1, 0, 0] {
        assert_eq!(db.migrate(&list(&[NOTES])).await.unwrap(), new_count);
    }

    // Each call begins with a check.
    let mut indexes = Vec::new();
    while indexes.len() < 4 {
        if let Update::Command { at, .. } = in_time(updates.recv()).await.unwrap() {
            indexes.push(at.index);
        }
    }
    let migration = indexes[1];
    let last_check = indexes[3];

    let request = ShortenLog::through(last_check);
    raft.shorten_log(request).await.unwrap();
    assert_eq!(raft.status().await.unwrap().log_start, migration);
}

mod slow {
    use super::*;

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_long_list_is_applied_once_by_concurrent_nodes() {
        let (_cluster, nodes) = start::<SqlOnly>(3).await;
        let insert = |n| {
            Migration::new(
                format!("{n}_insert"),
                format!("INSERT INTO prices VALUES ({n}) -- {}", "x".repeat(400_000)),
            )
        };
        let migrations: Vec<_> = list(&[PRICES])
            .into_iter()
            .chain((6..11).map(insert))
            .collect();
        let counts =
            futures_util::future::join_all(nodes.iter().map(|db| db.migrate(&migrations))).await;
        assert_eq!(counts.into_iter().map(Result::unwrap).sum::<usize>(), 6);
        assert_eq!(
            select(&nodes[0], "SELECT n FROM prices").await,
            "5, 6, 7, 8, 9, 10"
        );
    }
}
