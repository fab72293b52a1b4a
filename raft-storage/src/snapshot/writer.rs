//! Writing a snapshot file: in chunks, under a temporary name until it is complete and durable.

use std::{fs::File, io::Write as _, path::PathBuf};

use super::{
    CHUNK_BYTES, SnapshotInfo, SnapshotSink,
    files::{PARTIAL_SUFFIX, SnapshotFileId, SnapshotFiles},
    format,
    reader::SnapshotReader,
};
use crate::{
    StorageError,
    folder::files::private_file_options,
    folder::sync_folder,
    platform::{self, BackgroundSync},
};

/// A snapshot file that is being written, under a temporary name.
pub(super) struct SnapshotWriter {
    files: SnapshotFiles,
    info: SnapshotInfo,
    path: PathBuf,
    /// The temporary file, or `None` after it was renamed or deleted.
    file: Option<File>,
    chunk_buffer: Vec<u8>,
    sync: BackgroundSync,
    failure: Option<StorageError>,
}

impl SnapshotWriter {
    pub(super) fn create(
        files: SnapshotFiles,
        info: SnapshotInfo,
        version: u8,
    ) -> Result<Self, StorageError> {
        let complete = files.file(info.meta.last);
        // Include the snapshot's random id in the temporary name, because a closed store or a killed process may have
        // left other temporary files.
        let path = complete.with_extension(format!("{}-{:032x}", &PARTIAL_SUFFIX[1..], info.id));
        let file = {
            let state = files.state();
            if state.is_closed {
                return Err(StorageError::Closed);
            }
            private_file_options()
                .create_new(true)
                .open(&path)
                .map_err(StorageError::io("create", &path))?
        };

        let mut sink = Self {
            files,
            path,
            file: Some(file),
            chunk_buffer: Vec::with_capacity(CHUNK_BYTES),
            sync: BackgroundSync::default(),
            failure: None,
            info,
        };
        let header = format::encode_header_with_version(version, &sink.info);
        sink.write_slices(&[&header])?;
        Ok(sink)
    }

    fn file(&mut self) -> Result<&mut File, StorageError> {
        self.file.as_mut().ok_or(StorageError::Closed)
    }

    /// Writes the byte slices to the file, which is synced in parts.
    fn write_slices(&mut self, parts: &[&[u8]]) -> Result<(), StorageError> {
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        if let Some(data_dir) = self.files.dir.parent() {
            // The size of a state in memory is not known in advance.
            crate::FolderSpace::make_room_for_chunk(data_dir, bytes);
        }

        let file = self.file.as_mut().ok_or(StorageError::Closed)?;
        for part in parts {
            file.write_all(part)
                .map_err(StorageError::io("write", &self.path))?;
        }
        self.sync
            .record_written(file, bytes)
            .map_err(StorageError::io("sync", &self.path))
    }

    /// Writes the buffered data to the file as the next chunk.
    fn write_chunk(&mut self) -> Result<(), StorageError> {
        let data = std::mem::take(&mut self.chunk_buffer);
        let header = format::chunk_header(self.info.id, self.info.chunks(), &data);
        let bytes = self.info.bytes + data.len() as u64;
        self.write_slices(&[&header, &data])?;

        self.info.bytes = bytes;
        self.chunk_buffer = data;
        self.chunk_buffer.clear();
        Ok(())
    }

    fn try_write(&mut self, mut bytes: &[u8]) -> Result<(), StorageError> {
        self.files.check_open()?;

        while !bytes.is_empty() {
            let room = CHUNK_BYTES - self.chunk_buffer.len();
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.chunk_buffer.extend_from_slice(now);
            bytes = later;
            if self.chunk_buffer.len() == CHUNK_BYTES {
                self.write_chunk()?;
            }
        }
        Ok(())
    }

    fn try_finish(&mut self) -> Result<(), StorageError> {
        if !self.chunk_buffer.is_empty() {
            self.write_chunk()?;
        }
        let trailer = format::encode_trailer(&self.info);
        self.write_slices(&[&trailer])?;

        let path = self.path.clone();
        self.sync
            .finish()
            .map_err(StorageError::io("sync", &path))?;
        platform::sync_all(self.file()?, &path).map_err(StorageError::io("sync", &path))?;

        // The lock prevents the store from being closed in the meantime. Once the store is closed, the folder may
        // belong to another store.
        let mut state = self.files.state();
        if state.is_closed {
            return Err(StorageError::Closed);
        }

        let last = self.info.meta.last;
        let complete = self.files.file(last);
        if state.is_needed(last) {
            // The database already refers to an equivalent snapshot file. Keep that file, and discard the new temporary
            // file.
            self.info = SnapshotReader::open(&complete)?.info;
            return Ok(());
        }

        platform::rename(&path, &complete).map_err(StorageError::io("rename", &path))?;
        self.file = None;
        state.newest = Some(SnapshotFileId {
            last,
            snapshot_id: self.info.id,
            size_bytes: self.info.bytes,
        });

        let synced = sync_folder(&self.files.dir);
        if synced.is_err() {
            // The folder could not be synced, so the rename may not be durable. Delete the renamed file.
            let _ = platform::remove_file(&complete);
        }
        synced
    }
}

impl SnapshotSink for SnapshotWriter {
    fn write(&mut self, bytes: &[u8]) -> Result<(), StorageError> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }

        let result = self.try_write(bytes);
        self.failure = result.clone().err();
        result
    }

    fn finish(mut self: Box<Self>) -> Result<SnapshotInfo, StorageError> {
        if let Some(error) = &self.failure {
            return Err(error.clone());
        }

        self.try_finish()?;
        Ok(self.info.clone())
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if let Some(file) = self.file.take() {
            drop(file);
            // If the temporary file cannot be deleted now, it is deleted at the next restart.
            let _ = platform::remove_file(&self.path);
        }
    }
}
