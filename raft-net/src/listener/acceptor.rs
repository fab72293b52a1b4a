//! The state that all incoming peer connections share: the recipients of their frames, the statistics and the log
//! limiters.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Instant;

use actix::Recipient;
use futures_util::FutureExt;
use raft_core::NodeId;

use super::accept::{ConnectionHandler, refuse_at_once};
use super::connection::Connection;
use super::limiter::ConnectionPermit;
use crate::inquiry::InquiryDispatcher;
use crate::local::Purpose;
use crate::log_limit::{LogRateLimiter, RepeatFilter};
use crate::snapshot::IncomingTransfers;
use crate::transport::close::CloseHandle;
use crate::transport::stream::Stream;
use crate::util::lock;
use crate::{
    DisconnectReason, Inbound, Limits, ListenerStats, LocalNode, PeerEvent, Recipients, Refusal,
    SnapshotReceiver,
};

/// The state that all connections from peers share.
#[derive(Debug)]
pub(crate) struct Acceptor {
    pub(crate) local: LocalNode,
    pub(crate) limits: Limits,
    pub(crate) events: Recipient<PeerEvent>,
    pub(super) frame_recipient: Recipient<Inbound>,
    pub(super) inquiries: InquiryDispatcher,
    pub(crate) incoming_transfers: Arc<IncomingTransfers>,
    stats: Mutex<ListenerStats>,
    /// One log limiter per refusal reason, so that many refusals for one reason do not hide other reasons.
    refusal_log: Mutex<BTreeMap<u8, (LogRateLimiter, RepeatFilter)>>,
    /// One log limiter per peer, because a peer may reconnect repeatedly.
    peer_log_limiters: Mutex<BTreeMap<NodeId, LogRateLimiter>>,
}

impl Acceptor {
    pub(crate) fn new(
        local: LocalNode,
        limits: Limits,
        recipients: Recipients,
        receiver: Arc<dyn SnapshotReceiver>,
    ) -> Self {
        let incoming_transfers = IncomingTransfers::new(receiver, recipients.arrived, &limits);
        Self {
            local,
            limits,
            events: recipients.events,
            frame_recipient: recipients.inbound,
            inquiries: InquiryDispatcher::to_node(recipients.visits),
            incoming_transfers: Arc::new(incoming_transfers),
            stats: Mutex::default(),
            refusal_log: Mutex::default(),
            peer_log_limiters: Mutex::default(),
        }
    }

    /// Returns `None` if a log line about the connections of `peer` must be suppressed. Otherwise, returns how many
    /// were suppressed before it.
    pub(super) fn allow_log(&self, peer: NodeId) -> Option<u64> {
        let mut limiters = lock(&self.peer_log_limiters);
        if !limiters.contains_key(&peer) {
            limiters.retain(|peer, _| self.local.is_known_node(*peer));
        }
        limiters.entry(peer).or_default().allow(Instant::now())
    }

    pub(crate) fn stats(&self) -> MutexGuard<'_, ListenerStats> {
        lock(&self.stats)
    }

    /// Counts and logs a refusal. Returns the event that reports it, unless the rate limit suppresses the event.
    pub(super) fn record_refusal(
        &self,
        peer: Option<NodeId>,
        remote: SocketAddr,
        reason: Refusal,
    ) -> Option<PeerEvent> {
        *self.stats().refused.entry(reason.number()).or_default() += 1;

        let mut limiters = lock(&self.refusal_log);
        let (limiter, repeats) = limiters.entry(reason.number()).or_default();
        let now = Instant::now();
        limiter.allow(now)?;

        if let Some(suppressed) = repeats.allow(now, reason.to_string()) {
            let peer = peer.map(|peer| peer.0);
            let is_expected = matches!(
                reason,
                Refusal::NotMe { .. } | Refusal::Joining | Refusal::Removed { .. }
            );
            if is_expected {
                // These refusals are expected while one node does not know about a recent membership change, so they
                // are not warnings.
                tracing::info!(peer, %remote, %reason, suppressed, "refused a connection");
            } else {
                tracing::warn!(peer, %remote, %reason, suppressed, "refused a connection");
            }
        }

        Some(PeerEvent::Turned {
            peer,
            remote,
            reason,
        })
    }

    /// Counts and logs the end of an established connection, and reports it if it was a main connection.
    fn record_close(&self, peer: NodeId, purpose: Purpose, reason: DisconnectReason) {
        if let DisconnectReason::Malformed(error) = &reason {
            *self.stats().malformed.entry(error.name()).or_default() += 1;
        }

        if let Some(suppressed) = self.allow_log(peer) {
            if matches!(reason, DisconnectReason::Malformed(_)) {
                tracing::warn!(%peer, ?purpose, %reason, suppressed, "closed a connection from the peer");
            } else {
                tracing::debug!(%peer, ?purpose, %reason, suppressed, "a connection from the peer ended");
            }
        }

        if purpose == Purpose::Main {
            self.events.do_send(PeerEvent::Closed { peer, reason });
        }
    }
}

impl ConnectionHandler for Acceptor {
    fn limits(&self) -> &Limits {
        &self.limits
    }

    fn on_accepted(&self) {
        self.stats().connections += 1;
    }

    fn on_accept_failed(&self) {
        self.stats().accept_failures += 1;
    }

    fn refuse(&self, stream: Option<Stream>, remote: SocketAddr) {
        let refusal = Refusal::TooManyConnections;
        if let Some(stream) = stream {
            refuse_at_once(stream, &refusal, &self.limits);
        }
        if let Some(event) = self.record_refusal(None, remote, refusal) {
            self.events.do_send(event);
        }
    }

    async fn serve(
        self: Arc<Self>,
        stream: Stream,
        remote: SocketAddr,
        closer: CloseHandle,
        permit: ConnectionPermit,
    ) {
        let connection = Connection {
            acceptor: &self,
            remote,
            closer: &closer,
            established_peer: Cell::new(None),
        };

        let reason = AssertUnwindSafe(connection.run(stream, permit))
            .catch_unwind()
            .await
            .unwrap_or(DisconnectReason::Panicked);
        if matches!(reason, DisconnectReason::Panicked) {
            self.stats().panicked += 1;
            tracing::error!("the connection's task panicked");
        }

        if let Some((peer, purpose)) = connection.established_peer.get() {
            self.record_close(peer, purpose, reason);
        }
    }
}
