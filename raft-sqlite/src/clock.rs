//! The secret for random numbers, and the time of day before library version 3. Both are in the only row of the table
//! `raft_meta`.
//!
//! A command from [`Db`](crate::Db) has a *stamp*: its proposer's time of day. Other commands and timers use the time of
//! a recent stamp, plus the log time that has passed since. From version 3 on, the log has the time of day, and only the
//! secret of a stamp is used.
//!
//! Invariant: the first stamped command creates the table, so it appears at the same entry on every node.

use rusqlite::{Connection, OptionalExtension as _};
use serde::{Deserialize, Serialize};

use crate::guard;

/// The clock is corrected if a stamp differs from it by more than this.
const MAX_ERROR_MS: u64 = 1000;

pub(crate) type Secret = [u8; 32];

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Stamp {
    pub(crate) unix_time_ms: u64,
    /// Random bytes for the cluster's secret. A proposer sends them until one of its commands is applied. The cluster
    /// keeps the first bytes that it applies.
    #[serde(with = "serde_bytes")]
    pub(crate) secret: Option<Secret>,
}

/// The time of day at one log time. Before the first stamp, the log time counts from 1970.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Clock {
    pub(crate) secret: Option<Secret>,
    unix_time_ms: u64,
    log_time_ms: u64,
}

impl Clock {
    pub(crate) fn load(db: &Connection) -> rusqlite::Result<Self> {
        if !crate::schema::has_table(db, "raft_meta")? {
            return Ok(Self::default());
        }

        let sql = "SELECT secret, unix_time_ms, log_time_ms FROM main.raft_meta";
        let clock = db.query_row(sql, [], |row| {
            Ok(Self {
                secret: Some(row.get(0)?),
                unix_time_ms: row.get::<_, i64>(1)?.cast_unsigned(),
                log_time_ms: row.get::<_, i64>(2)?.cast_unsigned(),
            })
        });
        Ok(clock.optional()?.unwrap_or_default())
    }

    pub(crate) fn unix_time_ms(&self, log_time_ms: u64) -> u64 {
        let elapsed_ms = log_time_ms.saturating_sub(self.log_time_ms);
        self.unix_time_ms.saturating_add(elapsed_ms)
    }

    /// Returns the clock for a command. If the log has the time of day, a stamp is used only until the clock has a secret.
    pub(crate) fn for_command(
        self,
        stamp: Option<&Stamp>,
        log_has_time: bool,
        log_time_ms: u64,
    ) -> Self {
        match stamp {
            Some(stamp) if !log_has_time || self.secret.is_none() => {
                self.corrected(stamp, log_time_ms)
            }
            _ => self,
        }
    }

    /// Returns the clock after a command with this stamp.
    pub(crate) fn corrected(self, stamp: &Stamp, log_time_ms: u64) -> Self {
        let error_ms = self.unix_time_ms(log_time_ms).abs_diff(stamp.unix_time_ms);
        if self.secret.is_some() && error_ms <= MAX_ERROR_MS {
            return self;
        }

        Self {
            secret: Some(self.secret.or(stamp.secret).unwrap_or_default()),
            unix_time_ms: stamp.unix_time_ms,
            log_time_ms,
        }
    }

    pub(crate) fn store(&self, db: &Connection) -> rusqlite::Result<()> {
        let unix_time_ms = self.unix_time_ms.cast_signed();
        let log_time_ms = self.log_time_ms.cast_signed();

        guard::trusted(|| {
            db.execute_batch(
                "CREATE TABLE IF NOT EXISTS main.raft_meta (id INTEGER PRIMARY KEY, secret, unix_time_ms, log_time_ms)",
            )?;
            let sql = "INSERT OR REPLACE INTO main.raft_meta VALUES (1, ?1, ?2, ?3)";
            db.execute(sql, (self.secret, unix_time_ms, log_time_ms))?;
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stored_clock_follows_the_log_time_until_a_stamp_differs_by_more_than_a_second() {
        let stamp = |unix_time_ms, byte| Stamp {
            unix_time_ms,
            secret: Some([byte; 32]),
        };
        let db = Connection::open_in_memory().unwrap();
        Clock::default()
            .corrected(&stamp(50_000, 1), 300)
            .store(&db)
            .unwrap();

        let clock = Clock::load(&db).unwrap();
        for (stamp_ms, expected_ms) in [(51_100, 50_100), (51_101, 51_101), (49_099, 49_099)] {
            let clock = clock.corrected(&stamp(stamp_ms, 2), 400);
            assert_eq!(
                (clock.unix_time_ms(405), clock.secret),
                (expected_ms + 5, Some([1; 32]))
            );
        }
    }
}
