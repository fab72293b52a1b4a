//! State machines: the state that an application replicates.
//!
//! Every node applies the same commands in the same order to its own state machine. The result must depend on the
//! commands only, not on the time, on random numbers or on the iteration order of a `HashMap`. Nodes compare a digest
//! of commands and responses, and a node that differs from a majority stops.
//!
//! [`StateMachine`] uses the application's own types, which are encoded as MessagePack. [`BytesStateMachine`] works
//! with bytes. [`disk`] has the trait for a state in a database.
//!
//! The results for a given command can change only with the version of the state machine, which the whole cluster
//! switches at the same log entry.

use std::any::{Any, TypeId, type_name};
use std::io;

use bytes::Bytes;
use raft_core::LogIndex;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::errors::CodecError;
use crate::{Fatal, FingerprintWriter};

mod call;
mod check;
pub(crate) mod codec;
mod context;
pub(crate) mod disk;
mod error;
pub(crate) mod fingerprint;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
mod old_format;
pub(crate) mod pace;
pub(crate) mod query;
mod simple;
mod snapshot;
pub(crate) mod snapshot_file;
pub(crate) mod stack;
mod undecodable;
pub(crate) mod variants;
mod version;

pub(crate) use call::{TaskSpawner, call_catching_panic, without_task_budget};
pub use check::SnapshotCheck;
pub(crate) use check::write_and_check;
pub use context::EntryContext;
use disk::hook::DiskHook;
pub use error::ApplyError;
use error::RESPONSE_NOT_ENCODED_PREFIX;
#[cfg(feature = "rocksdb")]
pub(crate) use error::RefusalOrFatal;
pub(crate) use error::encoding_failure;
pub use old_format::OldFormat;
pub use simple::SimpleStateMachine;
pub use snapshot::{SnapshotWriter, read_snapshot, write_snapshot, write_snapshot_in_background};
pub(crate) use version::with_versions;

