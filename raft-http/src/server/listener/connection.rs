//! One connection: its TLS handshake, its requests and its timeouts.
//!
//! Invariants:
//! - A client that stops sending headers, or stops reading, loses its connection after the idle timeout.
//! - When the server stops, each running request gets a response.

use std::convert::Infallible;
use std::io;
use std::mem::DropGuard;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, OnceLock};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::response::Response;
use futures_util::FutureExt as _;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use raft_actor::LogRateLimiter;
use raft_net::OwnerCheck;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, Sleep, sleep, timeout};
use tokio_rustls::TlsAcceptor;
use tower_service::Service as _;

use super::overdue::RequestSummary;
use super::tls;
use crate::server::access::Peer;
use crate::server::node::Shared;
use crate::server::platform;
use crate::server::protocol::{Activity, Phase};

/// The size of a connection's buffer, which is also the limit for the headers of a request.
const BUFFER_BYTES: usize = 32 << 10;
/// How long a closing connection discards the rest of a rejected request. Closing at once would reset the connection,
/// and the client could lose the response.
const LINGER_TIMEOUT: Duration = Duration::from_millis(500);

/// What all connections of a server need.
pub(super) struct Connections {
    pub(super) shared: Arc<Shared>,
    pub(super) router: Arc<OnceLock<Router>>,
    pub(super) starting_router: Router,
    /// Set if the server serves only its own user and root.
    pub(super) owner_check: Option<OwnerCheck>,
    pub(super) idle_timeout: Duration,
    pub(super) keep_alive: Duration,
    pub(super) log_limiter: Mutex<LogRateLimiter>,
    /// Becomes `true` when the server stops, and the running requests have had their time to finish.
    pub(super) overdue: watch::Sender<bool>,
}

impl Connections {
    pub(super) async fn serve(
        self: Arc<Self>,
        stream: TcpStream,
        tls: Option<TlsAcceptor>,
        mut peer: Peer,
        activity: Activity,
    ) {
        if let Some(check) = self.owner_check {
            peer.untrusted_user = check.check(&stream, peer.address).err();
        }

        let _ = stream.set_nodelay(true);
        platform::limit_unsent_bytes(&stream);
        let stream = Socket {
            stream,
            activity: activity.clone(),
            timeout: self.idle_timeout,
            read_deadline: None,
            write_deadline: None,
        };

        let Some(tls) = tls else {
            self.serve_requests(stream, peer, activity).await;
            return;
        };

        match Box::pin(tls.accept(stream)).await {
            Ok(stream) => {
                let chain = stream.get_ref().1.peer_certificates();
                peer.certificate = chain.and_then(<[_]>::first).map(tls::client_name);
                Box::pin(self.serve_requests(stream, peer, activity)).await;
            }
            // Other errors are closed connections, such as those of port checks.
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                let allowed = raft_net::lock(&self.log_limiter).allow(Instant::now().into_std());
                if let Some(suppressed) = allowed {
                    let address = peer.address;
                    tracing::warn!(
                        suppressed,
                        "the TLS handshake with the HTTP client {address} failed: {error}"
                    );
                }
            }
            Err(_) => {}
        }
    }

    async fn serve_requests(
        &self,
        mut stream: impl AsyncRead + AsyncWrite + Unpin,
        peer: Peer,
        activity: Activity,
    ) {
        let service = hyper::service::service_fn(|mut request: http::Request<Incoming>| {
            request.extensions_mut().insert(peer.clone());
            request.extensions_mut().insert(activity.clone());

            *activity.phase() = Phase::Handling;
            // This guard is dropped with the body of the response.
            let handling = DropGuard::new(activity.clone(), |activity| {
                *activity.phase() = Phase::Flushing;
            });
            let keep = move |error| {
                let _ = &handling;
                error
            };

            // hyper reserves the memory for this future also while the connection is idle.
            Box::pin(self.respond(request.map(Body::new), &activity))
                .map(|response| Ok::<_, Infallible>(response.map(|body| body.map_err(keep))))
        });

        {
            let mut connection = pin!(
                http1::Builder::new()
                    .timer(TokioTimer::new())
                    // hyper starts this timeout at the end of the previous response.
                    .header_read_timeout(self.keep_alive)
                    .half_close(true)
                    .max_buf_size(BUFFER_BYTES)
                    .max_header_size(BUFFER_BYTES)
                    .keep_alive(!peer.is_over_limit)
                    .serve_connection(TokioIo::new(&mut stream), service)
            );

            let mut stop = self.shared.stop.subscribe();
            let result = tokio::select! {
                biased;
                result = &mut connection => result,
                () = async { drop(stop.wait_for(|stop| *stop).await) } => {
                    connection.as_mut().graceful_shutdown();

                    let mut overdue = self.overdue.subscribe();
                    tokio::select! {
                        _ = &mut connection => return,
                        _ = overdue.wait_for(|is_overdue| *is_overdue) => {}
                    }

                    activity.set_overdue();
                    connection.await
                }
            };
            if result.is_err_and(|error| !error.is_parse()) {
                return;
            }
        }

        let _ = timeout(LINGER_TIMEOUT, async {
            stream.shutdown().await?;
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
        })
        .await;
    }

    async fn respond(&self, request: Request, activity: &Activity) -> Response {
        let summary = RequestSummary::of(&request);
        let mut router = self.router.get().unwrap_or(&self.starting_router).clone();

        tokio::select! {
            biased;
            Ok(response) = router.call(request) => response,
            () = activity.overdue() => Box::pin(summary.answer(&self.shared.access)).await,
        }
    }
}

/// A socket that fails if the headers of a request take longer than `timeout`, or the client reads nothing for that long.
struct Socket {
    stream: TcpStream,
    activity: Activity,
    timeout: Duration,
    read_deadline: Option<Pin<Box<Sleep>>>,
    write_deadline: Option<Pin<Box<Sleep>>>,
}

impl AsyncRead for Socket {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let socket = self.get_mut();
        let read = Pin::new(&mut socket.stream).poll_read(cx, buffer);

        let mut phase = socket.activity.phase();
        match *phase {
            Phase::Idle(_) if read.is_ready() => {
                *phase = Phase::Headers(Instant::now());
                socket.read_deadline = None;
            }
            Phase::Headers(since) if read.is_pending() => {
                let left = socket.timeout.saturating_sub(since.elapsed());
                let deadline = socket
                    .read_deadline
                    .get_or_insert_with(|| Box::pin(sleep(left)));
                ready!(deadline.as_mut().poll(cx));
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
            _ => {}
        }
        read
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, slices);
        if written.is_ready() {
            self.write_deadline = None;
            return written;
        }

        let timeout = self.timeout;
        let deadline = self
            .write_deadline
            .get_or_insert_with(|| Box::pin(sleep(timeout)));
        ready!(deadline.as_mut().poll(cx));
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // A client that has closed its half of the connection may still wait for the response, but has more likely
        // left.
        let has_left = || {
            let ready = self.stream.ready(Interest::READABLE).now_or_never();
            matches!(ready, Some(Ok(ready)) if ready.is_read_closed())
        };
        match &mut *self.activity.phase() {
            Phase::Handling if !has_left() => {}
            phase @ (Phase::Handling | Phase::Flushing) => *phase = Phase::Idle(Instant::now()),
            Phase::Idle(_) | Phase::Headers(_) => {}
        }

        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
