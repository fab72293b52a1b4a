//! The two versions that the cluster uses: the version of the library's own rules, and the state machine's version.
//!
//! A version switch is a log entry that only the leader writes. It is a command entry, but its data is not a
//! [`Request`](super::Request). The data consists of a dedicated tag, the log time, and the library and state machine
//! versions (4 bytes each, big-endian). The [time of day](super::time_of_day) can follow, and later versions may append
//! more fields.
//!
//! Invariant: a version never decreases. A switch to a version lower than the current one is ignored.

use bytes::{Buf, Bytes};
use raft_core::{Entry, EntryKind, LogIndex};

/// The newest version of the library's own rules that this release supports. Version 1 distinguishes `Some(None)` from
/// `None` in commands, responses and snapshots. Version 2 limits how deeply these values can be nested. Version 3
/// adds the time of day, the backoff of a failing timer, and math functions for the commands of raft-actor-sqlite. Version 4
/// changes rules of that crate (see its `rules.rs`), and gives its pages checksums. Version 5 changes that crate's limits,
/// and makes a state in memory and its fingerprint independent of when it was last restored.
pub(crate) const LIBRARY_VERSION: u32 = 5;
/// The library version from which the pages of a SQLite database have checksums.
pub(crate) const CHECKSUMS_VERSION: u32 = 4;
/// The library version from which the first value of a `SimpleStateMachine`, and the value for its fingerprint, pass through a
/// snapshot.
pub(crate) const ROUND_TRIP_VERSION: u32 = 5;
/// The library version from which timers fire, and snapshots record which commands were refused.
pub(crate) const RECORDS_VERSION: u32 = 2;

/// The first data byte of a version switch, which is the log entry that upgrades the cluster to new versions.
const VERSION_SWITCH_TAG: u8 = raft_storage::VERSION_SWITCH;
/// The length of a version switch entry's data in bytes: the tag, the log time and the two versions.
pub(super) const VERSION_SWITCH_LEN: usize = 1 + 8 + 4 + 4;

/// A library version and a state machine version, which the cluster uses or an application supports. Version 0 is the
/// first release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Versions {
    pub(crate) library: u32,
    pub(crate) machine: u32,
}

impl Versions {
    /// Returns the higher library version and the higher state machine version.
    pub(crate) fn max(self, other: Self) -> Self {
        Self {
            library: self.library.max(other.library),
            machine: self.machine.max(other.machine),
        }
    }

    /// Returns the lower library version and the lower state machine version.
    pub(crate) fn min(self, other: Self) -> Self {
        Self {
            library: self.library.min(other.library),
            machine: self.machine.min(other.machine),
        }
    }

    /// Whether an application that supports the versions `self` can run while the versions `others` are in use.
    pub(crate) fn supports(self, others: Self) -> bool {
        self.library >= others.library && self.machine >= others.machine
    }

    /// Encodes the log entry that switches the cluster to these versions.
    pub(crate) fn to_switch(self, time_ms: u64) -> Bytes {
        let mut data = Vec::with_capacity(VERSION_SWITCH_LEN);
        data.push(VERSION_SWITCH_TAG);
        data.extend(time_ms.to_be_bytes());
        data.extend(self.library.to_be_bytes());
        data.extend(self.machine.to_be_bytes());
        data.into()
    }

    /// Returns the log time and the new versions if `entry` is a version switch.
    pub(crate) fn from_switch_entry(entry: &Entry) -> Option<(u64, Self)> {
        match entry.kind {
            EntryKind::Command => Self::parse_switch(&entry.data),
            _ => None,
        }
    }

    /// Like [`from_switch_entry`](Self::from_switch_entry), but takes the data of a command entry.
    pub(crate) fn parse_switch(data: &[u8]) -> Option<(u64, Self)> {
        // This function runs for every command, so it checks the first byte first. That usually rules out a version
        // switch.
        let mut rest = data.strip_prefix(&[VERSION_SWITCH_TAG])?;
        let time_ms = rest.try_get_u64().ok()?;
        let library = rest.try_get_u32().ok()?;
        let machine = rest.try_get_u32().ok()?;

        if time_ms > super::MAX_TIME_MS {
            return None;
        }
        Some((time_ms, Self { library, machine }))
    }
}

impl std::fmt::Display for Versions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { library, machine } = self;
        write!(
            f,
            "version {machine} of the state machine and {library} of the library"
        )
    }
}

/// The known versions of the state machine, each with the entry from which it applies. Both increase.
#[derive(Clone, Debug)]
pub(super) struct VersionHistory(Vec<(LogIndex, u32)>);

impl VersionHistory {
    /// Creates the history of a state that has `version` at the entry `index`.
    pub(super) fn since(index: LogIndex, version: u32) -> Self {
        // A version never decreases, so all earlier entries have version 0 too.
        let first = if version == 0 { LogIndex::ZERO } else { index };
        Self(vec![(first, version)])
    }

    /// Records the version after the switch at `index`.
    pub(super) fn push(&mut self, index: LogIndex, version: u32) {
        if self.at(index) != Some(version) {
            self.0.push((index, version));
        }
    }

    /// Returns `None` for an entry before the beginning of the history.
    pub(super) fn at(&self, index: LogIndex) -> Option<u32> {
        let (_, version) = self.0.iter().rfind(|(first, _)| *first <= index)?;
        Some(*version)
    }
}
