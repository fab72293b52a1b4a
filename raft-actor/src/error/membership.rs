//! The error of requests about the members or the leadership.

use std::time::Duration;

use raft_core::NodeId;
use raft_core::membership::ChangeError;

use crate::NodeFailure;
use crate::config::check::format_ids;

/// Why a membership or leadership request failed. These requests are idempotent, so you can always retry them. The
/// only exception is [`TransferLeadership`](crate::members::TransferLeadership) without a target node, which can transfer the
/// leadership a second time. Some requests [may take effect](Self::may_take_effect) although they have failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum MembershipError {
    /// There is no member with this id.
    #[error("node {0} is not a member of the cluster")]
    NotAMember(NodeId),
    /// The node with this id was removed, and ids are never used again. The node can join as a new member, with an
    /// empty data folder.
    #[error("node {0} is no longer a member, and its id is never used again")]
    IdUsed(NodeId),
    /// After the change, the healthy voters would not be a majority, so the cluster could commit nothing. Repair or
    /// replace the unhealthy voters first, or force the change with
    /// [`ChangeMembership::forced`](crate::members::ChangeMembership::forced).
    #[error(
        "the change would leave no majority of healthy voters (voters: {}; healthy: {}): repair or replace the others first, \
         or force the change",
        format_nodes(.voters), format_nodes(.healthy)
    )]
    NoHealthyQuorum {
        /// The voters after the change.
        voters: Vec<NodeId>,
        /// The healthy nodes among `voters`.
        healthy: Vec<NodeId>,
    },
    /// The cluster would have no voter left. [Promote](crate::members::ChangeMembership::promote) another node first. To end a
    /// cluster, shut down its last node.
    #[error(
        "no voter would be left: promote another node first. To end the cluster, shut down its last node"
    )]
    LastVoter,
    /// No other voter is healthy, or the chosen node is not a voter.
    #[error(
        "cannot transfer the leadership: the chosen node is not a voter, or no other voter is healthy"
    )]
    NoCandidate,
    /// The chosen node did not take over the leadership within an election timeout, or is not
    /// [ready](crate::monitoring::Health::ready) because it is behind. The old leader continues. A node that has only paused may
    /// still take over when it resumes.
    #[error("node {to} did not take over the leadership in time, but may still do so")]
    NotTransferred {
        /// The node that was chosen to become the leader.
        to: NodeId,
    },
    /// No leader was found before the timeout. Nothing was changed.
    /// [`Health::missing_leader`](crate::monitoring::Health::missing_leader) says which voters are missing and what to do.
    #[error(
        "no leader was found within {} ms: a majority of the voters must run and reach each other, and the node's log \
         names those that are missing",
        waited.as_millis()
    )]
    NoLeader {
        /// How long the request waited.
        waited: Duration,
    },
    /// The cluster is new, and still waits for some of its nodes. Nothing was changed.
    #[error("the cluster has not formed yet: start all its listed nodes first")]
    NotFormed,
    /// The result was not known before the timeout. The change may still take effect. Usually, another change was in
    /// progress, a majority of the voters could not be reached, or an invited node has not answered.
    #[error("the outcome was not known within {} ms: the request may still take effect", waited.as_millis())]
    TimedOut {
        /// How long the request waited.
        waited: Duration,
    },
    /// No node is waiting to be added at this address. Nothing was changed. First start the new node with
    /// [`Config::join`](crate::Config::join) and no addresses.
    #[error("no node is waiting to be added at {address}: {why}")]
    Unreachable {
        /// The address that was tried.
        address: String,
        /// Why the address could not be used, for example the connection error.
        why: String,
    },
    /// Too many membership or leadership requests are waiting. Each node accepts 64 from its own callers, and the
    /// leader 64 in total. Try again later.
    #[error("too many requests are waiting for the leader: try again later")]
    Busy,
    /// The nodes run incompatible versions of this library. Upgrade all nodes before you change the members.
    #[error(
        "the nodes of the cluster run different versions of this library: upgrade them all before you change the membership"
    )]
    Malformed,
    /// This node is shutting down or has stopped. The change may still take effect.
    #[error("the node has ended")]
    NodeEnded,
    /// This node has failed. The change may still take effect.
    #[error("the node has failed: {0}")]
    Failed(NodeFailure),
    /// The requested membership is invalid, for example because it has more than 256 members.
    #[error("the change is not possible: {0}")]
    Change(ChangeError),
}

impl MembershipError {
    /// Returns whether the request may have had an effect, or may have one later.
    #[must_use]
    pub fn may_take_effect(&self) -> bool {
        matches!(
            self,
            Self::NotTransferred { .. }
                | Self::TimedOut { .. }
                // This error can also mean that the leader's answer was unreadable.
                | Self::Malformed
                | Self::NodeEnded
                | Self::Failed(_)
        )
    }
}

impl From<ChangeError> for MembershipError {
    fn from(error: ChangeError) -> Self {
        match error {
            ChangeError::NoVoters => Self::LastVoter,
            ChangeError::NotAMember(id) => Self::NotAMember(id),
            other => Self::Change(other),
        }
    }
}

fn format_nodes(nodes: &[NodeId]) -> String {
    if nodes.is_empty() {
        return "none".to_owned();
    }
    format!("nodes {}", format_ids(nodes))
}