/// A state that every node replicates. You define the types of its commands and responses. All nodes apply the same
/// commands in the same order, each to its own state. If the state can be serialized, implement
/// [`SimpleStateMachine`] instead, which needs only `apply`. If it is in a database, implement
/// [`DiskStateMachine`](crate::DiskStateMachine). This trait is for a state that the rest of your program also uses, behind
/// a lock or in an actor.
///
/// Commands and responses are encoded as MessagePack, with structs as maps keyed by field name. [`write_snapshot`]
/// encodes a state in the same way. A value can be nested at most 1,000 levels deep, where each struct, list, map,
/// `Some`, newtype and enum variant around a value is one level. A deeper command is refused, and a deeper state makes
/// the snapshot fail. So let `apply` refuse commands that would nest the state too deeply.
///
/// [`apply`](Self::apply) must be deterministic: the new state and the response may depend only on the current state
/// and the arguments. Do not use the system clock, random numbers or the iteration order of a `HashMap`. Nodes compare
/// their responses, and a node whose responses differ from those of a majority of the voters stops with
/// [`NodeFailure::Diverged`](crate::NodeFailure::Diverged). Keep NaN out of responses, because its bits differ between
/// processors, such as x86-64 and arm64.
///
/// # Example
/// ```
/// use std::collections::BTreeMap;
/// use std::io;
/// use raft_actor::{ApplyError, EntryContext, Fatal, FingerprintWriter, SnapshotWriter, StateMachine};
/// use raft_actor::{fingerprint_of, read_snapshot, write_snapshot};
///
/// #[derive(Default)]
/// struct Store(BTreeMap<String, u64>);
///
/// impl StateMachine for Store {
///     type Command = (String, u64);
///     type Response = Option<u64>;
///
///     fn apply(&mut self, _: EntryContext, (key, value): (String, u64)) -> Result<Option<u64>, ApplyError> {
///         Ok(self.0.insert(key, value))
///     }
///     fn snapshot(&self) -> SnapshotWriter {
///         write_snapshot(&self.0)
///     }
///     fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
///         self.0 = read_snapshot(from)?;
///         Ok(())
///     }
///     fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
///         Ok(Some(fingerprint_of(&self.0)))
///     }
/// }
/// ```
///
/// # Fields that can be cleared
/// For a field that can be unchanged (`None`), cleared (`Some(None)`) or set, use a plain `Option<Option<T>>`. If the
/// field has a `deserialize_with` function that wraps the value in `Some`, add
/// `skip_serializing_if = "Option::is_none"`. Such a field is ambiguous if `T` accepts null, as `serde_json::Value`
/// does, or if another variant of an untagged enum also fits.
///
/// [`Raft::apply`](crate::Raft::apply) refuses a command that would be decoded differently.
/// [`Propose::of`](crate::Propose::of), responses and snapshots have no such check.
///
/// # Changing a state machine
/// During an upgrade, some nodes run the old release and some the new one, but all must compute the same results from
/// the same log. So **to change a command, add a variant** to its enum. While a member lacks the variant, the command is
/// refused, and a node that meets it later waits for its upgrade. This does not cover a new field, which an old node
/// ignores, nor nested enums, nor enums with `#[serde(tag)]` or `#[serde(untagged)]`.
///
/// For such changes, and for a change of the state's format or of what a command does, increase the
/// [version](Self::supported_version). The cluster switches to the new version when every member supports it, and each
/// node then calls [`version_changed`](Self::version_changed). Before that, the new release must apply commands as the
/// old one does. `docs/upgrade.md` shows all steps.
///
/// ## A new variant while a member has the old release
/// The old member blocks the new command only while it serves clients. If it is down, does not serve, or has had no
/// contact with the client's node since that node started, the command works if a majority of the voters runs the new
/// release.
///
/// After a rollback, a node's database or snapshot may already contain the effect of such a command. That node does not
/// have to apply the command again, so it keeps serving, and the cluster refuses further commands of the new variant.
pub trait StateMachine: Send + 'static {
    /// The commands that clients propose. The log stores them, so newer versions must still be able to decode them.
    type Command: Serialize + DeserializeOwned;
    /// The response to a command, which its proposer receives. Every node must encode it to the same bytes, so it
    /// should not contain a `HashMap`.
    type Response: Serialize + DeserializeOwned;

    /// Applies a command and returns the response. Every node calls this for each command, in log order. After a
    /// restart, a node applies the commands after its last snapshot again. This method should therefore do nothing but
    /// change the state. For a side effect, such as sending an email, record it in the state, and let a
    /// [task on the leader](crate::Raft::while_leader) carry it out.
    ///
    /// # Errors
    /// Return an error to refuse the command, and leave the state unchanged. The proposer receives
    /// [`ProposeError::Refused`](crate::ProposeError::Refused) with this error, which must be the same on every node.
    /// For an error of this node alone, such as a full disk, return [`ApplyError::fatal`].
    ///
    /// # Panics
    /// A panic stops the node with [`NodeFailure::StateMachinePanicked`](crate::NodeFailure::StateMachinePanicked). The
    /// same command then causes the same panic on every other node, and again after a restart, until you deploy a
    /// fixed version of the application.
    fn apply(
        &mut self,
        at: EntryContext,
        command: Self::Command,
    ) -> Result<Self::Response, ApplyError>;

    /// Captures the current state and returns a function that writes it.
    ///
    /// No commands are applied during this call. The returned function runs later, on another thread, and must write the
    /// state as it was during this call. [`write_snapshot`] returns such a function for any serializable state. If the
    /// function returns an error, the log keeps its entries, and the node tries again later.
    fn snapshot(&self) -> SnapshotWriter;

    /// Replaces the whole state with the one in a snapshot. The node calls this when it starts with a snapshot, and
    /// when it is so far behind that the leader sends it a snapshot instead of log entries. `from` loads the snapshot
    /// from disk while you read. A tokio task that this method spawns runs on another thread, so you can wait for it.
    ///
    /// # Errors
    /// Return an error if the snapshot cannot be read. The node then does not start
    /// ([`StartError::Restore`](crate::StartError::Restore)) or, if it was running, stops
    /// ([`NodeFailure::StateMachine`](crate::NodeFailure::StateMachine)).
    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()>;

    /// Returns the [log time](EntryContext::log_time_ms), in milliseconds, at which the node calls
    /// [`on_deadline`](Self::on_deadline). The default is `None`: no deadline.
    ///
    /// The result may depend only on the state, which snapshots must therefore include. The node asks after every
    /// command, so this method should be fast: keep many deadlines in a sorted collection, and return the first.
    ///
    /// Timers need [library version](crate::members::VersionStatus::library) 2, with which new clusters start. Adding a deadline
    /// to a state machine that is in use requires a new [version](Self::supported_version).
    fn next_deadline(&self) -> Option<u64> {
        None
    }

    /// Called when the log time has reached the [next deadline](Self::next_deadline). Handle everything that is due at
    /// `at.log_time_ms`. Like [`apply`](Self::apply), this must be deterministic, and do nothing but change the state.
    ///
    /// Every node calls this at the same log entry: the next one whose log time has reached the deadline. If that entry
    /// has a command, the command is applied afterwards. If no command arrives, the leader writes an entry for the
    /// timer.
    ///
    /// If the next deadline is later than the previous one and also due, the node calls this again at once. If it is
    /// not later, the next call follows after one second, so a deadline that stays in the past cannot flood the log.
    /// After 30 seconds of that, the node [warns](crate::monitoring::HealthWarning::TimerFails).
    fn on_deadline(&mut self, at: EntryContext) {
        let _ = at;
    }

    /// Returns the highest version of the state machine that this implementation supports. The default is 0. It must
    /// also support all versions from the cluster's current version up to the returned one.
    ///
    /// When every member supports a newer version than the current one, the leader switches the cluster to it, unless
    /// [`Config::automatic_upgrade`](crate::Config::automatic_upgrade) is off. Propose commands of a new version only
    /// when [`GetVersions`](crate::members::GetVersions) returns it as the current one.
    ///
    #[doc = include_str!("versions.md")]
    fn supported_version(&self) -> u32 {
        0
    }

    /// Migrates the state when the cluster switches to the version `to`. The default implementation does nothing.
    ///
    /// - At a switch, `from` is lower than `to`. Every node calls this at the same log entry, and the commands after it are
    ///   of version `to`. Like [`apply`](Self::apply), the migration must have the same result on all nodes.
    /// - When the node starts, and before and after each [`restore`](Self::restore), `from` equals `to`. Do not migrate:
    ///   the state already has this version. If the format of your snapshots depends on the version, store it.
    ///
    /// If the state machine does not support the current version, the node does not call this. The node applies no
    /// further commands, logs the problem, reports that it is not [ready](crate::monitoring::Health::ready), and has to be
    /// restarted with a newer version of the application.
    fn version_changed(&mut self, from: u32, to: u32) {
        let _ = (from, to);
    }

    /// Returns a check that reads a new snapshot back, before the node removes the log entries that the snapshot
    /// replaces. The default is [`SnapshotCheck::automatic`], which covers what [`write_snapshot`] has encoded. For
    /// an encoding of your own, return [`SnapshotCheck::restores`].
    ///
    /// If the check fails, the snapshot is deleted, the log keeps its entries, and the node logs the reason and tries
    /// again later.
    fn snapshot_check(&self) -> SnapshotCheck {
        SnapshotCheck::automatic()
    }

    /// Returns a function that hashes the whole state, so that the nodes can [compare](crate::Raft::compare) their
    /// replicas. Like [`snapshot`](Self::snapshot), it must pin the state before it returns.
    /// [`fingerprint_of`](crate::fingerprint_of) hashes any serializable state. With `Ok(None)`, the nodes compare only their
    /// responses. The node also calls this method once at its start, and drops the function.
    ///
    /// This method has no default, so that no program loses the comparison by accident:
    ///
    /// ```compile_fail,E0046
    /// # use raft_actor::*;
    /// # struct Store;
    /// impl StateMachine for Store {
    ///     // Everything except `fingerprint`.
    /// #   type Command = ();
    /// #   type Response = ();
    /// #   fn apply(&mut self, _: EntryContext, (): ()) -> Result<(), ApplyError> { Ok(()) }
    /// #   fn snapshot(&self) -> SnapshotWriter { write_snapshot(&()) }
    /// #   fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> { Ok(()) }
    /// }
    /// ```
    ///
    /// # Errors
    /// After an error, this node takes no part in the current comparison. It keeps running.
    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal>;

    /// Returns whether this state machine stores its state itself. The default is `false`; see
    /// [`BytesStateMachine::is_persistent`].
    fn is_persistent(&self) -> bool {
        false
    }

    /// Returns the `ledger` bytes that [`persist`](Self::persist) stored last; see
    /// [`BytesStateMachine::load_persisted`].
    ///
    /// # Errors
    /// Return an error if the state cannot be read. The node then does not start.
    fn load_persisted(&mut self) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    /// Stores the state together with the library's own records; see [`BytesStateMachine::persist`].
    ///
    /// # Errors
    /// Return an error if the state cannot be stored. The node then stops.
    fn persist(&mut self, through: LogIndex, ledger: &[u8]) -> io::Result<()> {
        let _ = (through, ledger);
        Ok(())
    }

    #[doc(hidden)]
    fn disk_hook(&mut self) -> Option<&mut dyn DiskHook> {
        None
    }

    #[doc(hidden)]
    fn disk_machine(&self) -> Option<&dyn Any> {
        None
    }

    #[doc(hidden)]
    fn is_simple(&self) -> bool {
        false
    }
}

