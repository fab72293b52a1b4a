//! Accepts connections to a node that has no id yet, because it is still joining a cluster.
//!
//! Members that know its address may connect before the node knows its own id. They are refused for now
//! ([`Refusal::Joining`]), and try again. Their hellos contain the id that they expect the node to have.
//!
//! Invariant: when a [`JoiningListener`] has stopped, no connection and no task is left. The socket stays open, so that
//! new connections wait in its backlog.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use raft_core::{ClusterId, Incarnation, NodeId};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::Instrument;

use super::accept::{
    ConnectionHandler, FirstFrame, accept, read_first_frame, refuse_at_once, timeout_error,
    watch_tls_files,
};
use super::limiter::ConnectionPermit;
use crate::handshake::HandshakeError;
use crate::inquiry::{InquiryDispatcher, Response};
use crate::transport::close::CloseHandle;
use crate::transport::socket::{MAX_DRAIN_LEN, configure_socket, write_final_frame};
use crate::transport::stream::Stream;
use crate::{
    BoundListener, DisconnectReason, FrameDecoder, Inquiry, Limits, ListenError, LogRateLimiter,
    OwnerCheck, Refusal, Tls, lock,
};

/// A member has tried to connect to this node, which has no id yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConnectionAttempt {
    /// The id of the member that has connected.
    pub from: NodeId,
    /// The id that the member expects this node to have.
    pub to: NodeId,
    /// The cluster of the member, if it has formed.
    pub cluster: Option<ClusterId>,
    /// The id of the data folder that the member expects this node to have.
    pub known: Option<Incarnation>,
    /// The address from which the member has connected.
    pub remote: SocketAddr,
}

/// Accepts connections to a node that has no id yet. When it is dropped, the socket is closed.
#[derive(Debug)]
pub struct JoiningListener {
    bound_listener: BoundListener,
    stop_guard: DropGuard,
    accept_task: JoinHandle<()>,
    access_mismatches: watch::Receiver<AccessMismatch>,
}

/// The source and the reason of the latest connection that was refused because of a cluster secret or its user.
type AccessMismatch = Option<(SocketAddr, Refusal)>;

impl BoundListener {
    /// Starts accepting connections while this node joins a cluster, in the current thread's runtime. Requests go to
    /// `inquiries`, and attempts of members to connect go to `attempts`. If a channel is full, the connection is closed
    /// or refused, and the other node tries again.
    ///
    /// # Errors
    /// The operating system reports an error for the socket.
    pub fn start_joining(
        self,
        tls: Option<Tls>,
        owner_check: Option<OwnerCheck>,
        limits: Limits,
        inquiries: mpsc::Sender<Inquiry>,
        attempts: mpsc::Sender<ConnectionAttempt>,
    ) -> Result<JoiningListener, ListenError> {
        let socket = self
            .socket
            .try_clone()
            .map_err(|source| ListenError::Bind {
                address: self.local_addr.to_string(),
                source,
            })?;

        let stop = CancellationToken::new();
        let stopped = stop.clone();
        let (mismatch_sender, access_mismatches) = watch::channel(None);
        let handler = Arc::new(JoiningNode {
            mismatch_sender,
            log_limiter: Mutex::default(),
            tls: tls.clone(),
            owner_check,
            limits,
            inquiries: InquiryDispatcher::to_joining_node(inquiries),
            attempt_sender: attempts,
        });

        let accepting = async move {
            tokio::select! {
                biased;
                ended = accept(socket, &handler, &stopped) => if let Err(error) = ended {
                    tracing::error!(%error, "cannot accept connections");
                },
                never = watch_tls_files(tls.as_ref()) => match never {},
            }
        };

        let span = crate::optional_span(|| tracing::info_span!("joining", at = %self.local_addr));
        Ok(JoiningListener {
            bound_listener: self,
            stop_guard: stop.drop_guard(),
            access_mismatches,
            accept_task: actix_rt::spawn(accepting.instrument(span)),
        })
    }
}

impl JoiningListener {
    /// Reports each connection that is refused because of a cluster secret or its user. It may come from a member of a
    /// cluster, but unlike a [`ConnectionAttempt`], it cannot say so.
    #[doc(hidden)]
    #[must_use]
    pub fn access_mismatches(&self) -> watch::Receiver<Option<(SocketAddr, Refusal)>> {
        self.access_mismatches.clone()
    }

    /// Closes all connections, and returns the socket. New connections wait in its backlog.
    pub async fn stop(self) -> BoundListener {
        self.stop_guard.disarm().cancel();
        // A join error can be ignored: a task that has panicked has ended, too.
        let _ = self.accept_task.await;
        self.bound_listener
    }
}

