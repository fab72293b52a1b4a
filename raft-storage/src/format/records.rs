//! The records that a node stores in addition to its log: their keys and their content.
//!
//! Invariants:
//! - Each record has a version and a checksum (see [`checksummed`]). There is nothing after its last field.
//! - Reading a record returns what was written.
//! - A key consists of the number of the group and the name of the record. Records of the folder as a whole have a
//!   group number that no group can have.

use std::{collections::BTreeMap, sync::Arc};

use raft_core::{
    ClusterId, HardState, Incarnation, LogId, LogIndex, NodeId, SnapshotMeta, Term,
    membership::Configuration,
};

use crate::{
    Damage,
    database::Records,
    format::{
        checksummed::{self, Fields},
        run::GROUP,
    },
    snapshot::files::SnapshotFileId,
};

/// The group number of records that belong to the folder as a whole.
const FOLDER: u64 = u64::MAX;
/// The prefix of the names of the cursors' records.
pub(crate) const CURSOR: &str = "cursor/";

/// Returns the key of a record.
pub(crate) fn key(name: &str) -> Vec<u8> {
    let group = if name == "identity" { FOLDER } else { GROUP };
    [&group.to_be_bytes(), name.as_bytes()].concat()
}

/// The content of a record.
pub(crate) trait RecordBody: Sized {
    /// Appends the content to `out`.
    fn write(&self, out: &mut Vec<u8>);

    /// Reads the content. The caller checks that there is nothing after it.
    fn read(fields: &mut Fields<'_>) -> Result<Self, Damage>;
}

/// Returns the value of a record that is stored under `key`.
pub(crate) fn encode(key: &[u8], body: &impl RecordBody) -> Vec<u8> {
    let mut value = Vec::new();
    checksummed::begin(&mut value);
    body.write(&mut value);
    checksummed::finish(key, &mut value);
    value
}

/// Decodes a record that was found under `key`.
pub(crate) fn decode<T: RecordBody>(key: &[u8], value: &[u8]) -> Result<T, Damage> {
    let mut fields = Fields(checksummed::open(key, value)?);
    let record = T::read(&mut fields)?;
    if fields.0.is_empty() {
        Ok(record)
    } else {
        Err(Damage::Length)
    }
}

/// Returns the record with this name, if it exists.
pub(crate) fn find<T: RecordBody>(records: &Records, name: &str) -> Result<Option<T>, Damage> {
    let key = key(name);
    records
        .get(&key)
        .map(|value| decode(&key, value))
        .transpose()
}

/// Checks whether a record is what was written under its key. An error contains the name of the record.
pub(crate) fn check(key: &[u8], value: &[u8]) -> Result<(), (String, Damage)> {
    let (group, name) = match key.split_first_chunk() {
        Some((group, name)) => (u64::from_be_bytes(*group), String::from_utf8_lossy(name)),
        None => (GROUP, String::from_utf8_lossy(key)),
    };
    let checked = match (group, &*name) {
        (FOLDER, "identity") => decode::<FolderOwner>(key, value).map(drop),
        (GROUP, "hard_state") => decode::<HardState>(key, value).map(drop),
        (GROUP, "cluster") => decode::<ClusterId>(key, value).map(drop),
        (GROUP, "known") => decode::<Configuration>(key, value).map(drop),
        (GROUP, "members") => decode::<MemberFolders>(key, value).map(drop),
        (GROUP, "snapshot") => decode::<SnapshotPointer>(key, value).map(drop),
        (GROUP, "forced") => decode::<ForcedConfiguration>(key, value).map(drop),
        (GROUP, "records") => decode::<RecordCount>(key, value).map(drop),
        (GROUP, cursor) if cursor.starts_with(CURSOR) => decode::<LogIndex>(key, value).map(drop),
        _ => checksummed::open(key, value).and(Err(Damage::Unknown)),
    };
    checked.map_err(|damage| (name.into_owned(), damage))
}

/// The owner of a folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FolderOwner {
    /// `None` if the folder does not belong to a node yet, which is stored as 0.
    pub(crate) node: Option<NodeId>,
    pub(crate) incarnation: Incarnation,
    pub(crate) starts: u64,
}

impl RecordBody for FolderOwner {
    fn write(&self, out: &mut Vec<u8>) {
        put_node(out, self.node);
        out.extend_from_slice(&self.incarnation.0.to_be_bytes());
        out.extend_from_slice(&self.starts.to_be_bytes());
    }

    fn read(fields: &mut Fields<'_>) -> Result<Self, Damage> {
        Ok(Self {
            node: read_node(fields)?,
            incarnation: Incarnation(fields.u128()?),
            starts: fields.u64()?,
        })
    }
}

impl RecordBody for HardState {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.term.0.to_be_bytes());
        checksummed::put_option_u64(out, self.voted_for.map(|node| node.0));
    }

    fn read(fields: &mut Fields<'_>) -> Result<Self, Damage> {
        Ok(Self {
            term: Term(fields.u64()?),
            voted_for: fields.option_u64()?.map(NodeId),
        })
    }
}

