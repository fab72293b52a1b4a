//! A backup as a single file, which is written as a stream. All numbers are big-endian.
//!
//! ```text
//! start     "raftback", version (1 byte), size of the whole file (8)
//! header    length (4), then the fields of `Header`
//! block     length (4), then the items of a database change: the records, and then the runs of entries
//! ...       the last block is empty
//! snapshot  the snapshot file, if there is one
//! end       crc32c of everything before it (4)
//! ```
//!
//! Invariants:
//! - Every version has this start and this end, so that a newer version can be distinguished from damage.
//! - The checksum is written last, and only if everything before it was read and checked.
//! - Writing the stream creates no file, and needs memory for only one block.
//! - Nothing is unpacked before the whole file has matched its checksum.

use std::{
    fmt,
    fs::File,
    io::{self, Read, Seek as _, SeekFrom, Write},
    path::Path,
};

use raft_core::{ClusterId, Incarnation, LogId, NodeId};

use super::{
    BackupSummary, ExportFormat, FileKind, OfflineError,
    backup::{copy_database, create_folder, create_snapshot_file},
    consistent::{FolderWithSnapshot, check_open_file_limit, read_folder_with_snapshot},
    export,
};
use crate::{
    DurableState, OpenError, SnapshotSource as _, StorageError, StoreKind,
    database::{Change, Item, OpenMode, segments::FrameId},
    folder::mark::MarkRecord,
    format::{StoredField, checksummed::VERSION_1, fields},
    snapshot::format,
};

pub(super) const MAGIC: &[u8; 8] = b"raftback";
pub(super) const START_LEN: usize = 17;
const CHECKSUM_LEN: u64 = 4;
/// A node fails if it cannot open a file, so a backup in its process takes only this fraction of the limit.
const OPEN_FILES_FACTOR: u64 = 8;
/// With short writes, a backup can keep to a low rate without long pauses.
const MAX_WRITE_BYTES: usize = 64 << 10;
const OUTPUT: &str = "the backup";

/// The summary of a backup, and the content of its mark file.
struct Header {
    node: Option<NodeId>,
    cluster: Option<u128>,
    entries: u64,
    last: LogId,
    snapshot: Option<LogId>,
    incarnation: Incarnation,
    required: DurableState,
    /// 1 for RocksDB, and 0 for segments.
    is_rocksdb: u8,
}

fields!(Header {
    node,
    cluster,
    entries,
    last,
    snapshot,
    incarnation,
    required,
    is_rocksdb
});

/// The content of a data folder at one moment, which can be written as a backup file. `raftctl backup FILE DIR` unpacks
/// such a file.
///
/// The node can keep running. But the disk space of the files that it deletes is not freed until this value is dropped.
pub struct BackupStream {
    source: FolderWithSnapshot,
    size_bytes: u64,
    after_write: AfterWrite,
}

/// Receives the number of bytes of each write.
type AfterWrite = Box<dyn FnMut(usize) + Send + Sync>;

impl BackupStream {
    /// Reads and checks the whole log in `dir`.
    ///
    /// # Errors
    /// See [`OfflineError`]. The node may run in this process, so this fails if the log has more files than an
    /// eighth of those that the process can open.
    pub fn open(dir: &Path) -> Result<Self, OfflineError> {
        check_open_file_limit(dir, OPEN_FILES_FACTOR)?;
        let source = read_folder_with_snapshot(dir)?;

        let snapshot_bytes = source.snapshot.as_ref().and_then(|snapshot| {
            let header = format::encode_header(snapshot.info());
            format::file_len(snapshot.info(), header.len() as u64)
        });
        let mut counter = Checksummed::new(io::sink());
        write_blocks(&source, &mut counter)?;

        let content_bytes = counter.bytes + snapshot_bytes.unwrap_or(0);
        let size_bytes = START_LEN as u64 + content_bytes + CHECKSUM_LEN;
        Ok(Self {
            source,
            size_bytes,
            after_write: Box::new(|_| ()),
        })
    }

