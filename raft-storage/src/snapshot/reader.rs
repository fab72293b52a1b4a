//! Reads a snapshot file. The header, the trailer and each chunk are checked when they are read.

use std::{
    fs::File,
    io::ErrorKind,
    path::{Path, PathBuf},
};

use bytes::{Bytes, BytesMut};
use raft_core::{LogId, SnapshotMeta};

use super::{SnapshotInfo, SnapshotSource, files::SnapshotFileId, format};
use crate::{
    Damage, StorageError, StoredItem,
    platform::{self, FileExt},
};

/// An open snapshot file whose header and trailer are valid.
#[derive(Debug)]
pub(crate) struct SnapshotReader {
    file: File,
    path: PathBuf,
    pub(super) info: SnapshotInfo,
    header_len: u64,
    pub(crate) is_checkpoint: bool,
}

impl SnapshotReader {
    /// Opens a snapshot file, which can be in any folder.
    pub(crate) fn open(path: &Path) -> Result<Self, StorageError> {
        let file =
            platform::retry_open(|| File::open(path)).map_err(StorageError::io("open", path))?;
        Self::from_file(file, path)
    }

    /// Like [`open`](Self::open), for a file that is already open.
    pub(crate) fn from_file(file: File, path: &Path) -> Result<Self, StorageError> {
        let mut source = Self {
            file,
            path: path.to_owned(),
            info: SnapshotInfo {
                meta: SnapshotMeta::default(),
                cluster: None,
                id: 0,
                bytes: 0,
            },
            header_len: 0,
            is_checkpoint: false,
        };

        match source.read_header_and_trailer() {
            Ok(()) => Ok(source),
            Err(ReadError::Damage(damage)) => Err(source.damaged(StoredItem::Snapshot, damage)),
            Err(ReadError::Io(error)) => Err(StorageError::io("read", path)(error)),
        }
    }

    /// Returns the values by which the database would identify this file as the snapshot that ends at `last`.
    pub(super) fn file_id(&self, last: LogId) -> SnapshotFileId {
        let SnapshotInfo { id, bytes, .. } = self.info;
        SnapshotFileId {
            last,
            snapshot_id: id,
            size_bytes: bytes,
        }
    }

    /// Checks that the file contains the snapshot that its name and the database refer to.
    pub(crate) fn check_matches(&self, current: &SnapshotFileId) -> Result<(), StorageError> {
        if self.file_id(self.info.meta.last) != *current {
            return Err(self.damaged(StoredItem::Snapshot, Damage::OtherName));
        }
        Ok(())
    }

    fn read_header_and_trailer(&mut self) -> Result<(), ReadError> {
        let len = self.file.metadata()?.len();
        let start = self.read_at(0, 12)?;
        let (magic, header_len) = start.split_at(8);
        if magic != format::MAGIC {
            return Err(Damage::Checksum.into());
        }

        let header_len = u32::from_be_bytes(header_len.try_into().unwrap_or_default()) as usize;
        if header_len > format::MAX_HEADER_LEN || 12 + header_len as u64 > len {
            return Err(Damage::Length.into());
        }

        let header = self.read_at(12, header_len)?;
        self.info = format::read_header(&header)?;
        self.is_checkpoint = header[0] == crate::format::checksummed::VERSION_4;
        self.header_len = 12 + header_len as u64;

        let end = len
            .checked_sub(format::TRAILER_LEN as u64)
            .ok_or(Damage::Unfinished)?;
        let trailer = self.read_at(end, format::TRAILER_LEN)?;
        let trailer = trailer[..].try_into().map_err(|_| Damage::Unfinished)?;
        self.info.bytes = format::read_trailer(self.info.id, trailer)?;

        if format::file_len(&self.info, self.header_len) != Some(len) {
            return Err(Damage::Length.into());
        }
        Ok(())
    }

    fn read_at(&self, at: u64, len: usize) -> Result<BytesMut, ReadError> {
        let mut bytes = BytesMut::zeroed(len);
        self.file.read_exact_at(&mut bytes, at)?;
        Ok(bytes)
    }

    fn damaged(&self, item: StoredItem, damage: Damage) -> StorageError {
        let path = self.path.clone();
        StorageError::Damaged { path, item, damage }
    }
}

impl SnapshotSource for SnapshotReader {
    fn info(&self) -> &SnapshotInfo {
        &self.info
    }

    fn drop_cache(&self) {
        platform::drop_cache(&self.file);
    }

    fn read_chunk(&self, number: u64) -> Result<Bytes, StorageError> {
        let item = StoredItem::Chunk(number);
        let (at, len) = format::chunk_at(&self.info, self.header_len, number)
            .ok_or_else(|| self.damaged(item, Damage::Absent))?;

        let chunk = self.read_at(at, len).and_then(|chunk| {
            format::check_chunk(&self.info, number, &chunk)?;
            Ok(chunk)
        });
        match chunk {
            Ok(chunk) => Ok(chunk.freeze().slice(format::CHUNK_HEADER_LEN..)),
            Err(ReadError::Damage(damage)) => Err(self.damaged(item, damage)),
            Err(ReadError::Io(error)) => Err(StorageError::io("read", &self.path)(error)),
        }
    }
}

/// Why the header, the trailer or a chunk of a snapshot file cannot be read.
#[derive(Debug)]
enum ReadError {
    Damage(Damage),
    Io(std::io::Error),
}

impl From<Damage> for ReadError {
    fn from(damage: Damage) -> Self {
        Self::Damage(damage)
    }
}

impl From<std::io::Error> for ReadError {
    fn from(error: std::io::Error) -> Self {
        if error.kind() == ErrorKind::UnexpectedEof {
            return Self::Damage(Damage::Length);
        }
        Self::Io(error)
    }
}
