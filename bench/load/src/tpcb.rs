//! The tables and the transaction of TPC-B in SQLite, with the same five statements as in `pgbench`.

use anyhow::Result;
use bench_common::Puts;
use bench_common::tpcb::{ACCOUNTS_PER_BRANCH, SQL_TOTALS, check_totals};
use futures_util::future::try_join_all;
use raft_actor::OnDisk;
use raft_http::Api;
use raft_sqlite::{Application, Connection, Context, Db, Error, Sqlite};
use serde::{Deserialize, Serialize};

use crate::cluster::WARM_UP_BYTES;

pub(crate) const SCHEMA: &str = "
    CREATE TABLE pgbench_accounts (aid INTEGER PRIMARY KEY, bid INT, abalance INT, filler TEXT);
    CREATE TABLE pgbench_tellers (tid INTEGER PRIMARY KEY, bid INT, tbalance INT, filler TEXT);
    CREATE TABLE pgbench_branches (bid INTEGER PRIMARY KEY, bbalance INT, filler TEXT);
    CREATE TABLE pgbench_history (tid INT, bid INT, aid INT, delta INT, mtime TEXT, filler TEXT)";
pub(crate) const SQL_BALANCE: &str = "SELECT abalance FROM pgbench_accounts WHERE aid = ?1";
const TELLERS_PER_BRANCH: u32 = 10;
const ROWS_PER_COMMAND: u32 = 10_000;

/// Adds `delta` to the balances of an account, a teller and a branch.
#[derive(Serialize, Deserialize)]
pub(crate) struct Payment {
    pub(crate) account: u32,
    teller: u32,
    branch: u32,
    delta: i32,
}

impl Payment {
    pub(crate) fn random(accounts: u64) -> Self {
        let branches = branches(accounts);
        Self {
            account: fastrand::u32(..accounts as u32),
            teller: fastrand::u32(..branches * TELLERS_PER_BRANCH),
            branch: fastrand::u32(..branches),
            delta: fastrand::i32(-5000..=5000),
        }
    }
}

fn branches(accounts: u64) -> u32 {
    accounts.div_ceil(ACCOUNTS_PER_BRANCH) as u32
}

pub(crate) struct Bank;

impl Application for Bank {
    type Command = Payment;
    /// The new balance of the account.
    type Response = i64;

    fn apply(db: &Connection, _: Context, payment: &Payment) -> Result<i64, Error> {
        let add = |sql, id: u32| db.prepare_cached(sql)?.execute((payment.delta, id));
        add(
            "UPDATE pgbench_accounts SET abalance = abalance + ?1 WHERE aid = ?2",
            payment.account,
        )?;
        let balance = balance(db, payment.account)?;
        add(
            "UPDATE pgbench_tellers SET tbalance = tbalance + ?1 WHERE tid = ?2",
            payment.teller,
        )?;
        add(
            "UPDATE pgbench_branches SET bbalance = bbalance + ?1 WHERE bid = ?2",
            payment.branch,
        )?;
        let record = "INSERT INTO pgbench_history VALUES (?1, ?2, ?3, ?4, CURRENT_TIMESTAMP, NULL)";
        db.prepare_cached(record)?.execute((
            payment.teller,
            payment.branch,
            payment.account,
            payment.delta,
        ))?;
        Ok(balance)
    }
}

fn balance(db: &Connection, account: u32) -> Result<i64, Error> {
    Ok(db
        .prepare_cached(SQL_BALANCE)?
        .query_row([account], |row| row.get(0))?)
}

/// Returns the HTTP API, whose query is the balance of an account.
pub(crate) fn api() -> Api {
    Api::of::<OnDisk<Sqlite<Bank>>>().blocking_queries(
        |db: &Sqlite<Bank>| Ok(db.reader()),
        |reader, account: u32, _| Ok(reader.read(|db| balance(db, account))?),
    )
}

/// Warms the log stores up, and creates the rows. Payments are too small for the warm-up of the other states.
pub(crate) async fn fill(db: &Db<Bank>, accounts: u64) -> Result<()> {
    let clients = 32;
    let bytes = 16 << 10;
    let texts = Puts::new(1, bytes as usize, false);
    let without_effect = "DELETE FROM pgbench_history WHERE filler = ?1";
    for _ in 0..WARM_UP_BYTES / (clients * bytes) {
        try_join_all((0..clients).map(|_| db.execute(without_effect, [texts.next().1]))).await?;
    }

    let branches = branches(accounts);
    for (table, rows, columns) in [
        (
            "accounts",
            accounts as u32,
            format!("i / {ACCOUNTS_PER_BRANCH}, 0, printf('%84s', '')"),
        ),
        (
            "tellers",
            branches * TELLERS_PER_BRANCH,
            format!("i / {TELLERS_PER_BRANCH}, 0, NULL"),
        ),
        ("branches", branches, "0, NULL".to_owned()),
    ] {
        let insert = format!(
            "WITH RECURSIVE n(i) AS (SELECT ?1 UNION ALL SELECT i + 1 FROM n WHERE i + 1 < ?2)
             INSERT INTO pgbench_{table} SELECT i, {columns} FROM n"
        );
        for first in (0..rows).step_by(ROWS_PER_COMMAND as usize) {
            db.execute(&insert, (first, rows.min(first + ROWS_PER_COMMAND)))
                .await?;
        }
    }
    Ok(())
}

/// Fails unless this node has the `acknowledged` payments, and its balances add up.
pub(crate) async fn check(db: &Db<Bank>, acknowledged: u64) -> Result<()> {
    let totals = db.query_row(SQL_TOTALS, [], |row| <(_, _, _, _, _)>::try_from(row));
    check_totals(totals.await?.into(), acknowledged)
}
