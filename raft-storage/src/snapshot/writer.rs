//! Writing a snapshot file: in chunks, under a temporary name until it is complete and durable.

use std::{
    fs::{self, File},
    io::Write as _,
    path::PathBuf,
};

use super::{
    CHUNK_BYTES, SnapshotInfo, SnapshotSink,
    files::{PARTIAL_SUFFIX, SnapshotFiles},
    format,
    reader::SnapshotReader,
};
use crate::{StorageError, folder::files::private_file, folder::sync_folder};

/// The file is synced whenever this many bytes have been written. If a large file were only synced at the end, a sync
/// of the log would have to wait for all its data, because file systems preserve the order of these writes.
const SYNC_BYTES: u64 = 4 << 20;

/// A snapshot file that is being written, under a temporary name.
pub(super) struct SnapshotWriter {
    files: SnapshotFiles,
    info: SnapshotInfo,
    path: PathBuf,
    /// `None` after the file was renamed or deleted.
    file: Option<File>,
    buffer: Vec<u8>,
    unsynced_bytes: u64,
    failure: Option<StorageError>,
}

impl SnapshotWriter {
    pub(super) fn begin(files: SnapshotFiles, info: SnapshotInfo) -> Result<Self, StorageError> {
        let complete = files.file(info.meta.last);
        // The name is unique, because a closed store or a killed process may have left other files.
        let path = complete.with_extension(format!("{}-{:032x}", &PARTIAL_SUFFIX[1..], info.id));
        let file = {
            let state = files.state();
            if state.closed {
                return Err(StorageError::Closed);
            }
            let file = private_file().create_new(true).open(&path);
            file.map_err(StorageError::io("create", &path))?
        };
        let mut sink = Self {
            files,
            path,
            file: Some(file),
            buffer: Vec::with_capacity(CHUNK_BYTES),
            unsynced_bytes: 0,
            failure: None,
            info,
        };
        let header = format::header(&sink.info);
        sink.put(&[&header])?;
        Ok(sink)
    }

    fn file(&mut self) -> Result<&mut File, StorageError> {
        self.file.as_mut().ok_or(StorageError::Closed)
    }

    /// Writes these bytes, and syncs the file if enough were written.
    fn put(&mut self, parts: &[&[u8]]) -> Result<(), StorageError> {
        let path = self.path.clone();
        for part in parts {
            let written = self.file()?.write_all(part);
            written.map_err(StorageError::io("write", &path))?;
            self.unsynced_bytes += part.len() as u64;
        }
        if self.unsynced_bytes >= SYNC_BYTES {
            self.unsynced_bytes = 0;
            let synced = self.file()?.sync_data();
            synced.map_err(StorageError::io("sync", &path))?;
        }
        Ok(())
    }

    /// Writes the collected data as the next chunk.
    fn put_chunk(&mut self) -> Result<(), StorageError> {
        let data = std::mem::take(&mut self.buffer);
        let header = format::chunk_header(self.info.id, self.info.chunks(), &data);
        let bytes = self.info.bytes + data.len() as u64;
        self.put(&[&header, &data])?;
        self.info.bytes = bytes;
        self.buffer = data;
        self.buffer.clear();
        Ok(())
    }

    fn try_write(&mut self, mut bytes: &[u8]) -> Result<(), StorageError> {
        self.files.check_open()?;
        while !bytes.is_empty() {
            let room = CHUNK_BYTES - self.buffer.len();
            let (now, later) = bytes.split_at(room.min(bytes.len()));
            self.buffer.extend_from_slice(now);
            bytes = later;
            if self.buffer.len() == CHUNK_BYTES {
                self.put_chunk()?;
            }
        }
        Ok(())
    }

    fn try_finish(&mut self) -> Result<(), StorageError> {
        if !self.buffer.is_empty() {
            self.put_chunk()?;
        }
        let trailer = format::trailer(&self.info);
        self.put(&[&trailer])?;
        let path = self.path.clone();
        let synced = self.file()?.sync_all();
        synced.map_err(StorageError::io("sync", &path))?;
        // The lock prevents the store from being closed in the meantime. Once the store is closed, the folder may
        // belong to another store.
        let state = self.files.state();
        if state.closed {
            return Err(StorageError::Closed);
        }
        let last = self.info.meta.last;
        let complete = self.files.file(last);
        if state.is_needed(last) {
            // There is already an equivalent file, and the database refers to it. So this one is deleted.
            self.info = SnapshotReader::open(&complete)?.info;
            return Ok(());
        }
        fs::rename(&path, &complete).map_err(StorageError::io("rename", &path))?;
        self.file = None;
        let synced = sync_folder(&self.files.dir);
        if synced.is_err() {
            // The rename may not be durable, so delete the file.
            let _ = fs::remove_file(&complete);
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
        if self.file.take().is_some() {
            // If this fails, the file is deleted at the next restart.
            let _ = fs::remove_file(&self.path);
        }
    }
}
