//! The request to compare the replicas, and its result.

use std::collections::BTreeMap;

use raft_core::{LogIndex, NodeId};

use crate::comparison::PartHash;

/// Compares the replicas now; see [`Raft::compare`](crate::Raft::compare). Create it with `default`.
#[derive(Clone, Copy, Debug, Default, actix::Message)]
#[rtype(result = "Result<Comparison, CompareError>")]
#[non_exhaustive]
pub struct Compare {
    pub(crate) trusted: Option<NodeId>,
}

impl Compare {
    /// Also makes all members that differ from `node` rebuild their states; see [`Raft::trust`](crate::Raft::trust).
    #[must_use]
    pub fn trusting(node: NodeId) -> Self {
        Self {
            trusted: Some(node),
        }
    }
}

/// Why the replicas were not compared.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CompareError {
    /// The node is a plain log.
    #[error("this node has no state machine, so there is nothing to compare")]
    NoStateMachine,
    /// No comparison began within the [timeout](crate::Config::propose_timeout).
    #[error("no comparison has begun: there is no leader that can serve. Check `raftctl status`")]
    NoLeader,
    /// The node that was to be trusted is not a running voter, or was not compared. The text is the reason.
    #[error("cannot trust node {0}, because {1}")]
    CannotTrust(NodeId, String),
    /// 64 callers already wait for a comparison.
    #[error("too many callers wait for a comparison: try again later")]
    Busy,
    /// The node was shut down, or has failed.
    #[error("the node has ended")]
    NodeEnded,
}

/// The result of comparing the replicas at one log entry; see [`Raft::compare`](crate::Raft::compare).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Comparison {
    /// The index of the entry after which the states were compared.
    pub index: LogIndex,
    /// Whether the replicas differ, and whether a majority agrees.
    pub verdict: Verdict,
    /// `false` if the state machine has no [fingerprint](crate::StateMachine::fingerprint), so that its state was not
    /// compared.
    pub covers_state: bool,
    /// `false` if a member has turned [`compare_responses`](crate::Config::compare_responses) off, so that the verdict
    /// ignores the responses of all members. If `covers_state` is `false` too, nothing was compared.
    pub covers_responses: bool,
    /// All members, in the order of their ids.
    pub members: Vec<ComparedMember>,
}

/// What a [`Comparison`] has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    /// All voters were compared, and no member differs.
    Equal,
    /// No difference was found, but not all voters were compared.
    Incomplete,
    /// A majority of the voters agrees, and other members differ from it. Those members stop serving. The majority can be
    /// wrong, so they keep their states until you [trust](crate::Raft::trust) a node.
    MinorityDiffers,
    /// The replicas differ, and no majority agrees. All nodes keep serving until you [trust](crate::Raft::trust) one.
    Tie,
}

/// One member in a [`Comparison`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ComparedMember {
    /// The id of the member.
    pub id: NodeId,
    /// Why the member was not compared, or `None` if it was.
    pub missing: Option<String>,
    /// Whether the member's state came from another node's snapshot, or from a log that its program could not fully read,
    /// and no comparison has confirmed it since. Such a member does not count towards the majority of a comparison.
    pub is_copy: bool,
    /// Whether the member's state differs from the state of a majority of the voters.
    pub is_in_minority: bool,
    /// The member's hash of each part of the state in which any members differ. The part `(responses)` covers all
    /// responses so far.
    pub parts: BTreeMap<String, PartHash>,
    /// `false` if the member has turned [`compare_responses`](crate::Config::compare_responses) off.
    pub compares_responses: bool,
    /// The hash of the member's responses so far, if the comparison does not [cover](Comparison::covers_responses) them.
    /// The responses can be compared again when all members have the same hash.
    pub ignored_responses: Option<PartHash>,
}
