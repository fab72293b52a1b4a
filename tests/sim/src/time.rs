//! Virtual time and the event queue. Simultaneous events occur in the order in which they were scheduled.

use std::collections::BTreeMap;

use raft_core::{Envelope, InstallSnapshot};

use crate::machine::Machine;
use crate::simulation::World;
use crate::violation::Check;

/// A message in flight.
#[derive(Clone, Debug)]
pub(crate) struct Frame {
    pub(crate) envelope: Envelope,
    /// The number of times the sender had been started when the message was sent. Like `receiver_start_count`, this
    /// number reveals a restart while the message is in flight.
    pub(crate) sender_start_count: u64,
    pub(crate) receiver_start_count: u64,
    /// How often the link had been reset when the message was sent.
    pub(crate) link_reset_count: u32,
    /// The sequence number of the message on its link.
    pub(crate) sequence: u64,
}

/// A scheduled event. A `start_count` field identifies the node's process, and the event is dropped if that process
/// crashes.
pub(crate) enum SimEvent {
    /// A node's clock reaches `tick_number`.
    Tick {
        node: usize,
        start_count: u64,
        tick_number: u64,
    },
    /// A message arrives.
    MessageArrives(Box<Frame>),
    /// A local operation of a node completes, for example a sync.
    Call {
        node: usize,
        start_count: u64,
        callback: Box<dyn FnOnce(&mut World) -> Check>,
    },
    /// A snapshot transfer reaches its receiver, or fails.
    SnapshotArrives(Box<SnapshotTransfer>),
    /// A received snapshot file becomes durable.
    SnapshotStored(Box<SnapshotTransfer>),
    /// A paused process resumes.
    Resume { node: usize, start_count: u64 },
    /// A node is started.
    StartNode { node: usize },
    /// A client's request arrives at a node.
    Request {
        node: usize,
        client_index: usize,
        attempt_id: u64,
    },
    /// A client starts its next operation, or its request times out.
    ClientTimer {
        client_index: usize,
        attempt_id: u64,
    },
    /// Random faults are injected. This happens once per tick of virtual time.
    InjectFaults,
}

/// A snapshot transfer in progress.
#[derive(Clone, Debug)]
pub(crate) struct SnapshotTransfer {
    pub(crate) sender_index: usize,
    pub(crate) sender_start_count: u64,
    pub(crate) to: usize,
    pub(crate) receiver_start_count: u64,
    pub(crate) message: InstallSnapshot,
    pub(crate) snapshot_state: Machine,
}

impl SimEvent {
    /// Returns the process whose crash cancels this event, if there is one, as the index and the start count of its
    /// node.
    pub(crate) fn owning_process(&self) -> Option<(usize, u64)> {
        match self {
            Self::Tick {
                node, start_count, ..
            }
            | Self::Call {
                node, start_count, ..
            }
            | Self::Resume { node, start_count } => Some((*node, *start_count)),
            _ => None,
        }
    }

    /// Returns the index of the node whose pause delays this event, or `None` if pauses do not affect the event.
    pub(crate) fn node_to_wait_for(&self) -> Option<usize> {
        match self {
            Self::Tick { node, .. } | Self::Call { node, .. } | Self::Request { node, .. } => {
                Some(*node)
            }
            Self::MessageArrives(frame) => Some(frame.envelope.to.0 as usize - 1),
            Self::SnapshotStored(transfer) | Self::SnapshotArrives(transfer) => Some(transfer.to),
            Self::Resume { .. }
            | Self::StartNode { .. }
            | Self::ClientTimer { .. }
            | Self::InjectFaults => None,
        }
    }
}

/// The scheduled events, ordered by their time and then by when they were scheduled.
#[derive(Default)]
pub(crate) struct EventQueue {
    events: BTreeMap<(u64, u64), SimEvent>,
    last_sequence: u64,
}

impl EventQueue {
    pub(crate) fn push(&mut self, at: u64, what: SimEvent) {
        self.last_sequence += 1;
        self.events.insert((at, self.last_sequence), what);
    }

    pub(crate) fn pop_next(&mut self) -> Option<(u64, SimEvent)> {
        self.events.pop_first().map(|((at, _), what)| (at, what))
    }
}
