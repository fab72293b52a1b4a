//! Tests that all replicas apply or refuse each command alike, using replicas without a cluster. Also tests the API,
//! using real nodes.

mod calls;
mod checksums;
mod cluster;
mod console;
mod conversion;
mod costly_statements;
mod faults;
mod files;
mod fingerprints;
mod generated;
mod http;
mod limits;
mod migrations;
mod new_release;
mod reads;
mod releases;
mod replica;
mod restarts;
mod scenarios;
#[cfg(target_os = "linux")]
mod stacks;
mod time;
mod wal_damage;

use std::sync::atomic::{AtomicUsize, Ordering};

use test_cluster::patient;
use test_support::wait_until;

use crate::{Application, Connection, Context, Error};

/// Like [`std::sync::Barrier`], but a wait panics after [`test_support::TIMEOUT`].
struct Barrier {
    threads: usize,
    arrivals: AtomicUsize,
}

impl Barrier {
    const fn new(threads: usize) -> Self {
        Self {
            threads,
            arrivals: AtomicUsize::new(0),
        }
    }

    fn wait(&self) {
        let arrivals = self.arrivals.fetch_add(1, Ordering::SeqCst) + 1;
        let needed = arrivals.next_multiple_of(self.threads);
        wait_until("the other threads", || {
            self.arrivals.load(Ordering::SeqCst) >= needed
        });
    }
}

/// A typed command whose lines are statements. `try:` before a line ignores its error, and `unwrap:` panics on it.
struct Script;

impl Application for Script {
    type Command = Vec<String>;
    /// What each line has returned, and then `last_insert_rowid` and `changes`.
    type Response = (Vec<String>, i64, u64);

    fn apply(db: &Connection, _: Context, lines: &Vec<String>) -> Result<Self::Response, Error> {
        let mut returned = Vec::new();
        for line in lines {
            returned.push(match line.split_once(':') {
                Some(("try", sql)) => rows(db, sql).unwrap_or_default(),
                Some(("unwrap", sql)) => rows(db, sql).unwrap(),
                _ => rows(db, line)?,
            });
        }
        Ok((returned, db.last_insert_rowid(), db.changes()))
    }
}

/// Runs a statement, and returns its rows in the form `1|a, 2|b`.
fn rows(db: &Connection, sql: &str) -> Result<String, Error> {
    use rusqlite::types::ValueRef;
    let mut statement = db.prepare_cached(sql)?;
    let text = |value: ValueRef<'_>| match value {
        ValueRef::Null => "NULL".to_owned(),
        ValueRef::Integer(number) => number.to_string(),
        ValueRef::Real(number) => format!("{number:?}"),
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.escape_ascii().to_string(),
    };
    let mut rows = statement.query([])?;
    let mut all = Vec::new();
    while let Some(row) = rows.next()? {
        // Until its first row, a cached statement has the columns from before a change of the schema.
        let columns = row.as_ref().column_count();
        let values: Vec<_> = (0..columns)
            .map(|column| text(row.get_ref_unwrap(column)))
            .collect();
        all.push(values.join("|"));
    }
    Ok(all.join(", "))
}
