//! Accounts and transfers in SQLite. Each process runs one node, and reads commands from its standard input.
//!
//! This file is the application. What every user of SQLite needs is in `../sqlite.rs`.

use std::path::PathBuf;

use anyhow::{Result, anyhow, bail};
use clap::Parser;
use examples::sqlite::{Application, Sqlite, write_first_state};
use raft_actor::{ApplyError, ConfigArgs, EntryContext, Fatal, OnDisk, Raft};
use rusqlite::{Connection, ErrorCode, OptionalExtension as _};
use serde::{Deserialize, Serialize};
use tokio::task::{JoinSet, spawn_blocking};
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

const COMMANDS: &str =
    "commands: deposit NAME AMOUNT, transfer FROM TO AMOUNT, balance NAME, report";
/// With this many running reports, further input has to wait.
const MAX_REPORTS: usize = 4;

/// Runs one node of a bank, and reads commands from the standard input.
#[derive(Parser)]
#[command(name = "bank", after_help = COMMANDS)]
struct Args {
    /// Instead of running a node: copy an existing SQLite database to a new file for --first-state.
    #[arg(long, num_args = 2, value_names = ["DATABASE", "FILE"])]
    write_first_state: Vec<PathBuf>,
    #[command(flatten)]
    node: ConfigArgs,
}

/// Moves money to an account, and opens it if necessary. Without `from`, this is a deposit.
#[derive(Debug, Serialize, Deserialize)]
struct Transfer {
    from: Option<String>,
    to: String,
    amount: u32,
}

struct Bank;

impl Application for Bank {
    type Command = Transfer;
    /// The new balance of the receiver.
    type Response = i64;

    const SCHEMA: &'static str = "
        CREATE TABLE IF NOT EXISTS accounts (
            name TEXT PRIMARY KEY, balance INTEGER NOT NULL CHECK (balance BETWEEN 0 AND 1000000000000));
        CREATE TABLE IF NOT EXISTS transfers (
            id INTEGER PRIMARY KEY, sender TEXT, receiver TEXT NOT NULL, amount INTEGER NOT NULL);";

    fn apply(
        db: &Connection,
        _: EntryContext,
        transfer: Transfer,
    ) -> Result<Result<i64, ApplyError>, Fatal> {
        match book(db, &transfer) {
            Ok(Some(balance)) => Ok(Ok(balance)),
            Ok(None) => Ok(Err(ApplyError::new("the sender has no account"))),
            // Every node meets this error, so it must be a refusal. SQLite's own text can differ between its versions.
            Err(error) if error.sqlite_error_code() == Some(ErrorCode::ConstraintViolation) => {
                Ok(Err(ApplyError::new("a balance would be out of range")))
            }
            // A full or broken disk stops only this node.
            Err(error) => Err(error.into()),
        }
    }
}

/// Returns the new balance of the receiver, or `None` if the sender has no account.
fn book(
    db: &Connection,
    Transfer { from, to, amount }: &Transfer,
) -> rusqlite::Result<Option<i64>> {
    // If the command is refused below, this row disappears again.
    let note = "INSERT INTO transfers (sender, receiver, amount) VALUES (?1, ?2, ?3)";
    db.prepare_cached(note)?.execute((from, to, amount))?;
    let debit = "UPDATE accounts SET balance = balance - ?2 WHERE name = ?1";
    if from.is_some() && db.prepare_cached(debit)?.execute((from, amount))? == 0 {
        return Ok(None);
    }
    let credit = "INSERT INTO accounts (name, balance) VALUES (?1, ?2)
        ON CONFLICT DO UPDATE SET balance = balance + ?2 RETURNING balance";
    db.prepare_cached(credit)?
        .query_row((to, amount), |row| row.get(0))
}

/// Carries out one line of input, and returns the answer.
async fn run(raft: &Raft, line: &str) -> Result<String> {
    let (from, to, amount) = match line.split_whitespace().collect::<Vec<_>>()[..] {
        ["deposit", to, amount] => (None, to, amount),
        ["transfer", from, to, amount] => (Some(from.to_owned()), to, amount),
        ["balance", name] => return balance(raft, name.to_owned()).await,
        _ => bail!(COMMANDS),
    };
    let transfer = Transfer {
        from,
        to: to.to_owned(),
        amount: amount.parse()?,
    };
    let balance = raft.apply::<OnDisk<Sqlite<Bank>>>(&transfer).await?;
    Ok(format!("{to} has {balance}"))
}

