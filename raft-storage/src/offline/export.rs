//! Exports the snapshot of a data folder as a file.

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
    sync::Arc,
};

use super::{
    OfflineError,
    backup::check_outside_data_folders,
    consistent::{FolderWithSnapshot, read_folder_with_snapshot},
};
use crate::{
    SnapshotInfo, SnapshotSource as _, StorageError,
    folder::{create_parents, files::private_file_options, sync_folder},
    format::checksummed::VERSION_4,
    platform,
    snapshot::{format, random_id, reader::SnapshotReader},
};

/// The format in which a snapshot is exported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExportFormat {
    /// The snapshot with its header and checksums, which [`Import`](super::Import) can read.
    Framed,
    /// The content of the snapshot without checksums: the library's own data, and then the state machine's. `raftctl
    /// extract` writes only the state machine's data.
    Raw,
}

/// Where an exported snapshot is written.
pub enum ExportTarget<'t> {
    /// A file. It is written under a temporary name, and renamed when it is complete and synced.
    File {
        /// The path of the file.
        path: &'t Path,
        /// Whether to replace an existing file.
        replace: bool,
    },
    /// A stream, such as the standard output.
    Stream(&'t mut dyn Write),
}

/// The description and the size of an exported snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ExportSummary {
    /// The description of the snapshot. It contains the current cluster and configuration of the folder, which an
    /// operator's recovery may have changed since the snapshot was taken.
    pub info: SnapshotInfo,
    /// The number of bytes that were written.
    pub bytes: u64,
}

/// Writes the snapshot of a data folder to `to`, and checks each chunk. The node can be running.
///
/// # Errors
/// See [`OfflineError`]. An incomplete file is deleted. A stream only receives chunks that were checked, but may lack
/// the rest.
pub fn export(
    dir: &Path,
    form: ExportFormat,
    to: ExportTarget<'_>,
) -> Result<ExportSummary, OfflineError> {
    if let ExportTarget::File { path, replace } = to {
        if !replace && path.exists() {
            let path = path.to_owned();
            return Err(OfflineError::Exists { path });
        }
        check_outside_data_folders(dir, path)?;
    }

    let (source, info) = open_current(dir)?;
    let bytes = match to {
        ExportTarget::Stream(out) => write(&source, &info, form, out, Path::new("the output"))?,
        ExportTarget::File { path, replace } => {
            let temporary = TemporaryFile::create(path)?;
            let mut file = &temporary.file;
            let bytes = write(&source, &info, form, &mut file, &temporary.path)?;
            temporary.rename_to(path, replace)?;
            bytes
        }
    };
    Ok(ExportSummary { info, bytes })
}

/// Opens the snapshot to which the database of a folder refers, and returns its current description.
fn open_current(dir: &Path) -> Result<(Arc<SnapshotReader>, SnapshotInfo), OfflineError> {
    let FolderWithSnapshot { view, snapshot } = read_folder_with_snapshot(dir)?;
    let no_snapshot = || OfflineError::NoSnapshot {
        dir: dir.to_owned(),
    };
    let (_, found, _) = view.database.as_ref().ok_or_else(no_snapshot)?;
    let source = snapshot.ok_or_else(no_snapshot)?;

    let state = &found.records;
    let current = state.pointer.as_ref().map(|pointer| pointer.meta.clone());
    let mut info = SnapshotInfo {
        meta: current.unwrap_or_default(),
        cluster: state.cluster,
        ..source.info().clone()
    };
    if info != *source.info() {
        // The exported bytes differ from the stored file, so the export needs a new snapshot id.
        info.id = random_id()?;
    }
    Ok((source, info))
}

/// Writes a snapshot with the description `info`, and checks each chunk. Returns the number of bytes.
pub(super) fn write(
    source: &SnapshotReader,
    info: &SnapshotInfo,
    form: ExportFormat,
    out: &mut dyn Write,
    path: &Path,
) -> Result<u64, StorageError> {
    let mut bytes = 0;
    let mut put = |part: &[u8]| {
        bytes += part.len() as u64;
        out.write_all(part).map_err(StorageError::io("write", path))
    };

    let framed = form == ExportFormat::Framed;
    if framed {
        let header = if source.is_checkpoint {
            format::encode_header_with_version(VERSION_4, info)
        } else {
            format::encode_header(info)
        };
        put(&header)?;
    }

    for number in 0..info.chunks() {
        let data = source.read_chunk(number)?;
        if framed {
            put(&format::chunk_header(info.id, number, &data))?;
        }
        put(&data)?;
    }

    if framed {
        put(&format::encode_trailer(info))?;
    }
    out.flush().map_err(StorageError::io("write", path))?;
    Ok(bytes)
}

/// A file with a temporary name, next to its final path. Dropping this value deletes the file, unless it was renamed.
pub(super) struct TemporaryFile {
    pub(super) file: File,
    path: PathBuf,
}

pub(super) fn temporary_path(target: &Path) -> PathBuf {
    let mut name = target.file_name().unwrap_or_default().to_owned();
    name.push(format!(".part-{}", std::process::id()));
    target.with_file_name(name)
}

impl TemporaryFile {
    pub(super) fn create(target: &Path) -> Result<Self, StorageError> {
        create_parents(target)?;
        let path = temporary_path(target);
        let file = private_file_options()
            .truncate(true)
            .open(&path)
            .map_err(StorageError::io("create", &path))?;
        Ok(Self { file, path })
    }

    pub(super) fn rename_to(self, target: &Path, replace: bool) -> Result<(), OfflineError> {
        platform::sync_all(&self.file, &self.path).map_err(StorageError::io("sync", &self.path))?;

        let renamed = if replace {
            platform::rename(&self.path, target)
        } else {
            match platform::rename_new(&self.path, target) {
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                    let path = target.to_owned();
                    return Err(OfflineError::Exists { path });
                }
                // The file system cannot rename without replacing, so use a plain rename. An earlier check found
                // that the target does not exist.
                Err(error) if platform::is_unsupported(&error) => {
                    platform::rename(&self.path, target)
                }
                renamed => renamed,
            }
        };
        renamed.map_err(StorageError::io("rename", &self.path))?;

        sync_folder(crate::folder::parent(target).unwrap_or(Path::new("/")))?;
        Ok(())
    }
}

impl Drop for TemporaryFile {
    fn drop(&mut self) {
        // If the file was renamed, there is nothing to delete.
        let _ = platform::remove_file(&self.path);
    }
}
