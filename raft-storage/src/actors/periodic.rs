//! Periodic work for the actors of a node.
//!
//! Invariant: a run that was missed is skipped. actix's `run_interval` repeats all missed runs before the actor handles
//! further messages, so a node that is short of processor time would fall further and further behind.

use std::time::Duration;

use actix::clock::Instant;
use actix::{Actor, AsyncContext, Context};

/// Runs `task` once in each `interval`, until the actor stops.
pub fn run_periodically<A: Actor<Context = Context<A>>>(
    ctx: &mut Context<A>,
    interval: Duration,
    task: fn(&mut A, &mut Context<A>),
) {
    schedule_after(Instant::now(), ctx, interval, task);
}

/// Schedules the run that follows the run that was due at `previous`.
fn schedule_after<A: Actor<Context = Context<A>>>(
    previous: Instant,
    ctx: &mut Context<A>,
    interval: Duration,
    task: fn(&mut A, &mut Context<A>),
) {
    let now = Instant::now();
    let mut next = previous + interval;
    if next <= now {
        next = now + interval;
    }

    ctx.run_later(next - now, move |actor, ctx| {
        task(actor, ctx);
        schedule_after(next, ctx, interval, task);
    });
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use test_support::asynchronous::wait_until;

    use super::*;

    const INTERVAL: Duration = Duration::from_millis(10);

    /// Records when each run of its task ends.
    struct Recorder(Arc<Mutex<Vec<Instant>>>);

    impl Actor for Recorder {
        type Context = Context<Self>;

        fn started(&mut self, ctx: &mut Context<Self>) {
            run_periodically(ctx, INTERVAL, |recorder, _| {
                let mut runs = recorder.0.lock().unwrap();
                if runs.is_empty() {
                    std::thread::sleep(20 * INTERVAL);
                }
                runs.push(Instant::now());
            });
        }
    }

    #[actix::test]
    async fn runs_that_were_missed_during_a_stall_are_skipped() {
        let runs = Arc::new(Mutex::new(Vec::new()));
        let _recorder = Recorder(runs.clone()).start();
        wait_until("eleven runs", async || runs.lock().unwrap().len() > 10).await;

        let runs = runs.lock().unwrap();
        assert!(runs[10] - runs[0] >= 10 * INTERVAL, "{runs:?}");
    }
}
