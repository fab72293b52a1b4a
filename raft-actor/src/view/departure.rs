//! How a node detects that a peer's process has ended, as opposed to only losing the connection.
//!
//! When a process ends, its host closes its connections and refuses new ones. When a network link breaks, neither
//! happens. So three signs are required: the peer's host closed our connection, it then refused a dial, and the
//! connection that the peer had opened was read to its end. The last sign matters because messages from the old leader
//! may still be in this node's sockets. If they were handled afterwards, the leader would seem to be alive.
//!
//! Invariants: the end of a peer's process is reported at most once per connection to that peer. No other connection
//! event counts as evidence that the process has ended.

/// The evidence that a peer's process has ended. See the [module documentation](self).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Departure {
    /// The peer's host has closed our connection, and the peer has not answered since.
    reset: bool,
    /// The peer's host has refused a dial since it closed our connection.
    refused: bool,
    /// The connection that the peer has opened still exists.
    has_inbound_connection: bool,
}

impl Departure {
    /// Records that the peer has answered a dial, even if it then refused this node.
    pub(crate) fn on_connected(&mut self) {
        (self.reset, self.refused) = (false, false);
    }

    /// Records that our connection to the peer was lost. `reset` says whether the other side closed it.
    pub(crate) fn on_connection_lost(&mut self, reset: bool) {
        (self.reset, self.refused) = (reset, false);
    }

    /// Records a failed dial. `refused` says whether the peer's host refused it.
    pub(crate) fn on_dial_failed(&mut self, refused: bool) {
        // A refusal still counts if a later dial to another of the peer's addresses fails differently.
        self.refused |= self.reset && refused;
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
        let gone = self.reset && self.refused && !self.has_inbound_connection;
        if gone {
            self.on_connected();
        }
        gone
    }
}

#[cfg(test)]
mod tests {
    use super::Departure;

    type ConnectionEvent = fn(&mut Departure);

    const RESET: ConnectionEvent = |d| d.on_connection_lost(true);
    const BROKEN: ConnectionEvent = |d| d.on_connection_lost(false);
    const REFUSED: ConnectionEvent = |d| d.on_dial_failed(true);
    const NO_ANSWER: ConnectionEvent = |d| d.on_dial_failed(false);
    const CONNECTED: ConnectionEvent = Departure::on_connected;
    const ACCEPTED: ConnectionEvent = Departure::on_inbound_accepted;
    const CLOSED: ConnectionEvent = Departure::on_inbound_closed;

    /// Counts how often these events lead to the conclusion that the peer's process has ended.
    fn count_detections(events: &[ConnectionEvent]) -> usize {
        let mut departure = Departure::default();
        let seen = events.iter().filter(|event| {
            event(&mut departure);
            departure.has_process_ended()
        });
        seen.count()
    }

    #[test]
    fn three_signs_show_that_a_process_has_ended() {
        assert_eq!(count_detections(&[RESET, REFUSED]), 1);
        assert_eq!(count_detections(&[ACCEPTED, RESET, CLOSED, REFUSED]), 1);
        assert_eq!(count_detections(&[ACCEPTED, CLOSED, RESET, REFUSED]), 1);
        // The last messages of the peer must be handled first.
        assert_eq!(count_detections(&[ACCEPTED, RESET, REFUSED]), 0);
        assert_eq!(count_detections(&[ACCEPTED, RESET, REFUSED, CLOSED]), 1);
        // The peer's connection is read to the end only after another address has been dialled.
        assert_eq!(
            count_detections(&[ACCEPTED, RESET, REFUSED, NO_ANSWER, CLOSED]),
            1
        );
        // The first dial gets no answer, because the host is still closing its sockets.
        assert_eq!(count_detections(&[RESET, NO_ANSWER, REFUSED]), 1);
    }

    #[test]
    fn fewer_signs_do_not_show_that_a_process_has_ended() {
        let all: [&[ConnectionEvent]; 7] = [
            &[RESET],
            &[REFUSED],
            &[BROKEN, REFUSED],
            &[RESET, NO_ANSWER],
            &[RESET, CONNECTED, REFUSED],
            &[REFUSED, RESET],
            &[RESET, BROKEN, REFUSED],
        ];
        for (number, events) in all.iter().enumerate() {
            assert_eq!(count_detections(events), 0, "{number}");
        }
    }

    #[test]
    fn the_end_is_reported_once_until_the_process_is_back() {
        assert_eq!(count_detections(&[RESET, REFUSED, REFUSED, REFUSED]), 1);
        assert_eq!(
            count_detections(&[RESET, REFUSED, CONNECTED, RESET, REFUSED]),
            2
        );
    }
}
