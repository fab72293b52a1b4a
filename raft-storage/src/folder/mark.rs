//! The mark file, a small file next to the database that records how much the database must contain.
//!
//! A database that has lost its last writes looks like one that a power failure has interrupted. A mark inside the
//! database would be lost together with those writes. So the mark is a separate file, which only this module writes. It
//! contains the node id, the folder id, the kind of store, the number of starts, the term, the vote and a log position.
//! The mark *claims* this state: a database that contains less has lost data.
//!
//! The file holds two copies of the record, in slots of 512 bytes, each in its own page, with a sequence number and a
//! checksum. The slot with the higher sequence number is the current one.
//!
//! Invariants:
//! - The mark only claims data that is already synced in the database. The mark is written after the database is
//!   synced, and is lowered in both slots before the log is truncated. There is one exception: an owner that is known
//!   when the folder is created is written to the mark first. If the folder gets its owner later, the database is
//!   written first, and a restart adds the owner to a mark that lacks it.
//! - Changes of the term, the vote and the number of starts are synced at once. The position is only written, so it
//!   survives the end of the process but not a power failure. It is synced after [`SYNC_INTERVAL`], when the store is
//!   closed, and after the first frame of a segment, so that the loss of the newest segment is always noticed.
//! - The mark of a RocksDB folder has version 1, so that older releases can open it. All others have version 3.
//!   Both get version 5 before the log gets a switch to library version 4.
//! - Between two syncs, only one slot is written, and never the one that was synced last. So a power failure damages at
//!   most one slot. If both slots are damaged, a power failure is not the cause.

use std::{
    fs::{File, OpenOptions},
    io::ErrorKind,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use raft_core::{Incarnation, LogId, NodeId};

use crate::{
    Damage, DurableState, OpenError, StorageError, StoreKind,
    database::segments::FrameId,
    folder::{files::private_file_options, sync_folder},
    format::{
        StoredField,
        checksummed::{self, VERSION_1, VERSION_3, VERSION_5},
        fields, read, read_owner,
    },
    platform::{self, FileExt},
};

/// The maximum time for which a log position in the mark file stays unsynced, provided that
/// [`Mark::sync_if_dirty`] is called at this interval. This is half of the documented limit of one second.
pub(crate) const SYNC_INTERVAL: Duration = Duration::from_millis(500);

/// The name of the mark file, which records how much the database must contain, within the data folder.
pub(crate) const FILE: &str = "mark";
/// The temporary name of the mark file while it is being created.
pub(crate) const NEW_FILE: &str = "mark.new";

/// The [conversion id](MarkRecord::conversion_id) of a folder that an incomplete repair has written.
pub(crate) const INCOMPLETE_REPAIR: u64 = u64::MAX;

pub(crate) const COPY_LEN: usize = 512;
const COPY_OFFSETS: [u64; 2] = [0, 4096];
const FILE_LEN: u64 = 8192;
pub(crate) const MAGIC: &[u8] = b"raftmark";

/// The content of the mark file: the owner of the folder, and how much data the database must contain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct MarkRecord {
    /// The node that owns the folder, or `None` if it has no owner yet. `None` is stored as 0.
    pub(crate) owner: Option<NodeId>,
    /// The random id that the data folder was given when it was created.
    pub(crate) incarnation: Incarnation,
    /// The state that is known to be synced, and that the database must therefore contain.
    pub(crate) required: DurableState,
    pub(crate) store: StoreKind,
    /// A frame that is known to be synced, and that the segment files must therefore contain. The frame number never
    /// decreases.
    pub(crate) frame: FrameId,
    /// If a conversion to the other kind of store has disabled the folder, the random id of that conversion.
    pub(crate) conversion_id: Option<u64>,
    /// Whether the releases before library version 4 must refuse the folder. The version of the record stores this.
    pub(crate) has_format_5: bool,
}

