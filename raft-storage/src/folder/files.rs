//! File helpers that several modules of the data folder share.

use std::{
    fs::{self, DirEntry, OpenOptions},
    io::ErrorKind::{NotADirectory, NotFound, StaleNetworkFileHandle},
    path::{self, Path, PathBuf},
};

use crate::{
    StorageError,
    platform::{self, FileIdentity},
};

/// Returns the options to open a file for writing. A missing file is created with access for the current user only.
pub(crate) fn private_file_options() -> OpenOptions {
    platform::file_options(0o600)
}

/// Returns the files in `dir`, or none if it does not exist.
pub(crate) fn list_folder(dir: &Path) -> Result<Vec<DirEntry>, StorageError> {
    let files = match fs::read_dir(dir) {
        Err(error) if error.kind() == NotFound => Ok(Vec::new()),
        files => files.and_then(Iterator::collect),
    };
    files.map_err(StorageError::io("list", dir))
}

/// Deletes a file, if it exists.
pub(crate) fn remove_file(path: &Path) -> Result<(), StorageError> {
    match platform::remove_file(path) {
        Err(error) if error.kind() == NotFound => Ok(()),
        removed => removed.map_err(StorageError::io("remove", path)),
    }
}

/// A path, with the identity of the file that it originally referred to.
///
/// This detects a file that was deleted or replaced while the store is open. Writes to such a file still succeed, but
/// they would be lost at the next restart.
pub(crate) struct WatchedFile(PathBuf, FileIdentity);

impl WatchedFile {
    pub(crate) fn path(&self) -> &Path {
        &self.0
    }

    pub(crate) fn new(path: &Path) -> Result<Self, StorageError> {
        let id = FileIdentity::of(path).map_err(StorageError::io("access", path))?;
        let path = path::absolute(path).map_err(StorageError::io("access", path))?;
        Ok(Self(path, id))
    }

    /// Fails if the path no longer leads to the same file. Other errors, such as a lack of memory, are ignored.
    pub(crate) fn check(&self) -> Result<(), StorageError> {
        let is_gone = match self.1.is_at(&self.0) {
            Ok(is_same) => !is_same,
            Err(error) => matches!(
                error.kind(),
                NotFound | NotADirectory | StaleNetworkFileHandle
            ),
        };
        if is_gone {
            let path = self.0.clone();
            return Err(StorageError::Deleted { path });
        }
        Ok(())
    }
}
