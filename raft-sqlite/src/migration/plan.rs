//! Decides what to propose for a list of migrations.
//!
//! The nodes compare a proposed list with `raft_migrations` by position. So the sender matches its list against that
//! table, and proposes the table's rows in their stored order, followed by the migrations that are new.
//!
//! Invariant: if the sender can tell that a new migration cannot run, it proposes none of them.

use std::collections::BTreeSet;

use rusqlite::Connection;

use super::folder::version;
use super::other_tools::OtherRecords;
use super::script::{is_code, script};
use super::{Migration, ProposedMigration, UNKNOWN_MIGRATIONS};
use crate::{Error, command, schema};

/// The room in a command for everything but the migrations.
const OVERHEAD_BYTES: usize = 64;

/// The migrations that a database has.
#[derive(PartialEq)]
pub(crate) struct History {
    applied: Vec<ProposedMigration>,
    others: OtherRecords,
    /// Whether the database was imported with tables, but without a record of its migrations.
    is_unknown: bool,
}

/// The content of one command.
pub(crate) struct Part {
    pub(crate) list: Vec<ProposedMigration>,
    /// How many migrations at the end of the list run. The others are applied already.
    pub(crate) new_count: usize,
}

/// A migration in the program's list.
struct Listed<'a> {
    position: usize,
    migration: &'a Migration,
    /// The row that `raft_migrations` has once the migration is applied.
    row: ProposedMigration,
}

/// What remains after each row of `raft_migrations` was paired with a migration of the list.
struct Matching<'a, 'r> {
    /// The migrations without a row.
    unapplied: Vec<Listed<'a>>,
    /// The rows without a migration.
    unlisted: Vec<&'r ProposedMigration>,
    /// The highest position in the list of a migration that has a row.
    last_applied: Option<usize>,
}

impl<'a, 'r> Matching<'a, 'r> {
    fn new(migrations: &'a [Migration], applied: &'r [ProposedMigration]) -> Self {
        let listed = migrations
            .iter()
            .enumerate()
            .map(|(position, migration)| Listed {
                position,
                migration,
                row: migration.proposed(true),
            });
        let mut matching = Self {
            unapplied: listed.collect(),
            unlisted: applied.iter().collect(),
            last_applied: None,
        };

        // A migration that was only renamed is still applied. But two migrations can have the same text, so those that
        // have kept their names are paired first.
        matching.remove_pairs(|a, b| a.checksum == b.checksum && a.name == b.name);
        matching.remove_pairs(|a, b| a.checksum == b.checksum);
        matching
    }

    /// Pairs each remaining row with the first remaining migration for which `is_same` returns true.
    fn remove_pairs(&mut self, is_same: fn(&ProposedMigration, &ProposedMigration) -> bool) {
        for row in std::mem::take(&mut self.unlisted) {
            let found = self
                .unapplied
                .iter()
                .position(|listed| is_same(&listed.row, row));
            let Some(at) = found else {
                self.unlisted.push(row);
                continue;
            };

            let position = self.unapplied.remove(at).position;
            if self.last_applied.is_none_or(|last| last < position) {
                self.last_applied = Some(position);
            }
        }
    }
}

impl History {
    pub(crate) fn read(db: &Connection) -> Result<Self, Error> {
        let mut applied = Vec::new();
        if schema::has_table(db, "raft_migrations")? {
            let mut select =
                db.prepare("SELECT name, checksum FROM main.raft_migrations ORDER BY number")?;
            let rows = select.query_map([], |row| {
                Ok(ProposedMigration {
                    name: row.get(0)?,
                    checksum: row.get(1)?,
                    sql: None,
                })
            })?;
            applied = rows.collect::<Result<_, _>>()?;
        }

        let others = OtherRecords::read(db)?;
        let is_unknown = applied.is_empty() && schema::has_table(db, UNKNOWN_MIGRATIONS)?;
        Ok(Self {
            applied,
            others,
            is_unknown,
        })
    }

