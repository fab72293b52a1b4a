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
//! - The record `records` detects the loss of rarely written records. If RocksDB's MANIFEST has lost its end, a table
//!   file can be missing although a newer write-ahead log file is read. Frequently written records are then present,
//!   but those written long ago are not. Other checks cover the rest: the term, the vote and the number of starts are
//!   in the mark file, and a log without its beginning has a gap.
//! - The encoding of the records is in [`records`].

use std::collections::BTreeMap;

use raft_core::{ClusterId, HardState, LogIndex, membership::Configuration};

use crate::{
    Damage, StorageError, StoredItem,
    database::{Change, Database, Records},
    format::StoredField,
    format::records::{
        self, CURSOR_PREFIX, FolderOwner, ForcedConfiguration, MemberFolderIds, RecordsSummary,
        SnapshotPointer, key,
    },
};

/// The decoded records of a database: everything that a node stores other than log entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeRecords {
    pub(crate) owner: Option<FolderOwner>,
    pub(crate) hard_state: HardState,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) known_members: Option<Configuration>,
    /// The members in the format that an earlier version stored instead of `known_members`.
    pub(crate) members: Option<MemberFolderIds>,
    pub(crate) pointer: Option<SnapshotPointer>,
    pub(crate) forced: Option<ForcedConfiguration>,
    pub(crate) cursors: BTreeMap<String, LogIndex>,
    pub(crate) revision: u64,
}

impl NodeRecords {
    /// Returns a checksum of the rarely written records: the cluster id, the members, the forced configuration, the
    /// cursors and their change count.
    fn checksum(&self) -> u32 {
        let mut all = Vec::new();
        self.revision.write(&mut all);
        self.cluster.map(|cluster| cluster.0).write(&mut all);

        let member_count = self.members.as_ref().map(|members| members.len() as u64);
        member_count.write(&mut all);
        if let Some(members) = &self.members {
            members.write(&mut all);
        }
        if let Some(known) = &self.known_members {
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

    /// Returns the most recently stored cluster members, from the current record or from the record of an earlier
    /// version.
    pub(crate) fn last_known_members(&self) -> Option<Configuration> {
        self.known_members
            .clone()
            .or_else(|| self.members.clone().map(Configuration::of_folders))
    }

    pub(crate) fn load(db: &dyn Database) -> Result<Self, StorageError> {
        let all = db.records()?;
        let counted: Option<RecordsSummary> = load_record(db, &all, "records")?;
        let state = Self {
            owner: load_record(db, &all, "identity")?,
            hard_state: load_record(db, &all, "hard_state")?.unwrap_or_default(),
            cluster: load_record(db, &all, "cluster")?,
            known_members: load_record(db, &all, "known")?,
            members: load_record(db, &all, "members")?,
            pointer: load_record(db, &all, "snapshot")?,
            forced: load_record(db, &all, "forced")?,
            cursors: decode_cursors(&all)
                .map_err(|damage| db.damage_error(StoredItem::Record(CURSOR_PREFIX), damage))?,
            revision: counted.map_or(0, |counted| counted.change_count),
        };

        // A new folder has no stored checksum, so expect the checksum of empty records.
        let sum = match counted {
            Some(counted) => counted.sum,
            None => Self::default().checksum(),
        };
        if sum != state.checksum() {
            return Err(db.damage_error(StoredItem::Record("records"), Damage::NotTogether));
        }
        Ok(state)
    }

    /// Updates the stored cluster members in `self`, and adds the corresponding write to `change`.
    pub(crate) fn set_known_members(&mut self, change: &mut Change, known: &Configuration) {
        if self.members.is_some() {
            self.members = None;
            change.delete_record(&key("members"));
        }
        put(change, "known", known);
        self.known_members = Some(known.clone());
    }

    /// Sets or deletes a cursor in `self`, and adds the corresponding write to `change`.
    pub(crate) fn set_cursor(&mut self, change: &mut Change, name: &str, at: Option<LogIndex>) {
        match at {
            Some(at) => self.cursors.insert(name.to_owned(), at),
            None => self.cursors.remove(name),
        };
        put_cursor(change, name, at);
    }

    /// Counts a change of the rarely written records, and adds their new checksum to `change`. `self` must already
    /// contain the changed records.
    pub(crate) fn count_change(&mut self, change: &mut Change) {
        self.revision += 1;
        let summary = RecordsSummary {
            change_count: self.revision,
            sum: self.checksum(),
        };
        put(change, "records", &summary);
    }
}

fn decode_cursors(all: &Records) -> Result<BTreeMap<String, LogIndex>, Damage> {
    let prefix = key(CURSOR_PREFIX);
    let mut cursors = BTreeMap::new();
    for (key, value) in all {
        if let Some(name) = key.strip_prefix(&prefix[..]) {
            let name = String::from_utf8_lossy(name).into_owned();
            cursors.insert(name, records::decode(key, value)?);
        }
    }
    Ok(cursors)
}

fn load_record<T: StoredField>(
    db: &dyn Database,
    all: &Records,
    name: &'static str,
) -> Result<Option<T>, StorageError> {
    records::find(all, name).map_err(|damage| db.damage_error(StoredItem::Record(name), damage))
}

/// Adds a write to `change` that stores `body` as the record `name`.
pub(crate) fn put(change: &mut Change, name: &str, body: &impl StoredField) {
    let key = key(name);
    change.put_record(&key, &records::encode(&key, body));
}

/// Adds a write to `change` that stores the position of the named log reader or, with `None`, deletes that position.
pub(crate) fn put_cursor(change: &mut Change, name: &str, at: Option<LogIndex>) {
    let record = [CURSOR_PREFIX, name].concat();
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
            revision: 3,
            ..NodeRecords::default()
        };
        assert_eq!(state.checksum(), 0x752f776d);

        let known = state.last_known_members();
        assert_eq!(known, Some(Configuration::of_folders(members)));
        assert_ne!(
            NodeRecords {
                known_members: known,
                ..state.clone()
            }
            .checksum(),
            state.checksum()
        );
    }
}
