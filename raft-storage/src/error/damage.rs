//! Types that describe which stored value is damaged, and how.

use std::fmt;

use raft_core::{LogIndex, membership};

/// A stored value, as named by [`StorageError::Damaged`](crate::StorageError::Damaged).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoredItem {
    /// The stored value that holds consecutive log entries, starting at this index.
    Run(LogIndex),
    /// The log entry with this index.
    Entry(LogIndex),
    /// A record with data other than log entries, such as the node's identity, given by its name. The name `segment`
    /// means a whole segment file.
    Record(&'static str),
    /// The header or the end of a snapshot file.
    Snapshot,
    /// A chunk of a snapshot file. The first one has the number 0.
    Chunk(u64),
    /// The whole database.
    Database,
    /// RocksDB's MANIFEST (its list of the database's files), or the file `CURRENT`, which names the MANIFEST.
    Files,
    /// A key in the database that this library has not written.
    Key,
}

impl StoredItem {
    pub(crate) const SEGMENT: Self = Self::Record("segment");
}

impl fmt::Display for StoredItem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Run(first) => write!(f, "the record with the entries from {first} on"),
            Self::Entry(index) => write!(f, "entry {index}"),
            &Self::SEGMENT => f.write_str("this segment of the log"),
            Self::Record(name) => write!(f, "the record \"{name}\""),
            Self::Snapshot => f.write_str("the header or the end of the snapshot"),
            Self::Chunk(number) => write!(f, "chunk {number} of the snapshot"),
            Self::Database => f.write_str("the log store"),
            Self::Files => f.write_str("the list of files"),
            Self::Key => f.write_str("a key of the log"),
        }
    }
}

/// What is wrong with a stored value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Damage {
    /// The value is shorter or longer than expected.
    #[error("has the wrong length")]
    Length,
    /// The value does not match its checksum, which also covers the key or position at which it was written.
    #[error("does not match its checksum")]
    Checksum,
    /// A newer version of this library has written the value.
    #[error("has format version {found}, but this program supports only versions up to {known}")]
    NewerVersion {
        /// The format version of the value.
        found: u8,
        /// The highest format version that this version of the library supports.
        known: u8,
    },
    /// The value contains a log entry of a kind that this version of the library does not know.
    #[error("contains an entry of the unknown kind {0}")]
    Kind(u8),
    /// The value should contain the members of the cluster, but cannot be decoded.
    #[error("contains no valid list of members: {0}")]
    Configuration(#[from] membership::DecodeError),
    /// Log entries are missing between the previous stored value and this value.
    #[error("does not follow the previous record: entry {expected} is missing")]
    Hole {
        /// The index of the first missing entry.
        expected: LogIndex,
    },
    /// The entries in this value were written after a different entry than the one that now precedes them, so either
    /// this value or the previous value is outdated.
    #[error("does not belong after the previous record: one of the two is outdated")]
    Unchained,
    /// The entry's term is lower than the term of the previous entry. In a valid log, terms never decrease.
    #[error("has a lower term than the previous record")]
    TermBack,
    /// The value has changed since it was read a moment ago, although nothing should write to it.
    #[error("changed while it was being read")]
    Changed,
    /// Some of the records that were written together are missing or outdated.
    #[error("does not match the other records: one of them is missing or outdated")]
    NotTogether,
    /// The value refers to entries that are not in the log.
    #[error("refers to entries that are not in the log")]
    Outside,
    /// The value is missing.
    #[error("is missing")]
    Absent,
    /// The end of the value is missing or damaged.
    #[error("is incomplete: its end is missing or damaged")]
    Unfinished,
    /// The value has a name that this version of the library does not know.
    #[error("has a name that this program does not know")]
    Unknown,
    /// The file contains something other than a complete record.
    #[error("is damaged: there is no complete record at byte {at}")]
    NoRecord {
        /// The position in the file, in bytes from its start.
        at: u64,
    },
    /// The content of the file does not match the file's name.
    #[error("does not match its name")]
    OtherName,
}
