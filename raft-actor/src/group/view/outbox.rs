//! The output of one event. The event loop sends it afterwards, in a fixed order.

use raft_core::{Commit, LogIndex, NodeId, OpenMessage, Persist, WriteId};

use crate::shared::message::Apply;

/// The writes and messages that are collected while one event is handled, and sent afterwards.
#[derive(Default)]
pub(crate) struct PendingOutput {
    /// The peers to which entries were sent while the current event was handled.
    pub(crate) sent_entries_to: Vec<NodeId>,
    pub(crate) writes: Vec<Persist>,
    pub(crate) applies: Vec<Apply>,
    /// Commit index notifications that are delayed until the current event has been handled, or until the next entries
    /// are sent if more are expected soon.
    pub(crate) delayed: Vec<(NodeId, OpenMessage)>,
    /// Whether members were added or removed, so that the labels must be published again.
    pub(crate) have_peers_changed: bool,
    /// The last entry of a peer's snapshot that this node has just accepted.
    pub(crate) accepted_snapshot: Option<LogIndex>,
    /// The last durable write. It is cleared once the snapshots recorded by the durable writes have been handled.
    pub(crate) last_durable_write: Option<WriteId>,
}

impl PendingOutput {
    /// Discards the pending work for the disk and the applier.
    pub(crate) fn clear(&mut self) {
        self.writes.clear();
        self.applies.clear();
    }

    /// Queues committed entries to be sent to the applier.
    pub(crate) fn add_commit(&mut self, commit: Commit) {
        match self.applies.last_mut() {
            Some(Apply::Commits(commits)) => commits.push(commit),
            _ => self.applies.push(Apply::Commits(vec![commit])),
        }
    }
}
