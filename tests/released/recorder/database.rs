//! The recording with a SQLite database.

use anyhow::{Result, ensure};
use raft_actor::{Config, Propose};
use raft_sqlite::{Db, Error, Migration, Options, Statement};

use crate::application::{Command, History, dump};
use crate::proposer::{Proposer, lead};

const INSERT: &str = "INSERT INTO history (event) VALUES ('plain SQL') RETURNING *";

/// Statements whose results or refusals must not change. The math functions need library version 3.
const STATEMENTS: [&str; 12] = [
    INSERT,
    "SELECT CURRENT_TIMESTAMP, unixepoch('subsec'), random(), randomblob(20)",
    "SELECT changes(), last_insert_rowid()",
    "INSERT INTO history (event) VALUES ('floor ' || floor(2.5)) RETURNING event",
    "SELECT sqrt(2), mod(7, 4)",
    "SELECT pow(2, 0.5)",
    "SELECT datetime('now', 'localtime')",
    "INSERT INTO history (id, event) VALUES (1, 'same key')",
    "INSERT INTO history (event) VALUES ('')",
    "INSERT INTO history (event) VALUES (NULL)",
    "SELECT * FROM raft_meta",
    "no SQL",
];

/// Library version 5 refuses this statement because of its memory.
const LARGE_VALUE: &str = "WITH n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n LIMIT 400)
    SELECT length(jsonb_group_array(hex(zeroblob(500000)))) FROM n";

/// Returns the final state.
pub(crate) async fn record(config: Config, takes_snapshot: bool) -> Result<Vec<String>> {
    let raft = lead(config, Db::<History>::with(Options::new())).await?;
    let db = Db::<History>::new(raft.clone());
    let mut proposer = Proposer::new(raft.clone()).await?;

    migrate(&db).await?;
    use_sql(&db, &mut proposer).await?;

    // The timer's first call is refused. The library version determines when it is called again.
    let timer = Command::SetTimer {
        fails_for_ms: 500,
        is_rounded: false,
    };
    proposer.propose("failing timer", &timer).await?;
    proposer.pass_time(400, &run("SELECT 1")).await?;
    if takes_snapshot {
        raft.take_snapshot().await?;
    }
    proposer.pass_time(2000, &run("SELECT 1")).await?;

    use_sql(&db, &mut proposer).await?;
    if cfg!(feature = "version-5") {
        proposer.propose("large value", &run(LARGE_VALUE)).await?;
    }

    // In version 2, this timer waits for the switch to version 3.
    let timer = Command::SetTimer {
        fails_for_ms: 0,
        is_rounded: true,
    };
    proposer.propose("rounded timer", &timer).await?;
    proposer.pass_time(200, &run("SELECT 1")).await?;

    let state = dump(&db).await?;
    proposer.finish().await?;
    Ok(state)
}

fn run(sql: &str) -> Command {
    Command::Run(sql.to_owned())
}

fn migrations() -> Vec<Migration> {
    let history = "CREATE TABLE history (
        id INTEGER PRIMARY KEY,
        event TEXT NOT NULL CHECK (event <> ''),
        at DEFAULT (strftime('%Y-%m-%d %H:%M:%f', 'now')),
        number DEFAULT (random())
    );
    INSERT INTO history (event) VALUES ('first migration')";
    let timers = "CREATE TABLE timers (due INTEGER, fails_until INTEGER, is_rounded INTEGER)";
    let context = "ALTER TABLE history ADD COLUMN context TEXT;
    UPDATE history SET context = hex(randomblob(8))";

    vec![
        Migration::new("history", history),
        Migration::new("timers", timers),
        Migration::new("context", context),
    ]
}

async fn migrate(db: &Db<History>) -> Result<()> {
    let mut migrations = migrations();
    db.migrate(&migrations).await?;

    let failing = "CREATE TABLE undone (n); INSERT INTO history (event) VALUES (NULL)";
    migrations.push(Migration::new("failing", failing));
    ensure!(is_refused(db.migrate(&migrations).await)?);
    Ok(())
}

/// `Db` adds its time of day to a command, but has no ids for its outcomes. So the statements are also sent in a session.
async fn use_sql(db: &Db<History>, proposer: &mut Proposer) -> Result<()> {
    for sql in STATEMENTS {
        is_refused(db.execute(sql, []).await)?;
        is_refused(db.apply(&run(sql)).await)?;
        proposer.propose(sql, &run(sql)).await?;
    }

    let sql = "INSERT INTO history (event, number, context) VALUES (?1, ?2, ?3)";
    db.execute(sql, ("parameters", 1.5, vec![0_u8, 255]))
        .await?;

    let conflict = Statement::new(INSERT, []).expect_changes(2);
    ensure!(is_refused(db.transaction([conflict]).await)?);

    let id = proposer.next_id("duplicate");
    for _ in 0..2 {
        proposer.send(id, Propose::of(&run(INSERT))?).await?;
    }
    let unknown = b"\xa7Unknown".to_vec();
    proposer.propose_bytes("unknown variant", unknown).await
}

/// Fails if the command was neither applied nor refused.
fn is_refused<T>(result: Result<T, Error>) -> Result<bool> {
    match result {
        Ok(_) => Ok(false),
        Err(Error::Refused { .. }) => Ok(true),
        Err(error) => Err(error.into()),
    }
}
