//! What a state machine knows about the log entry that it applies.

use raft_core::{LogIndex, Term};

/// Describes the log entry that contains a command, for [`StateMachine::apply`](crate::StateMachine::apply). All nodes
/// receive the same values. You can pass it to an actor or to another thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntryContext {
    /// The index of the entry.
    pub index: LogIndex,
    /// The term of the entry.
    pub term: Term,
    /// The log time of the entry: how long the cluster has had a leader in total, in milliseconds. It never decreases,
    /// and a wrong system clock does not affect it. Use it for deadlines, and [`unix_time_ms`](Self::unix_time_ms) for
    /// dates.
    ///
    /// It never runs faster than real time. It stands still during elections. If all nodes restart, it continues from
    /// the time of the last command or timer.
    pub log_time_ms: u64,
    unix_time_ms: Option<u64>,
    version: Option<u32>,
}

impl EntryContext {
    /// Creates the context of an entry, so that a test can call a state machine directly. It has neither a time of day nor
    /// a version.
    ///
    /// ```
    /// use raft_actor::{EntryContext, LogIndex, Term};
    ///
    /// let at = EntryContext::new(LogIndex(1), Term(1), 0).with_unix_time(1_800_000_000_000).with_version(2);
    /// assert_eq!(at.unix_time_ms(), Some(1_800_000_000_000));
    /// assert_eq!(at.version(), Some(2));
    /// ```
    #[must_use]
    pub const fn new(index: LogIndex, term: Term, log_time_ms: u64) -> Self {
        Self {
            index,
            term,
            log_time_ms,
            unix_time_ms: None,
            version: None,
        }
    }

    /// Sets the [time of day](Self::unix_time_ms).
    #[must_use]
    pub fn with_unix_time(mut self, unix_time_ms: impl Into<Option<u64>>) -> Self {
        self.unix_time_ms = unix_time_ms.into();
        self
    }

    /// Sets the [version](Self::version).
    #[must_use]
    pub fn with_version(mut self, version: impl Into<Option<u32>>) -> Self {
        self.version = version.into();
        self
    }

    /// Returns the time of day of the entry, in milliseconds since 1970. It comes from the leader's clock, and is the same
    /// on all nodes and in every replay. It decreases only after a leader whose clock was more than 10 s off, so use the
    /// [log time](Self::log_time_ms) for deadlines.
    ///
    /// Returns `None` before [library version](crate::members::VersionStatus::library) 3, which an older cluster may not
    /// use yet. So refuse the command instead of calling `unwrap`, which would stop every node.
    ///
    /// The time is within a second of the leader's clock. A leader hands over if its clock is about 5 s or more from a time on
    /// which a majority of the voters agree. Until then, commands get the wrong time.
    #[must_use]
    pub const fn unix_time_ms(&self) -> Option<u64> {
        self.unix_time_ms
    }

    /// Returns the [version](crate::StateMachine::supported_version) of the state machine that the cluster has used for
    /// this entry. A node always passes it to its state machine.
    ///
    /// In an [`Update`](crate::Update), it can be `None` for an entry before the snapshot that the node has restored. A
    /// subscription from [`Position::Start`](crate::Position::Start) always knows it.
    #[must_use]
    pub const fn version(&self) -> Option<u32> {
        self.version
    }
}