/// A state machine whose commands and responses are bytes, with an encoding of your choice. Every [`StateMachine`] is
/// also a `BytesStateMachine`.
pub trait BytesStateMachine: Send + 'static {
    /// Applies a command and returns the response; see [`StateMachine::apply`].
    ///
    /// # Errors
    /// Return an error to refuse the command, as in [`StateMachine::apply`].
    fn apply(&mut self, at: EntryContext, command: &Bytes) -> Result<Bytes, ApplyError>;

    /// Captures the current state and returns a function that writes it; see [`StateMachine::snapshot`].
    fn snapshot(&self) -> SnapshotWriter;

    /// Replaces the whole state with that of a snapshot; see [`StateMachine::restore`].
    ///
    /// # Errors
    /// Return an error if the snapshot cannot be read, as in [`StateMachine::restore`].
    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()>;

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

    /// Returns a check that reads a new snapshot back; see [`StateMachine::snapshot_check`].
    fn snapshot_check(&self) -> SnapshotCheck {
        SnapshotCheck::automatic()
    }

    /// Returns a function that hashes the whole state, or `None`; see [`StateMachine::fingerprint`].
    ///
    /// ```compile_fail,E0046
    /// # use raft_actor::*;
    /// # struct Store;
    /// impl BytesStateMachine for Store {
    ///     // Without `fingerprint`, this does not compile.
    /// #   fn apply(&mut self, _: EntryContext, command: &bytes::Bytes) -> Result<bytes::Bytes, ApplyError> { Ok(command.clone()) }
    /// #   fn snapshot(&self) -> SnapshotWriter { write_snapshot(&()) }
    /// #   fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> { Ok(()) }
    /// }
    /// ```
    ///
    /// # Errors
    /// After an error, this node takes no part in the current comparison.
    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal>;

    /// Returns the command and response types if `self` is a [`StateMachine`]. For internal use only.
    #[doc(hidden)]
    fn machine_type(&self) -> Option<MachineType> {
        None
    }

    #[doc(hidden)]
    fn variants(&self) -> Option<variants::Variants> {
        None
    }

    #[doc(hidden)]
    fn command_names(&self) -> &'static [&'static str] {
        &[]
    }

    #[doc(hidden)]
    fn disk_hook(&mut self) -> Option<&mut dyn DiskHook> {
        None
    }

    #[doc(hidden)]
    fn disk_machine(&self) -> Option<&dyn Any> {
        None
    }

    #[doc(hidden)]
    fn is_simple(&self) -> bool {
        false
    }

    /// Returns whether this state machine stores its state itself, for example in a database, so that the state
    /// survives a restart without a snapshot. The default is `false`. Prefer
    /// [`DiskStateMachine`](crate::DiskStateMachine), which writes much less, and copies the state only on demand.
    ///
    /// If it returns `true`, the node calls [`persist`](Self::persist) after each batch of commands and after each
    /// [`restore`](Self::restore), and [`load_persisted`](Self::load_persisted) when it starts.
    fn is_persistent(&self) -> bool {
        false
    }

    /// Reads back the `ledger` bytes that [`persist`](Self::persist) stored and returns them unchanged, or `None` if
    /// the storage has none. The node then applies the log entries after the last one that the ledger covers. If the
    /// node has a newer snapshot, it [restores](Self::restore) that one instead.
    ///
    /// # Errors
    /// Return an error if the storage cannot be read. The node then does not start
    /// ([`StartError::PersistedState`](crate::StartError::PersistedState)).
    fn load_persisted(&mut self) -> io::Result<Option<Bytes>> {
        Ok(None)
    }

    /// Stores the effects of all commands that were applied since the last call, together with `ledger`, in one
    /// transaction of the state machine's storage. A crash must preserve either both or neither. `through` is the last
    /// entry that was applied.
    ///
    /// `ledger` contains the library's own records: the last applied entry, the sessions, and the outcomes and
    /// responses that the cluster stores for clients. It replaces the previous one and has to be written with every
    /// batch. With few clients, it is a few hundred bytes long, plus about 2 bytes for each refused command or fired
    /// timer that is still in the log. It can grow to more than 100 MiB.
    ///
    /// The transaction does not have to be synced: after a crash, the node applies the missing commands again.
    ///
    /// # Errors
    /// Return an error if the state cannot be stored. The node then stops with
    /// [`NodeFailure::StateMachine`](crate::NodeFailure::StateMachine).
    fn persist(&mut self, through: LogIndex, ledger: &[u8]) -> io::Result<()> {
        let _ = (through, ledger);
        Ok(())
    }
}

