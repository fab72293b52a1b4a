//! The closed loop: each client sends a request, waits for the response, and sends the next one.

use std::cell::RefCell;
use std::time::{Duration, Instant};

use anyhow::Result;
use bench_common::{MeasurementWindow, Responses};

/// The pause after a failed request, because an immediate retry would probably fail too.
pub(super) const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(10);

/// Runs `clients` in the current task until `window` ends. Only responses received during `window` count. A client is a
/// function that makes one request, and returns the number of its commands.
pub(super) async fn run_closed_loop(
    clients: impl Iterator<Item = impl AsyncFnMut() -> Result<u64, String>>,
    window: MeasurementWindow,
) -> Result<Responses> {
    // A `RefCell` is enough, because all clients run in one task and never hold a borrow across an await.
    let responses = RefCell::new(Responses::new()?);
    let loops = clients.map(|send| run_client(send, window, &responses));
    // Disable tokio's cooperative scheduling budget. With the budget, most clients would be polled without making
    // progress.
    tokio::task::unconstrained(futures_util::future::join_all(loops)).await;
    Ok(responses.into_inner())
}

async fn run_client(
    mut send: impl AsyncFnMut() -> Result<u64, String>,
    window: MeasurementWindow,
    responses: &RefCell<Responses>,
) {
    let mut sent_at = Instant::now();
    loop {
        let outcome = send().await;
        let now = Instant::now();
        let failed = outcome.is_err();
        responses
            .borrow_mut()
            .record(outcome, now - sent_at, window.contains(now));
        responses.borrow_mut().record_arrival(now, window);
        if now >= window.end {
            return;
        }
        // The next request follows immediately, so the clock need not be read again.
        sent_at = now;
        if failed {
            tokio::time::sleep(PAUSE_AFTER_ERROR).await;
            sent_at = Instant::now();
        }
    }
}
