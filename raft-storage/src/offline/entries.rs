//! Reads the entries of a data folder.

use std::path::Path;

use raft_core::{Entry, LogIndex};

use super::{OfflineError, consistent::view};
use crate::{OpenError, folder::store::content::each_entry};

/// A range of log entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EntryRange {
    /// The first entry. If it is missing, the range starts with the first entry in the log.
    pub from: LogIndex,
    /// The last entry. If it is missing, the range ends with the log.
    pub through: LogIndex,
}

/// Calls `each` with the entries in `range`, in order, until it returns false. Only a few entries are in memory at a
/// time.
///
/// # Errors
/// See [`OfflineError`]. If an entry is damaged, the error follows after all entries before it.
pub fn entries(
    dir: &Path,
    range: EntryRange,
    each: impl FnMut(Entry) -> bool,
) -> Result<(), OfflineError> {
    let Some((db, found, _)) = view(dir)??.content else {
        return Ok(());
    };
    let first = range.from.max(found.outline.start().index.next());
    if first > range.through.min(found.outline.last().index) {
        return Ok(());
    }
    let read = each_entry(&*db, first, range.through, each);
    read.map_err(|error| OpenError::from(error).in_folder(dir).into())
}