/// Decodes a command, passes it to `apply`, and encodes the response.
#[inline]
fn apply_encoded<C: DeserializeOwned, R: Serialize>(
    at: EntryContext,
    command: &[u8],
    apply: impl FnOnce(C) -> Result<R, ApplyError>,
) -> Result<Bytes, ApplyError> {
    // These error messages must not change: they are part of the digest of responses, which nodes of all versions
    // compare.
    let command = codec::decode(command).map_err(|error| {
        let error = match command.first() {
            Some(&variants::INVALID) => crate::errors::CodecError::Decode(
                "some member's program lacked its variant".to_owned(),
            ),
            _ => {
                codec::record_undecodable();
                error
            }
        };
        undecodable::log_undecodable_command(at, type_name::<C>(), &error);
        ApplyError::unknown_command()
    })?;

    // The command may be nested more deeply than any earlier value, so reserve stack space again.
    let apply = || apply(command).map(|response| codec::encode(&response));
    stack::with_machine_stack(apply)?.map_err(|error| {
        let (CodecError::Encode(why) | CodecError::Decode(why)) = error;
        ApplyError::new(format!("{RESPONSE_NOT_ENCODED_PREFIX}{why}"))
    })
}

impl<S: StateMachine> BytesStateMachine for S {
    fn apply(&mut self, at: EntryContext, command: &Bytes) -> Result<Bytes, ApplyError> {
        apply_encoded(at, command, |command| {
            StateMachine::apply(self, at, command)
        })
    }