    /// Returns the next command, which has at most `max_bytes`, or `None` if the database has all migrations.
    pub(crate) fn next_part(
        &self,
        migrations: &[Migration],
        max_bytes: usize,
    ) -> Result<Option<Part>, Error> {
        let (adopted, new): (Vec<_>, Vec<_>) = self
            .unrecorded(migrations)?
            .into_iter()
            .partition(|migration| self.others.contains(&migration.name));
        self.check_other_records(migrations, &adopted, &new)?;
        self.check_adoption(&adopted, &new)?;

        // An empty script records a migration without running it.
        let mut scripts: Vec<_> = adopted
            .iter()
            .map(|migration| migration.with_script(String::new()))
            .collect();
        for migration in &new {
            let sql = script(migration).map_err(|why| {
                Error::refuse(format!(
                    "migration {} cannot run, because {why}",
                    migration.name
                ))
            })?;
            scripts.push(migration.with_script(sql));
        }
        if scripts.is_empty() {
            return Ok(None);
        }

        scripts.truncate(self.fitting_count(&scripts, max_bytes)?);
        self.log_adoption(&adopted);

        let new_count = scripts.len().saturating_sub(adopted.len());
        let list = [self.applied.clone(), scripts].concat();
        Ok(Some(Part { list, new_count }))
    }

    /// Fails if an imported database may already have one of the `new` migrations, or may lack a part of an `adopted` one.
    fn check_adoption(&self, adopted: &[&Migration], new: &[&Migration]) -> Result<(), Error> {
        const IMPORT_AGAIN: &str =
            "delete the data folder, and import a copy that `write_first_state` has made";

        if self.is_unknown
            && let Some(first) = new.first()
        {
            return Err(Error::refuse(format!(
                "the first state had tables, but no known record of its migrations, so {} may run a second time. If the \
                 database has some of the migrations, {IMPORT_AGAIN}. If it has none, execute `DROP TABLE \
                 {UNKNOWN_MIGRATIONS}`",
                first.name
            )));
        }

        if !self.applied.is_empty() {
            return Ok(());
        }
        match adopted
            .iter()
            .find(|migration| self.others.has_other_text(migration))
        {
            Some(edited) => Err(Error::refuse(format!(
                "{} has the number of migration {}, but another checksum. Restore the text that was applied, and add changes \
                 as a new migration. If the database does have this text's effect, {IMPORT_AGAIN}",
                self.others.tables.join(" and "),
                edited.name
            ))),
            None => Ok(()),
        }
    }

    fn log_adoption(&self, adopted: &[&Migration]) {
        let tables = self.others.tables.join(" and ");
        for migration in adopted {
            tracing::info!(
                "migration {} does not run, because {tables} has it",
                migration.name
            );
        }
    }

