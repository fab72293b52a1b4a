//! The time of day in SQL, and timers that fail.

use std::time::{Duration, Instant, SystemTime};

use futures_util::future::join_all;
use raft_actor::monitoring::HealthWarning;
use raft_actor::testing::{Rule, check};
use raft_actor::{
    Config, DiskStateMachine as _, EntryContext, LogIndex, OnDisk, Position, Record, Term, Update,
};
use serde::{Deserialize, Serialize};
use test_cluster::Cluster;
use test_support::TIMEOUT;
use test_support::asynchronous::wait_until;

use super::cluster::{select, start};
use super::replica::{Machine, Replica};
use super::{Script, rows};
use crate::{Application, Connection, Context, Db, Error, Migration, Options, SqlOnly, Sqlite};

const EVENTS: &str =
    "CREATE TABLE events (id INTEGER PRIMARY KEY, at DEFAULT (unixepoch('subsec')))";

#[tokio::test]
async fn a_command_without_a_stamp_has_the_right_time_in_a_new_cluster_and_after_an_outage() {
    let cluster = Cluster::in_folders(1);
    let now = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    for outage_ms in [0, 1500] {
        tokio::time::sleep(Duration::from_millis(outage_ms)).await;
        let options = Options::new().initial_schema(EVENTS);
        let config = cluster.config(1);
        let db = Db::<Script>::start_with(config, options).await.unwrap();
        let before = now();
        let insert = vec!["INSERT INTO events DEFAULT VALUES".to_owned()];
        db.raft()
            .apply::<OnDisk<Sqlite<Script>>>(&insert)
            .await
            .unwrap();
        let at: f64 = select(&db, "SELECT at FROM events ORDER BY id DESC LIMIT 1")
            .await
            .parse()
            .unwrap();
        assert!(
            (before - 1.0..now() + 1.0).contains(&at),
            "{at} instead of {before}"
        );
        db.raft().shutdown().await.unwrap();
    }
}

#[tokio::test]
async fn a_log_from_before_version_3_replays_with_its_dates_in_1970() {
    let folder = tempfile::tempdir().unwrap();
    let config = Config::at("memory/old-dates:1")
        .cluster(["memory/old-dates:1"])
        .data_dir(folder.path())
        .propose_timeout(TIMEOUT);
    let start = async |is_automatic| {
        let options = Options::new().initial_schema(EVENTS);
        Db::<Script>::start_with(
            config
                .clone()
                .at_library_version(2)
                .automatic_upgrade(is_automatic),
            options,
        )
        .await
        .unwrap()
    };
    let insert = vec!["INSERT INTO events DEFAULT VALUES".to_owned()];
    let db = start(false).await;
    db.raft()
        .apply::<OnDisk<Sqlite<Script>>>(&insert)
        .await
        .unwrap();
    db.raft().allow_upgrade().await.unwrap();
    wait_until("the switch", async || {
        db.raft().versions().await.unwrap().library >= 3
    })
    .await;
    db.raft()
        .apply::<OnDisk<Sqlite<Script>>>(&insert)
        .await
        .unwrap();
    assert_eq!(
        select(&db, "SELECT date(at, 'unixepoch') < '1971' FROM events").await,
        "1, 0"
    );
    let before = select(&db, "SELECT * FROM events").await;
    db.raft().shutdown().await.unwrap();

    std::fs::remove_dir_all(folder.path().join("state")).unwrap();
    let db = start(true).await;
    assert_eq!(select(&db, "SELECT * FROM events").await, before);
    db.raft().shutdown().await.unwrap();
}

#[tokio::test]
async fn rows_from_three_nodes_are_in_the_order_of_their_timestamps() {
    let (_cluster, nodes) = start::<SqlOnly>(3).await;
    nodes[0]
        .migrate(&[Migration::new("events", EVENTS)])
        .await
        .unwrap();
    let write = async |db: &Db| {
        for _ in 0..30 {
            db.execute("INSERT INTO events DEFAULT VALUES", [])
                .await
                .unwrap();
        }
    };
    join_all(nodes.iter().cycle().take(30).map(write)).await;
    let older = "SELECT count(*), sum(b.at < a.at) FROM events a JOIN events b ON b.id = a.id + 1";
    assert_eq!(select(&nodes[0], older).await, "899|0");
}

