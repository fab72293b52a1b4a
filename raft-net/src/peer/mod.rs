//! The connections that this node opens to a peer: an actor for each peer, which connects again whenever the connection
//! is lost.
//!
//! Invariants:
//! - After a connection that was stable, the node connects again at once. So it learns within a round trip whether the
//!   peer's process has died, or only the connection was lost. After other failures it waits for a random time that
//!   grows.
//! - A panic ends only one connection and is reported as a lost connection. A second panic during logging or reporting
//!   is ignored.
//! - After a stop, no task is left.
//!
//! | module | content |
//! |---|---|
//! | `connection` | the main or the urgent connection to the peer |
//! | `queue`, `sender` | the frames that wait for the peer, and the handle that adds them |

mod connection;
pub(crate) mod queue;
mod sender;
mod stats;

use std::cell::Cell;
use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::prelude::*;
use futures_util::FutureExt;
use raft_core::NodeId;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::Instrument;

use crate::dial::ConnectionError;
use crate::local::Purpose;
use crate::log_limit::RepeatFilter;
use crate::transport::close::CloseHandle;
use crate::util::random_u64;
use crate::{DialError, DisconnectReason, Limits, LocalNode, PeerEvent, Refusal};
use connection::{Backoff, Link, MIN_STABLE_DURATION, keep_connected};
use queue::Queue;

pub use sender::{PeerSender, SendError};
pub use stats::{PeerStats, RoundTrip};

/// The maximum random delay, in microseconds, before this node connects back to a peer that has connected to it.
/// Without the delay, two nodes whose connections keep failing could make each other reconnect in a tight loop.
const MAX_CONNECT_BACK_MICROS: u64 = 10_000;
/// For this long after a connection is lost, failures are logged only at the debug level, because the peer is probably
/// restarting.
const RESTART_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// Connects to a peer, and sends it the frames from its [`PeerSender`].
pub struct PeerConnection {
    connector: Option<Connector>,
    stop: CancellationToken,
}

impl PeerConnection {
    /// Starts connecting to `peer` on the current arbiter. It tries the addresses of [`LocalNode::addresses`] in turn,
    /// and looks up their names each time.
    ///
    /// Reconnecting continues until [`PeerSender::stop`] is called or all senders are dropped. `events` receives all
    /// changes of the connection state. The connections stay open even if that actor stops.
    #[must_use]
    pub fn start(
        peer: NodeId,
        local: LocalNode,
        limits: Limits,
        events: Recipient<PeerEvent>,
    ) -> PeerSender {
        let main = Arc::new(Queue::new(peer, &limits));
        let urgent = Arc::new(Queue::new_urgent(peer, &limits));
        let stop = CancellationToken::new();
        let ended = CancellationToken::new();

        let link = Link {
            purpose: Purpose::Main,
            peer,
            local,
            limits,
            queue: Arc::clone(&main),
        };
        let connector = Connector {
            address: String::new(),
            last_connected_address: String::new(),
            urgent: Link {
                purpose: Purpose::Urgent,
                queue: Arc::clone(&urgent),
                ..link.clone()
            },
            main: link,
            event_recipient: events,
            stop: stop.clone(),
            ended_token: ended.clone(),
            connected_at: Cell::new(None),
            lost_at: Cell::new(None),
            was_missed: Cell::new(false),
        };

        let actor = Self {
            connector: Some(connector),
            stop: stop.clone(),
        };
        Context::new().run(actor);
        PeerSender::new(main, urgent, stop, ended)
    }
}

impl Actor for PeerConnection {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        if let Some(connector) = self.connector.take() {
            let main = &connector.main;
            let span = crate::optional_span(
                || tracing::info_span!("dial", node = %main.local.node(), peer = %main.peer),
            );

            let address = ctx.address();
            let task = async move {
                connector.run().await;
                address.do_send(ConnectorEnded);
            };
            actix_rt::spawn(task.instrument(span));
        }
    }

    fn stopped(&mut self, _: &mut Self::Context) {
        self.stop.cancel();
    }
}

/// The connector's task has ended.
#[derive(Message)]
#[rtype(result = "()")]
struct ConnectorEnded;

impl Handler<ConnectorEnded> for PeerConnection {
    type Result = ();

