//! The error type for writes that contradict the data in the store.

use raft_core::{HardState, LogId, LogIndex, NodeId, membership};

/// Why a store refused a write that contradicts what is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidWrite {
    /// The new entries do not directly follow the last entry of the log, or have a lower term than that entry.
    #[error("entry {found} does not follow entry {last}")]
    Gap {
        /// The first new entry that does not follow its predecessor.
        found: LogId,
        /// The entry that precedes `found`.
        last: LogId,
    },
    /// The new term is lower than the stored one, or a node would vote twice in the same term.
    #[error("term and vote cannot change from {from:?} to {to:?}")]
    HardStateBack {
        /// The stored term and vote.
        from: HardState,
        /// The new term and vote.
        to: HardState,
    },
    /// The update names another cluster than the one to which the store belongs. A store's cluster cannot be changed.
    #[error("this node already belongs to another cluster")]
    OtherCluster,
    /// The update names another node than the one that owns the store. A store's owner cannot be changed.
    #[error("this data folder already belongs to node {is}, not to node {asked}")]
    OtherNode {
        /// The node that owns the store.
        is: NodeId,
        /// The node that the update names as the owner.
        asked: NodeId,
    },
    /// The list of members is invalid.
    #[error("the list of members is invalid: {0}")]
    Members(#[from] membership::ChangeError),
    /// Entries that are covered by a snapshot, and are therefore committed, would be removed from the end of the log.
    #[error(
        "cannot remove the entries from {from} on, because the snapshot covers entries up to {covered}"
    )]
    CutOfCovered {
        /// The first entry that would be removed.
        from: LogIndex,
        /// The last entry that the snapshot covers.
        covered: LogId,
    },
    /// The new snapshot is not newer than the stored one.
    #[error(
        "the snapshot that ends at entry {last} is not newer than the stored one, which ends at {stored}"
    )]
    SnapshotBack {
        /// The last entry that the new snapshot covers.
        last: LogId,
        /// The last entry that the stored snapshot covers.
        stored: LogId,
    },
    /// The log does not contain the entry at which the new snapshot ends, or the new start of the log.
    #[error(
        "the log from {start} to {end} does not contain entry {missing}, at which the snapshot ends"
    )]
    SnapshotOutside {
        /// The entry that the write refers to, but that is not in the log.
        missing: LogId,
        /// The last entry that was removed from the start of the log.
        start: LogId,
        /// The last entry of the log.
        end: LogId,
    },
    /// There is no complete file for the new snapshot.
    #[error("there is no complete snapshot that ends at entry {last}")]
    SnapshotAbsent {
        /// The last entry that the snapshot covers.
        last: LogId,
    },
    /// The name of a cursor (the stored position of a named log reader) is empty or longer than 255 bytes.
    #[error("the name of a cursor must have 1 to 255 bytes, not {len}")]
    CursorName {
        /// The length of the name, in bytes.
        len: usize,
    },
    /// The store already holds the maximum number of cursors (stored positions of named log readers).
    #[error("there are already {max} cursors, which is the limit")]
    TooManyCursors {
        /// The maximum number of cursors in a store.
        max: usize,
    },
}