impl MarkRecord {
    /// Returns the record for a new folder, which does not require the database to contain anything yet.
    pub(crate) fn new(owner: Option<NodeId>, incarnation: Incarnation, store: StoreKind) -> Self {
        Self {
            owner,
            incarnation,
            required: DurableState::default(),
            store,
            frame: FrameId::default(),
            conversion_id: None,
            has_format_5: false,
        }
    }

    /// Fails if the folder `dir` is disabled.
    pub(crate) fn check_enabled(&self, dir: &Path) -> Result<(), OpenError> {
        let dir = dir.to_owned();
        match self.conversion_id {
            None => Ok(()),
            Some(INCOMPLETE_REPAIR) => Err(OpenError::IncompleteRepair { dir }),
            Some(_) => Err(OpenError::Converted { dir }),
        }
    }

    /// Returns whether only a recovery can enable the folder. This is true for the original of a conversion, and for an
    /// incomplete repair.
    pub(crate) fn is_retired(&self) -> bool {
        self.conversion_id.is_some_and(|id| id % 2 == 1)
    }

    /// Returns whether the folder is still being created, so that missing files may be created. This is the case if the
    /// mark records no start and no data. (A backup has no recorded start either, but its mark records data.)
    pub(crate) fn is_fresh(&self) -> bool {
        self.required == DurableState::default()
    }
}

/// An open mark file: the file next to the database that records how much data the database must contain.
#[derive(Debug)]
pub(crate) struct Mark {
    file: File,
    path: PathBuf,
    record: MarkRecord,
    sequence_number: u64,
    /// Which of the file's two copies of the record (0 or 1) the next write overwrites. The other copy was synced last.
    next_copy_index: usize,
    unsynced_since: Option<Instant>,
    /// The number of the segment that contains the frame which the mark file recorded at its last sync.
    synced_segment: u64,
}

impl Mark {
    /// Creates the mark file of a new folder, durably and atomically.
    pub(crate) fn create(dir: &Path, record: MarkRecord) -> Result<Self, StorageError> {
        let path = dir.join(FILE);
        let path_new = dir.join(NEW_FILE);
        let file = private_file_options()
            .read(true)
            .truncate(true)
            .open(&path_new)
            .map_err(StorageError::io("create", &path_new))?;

        let mut mark = Self {
            file,
            path: path_new.clone(),
            record,
            sequence_number: 0,
            next_copy_index: 0,
            unsynced_since: None,
            synced_segment: 0,
        };

        mark.file
            .set_len(FILE_LEN)
            .map_err(StorageError::io("allocate space for", &path_new))?;
        mark.sync_both_copies()?;
        platform::sync_all(&mark.file, &path_new).map_err(StorageError::io("sync", &path_new))?;

        platform::rename(&path_new, &path).map_err(StorageError::io("rename", &path_new))?;
        sync_folder(dir)?;
        mark.path = path;
        Ok(mark)
    }

    /// Opens the mark file of a folder, if it exists.
    pub(crate) fn open(dir: &Path) -> Result<Option<Self>, OpenError> {
        let path = dir.join(FILE);
        let file = match OpenOptions::new().read(true).write(true).open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(StorageError::io("open", &path)(error).into()),
        };

        let (sequence_number, record, slot) = read_newest_copy(&file, &path)?;
        // The file holds two copies of the record. If the process that wrote the newer copy was killed, that copy may
        // only be in the page cache. Sync it before the older copy is overwritten.
        platform::sync_data(&file, &path).map_err(StorageError::io("sync", &path))?;

