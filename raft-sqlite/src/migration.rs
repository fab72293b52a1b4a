//! Migrations: reading them from a folder, and applying them as one command.
//!
//! The table `raft_migrations` has the checksum of each applied migration, by its position in the list.

use std::fs;
use std::path::Path;

use rusqlite::fallible_iterator::FallibleIterator as _;
use rusqlite::{Batch, Connection};
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};

use crate::{Error, guard, schema, statement};

/// A script that changes the schema or the rows once. [`Db::migrate`](crate::Db::migrate) applies a list of them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Migration {
    /// The name in error messages and in the table `raft_migrations`.
    pub name: String,
    /// Any number of statements. Foreign keys are off while the statements run, and are checked after the last
    /// migration. `BEGIN`, `COMMIT` and `PRAGMA foreign_keys` are ignored.
    pub sql: String,
}

/// A migration in the log.
#[derive(Debug, Serialize, Deserialize)]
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
        let (name, sql) = (name.into(), sql.into());
        Self { name, sql }
    }

    /// Reads the migrations in a folder, in the order of the numbers or timestamps with which their names begin. It
    /// accepts the layouts of sqlx (`NAME.sql` and `NAME.up.sql`) and diesel (`NAME/up.sql`), and ignores
    /// `NAME.down.sql`, hidden files and files of other types.
    ///
    /// # Errors
    /// A file cannot be read, a name has no number or the same number as another, or the folder has no migration.
    pub fn from_dir(folder: impl AsRef<Path>) -> Result<Vec<Self>, Error> {
        let (folder, mut found) = (folder.as_ref(), Vec::new());
        for entry in fs::read_dir(folder).map_err(|error| Error::file(folder, error))? {
            let entry = entry.map_err(|error| Error::file(folder, error))?;
            let (path, name) = (
                entry.path(),
                entry.file_name().to_string_lossy().into_owned(),
            );
            let lowercase = name.to_ascii_lowercase();
            let file = match path.is_dir() {
                _ if name.starts_with('.') || lowercase.ends_with(".down.sql") => continue,
                true => path.join("up.sql"),
                false if lowercase.ends_with(".sql") => path.clone(),
                false => continue,
            };
            let no_number =
                || Error::file(&path, "the name of a migration must begin with its number");
            found.push((
                position(&name).ok_or_else(no_number)?,
                Self::new(name, read_script(&file)?),
            ));
        }
        found.sort_by_key(|(position, _)| *position);
        if let Some(pair) = found.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            let (first, second) = (&pair[0].1.name, &pair[1].1.name);
            return Err(Error::file(
                folder,
                format!("{first} and {second} have the same number"),
            ));
        }
        if found.is_empty() {
            return Err(Error::file(
                folder,
                "this folder has no NAME.sql and no NAME/up.sql",
            ));
        }
        Ok(found.into_iter().map(|(_, migration)| migration).collect())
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
}

fn read_script(file: &Path) -> Result<String, Error> {
    let bytes = fs::read(file).map_err(|error| Error::file(file, error))?;
    let text = String::from_utf8(bytes)
        .ok()
        .filter(|text| !text.contains('\0'));
    text.ok_or_else(|| Error::file(file, "this file is not UTF-8: save it in that encoding"))
}

/// Returns the sort key of a name such as `2_users` or `2026-01-31-120000_users`. diesel may add a counter to the time.
fn position(name: &str) -> Option<(u128, u128)> {
    let is_timestamp =
        name.starts_with("20") && name.get(4..5) == Some("-") && name.get(7..8) == Some("-");
    let start = name
        .chars()
        .take_while(|c| c.is_ascii_digit() || is_timestamp && *c == '-');
    let digits: String = start.filter(char::is_ascii_digit).collect();
    let (number, counter) = digits.split_at(if is_timestamp {
        digits.len().min(14)
    } else {
        digits.len()
    });
    Some((number.parse().ok()?, counter.parse().unwrap_or(0)))
}

/// Returns the checksums of the applied migrations.
pub(crate) fn applied(db: &Connection) -> rusqlite::Result<Vec<[u8; 32]>> {
    guard::trusted(|| {
        if !schema::has_table(db, "raft_migrations")? {
            return Ok(Vec::new());
        }
        let mut select = db.prepare("SELECT checksum FROM main.raft_migrations ORDER BY number")?;
        select.query_map([], |row| row.get(0))?.collect()
    })
}

/// Notes that a migration is applied.
pub(crate) fn record(db: &Connection, migration: &ProposedMigration) -> rusqlite::Result<()> {
    guard::trusted(|| {
        db.execute_batch(
            "CREATE TABLE IF NOT EXISTS main.raft_migrations
             (number INTEGER PRIMARY KEY, name TEXT NOT NULL, checksum BLOB NOT NULL)",
        )?;
        let sql = "INSERT INTO main.raft_migrations (name, checksum) VALUES (?1, ?2)";
        db.execute(sql, (&migration.name, migration.checksum))
            .map(drop)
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
    let Some(new) = migrations
        .get(applied.len()..)
        .filter(|new| !new.is_empty())
    else {
        return Ok(0);
    };
    let before = schema::count_orphans(db)?;
    for migration in new {
        let missing = || Error::refuse("the command lacks the text of a new migration");
        let sql = migration.sql.as_ref().ok_or_else(missing)?;
        run_script(db, sql).map_err(|error| error.at(&format!("migration {}", migration.name)))?;
        record(db, migration)?;
    }
    // One migration may break foreign keys that a later migration repairs.
    let after = schema::count_orphans(db)?;
    match after.last_table.filter(|_| after.count > before.count) {
        Some(table) => Err(Error::refuse(format!(
            "the migrations leave rows that violate a foreign key, for example in the table {table}. Foreign keys are \
             off in a migration, so delete or update the child rows explicitly"
        ))),
        None => Ok(new.len()),
    }
}

/// Runs each statement to its end. `execute_batch` would stop at the first row.
pub(crate) fn run_script(db: &Connection, sql: &str) -> Result<(), Error> {
    statement::check_text(sql)?;
    let mut statements = Batch::new(db, sql);
    while let Some(mut statement) = statements.next()? {
        let mut rows = statement.query([])?;
        while rows.next()?.is_some() {}
    }
    Ok(())
}
