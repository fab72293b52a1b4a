//! Accepting connections: an actor with the sockets of one address.
//!
//! Invariant: after [`StopListener`] was answered, no socket and no task is left.
//!
//! | module | content |
//! |---|---|
//! | `sockets` | the sockets of an address or a name |
//! | `accept`, `limiter` | the loop that accepts connections, and their limits |
//! | `acceptor`, `connection`, `receive` | the connections of peers: the handshake, and the frames that arrive |
//! | `joining` | the connections to a node that has no id yet |

mod accept;
mod acceptor;
mod connection;
mod joining;
mod limiter;
mod receive;
mod sockets;

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use actix::prelude::*;
use futures_util::FutureExt;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use crate::dial::names::Resolver;
use crate::transport::in_process::{IN_PROCESS_ADDRESS, InProcessListener, is_within_process};
use crate::{
    DisconnectReason, Inbound, Inquiry, Limits, LocalNode, PeerEvent, ReceptionStats,
    SnapshotArrived, SnapshotReceiver, TlsStats,
};
use accept::{Socket, accept, watch_tls_files};
use acceptor::Acceptor;
use sockets::Sockets;

pub use joining::{ConnectionAttempt, JoiningListener};

/// Why a node cannot listen on its address.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ListenError {
    /// Another process, or another node in this process, already listens on the address.
    #[error(
        "address {address} is in use: another process or node already listens there. Stop it, or use another port"
    )]
    AddressInUse {
        /// The address on which the node should listen.
        address: String,
    },
    /// The operating system does not allow the address, this host does not have it, or its name cannot be looked up.
    #[error("cannot listen on {address}: {source}")]
    Bind {
        /// The address on which the node should listen.
        address: String,
        /// The error of the operating system or of the lookup.
        source: io::Error,
    },
}

/// The actors that receive a listener's frames, events, snapshots and inquiries.
#[derive(Clone, Debug)]
pub struct Recipients {
    /// Receives the frames from peers. If this actor stops, the connections are closed.
    pub inbound: Recipient<Inbound>,
    /// Receives the changes in the state of connections.
    pub events: Recipient<PeerEvent>,
    /// Is notified of each snapshot that was received completely.
    pub arrived: Recipient<SnapshotArrived>,
    /// Receives inquiries: single requests from nodes that need not be peers.
    pub visits: Recipient<Inquiry>,
}

/// A listening socket that does not accept connections yet.
#[derive(Debug)]
pub struct BoundListener {
    pub(crate) socket: Socket,
    pub(crate) local_addr: SocketAddr,
}

impl BoundListener {
    /// The address of the socket. If the requested port was 0, it has the port that the operating system chose. If a
    /// name has several addresses, this is one that other hosts can reach, if possible. For a listener within this
    /// process, it is `127.0.0.1:0`.
    #[must_use]
    pub fn local_addr(&self) -> SocketAddr {
        self.local_addr
    }

    /// Starts accepting connections on the current arbiter. Snapshots are written to `receiver`, everything else is
    /// sent to `recipients`.
    #[must_use]
    pub fn start(
        self,
        local: LocalNode,
        limits: Limits,
        recipients: Recipients,
        receiver: Arc<dyn SnapshotReceiver>,
    ) -> Addr<Listener> {
        let acceptor = Arc::new(Acceptor::new(local, limits, recipients, receiver));
        Context::new().run(Listener {
            socket: Some(self.socket),
            local_addr: self.local_addr,
            acceptor,
            stop_token: CancellationToken::new(),
            ended_token: CancellationToken::new(),
        })
    }
}

/// Accepts connections from peers.
pub struct Listener {
    socket: Option<Socket>,
    local_addr: SocketAddr,
    acceptor: Arc<Acceptor>,
    stop_token: CancellationToken,
    ended_token: CancellationToken,
}

impl Listener {
    /// Listens on `address` (`host:port`). Connections are accepted after [`start`](BoundListener::start).
    ///
    /// If the host is a name, this looks it up, which can block for several seconds, and listens on each of its
    /// addresses that this host has. A name that resolves to `0.0.0.0` or `[::]` is refused, because no other node
    /// could connect to it. Passing `0.0.0.0` or `[::]` directly is allowed.
    ///
    /// At `memory/NAME:PORT`, only nodes in the same process can connect, through memory instead of a socket. This is
    /// for tests, and for measuring a cluster without its network. Such connections cannot use TLS, and all of them
    /// count as connections from one address ([`Limits::connections_per_address_max`]).
    ///
    /// # Errors
    /// The address, or one of the addresses of the name, is in use or not available. If the lookup failed, the source
    /// of [`ListenError::Bind`] contains a [`LookupError`](crate::LookupError).
    pub fn bind(address: impl Display) -> Result<BoundListener, ListenError> {
        let address = address.to_string();
        let bind = || {
            if is_within_process(&address) {
                let socket = Socket::InProcess(Arc::new(InProcessListener::bind(&address)?));
                return Ok(BoundListener {
                    socket,
                    local_addr: IN_PROCESS_ADDRESS,
                });
            }

            let sockets = Sockets::bind(&address, &Resolver::system())?;
            let local_addr = sockets.local_addr()?;
            Ok(BoundListener {
                socket: Socket::Tcp(sockets),
                local_addr,
            })
        };

        bind().map_err(|source: io::Error| match source.kind() {
            io::ErrorKind::AddrInUse => ListenError::AddressInUse { address },
            _ => ListenError::Bind { address, source },
        })
    }
}