impl RecordBody for ClusterId {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0.to_be_bytes());
    }

    fn read(fields: &mut Fields<'_>) -> Result<Self, Damage> {
        Ok(Self(fields.u128()?))
    }
}

impl RecordBody for Configuration {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.encode());
    }

    fn read(fields: &mut Fields<'_>) -> Result<Self, Damage> {
        Ok(Self::decode(fields.rest())?)
    }
}

/// The data folder of each member. An earlier version stored only this.
pub(crate) type MemberFolders = BTreeMap<NodeId, Incarnation>;

impl RecordBody for MemberFolders {
    fn write(&self, out: &mut Vec<u8>) {
        for (node, incarnation) in self {
            out.extend_from_slice(&node.0.to_be_bytes());
            out.extend_from_slice(&incarnation.0.to_be_bytes());
        }
    }

    fn read(fields: &mut Fields<'_>) -> Result<Self, Damage> {
        let mut members = Self::new();
        while !fields.0.is_empty() {
            members.insert(NodeId(fields.u64()?), Incarnation(fields.u128()?));
        }
        Ok(members)
    }
}

/// The current snapshot, and the start of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct SnapshotPointer {
    pub(crate) meta: SnapshotMeta,
    /// The last entry that was removed from the start of the log.
    pub(crate) log_start: LogId,
    /// The id of the snapshot file and the size of its state. They distinguish it from other files with the same name.
    pub(crate) id: u128,
    pub(crate) bytes: u64,
    /// Runs that start before this index do not belong to the log. They can reappear when table files are dropped that
    /// contained their deletion.
    pub(crate) first_run: LogIndex,
}

impl SnapshotPointer {
    pub(crate) fn named(&self) -> SnapshotFileId {
        SnapshotFileId {
            last: self.meta.last,
            id: self.id,
            bytes: self.bytes,
        }
    }
}

impl RecordBody for SnapshotPointer {
    fn write(&self, out: &mut Vec<u8>) {
        put_id(out, self.meta.last);
        put_id(out, self.log_start);
        out.extend_from_slice(&self.id.to_be_bytes());
        out.extend_from_slice(&self.bytes.to_be_bytes());
        out.extend_from_slice(&self.first_run.0.to_be_bytes());
        out.extend_from_slice(&self.meta.configuration.encode());
    }

    fn read(fields: &mut Fields<'_>) -> Result<Self, Damage> {
        let (last, log_start) = (read_id(fields)?, read_id(fields)?);
        let (id, bytes) = (fields.u128()?, fields.u64()?);
        let first_run = LogIndex(fields.u64()?);
        let configuration = Arc::new(Configuration::decode(fields.rest())?);
        Ok(Self {
            meta: SnapshotMeta {
                last,
                configuration,
            },
            log_start,
            id,
            bytes,
            first_run,
        })
    }
}

/// A configuration with which an operator has replaced all those in the log up to `through`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ForcedConfiguration {
    pub(crate) through: LogIndex,
    pub(crate) configuration: Configuration,
}

impl RecordBody for ForcedConfiguration {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.through.0.to_be_bytes());
        out.extend_from_slice(&self.configuration.encode());
    }

    fn read(fields: &mut Fields<'_>) -> Result<Self, Damage> {
        let through = LogIndex(fields.u64()?);
        let configuration = Configuration::decode(fields.rest())?;
        Ok(Self {
            through,
            configuration,
        })
    }
}

/// How often the rarely written records were changed, and a checksum of all of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordCount {
    pub(crate) records: u64,
    pub(crate) sum: u32,
}

impl RecordBody for RecordCount {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.records.to_be_bytes());
        out.extend_from_slice(&self.sum.to_be_bytes());
    }

    fn read(fields: &mut Fields<'_>) -> Result<Self, Damage> {
        Ok(Self {
            records: fields.u64()?,
            sum: fields.u32()?,
        })
    }
}

/// The position of a cursor.
impl RecordBody for LogIndex {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0.to_be_bytes());
    }

    fn read(fields: &mut Fields<'_>) -> Result<Self, Damage> {
        Ok(Self(fields.u64()?))
    }
}

/// Reads an optional node id. Ids start at 1, and 0 means that there is none.
pub(crate) fn read_node(fields: &mut Fields<'_>) -> Result<Option<NodeId>, Damage> {
    let node = NodeId(fields.u64()?);
    Ok((node != NodeId(0)).then_some(node))
}

pub(crate) fn put_node(out: &mut Vec<u8>, node: Option<NodeId>) {
    let NodeId(number) = node.unwrap_or(NodeId(0));
    out.extend_from_slice(&number.to_be_bytes());
}

pub(crate) fn read_id(fields: &mut Fields<'_>) -> Result<LogId, Damage> {
    Ok(LogId::new(Term(fields.u64()?), LogIndex(fields.u64()?)))
}

pub(crate) fn put_id(out: &mut Vec<u8>, id: LogId) {
    out.extend_from_slice(&id.term.0.to_be_bytes());
    out.extend_from_slice(&id.index.0.to_be_bytes());
}
