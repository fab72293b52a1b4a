//! A state machine whose snapshots the library writes, checks and restores.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{
    ApplyError, EntryContext, OldFormat, SnapshotCheck, SnapshotWriter, StateMachine, codec,
    read_snapshot, version, with_versions, write_snapshot, write_snapshot_in_background,
};
use crate::ledger::{ROUND_TRIP_VERSION, Versions};
use crate::{Fatal, FingerprintWriter, fingerprint_in_background, fingerprint_of};

/// A [`StateMachine`] that needs only [`apply`](Self::apply), because its state can be serialized. To refuse commands,
/// add [`check`](Self::check).
///
/// ```
/// use raft_actor::{ApplyError, EntryContext, SimpleStateMachine};
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Stock(u64);
///
/// impl SimpleStateMachine for Stock {
///     /// How many items to add or to take.
///     type Command = i64;
///     type Response = u64;
///
///     fn check(&self, _: EntryContext, change: &i64) -> Result<(), ApplyError> {
///         match self.0.checked_add_signed(*change) {
///             Some(_) => Ok(()),
///             None => Err(ApplyError::new("the stock does not allow this change")),
///         }
///     }
///
///     fn apply(&mut self, _: EntryContext, change: i64) -> u64 {
///         self.0 = self.0.saturating_add_signed(change);
///         self.0
///     }
/// }
/// ```
///
/// A refused command has no effect, because `check` cannot change the state, and `apply` cannot refuse:
///
/// ```compile_fail,E0053
/// # use raft_actor::{ApplyError, EntryContext, SimpleStateMachine};
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// # struct Stock(u64);
/// impl SimpleStateMachine for Stock {
///     type Command = ();
///     type Response = u64;
///
///     fn apply(&mut self, _: EntryContext, (): ()) -> Result<u64, ApplyError> {
///         self.0 += 1;
///         Err(ApplyError::new("too late"))
///     }
/// }
/// ```
///
/// For a snapshot, the node encodes the state between two commands. It reads the snapshot back into a second state before
/// it removes entries from the log, so it needs memory for one more copy.
///
/// **Only what serde gives back is part of the state.** A restore replaces the whole value, so a skipped field returns to its
/// default, and an `Arc` is no longer shared. A new cluster also restores the value that you start it with, so that such a loss
/// shows at the first run. If the rest of your program shares the state, implement [`StateMachine`], and restore it in place.
pub trait SimpleStateMachine: Default + Serialize + DeserializeOwned + Send + 'static {
    /// The commands that clients propose; see [`StateMachine::Command`].
    type Command: Serialize + DeserializeOwned;
    /// The response to a command; see [`StateMachine::Response`].
    type Response: Serialize + DeserializeOwned;

    /// Decides whether to refuse a command. The default accepts every command.
    ///
    /// Every node calls this just before [`apply`](Self::apply), with the same state and arguments: after the timers that
    /// are due, and also when it replays its log. It is not called when the command is proposed. Like `apply`, it must be
    /// deterministic. In a test, [`StateMachine::apply`] calls both methods.
    ///
    /// # Errors
    /// An error refuses the command. The proposer receives it in [`ProposeError::Refused`](crate::ProposeError::Refused).
    fn check(&self, at: EntryContext, command: &Self::Command) -> Result<(), ApplyError> {
        let _ = (at, command);
        Ok(())
    }

    /// Applies a command that [`check`](Self::check) has accepted, and returns the response. It must be deterministic, and
    /// must not panic; see [`StateMachine::apply`]. A response that is an `Err` is no refusal.
    fn apply(&mut self, at: EntryContext, command: Self::Command) -> Self::Response;

    /// Returns the log time of the next timer; see [`StateMachine::next_deadline`].
    fn next_deadline(&self) -> Option<u64> {
        None
    }

    /// Called when the next deadline is due; see [`StateMachine::on_deadline`].
    fn on_deadline(&mut self, at: EntryContext) {
        let _ = at;
    }

    /// Returns the highest supported version; see [`StateMachine::supported_version`].
    fn supported_version(&self) -> u32 {
        0
    }

    /// Migrates the state at a switch of versions; see [`StateMachine::version_changed`].
    fn version_changed(&mut self, from: u32, to: u32) {
        let _ = (from, to);
    }

    /// Returns the format that the state had in `version`, or `None` if that is the format of `Self`, which is the default.
    /// The node writes and reads the snapshots of that version in this format, so that old nodes can use them.
    /// [`StateMachine::supported_version`] has an example.
    #[must_use]
    fn old_format(version: u32) -> Option<OldFormat<Self>> {
        let _ = version;
        None
    }

    /// Returns `Some(self.clone())` if a clone is cheap and never changes, as with the collections of the crate `imbl`, or
    /// with large values in an `Arc<str>`. The node then encodes and hashes the clone while it applies further commands.
    /// With the default, `None`, commands wait for that work.
    fn cheap_clone(&self) -> Option<Self> {
        None
    }

    /// Returns a function that hashes the state; see [`StateMachine::fingerprint`]. The default takes a snapshot,
    /// and passes what that gives back to [`fingerprint_of`]. Override it if such a field may differ between nodes.
    ///
    /// # Errors
    /// After an error, this node takes no part in the current comparison.
    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        if codec::current_library_version() >= ROUND_TRIP_VERSION {
            return Ok(Some(fingerprint_after_restore(self)));
        }

        Ok(Some(match self.cheap_clone() {
            Some(clone) => fingerprint_in_background(clone),
            None => fingerprint_of(self),
        }))
    }
}

