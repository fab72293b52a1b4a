//! The records that a node stores in addition to its log: their keys and their content.
//!
//! Invariants:
//! - Each record has a version and a checksum (see [`checksummed`]). There is nothing after its last field.
//! - Reading a record returns what was written.
//! - A key consists of the number of the group and the name of the record. Records of the folder as a whole have a
//!   group number that no group can have.

use std::{collections::BTreeMap, sync::Arc};

use raft_core::{
    ClusterId, HardState, Incarnation, LogId, LogIndex, NodeId, SnapshotMeta,
    membership::Configuration,
};

use super::{StoredField, checksummed, fields, read, read_owner, run::GROUP};
use crate::{Damage, database::Records, snapshot::files::SnapshotFileId};

/// The pseudo Raft group number in the keys of records that belong to the data folder as a whole.
const FOLDER: u64 = u64::MAX;
/// The name prefix of the records that store cursors (the positions of named log readers).
pub(crate) const CURSOR_PREFIX: &str = "cursor/";

/// Returns the database key of the record `name`: a group number followed by the name.
pub(crate) fn key(name: &str) -> Vec<u8> {
    let group = if name == "identity" { FOLDER } else { GROUP };
    [&group.to_be_bytes(), name.as_bytes()].concat()
}

/// Encodes `body` with a version and a checksum, for storage under `key`.
pub(crate) fn encode(key: &[u8], body: &impl StoredField) -> Vec<u8> {
    let mut value = Vec::new();
    checksummed::begin_value(&mut value);
    body.write(&mut value);
    checksummed::write_checksum(key, &mut value);
    value
}

/// Decodes a record that was found under `key`.
pub(crate) fn decode<T: StoredField>(key: &[u8], value: &[u8]) -> Result<T, Damage> {
    let mut input = checksummed::verify(key, value)?;
    let record = T::read(&mut input)?;
    if !input.is_empty() {
        return Err(Damage::Length);
    }
    Ok(record)
}

/// Finds and decodes the record with this name. Returns `None` if there is no such record.
pub(crate) fn find<T: StoredField>(records: &Records, name: &str) -> Result<Option<T>, Damage> {
    let key = key(name);
    records
        .get(&key)
        .map(|value| decode(&key, value))
        .transpose()
}

/// Checks that a record is intact and belongs to its key. An error contains the name of the record.
pub(crate) fn check_record(key: &[u8], value: &[u8]) -> Result<(), (String, Damage)> {
    let (group, name) = match key.split_first_chunk() {
        Some((group, name)) => (u64::from_be_bytes(*group), String::from_utf8_lossy(name)),
        None => (GROUP, String::from_utf8_lossy(key)),
    };

    let checked = match (group, &*name) {
        (FOLDER, "identity") => decode::<FolderOwner>(key, value).map(drop),
        (GROUP, "hard_state") => decode::<HardState>(key, value).map(drop),
        (GROUP, "cluster") => decode::<ClusterId>(key, value).map(drop),
        (GROUP, "known") => decode::<Configuration>(key, value).map(drop),
        (GROUP, "members") => decode::<MemberFolderIds>(key, value).map(drop),
        (GROUP, "snapshot") => decode::<SnapshotPointer>(key, value).map(drop),
        (GROUP, "forced") => decode::<ForcedConfiguration>(key, value).map(drop),
        (GROUP, "records") => decode::<RecordsSummary>(key, value).map(drop),
        (GROUP, cursor) if cursor.starts_with(CURSOR_PREFIX) => {
            decode::<LogIndex>(key, value).map(drop)
        }
        _ => checksummed::verify(key, value).and(Err(Damage::Unknown)),
    };
    checked.map_err(|damage| (name.into_owned(), damage))
}

/// Appends `bytes` with a length prefix.
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    (bytes.len() as u64).write(out);
    out.extend_from_slice(bytes);
}

/// The identity record of a data folder: the node that owns it, its random id, and how often it was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FolderOwner {
    /// The node that owns the folder, or `None` if it has no owner yet. `None` is stored as 0.
    pub(crate) node: Option<NodeId>,
    pub(crate) incarnation: Incarnation,
    pub(crate) start_count: u64,
}

impl StoredField for FolderOwner {
    fn write(&self, out: &mut Vec<u8>) {
        self.node.unwrap_or(NodeId(0)).write(out);
        self.incarnation.write(out);
        self.start_count.write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, Damage> {
        Ok(Self {
            node: read_owner(input)?,
            incarnation: read(input)?,
            start_count: read(input)?,
        })
    }
}

/// The id of each member's data folder. An earlier version stored nothing else about the members.
pub(crate) type MemberFolderIds = BTreeMap<NodeId, Incarnation>;

impl StoredField for MemberFolderIds {
    fn write(&self, out: &mut Vec<u8>) {
        for (node, incarnation) in self {
            node.write(out);
            incarnation.write(out);
        }
    }

    fn read(input: &mut &[u8]) -> Result<Self, Damage> {
        let mut members = Self::new();
        while !input.is_empty() {
            members.insert(read(input)?, read(input)?);
        }
        Ok(members)
    }
}

/// The database record that identifies the current snapshot file and the start of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotPointer {
    pub(crate) meta: SnapshotMeta,
    /// The last entry that was removed from the start of the log.
    pub(crate) log_start: LogId,
    /// The random id of the snapshot file. Together with `size_bytes`, it distinguishes the file from others with the
    /// same name.
    pub(crate) snapshot_id: u128,
    pub(crate) size_bytes: u64,
    /// Stored runs of entries that start before this index do not belong to the log. Such runs can reappear when the
    /// table files with their tombstones are deleted.
    pub(crate) first_run_index: LogIndex,
}

impl SnapshotPointer {
    pub(crate) fn file_id(&self) -> SnapshotFileId {
        SnapshotFileId {
            last: self.meta.last,
            snapshot_id: self.snapshot_id,
            size_bytes: self.size_bytes,
        }
    }
}

impl StoredField for SnapshotPointer {
    fn write(&self, out: &mut Vec<u8>) {
        self.meta.last.write(out);
        self.log_start.write(out);
        self.snapshot_id.write(out);
        self.size_bytes.write(out);
        self.first_run_index.write(out);
        self.meta.configuration.write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, Damage> {
        let last = read(input)?;
        let log_start = read(input)?;
        let snapshot_id = read(input)?;
        let size_bytes = read(input)?;
        let first_run_index = read(input)?;
        let configuration = Arc::new(read(input)?);

        Ok(Self {
            meta: SnapshotMeta {
                last,
                configuration,
            },
            log_start,
            snapshot_id,
            size_bytes,
            first_run_index,
        })
    }
}

/// A configuration that an operator has forced in a recovery. It overrides all configurations in the log up to the
/// index `through`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ForcedConfiguration {
    pub(crate) through: LogIndex,
    pub(crate) configuration: Configuration,
}

fields!(ForcedConfiguration {
    through,
    configuration
});

/// The number of changes to the rarely written records (such as the cluster id, the members and the cursors), and a
/// checksum of those records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordsSummary {
    pub(crate) change_count: u64,
    pub(crate) sum: u32,
}

fields!(RecordsSummary { change_count, sum });
