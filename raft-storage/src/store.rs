//! The traits that a log store implements.
//!
//! Invariants of every store, which [`suite`](crate::suite) checks:
//! - A write is atomic, and durable when it returns `Ok`. Until then, readers see nothing of it.
//! - After a failed write, nothing more is written, and each later call returns the same error. A failed sync that is
//!   repeated can succeed although the data is lost, as PostgreSQL has found out.
//! - A closed store holds no resources: the same process can open the same folder again at once.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use raft_core::{
    ClusterId, Entry, Incarnation, LogIndex, NodeId, Recovered,
    membership::{ChangeError, Configuration},
};

use crate::{Batch, InvalidWrite, OpenError, Snapshots, StorageError};

/// A log on disk, with the term and the vote. One thread writes it, and [`LogReader`]s read it on other threads.
pub trait LogStore: Send + 'static {
    /// Makes `batch` durable atomically. An empty batch needs no sync, because everything before it is already durable.
    ///
    /// # Errors
    /// Every error is final: all later calls return it again, except for [`reader`](Self::reader).
    fn write(&mut self, batch: &Batch) -> Result<(), StorageError>;

    /// Durably stores the data that a node keeps in addition to its log.
    ///
    /// # Errors
    /// As for [`write`](Self::write). A node or a cluster that differs from the stored one is refused, and so are
    /// invalid [members](MetadataUpdate::known) and [cursors](MetadataUpdate::cursors).
    fn record(&mut self, record: &MetadataUpdate) -> Result<(), StorageError>;

    /// Syncs data that no acknowledgement depends on. Call this about every half second, even if nothing is written.
    ///
    /// # Errors
    /// As for [`write`](Self::write).
    fn settle(&mut self) -> Result<(), StorageError> {
        Ok(())
    }

    /// Replaces the *outcomes*: what the node has applied, so that it can tell whether a later release of its program gives the
    /// same results. They need no sync. A store that does not keep them only lacks that check.
    ///
    /// # Errors
    /// An error is logged, and has no other effect.
    fn save_outcomes(&mut self, outcomes: &[u8]) -> Result<(), StorageError> {
        let _ = outcomes;
        Ok(())
    }

    /// Returns the last saved outcomes, or earlier ones. It must return `None` if they are damaged, or were saved in another
    /// cluster, because the node takes their entries for committed.
    fn load_outcomes(&self) -> Option<Vec<u8>> {
        None
    }

    /// Returns a reader of the written entries, for any thread.
    fn reader(&self) -> Arc<dyn LogReader>;

    /// Returns the snapshots next to the log. They can be written and read on any thread. When a write that refers to a
    /// snapshot is durable, all older snapshots are deleted.
    fn snapshots(&self) -> Arc<dyn Snapshots>;

    /// Syncs everything and releases all resources, even if this returns an error. After this, the store and its
    /// readers return [`StorageError::Closed`].
    ///
    /// # Errors
    /// The error that prevented the sync, or the first error if the store had failed before.
    fn close(&mut self) -> Result<(), StorageError>;
}

/// Reads entries from a [`LogStore`] while it is being written.
pub trait LogReader: Send + Sync + 'static {
    /// Returns consecutive entries from `from` up to `through` or the end of the log, and at least one entry. The read
    /// stops after the entry that makes the total [`Entry::size_bytes`] reach `bytes_max`.
    ///
    /// # Errors
    /// [`Compacted`](StorageError::Compacted), [`Missing`](StorageError::Missing) and
    /// [`EmptyRange`](StorageError::EmptyRange) refer to the requested range. Any other error means that the entry at
    /// `from` is unreadable. If only a later entry is unreadable, a data folder returns the entries before that entry.
    fn read(
        &self,
        from: LogIndex,
        through: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, StorageError>;

    /// Rereads the next few megabytes of the log from the disk. `position` is 0 at the start of a pass. Returns the
    /// number of bytes read, or `None` at the end of the pass. An error includes the index from
    /// [`isolate_damage`](Self::isolate_damage).
    #[doc(hidden)]
    fn check(&self, position: &mut u64) -> Result<Option<u64>, (LogIndex, StorageError)> {
        let _ = position;
        Ok(None)
    }

    /// Stops appending to the file in which the entry at `index` is unreadable. Returns the index through which the log
    /// must be compacted to be rid of the damage.
    #[doc(hidden)]
    fn isolate_damage(&self, index: LogIndex) -> LogIndex {
        index
    }
}

/// Changes of the data that a node stores in addition to its log. Everything that is `None` or missing stays as it is.
///
/// [`LogStorage`](crate::LogStorage) accepts this as a message. It is written after all earlier writes, and is synced
/// when the response arrives.
#[derive(Clone, Debug, Default, PartialEq, Eq, actix::Message)]
#[rtype(result = "Result<(), StorageError>")]
pub struct MetadataUpdate {
    /// The node that owns the store. The owner can only be set once, unless the stored id comes from a list of peers
    /// and that node has never taken part in a cluster.
    pub node: Option<NodeId>,
    /// The cluster members to store. If this node is not among them, it [was removed](Identity::has_departed) from the
    /// cluster.
    pub known: Option<Configuration>,
    /// The id of the cluster to which the node belongs. The id can only be set once.
    pub cluster: Option<ClusterId>,
    /// The positions of named readers of the log. `None` deletes a cursor. A name has 1 to 255 bytes, and a store has
    /// at most 1,000 cursors.
    pub cursors: BTreeMap<String, Option<LogIndex>>,
}

