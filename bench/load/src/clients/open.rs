//! The open loop: the rate alone determines when each proposal is due, and latency is measured from that time.
//!
//! A closed loop stops sending while the system stalls, and so omits exactly the latencies that users would have seen
//! (coordinated omission). Here a stall does not shift the schedule:
//! - every proposal that is due during the measurement counts, however late it is answered;
//! - a proposal that is still unsent at the end, because too many are in flight, is recorded with the time it has
//!   waited so far, which underestimates its latency.
//!
//! A dedicated thread paces the proposals, because the runtime's timers are too coarse. A second thread waits for the
//! responses.

use std::future::Future;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow};
use bench_common::{MeasurementWindow, Responses};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::sync::mpsc;

/// The minimum time that the pacing thread sleeps. The operating system cannot sleep for less anyway.
const MIN_SLEEP: Duration = Duration::from_micros(50);

/// Sends `rate` requests per second until `window` ends, with at most `in_flight` outstanding, and waits for all
/// responses.
pub(super) fn run_open_loop<F>(
    send: impl Fn() -> F + Send + 'static,
    rate: u64,
    in_flight: usize,
    window: MeasurementWindow,
) -> Result<Responses>
where
    F: Future<Output = Result<(), String>> + Send + 'static,
{
    // The `in_flight` limit is split: half of the requests may wait in the channel, and `record_all` polls the
    // other half.
    let (sent, pending) = mpsc::channel(in_flight.div_ceil(2));
    let max_outstanding = (in_flight / 2).max(1);
    let pacer = thread::Builder::new()
        .name("pacer".into())
        .spawn(move || send_on_schedule(&send, rate, window, &sent))?;

    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .context("cannot start a runtime")?;
    let mut responses = Responses::new()?;
    runtime.block_on(record_all(pending, max_outstanding, window, &mut responses));

    let unsent = pacer.join().map_err(|_| anyhow!("the pacer panicked"))?;
    for due in unsent {
        if window.contains(due) {
            responses.record_latency(1, window.end - due);
        }
    }
    Ok(responses)
}

/// Returns the times at which requests are due, beginning at `start`.
fn due_times(start: Instant, rate: u64) -> impl Iterator<Item = Instant> {
    let rate = u128::from(rate.max(1));
    (0u128..).map(move |n| {
        let nanos = n * 1_000_000_000 / rate;
        start + Duration::from_nanos(nanos as u64)
    })
}

/// Sends each request at its scheduled time, or later if too many requests are in flight. Returns the scheduled times
/// of the requests that were never sent.
fn send_on_schedule<F>(
    send: &impl Fn() -> F,
    rate: u64,
    window: MeasurementWindow,
    sent: &mpsc::Sender<(Instant, F)>,
) -> Vec<Instant> {
    let mut moments = due_times(Instant::now(), rate).take_while(|due| *due < window.end);
    let mut unsent = Vec::new();
    for due in moments.by_ref() {
        loop {
            let now = Instant::now();
            if due <= now {
                break;
            }
            thread::sleep((due - now).max(MIN_SLEEP));
        }
        // Reserve room in the channel before sending the request, so that the response to every sent request can be
        // awaited.
        let Some(slot) = reserve_slot(sent, window.end) else {
            unsent.push(due);
            break;
        };
        slot.send((due, send()));
    }
    unsent.extend(moments);
    unsent
}

/// Waits for a free slot in the channel. Returns `None` if there is none before `until`.
fn reserve_slot<T>(sent: &mpsc::Sender<T>, until: Instant) -> Option<mpsc::Permit<'_, T>> {
    loop {
        match sent.try_reserve() {
            Ok(slot) => return Some(slot),
            Err(mpsc::error::TrySendError::Closed(())) => return None,
            Err(mpsc::error::TrySendError::Full(())) if Instant::now() >= until => return None,
            Err(mpsc::error::TrySendError::Full(())) => thread::sleep(MIN_SLEEP),
        }
    }
}