    fn snapshot(&self) -> SnapshotWriter {
        StateMachine::snapshot(self)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        StateMachine::restore(self, from)
    }

    fn next_deadline(&self) -> Option<u64> {
        StateMachine::next_deadline(self)
    }

    fn on_deadline(&mut self, at: EntryContext) {
        stack::with_machine_stack(|| StateMachine::on_deadline(self, at));
    }

    fn supported_version(&self) -> u32 {
        StateMachine::supported_version(self)
    }

    fn version_changed(&mut self, from: u32, to: u32) {
        StateMachine::version_changed(self, from, to);
    }

    fn snapshot_check(&self) -> SnapshotCheck {
        StateMachine::snapshot_check(self)
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        StateMachine::fingerprint(self)
    }

    fn machine_type(&self) -> Option<MachineType> {
        Some(MachineType::of::<S>())
    }

    fn variants(&self) -> Option<variants::Variants> {
        variants::Variants::of::<S::Command>()
    }

    fn command_names(&self) -> &'static [&'static str] {
        variants::stored_names::<S::Command>()
    }

    fn is_simple(&self) -> bool {
        StateMachine::is_simple(self)
    }

    fn disk_hook(&mut self) -> Option<&mut dyn DiskHook> {
        StateMachine::disk_hook(self)
    }

    fn disk_machine(&self) -> Option<&dyn Any> {
        StateMachine::disk_machine(self)
    }

    fn is_persistent(&self) -> bool {
        StateMachine::is_persistent(self)
    }

    fn load_persisted(&mut self) -> io::Result<Option<Bytes>> {
        StateMachine::load_persisted(self)
    }

    fn persist(&mut self, through: LogIndex, ledger: &[u8]) -> io::Result<()> {
        StateMachine::persist(self, through, ledger)
    }
}

