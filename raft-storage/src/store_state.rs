//! [`StoreState`] holds and validates the metadata of a log store, without doing any I/O.
//!
//! Invariants:
//! - A call that returns an error changes nothing.
//! - `configurations` contains exactly the configuration entries that are in the log.

use std::{collections::BTreeMap, path::Path, path::PathBuf, sync::Arc};

use bytes::{BufMut as _, Bytes};
use raft_core::{
    ClusterId, Entry, EntryKind, HardState, Incarnation, LogIndex, NodeId, Recovered, SnapshotMeta,
    membership::Configuration,
};

use crate::{
    Batch, Damage, Identity, LogStore, MetadataUpdate, OpenError, OpenedStore, StorageError,
    StoredItem,
    format::{
        StoredField, read,
        records::{self, FolderOwner, put_bytes},
    },
    outline::LogSummary,
    store::{check_id_not_zero, check_store_owner, random_incarnation},
};

/// The name of the encoded state. It is included in the checksum, and appears in error messages.
const RECORD: &str = "state";

/// Everything that a [`LogStore`] keeps besides its entries and snapshots, and the rules for changing it.
///
/// Pass each call of your store to the method of the same name. If it succeeds, store the result of
/// [`encode`](Self::encode) in the same atomic, synced write as the entries. It grows with the number of terms and
/// membership changes in the log and with the number of cursors, but not with the number of entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StoreState {
    /// The path of the store, for error messages.
    pub(crate) path: PathBuf,
    owner: Option<NodeId>,
    pub(crate) incarnation: Option<Incarnation>,
    pub(crate) start_count: u64,
    pub(crate) cluster: Option<ClusterId>,
    known_members: Option<Configuration>,
    hard_state: HardState,
    outline: LogSummary,
    pub(crate) snapshot: Option<SnapshotMeta>,
    configurations: Vec<(LogIndex, Bytes)>,
    cursors: BTreeMap<String, LogIndex>,
}

impl StoreState {
    /// Decodes the state of the store at `path`, which only appears in errors. A new store has no bytes yet.
    ///
    /// # Errors
    /// [`Damaged`](StorageError::Damaged) if the bytes are not a result of [`encode`](Self::encode).
    pub fn load(path: impl AsRef<Path>, stored: Option<&[u8]>) -> Result<Self, StorageError> {
        let empty = Self {
            path: path.as_ref().to_owned(),
            ..Self::default()
        };
        let Some(bytes) = stored else {
            return Ok(empty);
        };

        match records::decode(RECORD.as_bytes(), bytes) {
            Ok(state) => Ok(Self {
                path: empty.path,
                ..state
            }),
            Err(damage) => Err(empty.damaged(StoredItem::Record(RECORD), damage)),
        }
    }

