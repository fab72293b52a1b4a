//! The links between nodes. Each direction is independent.

use raft_core::NodeId;

use crate::sets::{MAX_IDS, NodeSet};

/// The state of one direction of a link.
#[derive(Clone, Copy, Default)]
pub(crate) struct Link {
    /// The number of resets so far. A message that was sent before the last reset is lost.
    pub(crate) connection: u32,
    pub(crate) sent: u64,
    /// The highest message number that has arrived.
    pub(crate) arrived: u64,
    /// On an ordered link, the next message arrives no earlier than this time.
    pub(crate) last_arrival: u64,
}

pub(crate) struct Network {
    links: Vec<Link>,
    /// For each sender, the nodes that it cannot reach.
    cuts: [NodeSet; MAX_IDS],
}

impl Network {
    pub(crate) fn new() -> Self {
        Self {
            links: vec![Link::default(); MAX_IDS * MAX_IDS],
            cuts: [NodeSet::default(); MAX_IDS],
        }
    }

    pub(crate) fn link(&mut self, from: NodeId, to: NodeId) -> &mut Link {
        &mut self.links[(from.0 as usize - 1) * MAX_IDS + to.0 as usize - 1]
    }

    pub(crate) fn is_cut(&self, from: NodeId, to: NodeId) -> bool {
        self.cuts[from.0 as usize - 1].contains(to)
    }

    pub(crate) fn cut(&mut self, from: NodeId, to: NodeId) {
        if from != to {
            self.cuts[from.0 as usize - 1].insert(to);
        }
    }

    pub(crate) fn cut_both(&mut self, one: NodeId, other: NodeId) {
        self.cut(one, other);
        self.cut(other, one);
    }

    pub(crate) fn heal(&mut self) {
        self.cuts = [NodeSet::default(); MAX_IDS];
    }
}
