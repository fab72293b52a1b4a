//! Distinguishes a peer that has restarted from a copy of its data folder that runs next to the original.
//!
//! A restarted peer and a copy send the same handshake, but after a restart the previous process is gone. So the
//! handshake of a new process waits while another process of the same node is connected, and is refused if the other
//! process still answers.
//!
//! Invariants:
//! - A restart is never taken for a copy. Each ping is sent only after the previous pong has arrived, so the second
//!   ping or pong on a connection proves that the peer was running after the first one. A single ping or pong proves
//!   nothing, because it may have been delayed.
//! - A refused copy changes nothing that this node knows about the original.
//! - A restart at a known address is not delayed if the previous connections are closed.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{LocalNode, Purpose, Registration, Side};
use crate::handshake::HandshakeInfo;
use crate::{Limits, Refusal};

/// How often a waiting handshake checks the connections of the other process.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How many checks in a row must find no sign of the other process. The limit counts checks instead of time, so that a
/// node that was paused reads its sockets before it decides.
const SILENT_POLLS: u32 = 20;

/// When pings or pongs have arrived on a connection.
#[derive(Debug, Default)]
pub(super) struct PingTimes {
    last: Option<Instant>,
    previous: Option<Instant>,
}

/// What is known about another process of the node that has sent a handshake. The variants go from the weakest to the
/// strongest evidence that the other process is running.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum OtherProcess {
    /// The other process is connected, but has missed two pings. Its host may have died.
    Silent,
    /// The other process was running shortly before the handshake.
    RecentlyHeard,
    /// The other process was running at the same time as the new process.
    Running,
}

impl LocalNode {
    /// Refuses a new process of a peer if another process with the same data folder still answers. Takes up to three
    /// times [`Limits::ping_interval`]. Call this before the handshake is validated.
    pub(crate) async fn refuse_copy(
        &self,
        side: Side,
        theirs: &HandshakeInfo,
        limits: &Limits,
    ) -> Result<(), Refusal> {
        let node = theirs.from;
        // This node may have just started, and still be connecting to the original at a known address.
        let known = self.addresses(node);
        let address = &theirs.address.0;
        let has_moved = !known.is_empty() && !address.is_empty() && !known.contains(address);

        let since = Instant::now();
        let mut silent_polls = 0;
        while silent_polls < SILENT_POLLS && self.is_new_process(side, theirs) {
            match self.other_process(theirs, since, 2 * limits.ping_interval) {
                Some(OtherProcess::Running) => return Err(Refusal::CopyOfRunningNode { node }),
                Some(OtherProcess::RecentlyHeard) => silent_polls = 0,
                None if !has_moved => break,
                Some(OtherProcess::Silent) | None => silent_polls += 1,
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Whether the handshake comes from a node of this cluster, and from a process that was not accepted yet.
    fn is_new_process(&self, side: Side, theirs: &HandshakeInfo) -> bool {
        let state = self.state();
        let is_new = state
            .peers
            .get(&theirs.from)
            .is_none_or(|peer| peer.process_nonce != theirs.process_nonce);
        is_new && self.check_ids(&state, side, theirs).is_ok()
    }

    /// Returns what is known about another process with the same data folder, or `None` if no such process is
    /// connected. `since` is when the handshake arrived. If the new process is a copy, this node remembers it.
    fn other_process(
        &self,
        theirs: &HandshakeInfo,
        since: Instant,
        max_silence: Duration,
    ) -> Option<OtherProcess> {
        let mut state = self.state();
        let nonce = Some(theirs.process_nonce);
        if state.peers.get(&theirs.from)?.copy_nonce == nonce {
            return Some(OtherProcess::Running);
        }

        let sign = state
            .connections
            .values()
            .filter(|connection| {
                connection.peer == theirs.from
                    && connection.hello.incarnation == theirs.incarnation
                    && connection.purpose != Purpose::Snapshot
            })
            .map(|connection| {
                let PingTimes { last, previous } = connection.pings;
                if previous.is_some_and(|at| at > since) {
                    OtherProcess::Running
                } else if last.is_some_and(|at| at.elapsed() < max_silence) {
                    OtherProcess::RecentlyHeard
                } else {
                    OtherProcess::Silent
                }
            })
            .max();

        if sign == Some(OtherProcess::Running) {
            state.peers.get_mut(&theirs.from)?.copy_nonce = nonce;
        }
        sign
    }
}

impl Registration {
    /// Records that a ping or a pong has arrived. Call this before a ping is answered.
    pub(crate) fn record_ping(&self) {
        if let Some(connection) = self.local.state().connections.get_mut(&self.id) {
            connection.pings.previous = connection.pings.last;
            connection.pings.last = Some(Instant::now());
        }
    }
}
