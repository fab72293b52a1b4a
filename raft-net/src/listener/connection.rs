//! A connection that a peer has opened, from the handshake to its end.
//!
//! Invariant: frames are delivered only while the connection is registered.

use std::cell::Cell;
use std::convert::identity;
use std::net::SocketAddr;
use std::time::Duration;

use raft_core::NodeId;
use tokio::time::timeout;

use super::accept::{ConnectionHandler, FirstFrame, read_first_frame, timeout_error};
use super::acceptor::Acceptor;
use super::limiter::ConnectionPermit;
use crate::handshake::{HandshakeError, HandshakeInfo, read_confirm, while_connected, write_frame};
use crate::inquiry::Response;
use crate::local::{Purpose, Registration, Side};
use crate::snapshot::IncomingSnapshot;
use crate::transport::close::CloseHandle;
use crate::transport::socket::{MAX_DRAIN_LEN, configure_socket, write_final_frame};
use crate::transport::stream::Stream;
use crate::util::random_u64;
use crate::{DisconnectReason, FrameDecoder, FrameKind, PeerEvent};

/// The maximum time to wait for the urgent connection to end before reporting that the main connection has ended.
const URGENT_END_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Connection<'a> {
    pub(super) acceptor: &'a Acceptor,
    pub(super) remote: SocketAddr,
    pub(super) closer: &'a CloseHandle,
    /// The peer and the purpose, once the connection is established.
    pub(super) established_peer: Cell<Option<(NodeId, Purpose)>>,
}

/// The result of a successful handshake, or of an inquiry.
enum HandshakeOutcome {
    Peer(Registration, Purpose, Box<HandshakeInfo>),
    Inquiry(Response),
}

/// Why a connection was not established, and the peer if it is known.
struct HandshakeFailure {
    peer: Option<NodeId>,
    error: HandshakeError,
}

impl<E: Into<HandshakeError>> From<E> for HandshakeFailure {
    fn from(error: E) -> Self {
        let error = error.into();
        Self { peer: None, error }
    }
}

