//! Names a full disk as the cause of SQLite's errors, so that an operator frees space, and a supervisor restarts the node.
//!
//! SQLite reports a full disk only for some writes. If it cannot create a file or extend the index of the WAL, or a quota
//! is used up, its text is "disk I/O error" or "unable to open database file". Only a trial then shows the cause.
//!
//! Invariant: the trial runs only after an error, and leaves no files.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write as _};
use std::path::Path;

use raft_actor::Fatal;
use rusqlite::ffi::{SQLITE_CANTOPEN, SQLITE_IOERR};

use crate::error::sqlite_code_of;
use crate::ffi;

/// The trial needs more files and bytes than SQLite releases when it closes a database after such an error.
const TRIAL_FILES: usize = 8;
const TRIAL_FILE_BYTES: usize = 128 << 10;

/// Adds the lack of space to `cause`, if that is an error of SQLite, and the disk of `folder` is full.
pub(crate) fn explain(cause: Fatal, folder: &Path) -> Fatal {
    match sqlite_code_of(&cause).and_then(|code| find_shortage(code, folder)) {
        Some(shortage) => format!("{cause}: {shortage}").into(),
        None => cause,
    }
}

/// Like [`explain`], for an error with this extended result code in the database that this thread uses.
pub(crate) fn describe(code: i32, text: impl Display) -> String {
    match find_shortage(code, &ffi::temporary_folder()) {
        Some(shortage) => format!("{text}: {shortage}"),
        None => text.to_string(),
    }
}

/// Returns the system's error, if a full disk can cause `code`, and the disk of `folder` is full.
fn find_shortage(code: i32, folder: &Path) -> Option<io::Error> {
    let can_be_shortage = matches!(code & 0xff, SQLITE_IOERR | SQLITE_CANTOPEN);
    if !can_be_shortage || folder.is_empty() {
        return None;
    }

    let error = write_trial_files(folder).err()?;
    let is_shortage = matches!(
        error.kind(),
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded
    );
    is_shortage.then_some(error)
}

fn write_trial_files(folder: &Path) -> io::Result<()> {
    // A file system can compress zeros.
    let mut bytes = vec![0; TRIAL_FILE_BYTES];
    getrandom::fill(&mut bytes).map_err(|error| io::Error::other(error.to_string()))?;

    let mut files = Vec::new();
    for _ in 0..TRIAL_FILES {
        let mut file = tempfile::tempfile_in(folder)?;
        file.write_all(&bytes)?;
        files.push(file);
    }
    Ok(())
}
