//! The fingerprint of a database. Each table is a part, and the schema is another part.
//!
//! Invariants:
//! - Only stored values are read. Views, virtual generated columns and other modules' virtual tables can fail, or
//!   depend on the time.
//! - Nothing is read that depends on the batches or on the layout of the file: the records, the statistics, and the
//!   internal indexes of virtual tables.
//! - Nodes of different releases compare fingerprints, so the encoding of a row must never change.

use std::sync::Arc;
use std::{fs, io};

use raft_actor::{Fatal, Fingerprint, FingerprintWriter};
use rusqlite::Connection;
use rusqlite::types::ValueRef;

use crate::pool::Pool;
use crate::{copy, schema::quote};

/// The part for the schema. No table can have this name.
const SCHEMA: &str = "sqlite_schema";
/// Selects the definitions that belong to a table. Whitespace is left out, because the line ends of an initial schema
/// depend on the checkout.
const DEFINITIONS: &str = "SELECT name, replace(replace(replace(replace(sql, ' ', ''), char(9), ''), char(10), ''), char(13), '')
    FROM sqlite_schema WHERE sql IS NOT NULL AND tbl_name = ?1 COLLATE NOCASE";
/// The WAL grows while the state is pinned. The allowed growth is the size of the database or this many bytes,
/// whichever is larger. Beyond the allowed growth, the scan stops pausing. At twice the allowed growth, the scan fails.
const MIN_WAL_ALLOWANCE: u64 = if cfg!(test) { 4 << 20 } else { 256 << 20 };
const BYTES_PER_WAL_CHECK: usize = 256 << 10;
/// SQLite's limit for the number of columns in a table or a result.
const MAX_COLUMNS: usize = 2000;

/// Pins the current state with a connection of its own, so that the pool's reads do not wait for the scan.
pub(crate) fn pin(pool: Arc<Pool>) -> Result<FingerprintWriter, Fatal> {
    let (db, pin) = (copy::open_pinned(&pool.file)?, Arc::clone(&pool.pins));
    let wal_allowance = fs::metadata(&pool.file)?.len().max(MIN_WAL_ALLOWANCE);
    let first_wal_bytes = pool.wal_bytes();
    Ok(Box::new(move |to| {
        let mut scan = Scan {
            db: &db,
            pool: &pool,
            to,
            first_wal_bytes,
            wal_allowance,
            unchecked_bytes: 0,
        };
        let result = scan.add_database();
        drop((db, pin));
        result.map_err(io::Error::other)
    }))
}

struct Scan<'a> {
    db: &'a Connection,
    pool: &'a Pool,
    to: &'a mut Fingerprint,
    first_wal_bytes: u64,
    wal_allowance: u64,
    unchecked_bytes: usize,
}

impl Scan<'_> {
    fn add_database(&mut self) -> Result<(), Fatal> {
        (self.pool.setup)(self.db)?;
        for name in ["user_version", "application_id"] {
            let value: i64 = self.db.pragma_query_value(None, name, |row| row.get(0))?;
            self.to.add(SCHEMA, format!("{name}={value}").as_bytes())?;
        }
        let mut list = self.db.prepare("PRAGMA main.table_list")?;
        let tables = list.query_map([], |row| {
            Ok((row.get("name")?, row.get("type")?, row.get("wr")?))
        })?;
        for (name, kind, is_without_rowid) in
            tables.collect::<Result<Vec<(String, String, bool)>, _>>()?
        {
            if name == "sqlite_sequence" {
                self.add_table(&name, "*")?;
            }
            if name.starts_with("sqlite_") || name == "raft_records" {
                continue;
            }
            // The crate and SQLite may spell their own tables differently in another release.
            if kind != "shadow" && name != "raft_meta" && name != "raft_migrations" {
                self.add_rows(SCHEMA, DEFINITIONS, [&name])?;
            }
            match (kind.as_str(), name.rsplit_once('_')) {
                ("table", _) | ("shadow", Some((_, "content"))) => {
                    self.add_table(&name, &self.stored_columns(&name, is_without_rowid)?)?;
                }
                // A full-text index without content has only this list of its documents.
                ("shadow", Some((_, "docsize"))) => self.add_table(&name, "_rowid_")?,
                ("shadow", Some((rtree, "node"))) => self.add_table(rtree, "*")?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Lists the stored columns of a table, and its rowid. The rowid is part of the state: commands can read it, and
    /// snapshots and `VACUUM INTO` keep it.
    fn stored_columns(&self, table: &str, is_without_rowid: bool) -> rusqlite::Result<String> {
        const VIRTUAL_GENERATED: u8 = 2;
        let mut columns = Vec::new();
        self.db.pragma(None, "table_xinfo", table, |column| {
            if column.get::<_, u8>("hidden")? != VIRTUAL_GENERATED {
                columns.push(quote(&column.get::<_, String>("name")?));
            }
            Ok(())
        })?;
        if !is_without_rowid && columns.len() < MAX_COLUMNS {
            columns.push("_rowid_".to_owned());
        }
        Ok(columns.join(", "))
    }

    fn add_table(&mut self, name: &str, columns: &str) -> Result<(), Fatal> {
        let sql = format!("SELECT {columns} FROM {} NOT INDEXED", quote(name));
        self.add_rows(name, &sql, [])
    }

    fn add_rows(
        &mut self,
        part: &str,
        sql: &str,
        params: impl rusqlite::Params,
    ) -> Result<(), Fatal> {
        let mut select = self.db.prepare_cached(sql)?;
        let (columns, mut encoded) = (select.column_count(), Vec::new());
        let mut rows = select.query(params)?;
        while let Some(row) = rows.next()? {
            encoded.clear();
            for column in 0..columns {
                let (tag, number, bytes): (u8, u64, &[u8]) = match row.get_ref(column)? {
                    ValueRef::Null => (0, 0, &[]),
                    ValueRef::Integer(number) => (1, number.cast_unsigned(), &[]),
                    // The addition turns -0.0 into 0.0.
                    ValueRef::Real(number) => (2, (number + 0.0).to_bits(), &[]),
                    ValueRef::Text(bytes) => (3, bytes.len() as u64, bytes),
                    ValueRef::Blob(bytes) => (4, bytes.len() as u64, bytes),
                };
                encoded.push(tag);
                encoded.extend_from_slice(&number.to_le_bytes());
                encoded.extend_from_slice(bytes);
            }
            self.to.add(part, &encoded)?;
            self.limit_wal(encoded.len())?;
        }
        Ok(())
    }

    fn limit_wal(&mut self, read_bytes: usize) -> Result<(), Fatal> {
        self.unchecked_bytes += read_bytes;
        if self.unchecked_bytes >= BYTES_PER_WAL_CHECK {
            self.unchecked_bytes = 0;
            match self.pool.wal_bytes().saturating_sub(self.first_wal_bytes) / self.wal_allowance {
                0 => {}
                1 => self.to.stop_pausing(),
                _ => return Err(
                    "the database's WAL has grown too much: compare when there are fewer writes"
                        .into(),
                ),
            }
        }
        Ok(())
    }
}
