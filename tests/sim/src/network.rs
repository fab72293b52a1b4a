//! The links between nodes. Each direction is independent.

use raft_core::NodeId;

use crate::sets::{MAX_NODE_IDS, NodeSet};

/// The state of one direction of a link.
#[derive(Clone, Copy, Default)]
pub(crate) struct Link {
    /// The number of resets so far. A message that was sent before the last reset is lost.
    pub(crate) reset_count: u32,
    pub(crate) sent_count: u64,
    /// The highest sequence number of any message that has arrived on this link.
    pub(crate) highest_arrived_sequence: u64,
    /// If the link preserves the order of messages, the next message arrives no earlier than this time.
    pub(crate) last_arrival_time: u64,
}

pub(crate) struct Network {
    links: Vec<Link>,
    /// For each sender, the nodes that it cannot reach.
    unreachable_peers: [NodeSet; MAX_NODE_IDS],
}

impl Network {
    pub(crate) fn new() -> Self {
        Self {
            links: vec![Link::default(); MAX_NODE_IDS * MAX_NODE_IDS],
            unreachable_peers: [NodeSet::default(); MAX_NODE_IDS],
        }
    }

    pub(crate) fn link(&mut self, from: NodeId, to: NodeId) -> &mut Link {
        &mut self.links[(from.0 as usize - 1) * MAX_NODE_IDS + to.0 as usize - 1]
    }

    pub(crate) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.unreachable_peers[from.0 as usize - 1].contains(to)
    }

    pub(crate) fn cut_link(&mut self, from: NodeId, to: NodeId) {
        if from != to {
            self.unreachable_peers[from.0 as usize - 1].insert(to);
        }
    }

    pub(crate) fn cut_both_directions(&mut self, one: NodeId, other: NodeId) {
        self.cut_link(one, other);
        self.cut_link(other, one);
    }

    pub(crate) fn restore_all_links(&mut self) {
        self.unreachable_peers = [NodeSet::default(); MAX_NODE_IDS];
    }
}
