//! The keys, the values and the SQL that every measured key-value store receives.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use processes::lock;

/// The part of a key-value command's size that the key takes. The rest is the value.
pub const KEY_BYTES: usize = 16;
/// Creates the table of a store in SQLite.
pub const SQL_SCHEMA: &str =
    "CREATE TABLE items (key TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID";
/// Sets the key `?1` to the value `?2`.
pub const SQL_PUT: &str = "INSERT INTO items VALUES (?1, ?2) ON CONFLICT DO UPDATE SET value = ?2";
/// Returns the value of the key `?1`.
pub const SQL_GET: &str = "SELECT value FROM items WHERE key = ?1";
/// Values are slices of a text of this length, which is too long for a store to notice repetitions.
const TEXT_BYTES: usize = 4 << 20;

/// Generates keys and values. Neither needs escaping in JSON.
#[derive(Clone)]
pub struct Puts {
    keys: u64,
    value_bytes: usize,
    text: Arc<str>,
}

impl Puts {
    /// Creates a generator of `keys` keys. `payload` is the size of a key and its value in bytes.
    pub fn new(keys: u64, payload: usize, compressible: bool) -> Self {
        let value_bytes = payload.saturating_sub(KEY_BYTES);
        let mut bytes = vec![0; (TEXT_BYTES + value_bytes).div_ceil(4) * 3];
        if !compressible {
            fastrand::fill(&mut bytes);
        }
        let text = STANDARD.encode(bytes);
        Self {
            keys,
            value_bytes,
            text: text.into(),
        }
    }

    /// Returns a random key and a value.
    pub fn next(&self) -> (String, &str) {
        self.with_key(fastrand::u64(..self.keys))
    }

    /// Returns the key with this number, and a value. Keys have the same order as their numbers.
    pub fn with_key(&self, number: u64) -> (String, &str) {
        let start = fastrand::usize(..TEXT_BYTES);
        (
            format!("{number:0KEY_BYTES$}"),
            &self.text[start..start + self.value_bytes],
        )
    }
}

/// The values that a measurement has written to one key in a hundred, so that it can read them back.
#[derive(Default)]
pub struct WrittenValues(Mutex<BTreeMap<String, Vec<String>>>);

impl WrittenValues {
    /// Records a write.
    pub fn record(&self, key: &str, value: &str) {
        if key.ends_with("00") {
            lock(&self.0)
                .entry(key.to_owned())
                .or_default()
                .push(value.to_owned());
        }
    }

    /// Returns the keys to read back.
    pub fn keys(&self) -> Vec<String> {
        lock(&self.0).keys().cloned().collect()
    }

    /// Fails unless `value` was written to `key`.
    pub fn check(&self, key: &str, value: &str) -> anyhow::Result<()> {
        let is_written = lock(&self.0)[key].iter().any(|it| it == value);
        anyhow::ensure!(
            is_written,
            "the key {key} has none of the values that were written"
        );
        Ok(())
    }
}