async fn record_all<F>(
    mut pending: mpsc::Receiver<(Instant, F)>,
    max_outstanding: usize,
    window: MeasurementWindow,
    responses: &mut Responses,
) where
    F: Future<Output = Result<(), String>>,
{
    let mut outstanding = FuturesUnordered::new();
    let mut more = true;
    while more || !outstanding.is_empty() {
        tokio::select! {
            biased;
            Some((due, outcome)) = outstanding.next() => record_response(due, outcome, window, responses),
            request = pending.recv(), if more && outstanding.len() < max_outstanding => match request {
                Some((due, answer)) => outstanding.push(async move { (due, answer.await) }),
                None => more = false,
            },
        }
    }
}

fn record_response(
    due: Instant,
    outcome: Result<(), String>,
    window: MeasurementWindow,
    responses: &mut Responses,
) {
    let now = Instant::now();
    match outcome {
        Ok(()) => {
            responses.record_successes(1, window.contains(now));
            if window.contains(due) {
                responses.record_latency(1, now - due);
            }
        }
        Err(error) => responses.record_error(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REQUESTS_PER_SECOND: u64 = 2_000;

    fn upcoming_window() -> MeasurementWindow {
        // The delay before the measurement starts is long enough for a thread to start on a busy machine.
        let start = Instant::now() + Duration::from_millis(500);
        MeasurementWindow {
            start,
            end: start + Duration::from_millis(500),
        }
    }

    #[test]
    fn the_schedule_follows_the_rate_without_drift() {
        let start = Instant::now();
        let mut moments = due_times(start, 3);
        assert_eq!(moments.next(), Some(start));
        assert_eq!(
            moments.next(),
            Some(start + Duration::from_nanos(333_333_333))
        );
        assert_eq!(moments.nth(1), Some(start + Duration::from_secs(1)));
        assert_eq!(
            due_times(start, 7).nth(7_000_000),
            Some(start + Duration::from_secs(1_000_000))
        );
    }

    #[test]
    fn a_stall_delays_every_request_that_was_due_during_it() {
        let window = upcoming_window();
        // The fake system responds immediately, except during a stall of 200 ms in the middle of the measurement.
        let stall = window.start + Duration::from_millis(150);
        let over = stall + Duration::from_millis(200);
        let send = move || async move {
            if (stall..over).contains(&Instant::now()) {
                // Blocking the thread also delays all later requests, as a real stall would.
                thread::sleep(over.saturating_duration_since(Instant::now()));
            }
            Ok(())
        };
        let responses = run_open_loop(send, REQUESTS_PER_SECOND, 10_000, window).unwrap();
        let measured = responses.summarize(Duration::from_millis(500), Some(REQUESTS_PER_SECOND));
        // Two fifths of the requests were due during the stall, and waited 100 ms on average. A closed loop with one
        // client would record only one such latency in a thousand.
        assert!(measured.p90_us > 120_000, "{measured:?}");
        assert!(measured.max_us > 190_000, "{measured:?}");
        assert_eq!(measured.errors, 0);
        assert!(measured.commits_in_all >= 900, "{measured:?}");
    }

    #[test]
    fn unsent_requests_are_recorded_and_the_rate_is_not_sustained() {
        let window = upcoming_window();
        let end = window.end;
        // No request completes before the measurement ends, and only two may be in flight.
        let send = move || async move {
            let left = end.saturating_duration_since(Instant::now());
            thread::sleep(left + Duration::from_millis(1));
            Ok(())
        };
        let responses = run_open_loop(send, REQUESTS_PER_SECOND, 2, window).unwrap();
        let measured = responses.summarize(Duration::from_millis(500), Some(REQUESTS_PER_SECOND));
        assert!(!measured.held, "{measured:?}");
        assert_eq!(measured.commits, 0);
        // The earliest requests waited for almost the whole 500 ms measurement, so their latency must show it.
        assert!(measured.max_us > 490_000, "{measured:?}");
        assert!(
            (200_000..300_000).contains(&measured.median_us),
            "{measured:?}"
        );
    }
}