#[test]
fn commands_keep_their_own_time_when_they_are_repeated_after_a_lost_transaction() {
    let commands = [
        (EVENTS, true),
        ("INSERT INTO events (id) VALUES (1)", true),
        ("INSERT INTO events (id) VALUES (2)", true),
        ("INSERT OR ROLLBACK INTO events (id) VALUES (2)", false),
    ];
    let mut replica = Replica::new();
    let mut batch = replica.machine.begin(false).unwrap();

    for (number, (sql, is_applied)) in (1..).zip(commands) {
        let entry = EntryContext::new(LogIndex(number), Term(1), 0);
        let entry = entry.with_unix_time(1000 * number);
        let outcome = Machine::apply(&mut batch, entry, vec![sql.to_owned()]);
        assert_eq!(outcome.unwrap().is_ok(), is_applied);
    }

    Machine::commit(batch, &Record::default()).unwrap();
    assert_eq!(replica.query("SELECT at FROM events").unwrap(), "2.0, 3.0");
}

#[tokio::test]
async fn a_version_switch_has_the_time_of_its_entry() {
    struct Migrating;

    impl Application for Migrating {
        type Command = ();
        type Response = ();

        fn apply(_: &Connection, _: Context, (): &()) -> Result<(), Error> {
            Ok(())
        }

        fn supported_version() -> u32 {
            1
        }

        fn version_changed(db: &Connection, _: u32, _: u32) -> Result<(), Error> {
            db.execute("INSERT INTO events DEFAULT VALUES", [])?;
            Ok(())
        }
    }

    let cluster = Cluster::in_folders(1);
    let config = cluster.config(1);
    let machine = Db::<Migrating>::with(Options::new().initial_schema(EVENTS));
    let raft = raft_actor::Raft::start_with(config, machine).await.unwrap();

    let mut updates = raft.updates(Position::Start).await.unwrap();
    let Update::VersionSwitch { at, .. } = updates.recv().await.unwrap() else {
        panic!("the log does not begin with a switch");
    };

    let db = Db::<Migrating>::new(raft.clone());
    let sql = "SELECT CAST(round(at * 1000) AS INTEGER) FROM events";
    let stored = db.read(move |db| Ok(db.query_row(sql, [], |row| row.get::<_, i64>(0))?));
    assert_eq!(
        Some(stored.await.unwrap().cast_unsigned()),
        at.unix_time_ms()
    );
    raft.shutdown().await.unwrap();
}

const SESSIONS: &str = "CREATE TABLE sessions (id INTEGER PRIMARY KEY, deadline);
                        CREATE TABLE visits (session INTEGER REFERENCES sessions ON DELETE CASCADE);
                        CREATE TABLE other (x)";

#[derive(Debug, Serialize, Deserialize)]
enum Command {
    Open,
    Visit,
}

const CORRECT: u8 = 0;
const KEEPS_ROWS: u8 = 1;
const WRONG_TABLE_IN_TIMER: u8 = 2;
const WRONG_TABLE_IN_DEADLINE: u8 = 3;
const WRONG_TABLE_IN_COMMAND: u8 = 4;

struct Sessions<const MISTAKE: u8>;

impl<const MISTAKE: u8> Application for Sessions<MISTAKE> {
    type Command = Command;
    type Response = usize;

    fn apply(db: &Connection, at: Context, command: &Command) -> Result<usize, Error> {
        let sql = match command {
            Command::Open => "INSERT INTO sessions (deadline) VALUES (?1 + 50)",
            Command::Visit if MISTAKE == WRONG_TABLE_IN_COMMAND => "INSERT INTO typo VALUES (?1)",
            Command::Visit => "INSERT INTO other VALUES (?1)",
        };
        Ok(db.execute(sql, [at.log_time_ms.cast_signed()])?)
    }

    fn next_deadline(db: &Connection) -> Result<Option<u64>, Error> {
        let table = if MISTAKE == WRONG_TABLE_IN_DEADLINE {
            "typo"
        } else {
            "sessions"
        };
        Ok(rows(db, &format!("SELECT min(deadline) FROM {table}"))?
            .parse()
            .ok())
    }

    fn on_deadline(db: &Connection, at: Context) -> Result<(), Error> {
        let sql = match MISTAKE {
            KEEPS_ROWS => "DELETE FROM sessions WHERE deadline > ?1 + 1000",
            WRONG_TABLE_IN_TIMER => "DELETE FROM typo WHERE deadline <= ?1",
            _ => "DELETE FROM sessions WHERE deadline <= ?1",
        };
        Ok(db.execute(sql, [at.log_time_ms.cast_signed()]).map(drop)?)
    }
}

/// Returns the rule and the details with which a strict check fails.
fn strict_failure<const MISTAKE: u8>() -> Option<(Rule, String)> {
    let check = || {
        let machine = || Db::<Sessions<MISTAKE>>::with(Options::new().initial_schema(SESSIONS));
        let command = |rng: &mut fastrand::Rng| {
            if rng.bool() {
                Command::Open
            } else {
                Command::Visit
            }
        };
        let view = |it: &OnDisk<Sqlite<_>>| {
            it.reader()
                .read(|db| rows(db, "SELECT * FROM sessions"))
                .unwrap()
        };

        // The check draws its first seed from this generator.
        fastrand::seed(1);
        check(machine, command, view).seeds(6)
    };

    if MISTAKE == KEEPS_ROWS {
        check().run();
    }
    check()
        .strict()
        .try_run()
        .err()
        .map(|it| (it.rule, it.details))
}

