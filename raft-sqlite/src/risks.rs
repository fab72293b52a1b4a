//! Finds what can make a restarted node apply commands differently from the other nodes.
//!
//! Invariant: a finding only causes a warning. A refusal would stop released programs, or change the replay of a log.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use raft_actor::monitoring::HealthWarning;
use rusqlite::hooks::{AuthAction, AuthContext, Authorization};
use rusqlite::{Connection, OptionalExtension as _};

use crate::copy::Setup;
use crate::schema;

const SAMPLES: &str = "the rows of sqlite_stat4 make a query's plan depend on when it was compiled. Run `raftctl sql \
                       --write \"DELETE FROM sqlite_stat4\"`";
const SETUP_OPTIMIZES: &str = "`Application::setup` runs PRAGMA optimize, which gives only this node new statistics. \
                               Remove that statement";
const SETUP_WRITES: &str =
    "`Application::setup` writes to this node's database. Move the write into a migration";

/// The findings for the connection that applies commands.
pub(crate) struct Risks {
    of_setup: Option<HealthWarning>,
    of_samples: Option<HealthWarning>,
}

impl Risks {
    /// Runs the application's `setup`, and watches what it does. The caller must replace the hooks of `db` afterwards.
    pub(crate) fn run_setup(db: &mut Connection, setup: Setup) -> rusqlite::Result<Self> {
        let has_committed = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_committed);
        db.commit_hook(Some(move || {
            flag.store(true, Relaxed);
            false
        }))?;

        // This PRAGMA writes only at some starts, and never in a new database.
        let has_optimized = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&has_optimized);
        db.authorizer(Some(move |request: AuthContext<'_>| {
            if let AuthAction::Pragma { pragma_name, .. } = request.action
                && pragma_name.eq_ignore_ascii_case("optimize")
            {
                flag.store(true, Relaxed);
            }
            Authorization::Allow
        }))?;

        setup(db)?;

        let of_setup = if has_optimized.load(Relaxed) {
            Some(warn(SETUP_OPTIMIZES))
        } else if has_committed.load(Relaxed) {
            Some(warn(&describe_write(db)?))
        } else {
            None
        };
        Ok(Self {
            of_setup,
            of_samples: None,
        })
    }

    /// Looks for samples in the committed state. The check only advises, so its own failure is no error.
    pub(crate) fn check_samples(&mut self, db: &Connection) {
        if has_samples(db).unwrap_or(false) {
            self.of_samples.get_or_insert_with(|| warn(SAMPLES));
        } else {
            self.of_samples = None;
        }
    }

    /// The warning about `setup` comes first, because `setup` may write new samples at each start.
    pub(crate) fn warning(&self) -> Option<HealthWarning> {
        self.of_setup.or(self.of_samples)
    }
}

/// Removes the samples from a first state. The statistics in `sqlite_stat1` stay, because they give every node the same
/// plans.
pub(crate) fn delete_samples(db: &Connection) -> rusqlite::Result<()> {
    if has_samples(db)? {
        db.execute_batch("DELETE FROM main.sqlite_stat4")?;
    }
    Ok(())
}

/// With samples, SQLite evaluates functions such as `unixepoch()` while it chooses a plan, and caches that plan.
fn has_samples(db: &Connection) -> rusqlite::Result<bool> {
    if !schema::has_table(db, "sqlite_stat4")? {
        return Ok(false);
    }
    db.prepare("SELECT 1 FROM main.sqlite_stat4")?.exists([])
}

fn describe_write(db: &Connection) -> rusqlite::Result<String> {
    let sql = "SELECT type || ' ' || name FROM temp.sqlite_schema";
    let temporary: Option<String> = db.query_row(sql, [], |row| row.get(0)).optional()?;

    Ok(match temporary {
        Some(object) => format!(
            "`Application::setup` creates the temporary {object:.50}, which the next schema change drops. Create it \
             in a migration, without TEMP"
        ),
        None => SETUP_WRITES.to_owned(),
    })
}

fn warn(cause: &str) -> HealthWarning {
    let warning = HealthWarning::replicas_may_differ(cause);
    tracing::warn!("{warning}");
    warning
}