        Ok(Some(Self {
            file,
            path,
            record,
            sequence_number,
            next_copy_index: 1 - slot,
            synced_segment: record.frame.segment,
            unsynced_since: None,
        }))
    }

    /// Reads the mark file of a folder, if the file exists, without changing it. A running node may be writing to the
    /// file.
    pub(crate) fn read(dir: &Path) -> Result<Option<MarkRecord>, OpenError> {
        let path = dir.join(FILE);
        match File::open(&path) {
            Ok(file) => {
                let (_, record, _) = read_newest_copy(&file, &path)?;
                Ok(Some(record))
            }
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(StorageError::io("open", &path)(error).into()),
        }
    }

    /// Returns the damage, if any, in each of the two copies of the record in the mark file.
    pub(crate) fn find_damage(dir: &Path) -> Result<[Option<Damage>; 2], StorageError> {
        let path = dir.join(FILE);
        let file = File::open(&path).map_err(StorageError::io("open", &path))?;
        let slot = |at| read_copy(&file, at).map_err(StorageError::io("read", &path));
        Ok([slot(COPY_OFFSETS[0])?.err(), slot(COPY_OFFSETS[1])?.err()])
    }

    /// Returns the content of the mark file.
    pub(crate) fn record(&self) -> MarkRecord {
        self.record
    }

    /// Sets the last frame that is synced in the database. The frame is saved with the next write of the mark file.
    pub(crate) fn set_frame(&mut self, frame: FrameId) {
        self.record.frame = frame;
    }

    /// Writes a log position that is synced in the database to the mark file. The mark file itself may be synced later.
    pub(crate) fn write_position(&mut self, position: LogId) -> Result<(), StorageError> {
        self.record.required.position = position;
        self.write_and_sync_later()
    }

    /// Writes to the mark file how many changes of the rarely written records (cluster id, members, cursors) are synced
    /// in the database.
    pub(crate) fn write_records(&mut self, records: u64) -> Result<(), StorageError> {
        self.record.required.records = records;
        self.write_and_sync_later()
    }

    /// Marks the folder as disabled by the store conversion with this id or, with `None`, enables the folder. Both
    /// copies of the record are synced.
    pub(crate) fn write_conversion(&mut self, conversion: Option<u64>) -> Result<(), StorageError> {
        self.record.conversion_id = conversion;
        self.sync_both_copies()
    }

    /// Makes the releases before library version 4 refuse the folder. Both copies of the record are synced.
    pub(crate) fn raise_to_format_5(&mut self) -> Result<(), StorageError> {
        if self.record.has_format_5 {
            return Ok(());
        }
        self.record.has_format_5 = true;
        self.sync_both_copies()
    }

    /// Records what is synced in the database, and syncs the mark file.
    pub(crate) fn write_synced(&mut self, claim: DurableState) -> Result<(), StorageError> {
        self.record.required = claim;
        self.write()?;
        self.sync()
    }

    /// Writes the owner of the folder and the database's synced state to both copies of the record, and syncs them, so
    /// that nothing is lost if one copy is damaged. This is too slow to do on every write.
    pub(crate) fn write_both(
        &mut self,
        node: Option<NodeId>,
        claim: DurableState,
    ) -> Result<(), StorageError> {
        self.record.owner = node;
        self.record.required = claim;
        self.sync_both_copies()
    }

    /// Lowers the recorded log position to `position`, durably and in both copies of the record. Otherwise, if one copy
    /// is damaged later, the other copy could require entries that were legitimately truncated.
    pub(crate) fn lower_position(&mut self, position: LogId) -> Result<(), StorageError> {
        if self.record.required.position.index <= position.index {
            return Ok(());
        }
        self.record.required.position = position;
        self.sync_both_copies()
    }

    /// Syncs the mark file if it was written since its last sync.
    pub(crate) fn sync_if_dirty(&mut self) -> Result<(), StorageError> {
        match self.unsynced_since {
            Some(_) => self.sync(),
            None => Ok(()),
        }
    }

    fn write_and_sync_later(&mut self) -> Result<(), StorageError> {
        self.write()?;
        let since = self.unsynced_since.get_or_insert_with(Instant::now);
        if since.elapsed() >= SYNC_INTERVAL || self.record.frame.segment != self.synced_segment {
            self.sync()?;
        }
        Ok(())
    }

    fn sync_both_copies(&mut self) -> Result<(), StorageError> {
        for _ in COPY_OFFSETS {
            self.write()?;
            self.sync()?;
        }
        Ok(())
    }

    fn write(&mut self) -> Result<(), StorageError> {
        self.sequence_number += 1;
        let slot = encode(self.sequence_number, &self.record);
        self.file
            .write_all_at(&slot, COPY_OFFSETS[self.next_copy_index])
            .map_err(StorageError::io("write", &self.path))
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        platform::sync_data(&self.file, &self.path)
            .map_err(StorageError::io("sync", &self.path))?;

        self.next_copy_index = 1 - self.next_copy_index;
        self.unsynced_since = None;
        self.synced_segment = self.record.frame.segment;
        Ok(())
    }
}