    /// Makes [`write_to`](Self::write_to) report the size of each write to `call`, which can sleep to slow it down.
    #[doc(hidden)]
    #[must_use]
    pub fn after_each_write(mut self, call: impl FnMut(usize) + Send + Sync + 'static) -> Self {
        self.after_write = Box::new(call);
        self
    }

    /// Returns the exact number of bytes that [`write_to`](Self::write_to) writes.
    #[must_use]
    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Writes the backup file. This blocks, so do not call it on the thread of an actor or an async task.
    ///
    /// # Errors
    /// The folder is damaged, or `out` has failed. The output then lacks its checksum, and cannot be unpacked.
    pub fn write_to(self, out: impl Write) -> Result<(), OfflineError> {
        let failed = || StorageError::io("write", OUTPUT);
        let after_write = self.after_write;
        let mut out = Checksummed::new(Reporting { out, after_write });

        let start = [&MAGIC[..], &[VERSION_1], &self.size_bytes.to_be_bytes()];
        out.write_all(&start.concat()).map_err(failed())?;
        write_blocks(&self.source, &mut out)?;
        if let Some(snapshot) = &self.source.snapshot {
            let info = snapshot.info();
            let path = Path::new(OUTPUT);
            export::write(snapshot, info, ExportFormat::Framed, &mut out, path)?;
        }

        out.write_all(&out.sum.to_be_bytes()).map_err(failed())?;
        Ok(out.flush().map_err(failed())?)
    }
}

impl fmt::Debug for BackupStream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "BackupStream of {} bytes", self.size_bytes)
    }
}

/// Writes the header and the content of the database.
fn write_blocks(source: &FolderWithSnapshot, out: &mut dyn Write) -> Result<(), OfflineError> {
    let database @ (_, found, owner) = source.database()?;
    let mut put = |block: &[u8]| {
        out.write_all(&(block.len() as u32).to_be_bytes())
            .and_then(|()| out.write_all(block))
            .map_err(StorageError::io("write", OUTPUT))
    };

    let summary = BackupSummary::from_database(database);
    let header = Header {
        node: summary.node,
        cluster: summary.cluster.map(|cluster| cluster.0),
        entries: summary.entries,
        last: summary.last,
        snapshot: summary.snapshot,
        incarnation: owner.incarnation,
        required: found.durable_state(0),
        is_rocksdb: u8::from(source.view.mark.store == StoreKind::RocksDb),
    };
    let mut encoded = Vec::new();
    header.write(&mut encoded);
    put(&encoded)?;

    copy_database(database, 0, |change| put(change.encoded_items()))?;
    Ok(put(&[])?)
}

/// A writer that reports each write.
struct Reporting<W> {
    out: W,
    after_write: AfterWrite,
}

impl<W: Write> Write for Reporting<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = self.out.write(&bytes[..bytes.len().min(MAX_WRITE_BYTES)])?;
        (self.after_write)(len);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// A writer that counts its bytes, and computes their checksum.
struct Checksummed<W> {
    out: W,
    bytes: u64,
    sum: u32,
}

impl<W> Checksummed<W> {
    fn new(out: W) -> Self {
        Self {
            out,
            bytes: 0,
            sum: 0,
        }
    }
}

impl<W: Write> Write for Checksummed<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let len = self.out.write(bytes)?;
        self.bytes += len as u64;
        self.sum = crc32c::crc32c_append(self.sum, &bytes[..len]);
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Checks that a file which [`BackupStream`] has written is complete and intact, and returns what it contains. This
/// covers its size, its checksum and its header, but does not decode the records and the entries.
///
/// # Errors
/// [`OfflineError::BackupDamaged`] if it is not, and other errors if it cannot be read or has a newer format.
pub fn check_backup_file(file: &Path) -> Result<BackupSummary, OfflineError> {
    let (header, _) = open_checked(file)?;
    Ok(BackupSummary {
        node: header.node,
        cluster: header.cluster.map(ClusterId),
        entries: header.entries,
        last: header.last,
        snapshot: header.snapshot,
    })
}

