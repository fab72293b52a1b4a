//! Inspects the schema, and removes the objects that would not be the same after a restart.

use rusqlite::config::DbConfig;
use rusqlite::{Connection, OptionalExtension as _};

use crate::expressions::Expressions;
use crate::{Error, stack};

/// Finds a table in which `CREATE TABLE … AS` has invented a random name for the sixth column of the same name.
const RANDOM_COLUMN: &str = r#"SELECT name FROM main.sqlite_schema
    WHERE type = 'table' AND sql GLOB '*:4"*:[0-9][0-9][0-9][0-9][0-9]*"*'"#;
/// Finds a table with a foreign key to a table of the crate, which could make the crate's own writes fail.
const RESERVED_PARENT: &str = r#"SELECT s.name FROM main.sqlite_schema s, pragma_foreign_key_list(s.name, 'main') k
    WHERE s.type = 'table' AND lower(k."table") IN ('raft_records', 'raft_meta', 'raft_migrations')"#;

/// Finds a table that was renamed to `raft_migrations`.
const FOREIGN_MIGRATIONS: &str = "SELECT name FROM main.sqlite_schema
    WHERE lower(name) = 'raft_migrations' AND sql NOT LIKE '%checksum BLOB NOT NULL)'";

pub(crate) fn quote(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

pub(crate) fn has_table(db: &Connection, name: &str) -> rusqlite::Result<bool> {
    db.prepare("SELECT 1 FROM main.sqlite_schema WHERE lower(name) = ?1")?
        .exists([name])
}

/// Returns the names of the tables that are not virtual.
pub(crate) fn tables(db: &Connection) -> rusqlite::Result<Vec<String>> {
    names(
        db,
        "SELECT name FROM main.sqlite_schema WHERE type = 'table' AND rootpage > 0 ORDER BY name",
    )
}

/// Whether the database has a table that does not belong to this crate.
pub(crate) fn has_user_tables(db: &Connection) -> rusqlite::Result<bool> {
    Ok(tables(db)?.iter().any(|name| !name.starts_with("raft_")))
}

/// Makes the connection read the schema again, so that it is in the same state as a new connection.
pub(crate) fn reload(db: &Connection) -> rusqlite::Result<()> {
    db.flush_prepared_statement_cache();
    stack::run(|| {
        db.execute_batch("PRAGMA writable_schema = RESET; SELECT 1 FROM main.sqlite_schema LIMIT 0")
    })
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
/// `expressions` is from before the command.
pub(crate) fn finish_change(
    db: &Connection,
    has_meta: bool,
    expressions: &Expressions,
) -> Result<(), Error> {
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
    let has_reserved_parent = find(RESERVED_PARENT)?.is_some();
    let has_foreign_migrations = find(FOREIGN_MIGRATIONS)?.is_some();
    if has_reserved_parent || has_foreign_migrations || (!has_meta && has_table(db, "raft_meta")?) {
        return Err(Error::refuse(
            "raft_records, raft_meta and raft_migrations belong to raft-actor-sqlite",
        ));
    }

    check_no_automerge(db)?;
    expressions.check(db)
}

/// Refuses the setting `automerge` of FTS3 and FTS4. The merge runs during the commit, so its result depends on how a
/// node divides the commands into batches.
pub(crate) fn check_no_automerge(db: &Connection) -> Result<(), Error> {
    let sql = "SELECT s.name FROM main.sqlite_schema v, main.sqlite_schema s
        WHERE v.rootpage = 0 AND v.sql LIKE '%USING%fts%' AND s.name = v.name || '_stat' AND s.sql LIKE '%value BLOB)'";
    for name in names(db, sql)? {
        let select = format!(
            "SELECT 1 FROM main.{} WHERE id = 2 AND value != 0",
            quote(&name)
        );
        if db.prepare(&select)?.exists([])? {
            return Err(Error::refuse(format!(
                "{name}: `automerge` of FTS3 and FTS4 would differ between nodes. Set it to 0, and use `merge=X,Y` or FTS5"
            )));
        }
    }
    Ok(())
}

pub(crate) fn names(db: &Connection, sql: &str) -> rusqlite::Result<Vec<String>> {
    db.prepare(sql)?.query_map([], |row| row.get(0))?.collect()
}

/// Whether the schema may have a deferred foreign key.
pub(crate) fn may_defer_keys(db: &Connection) -> rusqlite::Result<bool> {
    db.prepare("SELECT 1 FROM main.sqlite_schema WHERE sql LIKE '%DEFERRED%'")?
        .exists([])
}