/// Encodes one copy of the record: a magic number, followed by a checksummed value that is padded with zeros.
pub(crate) fn encode(sequence: u64, record: &MarkRecord) -> Vec<u8> {
    let mut value = Vec::with_capacity(COPY_LEN);
    let is_version_1 = record.store == StoreKind::RocksDb && record.conversion_id.is_none();
    let version = if record.has_format_5 {
        VERSION_5
    } else if is_version_1 {
        VERSION_1
    } else {
        VERSION_3
    };
    checksummed::begin_with_version(version, &mut value);

    sequence.write(&mut value);
    record.owner.unwrap_or(NodeId(0)).write(&mut value);
    record.incarnation.write(&mut value);
    record.required.write(&mut value);

    // The following fields did not exist in format version 1, where their bytes are zeros.
    value.push(u8::from(record.store == StoreKind::Segments));
    record.frame.write(&mut value);
    record.conversion_id.write(&mut value);

    value.resize(COPY_LEN - MAGIC.len(), 0);
    checksummed::write_checksum(MAGIC, &mut value);
    [MAGIC, &value].concat()
}

fields!(DurableState {
    starts,
    records,
    hard_state,
    position
});
fields!(FrameId {
    segment,
    frame_number
});

/// Reads the newer valid one of the file's two copies of the record, and returns its sequence number, its content and
/// its index.
fn read_newest_copy(file: &File, path: &Path) -> Result<(u64, MarkRecord, usize), OpenError> {
    let mut best: Option<(u64, MarkRecord, usize)> = None;
    for (slot, at) in COPY_OFFSETS.into_iter().enumerate() {
        match read_copy(file, at).map_err(StorageError::io("read", path))? {
            Ok((sequence, record)) => {
                if best.is_none_or(|(other, ..)| other < sequence) {
                    best = Some((sequence, record, slot));
                }
            }
            Err(Damage::NewerVersion { found, known }) => {
                let path = path.to_owned();
                return Err(OpenError::NewerFormat { path, found, known });
            }
            Err(_) => {}
        }
    }

    let mark = path.to_owned();
    best.ok_or(OpenError::MarkDamaged { mark })
}

fn read_copy(file: &File, at: u64) -> std::io::Result<Result<(u64, MarkRecord), Damage>> {
    let mut slot = [0; COPY_LEN];
    match file.read_exact_at(&mut slot, at) {
        Ok(()) => Ok(decode(&slot)),
        Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(Err(Damage::Length)),
        Err(error) => Err(error),
    }
}

pub(crate) fn decode(slot: &[u8; COPY_LEN]) -> Result<(u64, MarkRecord), Damage> {
    let value = slot.strip_prefix(MAGIC).ok_or(Damage::Checksum)?;
    let input = &mut checksummed::verify_up_to(VERSION_5, MAGIC, value)?;

    let sequence = read(input)?;
    let record = MarkRecord {
        owner: read_owner(input)?,
        incarnation: read(input)?,
        required: read(input)?,
        store: match u8::read(input)? {
            0 => StoreKind::RocksDb,
            1 => StoreKind::Segments,
            _ => return Err(Damage::Unknown),
        },
        frame: read(input)?,
        conversion_id: read(input)?,
        has_format_5: value[0] == VERSION_5,
    };
    Ok((sequence, record))
}

#[cfg(test)]
mod tests;