/// Returns whether `path` is a file that begins like a backup file.
pub(super) fn is_backup_file(path: &Path) -> bool {
    FileKind::of(path) == Some(FileKind::Backup)
}

/// Creates a backup folder from a backup file. It has the store of the original, or segments if this build cannot write
/// to that store.
pub(super) fn unpack(path: &Path, to: &Path) -> Result<BackupSummary, OfflineError> {
    let (header, mut rest) = open_checked(path)?;

    let uses_rocksdb = header.is_rocksdb == 1
        && StoreKind::RocksDb
            .check_usable(to, OpenMode::Create)
            .is_ok();
    let store = if uses_rocksdb {
        StoreKind::RocksDb
    } else {
        StoreKind::Segments
    };
    let mut mark = MarkRecord::new(header.node, header.incarnation, store);
    mark.required = header.required;

    create_folder(to, mark, |database, dir| {
        let mut frame = FrameId::default();
        loop {
            let items = read_block(&mut rest).map_err(StorageError::io("read", path))?;
            if items.is_empty() {
                break;
            }
            let Some(mut change) = Change::from_encoded_items(&items) else {
                return Err(OfflineError::BackupDamaged {
                    file: path.to_owned(),
                    why: "one of its items cannot be decoded".to_owned(),
                });
            };
            if change.items().any(|item| item == Item::Unknown) {
                return Err(newer_format(path, VERSION_1 + 1));
            }
            frame = database.write(&mut change)?.frame;
        }

        if let Some(last) = header.snapshot {
            create_snapshot_file(dir, last, |file, path| {
                io::copy(&mut rest, file).map_err(StorageError::io("write", path))
            })?;
        }
        Ok(frame)
    })
}

/// Checks the size, the checksum and the version of a file. Returns its header and the content after that.
fn open_checked(path: &Path) -> Result<(Header, impl Read), OfflineError> {
    let failed = || StorageError::io("read", path);
    let damaged = |why: String| OfflineError::BackupDamaged {
        file: path.to_owned(),
        why,
    };

    let mut file = File::open(path).map_err(failed())?;
    let len = file.metadata().map_err(failed())?.len();
    if len < START_LEN as u64 + CHECKSUM_LEN || !is_backup_file(path) {
        return Err(damaged("it does not begin like one".to_owned()));
    }

    let start: [u8; START_LEN] = read_array(&mut file).map_err(failed())?;
    let [_, _, _, _, _, _, _, _, found, size @ ..] = start;
    let size = u64::from_be_bytes(size);
    if len != size {
        return Err(damaged(format!("it has {len} bytes instead of {size}")));
    }

    let mut content = (&file).take(len - CHECKSUM_LEN);
    let mut counter = Checksummed::new(io::sink());
    (&file).rewind().map_err(failed())?;
    io::copy(&mut content, &mut counter).map_err(failed())?;
    if read_array(&mut file).map_err(failed())? != counter.sum.to_be_bytes() {
        return Err(damaged("it does not match its checksum".to_owned()));
    }

    if found > VERSION_1 {
        return Err(newer_format(path, found));
    }

    let at = file
        .seek(SeekFrom::Start(START_LEN as u64))
        .map_err(failed())?;
    let mut rest = file.take(len - at - CHECKSUM_LEN);
    let block = read_block(&mut rest).map_err(failed())?;
    let header =
        Header::read(&mut &block[..]).map_err(|damage| damaged(format!("its header {damage}")))?;
    if header.node == Some(NodeId(0)) {
        return Err(damaged("its header has the node id 0".to_owned()));
    }
    Ok((header, rest))
}

fn newer_format(path: &Path, found: u8) -> OfflineError {
    OpenError::NewerFormat {
        path: path.to_owned(),
        found,
        known: VERSION_1,
    }
    .into()
}

fn read_block(from: &mut impl Read) -> io::Result<Vec<u8>> {
    let len = u32::from_be_bytes(read_array(from)?);
    let mut block = Vec::new();
    from.take(len.into()).read_to_end(&mut block)?;
    Ok(block)
}

fn read_array<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes)?;
    Ok(bytes)
}
