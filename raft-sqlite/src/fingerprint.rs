//! The fingerprint of a database. Each table is a part, and the schema is another part.
//!
//! Invariants:
//! - Only stored values are read. Views, virtual generated columns and other modules' virtual tables can fail, or
//!   depend on the time.
//! - Nothing is read that depends on the batches or on the layout of the file: the records, the statistics, and the
//!   internal indexes of virtual tables.
//! - Nodes of different releases compare fingerprints, so the encoding of a row must never change.

use std::sync::{Arc, mpsc};
use std::{fs, io};

use raft_actor::comparison::Fingerprint;
use raft_actor::{Fatal, FingerprintWriter, Pacer};
use rusqlite::Connection;
use rusqlite::types::ValueRef;

use crate::pool::Pool;
use crate::stack::OwnedConnection;
use crate::{damage, schema::quote, stack};

/// The part for the schema. No table can have this name.
const SCHEMA: &str = "sqlite_schema";
/// Selects the definitions that belong to a table. Whitespace is left out, because the line ends of an initial schema
/// depend on the checkout.
const DEFINITIONS: &str = "SELECT name, replace(replace(replace(replace(sql, ' ', ''), char(9), ''), char(10), ''), char(13), '')
    FROM sqlite_schema WHERE sql IS NOT NULL AND tbl_name = ?1 COLLATE NOCASE";
/// The WAL grows while the state is pinned. The allowed growth is the size of the database or this many bytes,
/// whichever is larger. Beyond the allowed growth, the work stops pausing.
const MIN_WAL_ALLOWANCE: u64 = if cfg!(test) { 4 << 20 } else { 256 << 20 };
/// The scan gives up when the WAL has grown by this many allowances.
const MAX_SCAN_ALLOWANCES: u64 = 2;
/// The check has one more, so that it can still find damage after the scan has given up.
const MAX_CHECK_ALLOWANCES: u64 = MAX_SCAN_ALLOWANCES + 1;
const BYTES_PER_WAL_CHECK: usize = 256 << 10;
/// The check for damage looks at its pacer after this many steps. A step is an instruction or a page.
const STEPS_PER_PAUSE: i32 = 100;
const PAUSES_PER_WAL_CHECK: u32 = 64;
/// SQLite's limit for the number of columns in a table or a result.
const MAX_COLUMNS: usize = 2000;

/// Pins the current state with connections of its own, so that the pool's reads do not wait for the scan. The returned
/// function also checks the database, because a damaged database must not have a fingerprint.
pub(crate) fn pin(pool: Arc<Pool>) -> Result<FingerprintWriter, Fatal> {
    let open = || pool.connect_pinned().map_err(damage::of_own_statement);
    let for_check = open()?;
    let db = open()?;

    let pin = Arc::clone(&pool.pins);
    let wal = WalLimit {
        first_bytes: pool.wal_bytes(),
        allowance: fs::metadata(&pool.file)?.len().max(MIN_WAL_ALLOWANCE),
        pool,
    };

    Ok(Box::new(move |to| {
        // The check reads a table backwards, which defeats read-ahead. So the scan runs first, and fills the page cache.
        let scanned = scan(&db, &wal, to);
        drop(db);

        // Damage can make the scan fail in any way, so the check's finding takes precedence.
        let result = check(for_check, &wal, to.pacer()).and(scanned);
        drop(pin);
        result.map_err(|error| io::Error::other(damage::classify(error)))
    }))
}

/// Returns the fingerprint of a database that nothing writes to.
pub(crate) fn of(db: &Connection) -> Result<Fingerprint, Fatal> {
    let mut fingerprint = Fingerprint::default();
    stack::run(|| Scan::new(db, &mut fingerprint, None).add_database())?;
    Ok(fingerprint)
}

fn scan(db: &Connection, wal: &WalLimit, to: &mut Fingerprint) -> Result<(), Fatal> {
    (wal.pool.setup)(db)?;
    stack::run(|| Scan::new(db, to, Some(wal)).add_database())
}

/// Checks the database for damage, with the same pauses as the scan.
fn check(mut db: OwnedConnection, wal: &WalLimit, mut pacer: Pacer) -> Result<(), Fatal> {
    (wal.pool.setup)(&db)?;

    let wal = wal.clone();
    let mut pauses = 0_u32;
    let mut pace = move || -> Result<(), Fatal> {
        pauses = pauses.wrapping_add(1);
        if pauses.is_multiple_of(PAUSES_PER_WAL_CHECK) && wal.must_hurry(MAX_CHECK_ALLOWANCES)? {
            pacer.stop_pausing();
        }
        Ok(pacer.pause()?)
    };

    let (sender, interruptions) = mpsc::channel();
    let is_interrupted = move || match pace() {
        Ok(()) => false,
        Err(why) => {
            let _ = sender.send(why);
            true
        }
    };
    db.progress_handler(STEPS_PER_PAUSE, Some(is_interrupted))?;

    let checked = damage::check(&db);
    // The result of an interrupted check says nothing about the database.
    match interruptions.try_recv() {
        Ok(why) => Err(why),
        Err(_) => checked,
    }
}

/// Limits the growth of the WAL while a state is pinned.
#[derive(Clone)]
struct WalLimit {
    pool: Arc<Pool>,
    first_bytes: u64,
    allowance: u64,
}

impl WalLimit {
    /// Whether the WAL has used up its allowance. Fails when it has used up `max_allowances`.
    fn must_hurry(&self, max_allowances: u64) -> Result<bool, Fatal> {
        let growth = self.pool.wal_bytes().saturating_sub(self.first_bytes);
        match growth / self.allowance {
            0 => Ok(false),
            used if used < max_allowances => Ok(true),
            _ => Err(
                "the database's WAL has grown too much: compare when there are fewer writes".into(),
            ),
        }
    }
}

struct Scan<'a> {
    db: &'a Connection,
    to: &'a mut Fingerprint,
    wal: Option<&'a WalLimit>,
    unchecked_bytes: usize,
}

impl<'a> Scan<'a> {
    fn new(db: &'a Connection, to: &'a mut Fingerprint, wal: Option<&'a WalLimit>) -> Self {
        Self {
            db,
            to,
            wal,
            unchecked_bytes: 0,
        }
    }

    fn add_database(&mut self) -> Result<(), Fatal> {
        for name in ["user_version", "application_id"] {
            let value: i64 = self.db.pragma_query_value(None, name, |row| row.get(0))?;
            self.to.add(SCHEMA, format!("{name}={value}").as_bytes())?;
        }

        let mut list = self.db.prepare("PRAGMA main.table_list")?;
        let tables = list
            .query_map([], |row| {
                Ok((row.get("name")?, row.get("type")?, row.get("wr")?))
            })?
            .collect::<Result<Vec<(String, String, bool)>, _>>()?;

        for (name, kind, is_without_rowid) in tables {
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
                // A damaged name then makes the fingerprint differ, instead of failing it.
                let name = column.get_ref("name")?.as_bytes()?;
                columns.push(quote(&String::from_utf8_lossy(name)));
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
        let columns = select.column_count();
        let mut encoded = Vec::new();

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
            if let Some(wal) = self.wal
                && wal.must_hurry(MAX_SCAN_ALLOWANCES)?
            {
                self.to.stop_pausing();
            }
        }
        Ok(())
    }
}
