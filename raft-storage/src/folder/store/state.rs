//! The records that a node stores in addition to its log, and how they are read and changed.
//!
//! | record | belongs to | content |
//! |---|---|---|
//! | `identity` | the folder | the node, if there is one; the incarnation; the number of starts |
//! | `hard_state` | the group | the term and the vote |
//! | `cluster` | the group | the id of the cluster, if there is one |
//! | `known` | the group | the members that were stored last |
//! | `members` | the group | each member with its incarnation, written by an earlier version; replaced by `known` |
//! | `snapshot` | the group | the last entry that the snapshot covers, the start of the log, and the configuration |
//! | `forced` | the group | the members since an operator has recovered the cluster from the loss of its majority |
//! | `records` | the group | how often `cluster`, `known`, `forced`, a cursor or a node's id was written, for the mark file; and a checksum of all of them except the id, which is in the mark file |
//! | `cursor/NAME` | the group | the position of a named reader of the log |
//!
//! Invariants:
//! - `records` detects the loss of rarely written records. If RocksDB's MANIFEST has lost its end, a table file can be
//!   missing although a newer write-ahead log file is read. Frequently written records are then present, but those
//!   written long ago are not. Other checks cover the rest: the term, the vote and the number of starts are in the mark
//!   file, and a log without its beginning has a gap.
//! - The encoding of the records is in [`records`].

use std::collections::BTreeMap;

use raft_core::{ClusterId, HardState, LogIndex, membership::Configuration};

use crate::{
    Damage, StorageError, StoredItem,
    database::{Change, Database, Records},
    format::Field,
    format::records::{
        self, CURSOR, FolderOwner, ForcedConfiguration, MemberFolders, RecordCount,
        SnapshotPointer, key,
    },
};

/// All records in a database.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeRecords {
    pub(crate) owner: Option<FolderOwner>,
    pub(crate) hard_state: HardState,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) known: Option<Configuration>,
    /// The members, as stored by an earlier version instead of `known`.
    pub(crate) members: Option<MemberFolders>,
    pub(crate) pointer: Option<SnapshotPointer>,
    pub(crate) forced: Option<ForcedConfiguration>,
    pub(crate) cursors: BTreeMap<String, LogIndex>,
    pub(crate) records: u64,
}

impl NodeRecords {
    /// Returns a checksum of all rarely written records.
    fn checksum(&self) -> u32 {
        let mut all = Vec::new();
        self.records.write(&mut all);
        self.cluster.map(|cluster| cluster.0).write(&mut all);
        let member_count = self.members.as_ref().map(|members| members.len() as u64);
        member_count.write(&mut all);
        if let Some(members) = &self.members {
            members.write(&mut all);
        }
        if let Some(known) = &self.known {
            records::put_bytes(&mut all, &known.encode());
        }
        if let Some(forced) = &self.forced {
            forced.write(&mut all);
        }
        for (name, at) in &self.cursors {
            records::put_bytes(&mut all, name.as_bytes());
            at.write(&mut all);
        }
        crc32c::crc32c(&all)
    }
    /// Returns the members that were stored last.
    pub(crate) fn known(&self) -> Option<Configuration> {
        let members = || Some(Configuration::of_folders(self.members.clone()?));
        self.known.clone().or_else(members)
    }

    pub(crate) fn load(db: &dyn Database) -> Result<Self, StorageError> {
        let all = db.records()?;
        let counted: Option<RecordCount> = load(db, &all, "records")?;
        let state = Self {
            owner: load(db, &all, "identity")?,
            hard_state: load(db, &all, "hard_state")?.unwrap_or_default(),
            cluster: load(db, &all, "cluster")?,
            known: load(db, &all, "known")?,
            members: load(db, &all, "members")?,
            pointer: load(db, &all, "snapshot")?,
            forced: load(db, &all, "forced")?,
            cursors: cursors(&all)
                .map_err(|damage| db.damaged(StoredItem::Record(CURSOR), damage))?,
            records: counted.map_or(0, |counted| counted.records),
        };
        // A folder without records has no checksum, either.
        let sum = counted.map_or_else(|| Self::default().checksum(), |counted| counted.sum);
        if sum != state.checksum() {
            return Err(db.damaged(StoredItem::Record("records"), Damage::NotTogether));
        }
        Ok(state)
    }

    /// Sets the known members, in `self` and in `change`.
    pub(crate) fn set_known(&mut self, change: &mut Change, known: &Configuration) {
        if self.members.take().is_some() {
            change.delete_record(&key("members"));
        }
        put(change, "known", known);
        self.known = Some(known.clone());
    }

    /// Counts a change of the rarely written records, and adds their new checksum to `change`. `self` must already
    /// contain the changed records.
    pub(crate) fn count_change(&mut self, change: &mut Change) {
        self.records += 1;
        let (records, sum) = (self.records, self.checksum());
        put(change, "records", &RecordCount { records, sum });
    }
}

fn cursors(all: &Records) -> Result<BTreeMap<String, LogIndex>, Damage> {
    let prefix = key(CURSOR);
    let mut cursors = BTreeMap::new();
    for (key, value) in all {
        if let Some(name) = key.strip_prefix(&prefix[..]) {
            let name = String::from_utf8_lossy(name).into_owned();
            cursors.insert(name, records::decode(key, value)?);
        }
    }
    Ok(cursors)
}

fn load<T: Field>(
    db: &dyn Database,
    all: &Records,
    name: &'static str,
) -> Result<Option<T>, StorageError> {
    records::find(all, name).map_err(|damage| db.damaged(StoredItem::Record(name), damage))
}

/// Sets the record with this name.
pub(crate) fn put(change: &mut Change, name: &str, body: &impl Field) {
    let key = key(name);
    change.put_record(&key, &records::encode(&key, body));
}

/// Sets or, with `None`, deletes a cursor.
pub(crate) fn put_cursor(change: &mut Change, name: &str, at: Option<LogIndex>) {
    let record = [CURSOR, name].concat();
    match at {
        Some(at) => put(change, &record, &at),
        None => change.delete_record(&key(&record)),
    }
}

#[cfg(test)]
mod tests {
    use raft_core::{Incarnation, NodeId};

    use super::*;

    #[test]
    fn the_checksum_of_an_earlier_versions_records_does_not_change() {
        let members = [2, 5].map(|id| (NodeId(id), Incarnation(u128::from(id) + 70)));
        let state = NodeRecords {
            cluster: Some(ClusterId(77)),
            members: Some(members.into()),
            cursors: [("mail".to_owned(), LogIndex(9))].into(),
            records: 3,
            ..NodeRecords::default()
        };
        assert_eq!(state.checksum(), 0x752f776d);
        let known = state.known();
        assert_eq!(known, Some(Configuration::of_folders(members)));
        assert_ne!(
            NodeRecords {
                known,
                ..state.clone()
            }
            .checksum(),
            state.checksum()
        );
    }
}
