//! The API, with real nodes.

use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use raft_actor::testing::{Rng, check};
use raft_actor::{Config, OnDisk, Position, ProposeError, SnapshotPolicy};
use rusqlite::{ffi, functions::FunctionFlags};
use test_cluster::Cluster;
use test_support::asynchronous::{in_time, wait_until};

use super::rows;
use crate::{
    Application, Connection, Context, Db, Error, Migration, Options, SqlOnly, Sqlite, Statement,
};

const USERS: &str = "CREATE TABLE users (
    id INTEGER PRIMARY KEY, name TEXT UNIQUE, token DEFAULT (hex(randomblob(8))), since DEFAULT (unixepoch()))";

pub(super) async fn start<A: Application>(size: u64) -> (Cluster, Vec<Db<A>>) {
    let policy = SnapshotPolicy {
        every_entries: 20,
        every_bytes: 0,
        margin_entries: 0,
    };
    let configure = move |config: Config| config.snapshots(policy).keep_log(Duration::ZERO);
    let cluster = Cluster::in_folders(size)
        .configure(configure)
        .run_with(|| Db::<A>::with(Options::new()))
        .await;
    let nodes = (1..=size).map(|id| Db::new(cluster.raft(id))).collect();
    (cluster, nodes)
}

pub(super) async fn start_with_users(size: u64) -> (Cluster, Vec<Db>) {
    let (cluster, nodes) = start::<SqlOnly>(size).await;
    let migrations = [Migration::new("users", USERS)];
    let counts = join_all(nodes.iter().map(|db| db.migrate(&migrations))).await;
    assert_eq!(counts.into_iter().map(Result::unwrap).sum::<usize>(), 1);
    (cluster, nodes)
}

pub(super) async fn select<A: Application>(db: &Db<A>, sql: &'static str) -> String {
    db.read(move |db| rows(db, sql)).await.unwrap()
}

#[tokio::test]
async fn every_node_writes_reads_and_explains_refusals() {
    let (_cluster, nodes) = start_with_users(3).await;
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();

    for (id, db) in (1..).zip(&nodes) {
        let db = db.clone();
        let name = format!("user {id}");
        // The futures are `Send`.
        let task = tokio::spawn(async move {
            let done = db
                .execute(
                    "INSERT INTO users (name) VALUES (?1) RETURNING name, since",
                    [&name],
                )
                .await
                .unwrap();
            assert_eq!(
                (done.changes, done.last_insert_rowid, done.row_count()),
                (1, id, 1)
            );
            assert_eq!(done.get::<String>(0, 0).unwrap(), name);
            assert!(done.get::<i64>(0, 1).unwrap().cast_unsigned().abs_diff(now) < 600);

            let ids = db.query("SELECT id FROM users WHERE name = ?1", (&name,), |row| {
                row.get::<_, i64>(0)
            });
            assert_eq!(ids.await.unwrap(), [id]);

            db.execute(
                "INSERT INTO users (id, name) VALUES (?1, ?2)",
                (None::<i64>, name),
            )
            .await
            .unwrap_err()
        });

        let error = task.await.unwrap();
        assert_eq!(
            error.to_string(),
            "refused: UNIQUE constraint failed: users.name"
        );
        assert_eq!(error.sqlite_code(), Some(ffi::SQLITE_CONSTRAINT_UNIQUE));
        assert!(error.is_certainly_not_applied());
    }

    let rename = |id: i64| {
        Statement::new("UPDATE users SET name = name || '!' WHERE id = ?1", [id]).expect_changes(1)
    };
    let error = nodes[0]
        .transaction([rename(1), rename(9)])
        .await
        .unwrap_err();
    assert_eq!(
        error.to_string(),
        "refused: statement 2 changed 0 rows instead of 1"
    );

    let done = nodes[1]
        .transaction([rename(2), Statement::new("SELECT 1", [])])
        .await
        .unwrap();
    assert_eq!((done[0].changes, done[1].changes), (1, 0));

    assert_eq!(
        select(&nodes[2], "SELECT name FROM users ORDER BY id").await,
        "user 1, user 2!, user 3"
    );
    let all = join_all(nodes.iter().map(|db| select(db, "SELECT * FROM users"))).await;
    assert!(all.iter().all(|rows| *rows == all[0]), "{all:?}");
}

#[tokio::test]
async fn writes_take_effect_once_across_a_failover_and_reach_the_old_leader() {
    let (mut cluster, nodes) = start_with_users(3).await;
    let leader = cluster.leader().await;
    let db = nodes[leader as usize % 3].clone();
    let insert = || join_all((0..100).map(|_| db.execute("INSERT INTO users DEFAULT VALUES", [])));
    let (first, ()) = tokio::join!(insert(), cluster.kill(leader));
    let results: Vec<_> = first.into_iter().chain(insert().await).collect();
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    cluster.restart(leader).await;
    let returned = Db::<SqlOnly>::new(cluster.raft(leader));
    assert_eq!(select(&returned, "SELECT count(*) FROM users").await, "200");
    assert_eq!(
        select(&returned, "SELECT * FROM users").await,
        select(&db, "SELECT * FROM users").await
    );
}

