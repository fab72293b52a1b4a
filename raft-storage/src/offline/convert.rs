//! Converts a data folder into a new folder with the other kind of store (RocksDB or segments).
//!
//! The copy is the same node: it has the same id, the same incarnation and the same number of starts. If both folders
//! were started, the node could vote twice. So the mark files are written in this order, each durably:
//!
//! 1. The copy is created disabled, with a random even number as the id of the conversion.
//! 2. The original is disabled with the next odd number.
//! 3. The copy is enabled.
//!
//! Invariants:
//! - At no time can both folders be started, not even by older releases.
//! - Each disabled folder results in at most one enabled folder, its copy. Only a recovery enables an
//!   original again, as a member of another cluster.

use std::path::Path;

use super::{
    BackupSummary, OfflineError,
    backup::{TemporaryFolder, check_backup_target, copy_folder},
    consistent::{FolderWithSnapshot, check_is_data_folder, open_snapshot},
};
use crate::{
    OpenError, StoreKind,
    database::OpenMode,
    folder::{
        Folder,
        mark::{self, Mark, MarkRecord},
        store::{
            crash_point::{self, CrashPoint},
            open::{inspect_folder, open_checked},
        },
    },
    snapshot::random_id,
};

/// Copies the data folder `dir` of a stopped node to `to`, which must be missing or empty, and changes its store: from
/// RocksDB to segments, or the other way round. The node continues with the new folder. The old one is disabled
/// permanently, and can be deleted.
///
/// If this is interrupted, call it again with the same arguments.
///
/// # Errors
/// See [`OfflineError`]. A damaged folder is not converted. Returns [`OpenError::Locked`] while the node is running,
/// [`OpenError::Converted`] if the folder was converted before, and [`OpenError::NoRocksDb`] without the feature
/// `rocksdb`. On macOS, a conversion to RocksDB can fail with [`OpenError::RocksDbCannotSync`].
pub fn convert(dir: &Path, to: &Path) -> Result<BackupSummary, OfflineError> {
    check_is_data_folder(dir)?;
    let _original = Folder::open(dir)?;
    let mut old = open_mark_file(dir)?;
    let original = old.record();

    let store = match original.store {
        StoreKind::RocksDb => StoreKind::Segments,
        StoreKind::Segments => StoreKind::RocksDb,
    };
    original.store.check_usable(dir, OpenMode::Read)?;
    store.check_usable(to, OpenMode::Create)?;

    let id = Some(random_id()? as u64 & !1);
    let of_original = |id: Option<u64>| id.map(|id| id | 1);
    let left = Mark::read(to).ok().flatten().filter(|copy| {
        copy.incarnation == original.incarnation
            && copy.store == store
            && copy.conversion_id.is_some_and(|id| id % 2 == 0)
    });

    let is_disabled_for_copy =
        left.is_some_and(|copy| of_original(copy.conversion_id) == original.conversion_id);
    if !is_disabled_for_copy {
        let view = inspect_folder(Folder::unlocked(dir), OpenMode::Read)
            .map_err(|error| error.in_folder(dir))?;

        // If an interrupted conversion has left a copy, that copy is only used if the original folder has not changed
        // since.
        let state = view
            .database
            .as_ref()
            .map(|(_, found, owner)| found.durable_state(owner.start_count));
        let is_copy_current = left.is_some_and(|copy| Some(copy.required) == state);
        if !is_copy_current {
            check_backup_target(dir, to)?;
            let snapshot = open_snapshot(&view)?;
            let mark = MarkRecord {
                store,
                conversion_id: id,
                ..original
            };
            let source = FolderWithSnapshot { view, snapshot }.with_whole_state()?;
            copy_folder(&source, to, mark, |starts| starts)?;
            crash_point::crash_if_requested(CrashPoint::ConvertedCopyCreated)?;
        }
    }

    let copy = Folder::open(to)?;
    TemporaryFolder::remove_leftovers(to)?;
    let mut new = open_mark_file(to)?;
    let checked = open_checked(&copy, new.record(), OpenMode::Read);
    let summary = BackupSummary::from_database(&checked.map_err(|error| error.in_folder(to))?);

    if original.conversion_id.is_none() {
        new.write_conversion(id)?;
    }
    old.write_conversion(of_original(new.record().conversion_id))?;
    crash_point::crash_if_requested(CrashPoint::OriginalDisabled)?;
    new.write_conversion(None)?;
    Ok(summary)
}

fn open_mark_file(dir: &Path) -> Result<Mark, OpenError> {
    let mark = dir.join(mark::FILE);
    Mark::open(dir)?.ok_or(OpenError::MarkMissing { mark })
}
