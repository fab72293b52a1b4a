//! Lets one task close a connection that another task is running.

use std::sync::{Arc, OnceLock};

use tokio_util::sync::CancellationToken;

use crate::{DisconnectReason, Refusal};

/// The reason for which a connection is closed from outside its own task.
#[derive(Clone, Debug)]
pub(crate) enum CloseReason {
    Replaced,
    PeerRefused(Refusal),
    Evicted,
}

/// A handle with which any task can close a connection. All clones refer to the same connection.
#[derive(Clone, Debug)]
pub(crate) struct CloseHandle {
    token: CancellationToken,
    reason: Arc<OnceLock<CloseReason>>,
}

impl CloseHandle {
    /// Creates a close handle for a connection that also ends when `stop` is cancelled.
    pub(crate) fn child_of(stop: &CancellationToken) -> Self {
        Self {
            token: stop.child_token(),
            reason: Arc::default(),
        }
    }

    /// Closes the connection. If this is called more than once, the first reason wins.
    pub(crate) fn close(&self, reason: CloseReason) {
        let _ = self.reason.set(reason);
        self.token.cancel();
    }

    /// Waits until the connection is asked to close, and returns the reason.
    pub(crate) async fn closed(&self) -> DisconnectReason {
        self.token.cancelled().await;
        match self.reason.get() {
            None => DisconnectReason::Stopped,
            Some(CloseReason::Replaced) => DisconnectReason::Replaced,
            Some(CloseReason::Evicted) => DisconnectReason::Evicted,
            Some(CloseReason::PeerRefused(refusal)) => {
                DisconnectReason::Contradicted(refusal.clone())
            }
        }
    }

    /// Runs `work`. If the connection is closed first, this drops `work` and returns the reason.
    pub(crate) async fn run<F: Future>(&self, work: F) -> Result<F::Output, DisconnectReason> {
        tokio::select! {
            biased;
            reason = self.closed() => Err(reason),
            result = work => Ok(result),
        }
    }
}