/// A short query runs inside the read. The node applies no commands meanwhile.
async fn balance(raft: &Raft, name: String) -> Result<String> {
    let read = raft.read(move |bank: &Sqlite<Bank>| {
        let sql = "SELECT balance FROM accounts WHERE name = ?1";
        let mut select = bank.connection().prepare_cached(sql)?;
        let balance: Option<i64> = select.query_row([&name], |row| row.get(0)).optional()?;
        Ok(match balance {
            Some(balance) => format!("{name} has {balance}"),
            None => format!("{name} has no account"),
        })
    });
    read.await?.value
}

/// For a long query, the read only pins the state. The query runs on another thread, while commands are applied.
async fn report(raft: Raft) -> Result<String> {
    let db = raft.read(Sqlite::<Bank>::pin).await?.value?;
    let query = move || {
        let number = |sql| db.query_row(sql, [], |row| row.get::<_, i64>(0));
        let accounts = number("SELECT count(*) FROM accounts")?;
        let total = number("SELECT coalesce(sum(balance), 0) FROM accounts")?;
        let transfers = number("SELECT count(*) FROM transfers")?;
        Ok(format!(
            "accounts: {accounts}, total: {total}, transfers: {transfers}"
        ))
    };
    spawn_blocking(query).await?
}

fn print(answer: Result<String>) {
    println!("{}", answer.unwrap_or_else(|why| format!("error: {why}")));
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args = Args::parse();
    if let [database, file] = &args.write_first_state[..] {
        return write_first_state(database, file).map_err(|error| anyhow!(error));
    }
    let config = args.node.config()?;
    let filter = EnvFilter::builder().with_default_directive(LevelFilter::WARN.into());
    let log = tracing_subscriber::fmt().with_writer(std::io::stderr);
    log.with_env_filter(filter.from_env_lossy()).init();
    println!("{COMMANDS}");
    let raft = Raft::start_with(config, OnDisk::<Sqlite<Bank>>::new()).await?;
    let (mut lines, mut reports) = (examples::stdin_lines(), JoinSet::new());
    loop {
        tokio::select! {
            line = lines.recv(), if reports.len() < MAX_REPORTS => match line {
                Some(line) if line.trim() == "report" => drop(reports.spawn(report(raft.clone()))),
                Some(line) => print(run(&raft, &line).await),
                None => break,
            },
            Some(answer) = reports.join_next() => print(answer?),
            ended = raft.ended() => return Ok(ended?),
        }
    }
    reports.join_all().await.into_iter().for_each(print);
    Ok(raft.shutdown().await?)
}

#[cfg(test)]
mod tests {
    use raft_actor::testing::{Rng, check};

    use super::*;

    fn random_transfer(rng: &mut Rng) -> Transfer {
        Transfer {
            from: rng.bool().then(|| rng.char('a'..='c').to_string()),
            to: rng.char('a'..='c').to_string(),
            amount: rng.u32(..100),
        }
    }

    fn all_rows(bank: &OnDisk<Sqlite<Bank>>) -> Vec<String> {
        let sql = "SELECT printf('%s has %d', name, balance) FROM accounts
            UNION ALL SELECT printf('%d: %Q to %Q, %d', id, sender, receiver, amount) FROM transfers
            ORDER BY 1";
        let mut select = bank.connection().prepare(sql).unwrap();
        let rows = select.query_map([], |row| row.get::<_, String>(0)).unwrap();
        rows.map(|row| row.unwrap()).collect()
    }

    fn balances_equal_deposits(bank: &OnDisk<Sqlite<Bank>>) -> bool {
        let sql = "SELECT (SELECT total(balance) FROM accounts)
            = (SELECT total(amount) FROM transfers WHERE sender IS NULL)";
        let db = bank.connection();
        db.query_row(sql, [], |row| row.get(0)).unwrap()
    }

    #[test]
    fn the_bank_is_replicated_correctly() {
        check(OnDisk::<Sqlite<Bank>>::new, random_transfer, all_rows)
            .invariant(balances_equal_deposits)
            .run();
    }
}