#[tokio::test]
async fn reads_do_not_delay_writes_and_a_dropped_read_frees_its_place() {
    let (_cluster, nodes) = start_with_users(1).await;
    let db = &nodes[0];
    let (started, mut running) = tokio::sync::mpsc::channel(20);
    let endless = (0..20).map(|_| {
        let started = started.clone();
        db.read(move |db| {
            let _ = started.try_send(());
            rows(db, "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i FROM n) SELECT count(*) FROM n")
        })
    });
    let write = async {
        for _ in 0..crate::pool::MAX_READS {
            in_time(running.recv()).await.unwrap();
        }
        db.execute("INSERT INTO users DEFAULT VALUES", [])
            .await
            .unwrap();
        assert!(running.is_empty());
    };
    tokio::select! {
        ended = join_all(endless) => panic!("{ended:?}"),
        () = write => {}
    }
    assert_eq!(select(&db.stale(), "SELECT count(*) FROM users").await, "1");
}

#[tokio::test]
async fn the_writer_waits_for_an_outside_lock() {
    const INSERT: &str = "INSERT INTO users DEFAULT VALUES";
    let (cluster, nodes) = start_with_users(3).await;
    let leader = cluster.leader().await as usize;
    let locked = &nodes[leader - 1];
    let other = &nodes[leader % 3];
    let outside = Connection::open(locked.file().await.unwrap()).unwrap();
    let has_warning = async || {
        let report = locked.raft().local_report().await.unwrap();
        let warnings = report.resources.unwrap_or_default().warnings;
        matches!(
            warnings[..],
            [raft_actor::monitoring::HealthWarning::DatabaseLocked { .. }]
        )
    };

    outside.execute_batch("BEGIN IMMEDIATE").unwrap();
    other.execute(INSERT, []).await.unwrap();
    let mut count = std::pin::pin!(select(locked, "SELECT count(*) FROM users"));
    // This is longer than rusqlite's default timeout for locks.
    tokio::time::timeout(Duration::from_secs(6), &mut count)
        .await
        .unwrap_err();
    wait_until("the warning", has_warning).await;
    let warnings = locked.raft().health().await.unwrap().warnings;
    assert!(
        warnings[0]
            .to_string()
            .contains("end that program's transaction")
    );
    other.execute(INSERT, []).await.unwrap();
    assert_eq!(select(other, "SELECT count(*) FROM users").await, "2");
    assert_eq!(other.raft().health().await.unwrap().warnings, []);

    outside.execute_batch("ROLLBACK").unwrap();
    assert_ne!(count.await, "0");
    wait_until("the end of the warning", async || !has_warning().await).await;
    assert_eq!(select(locked, "SELECT count(*) FROM users").await, "2");

    outside.execute_batch("BEGIN IMMEDIATE").unwrap();
    other.execute(INSERT, []).await.unwrap();
    wait_until("the warning", has_warning).await;
    let stopped = locked.raft().shutdown().await;
    assert!(
        matches!(stopped, Err(raft_actor::NodeFailure::StateMachineBusy(_))),
        "{stopped:?}"
    );
}

#[tokio::test]
async fn a_backup_is_an_ordinary_file_and_starts_a_new_cluster() {
    let (_cluster, nodes) = start_with_users(1).await;
    nodes[0]
        .execute("INSERT INTO users (name) VALUES ('ann')", [])
        .await
        .unwrap();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("backup.db");
    nodes[0].backup(&file).await.unwrap();
    assert!(matches!(
        nodes[0].backup(&file).await,
        Err(Error::File { .. })
    ));
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 1);
    let copy = Connection::open(&file).unwrap();
    assert_eq!(
        rows(
            &copy,
            "SELECT name, journal_mode FROM users, pragma_journal_mode"
        )
        .unwrap(),
        "ann|delete"
    );

    let cluster = Cluster::in_folders(1);
    let config = cluster.config_without_id(1);
    let db = Db::start(config.lead().first_state(&file)).await.unwrap();
    assert_eq!(
        db.migrate(&[Migration::new("users", USERS)]).await.unwrap(),
        0
    );
    assert_eq!(select(&db, "SELECT name FROM users").await, "ann");
}

#[tokio::test]
async fn raw_bytes_cannot_contain_sql() {
    let (_cluster, nodes) = start_with_users(1).await;
    let mut updates = nodes[0].raft().updates(Position::Now).await.unwrap();
    nodes[0]
        .execute("INSERT INTO users DEFAULT VALUES", [])
        .await
        .unwrap();
    let (_, bytes) = in_time(updates.recv_applied()).await.unwrap();
    let single = nodes[0].raft().propose(bytes.clone()).await;
    for result in nodes[0]
        .raft()
        .propose_batch([bytes])
        .await
        .into_iter()
        .chain([single])
    {
        assert!(
            matches!(result, Err(ProposeError::Refused { .. })),
            "{result:?}"
        );
    }
    assert_eq!(select(&nodes[0], "SELECT count(*) FROM users").await, "1");
}

