//! Waits for a condition in a task of Tokio.

use std::fmt::Display;
use std::time::Instant;

use crate::TIMEOUT;
use crate::wait::poll_interval;

/// Calls `poll` until it returns a value. Panics after [`TIMEOUT`], even if a call hangs.
pub async fn wait_for<T>(what: impl Display, mut poll: impl AsyncFnMut() -> Option<T>) -> T {
    let began = Instant::now();
    let polling = async {
        loop {
            if let Some(found) = poll().await {
                return found;
            }
            tokio::time::sleep(poll_interval(began.elapsed())).await;
        }
    };
    let found = tokio::time::timeout(TIMEOUT, polling).await;
    found.unwrap_or_else(|_| panic!("timed out waiting for {what}"))
}

/// Calls `holds` until it returns `true`. Panics after [`TIMEOUT`].
pub async fn wait_until(what: impl Display, mut holds: impl AsyncFnMut() -> bool) {
    wait_for(what, async || holds().await.then_some(())).await;
}

/// Awaits `work`. Panics after [`TIMEOUT`].
pub async fn in_time<T>(work: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(TIMEOUT, work).await;
    done.expect("timed out")
}
