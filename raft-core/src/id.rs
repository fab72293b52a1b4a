//! The numeric types of Raft. Each kind of number has its own type, so that they cannot be confused.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

macro_rules! number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(
            Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
        )]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl From<u64> for $name {
            fn from(number: u64) -> Self {
                Self(number)
            }
        }

        /// Parses the value from a decimal number.
        impl FromStr for $name {
            type Err = ParseIntError;

            fn from_str(text: &str) -> Result<Self, ParseIntError> {
                text.parse().map(Self)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

number! {
    /// The id of a node: a positive number, unique in the cluster. It comes from the list of peers, or the cluster
    /// assigns it when the node joins.
    NodeId
}
number! {
    /// A term, in which there is at most one leader (paper §5.1). Each election starts a new term. The first term is 1,
    /// and 0 means that there has been no election yet.
    Term
}
number! {
    /// The index of a log entry. The first entry has index 1, and index 0 is the position before it.
    LogIndex
}
number! {
    /// The sequence number of a [`Persist`](crate::Persist). It increases by one with each write since the node was
    /// started. If a write is durable, all earlier writes are durable too.
    WriteId
}
number! {
    /// The number of an [`Effect::Read`](crate::Effect::Read), unique since the node was started.
    RequestId
}
number! {
    /// The id of an [`Input::ReadIndex`](crate::Input::ReadIndex). The caller chooses it, and must not use it twice.
    ReadId
}
number! {
    /// The sequence number of a round of heartbeats (one heartbeat to every follower), unique for each leader and term.
    /// The first round is 1, and 0 means no round.
    Round
}

/// The id of a batch of reads that a follower sends to its leader in one request. It is unique even across restarts, so
/// that a late response is never mistaken for the response to another batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadBatch {
    /// How many times the follower had been started when it sent the batch; see
    /// [`Config::start`](crate::Config::start).
    pub start: u64,
    /// The sequence number of the batch since the node was last started.
    pub number: u64,
}

impl Term {
    /// The highest valid term. Nodes refuse messages with a higher term. A working cluster never reaches this limit.
    pub const MAX: Self = Self(u64::MAX / 2);

    /// Returns this term plus one: the term of the next election. It does not check [`MAX`](Self::MAX).
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

impl LogIndex {
    /// The position before the first entry.
    pub const ZERO: Self = Self(0);

    /// The largest representable index, which is greater than the index of any entry.
    pub const MAX: Self = Self(u64::MAX);

    /// The highest valid index. Nodes refuse messages with a higher index. A working cluster never reaches this limit.
    pub const LIMIT: Self = Self(u64::MAX / 2);

    /// A node whose last log index is above this limit does not campaign, so that every leader has valid indexes left
    /// for new entries.
    pub(crate) const CAMPAIGN_LIMIT: Self = Self(Self::LIMIT.0 / 2);

    /// Returns the next index. For [`MAX`](Self::MAX), it returns the same index.
    #[must_use]
    pub fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }

    /// Returns the previous index. For 0, it returns the same index.
    #[must_use]
    pub fn prev(self) -> Self {
        Self(self.0.saturating_sub(1))
    }
}

/// The id of a log entry: its term and its index. If two logs contain entries with the same id, both logs are identical
/// up to this entry (Log Matching, paper §5.3).
///
/// Ids are ordered by term first and then by index, as the paper defines "at least as up-to-date" (§5.4.1). Compare
/// whole ids, not the terms and the indexes separately.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct LogId {
    /// The term in which a leader created the entry.
    pub term: Term,
    /// The index of the entry in the log.
    pub index: LogIndex,
}

impl LogId {
    /// The position before the first entry.
    pub const ZERO: Self = Self {
        term: Term(0),
        index: LogIndex(0),
    };

    /// Creates the id of the entry at `index` that was created in `term`.
    #[must_use]
    pub fn new(term: Term, index: LogIndex) -> Self {
        Self { term, index }
    }
}

impl fmt::Display for LogId {
    /// Formats the log id as `index@term`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

macro_rules! random_number {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub u128);

        impl fmt::Display for $name {
            /// Formats the id as 32 hexadecimal digits.
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{:032x}", self.0)
            }
        }

        /// Parses the id from hexadecimal digits.
        impl FromStr for $name {
            type Err = ParseIntError;

            fn from_str(text: &str) -> Result<Self, ParseIntError> {
                u128::from_str_radix(text, 16).map(Self)
            }
        }

        /// Writes the id as a string of 32 hexadecimal digits, because not every format supports 128-bit integers.
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.collect_str(self)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                text.parse().map_err(de::Error::custom)
            }
        }
    };
}

random_number! {
    /// The random id of a cluster. The first leader writes it into the first log entry. Nodes of different clusters
    /// refuse each other.
    ClusterId
}
random_number! {
    /// The random id of a data folder, created with the folder. Other nodes use it to detect that a node has restarted
    /// with a different folder, which lacks its votes and acknowledgements.
    Incarnation
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_parsed_as_they_are_displayed() {
        let node = NodeId::from(7);
        assert_eq!(node.to_string().parse(), Ok(node));
        assert!("".parse::<NodeId>().is_err() && "-1".parse::<NodeId>().is_err());

        let cluster = ClusterId(5);
        assert_eq!(cluster.to_string().parse(), Ok(cluster));
        assert!("node".parse::<Incarnation>().is_err());
    }
}
