//! The folders of a state machine's own database: `state/N` inside the data folder.
//!
//! Each new database gets the next number, and only the folder with the highest number is used. While a folder is being
//! filled, its name is `N.part`.
//!
//! Invariants:
//! - A folder without the suffix was complete and durable when it got its name.
//! - No folder is renamed after it was opened, and no path is used twice. Queries can outlive their database: their
//!   handles would block a rename on Windows, and a closing SQLite connection deletes files by their path.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use raft_core::LogIndex;

use super::{
    create_private_folder,
    files::{list_folder, private_file_options},
    parent, sync_folder,
};
use crate::{FolderSpace, StorageError, platform};

pub(crate) const STATE_FOLDER: &str = "state";
/// The folder in which a node keeps a state that has differed from the other replicas.
pub(crate) const SET_ASIDE_FOLDER: &str = "set-aside";
/// The folder in `state` in which a node tries to restore a snapshot, or converts its database.
const TRIAL_FOLDER: &str = "trial";
const PARTIAL_SUFFIX: &str = ".part";

/// The folders of a state machine's own database.
#[doc(hidden)]
#[derive(Clone, Debug)]
pub struct StateFolders(PathBuf);

impl StateFolders {
    #[must_use]
    pub fn new(data_dir: &Path) -> Self {
        Self(data_dir.join(STATE_FOLDER))
    }

    /// Returns the number, the completeness and the path of each folder, in ascending order.
    fn list(&self) -> Result<Vec<(u64, bool, PathBuf)>, StorageError> {
        let parse = |file: fs::DirEntry| {
            let name = file.file_name().into_string().ok()?;
            let number = name.trim_end_matches(PARTIAL_SUFFIX).parse().ok()?;
            Some((number, !name.ends_with(PARTIAL_SUFFIX), file.path()))
        };

        let mut folders: Vec<_> = list_folder(&self.0)?
            .into_iter()
            .filter_map(parse)
            .collect();
        folders.sort();
        Ok(folders)
    }

    /// Returns the current folder, or `None` if there is none or it is incomplete.
    pub fn current(&self) -> Result<Option<PathBuf>, StorageError> {
        match self.list()?.pop() {
            Some((_, is_complete, path)) if is_complete => Ok(Some(path)),
            _ => Ok(None),
        }
    }

    /// Deletes all folders except the newest. A folder that cannot be deleted stays until the next call.
    pub fn remove_old(&self) {
        self.remove_trial_folder();

        for (_, _, old) in self.list().unwrap_or_default().iter().rev().skip(1) {
            if let Err(error) = fs::remove_dir_all(old) {
                tracing::warn!("cannot delete {} yet: {error}", old.display());
            }
        }
    }

    /// Copies the files of the current database, which must be closed, durably into the new folder `to`.
    pub fn copy_current(&self, to: &Path) -> Result<(), StorageError> {
        create_private_folder(to).map_err(StorageError::io("create", to))?;
        if let Some(from) = self.current()? {
            copy_state(&from, to)?;
        }
        Ok(())
    }

    /// Calls `trial` with an empty folder, and deletes that folder afterwards. The current database is not affected.
    pub fn with_trial_folder<T>(&self, trial: impl FnOnce(&Path) -> T) -> Result<T, StorageError> {
        // The size of the second database is not known in advance.
        self.make_room(u64::MAX);
        self.remove_trial_folder();

        let folder = self.0.join(TRIAL_FOLDER);
        fs::create_dir_all(&folder).map_err(StorageError::io("create", &folder))?;

        let result = trial(&folder);
        self.remove_trial_folder();
        Ok(result)
    }

    fn remove_trial_folder(&self) {
        // The folder is usually missing. If it cannot be deleted, the next trial fails and reports that.
        let _ = fs::remove_dir_all(self.0.join(TRIAL_FOLDER));
    }

    fn next_number(&self) -> Result<u64, StorageError> {
        Ok(self.list()?.pop().map_or(1, |(number, ..)| number + 1))
    }

    /// Calls `fill` with an empty folder, and makes what it has written durable. The current database stays current until
    /// [`switch_to_next`](Self::switch_to_next). After an error, the folder is deleted.
    pub fn prepare_next<E: From<StorageError>>(
        &self,
        fill: impl FnOnce(&Path) -> Result<(), E>,
    ) -> Result<(), E> {
        self.remove_trial_folder();
        let folder = self.0.join(TRIAL_FOLDER);
        create_private_folder(&folder).map_err(StorageError::io("create", &folder))?;

        fill(&folder)
            .and_then(|()| Ok(sync_contents(&folder)?))
            .inspect_err(|_| self.remove_trial_folder())
    }

    /// Makes the folder from [`prepare_next`](Self::prepare_next) current, and deletes the previous one, whose database
    /// must be closed. Returns the new path.
    pub fn switch_to_next(&self) -> Result<PathBuf, StorageError> {
        let prepared = self.0.join(TRIAL_FOLDER);
        let next = self.0.join(self.next_number()?.to_string());
        platform::rename_folder(&prepared, &next).map_err(StorageError::io("rename", &prepared))?;
        sync_folder(&self.0)?;

        self.remove_old();
        Ok(next)
    }

