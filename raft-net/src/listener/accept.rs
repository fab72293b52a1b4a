//! Accepts connections, and runs a task for each of them.
//!
//! Invariants:
//! - An error of one connection, or of `accept`, does not affect others.
//! - After [`accept`] has returned, the socket is closed and no task is left.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt;
use tokio::io::AsyncWriteExt;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::limiter::{ConnectionLimiter, ConnectionPermit};
use super::sockets::{RegisteredSockets, Sockets};
use crate::handshake::{HandshakeError, HandshakeInfo, read_frame};
use crate::inquiry::{InquiryDispatcher, Response};
use crate::local::Purpose;
use crate::log_limit::LogRateLimiter;
use crate::tls::{TlsHandshakeError, refusal_without_tls};
use crate::transport::close::CloseHandle;
use crate::transport::in_process::{IN_PROCESS_ADDRESS, InProcessListener};
use crate::transport::stream::{Stream, begins_with_tls};
use crate::{
    DecodeError, DisconnectReason, FrameDecoder, FrameKind, Limits, OwnerCheck, Refusal, Tls,
};

/// How long to wait after `accept` has failed, for example because there are too many open files.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(50);
/// How long connections may take to end after a stop, before their tasks are dropped.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);

/// A listening socket: TCP, or within this process.
#[derive(Debug)]
pub(crate) enum Socket {
    Tcp(Sockets),
    InProcess(Arc<InProcessListener>),
}

impl Socket {
    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        Ok(match self {
            Self::Tcp(sockets) => Self::Tcp(sockets.try_clone()?),
            Self::InProcess(listener) => Self::InProcess(Arc::clone(listener)),
        })
    }

    fn register(self) -> io::Result<RegisteredSocket> {
        Ok(match self {
            Self::Tcp(sockets) => RegisteredSocket::Tcp(sockets.register()?),
            Self::InProcess(listener) => RegisteredSocket::InProcess(listener),
        })
    }
}

/// A listening socket that is registered with this thread's runtime.
enum RegisteredSocket {
    Tcp(RegisteredSockets),
    InProcess(Arc<InProcessListener>),
}

impl RegisteredSocket {
    async fn accept(&self) -> io::Result<(Stream, SocketAddr)> {
        match self {
            Self::Tcp(sockets) => {
                let (stream, remote) = sockets.accept().await?;
                Ok((Stream::Plain(stream), remote))
            }
            Self::InProcess(listener) => {
                let pipe = listener.accept().await?;
                Ok((Stream::InProcess(pipe), IN_PROCESS_ADDRESS))
            }
        }
    }
}

/// Handles the connections that [`accept`] has accepted.
pub(crate) trait ConnectionHandler: 'static {
    fn limits(&self) -> &Limits;

    /// Called when a connection has been accepted.
    fn on_accepted(&self) {}

    /// Called when `accept` has failed.
    fn on_accept_failed(&self) {}

    /// Refuses a connection because a limit was reached. `stream` is `None` in the middle of a TLS handshake, when no
    /// frame can be sent.
    fn refuse(&self, stream: Option<Stream>, remote: SocketAddr);

    /// Handles a connection until it ends.
    async fn serve(
        self: Arc<Self>,
        stream: Stream,
        remote: SocketAddr,
        closer: CloseHandle,
        permit: ConnectionPermit,
    );
}

/// Accepts connections until `stop` is cancelled.
pub(crate) async fn accept(
    socket: Socket,
    handler: &Arc<impl ConnectionHandler>,
    stop: &CancellationToken,
) -> io::Result<()> {
    let socket = socket.register()?;
    let limiter = ConnectionLimiter::default();
    let mut tasks = JoinSet::new();
    let mut log_limiter = LogRateLimiter::default();

    loop {
        let accepted = tokio::select! {
            biased;
            () = stop.cancelled() => break,
            Some(_) = tasks.join_next() => continue,
            accepted = socket.accept() => accepted,
        };

        match accepted {
            Ok((stream, remote)) => {
                handler.on_accepted();
                let address = remote.ip().to_canonical();
                if !limiter.make_room(address, tasks.len(), handler.limits()) {
                    handler.refuse(Some(stream), remote);
                    continue;
                }

                let closer = CloseHandle::child_of(stop);
                let permit = limiter.register(address, closer.clone());
                let span = crate::optional_span(|| tracing::info_span!("accepted", %remote));
                let task = Arc::clone(handler).serve(stream, remote, closer, permit);
                tasks.spawn_local(task.instrument(span));
            }
            Err(error) => {
                handler.on_accept_failed();
                if let Some(suppressed) = log_limiter.allow(Instant::now()) {
                    tracing::warn!(%error, suppressed, "cannot accept a connection");
                }

                tokio::select! {
                    () = stop.cancelled() => {}
                    () = tokio::time::sleep(ACCEPT_RETRY_DELAY) => {}
                }
            }
        }
    }

    drop(socket);
    // Cancelling `stop` has triggered the `CloseHandle` of each task, so the tasks end by themselves.
    let all = async { while tasks.join_next().await.is_some() {} };
    if tokio::time::timeout(STOP_TIMEOUT, all).await.is_err() {
        tasks.shutdown().await;
    }
    Ok(())
}

