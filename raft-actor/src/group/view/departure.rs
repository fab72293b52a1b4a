//! How a node detects that a peer's process has ended, as opposed to only losing the connection.
//!
//! When a process ends, its host closes its connections and refuses new ones. When a network link breaks, neither
//! happens. So three conditions must hold: the peer's host closed our connection, it then refused a dial, and the
//! connection that the peer had opened was read to its end. The last condition matters because messages from the old
//! leader may still be in this node's sockets. If they were handled afterwards, the leader would seem to be alive.
//!
//! Invariants: the end of a peer's process is reported at most once per connection to that peer. No other connection
//! event counts as evidence that the process has ended.

/// The evidence that a peer's process has ended. See the [module documentation](self).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PeerExitDetector {
    /// The peer's host has closed our connection, and the peer has not answered since.
    was_reset: bool,
    /// The peer's host has refused a dial since it closed our connection.
    was_dial_refused: bool,
    /// The connection that the peer has opened still exists.
    has_inbound_connection: bool,
}

impl PeerExitDetector {
    /// Records that the peer has answered a dial, even if it then refused this node.
    pub(crate) fn on_connected(&mut self) {
        self.was_reset = false;
        self.was_dial_refused = false;
    }

    /// Records that our connection to the peer was lost. `reset` says whether the other side closed it.
    pub(crate) fn on_connection_lost(&mut self, reset: bool) {
        self.was_reset = reset;
        self.was_dial_refused = false;
    }

    /// Records a failed dial. `refused` says whether the peer's host refused it.
    pub(crate) fn on_dial_failed(&mut self, refused: bool) {
        // A refused dial still counts as evidence if a later dial to another of the peer's addresses fails for a
        // different reason.
        if self.was_reset && refused {
            self.was_dial_refused = true;
        }
    }

    /// Records that this node has accepted a connection from the peer.
    pub(crate) fn on_inbound_accepted(&mut self) {
        self.has_inbound_connection = true;
    }

    /// Records that the peer's connection to this node has closed, and that all of its messages have been handled.
    pub(crate) fn on_inbound_closed(&mut self) {
        self.has_inbound_connection = false;
    }

    /// Whether the peer's process has ended. Returns `true` only once, until a new connection has been opened and lost.
    pub(crate) fn has_process_ended(&mut self) -> bool {
        let gone = self.was_reset && self.was_dial_refused && !self.has_inbound_connection;
        if gone {
            self.on_connected();
        }
        gone
    }
}

#[cfg(test)]
mod tests {
    use super::PeerExitDetector;

    type ConnectionEvent = fn(&mut PeerExitDetector);

    const CONNECTION_RESET: ConnectionEvent = |d| d.on_connection_lost(true);
    const CONNECTION_LOST: ConnectionEvent = |d| d.on_connection_lost(false);
    const DIAL_REFUSED: ConnectionEvent = |d| d.on_dial_failed(true);
    const DIAL_UNANSWERED: ConnectionEvent = |d| d.on_dial_failed(false);
    const CONNECTED: ConnectionEvent = PeerExitDetector::on_connected;
    const INBOUND_ACCEPTED: ConnectionEvent = PeerExitDetector::on_inbound_accepted;
    const INBOUND_CLOSED: ConnectionEvent = PeerExitDetector::on_inbound_closed;

    /// Counts how often these events lead to the conclusion that the peer's process has ended.
    fn count_detections(events: &[ConnectionEvent]) -> usize {
        let mut departure = PeerExitDetector::default();
        let mut count = 0;
        for event in events {
            event(&mut departure);
            if departure.has_process_ended() {
                count += 1;
            }
        }
        count
    }

    #[test]
    fn a_reset_a_refused_dial_and_a_closed_inbound_prove_a_peer_exit() {
        assert_eq!(count_detections(&[CONNECTION_RESET, DIAL_REFUSED]), 1);
        assert_eq!(
            count_detections(&[
                INBOUND_ACCEPTED,
                CONNECTION_RESET,
                INBOUND_CLOSED,
                DIAL_REFUSED
            ]),
            1
        );
        assert_eq!(
            count_detections(&[
                INBOUND_ACCEPTED,
                INBOUND_CLOSED,
                CONNECTION_RESET,
                DIAL_REFUSED
            ]),
            1
        );

        // The exit is reported only after the peer's last messages have been handled.
        assert_eq!(
            count_detections(&[INBOUND_ACCEPTED, CONNECTION_RESET, DIAL_REFUSED]),
            0
        );
        assert_eq!(
            count_detections(&[
                INBOUND_ACCEPTED,
                CONNECTION_RESET,
                DIAL_REFUSED,
                INBOUND_CLOSED
            ]),
            1
        );

        // The peer's connection is read to the end only after another address has been dialled.
        assert_eq!(
            count_detections(&[
                INBOUND_ACCEPTED,
                CONNECTION_RESET,
                DIAL_REFUSED,
                DIAL_UNANSWERED,
                INBOUND_CLOSED
            ]),
            1
        );

        // The first dial gets no answer, because the host is still closing its sockets.
        assert_eq!(
            count_detections(&[CONNECTION_RESET, DIAL_UNANSWERED, DIAL_REFUSED]),
            1
        );
    }

    #[test]
    fn partial_evidence_does_not_prove_a_peer_exit() {
        let all: [&[ConnectionEvent]; 7] = [
            &[CONNECTION_RESET],
            &[DIAL_REFUSED],
            &[CONNECTION_LOST, DIAL_REFUSED],
            &[CONNECTION_RESET, DIAL_UNANSWERED],
            &[CONNECTION_RESET, CONNECTED, DIAL_REFUSED],
            &[DIAL_REFUSED, CONNECTION_RESET],
            &[CONNECTION_RESET, CONNECTION_LOST, DIAL_REFUSED],
        ];
        for (number, events) in all.iter().enumerate() {
            assert_eq!(count_detections(events), 0, "{number}");
        }
    }

    #[test]
    fn a_peer_exit_is_reported_once_per_connection() {
        assert_eq!(
            count_detections(&[CONNECTION_RESET, DIAL_REFUSED, DIAL_REFUSED, DIAL_REFUSED]),
            1
        );
        assert_eq!(
            count_detections(&[
                CONNECTION_RESET,
                DIAL_REFUSED,
                CONNECTED,
                CONNECTION_RESET,
                DIAL_REFUSED
            ]),
            2
        );
    }
}
