//! Refuses an `ALTER TABLE` that changes the meaning of an existing expression.
//!
//! In `WHERE state != "deleted"`, the quoted word is a text until the table gets a column with that name. SQLite would
//! then report the index as corrupt. Only a scan of the table shows whether that has happened.
//!
//! Invariant: which tables are scanned depends only on the schema, so it is the same on every node.

use std::collections::{BTreeMap, BTreeSet};

use rusqlite::Connection;

use crate::schema::{names, quote};
use crate::tokens::is_word_char;
use crate::{Error, guard, rules};

/// Finds the tables that have a generated column, a partial index or an index on an expression.
const TABLES_WITH_EXPRESSIONS: &str = "SELECT s.name FROM main.sqlite_schema s WHERE s.type = 'table' AND s.rootpage > 0
    AND (EXISTS (SELECT 1 FROM pragma_table_xinfo(s.name, 'main') WHERE hidden > 1)
        OR EXISTS (SELECT 1 FROM pragma_index_list(s.name, 'main') i, pragma_index_xinfo(i.name, 'main') c
            WHERE i.partial OR c.cid = -2))";
/// Finds the partial indexes of a table, and its indexes on expressions.
const INDEXES_WITH_EXPRESSIONS: &str = "SELECT s.name, lower(s.sql) FROM pragma_index_list(?1, 'main') i, main.sqlite_schema s
    WHERE s.type = 'index' AND s.name = i.name
        AND (i.partial OR EXISTS (SELECT 1 FROM pragma_index_xinfo(i.name, 'main') WHERE cid = -2))";

/// The tables with expressions, by their rowid in `sqlite_schema`, which stays the same when a table is renamed.
#[derive(Default)]
pub(crate) struct Expressions(BTreeMap<i64, Table>);

/// The columns and the SQL are in lower case.
#[derive(Default)]
struct Table {
    name: String,
    sql: String,
    columns: BTreeSet<String>,
    has_generated_column: bool,
    /// The SQL of each index with an expression, by its name.
    indexes: BTreeMap<String, String>,
}

impl Expressions {
    /// Reads the schema between two commands. A schema can make that fail, for example with a table that hides one of
    /// SQLite's own. That must not stop the node, so it only lets the next [`check`](Self::check) fail.
    pub(crate) fn load(db: &Connection) -> rusqlite::Result<Self> {
        match Self::read(db) {
            Err(error) if !crate::error::sqlite_code(&error).is_some_and(guard::is_fault) => {
                Ok(Self::default())
            }
            result => result,
        }
    }

    fn read(db: &Connection) -> rusqlite::Result<Self> {
        let tables = names(db, TABLES_WITH_EXPRESSIONS)?
            .into_iter()
            .map(|name| Table::read(db, name))
            .collect::<Result<_, _>>()?;
        Ok(Self(tables))
    }

    /// Checks the tables if the running command has altered one. `self` is from before that command.
    pub(crate) fn check(&self, db: &Connection) -> Result<(), Error> {
        let altered = guard::altered_tables();
        if altered.is_empty() {
            return Ok(());
        }

        let tables = if rules::are_at_least(rules::VERSION_4) {
            self.affected_tables(Self::read(db)?, &altered)
        } else {
            names(db, TABLES_WITH_EXPRESSIONS)?
        };
        tables.iter().try_for_each(|table| scan(db, table))
    }

    fn affected_tables(&self, now: Self, altered: &BTreeSet<String>) -> Vec<String> {
        let new_table = Table::default();
        let is_affected = |rowid: &i64, table: &Table| {
            let before = self.0.get(rowid).unwrap_or(&new_table);
            // Several changes can lead back to the same text, and a renamed table has another name now.
            let is_altered =
                table.sql != before.sql || altered.contains(&table.name.to_ascii_lowercase());
            is_altered && table.may_have_changed(before)
        };

        now.0
            .into_iter()
            .filter(|(rowid, table)| is_affected(rowid, table))
            .map(|(_, table)| table.name)
            .collect()
    }
}