    /// Gives up the current database, and returns an empty folder for the next one.
    pub fn begin(&self) -> Result<PathBuf, StorageError> {
        let number = self.next_number()?;
        let part = self.0.join(format!("{number}{PARTIAL_SUFFIX}"));
        for dir in [&self.0, &part] {
            create_private_folder(dir).map_err(StorageError::io("create", dir))?;
            sync_folder(parent(dir).unwrap_or(dir))?;
        }

        self.remove_old();
        Ok(part)
    }

    /// Makes the folder from [`begin`](Self::begin) durable and current. Returns its new path.
    pub fn finish(&self, part: &Path) -> Result<PathBuf, StorageError> {
        sync_contents(part)?;

        let complete = part.with_extension("");
        platform::rename_folder(part, &complete).map_err(StorageError::io("rename", part))?;
        sync_folder(&self.0)?;
        Ok(complete)
    }

    /// Syncs `folder` and the folders in it. A database such as RocksDB can create a subfolder when it is opened,
    /// without making the subfolder's name durable.
    ///
    /// # Errors
    /// A folder cannot be listed or synced.
    pub fn sync_names(folder: &Path) -> Result<(), StorageError> {
        for file in list_folder(folder)? {
            if file.file_type().is_ok_and(|kind| kind.is_dir()) {
                Self::sync_names(&file.path())?;
            }
        }
        sync_folder(folder)
    }

    /// Shortens the data folder's file `reserve` if `bytes` do not fit beside it.
    #[doc(hidden)]
    pub fn make_room(&self, bytes: u64) {
        if let Some(data_dir) = parent(&self.0) {
            FolderSpace::make_room(data_dir, bytes);
        }
    }

    /// Measures the space of the data folder.
    #[must_use]
    pub fn space(&self) -> Option<FolderSpace> {
        FolderSpace::measure(parent(&self.0)?)
    }
}

/// Syncs all files and folders in `folder`, and `folder` itself.
fn sync_contents(folder: &Path) -> Result<(), StorageError> {
    visit(folder, &mut |path, metadata| {
        if metadata.is_dir() {
            return sync_folder(path);
        }

        // Windows syncs only files that are open for writing.
        private_file_options()
            .open(path)
            .or_else(|_| fs::File::open(path))
            .and_then(|file| platform::sync_all(&file, path))
            .map_err(StorageError::io("sync", path))
    })
}

/// Moves a disputed database to the folder `set-aside`. The node could otherwise prefer that database to the new
/// snapshot, which ends at `index`.
pub(crate) fn set_state_aside(data_dir: &Path, index: LogIndex) -> Result<(), StorageError> {
    let state = data_dir.join(STATE_FOLDER);
    let aside = data_dir.join(SET_ASIDE_FOLDER);
    if !state.exists() {
        return Ok(());
    }

    create_private_folder(&aside).map_err(StorageError::io("create", &aside))?;
    let target = aside.join(format!("state-{index}"));
    platform::rename_folder(&state, target.as_path())
        .map_err(StorageError::io("rename", &state))?;

    sync_folder(&aside)?;
    sync_folder(data_dir)
}

/// Copies a folder with the state machine's own files durably, if it exists.
pub(crate) fn copy_state(from: &Path, to: &Path) -> Result<(), StorageError> {
    if !from.exists() {
        return Ok(());
    }

    create_private_folder(to).map_err(StorageError::io("create", to))?;
    visit(from, &mut |path, metadata| {
        let copy = to.join(path.strip_prefix(from).unwrap_or(path));
        if metadata.is_dir() {
            fs::create_dir_all(&copy).map_err(StorageError::io("create", &copy))?;
            return sync_folder(&copy);
        }

        let copy_file = || {
            fs::create_dir_all(copy.parent().unwrap_or(to))?;
            let mut file = private_file_options().open(&copy)?;
            io::copy(&mut fs::File::open(path)?, &mut file)?;
            platform::sync_all(&file, &copy)
        };
        copy_file().map_err(StorageError::io("copy", path))
    })
}

/// Calls `each` for everything in the folder `path`, and then for `path` itself.
pub(crate) fn visit(
    path: &Path,
    each: &mut dyn FnMut(&Path, &fs::Metadata) -> Result<(), StorageError>,
) -> Result<(), StorageError> {
    let metadata = fs::metadata(path).map_err(StorageError::io("access", path))?;
    if metadata.is_dir() {
        for file in list_folder(path)? {
            visit(&file.path(), each)?;
        }
    }
    each(path, &metadata)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_reserve_gives_way_to_a_trial() {
        let data_dir = tempfile::tempdir().unwrap();
        let reserve = data_dir.path().join("reserve");
        std::fs::write(&reserve, vec![0; 1 << 20]).unwrap();

        let folders = StateFolders::new(data_dir.path());
        let space = folders.with_trial_folder(|_| FolderSpace::measure(data_dir.path()));
        assert_eq!(space.unwrap().unwrap().reserve_bytes, 0);
    }
}
