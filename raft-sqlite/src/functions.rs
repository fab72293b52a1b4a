//! Replaces the SQL functions whose results would differ between nodes.

use chacha20::XChaCha20;
use chacha20::cipher::{KeyIvInit as _, StreamCipher as _};
use rusqlite::functions::FunctionFlags;
use rusqlite::types::ValueRef;
use rusqlite::{Connection, Error};

use crate::clock::Secret;
use crate::writer::MAX_VALUE_BYTES;
use crate::{ffi, guard};

/// The functions that describe the connection, the file or the build, or that reach outside the database.
pub(crate) const FORBIDDEN: [&str; 10] = [
    "total_changes",
    "sqlite_version",
    "sqlite_source_id",
    "sqlite_compileoption_get",
    "sqlite_compileoption_used",
    "sqlite_offset",
    "sqlite_log",
    "fts5_source_id",
    "fts3_tokenizer",
    "load_extension",
];

/// The random numbers of one command: the key stream of XChaCha20. Without the secret, the numbers cannot be predicted.
///
/// Each replica computes the numbers itself, so the algorithm and the nonce must never change.
#[derive(Default)]
pub(crate) struct Random {
    secret: Secret,
    nonce: [u8; 24],
    /// Most commands need no random numbers, so the cipher is created on first use.
    cipher: Option<Box<XChaCha20>>,
}

impl Random {
    pub(crate) fn new(secret: Secret, at: &crate::Context) -> Self {
        let numbers = [at.index.0, at.term.0, at.unix_time_ms];
        let mut nonce = [0; 24];
        for (part, number) in nonce.chunks_mut(8).zip(numbers) {
            part.copy_from_slice(&number.to_be_bytes());
        }

        Self {
            secret,
            nonce,
            cipher: None,
        }
    }

    /// Writes the next random bytes over `zeros`.
    pub(crate) fn fill(&mut self, zeros: &mut [u8]) {
        self.cipher
            .get_or_insert_with(|| {
                Box::new(XChaCha20::new(&self.secret.into(), &self.nonce.into()))
            })
            .apply_keystream(zeros);
    }
}

pub(crate) fn install(db: &Connection) -> rusqlite::Result<()> {
    let flags = FunctionFlags::SQLITE_UTF8 | FunctionFlags::SQLITE_INNOCUOUS;
    db.create_scalar_function("random", 0, flags, |_| {
        let mut bytes = [0; 8];
        guard::fill_with_random_bytes(&mut bytes);
        // As in SQLite, `abs(random())` never overflows.
        Ok(i64::from_be_bytes(bytes).max(-i64::MAX))
    })?;
    db.create_scalar_function("randomblob", 1, flags, |call| random_blob(call.get_raw(0)))?;

    // The authorizer would not see a function in a column's default.
    for name in FORBIDDEN {
        for arguments in 0..=2 {
            db.create_scalar_function(name, arguments, flags, move |_| -> Result<i64, Error> {
                let text = format!("{name}() can differ between nodes, so only a read may call it");
                Err(Error::UserFunctionError(text.into()))
            })?;
        }
    }

    // These virtual tables show the pages of the file, or the statements of the connection.
    let modules = [
        c"dbstat",
        c"sqlite_dbpage",
        c"sqlite_stmt",
        c"sqlite_memstat",
        c"bytecode",
        c"tables_used",
    ];
    ffi::remove_modules(db, &modules);
    Ok(())
}

fn random_blob(len: ValueRef<'_>) -> rusqlite::Result<Vec<u8>> {
    let len = match len {
        ValueRef::Integer(len) => len as f64,
        ValueRef::Real(len) => len,
        ValueRef::Text(text) => String::from_utf8_lossy(text).trim().parse().unwrap_or(1.0),
        _ => 1.0,
    };
    if len > f64::from(MAX_VALUE_BYTES) {
        let too_big = rusqlite::ffi::Error::new(rusqlite::ffi::SQLITE_TOOBIG);
        return Err(Error::SqliteFailure(
            too_big,
            Some("string or blob too big".to_owned()),
        ));
    }

    let mut bytes = vec![0; (len as usize).max(1)];
    guard::fill_with_random_bytes(&mut bytes);
    Ok(bytes)
}
