//! The request to add a node that waits for an invitation.

use std::time::Duration;

use actix::Message;
use raft_core::NodeId;

use crate::MembershipError;

/// Adds a waiting node to the cluster. First call [`RaftActor::join`](crate::RaftActor::join) without addresses on the
/// new node, which then waits for up to [`Config::join_timeout`](crate::Config::join_timeout). Any member accepts this
/// message.
///
/// The response is the id of the new node, and comes when the new membership is committed. The node starts as a
/// learner, which receives the log. The leader promotes it to a voter as soon as this lets the cluster tolerate more
/// failures, unless it was added as a permanent [`learner`](Self::learner).
///
/// If the node does not answer at the address, is no longer waiting, or belongs to another cluster, the response is
/// [`MembershipError::Unreachable`]. If the leader refuses it, `join` returns the reason on the new node, and the
/// response to this message is [`MembershipError::TimedOut`]. You can repeat the request: if the node is already a
/// member, the response is its id.
///
/// ```
/// # use raft_actor::{Invite, NodeId};
/// let invite = Invite::new("10.0.0.4:7001").replacing(NodeId(2));
/// # let _ = invite;
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Message)]
#[rtype(result = "Result<NodeId, MembershipError>")]
pub struct Invite {
    pub(crate) address: String,
    pub(crate) learner: bool,
    pub(crate) replacing: Option<NodeId>,
    pub(crate) timeout: Duration,
}

impl Invite {
    /// Creates a request to add the node at `address` (`host:port`).
    #[must_use]
    pub fn new(address: impl Into<String>) -> Self {
        Self {
            address: address.into(),
            learner: false,
            replacing: None,
            timeout: Duration::from_secs(60),
        }
    }

    /// Sets whether the node remains a learner and is never promoted automatically. Off by default. This overrides the
    /// setting [`Config::learner`](crate::Config::learner) of the new node.
    #[must_use]
    pub fn learner(mut self, on: bool) -> Self {
        self.learner = on;
        self
    }

    /// Removes the member `node` in the same step in which the new node is added. If `node` is still running, the
    /// leader refuses this, and `join` returns [`Refusal::Alive`](crate::Refusal::Alive) on the new node.
    #[must_use]
    pub fn replacing(mut self, node: NodeId) -> Self {
        self.replacing = Some(node);
        self
    }

    /// Sets how long to wait until the node is a member. The default is 1 minute, the maximum 1 day. After this time,
    /// the response is [`MembershipError::TimedOut`], but the node may still join.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }
}
