//! The old names of renamed API items. Code that uses them still compiles, with a warning.
//!
//! Invariant: nothing else in this repository uses these names, except for the code in `tests/released`. The old names
//! of state machine methods are declared in the traits, because applications implement them.

use std::io;
use std::time::Duration;

use actix::ArbiterHandle;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::{
    ClusterFormation, Config, EntryContext, FailureTolerance, MembershipChanged,
    ReplicationProgress, SnapshotPolicy, SnapshotWriter, Subscription, WaitForEnd,
};

// Enums are re-exported instead of aliased, because `use raft_actor::Why::Silent` does not compile with a type alias.
// The drawback is that a re-export causes no deprecation warning.
#[cfg(feature = "cli")]
#[doc(hidden)]
pub use crate::SettingSource as Origin;
#[doc(hidden)]
pub use crate::{
    LogEntryData as Logged, ReadTimeoutReason as ReadObstacle, SettingValue as Amount,
    UnhealthyReason as Why,
};

/// The old name of [`EntryContext`].
#[deprecated(note = "use `EntryContext`")]
pub type At = EntryContext;

/// The old name of [`ClusterFormation`].
#[deprecated(note = "use `ClusterFormation`")]
pub type Birth = ClusterFormation;

/// The old name of [`SnapshotWriter`].
#[deprecated(note = "use `SnapshotWriter`")]
pub type Capture = SnapshotWriter;

/// The old name of [`MembershipChanged`].
#[deprecated(note = "use `MembershipChanged`")]
pub type Changed = MembershipChanged;

/// The old name of [`WaitForEnd`].
#[deprecated(note = "use `WaitForEnd`")]
pub type Ended = WaitForEnd;

/// The old name of [`WaitForEnd`], for use as a value, as in `send(Ended)`.
#[allow(non_upper_case_globals)]
#[deprecated(note = "use `WaitForEnd`")]
pub const Ended: WaitForEnd = WaitForEnd;

/// The old name of [`ReplicationProgress`].
#[deprecated(note = "use `ReplicationProgress`")]
pub type Progress = ReplicationProgress;

/// The old name of [`SnapshotPolicy`].
#[deprecated(note = "use `SnapshotPolicy`")]
pub type Snapshots = SnapshotPolicy;

/// The old name of [`Subscription`].
#[deprecated(note = "use `Subscription`")]
pub type Subscribed = Subscription;

/// The old name of [`FailureTolerance`].
#[deprecated(note = "use `FailureTolerance`")]
pub type Tolerance = FailureTolerance;

/// The old name of [`write_snapshot`](crate::write_snapshot).
#[deprecated(note = "use `write_snapshot`")]
#[must_use]
pub fn capture<T: Serialize + Send + 'static>(value: T) -> SnapshotWriter {
    crate::write_snapshot(value)
}

/// The old name of [`read_snapshot`](crate::read_snapshot).
///
/// # Errors
/// The same errors as [`read_snapshot`](crate::read_snapshot).
#[deprecated(note = "use `read_snapshot`")]
pub fn restored<T: DeserializeOwned>(from: &mut dyn io::Read) -> io::Result<T> {
    crate::read_snapshot(from)
}

impl Config {
    /// The old name of [`current_thread`](Self::current_thread).
    #[doc(hidden)]
    #[deprecated(note = "use `current_thread`")]
    #[must_use]
    pub fn here(self) -> Self {
        self.current_thread()
    }

    /// The old name of [`delivery_arbiter`](Self::delivery_arbiter).
    #[doc(hidden)]
    #[deprecated(note = "use `delivery_arbiter`")]
    #[must_use]
    pub fn deliver_on(self, thread: ArbiterHandle) -> Self {
        self.delivery_arbiter(thread)
    }

    /// The old name of [`max_command_bytes`](Self::max_command_bytes).
    #[doc(hidden)]
    #[deprecated(note = "use `max_command_bytes`")]
    #[must_use]
    pub fn command_bytes_max(self, bytes: usize) -> Self {
        self.max_command_bytes(bytes)
    }

    /// The old name of [`max_pending_proposals`](Self::max_pending_proposals).
    #[doc(hidden)]
    #[deprecated(note = "use `max_pending_proposals`")]
    #[must_use]
    pub fn proposals_max(self, count: usize, bytes: usize) -> Self {
        self.max_pending_proposals(count, bytes)
    }

    /// The old name of [`max_unapplied_bytes`](Self::max_unapplied_bytes).
    #[doc(hidden)]
    #[deprecated(note = "use `max_unapplied_bytes`")]
    #[must_use]
    pub fn unapplied_bytes_max(self, bytes: usize) -> Self {
        self.max_unapplied_bytes(bytes)
    }

    /// The old name of [`max_snapshot_bytes_per_second`](Self::max_snapshot_bytes_per_second).
    #[doc(hidden)]
    #[deprecated(note = "use `max_snapshot_bytes_per_second`")]
    #[must_use]
    pub fn snapshot_bytes_per_s(self, bytes: impl Into<Option<u64>>) -> Self {
        self.max_snapshot_bytes_per_second(bytes)
    }

    /// The old name of [`accept_joins`](Self::accept_joins).
    #[doc(hidden)]
    #[deprecated(note = "use `accept_joins`")]
    #[must_use]
    pub fn joins(self, on: bool) -> Self {
        self.accept_joins(on)
    }

    /// The old name of [`pending_member_timeout`](Self::pending_member_timeout).
    #[doc(hidden)]
    #[deprecated(note = "use `pending_member_timeout`")]
    #[must_use]
    pub fn joiner_timeout(self, timeout: Duration) -> Self {
        self.pending_member_timeout(timeout)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use raft_core::LogIndex;

    use super::*;
    use crate::{ApplyError, BytesStateMachine, StateMachine};

    /// A state machine that implements the deprecated method names, as existing applications do.
    #[derive(Default)]
    struct DeprecatedApiMachine(Vec<u8>);

    impl StateMachine for DeprecatedApiMachine {
        type Command = ();
        type Response = ();

        fn apply(&mut self, _: EntryContext, (): ()) -> Result<(), ApplyError> {
            Ok(())
        }

        fn snapshot(&self) -> SnapshotWriter {
            crate::write_snapshot(())
        }

        fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
            Ok(())
        }

        fn kept(&mut self) -> io::Result<Option<Bytes>> {
            Ok(Some(self.0.clone().into()))
        }

        fn keep(&mut self, _: LogIndex, ledger: &[u8]) -> io::Result<()> {
            self.0 = ledger.to_vec();
            Ok(())
        }

        fn has_own_disk(&self) -> bool {
            true
        }
    }

    #[test]
    fn a_state_machine_with_the_old_names_keeps_its_state() {
        let machine: &mut dyn BytesStateMachine = &mut DeprecatedApiMachine::default();
        assert!(machine.is_persistent());
        machine.persist(LogIndex(1), b"ledger").unwrap();
        let loaded = machine.load_persisted().unwrap();
        assert_eq!(loaded.as_deref(), Some(b"ledger".as_slice()));
    }
}
