//! Accounts and transfers in SQLite. Each process runs one node, and reads commands from its standard input.

use std::path::PathBuf;

use anyhow::{Result, bail};
use clap::Parser;
use raft_actor::ConfigArgs;
use raft_sqlite::rusqlite::ErrorCode;
use raft_sqlite::{Application, Connection, Context, Db, Error, Options, write_first_state};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

/// The logs of the first release of `bank` have no migrations, so these tables are created as an initial schema. Later
/// changes of the schema are migrations.
const SCHEMA: &str = "
        CREATE TABLE IF NOT EXISTS accounts (
            name TEXT PRIMARY KEY, balance INTEGER NOT NULL CHECK (balance BETWEEN 0 AND 1000000000000));
        CREATE TABLE IF NOT EXISTS transfers (
            id INTEGER PRIMARY KEY, sender TEXT, receiver TEXT NOT NULL, amount INTEGER NOT NULL);";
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

/// Moves money to an account, and opens the account if necessary. Without `from`, this is a deposit.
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

    fn apply(db: &Connection, _: Context, transfer: &Transfer) -> Result<i64, Error> {
        book(db, transfer).map_err(|error| match error {
            Error::Sqlite(error)
                if error.sqlite_error_code() == Some(ErrorCode::ConstraintViolation) =>
            {
                Error::refuse("a balance would be out of range")
            }
            other => other,
        })
    }

    fn supported_version() -> u32 {
        1
    }

    /// Version 0 of `bank` had a state machine of its own. A new program needs neither of these two methods.
    fn first_version() -> u32 {
        1
    }
}

/// Returns the new balance of the receiver.
fn book(db: &Connection, Transfer { from, to, amount }: &Transfer) -> Result<i64, Error> {
    // If the command is refused below, this row disappears again.
    let note = "INSERT INTO transfers (sender, receiver, amount) VALUES (?1, ?2, ?3)";
    db.prepare_cached(note)?.execute((from, to, amount))?;

    let debit = "UPDATE accounts SET balance = balance - ?2 WHERE name = ?1";
    if from.is_some() {
        let updated = db.prepare_cached(debit)?.execute((from, amount))?;
        if updated == 0 {
            return Err(Error::refuse("the sender has no account"));
        }
    }

    let credit = "INSERT INTO accounts (name, balance) VALUES (?1, ?2)
        ON CONFLICT DO UPDATE SET balance = balance + ?2 RETURNING balance";
    let balance = db
        .prepare_cached(credit)?
        .query_row((to, amount), |row| row.get(0))?;
    Ok(balance)
}

fn options() -> Options {
    Options::new().initial_schema(SCHEMA)
}

/// Carries out one line of input, and returns the answer.
async fn run(db: &Db<Bank>, line: &str) -> Result<String> {
    let words: Vec<_> = line.split_whitespace().collect();
    let (from, to, amount) = match words[..] {
        ["deposit", to, amount] => (None, to, amount),
        ["transfer", from, to, amount] => (Some(from.to_owned()), to, amount),
        ["balance", name] => return balance(db, name).await,
        _ => bail!(COMMANDS),
    };

    let transfer = Transfer {
        from,
        to: to.to_owned(),
        amount: amount.parse()?,
    };
    let balance = db.apply(&transfer).await?;
    Ok(format!("{to} has {balance}"))
}

async fn balance(db: &Db<Bank>, name: &str) -> Result<String> {
    let sql = "SELECT balance FROM accounts WHERE name = ?1";
    let balances = db.query(sql, [name], |row| row.get::<_, i64>(0)).await?;
    match balances.first() {
        Some(balance) => Ok(format!("{name} has {balance}")),
        None => Ok(format!("{name} has no account")),
    }
}

/// All queries of a read see the same state, even while commands are applied.
async fn report(db: Db<Bank>) -> Result<String> {
    let report = db.read(|db| {
        let number = |sql| db.query_row(sql, [], |row| row.get::<_, i64>(0));
        let accounts = number("SELECT count(*) FROM accounts")?;
        let total = number("SELECT coalesce(sum(balance), 0) FROM accounts")?;
        let transfers = number("SELECT count(*) FROM transfers")?;
        Ok(format!(
            "accounts: {accounts}, total: {total}, transfers: {transfers}"
        ))
    });
    Ok(report.await?)
}

fn print(answer: Result<String>) {
    println!("{}", answer.unwrap_or_else(|why| format!("error: {why}")));
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args = Args::parse();
    if let [database, file] = &args.write_first_state[..] {
        return Ok(write_first_state(database, file, &[])?);
    }
    let config = args.node.config()?;

    let filter = EnvFilter::builder()
        .with_default_directive(LevelFilter::WARN.into())
        .from_env_lossy();
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .with_env_filter(filter)
        .init();

    println!("{COMMANDS}");
    let db = Db::<Bank>::start_with(config, options()).await?;

    let (sender, mut lines) = tokio::sync::mpsc::channel(1);
    std::thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(Result::ok) {
            if sender.blocking_send(line).is_err() {
                break;
            }
        }
    });

    let mut reports = JoinSet::new();
    loop {
        tokio::select! {
            line = lines.recv(), if reports.len() < MAX_REPORTS => match line {
                Some(line) if line.trim() == "report" => {
                    reports.spawn(report(db.clone()));
                }
                Some(line) => print(run(&db, &line).await),
                None => break,
            },
            Some(answer) = reports.join_next() => print(answer?),
            ended = db.raft().ended() => return Ok(ended?),
        }
    }

    for answer in reports.join_all().await {
        print(answer);
    }
    Ok(db.raft().shutdown().await?)
}

#[cfg(test)]
mod tests {
    use raft_actor::OnDisk;
    use raft_actor::testing::{Rng, check};
    use raft_sqlite::Sqlite;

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
        let rows = |db: &Connection| {
            Ok(db
                .prepare(sql)?
                .query_map([], |row| row.get(0))?
                .collect::<Result<_, _>>()?)
        };
        bank.reader().read(rows).unwrap()
    }

    fn balances_equal_deposits(bank: &OnDisk<Sqlite<Bank>>) -> bool {
        let sql = "SELECT (SELECT total(balance) FROM accounts)
            = (SELECT total(amount) FROM transfers WHERE sender IS NULL)";
        bank.reader()
            .read(|db| Ok(db.query_row(sql, [], |row| row.get(0))?))
            .unwrap()
    }

    fn check_replication(seeds: u64) {
        // Without this line, each run tries other commands.
        fastrand::seed(1);

        check(|| Db::<Bank>::with(options()), random_transfer, all_rows)
            .invariant(balances_equal_deposits)
            .seeds(seeds)
            .run();
    }

    #[test]
    fn the_bank_is_replicated_correctly() {
        check_replication(2);
    }

    mod slow {
        #[test]
        #[ignore = "slow"]
        fn the_bank_is_replicated_correctly() {
            super::check_replication(20);
        }
    }
}