/// Checks the TLS files regularly, if this node uses TLS.
pub(crate) async fn watch_tls_files(tls: Option<&Tls>) -> std::convert::Infallible {
    match tls {
        Some(tls) => tls.watch_files().await,
        None => std::future::pending().await,
    }
}

/// The first frame of an accepted connection.
pub(super) enum FirstFrame {
    Hello(Purpose, Box<HandshakeInfo>),
    /// An inquiry (a single request that needs no handshake), with this node's response.
    Inquiry(Response),
}

/// Completes the TLS handshake if this node uses TLS, reads the first frame, and checks its sender's user. If the frame is
/// an inquiry, this also waits for the response. The caller sets a deadline.
///
/// `slot` holds the stream whenever frames can be sent on it. It is `None` during a TLS handshake and after a failed
/// TLS handshake.
pub(super) async fn read_first_frame<'a>(
    slot: &'a mut Option<Stream>,
    decoder: &mut FrameDecoder,
    tls: Option<&Tls>,
    owner_check: Option<OwnerCheck>,
    inquiries: &InquiryDispatcher,
    remote: SocketAddr,
) -> Result<(&'a mut Stream, FirstFrame), HandshakeError> {
    let stream = match (tls, slot.take()) {
        (Some(tls), Some(Stream::Plain(socket))) => match tls.accept(socket).await {
            Ok(stream) => slot.insert(stream),
            Err(TlsHandshakeError::Plaintext(socket)) => {
                let stream = slot.insert(Stream::Plain(socket));
                if tls.has_certificates() {
                    return Err(HandshakeError::Refused(Refusal::TlsWanted));
                }

                // A missing secret keeps a new node from creating a cluster, so make sure that the other side is a node.
                read_frame(stream, decoder).await?;
                return Err(HandshakeError::Refused(Refusal::SecretMissing));
            }
            Err(TlsHandshakeError::Failed(error)) => return Err(error),
        },
        (Some(tls), Some(stream @ Stream::InProcess(_))) if !tls.is_exempt(&stream) => {
            *slot = Some(stream);
            return Err(HandshakeError::Refused(Refusal::TlsWanted));
        }
        (_, Some(stream)) => slot.insert(stream),
        (_, None) => return Err(HandshakeError::Ended(DisconnectReason::Closed)),
    };

    if let Stream::Plain(socket) = stream
        && begins_with_tls(socket).await?
    {
        return Err(HandshakeError::Refused(refusal_without_tls(socket).await?));
    }

    // The owner is checked only after a frame, so that a port check by another user is no refusal.
    let frame = read_frame(stream, decoder).await?;
    if let Some(check) = owner_check {
        check.check_node(stream)?;
    }

    let first = match frame.kind {
        FrameKind::Visit => {
            let certificate = stream.peer_certificate();
            FirstFrame::Inquiry(inquiries.dispatch(&frame, remote, certificate).await?)
        }
        kind => {
            let purpose = Purpose::from_hello_kind(kind).ok_or(DecodeError::OutOfPlace { kind })?;
            FirstFrame::Hello(purpose, HandshakeInfo::decode(&frame)?.into())
        }
    };
    Ok((stream, first))
}

/// The error for a handshake that exceeds [`Limits::handshake_timeout`].
pub(crate) fn timeout_error(limits: &Limits) -> HandshakeError {
    let limit_ms = u64::try_from(limits.handshake_timeout.as_millis()).unwrap_or(u64::MAX);
    HandshakeError::Refused(Refusal::Slow { limit_ms })
}

/// Sends a refusal if that is possible without waiting, and closes the connection.
pub(crate) fn refuse_at_once(mut stream: Stream, refusal: &Refusal, limits: &Limits) {
    let Ok(frame) = refusal.encode(limits) else {
        return;
    };

    let send = async {
        stream.write_all(frame.as_bytes()).await?;
        stream.flush().await
    };
    let _: Option<io::Result<()>> = send.now_or_never();
}
