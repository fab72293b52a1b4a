//! Measures the CPU time of a small upsert in the state machine: `cargo bench -p raft-actor-sqlite`.
//!
//! The baseline is plain rusqlite with the same settings, a savepoint for each command and a record for each batch. It
//! protects against nothing. All variants decode their command, and run in alternating rounds.

use std::collections::BTreeMap;
use std::time::Duration;

use cpu_time::ThreadTime;
use raft_actor::{DiskStateMachine, EntryContext, Fatal, LogIndex, Record, Term};
use raft_sqlite::{Application, Connection, Context, Error, Sqlite, Statement};

const SCHEMA: &str = "CREATE TABLE items (key TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID";
const UPSERT: &str = "INSERT INTO items VALUES (?1, ?2) ON CONFLICT DO UPDATE SET value = ?2";
const KEYS: u32 = 10_000;
const BATCH: usize = 64;
const COMMANDS_PER_ROUND: usize = 500 * BATCH;
const ROUNDS: usize = 9;

type Item = (String, String);
type Machine = Sqlite<Items>;

struct Items;

impl Application for Items {
    type Command = Item;
    type Response = ();

    fn apply(db: &Connection, _: Context, (key, value): &Item) -> Result<(), Error> {
        db.prepare_cached(UPSERT)?.execute([key, value])?;
        Ok(())
    }
}

/// Encodes a prefix as `Db` does: the stamp, and the statements if no typed command follows.
fn prefix(statement: Option<Statement>) -> Result<Vec<u8>, Fatal> {
    let sql = statement.map(|statement| BTreeMap::from([("s", [statement])]));
    Ok(rmp_serde::to_vec(&((1_800_000_000_000_u64, ()), sql))?)
}

fn next_record(key: &mut u64) -> Record {
    let mut record = Record::default();
    (record.key, record.value, record.obsolete) = (*key + 1, vec![0; 5 * BATCH], vec![*key]);
    *key += 1;
    record
}

/// Applies commands, each of which is a prefix and a typed command that may be empty.
fn apply(
    machine: &mut Machine,
    commands: &[(Vec<u8>, Vec<u8>)],
    record: &Record,
) -> Result<(), Fatal> {
    let at = EntryContext {
        index: LogIndex(record.key),
        term: Term(1),
        log_time_ms: 0,
    };
    let mut batch = machine.begin(false)?;
    for (prefix, typed) in commands {
        let refused = |refusal: raft_actor::ApplyError| refusal.to_string();
        Machine::apply_prefix(&mut batch, at, prefix, !typed.is_empty())?.map_err(refused)?;
        if !typed.is_empty() {
            Machine::apply(&mut batch, at, rmp_serde::from_slice(typed)?)?.map_err(refused)?;
        }
        Machine::next_deadline(&mut batch)?;
    }
    Machine::commit(batch, record)
}

fn apply_baseline(
    db: &mut Connection,
    commands: &[(Vec<u8>, Vec<u8>)],
    record: &Record,
) -> Result<(), Fatal> {
    let tx = db.transaction()?;
    for (_, typed) in commands {
        tx.prepare_cached("SAVEPOINT raft_command")?.execute([])?;
        Items::apply(&tx, Context::default(), &rmp_serde::from_slice(typed)?)?;
        tx.prepare_cached("RELEASE raft_command")?.execute([])?;
    }
    let key = record.key.cast_signed();
    tx.prepare_cached("INSERT OR REPLACE INTO raft_records VALUES (?1, ?2)")?
        .execute((key, &record.value))?;
    tx.prepare_cached("DELETE FROM raft_records WHERE key = ?1")?
        .execute([key - 1])?;
    Ok(tx.commit()?)
}

fn main() -> Result<(), Fatal> {
    let (first, second, mut key) = (tempfile::tempdir()?, tempfile::tempdir()?, 0);
    let mut baseline = Connection::open(first.path().join("db"))?;
    baseline.execute_batch(&format!(
        "PRAGMA journal_mode = WAL; PRAGMA synchronous = NORMAL; PRAGMA wal_autocheckpoint = 4000;
         PRAGMA cache_size = -32768; CREATE TABLE raft_records (key INTEGER PRIMARY KEY, value BLOB NOT NULL); {SCHEMA}"
    ))?;
    let mut machine = Machine::open(second.path())?;
    apply(
        &mut machine,
        &[(prefix(Some(Statement::new(SCHEMA, [])))?, Vec::new())],
        &next_record(&mut key),
    )?;

    let mut times = [const { Vec::<Duration>::new() }; 3];
    for _ in 0..ROUNDS {
        for (variant, times) in times.iter_mut().enumerate() {
            let command = |_| {
                let item = (
                    format!("key/{}", fastrand::u32(..KEYS)),
                    format!("{:032x}", fastrand::u128(..)),
                );
                Ok(match variant {
                    2 => (prefix(Some(Statement::new(UPSERT, item)))?, Vec::new()),
                    _ => (prefix(None)?, rmp_serde::to_vec(&item)?),
                })
            };
            let commands = (0..COMMANDS_PER_ROUND)
                .map(command)
                .collect::<Result<Vec<_>, Fatal>>()?;
            let start = ThreadTime::now();
            for batch in commands.chunks(BATCH) {
                match variant {
                    0 => apply_baseline(&mut baseline, batch, &next_record(&mut key))?,
                    _ => apply(&mut machine, batch, &next_record(&mut key))?,
                }
            }
            times.push(start.elapsed());
        }
    }
    let medians = times.map(|mut times| {
        times.sort();
        times[ROUNDS / 2].as_secs_f64() * 1e6 / COMMANDS_PER_ROUND as f64
    });
    for (name, median) in ["baseline", "typed command", "plain SQL"]
        .into_iter()
        .zip(medians)
    {
        println!("{name:<14} {median:5.2} µs  {:.2}", median / medians[0]);
    }
    Ok(())
}