/// Returns the old format, if the snapshot that this thread writes or reads has one.
fn format_in_use<S: SimpleStateMachine>() -> Option<OldFormat<S>> {
    S::old_format(version::current()?)
}

/// Hashes the state as a restore would give it back, so that the hash does not depend on when the node was last restored.
fn fingerprint_after_restore<S: SimpleStateMachine>(state: &S) -> FingerprintWriter {
    let write = StateMachine::snapshot(state);
    // The function runs on another thread, and perhaps after the next switch.
    let versions = Versions {
        library: codec::current_library_version(),
        machine: version::current().unwrap_or_else(|| SimpleStateMachine::supported_version(state)),
    };

    Box::new(move |fingerprint| {
        let restored: S = with_versions(versions, || {
            let mut bytes = Vec::new();
            write(&mut bytes)?;
            match format_in_use() {
                Some(old) => (old.read)(&mut bytes.as_slice()),
                None => codec::read_state_from_slice(&bytes),
            }
        })?;
        fingerprint_in_background(restored)(fingerprint)
    })
}

impl<S: SimpleStateMachine> StateMachine for S {
    type Command = S::Command;
    type Response = S::Response;

    fn apply(&mut self, at: EntryContext, command: S::Command) -> Result<S::Response, ApplyError> {
        self.check(at, &command)?;
        Ok(SimpleStateMachine::apply(self, at, command))
    }

    fn snapshot(&self) -> SnapshotWriter {
        match (self.cheap_clone(), format_in_use()) {
            (None, None) => write_snapshot(self),
            (None, Some(old)) => (old.write)(self),
            (Some(clone), None) => write_snapshot_in_background(clone),
            (Some(clone), Some(old)) => Box::new(move |to| (old.write)(&clone)(to)),
        }
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        *self = match format_in_use() {
            Some(old) => (old.read)(from)?,
            None => read_snapshot(from)?,
        };
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        SimpleStateMachine::fingerprint(self)
    }

    fn is_simple(&self) -> bool {
        true
    }

    fn snapshot_check(&self) -> SnapshotCheck {
        // This check reads the file, so the encoded state is freed before the second state is built.
        SnapshotCheck::restores(S::default())
    }

    fn next_deadline(&self) -> Option<u64> {
        SimpleStateMachine::next_deadline(self)
    }

    fn on_deadline(&mut self, at: EntryContext) {
        SimpleStateMachine::on_deadline(self, at);
    }

    fn supported_version(&self) -> u32 {
        SimpleStateMachine::supported_version(self)
    }

    fn version_changed(&mut self, from: u32, to: u32) {
        SimpleStateMachine::version_changed(self, from, to);
    }
}
