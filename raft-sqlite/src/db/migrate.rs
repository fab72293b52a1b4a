//! `Db::migrate`: proposes the migrations that the database lacks.

use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_actor::ReadError;

use super::Db;
use crate::command::Sql;
use crate::migration::plan::History;
use crate::{Application, Error, Migration, math, schema_check};

/// How long [`Db::migrate`] waits. This is long enough for the other nodes to start, and for a migration that works up
/// to its limits.
const MIGRATION_TIMEOUT: Duration = Duration::from_mins(30);
/// A migration that needs a version switch waits for it for half a minute.
const SWITCH_CHECKS: u32 = 300;
const SWITCH_CHECK_INTERVAL: Duration = Duration::from_millis(100);

impl<A: Application> Db<A> {
    /// Applies the migrations that the database does not have yet, and returns their number. Every node may call this at
    /// each start. It waits up to 30 minutes for a leader, and for each command.
    ///
    /// Either all new migrations are applied, or none. The exception is a list whose new migrations exceed
    /// `max_command_bytes` together. It is applied in parts, and a failure keeps the earlier parts.
    ///
    /// A new migration can be anywhere in the list, and runs after those that are applied. A list that lacks applied
    /// migrations is accepted if it has no new ones, so that an older program can still start. In an adopted database, the
    /// migrations that sqlx, diesel, refinery, goose or dbmate has recorded count as applied.
    ///
    /// Each migration must fit into `max_command_bytes`. A change between LF and CRLF does not count as an edit. The
    /// migrations are refused if they leave more violations of foreign keys than there were before, if one substitutes
    /// environment variables, or if a `--` comment ends with only a carriage return, which hides the next lines.
    ///
    /// # Errors
    /// [`Error::Refused`] if a migration fails or cannot run, or if an applied one was edited. After any error, it is safe
    /// to call this again.
    pub async fn migrate(&self, migrations: &[Migration]) -> Result<usize, Error> {
        let result = self.try_migrate(migrations).await;

        // The switch may be waiting for these migrations.
        if let Err(refusal @ Error::Refused { .. }) = &result
            && (!self.is_on_all_nodes().await || refusal.to_string().contains(math::NEEDS_UPGRADE))
            && let Ok(before) = self.raft.versions().await
            && self.raft.release_upgrade().await == Ok(true)
        {
            for _ in 0..SWITCH_CHECKS {
                blocking::unblock(|| std::thread::sleep(SWITCH_CHECK_INTERVAL)).await;
                let now = self.raft.versions().await.unwrap_or_default();
                if now.machine != before.machine || now.library != before.library {
                    break;
                }
            }
            return self.try_migrate(migrations).await;
        }

        result
    }

    async fn try_migrate(&self, migrations: &[Migration]) -> Result<usize, Error> {
        let propose = |list| self.propose::<usize>(Sql::Migrations(list), MIGRATION_TIMEOUT);
        // An empty list also waits for a leader, and gives a new cluster its secret for random numbers.
        propose(Vec::new()).await?;

        let mut history = self.migration_history().await?;
        let mut count = 0;
        while let Some(part) = history.next_part(migrations, self.raft.max_command_bytes())? {
            let refusal = match propose(part.list).await {
                Ok(applied) => {
                    count += applied.min(part.new_count);
                    None
                }
                Err(refusal @ Error::Refused { .. }) => Some(refusal),
                Err(error) => return Err(error),
            };

            // If another node has applied migrations meanwhile, the command was planned for an outdated history.
            let latest = self.migration_history().await?;
            if latest == history {
                return match refusal {
                    Some(refusal) => Err(refusal),
                    None => Ok(count),
                };
            }
            history = latest;
        }

        if count > 0
            && let Ok(pool) = self.stale().with_machine(|it| Arc::clone(&it.pool)).await
        {
            blocking::unblock(move || {
                schema_check::warn(schema_check::check(&pool.file, pool.setup, false))
            })
            .await;
        }
        Ok(count)
    }

    /// Reads the current history. A node that has just joined may have to catch up first.
    async fn migration_history(&self) -> Result<History, Error> {
        let deadline = Instant::now() + MIGRATION_TIMEOUT;
        // A program must also start on a node in the minority. The nodes check the planned command themselves.
        let db = Self {
            is_for_operator: true,
            ..self.current()
        };

        loop {
            match db.read(History::read).await {
                Err(Error::Read(ReadError::TimedOut { .. } | ReadError::Outvoted))
                    if Instant::now() < deadline => {}
                result => return result,
            }
        }
    }
}
