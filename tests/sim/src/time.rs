//! Virtual time and the event queue. Simultaneous events occur in the order in which they were scheduled.

use std::collections::BTreeMap;

use raft_core::{Envelope, InstallSnapshot};

use crate::broken::Check;
use crate::machine::Machine;
use crate::world::World;

/// A message on its way.
#[derive(Clone, Debug)]
pub(crate) struct Frame {
    pub(crate) envelope: Envelope,
    /// Which run of the sender sent it, and which one of the receiver it was for.
    pub(crate) sender_start: u64,
    pub(crate) receiver_start: u64,
    /// How often the link was reset before it was sent.
    pub(crate) connection: u32,
    /// Grows with each message of its link.
    pub(crate) number: u64,
}

/// Something that is going to happen. What is bound to a run of a node comes to nothing if that has ended.
pub(crate) enum Happening {
    /// A node's clock reads `clock`.
    Tick { node: usize, start: u64, clock: u64 },
    /// A message arrives.
    Arrive(Box<Frame>),
    /// A local operation of a node completes, for example a sync.
    Call {
        node: usize,
        start: u64,
        call: Box<dyn FnOnce(&mut World) -> Check>,
    },
    /// A snapshot's file is through the network, or not.
    SnapshotArrives(Box<Transfer>),
    /// It is durable at the receiver.
    SnapshotStored(Box<Transfer>),
    /// A pause ends.
    Resume { node: usize, start: u64 },
    /// A node is started.
    Start { node: usize },
    /// A client's request arrives at a node.
    Request {
        node: usize,
        client: usize,
        attempt: u64,
    },
    /// A client begins something, or loses its patience.
    ClientWakes { client: usize, attempt: u64 },
    /// Fate strikes, once in each tick of the right time.
    Strike,
}

/// A snapshot on its way.
#[derive(Clone, Debug)]
pub(crate) struct Transfer {
    pub(crate) from: usize,
    pub(crate) from_start: u64,
    pub(crate) to: usize,
    pub(crate) to_start: u64,
    pub(crate) message: InstallSnapshot,
    pub(crate) machine: Machine,
}

impl Happening {
    /// The run of a node that it is bound to.
    pub(crate) fn bound_to(&self) -> Option<(usize, u64)> {
        match self {
            Self::Tick { node, start, .. }
            | Self::Call { node, start, .. }
            | Self::Resume { node, start } => Some((*node, *start)),
            _ => None,
        }
    }

    /// The node whose process is needed, which may be paused.
    pub(crate) fn process(&self) -> Option<usize> {
        match self {
            Self::Tick { node, .. } | Self::Call { node, .. } | Self::Request { node, .. } => {
                Some(*node)
            }
            Self::Arrive(frame) => Some(frame.envelope.to.0 as usize - 1),
            Self::SnapshotStored(transfer) | Self::SnapshotArrives(transfer) => Some(transfer.to),
            Self::Resume { .. } | Self::Start { .. } | Self::ClientWakes { .. } | Self::Strike => {
                None
            }
        }
    }
}

/// What is going to happen.
#[derive(Default)]
pub(crate) struct Plan {
    events: BTreeMap<(u64, u64), Happening>,
    planned: u64,
}

impl Plan {
    pub(crate) fn at(&mut self, at: u64, what: Happening) {
        self.planned += 1;
        self.events.insert((at, self.planned), what);
    }

    pub(crate) fn next(&mut self) -> Option<(u64, Happening)> {
        self.events.pop_first().map(|((at, _), what)| (at, what))
    }
}
