//! Checks that migrations leave no more *orphans* than they have found: rows that violate a foreign key.
//!
//! Counting reads the whole table. So from library version 4 on, a table is counted only if a statement can affect it, just
//! before the first such statement and at the end.

use std::collections::BTreeSet;

use rusqlite::Connection;

use crate::authorizer::ChangedTables;
use crate::{Error, guard, rules, schema};

pub(super) struct OrphanCheck {
    /// The tables that no statement has affected so far, each with its parent tables in lower case.
    unaffected: Vec<(String, Vec<String>)>,
    /// The orphans that the other tables had at the beginning.
    count_before: u64,
}

impl OrphanCheck {
    pub(super) fn begin(db: &Connection) -> rusqlite::Result<Self> {
        let mut check = Self {
            unaffected: Vec::new(),
            count_before: 0,
        };

        guard::trusted(|| {
            for table in schema::tables(db)? {
                if rules::are_at_least(rules::VERSION_4) {
                    let parents = parents(db, &table)?;
                    check.unaffected.push((table, parents));
                } else {
                    check.count_before += count(db, &table)?;
                }
            }
            Ok(check)
        })
    }

    /// Counts the orphans of the tables that a statement can affect. Call this after preparing it, and before running it.
    pub(super) fn before_statement(&mut self, db: &Connection) -> rusqlite::Result<()> {
        let changed = guard::take_changed_tables();
        let affected = self
            .unaffected
            .extract_if(.., |(table, parents)| is_affected(table, parents, &changed));

        for (table, _) in affected {
            self.count_before += guard::trusted(|| count(db, &table))?;
        }
        Ok(())
    }

    /// Refuses the migrations if there are more orphans than before.
    pub(super) fn finish(self, db: &Connection) -> Result<(), Error> {
        let unaffected: BTreeSet<_> = self
            .unaffected
            .into_iter()
            .map(|(table, _)| table)
            .collect();
        let orphans = guard::trusted(|| {
            let mut tables = schema::tables(db)?;
            tables.retain(|table| !unaffected.contains(table));
            Orphans::of(db, tables)
        })?;

        match orphans.last_table {
            Some(table) if orphans.count > self.count_before => Err(Error::refuse(format!(
                "the migrations leave rows that violate a foreign key, for example in the table {table}. Foreign keys are \
                 off in a migration, so delete or update the child rows explicitly"
            ))),
            _ => Ok(()),
        }
    }
}

/// The rows that violate a foreign key.
#[derive(Default)]
pub(crate) struct Orphans {
    pub(crate) count: u64,
    pub(crate) last_table: Option<String>,
}

impl Orphans {
    pub(crate) fn of(db: &Connection, tables: Vec<String>) -> rusqlite::Result<Self> {
        let mut orphans = Self::default();
        for table in tables {
            let count = count(db, &table)?;
            if count > 0 {
                orphans.count += count;
                orphans.last_table = Some(table);
            }
        }
        Ok(orphans)
    }
}

fn is_affected(table: &str, parents: &[String], changed: &ChangedTables) -> bool {
    changed.can_affect(&table.to_ascii_lowercase())
        || parents
            .iter()
            .any(|parent| changed.can_affect_children_of(parent))
}

fn parents(db: &Connection, table: &str) -> rusqlite::Result<Vec<String>> {
    db.prepare(r#"SELECT lower("table") FROM pragma_foreign_key_list(?1, 'main')"#)?
        .query_map([table], |row| row.get(0))?
        .collect()
}

fn count(db: &Connection, table: &str) -> rusqlite::Result<u64> {
    let sql = "SELECT count(*) FROM pragma_foreign_key_check(?1, 'main')";
    match db.query_row(sql, [table], |row| row.get::<_, i64>(0)) {
        // A key whose parent column is not unique cannot be checked.
        Err(error) if error.sqlite_error_code() == Some(rusqlite::ErrorCode::Unknown) => Ok(0),
        count => Ok(count?.cast_unsigned()),
    }
}
