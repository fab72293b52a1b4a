//! The actions that the model can choose, and how a counterexample prints them.

use std::fmt;

use raft_core::NodeId;

use crate::packet::Packet;

/// A transition of the model from one cluster state to the next.
#[derive(Clone, PartialEq, Eq)]
pub enum Action {
    /// A packet is delivered.
    Deliver(Packet),
    /// A packet is delivered, and a copy stays in the network.
    Duplicate(Packet),
    /// A snapshot transfer fails, and the sender is notified.
    LoseSnapshot(Packet),
    /// The node's oldest pending writes become durable. The second field is the number of writes.
    Sync(NodeId, usize),
    /// A node crashes and restarts. The second field is how many of its oldest pending writes survive.
    Crash(NodeId, usize),
    /// A node's election timer expires.
    Campaign(NodeId),
    /// A leader's heartbeat is due.
    Tick(NodeId),
    /// A command is proposed to a leader.
    Propose(NodeId),
    /// A node's oldest pending read of its own log completes.
    CompleteLogRead(NodeId),
    /// A node takes a snapshot of its applied state, which is durable at once.
    TakeSnapshot(NodeId),
    /// A leader receives a membership change request. The second field is the position of that change in
    /// `Scenario::membership_changes`.
    Change(NodeId, usize),
    /// The first node is asked to transfer its leadership to the second.
    Transfer(NodeId, NodeId),
    /// A client starts a linearizable read on a node.
    Read(NodeId),
}

impl fmt::Debug for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Deliver(packet) => write!(f, "deliver {packet:?}"),
            Self::Duplicate(packet) => write!(f, "deliver and keep a copy of {packet:?}"),
            Self::LoseSnapshot(packet) => write!(f, "lose {packet:?}"),
            Self::Sync(node, count) => write!(f, "node {node} makes {count} writes durable"),
            Self::Crash(node, 0) => write!(f, "node {node} crashes, and starts again"),
            Self::Crash(node, keep) => {
                write!(
                    f,
                    "node {node} crashes, finds {keep} unsynced writes, and starts again"
                )
            }
            Self::Campaign(node) => write!(f, "node {node} campaigns"),
            Self::Tick(node) => write!(f, "a heartbeat of node {node} is due"),
            Self::Propose(node) => write!(f, "a command is proposed to node {node}"),
            Self::CompleteLogRead(node) => write!(f, "node {node} reads its log"),
            Self::TakeSnapshot(node) => write!(f, "node {node} takes a snapshot"),
            Self::Change(node, which) => write!(f, "node {node} is asked for change {which}"),
            Self::Transfer(node, to) => {
                write!(f, "node {node} is asked to transfer leadership to {to}")
            }
            Self::Read(node) => write!(f, "node {node} is asked for a read"),
        }
    }
}
