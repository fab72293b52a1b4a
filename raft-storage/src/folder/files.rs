//! Detects that files were deleted or replaced while the store is open. Writes to an open file succeed even then, but
//! the next start would not find them.

use std::{
    fs,
    io::ErrorKind::{NotADirectory, NotFound},
    os::unix::fs::MetadataExt,
    path::{self, Path, PathBuf},
};

use crate::StorageError;

/// A path, with the device and the inode of the file that it led to.
pub(crate) struct KnownFile(PathBuf, (u64, u64));

impl KnownFile {
    pub(crate) fn new(path: &Path) -> Result<Self, StorageError> {
        let found = fs::metadata(path).map_err(StorageError::io("access", path))?;
        let path = path::absolute(path).map_err(StorageError::io("access", path))?;
        Ok(Self(path, (found.dev(), found.ino())))
    }

    /// Fails if the path no longer leads to the same file. Other errors, such as a lack of memory, show no loss.
    pub(crate) fn check(&self) -> Result<(), StorageError> {
        let is_gone = match fs::metadata(&self.0) {
            Ok(found) => (found.dev(), found.ino()) != self.1,
            Err(error) => matches!(error.kind(), NotFound | NotADirectory),
        };
        if is_gone {
            let path = self.0.clone();
            return Err(StorageError::Deleted { path });
        }
        Ok(())
    }
}
