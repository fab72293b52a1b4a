//! The limits on the time, the disk space and the memory of a command.

use std::time::Duration;

use raft_actor::Consistency;
use raft_actor::sql::SqlError;
use test_cluster::Cluster;

use super::cluster::select;
use super::replica::{Command, Replica};
use super::rows;
use crate::limits::{ADDED_CPU_TIME, DISK_SCALE, TOO_COSTLY, TOO_COSTLY_BEFORE_VERSION_5};
use crate::{Application, Connection, Context, Db, Error, Options, SqlOnly};

const SCHEMA: &str = "
    CREATE TABLE users AS WITH n(id) AS (VALUES (1) UNION ALL SELECT id + 1 FROM n LIMIT 2000) SELECT id FROM n;
    CREATE TABLE docs AS SELECT id, printf('%.*c', 100000, 'x') AS body FROM users LIMIT 20;
    CREATE TABLE exports (value)";

/// Runs a statement whose CPU time counts as at least some seconds, and whose writes count several times.
struct Scaled<const CACHE_KIB: i32>;

impl<const CACHE_KIB: i32> Application for Scaled<CACHE_KIB> {
    type Command = (u64, u64, String);
    type Response = String;

    fn apply(
        db: &Connection,
        _: Context,
        (seconds, disk_scale, sql): &Self::Command,
    ) -> Result<String, Error> {
        ADDED_CPU_TIME.set(Duration::from_secs(*seconds));
        DISK_SCALE.set(*disk_scale);
        rows(db, sql)
    }

    fn setup(db: &Connection) -> rusqlite::Result<()> {
        db.pragma_update(None, "cache_size", -CACHE_KIB)
    }
}

type SmallCache = Scaled<100>;

async fn start<A: Application>(library_version: u32) -> (Cluster, Db<A>) {
    let cluster = Cluster::in_folders(1);
    let config = cluster.config(1).at_library_version(library_version);
    let options = Options::new().initial_schema(SCHEMA);
    (cluster, Db::start_with(config, options).await.unwrap())
}

/// Returns the reason if the statement is refused.
async fn refusal<const CACHE_KIB: i32>(
    db: &Db<Scaled<CACHE_KIB>>,
    seconds: u64,
    disk_scale: u64,
    sql: &str,
) -> Option<String> {
    match db.apply(&(seconds, disk_scale, sql.to_owned())).await {
        Ok(_) => None,
        Err(Error::Refused { reason, .. }) => Some(reason),
        Err(error) => panic!("{sql}: {error}"),
    }
}