impl Connection<'_> {
    /// Handles the connection until it ends.
    pub(super) async fn run(&self, stream: Stream, permit: ConnectionPermit) -> DisconnectReason {
        let acceptor = self.acceptor;
        let limits = &acceptor.limits;
        if let Err(error) = configure_socket(&stream, limits) {
            return error.into();
        }

        let mut decoder = FrameDecoder::for_handshake(limits);
        let mut slot = Some(stream);
        let handshake = timeout(
            limits.handshake_timeout,
            self.handshake(&mut slot, &mut decoder),
        );
        let outcome = match self.closer.run(handshake).await {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(_)) => Err(timeout_error(limits).into()),
            Err(DisconnectReason::Evicted) => {
                acceptor.refuse(slot, self.remote);
                return DisconnectReason::Evicted;
            }
            Err(reason) => return reason,
        };

        match (outcome, slot) {
            (Ok(HandshakeOutcome::Peer(registration, purpose, theirs)), Some(stream)) => {
                if !permit.mark_established() {
                    return DisconnectReason::Evicted;
                }
                self.serve(stream, decoder, registration, purpose, &theirs)
                    .await
            }
            (Ok(HandshakeOutcome::Inquiry(response)), Some(stream)) => {
                acceptor.stats().visits += 1;
                match self.closer.run(response.send(stream, limits)).await {
                    Ok(Ok(())) => DisconnectReason::Closed,
                    Ok(Err(reason)) | Err(reason) => reason,
                }
            }
            (Ok(_), None) => DisconnectReason::Closed,
            (Err(failure), slot) => self.refuse(slot, failure).await,
        }
    }

    /// Reads the first frame, and then completes the handshake or waits for the response to the inquiry. The caller
    /// sets a deadline. For `slot`, see [`read_first_frame`].
    async fn handshake(
        &self,
        slot: &mut Option<Stream>,
        decoder: &mut FrameDecoder,
    ) -> Result<HandshakeOutcome, HandshakeFailure> {
        let local = &self.acceptor.local;
        let limits = &self.acceptor.limits;
        let inquiries = &self.acceptor.inquiries;

        let first = read_first_frame(
            slot,
            decoder,
            local.tls(),
            local.owner_check(),
            inquiries,
            self.remote,
        );
        let (stream, purpose, theirs) = match first.await? {
            (_, FirstFrame::Inquiry(response)) => return Ok(HandshakeOutcome::Inquiry(response)),
            (stream, FirstFrame::Hello(purpose, theirs)) => (stream, purpose, theirs),
        };

        let failure = |error| HandshakeFailure {
            peer: Some(theirs.from),
            error,
        };
        let refused = |refusal| failure(HandshakeError::Refused(refusal));

        let check = local.refuse_copy(Side::Accepted, &theirs, limits);
        while_connected(stream, decoder, check)
            .await
            .map_err(failure)?
            .map_err(refused)?;
        local
            .validate(Side::Accepted, &theirs, stream.peer_certificate())
            .map_err(refused)?;

        let mut ours = local.handshake_info(theirs.from);
        let nonce = random_u64() | 1;
        ours.extra.nonce = nonce;
        write_frame(stream, ours.encode(FrameKind::Welcome, limits))
            .await
            .map_err(HandshakeError::Ended)?;

        // Until the peer has echoed the nonce, the hello may be a replay and must not replace the peer's connection.
        read_confirm(stream, decoder, nonce)
            .await
            .map_err(failure)?;

        let certificate = stream.peer_certificate();
        let registration = local
            .register(Side::Accepted, purpose, &theirs, certificate, self.closer)
            .map_err(refused)?;
        Ok(HandshakeOutcome::Peer(registration, purpose, theirs))
    }

    /// Closes a connection that was not established, and sends the reason to the other side if possible.
    async fn refuse(&self, stream: Option<Stream>, failure: HandshakeFailure) -> DisconnectReason {
        let acceptor = self.acceptor;
        let refusal = match failure.error.into_refusal() {
            Ok(refusal) => refusal,
            Err(reason) => {
                acceptor.stats().broken += 1;
                tracing::debug!(%reason, "the connection ended during the handshake");
                return reason;
            }
        };

        let frame = refusal.without_secrets().encode(&acceptor.limits);
        let event = acceptor.record_refusal(failure.peer, self.remote, refusal.clone());

        let refuse = async {
            if let Some(mut stream) = stream {
                write_final_frame(&mut stream, frame, MAX_DRAIN_LEN).await;
            }
            if let Some(event) = event {
                let _ = acceptor.events.send(event).await;
            }
            DisconnectReason::Refused(refusal)
        };
        self.closer.run(refuse).await.unwrap_or_else(identity)
    }

    /// Handles an established connection until it ends.
    async fn serve(
        &self,
        mut stream: Stream,
        mut decoder: FrameDecoder,
        mut registration: Registration,
        purpose: Purpose,
        theirs: &HandshakeInfo,
    ) -> DisconnectReason {
        let acceptor = self.acceptor;
        if let Err(reason) = self.closer.run(registration.wait_for_replaced()).await {
            return reason;
        }

        if purpose == Purpose::Snapshot {
            let incoming = IncomingSnapshot {
                from: theirs.from,
                start_count: theirs.start_count,
                stream,
                decoder,
                closer: self.closer.clone(),
            };
            // The connection stays registered until the transfer ends.
            let reason = acceptor.incoming_transfers.serve(incoming).await;
            drop(registration);
            return reason;
        }

        decoder.set_frame_len_max(acceptor.limits.frame_len_max);
        let peer = theirs.from;
        let hello = theirs.to_peer_hello();
        self.established_peer.set(Some((peer, purpose)));

        let is_main = purpose == Purpose::Main;
        if is_main {
            acceptor.stats().accepted += 1;
            if let Some(suppressed) = acceptor.allow_log(peer) {
                tracing::debug!(%peer, incarnation = %hello.incarnation, starts = hello.starts, suppressed, "accepted a connection");
            }
        } else {
            acceptor.stats().accepted_urgent += 1;
        }

        let frames = async {
            if is_main {
                // Frames are delivered even if the recipient of events has stopped.
                let accepted = PeerEvent::Accepted { peer, hello };
                let _ = acceptor.events.send(accepted).await;
            }
            self.receive_frames(&mut stream, &mut decoder, theirs, &registration)
                .await
        };
        let reason = match self.closer.run(frames).await {
            Ok(Ok(())) => DisconnectReason::Stopped,
            Ok(Err(reason)) | Err(reason) => reason,
        };

        if is_main && reason.is_reset() {
            self.wait_for_urgent_end(peer).await;
        }
        reason
    }

    /// Waits for the urgent connection to end after the peer has closed its main connection. The remaining urgent
    /// frames must be delivered before the close is reported, or a late heartbeat would make a dead leader appear to be
    /// running.
    async fn wait_for_urgent_end(&self, peer: NodeId) {
        let Some(ended) = self.acceptor.local.urgent_connection_ended(peer) else {
            return;
        };

        // If the urgent connection still exists after the timeout, the peer is alive.
        let wait = timeout(URGENT_END_TIMEOUT, ended.cancelled());
        let _ = self.closer.run(wait).await;
    }
}
