//! The request to remove old log entries at once, and its errors.

use actix::Message;
use raft_core::LogIndex;

use super::shell::shell_word;
use crate::errors::SnapshotError;

/// Removes the commands up to an index from this node's log, whatever [`keep_log`](crate::Config::keep_log) and the
/// [margin](crate::SnapshotPolicy::margin_entries) say. The node takes a snapshot that covers this index. The response comes
/// when the shorter log is on disk, or at once if the commands are already gone. The node continues if you stop waiting.
///
/// The entries after the last of these commands stay: internal entries, timers and refused commands. So a subscriber that
/// has every applied command can continue, and its cursor does not block the request.
///
/// **This deletes history.** Subscribers cannot receive the removed commands any more, and you can undo them only
/// with a backup that has them. It does not erase data, because files and free database pages can still contain deleted values.
///
/// A new node replays the leader's log as long as that log begins at entry 1. So send this to every member before you
/// remove the code for old commands. Take the index from a [comparison](crate::Raft::compare) that has found the replicas
/// equal, as `raftctl snapshot --shorten-log` does. Otherwise, a wrong state can become the only record of the commands.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Result<(), ShortenLogError>")]
#[non_exhaustive]
pub struct ShortenLog {
    pub(crate) through: LogIndex,
    /// The entry after which the log begins. `RaftActor` lowers it from `through` to the last applied command.
    pub(crate) last_removed: LogIndex,
    pub(crate) is_dry_run: bool,
}

impl ShortenLog {
    /// Removes the commands up to and including `index`.
    #[must_use]
    pub fn through(index: LogIndex) -> Self {
        Self {
            through: index,
            last_removed: index,
            is_dry_run: false,
        }
    }

    /// Only checks whether the node would accept the request, and changes nothing.
    #[must_use]
    pub fn dry_run(mut self) -> Self {
        self.is_dry_run = true;
        self
    }
}

/// Why [`ShortenLog`] has failed. You can always repeat the request.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ShortenLogError {
    /// The node has no state machine, so no snapshot could replace the entries.
    #[error(
        "this node has no state machine, so its log is the only copy of the commands: to limit it, set \
         `retention_entries`"
    )]
    NoStateMachine,
    /// The node knows that the replicas differ. The log is needed to find out which of them is right.
    #[error("the replicas differ: resolve that first, as docs/compare.md describes")]
    ReplicasDiffer,
    /// The node has not applied all of the entries yet.
    #[error("this node has applied its log only through entry {applied}")]
    #[non_exhaustive]
    NotApplied {
        /// The last entry that the node has applied.
        applied: LogIndex,
    },
    /// A named cursor still needs some of the commands.
    #[error(
        "the cursor {name:?} is only at entry {position}: let its subscriber catch up. If you no longer need the cursor, \
         run `raftctl cursors --forget {}`, or send `ForgetCursor`",
        shell_word(name)
    )]
    #[non_exhaustive]
    CursorBehind {
        /// The name of the cursor that is furthest behind.
        name: String,
        /// Its saved position. A node saves the positions twice a second.
        position: LogIndex,
    },
    /// The node could not begin its snapshot within [`propose_timeout`](crate::Config::propose_timeout). Usually, it
    /// needs a further entry for that, and the cluster has committed none.
    #[error("the node could not begin a snapshot in time: check that the cluster can commit")]
    TimedOut,
    /// The snapshot has failed, another request is under way, or the node has ended. Only if the node has ended, the
    /// entries may be gone nevertheless.
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
}