#[tokio::test]
async fn the_speed_of_a_node_decides_only_as_a_last_resort() {
    let old = Some(TOO_COSTLY_BEFORE_VERSION_5);
    // The slowest measured statement needs 67 s for all its steps, so 335 s stand for a machine that is five times slower.
    for (version, expected) in [
        (4, [None, old, old, old]),
        (5, [None, None, None, Some(TOO_COSTLY)]),
    ] {
        let (_cluster, db) = start::<SmallCache>(version).await;
        for (seconds, expected) in [7, 18, 335, 601].into_iter().zip(expected) {
            let found = refusal(&db, seconds, 1, "UPDATE users SET id = id + 1").await;
            assert_eq!(
                found.as_deref(),
                expected,
                "{seconds} s at version {version}"
            );
        }
        db.raft().shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_page_counts_once_however_often_the_cache_writes_it() {
    // The index has about 1 MiB, and the limit is scaled to 4 MiB.
    let insert = "INSERT INTO exports SELECT randomblob(300) FROM users";
    for (version, expected) in [(4, Some(TOO_COSTLY_BEFORE_VERSION_5)), (5, None)] {
        let (_cluster, db) = start::<SmallCache>(version).await;
        assert_eq!(
            refusal(&db, 0, 1, "CREATE INDEX by_value ON exports (value)").await,
            None
        );
        assert_eq!(refusal(&db, 0, 256, insert).await.as_deref(), expected);
        db.raft().shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_command_cannot_fill_the_disk_even_with_few_steps() {
    let (_cluster, db) = start::<SmallCache>(5).await;
    for sql in [
        "INSERT INTO exports SELECT body FROM users, docs",
        "INSERT INTO exports SELECT body FROM users, docs LIMIT 50",
        "SELECT body FROM users, docs ORDER BY body, users.id LIMIT 1 OFFSET 1000000",
        "SELECT count(DISTINCT users.id || body) FROM users, docs",
    ] {
        assert_eq!(
            refusal(&db, 0, 256, sql).await.as_deref(),
            Some(TOO_COSTLY),
            "{sql}"
        );
    }

    let insert = "INSERT INTO exports SELECT body FROM docs";
    assert_eq!(refusal(&db, 0, 256, insert).await, None);
    assert_eq!(select(&db, "SELECT count(*) FROM exports").await, "20");
    db.raft().shutdown().await.unwrap();
}

/// Returns a list of `count` expressions, in which `#` is the number of each.
fn list(count: usize, expression: &str) -> String {
    let all: Vec<_> = (0..count)
        .map(|number| expression.replace('#', &number.to_string()))
        .collect();
    all.join(", ")
}

#[test]
fn a_statement_that_needs_too_much_memory_is_refused_and_its_batch_continues() {
    let mut replica = Replica::new();
    replica.apply(1, &[Command::Migrations(vec![SCHEMA.into()])]);

    let large = "(SELECT CAST(zeroblob(15000000) || 'x' AS TEXT) AS v LIMIT 1)";
    let aggregate = "SELECT jsonb_group_array(body) FROM users, docs";
    let commands = [
        Command::sql(&format!("INSERT INTO exports {aggregate}")),
        Command::Script(
            vec![
                format!("try:{aggregate}"),
                "INSERT INTO exports VALUES (0)".into(),
            ],
            true,
        ),
        Command::Migrations(vec![SCHEMA.into(), aggregate.into()]),
        Command::sql("SELECT jsonb_group_object(users.id, body) FROM users, docs"),
        Command::sql(&format!("SELECT max({}) FROM {large}", list(100, "v || #"))),
        // None of these values counts as large.
        Command::sql(&format!(
            "SELECT {}",
            list(
                7,
                &format!(
                    "(SELECT length(max({})) FROM docs WHERE id = 1)",
                    list(900, "min(body || #)")
                )
            )
        )),
    ];

    for (command, index) in commands.into_iter().zip((2..).step_by(3)) {
        let insert = Command::sql("INSERT INTO exports VALUES (1)");
        let answers = replica.apply(index, &[insert.clone(), command, insert]);
        assert!(answers[0].is_ok() && answers[2].is_ok());
        assert_eq!(answers[1], Err(TOO_COSTLY.to_owned()), "entry {index}");
    }
    assert_eq!(
        replica
            .query("SELECT count(*), sum(value) FROM exports")
            .unwrap(),
        "12|12"
    );

    let longest = "INSERT INTO exports SELECT jsonb_group_array(body) FROM (SELECT body FROM users, docs LIMIT 167)";
    replica.apply(20, &[Command::sql(longest)])[0]
        .as_ref()
        .unwrap();
}

/// With small pages, the hash table of the cache is a large allocation, which only a cold cache has to make.
#[test]
fn several_large_sorts_succeed_even_with_a_cold_cache() {
    let folder = tempfile::tempdir().unwrap();
    let rows = "WITH n(k) AS (VALUES (1) UNION ALL SELECT k + 1 FROM n LIMIT 24000) SELECT k, zeroblob(900) AS v FROM n";
    let setup = format!("PRAGMA page_size = 2048; CREATE TABLE s AS {rows}");
    Connection::open(folder.path().join("db"))
        .unwrap()
        .execute_batch(&setup)
        .unwrap();

    let report = ["SELECT k % 2, length(max(v)) FROM s GROUP BY 1"; 8].join(" UNION ALL ");
    Replica::open(folder).apply(1, &[Command::sql(&report)])[0]
        .as_ref()
        .unwrap();
}

/// Needs 360 MB for its values.
fn many_values() -> String {
    format!(
        "SELECT length(max({})) FROM (SELECT zeroblob(15000000) AS v LIMIT 1)",
        list(24, "v || #")
    )
}

#[tokio::test]
async fn the_limit_on_memory_begins_with_version_5_and_grows_with_the_cache() {
    for (version, expected) in [(4, None), (5, Some(TOO_COSTLY))] {
        let (_cluster, db) = start::<SmallCache>(version).await;
        assert_eq!(
            refusal(&db, 0, 1, &many_values()).await.as_deref(),
            expected
        );
        db.raft().shutdown().await.unwrap();
    }

    let (_cluster, db) = start::<Scaled<500_000>>(5).await;
    assert_eq!(refusal(&db, 0, 1, &many_values()).await, None);
    db.raft().shutdown().await.unwrap();
}

#[tokio::test]
async fn the_limit_on_memory_applies_to_an_operator_but_not_to_the_reads_of_the_program() {
    let (_cluster, db) = start::<SqlOnly>(5).await;
    let query = db.raft().sql_hook().unwrap().query;
    let error = query(
        db.raft().clone(),
        many_values(),
        Consistency::Linearizable,
        |_, _| {},
    )
    .await
    .err();
    assert!(
        matches!(&error, Some(SqlError::Rejected(why)) if why.contains("too much memory")),
        "{error:?}"
    );

    db.read(|db| rows(db, &many_values())).await.unwrap();
    db.raft().shutdown().await.unwrap();
}