/// Holds a seat for some milliseconds. The timer fails while a row in `blocked` exists.
struct Holds<const VERSION: u32, const FIRST: u32>;

const HOLDS: &str = "CREATE TABLE holds (seat UNIQUE, until, version, since DEFAULT (unixepoch()), token DEFAULT (random()));
                     CREATE TABLE blocked (x)";

impl<const VERSION: u32, const FIRST: u32> Application for Holds<VERSION, FIRST> {
    type Command = (u8, u32);
    type Response = i64;

    fn apply(db: &Connection, at: Context, &(seat, ms): &(u8, u32)) -> Result<i64, Error> {
        let sql = "INSERT INTO holds (seat, until, version) VALUES (?1, ?2 + ?3, ?4) RETURNING double(seat)";
        Ok(db.query_row(
            sql,
            (seat, at.log_time_ms.cast_signed(), ms, at.version),
            |row| row.get(0),
        )?)
    }

    fn next_deadline(db: &Connection) -> Result<Option<u64>, Error> {
        let until: Option<i64> =
            db.query_row("SELECT min(until) FROM holds", [], |row| row.get(0))?;
        Ok(until.map(i64::cast_unsigned))
    }

    fn on_deadline(db: &Connection, at: Context) -> Result<(), Error> {
        db.execute(
            "DELETE FROM holds WHERE until <= ?1",
            [at.log_time_ms.cast_signed()],
        )?;
        match rows(db, "SELECT count(*) FROM blocked")?.as_str() {
            "0" => Ok(()),
            _ => Err(Error::refuse("blocked")),
        }
    }

    fn supported_version() -> u32 {
        VERSION
    }

    fn first_version() -> u32 {
        FIRST
    }

    fn setup(db: &Connection) -> rusqlite::Result<()> {
        db.create_scalar_function("double", 1, FunctionFlags::SQLITE_DETERMINISTIC, |call| {
            Ok(2 * call.get::<i64>(0)?)
        })
    }
}

#[tokio::test]
async fn typed_commands_have_timers_versions_functions_and_updates() {
    type App = Holds<3, 0>;
    let (mut cluster, nodes) = start::<App>(1).await;
    let db = &nodes[0];
    let mut updates = db
        .raft()
        .of::<OnDisk<Sqlite<App>>>()
        .updates(Position::Start)
        .await
        .unwrap();
    assert!(
        db.apply(&(1, 0))
            .await
            .unwrap_err()
            .to_string()
            .contains("no such table: holds")
    );
    db.migrate(&[Migration::new("holds", HOLDS)]).await.unwrap();
    db.execute("INSERT INTO blocked VALUES (1)", [])
        .await
        .unwrap();
    assert_eq!(db.apply(&(4, 10)).await.unwrap(), 8);
    assert_eq!(in_time(updates.recv_applied()).await.unwrap().1, (4, 10));
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert!(
        db.apply(&(4, 10))
            .await
            .unwrap_err()
            .to_string()
            .contains("holds.seat")
    );
    db.execute("DELETE FROM blocked", []).await.unwrap();
    wait_until("the timer", async || {
        select(db, "SELECT * FROM holds").await.is_empty()
    })
    .await;

    cluster.kill(1).await;
    cluster.restart(1).await;
    let db = Db::<App>::new(cluster.raft(1));
    // Without a stamp, as over HTTP.
    db.raft()
        .apply::<OnDisk<Sqlite<App>>>(&(5, u32::MAX))
        .await
        .unwrap();
    let sql = "SELECT double(seat), version, abs(since - unixepoch()) < 600 FROM holds";
    assert_eq!(select(&db, sql).await, "10|3|1");
}

#[tokio::test]
async fn plain_sql_waits_for_the_first_version_of_the_crate() {
    let cluster = Cluster::in_folders(1);
    let config = cluster.config(1).automatic_upgrade(false);
    let db = Db::<Holds<1, 1>>::start_with(config, Options::new().initial_schema(HOLDS))
        .await
        .unwrap();
    assert_eq!(db.apply(&(1, u32::MAX)).await.unwrap(), 2);
    let error = db.execute("DELETE FROM holds", []).await.unwrap_err();
    assert!(
        error.to_string().contains("upgrade all nodes first"),
        "{error}"
    );
    db.raft().allow_upgrade().await.unwrap();
    wait_until("the switch", async || {
        db.execute("DELETE FROM holds", []).await.is_ok()
    })
    .await;
}

fn check_application(seeds: u64) {
    // The check draws its first seed from this generator.
    fastrand::seed(1);
    let command = |rng: &mut Rng| (rng.u8(..4), rng.u32(..5000));
    let view = |machine: &OnDisk<Sqlite<Holds<0, 0>>>| {
        machine
            .reader()
            .read(|db| rows(db, "SELECT * FROM holds"))
            .unwrap()
    };
    check(
        || Db::with(Options::new().initial_schema(HOLDS)),
        command,
        view,
    )
    .seeds(seeds)
    .run();
}

#[test]
fn an_application_passes_the_check() {
    check_application(1);
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn an_application_passes_the_check() {
        check_application(5);
    }
}
