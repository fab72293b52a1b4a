//! Creates a file from the snapshot or the log in a data folder or a backup. The caller interprets their content.

use std::{fs::File, path::Path};

use raft_core::LogIndex;

use super::{
    OfflineError,
    backup::{TemporaryFolder, check_outside_data_folders},
    backup_file::{is_backup_file, unpack},
    consistent::read_folder_with_snapshot,
    export::TemporaryFile,
    import::import_error,
};
use crate::{
    SnapshotSource, folder::store::content::for_each_entry, snapshot::reader::SnapshotReader,
};

/// Creates the file `to`, which `fill` writes. `fill` receives the snapshot in `from`, or `None` if `from` is a file of
/// an unknown kind. Before `fill` is called, `later` receives each log entry after the snapshot.
///
/// # Errors
/// See [`OfflineError`], and the errors of `fill`. An existing file is not replaced, and an incomplete one is deleted.
pub fn extract<T, E: From<OfflineError>>(
    from: &Path,
    to: &Path,
    later: impl FnMut(raft_core::Entry) -> bool,
    fill: impl FnOnce(Option<&dyn SnapshotSource>, &File) -> Result<T, E>,
) -> Result<T, E> {
    let mut unpacked = None;
    let open = || {
        check_outside_data_folders(from, to)?;
        if is_backup_file(from) {
            let folder = unpacked.insert(TemporaryFolder::create(to)?);
            unpack(from, &folder.dir)?;
        } else if from.is_file() {
            return match SnapshotReader::open(from).map_err(|error| import_error(from, error)) {
                Ok(snapshot) => Ok(Some(snapshot.into())),
                Err(OfflineError::NotASnapshot { .. }) => Ok(None),
                Err(error) => Err(error),
            };
        }

        let source = read_folder_with_snapshot(unpacked.as_ref().map_or(from, |it| &it.dir))?;
        let (db, found, _) = source.database()?;
        let Some(snapshot) = source.snapshot.clone() else {
            return Err(OfflineError::NoSnapshot {
                dir: from.to_owned(),
            });
        };

        let first = snapshot.info().meta.last.index.next();
        if first <= found.outline.last().index {
            for_each_entry(&**db, first, LogIndex::MAX, later)?;
        }
        Ok(Some(snapshot))
    };
    let snapshot = open()?;

    let file = TemporaryFile::create(to).map_err(OfflineError::from)?;
    let filled = fill(snapshot.as_deref().map(|it| it as _), &file.file)?;
    file.rename_to(to, false)?;
    Ok(filled)
}

/// Creates the file `to`, which `fill` writes. `fill` receives a path next to it for a temporary folder, which is
/// deleted afterwards. The file must not be inside one of the `sources`.
///
/// # Errors
/// See [`OfflineError`], and the errors of `fill`. An existing file is not replaced, and an incomplete one is deleted.
pub fn extract_with_folder<T, E: From<OfflineError>>(
    sources: &[&Path],
    to: &Path,
    fill: impl FnOnce(&Path, &File) -> Result<T, E>,
) -> Result<T, E> {
    let create = || {
        if to.symlink_metadata().is_ok() {
            return Err(OfflineError::Exists {
                path: to.to_owned(),
            });
        }
        for from in sources {
            check_outside_data_folders(from, to)?;
        }
        Ok((TemporaryFolder::create(to)?, TemporaryFile::create(to)?))
    };
    let (folder, file) = create()?;

    let filled = fill(&folder.dir.join("node"), &file.file)?;
    file.rename_to(to, false)?;
    Ok(filled)
}
