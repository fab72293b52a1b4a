//! Finds damage in a database, and converts SQLite's errors into the errors with which a node learns of damage.
//!
//! In a database without [checksums](crate::checksum), a changed value is found only if an index also has that value.

use std::io;

use raft_actor::{Damage, Fatal};
use rusqlite::ffi::{
    SQLITE_CORRUPT, SQLITE_CORRUPT_INDEX, SQLITE_CORRUPT_VTAB, SQLITE_ERROR, SQLITE_IOERR_DATA,
    SQLITE_NOTADB,
};
use rusqlite::{Connection, ErrorCode};

use crate::{Error, ffi, full_disk, schema, stack};

/// Replaces SQLite's text for `SQLITE_IOERR_DATA`, which is "disk I/O error".
pub(crate) const WRONG_CHECKSUM: &str = "a page of the database has a wrong checksum, because the disk has changed it, or a program has opened the file for writing";
/// Another program that recovers the WAL copies its pages without their checksums.
const AFTER_OTHER_PROGRAM: &str = "If a program such as sqlite3 has opened it without `-readonly`, for example after a crash, \
    delete the file `state/N/db-checksums` with the highest N in the stopped node's data folder, and start the node. That loses no \
    data, but would hide a value that the disk has changed";

/// Returns the damage that an extended result code reports.
pub(crate) fn of_code(code: i32) -> Option<Damage> {
    match (code, code & 0xff) {
        // A wrong trigger on a full-text index causes this code on every node.
        (SQLITE_CORRUPT_VTAB, _) => None,
        (SQLITE_CORRUPT_INDEX, _) => Some(Damage::Index),
        (SQLITE_IOERR_DATA, _) | (_, SQLITE_CORRUPT | SQLITE_NOTADB) => Some(Damage::Page),
        _ => None,
    }
}

/// Returns the damage that the error of a read reports.
pub(crate) fn of_read(error: &Error) -> Option<Damage> {
    error.sqlite_code().and_then(of_code)
}

/// Returns the error that reports `damage`.
pub(crate) fn error(damage: Damage, cause: impl std::fmt::Display) -> io::Error {
    match damage {
        Damage::Index => damage.error(format_args!("{cause}. `REINDEX` rebuilds the indexes")),
        _ => damage.error(cause),
    }
}

/// Converts an error of SQLite that means damage or a [full disk](full_disk). Returns all other errors unchanged.
pub(crate) fn classify(cause: Fatal) -> Fatal {
    let code = crate::error::sqlite_code_of(&cause);
    match code.and_then(of_code) {
        Some(damage) if code == Some(SQLITE_IOERR_DATA) => error(
            damage,
            format_args!("{WRONG_CHECKSUM}. {AFTER_OTHER_PROGRAM}"),
        )
        .into(),
        Some(damage) => error(damage, cause).into(),
        None => full_disk::explain(cause, &ffi::temporary_folder()),
    }
}

/// Like [`classify`], for a statement that is valid in every intact database.
pub(crate) fn of_own_statement(cause: rusqlite::Error) -> Fatal {
    match crate::error::sqlite_code(&cause) {
        Some(SQLITE_ERROR) => error(Damage::Page, cause).into(),
        _ => classify(cause.into()),
    }
}

/// Checks all pages, and matches each index against its table. `db` must have the application's functions and
/// collations, and must not be used for anything else afterwards.
pub(crate) fn check(db: &Connection) -> Result<(), Fatal> {
    stack::run(|| run_check(db, "integrity_check"))
}

/// Like [`check`], but does not need the application's functions, and does not match the indexes.
pub(crate) fn check_pages(db: &Connection) -> Result<(), Fatal> {
    stack::run(|| run_check(db, "quick_check"))
}

fn run_check(db: &Connection, pragma: &str) -> Result<(), Fatal> {
    // A statement can make a row or a full-text index inconsistent. Such an inconsistency is the same on all nodes, so
    // it does not count as damage.
    ffi::remove_modules(db, &[c"fts3", c"fts4", c"fts5", c"rtree", c"rtree_i32"]);
    // The cache has room for the inner pages of large indexes.
    db.execute_batch("PRAGMA ignore_check_constraints = ON; PRAGMA cache_size = -16384")?;

    check_own_tables(db)?;
    if !check_part(db, &format!("PRAGMA {pragma}(1)"))? {
        for table in schema::tables(db)? {
            check_part(db, &format!("PRAGMA {pragma}({})", schema::quote(&table)))?;
        }
    }
    Ok(())
}

/// Checks the columns of the crate's own tables, whose definitions the nodes do not compare.
fn check_own_tables(db: &Connection) -> Result<(), Fatal> {
    for (table, columns) in [
        ("raft_records", "key, value"),
        ("raft_meta", "secret, unix_time_ms, log_time_ms"),
        ("raft_migrations", "number, name, checksum"),
    ] {
        if schema::has_table(db, table)? {
            db.prepare(&format!("SELECT {columns} FROM {table}"))
                .map_err(of_own_statement)?;
        }
    }
    Ok(())
}

/// Runs one check. Returns `false` if the expression of a generated column has failed, which is not damage. SQLite has
/// then checked the pages, but not all rows.
fn check_part(db: &Connection, sql: &str) -> Result<bool, Fatal> {
    let checked = db.query_row(sql, [], |row| {
        Ok(String::from_utf8_lossy(row.get_ref(0)?.as_bytes()?).replace('\n', " "))
    });

    match checked {
        Ok(result) if result == "ok" => Ok(true),
        // SQLite has no codes for its findings. It lists malformed pages first, after a line of asterisks.
        Ok(finding) if !finding.starts_with("***") && finding.contains("index ") => {
            Err(error(Damage::Index, finding).into())
        }
        Ok(finding) => Err(error(Damage::Page, finding).into()),
        Err(error) => match error.sqlite_error_code() {
            Some(ErrorCode::Unknown | ErrorCode::TooBig) => Ok(false),
            _ => Err(classify(error.into())),
        },
    }
}
