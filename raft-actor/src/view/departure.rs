//! How a node detects that the process of a peer has ended, and not only the connection.
//!
//! When a process ends, its host closes its connections, and refuses new ones. When a link breaks, neither event. So
//! three signs are necessary: the peer's host closed our connection, it then refused a dial, and the connection that
//! the peer had opened was read to its end. The last one matters because messages of the old leader may still wait in
//! this node's sockets. If they were handled afterwards, the leader would seem to be alive.
//!
//! Invariants: the process of a peer is found to have ended at most once for each connection to it. No other event of a
//! connection shows that the process has ended.

/// What is known about the end of a peer's process. See the [module](self).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Departure {
    /// The peer's host has closed our connection, and the peer has not answered since.
    reset: bool,
    /// After that, its host has refused a dial.
    refused: bool,
    /// The connection that the peer has opened still exists.
    has_inbound_connection: bool,
}

impl Departure {
    /// The peer has answered a dial, even if it has refused this node.
    pub(crate) fn connected(&mut self) {
        (self.reset, self.refused) = (false, false);
    }

    /// Our connection is lost. `reset` says whether the other side closed it.
    pub(crate) fn lost(&mut self, reset: bool) {
        (self.reset, self.refused) = (reset, false);
    }

    /// A dial has failed. `refused` says whether the peer's host refused it.
    pub(crate) fn unreachable(&mut self, refused: bool) {
        // Another address of the peer does not change this.
        self.refused |= self.reset && refused;
    }

    /// The peer's dial was accepted.
    pub(crate) fn accepted(&mut self) {
        self.has_inbound_connection = true;
    }

    /// Everything that the peer has sent on its connection has been handled.
    pub(crate) fn closed(&mut self) {
        self.has_inbound_connection = false;
    }

    /// Whether the process has ended. After `true`, another connection must have existed before it is `true` again.
    pub(crate) fn is_complete(&mut self) -> bool {
        let gone = self.reset && self.refused && !self.has_inbound_connection;
        if gone {
            self.connected();
        }
        gone
    }
}

#[cfg(test)]
mod tests {
    use super::Departure;

    type ConnectionEvent = fn(&mut Departure);

    const RESET: ConnectionEvent = |d| d.lost(true);
    const BROKEN: ConnectionEvent = |d| d.lost(false);
    const REFUSED: ConnectionEvent = |d| d.unreachable(true);
    const NO_ANSWER: ConnectionEvent = |d| d.unreachable(false);
    const CONNECTED: ConnectionEvent = Departure::connected;
    const ACCEPTED: ConnectionEvent = Departure::accepted;
    const CLOSED: ConnectionEvent = Departure::closed;

    /// How often the process was found to be gone.
    fn count_detections(events: &[ConnectionEvent]) -> usize {
        let mut departure = Departure::default();
        let seen = events.iter().filter(|event| {
            event(&mut departure);
            departure.is_complete()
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
        // Its connection is read to the end only after another address was dialled.
        assert_eq!(
            count_detections(&[ACCEPTED, RESET, REFUSED, NO_ANSWER, CLOSED]),
            1
        );
        // The first dial gets no answer, because the host is still closing its sockets.
        assert_eq!(count_detections(&[RESET, NO_ANSWER, REFUSED]), 1);
    }

    #[test]
    fn fewer_signs_show_nothing() {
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