    /// Returns the state as bytes with a version and a checksum. Later releases can [`load`](Self::load) them.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        records::encode(RECORD.as_bytes(), self)
    }

    /// Increments the number of starts, and makes `node` the owner if it is given. Call this once when the store is
    /// opened, and make the state durable before you return the store.
    ///
    /// # Errors
    /// [`WrongNode`](OpenError::WrongNode) if the store belongs to another node, [`Damaged`](OpenError::Damaged) if the
    /// log contains an invalid list of members, and [`Storage`](OpenError::Storage) if the id is 0.
    pub fn start(&mut self, node: Option<NodeId>) -> Result<(), OpenError> {
        check_id_not_zero(node).map_err(StorageError::Refused)?;
        check_store_owner(&self.path, self.owner, node)?;

        let dir = self.path.clone();
        for (index, data) in &self.configurations {
            if let Err(error) = Configuration::decode(data) {
                let cause = self.damaged(StoredItem::Entry(*index), error.into());
                return Err(OpenError::Damaged { dir, cause });
            }
        }

        if self.incarnation.is_none() {
            self.incarnation = Some(random_incarnation()?);
        }
        self.owner = self.owner.or(node);
        self.start_count += 1;
        Ok(())
    }

    /// Combines `store` with the state that a node needs to start. Call this after [`start`](Self::start).
    pub fn opened(&self, store: impl LogStore) -> OpenedStore {
        let configurations = self
            .configurations
            .iter()
            .filter_map(|(index, data)| Some((*index, Configuration::decode(data).ok()?)))
            .collect();

        OpenedStore {
            store: Box::new(store),
            recovered: Recovered {
                hard_state: self.hard_state,
                snapshot: self.snapshot.clone(),
                log_start: self.outline.start(),
                last: self.outline.last(),
                terms: self.outline.term_starts().to_vec(),
                configurations,
                ..Recovered::default()
            },
            identity: Identity {
                node: self.owner,
                incarnation: self.identity_record().incarnation,
                starts: self.start_count,
                cluster: self.cluster,
                known: self.known_members.clone(),
            },
            cursors: self.cursors.clone(),
        }
    }

    /// Checks a batch for [`LogStore::write`], and applies it. The store then adds [`Batch::entries`], which replace
    /// entries with the same index, and can delete all entries outside of [`indexes`](Self::indexes).
    ///
    /// # Errors
    /// [`Refused`](StorageError::Refused) if the batch contradicts the log, the term or the vote.
    pub fn write(&mut self, batch: &Batch) -> Result<(), StorageError> {
        self.outline = self
            .outline
            .after_batch(self.hard_state, batch)
            .map_err(StorageError::Refused)?;
        self.hard_state = batch.hard_state().unwrap_or(self.hard_state);

        if batch.replaced().is_some() {
            self.configurations.clear();
        }
        if let Some(from) = batch.truncate_from() {
            self.configurations.retain(|(index, _)| *index < from);
        }

        for entry in batch.entries() {
            if entry.kind == EntryKind::Configuration {
                let data = Bytes::copy_from_slice(&entry.data);
                self.configurations.push((entry.id.index, data));
            }
        }

        if let Some((meta, start)) = batch.snapshot() {
            self.configurations.retain(|(at, _)| *at > start.index);
            self.snapshot = Some(meta.clone());
        }
        Ok(())
    }

    /// Checks an update for [`LogStore::record`], and applies it.
    ///
    /// # Errors
    /// [`Refused`](StorageError::Refused) if the update is invalid, or contradicts the stored node or cluster.
    pub fn record(&mut self, update: &MetadataUpdate) -> Result<(), StorageError> {
        // A node id that comes from a list of peers may still be replaced, as long as the node has never taken part in
        // a cluster.
        let is_unused = self.known_members.is_none()
            && self.cluster.is_none()
            && self.hard_state == HardState::default()
            && self.outline == LogSummary::default();
        let bound = if is_unused { None } else { self.owner };
        update
            .check_allowed(bound, self.cluster)
            .map_err(StorageError::Refused)?;

        self.cursors = update
            .updated_cursors(&self.cursors)
            .map_err(StorageError::Refused)?;
        self.owner = update.node.or(self.owner);
        if let Some(known) = &update.known {
            self.known_members = Some(known.clone());
        }
        self.cluster = self.cluster.or(update.cluster);
        Ok(())
    }

    /// Returns the result of [`LogReader::read`](crate::LogReader::read). `stored` iterates over the stored entries
    /// from `from` on, and is consumed only as far as necessary. This state and these entries must be the result of the
    /// same write.
    ///
    /// # Errors
    /// The errors of `LogReader::read`, and the first error that `stored` yields.
    pub fn read(
        &self,
        from: LogIndex,
        through: LogIndex,
        bytes_max: usize,
        mut stored: impl Iterator<Item = Result<Entry, StorageError>>,
    ) -> Result<Vec<Entry>, StorageError> {
        let (first, last) = self.indexes().into_inner();
        if from > through {
            return Err(StorageError::EmptyRange { from, through });
        } else if from < first {
            return Err(StorageError::Compacted { first });
        } else if from > last {
            return Err(StorageError::Missing { index: from, last });
        }

        let mut entries = Vec::new();
        let mut bytes = 0;
        for index in (from.0..=through.min(last).0).map(LogIndex) {
            let entry = match stored.next().transpose()? {
                Some(entry) if entry.id.index == index => entry,
                _ => return Err(self.damaged(StoredItem::Entry(index), Damage::Absent)),
            };

            bytes += entry.size_bytes();
            entries.push(entry);
            if bytes >= bytes_max {
                break;
            }
        }
        Ok(entries)
    }

    /// Returns the range of indexes of the entries in the log. If the log is empty, the range's start is one more than
    /// its end.
    #[must_use]
    pub fn indexes(&self) -> std::ops::RangeInclusive<LogIndex> {
        self.outline.start().index.next()..=self.outline.last().index
    }

    /// Removes the entries at the index `from` and later from the state, without any check.
    pub(crate) fn truncate(&mut self, from: LogIndex) {
        self.outline.truncate(from);
        self.configurations.retain(|(index, _)| *index < from);
    }

    fn identity_record(&self) -> FolderOwner {
        FolderOwner {
            node: self.owner,
            incarnation: self.incarnation.unwrap_or(Incarnation(0)),
            start_count: self.start_count,
        }
    }

    fn damaged(&self, item: StoredItem, damage: Damage) -> StorageError {
        let path = self.path.clone();
        StorageError::Damaged { path, item, damage }
    }
}

impl StoredField for StoreState {
    fn write(&self, out: &mut Vec<u8>) {
        self.identity_record().write(out);
        self.hard_state.write(out);
        put_list(out, self.cluster.iter(), |out, id| id.write(out));
        put_list(out, self.known_members.iter(), |out, known| {
            put_bytes(out, &known.encode());
        });
        put_list(out, self.snapshot.iter(), |out, meta| {
            meta.last.write(out);
            put_bytes(out, &meta.configuration.encode());
        });

        self.outline.start().write(out);
        put_list(out, self.outline.term_starts().iter(), |out, id| {
            id.write(out)
        });
        out.put_u64(self.outline.last().index.0);

        put_list(out, self.configurations.iter(), |out, (index, data)| {
            out.put_u64(index.0);
            put_bytes(out, data);
        });
        put_list(out, self.cursors.iter(), |out, (name, index)| {
            put_bytes(out, name.as_bytes());
            out.put_u64(index.0);
        });
    }