    fn handle(&mut self, _: ConnectorEnded, ctx: &mut Self::Context) {
        ctx.stop();
    }
}

/// Whether the host responds, but nothing listens on the port.
fn is_connection_refused(error: &DialError) -> bool {
    let DialError::Connect { source, .. } = error else {
        return false;
    };
    source.kind() == io::ErrorKind::ConnectionRefused
}

/// Runs `work`, and returns `None` if it panics.
async fn catch_panic<T>(work: impl Future<Output = T>) -> Option<T> {
    AssertUnwindSafe(work).catch_unwind().await.ok()
}

struct Connector {
    /// The address of the current or last attempt, or an empty string if no address is known.
    address: String,
    /// The address of the last connection that was established.
    last_connected_address: String,
    main: Link,
    urgent: Link,
    event_recipient: Recipient<PeerEvent>,
    stop: CancellationToken,
    ended_token: CancellationToken,
    /// The time at which the current attempt connected, if it has.
    connected_at: Cell<Option<Instant>>,
    /// When the last connection was lost.
    lost_at: Cell<Option<Instant>>,
    /// Whether the log has reported the peer as lost or unavailable. Only then is a connection news to an operator.
    was_missed: Cell<bool>,
}

impl Connector {
    async fn run(mut self) {
        let _ended = self.ended_token.clone().drop_guard();
        let peer_connected = self.main.local.connect_notifier(self.main.peer);
        let mut backoff = Backoff::new(&self.main.limits);
        let mut repeats = RepeatFilter::default();

        loop {
            let was_connected = self.connected_at.take().is_some();
            if !was_connected {
                self.address = self.next_address();
            }
            if !self.address.is_empty() {
                self.main.queue.record_dial(&self.address);
            }

            let closer = CloseHandle::child_of(&self.stop);
            let outcome = catch_panic(self.connect_and_serve(&closer)).await;
            if self.stop.is_cancelled() {
                return;
            }
            let outcome = outcome.unwrap_or(ConnectionError::Lost(DisconnectReason::Panicked));

            // The tracing subscriber can panic while logging. The event is still sent if it does.
            catch_panic(async { self.log_error(&outcome, &mut repeats) }).await;
            let reported = catch_panic(self.report_error(outcome)).await;
            if reported.is_none() {
                catch_panic(self.report_error(ConnectionError::Lost(DisconnectReason::Panicked)))
                    .await;
            }

            let mut delay = backoff.next_delay();
            if let Some(at) = self.connected_at.get() {
                self.last_connected_address.clone_from(&self.address);
                if at.elapsed() > MIN_STABLE_DURATION {
                    backoff.reset();
                    delay = Duration::ZERO;
                }
            }

            tokio::select! {
                () = self.stop.cancelled() => return,
                () = tokio::time::sleep(delay) => {}
                () = peer_connected.notified() => {
                    let pause = Duration::from_micros(random_u64() % MAX_CONNECT_BACK_MICROS);
                    tokio::time::sleep(delay.min(pause)).await;
                }
            }
        }
    }

    /// Returns the next address to try, wrapping around at the end of the list.
    fn next_address(&self) -> String {
        let mut all = self.main.local.addresses(self.main.peer);
        if all.is_empty() {
            return String::new();
        }

        let next = match all.iter().position(|address| *address == self.address) {
            Some(last) => (last + 1) % all.len(),
            None => 0,
        };
        all.swap_remove(next)
    }

    /// Connects both links, and returns when the main one has ended.
    async fn connect_and_serve(&self, closer: &CloseHandle) -> ConnectionError {
        if self.address.is_empty() {
            return ConnectionError::Unreachable(DialError::NoAddress);
        }

        let main = &self.main;
        let mut connection = match main.connect(&self.address, closer).await {
            Ok(connection) => connection,
            Err(outcome) => return outcome,
        };

        let hello = connection.hello.clone();
        let open = main.open_queue(&connection);
        self.connected_at.set(Some(Instant::now()));
        if self.was_missed.get() {
            tracing::info!(address = %self.address, incarnation = %hello.incarnation, starts = hello.starts, "connected");
        } else {
            tracing::debug!(address = %self.address, incarnation = %hello.incarnation, starts = hello.starts, "connected");
        }

        let keep_urgent_connected =
            keep_connected(self.urgent.clone(), self.address.clone(), self.stop.clone());
        let urgent =
            AbortOnDropHandle::new(actix_rt::spawn(keep_urgent_connected.in_current_span()));

        let peer = main.peer;
        let run = async {
            // The connection stays open even if the recipient has stopped.
            let connected = PeerEvent::Connected { peer, hello };
            let _ = self.event_recipient.send(connected).await;
            main.send_until_closed(&mut connection).await
        };
        let (Ok(reason) | Err(reason)) = closer.run(run).await;

        drop(open);
        drop(connection);
        urgent.abort();
        // The result is always an error, because the task was aborted or has panicked. Either way, the task has ended.
        let _ = urgent.await;
        ConnectionError::Lost(reason)
    }

