//! Shares a node's thread between incoming TLS handshakes and replication.
//!
//! Anyone can make this node compute a signature, so a flood of handshakes could otherwise stop replication.
//!
//! Invariants:
//! - Handshakes are polled one at a time, in the order of their requests, and other tasks run between two polls.
//! - A pause follows each slow poll. A commit takes many rounds of the scheduler, and would otherwise wait for a
//!   signature in each of them.

use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::task::ready;
use std::time::Duration;

use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{Instant, sleep_until};

/// A poll is slow if it takes at least this long. Pauses after shorter polls would make handshakes queue needlessly.
const SLOW_POLL: Duration = Duration::from_millis(1);
/// How long no handshake is polled after a slow poll. The time is fixed, so that it adds little to a peer's wait on a
/// busy machine.
const PAUSE: Duration = Duration::from_millis(3);

/// The queue of the handshakes that wait to be polled.
#[derive(Default)]
pub(super) struct HandshakeTurns {
    /// The end of the pause, if the last poll was slow. Every value is valid, so this is unwind safe.
    paused_until: AssertUnwindSafe<Mutex<Option<Instant>>>,
}

impl HandshakeTurns {
    /// Runs `handshake`, and waits for its turn before each poll.
    pub(super) async fn run<F: Future>(&self, handshake: F) -> F::Output {
        let mut turn = pin!(self.wait_for_turn());
        let mut handshake = pin!(handshake);
        poll_fn(|context| {
            let mut paused_until = ready!(turn.as_mut().poll(context));
            turn.set(self.wait_for_turn());

            let began = Instant::now();
            let result = handshake.as_mut().poll(context);
            let was_slow = began.elapsed() >= SLOW_POLL;
            *paused_until = was_slow.then(|| Instant::now() + PAUSE);
            result
        })
        .await
    }

    async fn wait_for_turn(&self) -> MutexGuard<'_, Option<Instant>> {
        // The lock is held across the yield, so the scheduler polls only one handshake per round.
        let paused_until = self.paused_until.lock().await;
        tokio::task::yield_now().await;

        if let Some(until) = *paused_until {
            sleep_until(until).await;
        }
        paused_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[actix_rt::test]
    async fn a_pause_follows_a_slow_poll() {
        let turns = HandshakeTurns::default();
        let slow_handshake = async {
            std::thread::sleep(SLOW_POLL);
            Instant::now()
        };

        let first_ended = turns.run(slow_handshake).await;
        let second_began = turns.run(async { Instant::now() }).await;

        assert!(second_began - first_ended >= PAUSE);
    }
}
