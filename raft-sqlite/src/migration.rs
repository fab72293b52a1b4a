//! Migrations, and how a node applies a list of them as one command.
//!
//! The table `raft_migrations` has the checksum of each applied migration, by its position in the list.
//!
//! Invariant: [`apply_all`] changes only with a library version, because old logs must replay with the same results. Apart
//! from [`orphans`], the submodules run on the sender, and decide what is proposed.

mod folder;
pub(crate) mod orphans;
mod other_tools;
pub(crate) mod plan;
mod script;

use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::{Batch, Connection};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use self::orphans::OrphanCheck;
use crate::{Error, guard, schema, statement};

/// A script that changes the schema or the rows once. [`Db::migrate`](crate::Db::migrate) applies a list of them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Migration {
    /// The name in error messages and in the table `raft_migrations`.
    pub name: String,
    /// Any number of statements. Foreign keys are off while the statements run, and are checked after the last
    /// migration. The "down" sections of goose and dbmate are left out, and so are `BEGIN`, `COMMIT`,
    /// `VACUUM`, `ANALYZE` and the PRAGMAs that tune a connection or a file.
    pub sql: String,
}

/// A migration in the log.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct ProposedMigration {
    name: String,
    #[serde(with = "serde_bytes")]
    checksum: [u8; 32],
    /// `None` if the proposer knows that the migration is applied.
    sql: Option<String>,
}

impl Migration {
    /// Creates a migration, for example with `include_str!`.
    #[must_use]
    pub fn new(name: impl Into<String>, sql: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            sql: sql.into(),
        }
    }

    /// Returns the migration for the log. Its checksum does not depend on the line ends of a checkout.
    pub(crate) fn proposed(&self, is_applied: bool) -> ProposedMigration {
        let sql = self.sql.trim_start_matches('\u{feff}');
        ProposedMigration {
            name: self.name.clone(),
            checksum: Sha256::digest(sql.replace('\r', "")).into(),
            sql: (!is_applied).then(|| sql.to_owned()),
        }
    }

    /// Returns the migration for the log, with the checksum of its whole text, but with `script` as the text to run.
    fn with_script(&self, script: String) -> ProposedMigration {
        ProposedMigration {
            sql: Some(script),
            ..self.proposed(true)
        }
    }
}

/// Returns the checksums of the applied migrations.
fn applied(db: &Connection) -> rusqlite::Result<Vec<[u8; 32]>> {
    guard::trusted(|| {
        if !schema::has_table(db, "raft_migrations")? {
            return Ok(Vec::new());
        }

        let mut select = db.prepare("SELECT checksum FROM main.raft_migrations ORDER BY number")?;
        select.query_map([], |row| row.get(0))?.collect()
    })
}

/// An empty table that marks an imported database whose migrations are not known. They must not run again.
pub(crate) const UNKNOWN_MIGRATIONS: &str = "raft_unknown_migrations";

pub(crate) fn create_table(db: &Connection) -> rusqlite::Result<()> {
    db.execute_batch(
        "CREATE TABLE IF NOT EXISTS main.raft_migrations
             (number INTEGER PRIMARY KEY, name TEXT NOT NULL, checksum BLOB NOT NULL)",
    )
}

/// Marks an imported database that has tables, but no known record of the migrations that have created them.
pub(crate) fn mark_if_unknown(db: &Connection) -> Result<(), Error> {
    let has_tables = schema::has_user_tables(db)?;
    let has_record = schema::has_table(db, "raft_migrations")?
        || !other_tools::OtherRecords::read(db)?.tables.is_empty();
    if has_tables && !has_record {
        db.execute_batch(&format!(
            "CREATE TABLE IF NOT EXISTS {UNKNOWN_MIGRATIONS} (unused)"
        ))?;
    }
    Ok(())
}

/// Notes that a migration is applied.
pub(crate) fn record(db: &Connection, migration: &ProposedMigration) -> rusqlite::Result<()> {
    guard::trusted(|| {
        create_table(db)?;
        let sql = "INSERT INTO main.raft_migrations (name, checksum) VALUES (?1, ?2)";
        db.execute(sql, (&migration.name, migration.checksum))?;
        Ok(())
    })
}

/// Applies the new migrations in the list, and returns their number. Foreign keys must be off.
pub(crate) fn apply_all(db: &Connection, migrations: &[ProposedMigration]) -> Result<usize, Error> {
    let applied = applied(db)?;
    for (number, (migration, checksum)) in (1..).zip(migrations.iter().zip(&applied)) {
        if migration.checksum != *checksum {
            return Err(Error::refuse(format!(
                "{} differs from what was applied as migration {number}. Restore the earlier text and order, and add \
                 changes as a new migration at the end",
                migration.name
            )));
        }
    }

    if migrations.len() <= applied.len() {
        return Ok(0);
    }
    let new = &migrations[applied.len()..];

    let mut orphans = OrphanCheck::begin(db)?;
    for migration in new {
        let Some(sql) = &migration.sql else {
            return Err(Error::refuse(
                "the command lacks the text of a new migration",
            ));
        };
        run_script(db, sql, || orphans.before_statement(db))
            .map_err(|error| error.at(&format!("migration {}", migration.name)))?;
        record(db, migration)?;
    }

    // One migration may break foreign keys that a later migration repairs.
    orphans.finish(db)?;
    Ok(new.len())
}

/// Runs each statement to its end. `execute_batch` would stop at the first row. `on_prepared` is called before each
/// statement runs.
pub(crate) fn run_script(
    db: &Connection,
    sql: &str,
    mut on_prepared: impl FnMut() -> rusqlite::Result<()>,
) -> Result<(), Error> {
    statement::check_text(sql)?;
    let mut statements = Batch::new(db, sql);
    while let Some(mut statement) = statements.next()? {
        on_prepared()?;
        let mut rows = statement.query([])?;
        while rows.next()?.is_some() {}
    }
    Ok(())
}
