//! A state machine whose snapshots the library writes, checks and restores.

use std::io;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{ApplyError, CloneSample, EntryContext, SnapshotCheck, SnapshotWriter, StateMachine};
use crate::{Fatal, FingerprintWriter, fingerprint_of};

/// A [`StateMachine`] that needs only [`apply`](Self::apply), because its state can be cloned and serialized.
///
/// To take a snapshot, the node clones the state and writes the clone on another thread. It reads every snapshot back
/// before it removes entries from the log. So it needs memory for up to two more copies of the state. Implement
/// [`StateMachine`] yourself if that is too much, or if a new version changes the format of the state.
///
/// **A clone must not change along with the original**, as an `Arc<RwLock<_>>` does. A snapshot would then contain later
/// commands, and a restart would apply them twice. For such a state, implement [`StateMachine`], as `docs/migrating.md`
/// shows. A node looks for this mistake during its first commands, and [warns](crate::HealthWarning::ReplicasMayDiffer).
/// It does so only if the encoded state has at most 64 KiB, and if a lock or an atomic is among the serialized fields.
/// Your own `Serialize`, `serialize_with` and `transparent` hide such a field. [`testing::check`](crate::testing::check)
/// finds the mistake in those cases too.
///
/// A snapshot's clone can exist during any command. So change the value in an `Arc` with `Arc::make_mut`, and not with
/// `get_mut`.
///
/// ```
/// use std::collections::BTreeMap;
/// use raft_actor::{ApplyError, EntryContext, SimpleStateMachine};
///
/// #[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
/// struct Store(BTreeMap<String, u64>);
///
/// impl SimpleStateMachine for Store {
///     type Command = (String, u64);
///     type Response = Option<u64>;
///
///     fn apply(&mut self, _: EntryContext, (key, value): (String, u64)) -> Result<Option<u64>, ApplyError> {
///         Ok(self.0.insert(key, value))
///     }
/// }
/// ```
pub trait SimpleStateMachine:
    Clone + Default + Serialize + DeserializeOwned + Send + 'static
{
    /// The commands that clients propose; see [`StateMachine::Command`].
    type Command: Serialize + DeserializeOwned;
    /// The response to a command; see [`StateMachine::Response`].
    type Response: Serialize + DeserializeOwned;

    /// Applies a command and returns the response. It must be deterministic; see [`StateMachine::apply`].
    ///
    /// # Errors
    /// Return an error to refuse the command, and leave the state unchanged.
    fn apply(
        &mut self,
        at: EntryContext,
        command: Self::Command,
    ) -> Result<Self::Response, ApplyError>;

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

    /// Called with the current version of the state machine; see [`StateMachine::version_changed`].
    fn version_changed(&mut self, from: u32, to: u32) {
        let _ = (from, to);
    }

    /// Returns a function that hashes the state; see [`StateMachine::fingerprint`]. The default passes a clone to
    /// [`fingerprint_of`]. Override it if a serialized field may differ between nodes.
    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(Some(fingerprint_of(self.clone())))
    }
}

impl<S: SimpleStateMachine> StateMachine for S {
    type Command = S::Command;
    type Response = S::Response;

    fn apply(&mut self, at: EntryContext, command: S::Command) -> Result<S::Response, ApplyError> {
        SimpleStateMachine::apply(self, at, command)
    }

    fn snapshot(&self) -> SnapshotWriter {
        super::write_snapshot(self.clone())
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        *self = super::read_snapshot(from)?;
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        SimpleStateMachine::fingerprint(self)
    }

    fn clone_sample(&self) -> Option<CloneSample> {
        CloneSample::of(self)
    }

    fn snapshot_check(&self) -> SnapshotCheck {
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