/// Identifies the types of the commands and responses of a [`StateMachine`]. Two state machines can have the same
/// types, for example if one wraps the other.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MachineType {
    types: TypeId,
    type_name: &'static str,
}

impl MachineType {
    pub(crate) fn of<M: StateMachine>() -> Self {
        Self {
            types: TypeId::of::<(M::Command, M::Response)>(),
            type_name: type_name::<M>(),
        }
    }
}

/// The kind of a node's state machine, for code that has no access to the state machine itself.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MachineKind {
    None,
    /// A [`BytesStateMachine`], which may accept commands of any type.
    Bytes,
    Typed(MachineType),
}

impl MachineKind {
    pub(crate) fn of(machine: &impl BytesStateMachine) -> Self {
        machine.machine_type().map_or(Self::Bytes, Self::Typed)
    }

    /// Checks that the state machine accepts the commands of `M`.
    ///
    /// # Errors
    /// The state machine does not accept these commands. The error is returned to the proposer.
    pub(crate) fn check_accepts<M: StateMachine>(self) -> Result<(), CodecError> {
        let asked = MachineType::of::<M>();
        let why = match self {
            Self::Bytes => return Ok(()),
            Self::Typed(own) if own.types == asked.types => return Ok(()),
            Self::Typed(own) => format!("this node's state machine is {}", own.type_name),
            Self::None => "this node has no state machine".to_owned(),
        };
        Err(CodecError::Encode(format!(
            "it is a command of {}, but {why}",
            asked.type_name
        )))
    }
}

/// A state machine that can be downcast to its concrete type.
pub(crate) trait Machine: BytesStateMachine + Any {}

impl<M: BytesStateMachine> Machine for M {}

#[cfg(test)]
mod tests {
    use raft_core::Term;

    use super::*;

    /// A test state machine that adds numbers, and refuses a number that would cause an overflow.
    #[derive(Default)]
    struct SumMachine(u64);

    impl StateMachine for SumMachine {
        type Command = u64;
        type Response = u64;

        fn apply(&mut self, _: EntryContext, command: u64) -> Result<u64, ApplyError> {
            let sum = self.0.checked_add(command);
            self.0 = sum.ok_or_else(|| ApplyError::new("too much"))?;
            Ok(self.0)
        }

        fn snapshot(&self) -> SnapshotWriter {
            write_snapshot(&self.0)
        }

        fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
            self.0 = read_snapshot(from)?;
            Ok(())
        }

        fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
            Ok(None)
        }
    }

    #[test]
    fn a_typed_state_machine_accepts_bytes() {
        let at = EntryContext::new(LogIndex(1), Term(1), 0);
        let mut sum = SumMachine::default();
        let bytes: &mut dyn BytesStateMachine = &mut sum;
        let command = |n: u64| Bytes::from(rmp_serde::to_vec_named(&n).unwrap());

        assert_eq!(bytes.apply(at, &command(5)), Ok(command(5)));
        assert_eq!(
            bytes.apply(at, &command(u64::MAX)),
            Err(ApplyError::new("too much"))
        );
        for no_command in [b"\xc1".as_slice(), b"\x05\x05"] {
            let refused = bytes.apply(at, &Bytes::copy_from_slice(no_command));
            assert!(refused.unwrap_err().reason().contains("no command"));
        }

        let mut written = Vec::new();
        bytes.snapshot()(&mut written).unwrap();
        let mut other = SumMachine::default();
        StateMachine::restore(&mut other, &mut written.as_slice()).unwrap();
        assert_eq!(other.0, 5);
        assert!(StateMachine::restore(&mut other, &mut [].as_slice()).is_err());
    }

    #[test]
    fn long_error_messages_are_truncated_at_a_character_boundary() {
        let reason = ApplyError::new("ä".repeat(1000));
        assert_eq!(reason.reason().len(), 1024);
        let reason = ApplyError::new(format!("x{}", "ä".repeat(1000)));
        assert_eq!(reason.reason().len(), 1023);
    }
}
