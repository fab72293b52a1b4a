//! The connections between the nodes, one for each direction.
//!
//! As on a real connection, frames of the same priority arrive in order, and urgent frames may overtake the others.
//! When a connection breaks, the frames in flight are lost.

use std::time::Duration;

use processes::Random;
use raft_core::{Message, NodeId, OpenMessage};
use raft_net::Frame;
use raft_net::simulation::End;

/// Identifies a link by the index of the connecting host and the id of the peer that the host connects to.
pub(crate) type LinkId = (usize, NodeId);

/// The state of one process's connection to a peer, including its attempts to reconnect.
#[derive(Default)]
pub(crate) struct Link {
    /// Identifies the current series of dial attempts, or is 0 if the process no longer wants a connection.
    pub(crate) dial_id: u64,
    pub(crate) dial_attempt_count: usize,
    pub(crate) connection: Option<Connection>,
}

/// A connection after its handshake.
pub(crate) struct Connection {
    /// Distinguishes this connection from earlier ones on the same link.
    pub(crate) id: u64,
    pub(crate) from: NodeId,
    /// The host that accepted the connection.
    pub(crate) accepting_host: usize,
    /// The process ids (`Host::process_id`) on the dialling host and on the accepting host.
    pub(crate) process_ids: (u64, u64),
    pub(crate) dialling_end: End,
    pub(crate) accepting_end: End,
    /// The connection is broken, but the nodes have not noticed yet.
    pub(crate) is_broken: bool,
    /// The arrival time of the last frame that was sent, for ordinary and for urgent frames.
    pub(crate) last_arrival_times: [Duration; 2],
}

/// Whether the frame may overtake other frames, which is true of all Raft messages except AppendEntries.
fn is_urgent(frame: &Frame) -> bool {
    matches!(frame, Frame::Raft(message) if !matches!(message, Message::Open(OpenMessage::AppendEntries(_))))
}

impl Connection {
    /// Returns the arrival time of a frame that is sent now.
    pub(crate) fn arrival_time(
        &mut self,
        frame: &Frame,
        now: Duration,
        random: &mut Random,
    ) -> Duration {
        let micros = if random.permille(20) {
            random.between(1_000, 30_000)
        } else {
            random.between(30, 400)
        };
        let last_arrival = &mut self.last_arrival_times[usize::from(is_urgent(frame))];
        *last_arrival = (now + Duration::from_micros(micros)).max(*last_arrival);
        *last_arrival
    }

    /// Whether one of the nodes has closed the connection because it no longer accepts the other.
    pub(crate) fn is_closed(&self) -> bool {
        self.dialling_end.is_closed() || self.accepting_end.is_closed()
    }
}
