//! The labels of members, and their limits.

use std::collections::BTreeMap;

use actix::Message;
use raft_core::NodeId;
use tokio::sync::watch::Receiver;

pub(crate) type Labels = BTreeMap<String, String>;

/// The limit for all names and values of one node.
pub(crate) const MAX_LABEL_BYTES: u64 = 1024;

/// The label that [`Raft::advertise_url`](crate::Raft::advertise_url) sets.
pub(crate) const URL: &str = "url";

/// The labels of all members, as one node knows them. [`Raft::watch_labels`](crate::Raft::watch_labels) returns it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterLabels {
    /// The leader, or `None` if this node knows none or has not received its labels yet.
    pub leader: Option<NodeId>,
    /// The labels by member and name. For an unreachable member, these are the last labels that this node has received.
    /// A member is missing until it has reached this node.
    pub members: BTreeMap<NodeId, BTreeMap<String, String>>,
}

impl ClusterLabels {
    /// Returns the value of a member's label.
    #[must_use]
    pub fn of(&self, member: NodeId, name: &str) -> Option<&str> {
        Some(self.members.get(&member)?.get(name)?)
    }

    /// Returns the value of the leader's label.
    #[must_use]
    pub fn of_leader(&self, name: &str) -> Option<&str> {
        self.of(self.leader?, name)
    }
}

/// Why a label was not set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LabelError {
    /// The node's labels would have this many bytes, which is more than 1,024.
    #[error("the labels of this node would have {0} bytes, but the limit is {MAX_LABEL_BYTES}")]
    TooLarge(u64),
    /// The node was shut down.
    #[error("the node has ended")]
    NodeEnded,
}

/// Sets a label of this node; see [`Raft::set_label`](crate::Raft::set_label).
#[derive(Clone, Debug, Message)]
#[rtype(result = "Result<(), LabelError>")]
#[non_exhaustive]
pub struct SetLabel(pub(crate) String, pub(crate) String);

impl SetLabel {
    /// Sets the label `name`. An empty `value` removes it.
    #[must_use]
    pub fn new(name: impl Into<String>, value: impl Into<String>) -> Self {
        Self(name.into(), value.into())
    }
}

/// Asks for the labels of all members; see [`Raft::watch_labels`](crate::Raft::watch_labels). Create it with `default`.
#[derive(Clone, Copy, Debug, Default, Message)]
#[rtype(result = "Receiver<ClusterLabels>")]
#[non_exhaustive]
pub struct WatchLabels;

pub(crate) fn set(labels: &mut Labels, name: String, value: String) {
    if value.is_empty() {
        labels.remove(&name);
    } else {
        labels.insert(name, value);
    }
}

/// Returns the size that counts towards the limit on labels. An advertised URL does not count, because setting it
/// cannot fail. The URL has a limit of its own.
pub(crate) fn size_bytes(labels: &Labels) -> u64 {
    labels
        .iter()
        .filter(|(name, value)| *name != URL || !is_valid_url(value))
        .map(|(name, value)| (name.len() + value.len()) as u64)
        .sum()
}

const MAX_URL_BYTES: usize = 300;

pub(crate) fn is_valid_url(url: &str) -> bool {
    (url.starts_with("http://") || url.starts_with("https://"))
        && url.len() <= MAX_URL_BYTES
        && url.bytes().all(|byte| byte.is_ascii_graphic())
}
