//! Writes a repaired copy of a damaged data folder.
//!
//! The repair first finds the [last entry](end) of the undamaged log, and then [proves](sources) the entries before it,
//! backwards. Intact runs of the damaged folder need this proof too, because a lost write may have truncated them.
//!
//! Invariants:
//! - Neither the damaged folder nor another source is changed.
//! - The identity, the term, the vote and the other records come only from the damaged folder.
//! - No snapshot is taken from an outvoted source. With a snapshot from another source, the node has the note
//!   [`COPY`](crate::notes::COPY).
//! - A copy that may lack anything that the node has acknowledged is disabled from the start.

mod copy;
mod end;
mod rewind;
mod sources;

use std::path::{Path, PathBuf};

use raft_core::LogId;

use super::{
    BackupSummary, OfflineError,
    backup::{TemporaryFolder, check_backup_target},
    backup_file::{check_backup_file, unpack},
    consistent::{check_is_data_folder, check_is_stopped},
    verify,
};
use crate::{
    OpenError,
    folder::{mark::Mark, store::open::inspect},
};
use copy::write_copy;
pub use rewind::{RestoreReport, restore_before, restore_before_with};
use sources::Source;

/// The result of a [`repair`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RepairReport {
    /// What the copy contains, or `None` if too little is left to write a copy.
    pub copy: Option<BackupSummary>,
    /// Descriptions of what could not be repaired. The copy starts as the same node only if this list is empty.
    pub missing: Vec<String>,
    /// Descriptions of what was taken from each source, why a source was ignored, and which old entries were dropped.
    pub notes: Vec<String>,
}

/// Writes a repaired copy of the damaged data folder `dir` to `to`, which must be missing or empty. `from` lists data
/// folders and backup files of the same cluster. These sources can be damaged too, and their nodes can be running.
///
/// If nothing is [missing](RepairReport::missing), the node continues with the copy, and `dir` must never be started
/// again. Otherwise, the copy ends before the first missing entry, and only starts after a [`Recovery`](super::Recovery).
/// If too little is left, there is [no copy](RepairReport::copy).
///
/// With RocksDB, this repairs the snapshot and the blocks of table files, except the blocks with the records or the
/// last entry.
///
/// # Errors
/// See [`OfflineError`]. Returns [`OfflineError::Intact`] if there is nothing to repair, and [`OpenError::Locked`] while
/// the node is running. After an error, there is nothing at `to`.
pub fn repair(dir: &Path, to: &Path, from: &[PathBuf]) -> Result<RepairReport, OfflineError> {
    check_is_stopped(dir)?;
    check_backup_target(dir, to)?;

    let mark = Mark::read(dir).ok().flatten();
    if !verify(dir)?.has_damage() {
        let dir = dir.to_owned();
        return Err(OfflineError::Intact { dir });
    }

    // Such a folder only looks damaged: it needs a newer program, or has the files of two nodes.
    if let Err(error @ (OpenError::NewerFormat { .. } | OpenError::Mixed { .. })) = inspect(dir) {
        return Err(error.into());
    }

    let mut report = RepairReport::default();
    let temporary = TemporaryFolder::create(to)?;
    let mut sources = match Source::open(dir, dir)? {
        Ok(own) => vec![own],
        Err(reason) => {
            report.missing.push(format!("the whole log: {reason}"));
            return Ok(report);
        }
    };

    let unpacked = TemporaryFolder::create(&temporary.dir.join("backups"))?;
    for (number, path) in from.iter().enumerate() {
        let scratch = unpacked.dir.join(number.to_string());
        match open_other_source(path, scratch, &sources[0])? {
            Ok(source) => sources.push(source),
            Err(note) => report.notes.push(note),
        }
    }

    report.copy = write_copy(dir, mark, &sources, &temporary.dir, &mut report)?;
    drop((sources, unpacked));

    // A node can start on a folder whose only damage is in its snapshot. If it has, the copy may lack a vote or entries
    // that the node has acknowledged since.
    check_is_stopped(dir)?;
    if Mark::read(dir).ok().flatten() != mark {
        return Err(OfflineError::Moving {
            dir: dir.to_owned(),
            tries: 1,
        });
    }

    if report.copy.is_some() {
        temporary.rename_to(to)?;
    }
    Ok(report)
}

/// Reads a data folder or a backup file that the operator has offered as a source for the damaged folder `own`. A backup
/// is unpacked into `scratch`. The inner error is the note for a source that is ignored.
fn open_other_source(
    path: &Path,
    scratch: PathBuf,
    own: &Source,
) -> Result<Result<Source, String>, OfflineError> {
    let name = path.display();
    let folder = if path.is_file() {
        if let Err(OfflineError::BackupDamaged { why, .. }) = check_backup_file(path) {
            let note = format!("ignored {name}, which is not an intact backup: {why}");
            return Ok(Err(note));
        }
        unpack(path, &scratch)?;
        scratch
    } else {
        path.to_owned()
    };

    check_is_data_folder(&folder)?;
    let source = match Source::open(&folder, path)? {
        Ok(source) => source,
        Err(reason) => return Ok(Err(format!("ignored {name}: {reason}"))),
    };

    // Another cluster can have different entries with the same index and term, so its runs prove nothing.
    if own.cluster().is_none() || source.cluster() != own.cluster() {
        let note = format!("ignored {name}: it does not record the same cluster");
        return Ok(Err(note));
    }
    Ok(Ok(source))
}

fn index(id: &LogId) -> u64 {
    id.index.0
}
