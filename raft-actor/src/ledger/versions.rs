//! The versions that the cluster uses: that of the library's own rules, and that of the state machine.
//!
//! A switch is an entry of the log that only the leader writes: a command whose data is not a
//! [`Request`](super::Request). It has its own tag, the log time, and the versions of the library and the state machine
//! (4 bytes each, big-endian). Later versions may append fields.
//!
//! Invariants:
//! - A version never decreases: the higher one of a switch and the current version counts.
//! - Programs of the first release do not support this entry. They refuse a folder or a snapshot that contains one, and
//!   a leader never sends it to them.

use bytes::{Buf, Bytes};
use raft_core::{Entry, EntryKind};

/// The newest version of the library's own rules that this program knows. Version 1 distinguishes `Some(None)` from
/// `None` in commands, responses and snapshots. Version 2 limits their nesting.
pub(crate) const LIBRARY_VERSION: u32 = 2;

/// The first byte of the entry's data.
const SWITCH: u8 = raft_storage::VERSION_SWITCH;
/// The length of the tag, the log time and the two versions.
const SWITCH_LEN: usize = 1 + 8 + 4 + 4;

/// The versions that are in use, or that a program supports. Version 0 is the first release.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Versions {
    pub(crate) library: u32,
    pub(crate) machine: u32,
}

impl Versions {
    /// The maximum of each of the two versions.
    pub(crate) fn max(self, other: Self) -> Self {
        Self {
            library: self.library.max(other.library),
            machine: self.machine.max(other.machine),
        }
    }

    /// The minimum of each of the two versions.
    pub(crate) fn min(self, other: Self) -> Self {
        Self {
            library: self.library.min(other.library),
            machine: self.machine.min(other.machine),
        }
    }

    /// Whether a program that supports these versions can continue when `others` are in use.
    pub(crate) fn supports(self, others: Self) -> bool {
        self.library >= others.library && self.machine >= others.machine
    }

    /// Encodes the log entry that switches the cluster to these versions.
    pub(crate) fn switch(self, time_ms: u64) -> Bytes {
        let mut data = Vec::with_capacity(SWITCH_LEN);
        data.push(SWITCH);
        data.extend(time_ms.to_be_bytes());
        data.extend(self.library.to_be_bytes());
        data.extend(self.machine.to_be_bytes());
        data.into()
    }

    /// The log time and the versions of an entry that is a switch.
    pub(crate) fn switched_by(entry: &Entry) -> Option<(u64, Self)> {
        match entry.kind {
            EntryKind::Command => Self::parse(&entry.data),
            _ => None,
        }
    }

    /// Like [`switched_by`](Self::switched_by), for the data of a command.
    pub(crate) fn parse(data: &[u8]) -> Option<(u64, Self)> {
        // This runs for every command. For most, the first byte shows that it is not a switch.
        let mut rest = data.strip_prefix(&[SWITCH])?;
        let time_ms = rest.try_get_u64().ok()?;
        let (library, machine) = (rest.try_get_u32().ok()?, rest.try_get_u32().ok()?);
        (time_ms <= super::MAX_TIME_MS).then_some((time_ms, Self { library, machine }))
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