impl Table {
    /// Returns the table with its rowid in `sqlite_schema`.
    fn read(db: &Connection, name: String) -> rusqlite::Result<(i64, Self)> {
        let definition =
            "SELECT rowid, lower(sql) FROM main.sqlite_schema WHERE type = 'table' AND name = ?1";
        let (rowid, sql) = db.query_row(definition, [&name], |row| {
            Ok((row.get(0)?, lossy_text(row, 1)?))
        })?;

        let columns = db
            .prepare("SELECT lower(name), hidden > 1 FROM pragma_table_xinfo(?1, 'main')")?
            .query_map([&name], |row| Ok((lossy_text(row, 0)?, row.get(1)?)))?
            .collect::<Result<Vec<(String, bool)>, _>>()?;
        let indexes = db
            .prepare(INDEXES_WITH_EXPRESSIONS)?
            .query_map([&name], |row| {
                Ok((lossy_text(row, 0)?, lossy_text(row, 1)?))
            })?
            .collect::<Result<_, _>>()?;

        let table = Self {
            name,
            sql,
            has_generated_column: columns.iter().any(|(_, is_generated)| *is_generated),
            columns: columns.into_iter().map(|(column, _)| column).collect(),
            indexes,
        };
        Ok((rowid, table))
    }

    /// Whether an expression can have another meaning than in `before`.
    fn may_have_changed(&self, before: &Self) -> bool {
        // The command may have created an index between two changes of the columns.
        let has_new_index = self
            .indexes
            .keys()
            .any(|name| !before.indexes.contains_key(name));
        // A dropped use of a name and a new use can add up to the same count.
        let is_reduced =
            guard::has_reduced_table(&before.name) || guard::has_reduced_table(&self.name);

        has_new_index || is_reduced || self.uses() != before.uses()
    }

    /// Counts how often the expressions may contain the name of each column. Unlike a list of the added names, this also
    /// shows a name that one command has added and then renamed.
    fn uses(&self) -> BTreeMap<&str, usize> {
        self.columns
            .iter()
            .map(|column| (column.as_str(), self.count_uses(column)))
            .filter(|(_, count)| *count > 0)
            .collect()
    }

    fn count_uses(&self, column: &str) -> usize {
        // In SQL, such a name is spelled differently.
        if column.contains(['"', '\'', '`']) {
            return 1;
        }

        let mut count = self
            .indexes
            .values()
            .map(|sql| count_word(sql, column))
            .sum();
        if self.has_generated_column {
            // The first occurrence declares the column.
            count += count_word(&self.sql, column).saturating_sub(1);
        }
        count
    }
}

/// An adopted database can have a schema that is not UTF-8.
fn lossy_text(row: &rusqlite::Row<'_>, column: usize) -> rusqlite::Result<String> {
    Ok(String::from_utf8_lossy(row.get_ref(column)?.as_bytes()?).into_owned())
}

/// Counts how often `word` is in `text`, unless it is a part of a longer word.
fn count_word(text: &str, word: &str) -> usize {
    text.match_indices(word)
        .filter(|(at, _)| !text[..*at].ends_with(is_word_char))
        .filter(|(at, _)| !text[at + word.len()..].starts_with(is_word_char))
        .count()
}

fn scan(db: &Connection, table: &str) -> Result<(), Error> {
    let mut check = db.prepare(&format!("PRAGMA main.integrity_check({})", quote(table)))?;
    for problem in check.query_map([], |row| row.get::<_, String>(0))? {
        match problem? {
            problem if problem == "ok" || problem.starts_with("CHECK constraint") => {}
            // The pages themselves are damaged, which is a fault of this node.
            problem if problem.starts_with("***") => {
                guard::on_log(rusqlite::ffi::SQLITE_CORRUPT, &problem)
            }
            _ => return Err(guard::invalid_schema()),
        }
    }
    Ok(())
}