impl MetadataUpdate {
    const MAX_CURSOR_NAME_BYTES: usize = 255;
    const MAX_CURSORS: usize = 1000;

    /// Checks whether a store that belongs to `node` and `cluster` can accept this update. It does not check the
    /// cursors.
    pub(crate) fn check_allowed(
        &self,
        node: Option<NodeId>,
        cluster: Option<ClusterId>,
    ) -> Result<(), InvalidWrite> {
        check_id_not_zero(self.node)?;
        if let Some(is) = node
            && let Some(asked) = self.node
            && is != asked
        {
            return Err(InvalidWrite::OtherNode { is, asked });
        }

        if self.cluster.is_some() && cluster.is_some() && self.cluster != cluster {
            return Err(InvalidWrite::OtherCluster);
        }

        match self.known.as_ref().and_then(Configuration::validate) {
            Some(error) => Err(error.into()),
            None => Ok(()),
        }
    }

    /// Returns the cursors that result from applying this update to the `stored` cursors.
    pub(crate) fn updated_cursors(
        &self,
        stored: &BTreeMap<String, LogIndex>,
    ) -> Result<BTreeMap<String, LogIndex>, InvalidWrite> {
        let mut cursors = stored.clone();
        for (name, at) in &self.cursors {
            if name.is_empty() || name.len() > Self::MAX_CURSOR_NAME_BYTES {
                return Err(InvalidWrite::CursorName { len: name.len() });
            }
            match at {
                Some(at) => cursors.insert(name.clone(), *at),
                None => cursors.remove(name),
            };
        }

        let readers = cursors
            .keys()
            .filter(|name| !name.starts_with(crate::notes::PREFIX))
            .count();
        if readers > Self::MAX_CURSORS {
            return Err(InvalidWrite::TooManyCursors {
                max: Self::MAX_CURSORS,
            });
        }
        Ok(cursors)
    }
}

/// The identity of a store, and what it knows about the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The node to which the store belongs, or `None` if it does not belong to one yet.
    pub node: Option<NodeId>,
    /// The random id of the store, drawn when it was created.
    pub incarnation: Incarnation,
    /// How often the store was opened, including this time. The number is durable before the store is returned, so that
    /// other nodes can recognise an old copy.
    pub starts: u64,
    /// The cluster, if the node belongs to one.
    pub cluster: Option<ClusterId>,
    /// The most recently stored cluster members, or `None` if no members were stored. The node uses these members until
    /// its log contains a newer configuration. If an earlier version has written the store, the members have no
    /// addresses.
    pub known: Option<Configuration>,
}

impl Identity {
    /// Returns whether the node was a member and has been removed permanently, according to the stored members. It must
    /// not start again.
    #[must_use]
    pub fn has_departed(&self) -> bool {
        was_removed(self.node, self.known.as_ref())
    }
}

/// Returns whether the `known` members show that `node` was removed.
pub(crate) fn was_removed(node: Option<NodeId>, known: Option<&Configuration>) -> bool {
    match (node, known) {
        (Some(node), Some(known)) => known.has_departed(node),
        _ => false,
    }
}

/// Rejects the node id 0, which is stored to mean "no node".
pub(crate) fn check_id_not_zero(node: Option<NodeId>) -> Result<(), InvalidWrite> {
    match node {
        Some(NodeId(0)) => Err(ChangeError::NodeIdZero.into()),
        _ => Ok(()),
    }
}

/// Fails if the store at `dir` belongs to another node than the requested one.
pub(crate) fn check_store_owner(
    dir: &Path,
    belongs_to: Option<NodeId>,
    asked: Option<NodeId>,
) -> Result<(), OpenError> {
    match (belongs_to, asked) {
        (Some(belongs_to), Some(asked)) if belongs_to != asked => Err(OpenError::WrongNode {
            dir: dir.to_owned(),
            belongs_to,
            asked,
        }),
        _ => Ok(()),
    }
}

/// A newly opened log store, with the state that was recovered from it.
pub struct OpenedStore {
    /// The open store, ready for writes.
    pub store: Box<dyn LogStore>,
    /// The recovered term, vote and log state with which [`raft_core`] starts.
    pub recovered: Recovered,
    /// The store's owner, its random id, and what it knows about the cluster.
    pub identity: Identity,
    /// The positions of the named readers of the log.
    pub cursors: BTreeMap<String, LogIndex>,
}

impl std::fmt::Debug for OpenedStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenedStore")
            .field("hard_state", &self.recovered.hard_state)
            .field("last", &self.recovered.last)
            .field("identity", &self.identity)
            .finish_non_exhaustive()
    }
}

/// Returns the random id of a new data folder.
pub(crate) fn random_incarnation() -> Result<Incarnation, OpenError> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(OpenError::NoRandomness)?;
    Ok(Incarnation(u128::from_be_bytes(bytes)))
}
