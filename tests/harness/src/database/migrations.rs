//! Migrations and plain SQL for a cluster whose state is in SQLite.
//!
//! The first migration adds a trigger, so that every command of the load also writes the time of day and a random
//! number. Each later migration writes 1 MB, pauses, and changes a table. None of them can run twice unnoticed.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::{Duration, SystemTime};

use anyhow::{Result, ensure};

use super::{count_in_log, tables};
use crate::replicas::cluster::{Replicas, WAIT_TIMEOUT};
use crate::replicas::protocol::Request;
use crate::replicas::slot::Slot;

/// How long a migration pauses in its middle.
pub(super) const PAUSE: Duration = Duration::from_millis(400);

const FIRST_MIGRATION: &str = "
    CREATE TABLE runs (migration INTEGER NOT NULL);
    CREATE TABLE noise (value TEXT NOT NULL);
    CREATE TABLE events (name TEXT NOT NULL, at TEXT DEFAULT CURRENT_TIMESTAMP, token INTEGER DEFAULT (random()));
    CREATE TRIGGER note_event AFTER INSERT ON items BEGIN INSERT INTO events (name) VALUES (new.key); END;
    INSERT INTO runs VALUES (0);";

/// The migrations that were proposed so far.
pub(super) struct Migrations<'a> {
    replicas: &'a Replicas,
    scripts: Vec<String>,
    /// The Unix time just before the first migration.
    started: Duration,
}

impl<'a> Migrations<'a> {
    /// Applies the first migration, and checks that the nodes are in different time zones.
    pub(super) fn start(replicas: &'a Replicas) -> Result<Self> {
        let migrations = Self {
            replicas,
            scripts: vec![FIRST_MIGRATION.to_owned()],
            started: SystemTime::UNIX_EPOCH.elapsed()?,
        };
        migrations.finish()?;
        let local_time = |slot: &Arc<Slot>| {
            tables::query(replicas, slot, "SELECT time('2026-01-01', 'localtime')")
        };
        let times = replicas
            .running()
            .iter()
            .map(local_time)
            .collect::<Result<BTreeSet<_>>>()?;
        ensure!(
            times.len() == 3,
            "the nodes share a time zone; their local times are {times:?}"
        );
        Ok(migrations)
    }

    /// Proposes a new migration at `slot` from the returned thread. Returns when that node pauses in the migration, or
    /// when the call has ended.
    pub(super) fn begin_next(&mut self, slot: &Slot) -> Result<JoinHandle<()>> {
        let number = self.scripts.len();
        let ms = PAUSE.as_millis();
        self.scripts.push(format!(
            "INSERT INTO runs VALUES ({number});
            DELETE FROM noise;
            WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < 1000)
                INSERT INTO noise SELECT printf('%1000d', random()) FROM n;
            SELECT pause('migration {number}', {ms});
            ALTER TABLE events ADD COLUMN added_{number};
            INSERT INTO events (name) VALUES ('migration {number}');"
        ));
        let link = Arc::clone(&slot.link);
        let migrate = Request::Migrate(self.scripts.clone());
        // The fault makes the outcome unknown, so `finish` repeats the call.
        let caller = thread::spawn(move || drop(link.call(migrate, WAIT_TIMEOUT)));
        self.replicas
            .wait_until(&format!("{slot} to begin migration {number}"), || {
                (self.is_paused(slot) || caller.is_finished()).then_some(())
            })?;
        Ok(caller)
    }

    /// Whether the log of `slot` ends in the pause of the newest migration.
    pub(super) fn is_paused(&self, slot: &Slot) -> bool {
        let count = |what| {
            count_in_log(
                slot,
                &format!("migration {} {what}", self.scripts.len() - 1),
            )
        };
        count("pauses") > count("continues")
    }

    /// Calls `migrate` on every node, as a program does at each start. Then checks that each migration has run once.
    pub(super) fn finish(&self) -> Result<()> {
        self.replicas.wait_leader()?;
        let insert = Request::Execute("INSERT INTO events (name) VALUES ('start')".to_owned());
        for slot in self.replicas.running() {
            self.replicas
                .retry_request(&slot, &Request::Migrate(self.scripts.clone()))?;
            self.replicas.retry_request(&slot, &insert)?;
        }
        let numbers: Vec<_> = (0..self.scripts.len()).map(|n| n.to_string()).collect();
        let runs = "SELECT group_concat(migration ORDER BY rowid) FROM runs";
        tables::expect_on_all(self.replicas, runs, &numbers.join(","))
    }

    /// Checks that all nodes have the same times and random numbers, that the times are in UTC, and that no random
    /// number repeats. The load must have ended.
    pub(super) fn check_rows(&self) -> Result<()> {
        for sql in [
            "SELECT group_concat(concat_ws(' ', rowid, name, at, token) ORDER BY rowid) FROM events",
            "SELECT group_concat(trim(value) ORDER BY rowid) FROM noise",
            "SELECT group_concat(sql ORDER BY name) FROM sqlite_schema",
        ] {
            tables::expect_equal(self.replicas, sql)?;
        }
        // The tolerance is far below the differences between the time zones.
        let earliest = self.started.as_secs() - 60;
        let faults = format!(
            "SELECT printf('%d wrong times, %d repeated numbers',
                sum(unixepoch(at) NOT BETWEEN {earliest} AND unixepoch() + 60), count(*) - count(DISTINCT token))
            FROM events"
        );
        tables::expect_on_all(self.replicas, &faults, "0 wrong times, 0 repeated numbers")
    }
}
