//! Virtual time and the event queue. Simultaneous events occur in the order in which they were scheduled.

use std::collections::BTreeMap;

use raft_core::{Envelope, InstallSnapshot};

use crate::machine::Machine;
use crate::violation::Check;
use crate::world::World;

/// A message in flight.
#[derive(Clone, Debug)]
pub(crate) struct Frame {
    pub(crate) envelope: Envelope,
    /// How often the sender had started when the message was sent. Like `receiver_start`, it detects a restart while
    /// the message is in flight.
    pub(crate) sender_start: u64,
    pub(crate) receiver_start: u64,
    /// How often the link had been reset when the message was sent.
    pub(crate) connection: u32,
    /// The sequence number of the message on its link.
    pub(crate) number: u64,
}

/// A scheduled event. A `start` field identifies the node's process, and the event is dropped if that process crashes.
pub(crate) enum SimEvent {
    /// A node's clock reaches tick number `clock`.
    Tick { node: usize, start: u64, clock: u64 },
    /// A message arrives.
    Arrive(Box<Frame>),
    /// A local operation of a node completes, for example a sync.
    Call {
        node: usize,
        start: u64,
        call: Box<dyn FnOnce(&mut World) -> Check>,
    },
    /// A snapshot transfer reaches its receiver, or fails.
    SnapshotArrives(Box<Transfer>),
    /// A received snapshot file becomes durable.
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
    /// A client starts its next operation, or its request times out.
    ClientTimer { client: usize, attempt: u64 },
    /// Random faults are injected. This happens once per tick of virtual time.
    InjectFaults,
}

/// A snapshot transfer in progress.
#[derive(Clone, Debug)]
pub(crate) struct Transfer {
    pub(crate) from: usize,
    pub(crate) from_start: u64,
    pub(crate) to: usize,
    pub(crate) to_start: u64,
    pub(crate) message: InstallSnapshot,
    pub(crate) machine: Machine,
}

impl SimEvent {
    /// Returns the node and the process (by its start count) whose crash cancels this event, if there is one.
    pub(crate) fn owning_process(&self) -> Option<(usize, u64)> {
        match self {
            Self::Tick { node, start, .. }
            | Self::Call { node, start, .. }
            | Self::Resume { node, start } => Some((*node, *start)),
            _ => None,
        }
    }

    /// Returns the node whose pause delays the event.
    pub(crate) fn node_to_wait_for(&self) -> Option<usize> {
        match self {
            Self::Tick { node, .. } | Self::Call { node, .. } | Self::Request { node, .. } => {
                Some(*node)
            }
            Self::Arrive(frame) => Some(frame.envelope.to.0 as usize - 1),
            Self::SnapshotStored(transfer) | Self::SnapshotArrives(transfer) => Some(transfer.to),
            Self::Resume { .. }
            | Self::Start { .. }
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
    pub(crate) fn at(&mut self, at: u64, what: SimEvent) {
        self.last_sequence += 1;
        self.events.insert((at, self.last_sequence), what);
    }

    pub(crate) fn next(&mut self) -> Option<(u64, SimEvent)> {
        self.events.pop_first().map(|((at, _), what)| (at, what))
    }
}