async fn timer_warning<A: Application>(db: &Db<A>) -> Option<String> {
    let warnings = db.raft().health().await.unwrap().warnings;
    let found = warnings
        .iter()
        .find(|it| matches!(it, HealthWarning::TimerFails { .. }));
    found.map(ToString::to_string)
}

mod slow {
    use super::*;

    /// The limit for a step that waits for calls of a timer with too much work. Each call takes up to 10 s of CPU time.
    const STEP_TIMEOUT: Duration = TIMEOUT.saturating_mul(10);

    /// Writes a row after each of the timer's first `count` calls, and returns the log times of these calls.
    async fn write_after_timer_calls(db: &Db<Sessions<CORRECT>>, count: usize) -> Vec<u64> {
        let mut updates = db.raft().updates(Position::Start).await.unwrap();
        let mut calls_ms = Vec::new();

        while calls_ms.len() < count {
            let update = tokio::time::timeout(STEP_TIMEOUT, updates.recv()).await;
            if let Update::Timer { at, .. } = update.expect("the timer is not called").unwrap() {
                calls_ms.push(at.log_time_ms);
                db.execute("INSERT INTO other VALUES (1)", [])
                    .await
                    .unwrap();
            }
        }
        calls_ms
    }

    async fn wait_for_warning(db: &Db<Sessions<CORRECT>>, is_expected: bool) {
        let started = Instant::now();
        while timer_warning(db).await.is_some() != is_expected {
            assert!(
                started.elapsed() < STEP_TIMEOUT,
                "expected a warning: {is_expected}"
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    #[tokio::test]
    #[ignore = "slow"]
    async fn a_timer_with_too_much_work_blocks_no_writes_is_reported_and_is_cured_by_an_index() {
        let cluster = Cluster::in_folders(1);
        let config = cluster.config(1).propose_timeout(STEP_TIMEOUT);
        let db = Db::<Sessions<CORRECT>>::start_with(config, Options::new())
            .await
            .unwrap();
        let rows = "WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
                    INSERT INTO sessions SELECT i, 1 FROM n;
                    INSERT INTO sessions VALUES (0, NULL);
                    INSERT INTO visits SELECT 0 FROM sessions a, sessions b WHERE b.id < 20";
        let mut migrations = vec![Migration::new("1", format!("{SESSIONS}; {rows}"))];
        db.migrate(&migrations).await.unwrap();

        let calls_ms = write_after_timer_calls(&db, 4).await;
        for (pair, pause_ms) in calls_ms.windows(2).zip([2000, 4000, 8000]) {
            assert!(pair[1] >= pair[0] + pause_ms, "{calls_ms:?}");
        }

        wait_for_warning(&db, true).await;
        let warning = timer_warning(&db).await.unwrap();
        assert!(warning.contains("too much work"), "{warning}");
        assert!(
            db.raft()
                .metrics()
                .contains("raft_timer_failing{node=\"1\"} 1")
        );

        migrations.push(Migration::new(
            "2",
            "CREATE INDEX by_session ON visits (session)",
        ));
        db.migrate(&migrations).await.unwrap();
        wait_for_warning(&db, false).await;
        assert_eq!(select(&db, "SELECT count(*) FROM sessions").await, "1");
    }

    #[test]
    #[ignore = "slow"]
    fn only_a_strict_check_fails_for_mistakes_in_timers_and_for_commands_that_are_never_accepted() {
        assert_eq!(strict_failure::<CORRECT>(), None);

        for (failure, rule, text) in [
            (
                strict_failure::<KEEPS_ROWS>(),
                Rule::TimerWorks,
                "neither the view nor the deadline",
            ),
            (
                strict_failure::<WRONG_TABLE_IN_TIMER>(),
                Rule::TimerWorks,
                "no such table: typo",
            ),
            (
                strict_failure::<WRONG_TABLE_IN_DEADLINE>(),
                Rule::TimerWorks,
                "`next_deadline` was",
            ),
            (
                strict_failure::<WRONG_TABLE_IN_COMMAND>(),
                Rule::CommandIsAccepted,
                "like Visit",
            ),
        ] {
            let (found, details) = failure.expect(text);
            assert!(
                found == rule && details.contains(text),
                "{found}: {details}"
            );
        }
    }
}
