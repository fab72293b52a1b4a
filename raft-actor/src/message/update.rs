//! Updates: the events of a subscription that reports what happened at each entry.
//!
//! Invariant: a replay reports the same updates as the live subscription did, except that the outcome of a command from
//! before library version 2 can become unknown, and so can the [version](EntryContext::version) of an entry.

use std::fmt;

use actix::Message;
use bytes::Bytes;
use raft_core::LogIndex;
use serde::de::DeserializeOwned;

use crate::errors::CodecError;
use crate::machine::codec;
use crate::machine::disk::prefix;
use crate::members::VersionSwitch;
use crate::subscriptions::SnapshotReader;
use crate::{Compacted, EntryContext};

/// Something that has happened to the replicated state. [`Updates`](crate::Updates) and [`UpdateBatch`] return these
/// events in log order. `C` is the type of the commands.
///
/// Each `at` is the value that the state machine has received, so you can pass it to a second state machine. For
/// `replay`, see [`Delivered::replay`](crate::Delivered::replay).
#[derive(Debug)]
#[non_exhaustive]
pub enum Update<C = Bytes> {
    /// A committed command.
    #[non_exhaustive]
    Command {
        /// The position, the times and the version of the command's entry.
        at: EntryContext,
        /// Whether an earlier subscription on this node may have received this update.
        replay: bool,
        /// Whether the state machine has applied or refused the command.
        outcome: CommandOutcome,
        /// The command as it was proposed.
        command: C,
    },
    /// A committed command that cannot be decoded as `C`.
    #[non_exhaustive]
    Unreadable {
        /// The position, the times and the version of the command's entry.
        at: EntryContext,
        /// Whether an earlier subscription on this node may have received this update.
        replay: bool,
        /// Usually not `Applied`, because state machines refuse commands that they cannot decode.
        outcome: CommandOutcome,
        /// The undecoded command.
        command: Bytes,
        /// Why the command cannot be decoded.
        error: CodecError,
    },
    /// The node has called [`on_deadline`](crate::StateMachine::on_deadline). Several calls at one entry are a single
    /// update. If the entry has a command, that command is the next update, and is in the same batch.
    ///
    /// To update a second state machine, call its `on_deadline(at)` as long as its next deadline is due and
    /// advances.
    #[non_exhaustive]
    Timer {
        /// The position, the times and the version of the entry at which the timer has fired.
        at: EntryContext,
        /// Whether an earlier subscription on this node may have received this update.
        replay: bool,
    },
    /// The cluster has switched to newer versions; see [`version_changed`](crate::StateMachine::version_changed).
    /// Before the first switch, both versions are 0.
    #[non_exhaustive]
    VersionSwitch {
        /// The position and the times of the switch, and the version after it.
        at: EntryContext,
        /// Whether an earlier subscription on this node may have received this update.
        replay: bool,
        /// The new versions. One of them may be unchanged.
        to: VersionSwitch,
    },
    /// A snapshot that replaces updates which were removed from the log. [`SnapshotReader::into_state`] returns its state.
    /// Delivery continues after the last entry that the snapshot covers.
    Snapshot(SnapshotReader),
    /// The next updates were removed from the log, so they are skipped. No snapshot can replace them, because the node
    /// has no state machine.
    #[non_exhaustive]
    Gap {
        /// The index of the first missing entry.
        from: LogIndex,
        /// The index of the first entry that is still in the log. Delivery continues there.
        first: LogIndex,
    },
}

/// What the state machine did with a committed command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum CommandOutcome {
    /// The command was applied. On a node without a state machine, every command has this outcome.
    Applied,
    /// The state machine returned an error, so the command had no effect.
    Refused,
    /// The outcome is no longer known. This can happen only to commands from before
    /// [library version](crate::members::VersionStatus::library) 2: after the switch to that version, or after a restart from a
    /// snapshot that covers them. Their log time can then be slightly too low. New clusters start with a later version.
    Unknown,
}

impl<C> Update<C> {
    /// Returns the index of the update's entry, or of the last entry that a snapshot or a gap replaces.
    ///
    /// A timer and a command can have the same index. To recognize repeated updates, use [`ordinal`](Self::ordinal).
    #[must_use]
    pub fn index(&self) -> LogIndex {
        match self {
            Self::Command { at, .. }
            | Self::Unreadable { at, .. }
            | Self::Timer { at, .. }
            | Self::VersionSwitch { at, .. } => at.index,
            Self::Snapshot(snapshot) => snapshot.last().index,
            Self::Gap { first, .. } => first.prev(),
        }
    }