impl Actor for Listener {
    type Context = Context<Self>;

    fn started(&mut self, _: &mut Self::Context) {
        let Some(socket) = self.socket.take() else {
            return;
        };

        let acceptor = Arc::clone(&self.acceptor);
        let stop = self.stop_token.clone();
        let ended = self.ended_token.clone().drop_guard();
        let span = crate::optional_span(
            || tracing::info_span!("listen", node = %acceptor.local.node(), at = %self.local_addr),
        );

        let task = async move {
            let accepting = AssertUnwindSafe(run(socket, &acceptor, &stop));
            let reason = match accepting.catch_unwind().await {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(DisconnectReason::Io(error)),
                Err(_) => Some(DisconnectReason::Panicked),
            };
            drop(ended);

            if let Some(reason) = reason {
                tracing::error!(%reason, "the listener failed");
                acceptor
                    .events
                    .do_send(PeerEvent::ListenerFailed { reason });
            }
        };
        actix_rt::spawn(task.instrument(span));
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        self.stop_token.cancel();
    }
}

/// Closes a [`Listener`] with its socket and all connections, and discards partly received snapshots. The answer
/// arrives when all of this is done, and the actor stops. Only a snapshot that waits for the disk can take longer: its
/// thread ends when the disk responds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Message)]
#[rtype(result = "()")]
pub struct StopListener;

impl Handler<StopListener> for Listener {
    type Result = ResponseFuture<()>;

    fn handle(&mut self, _: StopListener, ctx: &mut Self::Context) -> Self::Result {
        self.stop_token.cancel();
        ctx.stop();
        let ended = self.ended_token.clone();
        Box::pin(async move { ended.cancelled().await })
    }
}

/// Returns the statistics of a [`Listener`].
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "ListenerStats")]
pub struct GetListenerStats;

/// Statistics of a [`Listener`] since its start.
#[derive(Clone, Debug, Default, PartialEq, Eq, MessageResponse)]
#[non_exhaustive]
pub struct ListenerStats {
    /// The number of accepted connections, including refused ones.
    pub connections: u64,
    /// The number of main connections from peers that were established.
    pub accepted: u64,
    /// The number of urgent connections from peers that were established.
    pub accepted_urgent: u64,
    /// The number of connections that ended during the handshake without a refusal, such as port checks.
    pub broken: u64,
    /// The number of refusals, by [`Refusal::number`](crate::Refusal::number).
    pub refused: BTreeMap<u8, u64>,
    /// The number of established connections that were closed because of an invalid frame, by
    /// [`DecodeError::name`](crate::DecodeError::name).
    pub malformed: BTreeMap<&'static str, u64>,
    /// The number of connections whose task panicked.
    pub panicked: u64,
    /// How often `accept` has failed.
    pub accept_failures: u64,
    /// The number of received frames, without pings.
    pub frames: u64,
    /// The number of batches in which the frames were delivered.
    pub batches: u64,
    /// The total length of the received frames, in bytes.
    pub bytes: u64,
    /// The number of answered [inquiries](crate::Inquiry).
    pub visits: u64,
    /// Statistics about the snapshots offered to this node.
    pub snapshots: ReceptionStats,
    /// Statistics about the TLS files, if this node uses TLS.
    pub tls: Option<TlsStats>,
}

impl Handler<GetListenerStats> for Listener {
    type Result = ListenerStats;

    fn handle(&mut self, _: GetListenerStats, _: &mut Self::Context) -> Self::Result {
        ListenerStats {
            snapshots: self.acceptor.incoming_transfers.stats().clone(),
            tls: self.acceptor.local.tls_stats(),
            ..self.acceptor.stats().clone()
        }
    }
}

/// Accepts connections until `stop` is cancelled. In the meantime, discards expired snapshots and checks the TLS files.
async fn run(socket: Socket, acceptor: &Arc<Acceptor>, stop: &CancellationToken) -> io::Result<()> {
    tokio::select! {
        biased;
        ended = accept(socket, acceptor, stop) => ended?,
        never = acceptor.incoming_transfers.interrupted.discard_expired() => match never {},
        never = watch_tls_files(acceptor.local.tls()) => match never {},
    }
    acceptor.incoming_transfers.interrupted.close().await;
    Ok(())
}
