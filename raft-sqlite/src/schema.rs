//! Inspects the schema, and removes from it what would not be the same after a restart.

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OptionalExtension as _};

use crate::{Error, guard};

/// Finds a table in which `CREATE TABLE … AS` has invented a random name for the sixth column of the same name.
const RANDOM_COLUMN: &str = r#"SELECT name FROM main.sqlite_schema
    WHERE type = 'table' AND sql GLOB '*:4"*:[0-9][0-9][0-9][0-9][0-9]*"*'"#;
/// Finds a table with a foreign key to a table of the crate, which could make the crate's own writes fail.
const RESERVED_PARENT: &str = r#"SELECT s.name FROM main.sqlite_schema s, pragma_foreign_key_list(s.name, 'main') k
    WHERE s.type = 'table' AND lower(k."table") IN ('raft_records', 'raft_meta', 'raft_migrations')"#;

pub(crate) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub(crate) fn has_table(db: &Connection, name: &str) -> rusqlite::Result<bool> {
    db.prepare("SELECT 1 FROM main.sqlite_schema WHERE lower(name) = ?1")?
        .exists([name])
}

/// Returns the name and the definition of each table that is not virtual.
pub(crate) fn tables(db: &Connection) -> rusqlite::Result<Vec<(String, String)>> {
    let sql = "SELECT name, sql FROM main.sqlite_schema WHERE type = 'table' AND rootpage > 0 ORDER BY name";
    db.prepare(sql)?
        .query_map([], |row| row.try_into())?
        .collect()
}

/// Makes the connection read the schema again, so that it is in the same state as a new connection.
pub(crate) fn reload(db: &Connection) -> rusqlite::Result<()> {
    db.flush_prepared_statement_cache();
    db.execute_batch("PRAGMA writable_schema = RESET; SELECT 1 FROM main.sqlite_schema LIMIT 0")
}

/// Calls `call` while foreign keys are neither checked nor followed. Unlike the PRAGMA, this works in a transaction.
pub(crate) fn without_foreign_keys<T>(
    db: &Connection,
    call: impl FnOnce() -> T,
) -> rusqlite::Result<T> {
    let before = db.db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY)?;
    db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, false)?;
    let result = call();
    db.set_db_config(DbConfig::SQLITE_DBCONFIG_ENABLE_FKEY, before)?;
    Ok(result)
}

/// Ends a command that may have changed the schema: drops its temporary objects, and refuses what is not safe.
pub(crate) fn finish_change(db: &Connection, has_meta: bool) -> Result<(), Error> {
    // Triggers and views come first, and virtual tables drop their own tables.
    let sql = "SELECT type, name FROM temp.sqlite_schema WHERE type != 'index' ORDER BY rootpage";
    let temporary = db
        .prepare(sql)?
        .query_map([], |row| row.try_into())?
        .collect::<Result<Vec<(String, String)>, _>>()?;
    for (kind, name) in temporary {
        let sql = format!("DROP {kind} IF EXISTS temp.{}", quote(&name));
        without_foreign_keys(db, || db.execute_batch(&sql))??;
    }
    let find = |sql| {
        db.query_row(sql, [], |row| row.get::<_, String>(0))
            .optional()
    };
    if let Some(table) = find(RANDOM_COLUMN)? {
        return Err(Error::refuse(format!(
            "the table {table} has six or more columns of the same name, which SQLite renames at random. Name them \
             with AS"
        )));
    }
    // The authorizer does not see the new name in `ALTER TABLE … RENAME TO`.
    if find(RESERVED_PARENT)?.is_some() || !has_meta && has_table(db, "raft_meta")? {
        return Err(Error::refuse(
            "raft_records, raft_meta and raft_migrations belong to raft-actor-sqlite",
        ));
    }
    Ok(())
}

/// The rows that violate a foreign key.
#[derive(Default)]
pub(crate) struct Orphans {
    pub(crate) count: u64,
    pub(crate) last_table: Option<String>,
    /// A table with such rows that may have a deferred key. The database must have none: a command that repaired such
    /// a row could make SQLite's count of violations negative, and the commit of its batch would fail.
    pub(crate) deferred_table: Option<String>,
}

pub(crate) fn count_orphans(db: &Connection) -> rusqlite::Result<Orphans> {
    guard::trusted(|| {
        let mut orphans = Orphans::default();
        for (name, definition) in tables(db)? {
            let sql = "SELECT count(*) FROM pragma_foreign_key_check(?1, 'main')";
            let count = match db.query_row(sql, [&name], |row| row.get::<_, i64>(0)) {
                // A key whose parent column is not unique cannot be checked.
                Err(error) if error.sqlite_error_code() == Some(rusqlite::ErrorCode::Unknown) => 0,
                count => count?,
            };
            if count > 0 {
                orphans.count += count.cast_unsigned();
                if definition.to_ascii_uppercase().contains("DEFERRED") {
                    orphans.deferred_table = Some(name.clone());
                }
                orphans.last_table = Some(name);
            }
        }
        Ok(orphans)
    })
}
