//! The state of a connection, which tells a handler that its client has gone or that the server stops.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::time::{Instant, sleep};

/// A client that has only closed its sending half looks like one that has gone, so a query continues for this long.
const HALF_CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) enum Phase {
    /// No request has begun since this time, or the client has closed its half of the connection.
    Idle(Instant),
    /// The connection has been waiting for complete headers since this time. The wait begins when the connection opens,
    /// or when the first bytes of a request arrive.
    Headers(Instant),
    Handling,
    /// The response is complete, but a part of it is still in a buffer.
    Flushing,
}

/// What a connection is doing.
#[derive(Clone)]
pub(crate) struct Activity(Arc<ActivityState>);

struct ActivityState {
    phase: Mutex<Phase>,
    is_overdue: AtomicBool,
}

impl Activity {
    pub(crate) fn new() -> Self {
        Self(Arc::new(ActivityState {
            phase: Phase::Headers(Instant::now()).into(),
            is_overdue: AtomicBool::new(false),
        }))
    }

    pub(crate) fn phase(&self) -> MutexGuard<'_, Phase> {
        raft_net::lock(&self.0.phase)
    }

    pub(crate) fn set_overdue(&self) {
        self.0.is_overdue.store(true, Relaxed);
    }

    /// Waits until the server stops, and the request must be answered at once.
    ///
    /// This works only in the connection's task, which sets the flag and then polls the handler. So a handler that waits
    /// for this can always answer before the connection does.
    pub(crate) async fn overdue(&self) {
        let check = |_: &mut Context<'_>| {
            if self.0.is_overdue.load(Relaxed) {
                Poll::Ready(())
            } else {
                Poll::Pending
            }
        };
        poll_fn(check).await;
    }

    /// Waits until the client has closed the connection, and has had [`HALF_CLOSE_TIMEOUT`] to receive a response. A
    /// request's handler must call this: waking its task makes hyper flush the socket, which notices the close.
    pub(crate) async fn client_gone(&self) {
        while self
            .idle_since()
            .is_none_or(|since| since.elapsed() < HALF_CLOSE_TIMEOUT)
        {
            sleep(HALF_CLOSE_TIMEOUT / 4).await;
        }
    }

    /// Returns the time since which the connection has been waiting for a request, or `None` if it is not waiting.
    pub(crate) fn idle_since(&self) -> Option<Instant> {
        match *self.phase() {
            Phase::Idle(since) | Phase::Headers(since) => Some(since),
            Phase::Handling | Phase::Flushing => None,
        }
    }
}
