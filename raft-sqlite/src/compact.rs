//! Writes a database anew without its unused space: to shrink it, or to make room for [checksums](crate::checksum).
//!
//! A plain `VACUUM` can change the rowids, so SQLite writes a compact copy with `VACUUM INTO`.
//!
//! Invariant: no command can tell the copy from the original. That includes the order of `sqlite_schema`, which determines
//! the order of triggers and the choice between indexes.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use raft_actor::{Fatal, IsCancelled};
use rusqlite::{Connection, OpenFlags};
use tempfile::NamedTempFile;

use crate::pool::Pool;
use crate::stack::OwnedConnection;
use crate::{checksum, copy, damage, ffi, fingerprint, schema};

/// A step can read a page from the disk, or call a function of the application, and a shutdown waits for the next check.
const STEPS_PER_CANCELLATION_CHECK: i32 = 100;

/// The rowid, the type, the name and the SQL of each row of `sqlite_schema`.
type SchemaRows = Vec<(i64, String, String, Option<String>)>;

/// Removes the unused space from a database, before its node applies commands.
///
/// The pages of the copy replace those of the database in one ordinary transaction, and its file is never replaced. So a
/// crash, an open `sqlite3` shell and the owner of the file need no special care.
pub(crate) fn shrink(writer: &mut Connection, pool: &Pool) -> Result<(), Fatal> {
    let file = NamedTempFile::new_in(&pool.temporary_folder)?;
    let never: IsCancelled = Arc::new(|| false);
    let small = write_copy(pool, file.path(), 0, &never)?;
    copy::copy_pages(&small, writer, || Ok(()))
}

/// Writes a copy with checksums to the new file `to`. The database must not change meanwhile.
pub(crate) fn convert(pool: &Pool, to: &Path, is_cancelled: &IsCancelled) -> Result<(), Fatal> {
    let copy =
        ffi::sync_while_writing(|| write_copy(pool, to, checksum::CHECKSUM_BYTES, is_cancelled))?;
    copy.close()?;

    let file = File::options().read(true).write(true).open(to)?;
    checksum::write_all(&file, || {
        if is_cancelled() {
            return Err(io::ErrorKind::Interrupted.into());
        }
        Ok(())
    })?;
    Ok(checksum::turn_on(to)?)
}

/// Writes a checked copy whose pages have at least `reserved_bytes`, and returns the connection to it.
fn write_copy(
    pool: &Pool,
    to: &Path,
    reserved_bytes: usize,
    is_cancelled: &IsCancelled,
) -> Result<OwnedConnection, Fatal> {
    let prepare = |mut db: OwnedConnection| -> Result<OwnedConnection, Fatal> {
        (pool.setup)(&db)?;

        let is_cancelled = Arc::clone(is_cancelled);
        db.progress_handler(STEPS_PER_CANCELLATION_CHECK, Some(move || is_cancelled()))?;
        Ok(db)
    };
    let original = || prepare(pool.connect(OpenFlags::SQLITE_OPEN_READ_ONLY)?);

    // The copy would hide damage.
    damage::check(&*original()?)?;

    let original = original()?;
    let rows = schema_rows(&original)?;
    let path = to.to_str().ok_or("its path is not UTF-8")?;
    ffi::reserve_bytes(&original, reserved_bytes);
    original.execute("VACUUM INTO ?1", [path])?;

    let copy = prepare(ffi::open(to, OpenFlags::SQLITE_OPEN_READ_WRITE)?)?;
    restore_schema(&copy, &rows)?;
    if schema_rows(&copy)? != rows
        || !fingerprint::of(&copy)?.has_same_rows(&fingerprint::of(&original)?)
    {
        return Err("SQLite's compact copy differs from the database".into());
    }
    Ok(copy)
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