/// The state that all connections to a joining node share.
struct JoiningNode {
    tls: Option<Tls>,
    owner_check: Option<OwnerCheck>,
    limits: Limits,
    inquiries: InquiryDispatcher,
    attempt_sender: mpsc::Sender<ConnectionAttempt>,
    mismatch_sender: watch::Sender<AccessMismatch>,
    log_limiter: Mutex<LogRateLimiter>,
}

impl JoiningNode {
    /// Waits for the first frame, and for the response if it is an inquiry. For `slot`, see [`read_first_frame`].
    async fn receive_inquiry(
        &self,
        slot: &mut Option<Stream>,
        decoder: &mut FrameDecoder,
        remote: SocketAddr,
    ) -> Result<Response, HandshakeError> {
        let (_, first) = read_first_frame(
            slot,
            decoder,
            self.tls.as_ref(),
            self.owner_check,
            &self.inquiries,
            remote,
        )
        .await?;
        let theirs = match first {
            FirstFrame::Inquiry(response) => return Ok(response),
            FirstFrame::Hello(_, theirs) => theirs,
        };

        // A member that is too old is reported too, because it shows that a cluster expects this node. If the channel is
        // full, this attempt is not reported, but the member tries again.
        let _ = self.attempt_sender.try_send(ConnectionAttempt {
            from: theirs.from,
            to: theirs.to,
            cluster: theirs.cluster,
            known: theirs.expected_incarnation,
            remote,
        });

        theirs.check_release().map_err(HandshakeError::Refused)?;
        Err(HandshakeError::Refused(Refusal::Joining))
    }

    fn report_mismatch(&self, remote: SocketAddr, refusal: &Refusal) {
        self.mismatch_sender
            .send_replace(Some((remote, refusal.clone())));
        self.warn_of_refusal(remote, refusal);
    }

    fn warn_of_refusal(&self, remote: SocketAddr, refusal: &Refusal) {
        let allowed = lock(&self.log_limiter).allow(Instant::now());
        if let Some(suppressed) = allowed {
            tracing::warn!(from = %remote.ip(), suppressed, "refused a connection: {refusal}");
        }
    }

    /// Sends the response or the refusal, and closes the connection.
    async fn respond(
        &self,
        stream: Option<Stream>,
        remote: SocketAddr,
        received: Result<Response, HandshakeError>,
    ) {
        let refusal = match received.map_err(HandshakeError::into_refusal) {
            Ok(response) => {
                if let Some(stream) = stream
                    && let Err(reason) = response.send(stream, &self.limits).await
                {
                    tracing::debug!(%reason, "cannot send the answer");
                }
                return;
            }
            Err(Ok(refusal)) => refusal,
            Err(Err(reason)) => {
                tracing::debug!(%reason, "the connection ended before a request arrived");
                return;
            }
        };

        if refusal.is_access_mismatch() {
            self.report_mismatch(remote, &refusal);
        } else if refusal.number() == Refusal::PROGRAM_TOO_OLD {
            self.warn_of_refusal(remote, &refusal);
        } else {
            tracing::debug!(%refusal, "refused a connection");
        }
        if let Some(mut stream) = stream {
            let frame = refusal.encode(&self.limits);
            write_final_frame(&mut stream, frame, MAX_DRAIN_LEN).await;
        }
    }
}

impl ConnectionHandler for JoiningNode {
    fn limits(&self) -> &Limits {
        &self.limits
    }

    fn refuse(&self, stream: Option<Stream>, _: SocketAddr) {
        if let Some(stream) = stream {
            refuse_at_once(stream, &Refusal::TooManyConnections, &self.limits);
        }
    }

    async fn serve(
        self: Arc<Self>,
        stream: Stream,
        remote: SocketAddr,
        closer: CloseHandle,
        permit: ConnectionPermit,
    ) {
        if configure_socket(&stream, &self.limits).is_err() {
            return; // The connection is closed already.
        }

        let mut decoder = FrameDecoder::for_handshake(&self.limits);
        let mut slot = Some(stream);
        let limit = self.limits.handshake_timeout;
        let receive = timeout(limit, self.receive_inquiry(&mut slot, &mut decoder, remote));
        let received = match closer.run(receive).await {
            Ok(Ok(received)) => received,
            Ok(Err(_)) => Err(timeout_error(&self.limits)),
            Err(DisconnectReason::Evicted) => {
                self.refuse(slot, remote);
                return;
            }
            Err(_) => return,
        };

        let _ = closer.run(self.respond(slot, remote, received)).await;
        drop(permit);
    }
}