    pub(crate) fn is_refused(&self) -> bool {
        match self {
            Self::Command { outcome, .. } | Self::Unreadable { outcome, .. } => {
                *outcome == CommandOutcome::Refused
            }
            _ => false,
        }
    }

    /// Returns a number that increases with every update. A command, a timer or a switch has the same number on every
    /// node and in every replay.
    ///
    /// To skip repeats, store it together with your result, and ignore updates whose number is not higher. If you
    /// resume with [`Position::Index`](crate::Position::Index), pass the [index](Self::index) of the last update that
    /// you have handled, not the one after it.
    #[must_use]
    pub fn ordinal(&self) -> u64 {
        match self {
            Self::Timer { .. } => 2 * self.index().0,
            _ => 2 * self.index().0 + 1,
        }
    }
}

impl Update {
    /// Decodes the command of a [`StateMachine`](crate::StateMachine), whose command type is `C`. A command of another
    /// type becomes [`Unreadable`](Self::Unreadable). All other updates stay as they are.
    #[must_use]
    pub fn decode<C: DeserializeOwned>(self) -> Update<C> {
        match self {
            Self::Command {
                at,
                replay,
                outcome,
                command,
            }
            | Self::Unreadable {
                at,
                replay,
                outcome,
                command,
                ..
            } => match codec::decode(prefix::strip(&command)) {
                Ok(command) => Update::Command {
                    at,
                    replay,
                    outcome,
                    command,
                },
                Err(error) => Update::Unreadable {
                    at,
                    replay,
                    outcome,
                    command,
                    error,
                },
            },
            Self::Timer { at, replay } => Update::Timer { at, replay },
            Self::VersionSwitch { at, replay, to } => Update::VersionSwitch { at, replay, to },
            Self::Snapshot(snapshot) => Update::Snapshot(snapshot),
            Self::Gap { from, first } => Update::Gap { from, first },
        }
    }
}

/// An iterator over the events of one batch.
pub(crate) type BatchIter = Box<dyn ExactSizeIterator<Item = Update> + Send + Sync>;

/// The message that an actor receives after [`Subscribe::updates`](crate::Subscribe::updates): an iterator over one or
/// more [`Update`]s. It covers at most as many log entries as a [`DeliveredBatch`](crate::DeliveredBatch).
///
/// ```
/// use actix::prelude::*;
/// use raft_actor::{CommandOutcome, Update, UpdateBatch};
///
/// # #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Sum(u64);
/// # impl raft_actor::SimpleStateMachine for Sum {
/// #     type Command = u64;
/// #     type Response = ();
/// #     fn apply(&mut self, _: raft_actor::EntryContext, number: u64) { self.0 += number; }
/// # }
/// # impl Actor for Sum { type Context = Context<Self>; }
///
/// impl Handler<UpdateBatch> for Sum {
///     type Result = ();
///
///     fn handle(&mut self, batch: UpdateBatch, _: &mut Context<Self>) {
///         for update in batch {
///             match update.decode::<u64>() {
///                 Update::Command { command, outcome: CommandOutcome::Applied, .. } => self.0 += command,
///                 Update::Snapshot(snapshot) => *self = snapshot.into_state().expect("a sum"),
///                 _ => {}
///             }
///         }
///     }
/// }
/// ```
#[derive(Message)]
#[rtype(result = "()")]
pub struct UpdateBatch(pub(crate) BatchIter);

impl UpdateBatch {
    /// Creates the batch that replaces entries which were removed from the log.
    pub(crate) fn from_compacted(compacted: Compacted) -> Self {
        let update = match compacted {
            Compacted::Snapshot(snapshot) => Update::Snapshot(snapshot),
            Compacted::Gap { from, first } => Update::Gap { from, first },
        };
        Self(Box::new(std::iter::once(update)))
    }
}

impl Iterator for UpdateBatch {
    type Item = Update;

    fn next(&mut self) -> Option<Update> {
        self.0.next()
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl fmt::Debug for UpdateBatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("UpdateBatch").finish_non_exhaustive()
    }
}
