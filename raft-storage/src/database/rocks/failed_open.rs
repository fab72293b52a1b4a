//! Deletes the files that RocksDB leaves behind when it cannot open a database on a full disk.
//!
//! Each attempt writes the write-ahead log to new table files, and begins a new log and a new MANIFEST. RocksDB
//! deletes unused files only after an attempt has succeeded. So a node that a supervisor keeps restarting would collect files
//! without end, and use up any space that returns in small amounts.
//!
//! Invariant: a file is deleted only if the failed attempt has created it, and has neither changed the MANIFEST in force nor
//! removed a file. The database is then as it was before the attempt.

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

/// The MANIFEST that is in force. RocksDB only appends to such a file, or replaces it with one of another name.
#[derive(PartialEq, Eq)]
struct Manifest {
    name: String,
    bytes: u64,
}

struct Files {
    manifest: Manifest,
    data_files: BTreeSet<PathBuf>,
}

impl Files {
    fn list(path: &Path) -> io::Result<Self> {
        let name = fs::read_to_string(path.join("CURRENT"))?;
        let bytes = fs::metadata(path.join(name.trim_end()))?.len();

        let mut data_files = BTreeSet::new();
        for entry in fs::read_dir(path)? {
            let file = entry?.path();
            if is_data_file(&file) {
                data_files.insert(file);
            }
        }

        Ok(Self {
            manifest: Manifest { name, bytes },
            data_files,
        })
    }
}

/// Whether this is a table file, a write-ahead log, a MANIFEST or a temporary file.
fn is_data_file(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let extension = file.extension().unwrap_or_default();
    name.starts_with("MANIFEST-")
        || ["sst", "log", "dbtmp"]
            .iter()
            .any(|known| extension == *known)
}

/// Calls `open`, which opens the database in `path` for writing. If that fails for lack of space, this deletes the unused
/// files of the attempt.
///
/// # Errors
/// The error of `open`.
pub fn open_or_clean_up<Db>(
    path: &Path,
    open: impl FnOnce() -> Result<Db, rocksdb::Error>,
) -> Result<Db, rocksdb::Error> {
    let before = Files::list(path);
    let opened = open();

    // After another error, a different process can have the database open, and own the new files.
    if opened.as_ref().is_err_and(is_out_of_space)
        && let Ok(before) = before
        && let Ok(after) = Files::list(path)
        && after.manifest == before.manifest
        && after.data_files.is_superset(&before.data_files)
    {
        for file in after.data_files.difference(&before.data_files) {
            // RocksDB deletes a remaining file when it next opens the database.
            let _ = fs::remove_file(file);
        }
    }
    opened
}

fn is_out_of_space(error: &rocksdb::Error) -> bool {
    let text = error.to_string().to_lowercase();
    text.contains("no space left") || text.contains("quota exceeded")
}
