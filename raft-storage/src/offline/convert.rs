//! Converts a data folder into a new folder with the other kind of store (RocksDB or segments).
//!
//! The copy is the same node: it has the same id, the same incarnation and the same number of starts. If both folders
//! were started, the node could vote twice. So the mark files are written in this order, each durably:
//!
//! 1. The copy is created disabled, with a random even number as the id of the conversion. If the copy remains from an
//!    interrupted conversion, and the original is still enabled, the copy gets a new number.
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
    OpenError, StorageError, StoreKind,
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

    // Step 1: create a disabled copy, unless an interrupted call has left one that can be used.
    let copy_id = new_copy_id()?;
    let leftover = find_leftover_copy(to, original, store);
    let was_disabled_for_leftover =
        leftover.is_some_and(|copy| original_id_for(copy) == original.conversion_id);
    if !was_disabled_for_leftover {
        let mark = MarkRecord {
            store,
            conversion_id: Some(copy_id),
            ..original
        };
        create_copy_unless_current(dir, to, mark, leftover)?;
    }

    // Check the whole copy before the original is disabled, and again if this call resumes a conversion.
    let copy = Folder::open(to)?;
    TemporaryFolder::remove_leftovers(to)?;
    let mut new = open_mark_file(to)?;
    let checked = open_checked(&copy, new.record(), OpenMode::Read);
    let summary = BackupSummary::from_database(&checked.map_err(|error| error.in_folder(to))?);

    // The operator may have copied a leftover folder elsewhere, and both could then be enabled. With a new id, only this
    // folder matches the disabled original.
    let is_original_enabled = original.conversion_id.is_none();
    if is_original_enabled {
        new.write_conversion(Some(copy_id))?;
    }

    // Steps 2 and 3: disable the original, and only then enable the copy.
    old.write_conversion(original_id_for(new.record()))?;
    crash_point::crash_if_requested(CrashPoint::OriginalDisabled)?;
    new.write_conversion(None)?;
    Ok(summary)
}

/// Returns a conversion id for a copy: a random even number.
fn new_copy_id() -> Result<u64, StorageError> {
    Ok(random_id()? as u64 & !1)
}

/// Returns the conversion id with which the original of `copy` is disabled: the next odd number.
fn original_id_for(copy: MarkRecord) -> Option<u64> {
    copy.conversion_id.map(|id| id | 1)
}

/// Returns the mark file of `to`, if an interrupted conversion of `original` to `store` has left its disabled copy there.
fn find_leftover_copy(to: &Path, original: MarkRecord, store: StoreKind) -> Option<MarkRecord> {
    let copy = Mark::read(to).ok().flatten()?;

    let is_disabled_copy = copy.conversion_id.is_some() && !copy.is_retired();
    let is_leftover =
        is_disabled_copy && copy.incarnation == original.incarnation && copy.store == store;
    is_leftover.then_some(copy)
}

/// Copies the folder `dir` to `to`, with the mark file `mark`, unless the `leftover` copy there is up to date.
///
/// # Errors
/// The original is disabled or damaged, or `to` is not empty, for example because its leftover copy is outdated.
fn create_copy_unless_current(
    dir: &Path,
    to: &Path,
    mark: MarkRecord,
    leftover: Option<MarkRecord>,
) -> Result<(), OfflineError> {
    let view = inspect_folder(Folder::unlocked(dir), OpenMode::Read)
        .map_err(|error| error.in_folder(dir))?;

    // If the node has run since the interruption, the leftover copy lacks its later votes and entries.
    if let Some(copy) = leftover
        && let Some((_, found, owner)) = &view.database
        && copy.required == found.durable_state(owner.start_count)
    {
        return Ok(());
    }

    check_backup_target(dir, to)?;
    let snapshot = open_snapshot(&view)?;
    let source = FolderWithSnapshot { view, snapshot }.with_whole_state()?;
    copy_folder(&source, to, mark, |starts| starts)?;
    crash_point::crash_if_requested(CrashPoint::ConvertedCopyCreated)?;
    Ok(())
}

fn open_mark_file(dir: &Path) -> Result<Mark, OpenError> {
    let mark = dir.join(mark::FILE);
    Mark::open(dir)?.ok_or(OpenError::MarkMissing { mark })
}
