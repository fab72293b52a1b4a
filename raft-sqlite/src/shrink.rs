//! Removes the unused space from a database, before its node applies commands.
//!
//! A plain `VACUUM` can change the rowids, so SQLite writes a compact copy with `VACUUM INTO`. The pages of that copy
//! then replace those of the database.
//!
//! Invariants:
//! - The database changes in one ordinary transaction, and its file is never replaced. So a crash, an open `sqlite3`
//!   shell and the owner of the file need no special care.
//! - No command can tell the result from the original. That includes the order of `sqlite_schema`, which determines the
//!   order of triggers and the choice between indexes.

use raft_actor::Fatal;
use rusqlite::{Connection, OpenFlags};
use tempfile::NamedTempFile;

use crate::pool::Pool;
use crate::{copy, damage, ffi, fingerprint, schema};

/// The rowid, the type, the name and the SQL of each row of `sqlite_schema`.
type SchemaRows = Vec<(i64, String, String, Option<String>)>;

pub(crate) fn shrink(writer: &mut Connection, pool: &Pool) -> Result<(), Fatal> {
    let open = |file, flags| {
        let db = ffi::open(file, flags)?;
        (pool.setup)(&db).map(|()| db)
    };
    let original = || open(&pool.file, OpenFlags::SQLITE_OPEN_READ_ONLY);

    // The copy would hide damage.
    damage::check(&original()?)?;

    let original = original()?;
    let file = NamedTempFile::new_in(&pool.temporary_folder)?;
    let path = file.path().to_str().ok_or("its path is not UTF-8")?;
    original.execute("VACUUM INTO ?1", [path])?;

    let rows = schema_rows(&original)?;
    let small = open(file.path(), OpenFlags::SQLITE_OPEN_READ_WRITE)?;
    restore_schema(&small, &rows)?;
    if schema_rows(&small)? != rows
        || !fingerprint::of(&small)?.has_same_rows(&fingerprint::of(&original)?)
    {
        return Err("SQLite's compact copy differs from the database".into());
    }

    drop(original);
    copy::copy_pages(&small, writer, || Ok(()))
}

fn schema_rows(db: &Connection) -> rusqlite::Result<SchemaRows> {
    db.prepare("SELECT rowid, type, name, sql FROM sqlite_schema ORDER BY rowid")?
        .query_map([], |row| row.try_into())?
        .collect()
}

/// Undoes what `VACUUM INTO` changes in `sqlite_schema`.
fn restore_schema(db: &Connection, rows: &SchemaRows) -> rusqlite::Result<()> {
    db.execute_batch("PRAGMA synchronous = OFF; PRAGMA writable_schema = ON; BEGIN")?;
    // `VACUUM INTO` leaves out this table if the last table with AUTOINCREMENT was dropped.
    if rows.iter().any(|(_, _, name, _)| name == "sqlite_sequence") {
        db.execute_batch("CREATE TABLE IF NOT EXISTS sqlite_sequence(name,seq)")?;
    }

    db.execute_batch("UPDATE sqlite_schema SET rowid = -rowid")?;
    let update = "UPDATE sqlite_schema SET rowid = ?1, sql = ?4 WHERE type = ?2 AND name = ?3";
    for (rowid, kind, name, sql) in rows {
        db.prepare_cached(update)?
            .execute((rowid, kind, name, sql))?;
    }

    db.execute_batch("COMMIT")?;
    schema::reload(db)
}