    async fn report_error(&self, outcome: ConnectionError) {
        #[cfg(test)]
        crate::tests::panic_if_requested(crate::tests::PanicPoint::Report);

        let peer = self.main.peer;
        let event = match outcome {
            ConnectionError::Refused(reason) => {
                self.main.queue.record_refusal();
                PeerEvent::Refused { peer, reason }
            }
            ConnectionError::Unreachable(reason) => PeerEvent::Unreachable {
                peer,
                refused: self.address == self.last_connected_address
                    && is_connection_refused(&reason),
                reason,
            },
            ConnectionError::Lost(reason) if self.connected_at.get().is_some() => PeerEvent::Lost {
                peer,
                reset: reason.is_reset(),
                reason,
            },
            ConnectionError::Lost(source) => PeerEvent::Unreachable {
                peer,
                refused: false,
                reason: DialError::Handshake {
                    address: self.address.clone(),
                    source,
                },
            },
        };

        tokio::select! {
            () = self.stop.cancelled() => {}
            _ = self.event_recipient.send(event) => {}
        }
    }

    fn log_error(&self, outcome: &ConnectionError, repeats: &mut RepeatFilter) {
        #[cfg(test)]
        crate::tests::panic_if_requested(crate::tests::PanicPoint::Log);

        let address = &self.address;
        let now = Instant::now();
        let may_be_restarting = self
            .lost_at
            .get()
            .is_some_and(|at| now - at < RESTART_GRACE_PERIOD);

        // The nodes of a new cluster start one after another, and the caller logs for which of them it waits.
        let is_forming = self.main.local.cluster().is_none();

        match outcome {
            ConnectionError::Unreachable(error) if may_be_restarting || is_forming => {
                tracing::debug!(%error, "cannot reach the peer");
            }
            ConnectionError::Unreachable(error) => {
                if let Some(suppressed) = repeats.allow(now, error.to_string()) {
                    self.was_missed.set(true);
                    tracing::info!(%error, suppressed, "cannot reach the peer");
                }
            }
            ConnectionError::Refused(reason @ Refusal::Joining) => {
                tracing::debug!(%address, %reason, "the connection was refused");
            }
            // Another node has replaced this peer, or this node was removed, and one side of the connection does not
            // know that yet.
            ConnectionError::Refused(
                reason @ (Refusal::NotMe { .. } | Refusal::Removed { .. }),
            ) => {
                if let Some(suppressed) = repeats.allow(now, reason.to_string()) {
                    self.was_missed.set(true);
                    tracing::info!(%address, %reason, suppressed, "the connection was refused");
                }
            }
            ConnectionError::Refused(reason) => {
                if let Some(suppressed) = repeats.allow(now, reason.to_string()) {
                    self.was_missed.set(true);
                    tracing::warn!(%address, %reason, suppressed, "the connection was refused");
                }
            }
            ConnectionError::Lost(reason @ DisconnectReason::Panicked) => {
                tracing::error!(%address, %reason, "connection lost");
            }
            ConnectionError::Lost(reason) => {
                repeats.reset();
                self.lost_at.set(Some(now));
                self.was_missed.set(true);
                if matches!(reason, DisconnectReason::Malformed(_)) {
                    tracing::warn!(%address, %reason, "connection lost");
                } else {
                    // The caller that owns this connection logs the loss, so the debug level is enough here.
                    tracing::debug!(%address, %reason, "connection lost");
                }
            }
        }
    }
}