    /// Returns the migrations that `raft_migrations` lacks and that are not ignored, in the order of the list.
    ///
    /// # Errors
    /// The list has a new migration, and also lacks an applied one. The new one may then be an edit of the applied one,
    /// and must not run on top of it.
    fn unrecorded<'a>(&self, migrations: &'a [Migration]) -> Result<Vec<&'a Migration>, Error> {
        let Matching {
            mut unapplied,
            unlisted,
            last_applied,
        } = Matching::new(migrations, &self.applied);

        if let Some(last_applied) = last_applied {
            self.drop_ignored_code(&mut unapplied, last_applied);
        }
        let new: Vec<_> = unapplied.iter().map(|listed| listed.migration).collect();

        // An older program lacks the newest migrations, and can start as long as it has none of its own.
        if unlisted.is_empty() || new.is_empty() {
            return Ok(new);
        }

        let edited = unlisted
            .iter()
            .find(|row| new.iter().any(|file| file.name == row.name));
        let reason = match edited {
            Some(row) => format!(
                "{} differs from what was applied. Restore the earlier text, and add changes as a new migration",
                row.name
            ),
            None => format!(
                "the list differs from what was applied: it lacks the applied migration {}, and has the new migration \
                 {}. Restore the applied migration",
                unlisted[0].name, new[0].name
            ),
        };
        Err(Error::refuse(reason))
    }

    /// Earlier releases ignored migrations in Rust or Go, and such a cluster must keep starting. So this drops such code
    /// from `unapplied` if a later migration is applied, or if there is no new SQL that could depend on it.
    fn drop_ignored_code(&self, unapplied: &mut Vec<Listed<'_>>, last_applied: usize) {
        let has_new_sql = unapplied.iter().any(|listed| !is_code(listed.migration));

        unapplied.retain(|listed| {
            let name = &listed.migration.name;
            let is_ignored =
                is_code(listed.migration) && (listed.position < last_applied || !has_new_sql);
            if is_ignored && !self.others.contains(name) {
                tracing::warn!(
                    "migration {name} is not applied, because it is a program: replace it with a SQL file"
                );
            }
            !is_ignored
        });
    }

    /// Fails unless the records of other tools show for certain that `adopted` is applied, and `new` is not.
    fn check_other_records(
        &self,
        all: &[Migration],
        adopted: &[&Migration],
        new: &[&Migration],
    ) -> Result<(), Error> {
        let tables = self.others.tables.join(" and ");

        if let Some(failed) = self.others.failed
            && new.iter().any(|file| version(&file.name) == Some(failed))
        {
            return Err(Error::refuse(format!(
                "according to {tables}, migration {failed} has failed, and may be applied in part. Undo or finish it, and \
                 correct that table"
            )));
        }

        if !self.applied.is_empty() {
            // The first call has recorded what the other tools had applied. This list may have its own numbers.
            if let Some(file) = adopted.iter().find(|file| !is_code(file)) {
                return Err(Error::refuse(format!(
                    "{} was not in the list before, but {tables} has its number. If it is new, drop {tables}. Otherwise, \
                     remove it from the list",
                    file.name
                )));
            }
            return Ok(());
        }

        // Older files may have been deleted. Anything else suggests that the list has other numbers than the records.
        let recorded = &self.others.versions;
        let listed: BTreeSet<_> = all.iter().filter_map(|file| version(&file.name)).collect();
        let Some(highest_unlisted) = recorded.difference(&listed).last() else {
            return Ok(());
        };

        let lacks_latest = !all.is_empty() && recorded.last() == Some(highest_unlisted);
        let has_older_new_migration = new
            .iter()
            .any(|file| version(&file.name).is_none_or(|number| number < *highest_unlisted));
        if lacks_latest || has_older_new_migration {
            return Err(Error::refuse(format!(
                "according to {tables}, the database has migration {highest_unlisted}, but no name in the list \
                 begins with that number. Pass all migrations with their original names. If none in the list is \
                 applied, drop {tables} first"
            )));
        }
        Ok(())
    }

    /// Returns how many of `scripts` fit into the first command. Fails if any of them would not even fit into its own.
    fn fitting_count(
        &self,
        scripts: &[ProposedMigration],
        max_bytes: usize,
    ) -> Result<usize, Error> {
        let mut earlier_bytes = OVERHEAD_BYTES + command::encode(&self.applied)?.len();
        let mut total_bytes = earlier_bytes;
        let mut count = 0;

        for script in scripts {
            let bytes = command::encode(script)?.len();
            if earlier_bytes + bytes > max_bytes {
                return Err(Error::refuse(format!(
                    "migration {} needs a command of {} bytes, but the limit is {max_bytes}. Split it into several \
                     migrations, or raise `max_command_bytes` on all nodes",
                    script.name,
                    earlier_bytes + bytes
                )));
            }

            earlier_bytes += bytes - script.sql.as_ref().map_or(0, String::len);
            total_bytes += bytes;
            if total_bytes <= max_bytes {
                count += 1;
            }
        }

        Ok(count)
    }
}