    fn read(input: &mut &[u8]) -> Result<Self, Damage> {
        let members = |input: &mut &[u8]| Ok(Configuration::decode(&read_bytes(input)?)?);
        let owner = FolderOwner::read(input)?;
        let hard_state = HardState::read(input)?;
        let cluster = read_list(input, ClusterId::read)?.pop();
        let known_members = read_list(input, members)?.pop();
        let mut snapshot = read_list(input, |input| {
            Ok(SnapshotMeta {
                last: read(input)?,
                configuration: Arc::new(members(input)?),
            })
        })?;

        let covered = snapshot.last().map(|meta| meta.last).unwrap_or_default();
        let mut outline = LogSummary::new(read(input)?, covered);
        let terms = read_list(input, read)?;
        let last = read(input)?;
        for first in terms {
            outline.append(first, last);
        }

        let configurations = read_list(input, |input| Ok((read(input)?, read_bytes(input)?)))?;
        let cursors = read_list(input, |input| {
            let name = String::from_utf8_lossy(&read_bytes(input)?).into_owned();
            Ok((name, read(input)?))
        })?;

        Ok(Self {
            path: PathBuf::new(),
            owner: owner.node,
            incarnation: (owner.start_count > 0).then_some(owner.incarnation),
            start_count: owner.start_count,
            cluster,
            known_members,
            hard_state,
            outline,
            snapshot: snapshot.pop(),
            configurations,
            cursors: cursors.into_iter().collect(),
        })
    }
}

/// Appends a list to `out`: its length, followed by its items. An `Option` is encoded as a list of at most one item.
fn put_list<T>(
    out: &mut Vec<u8>,
    items: impl ExactSizeIterator<Item = T>,
    put: impl Fn(&mut Vec<u8>, T),
) {
    out.put_u64(items.len() as u64);
    for item in items {
        put(out, item);
    }
}

fn read_list<T>(
    input: &mut &[u8],
    read: impl Fn(&mut &[u8]) -> Result<T, Damage>,
) -> Result<Vec<T>, Damage> {
    (0..u64::read(input)?).map(|_| read(input)).collect()
}

fn read_bytes(input: &mut &[u8]) -> Result<Bytes, Damage> {
    let len = usize::try_from(u64::read(input)?).map_err(|_| Damage::Length)?;
    let bytes = input.split_off(..len).ok_or(Damage::Length)?;
    Ok(Bytes::copy_from_slice(bytes))
}

#[cfg(test)]
mod tests {
    use raft_core::{LogId, SnapshotWrite, Term};

    use super::*;
    use crate::suite::batch_of;

    fn populated_state() -> StoreState {
        let mut state = StoreState::load("here", None).unwrap();
        state.incarnation = Some(Incarnation(7));
        state.start(Some(NodeId(2))).unwrap();

        let members = Configuration::of([NodeId(1), NodeId(2)]);
        let update = MetadataUpdate {
            node: None,
            known: Some(members.clone()),
            cluster: Some(ClusterId(9)),
            cursors: [("mail".to_owned(), Some(LogIndex(3)))].into(),
        };
        state.record(&update).unwrap();

        let mut batch = batch_of(1, 1..=5);
        let entry = Entry::new(
            Term(2),
            LogIndex(6),
            EntryKind::Configuration,
            members.encode(),
        );
        let hard_state = HardState {
            term: Term(2),
            voted_for: Some(NodeId(1)),
        };
        batch.push(Some(hard_state), None, [entry].into());
        batch.push_snapshot(SnapshotWrite {
            snapshot: SnapshotMeta {
                last: LogId::new(Term(1), LogIndex(4)),
                configuration: members.into(),
            },
            log_start: LogId::new(Term(1), LogIndex(2)),
            replaces_log: false,
        });
        StoreState::write(&mut state, &batch).unwrap();
        state
    }

    #[test]
    fn the_encoding_is_stable_and_detects_damage() {
        let mut bytes = populated_state().encode();
        assert_eq!(
            StoreState::load("here", Some(&bytes)).unwrap(),
            populated_state()
        );
        assert_eq!(
            crc32c::crc32c(&bytes),
            0xebf1_627b,
            "users have stored these bytes"
        );

        bytes[20] ^= 1;
        let error = StoreState::load("here", Some(&bytes)).unwrap_err();
        let expected = "here: the record \"state\" does not match its checksum";
        assert!(error.to_string().starts_with(expected), "{error}");
    }

    #[test]
    fn a_read_reports_an_entry_that_the_store_has_lost() {
        for kept in [&[3, 5][..], &[3]] {
            let all = batch_of(1, 3..=5);
            let stored = all.entries().filter(|e| kept.contains(&e.id.index.0));
            let read =
                populated_state().read(LogIndex(3), LogIndex(5), 1000, stored.cloned().map(Ok));
            let error = read.unwrap_err().to_string();
            assert!(error.starts_with("here: entry 4 is missing"), "{error}");
        }
    }
}
