//! Measures the cost of a message within a thread and between threads.
//!
//! Each loop runs within an actor system, and ends when everything that was sent has been handled.

use actix::prelude::*;
use anyhow::{Context as _, Result};
use tokio::sync::oneshot;

/// An actor that counts the items it receives.
#[derive(Default)]
struct CountingActor(u64);

impl Actor for CountingActor {
    type Context = Context<Self>;
}

/// A message with one or more items and no response.
#[derive(Message)]
#[rtype(result = "()")]
struct AddItems(Vec<u64>);

/// Requests the number of items received so far.
#[derive(Message)]
#[rtype(result = "u64")]
struct GetCount;

/// A request whose response is sent through a oneshot channel.
#[derive(Message)]
#[rtype(result = "()")]
struct OneshotRequest(oneshot::Sender<u64>);

impl Handler<AddItems> for CountingActor {
    type Result = ();

    fn handle(&mut self, AddItems(items): AddItems, _: &mut Self::Context) {
        self.0 += items.len() as u64;
    }
}

impl Handler<GetCount> for CountingActor {
    type Result = u64;

    fn handle(&mut self, _: GetCount, _: &mut Self::Context) -> u64 {
        self.0
    }
}

impl Handler<OneshotRequest> for CountingActor {
    type Result = ();

    fn handle(&mut self, OneshotRequest(answer): OneshotRequest, _: &mut Self::Context) {
        self.0 += 1;
        // The receiver may have been dropped.
        let _ = answer.send(self.0);
    }
}

/// The mailbox of an actor that runs on this thread or on a separate one.
pub struct Mailbox {
    addr: Addr<CountingActor>,
    arbiter: Option<Arbiter>,
}

impl Mailbox {
    /// Starts the actor on this thread. Like all methods of this type, it needs a running actor system.
    #[must_use]
    pub fn on_this_thread() -> Self {
        Self {
            addr: CountingActor::default().start(),
            arbiter: None,
        }
    }

    /// Starts the actor on a new thread, which stops when the mailbox is dropped.
    #[must_use]
    pub fn on_new_thread() -> Self {
        let arbiter = Arbiter::new();
        Self {
            addr: CountingActor::start_in_arbiter(&arbiter.handle(), |_| CountingActor::default()),
            arbiter: Some(arbiter),
        }
    }

    /// Sends `messages` messages of `size` items with `do_send`. At most 1,024 are in flight.
    ///
    /// # Errors
    /// The actor has stopped.
    pub async fn do_send(&self, messages: usize, size: usize) -> Result<()> {
        let mut left = messages;
        while left > 0 {
            let count = left.min(1024);
            for _ in 0..count {
                self.addr.do_send(AddItems(vec![7; size]));
            }
            self.addr
                .send(GetCount)
                .await
                .context("the actor did not respond")?;
            left -= count;
        }
        Ok(())
    }

    /// Sends `requests` requests with `send`, and waits for each response before the next request.
    ///
    /// # Errors
    /// The actor has stopped.
    pub async fn run_round_trips(&self, requests: usize) -> Result<()> {
        for _ in 0..requests {
            self.addr
                .send(GetCount)
                .await
                .context("the actor did not respond")?;
        }
        Ok(())
    }

    /// Sends `requests` requests with `do_send`, 64 at a time. The responses arrive through oneshot channels.
    ///
    /// # Errors
    /// The actor has stopped.
    pub async fn send_oneshot_requests(&self, requests: usize) -> Result<()> {
        let mut left = requests;
        while left > 0 {
            let count = left.min(64);
            let ask = |_| {
                let (answer, answered) = oneshot::channel();
                self.addr.do_send(OneshotRequest(answer));
                answered
            };
            let answers: Vec<_> = (0..count).map(ask).collect();
            for answer in answers {
                answer.await.context("the actor did not respond")?;
            }
            left -= count;
        }
        Ok(())
    }
}

impl Drop for Mailbox {
    fn drop(&mut self) {
        if let Some(arbiter) = self.arbiter.take() {
            arbiter.stop();
            // If the thread panicked, it has already printed the message.
            let _ = arbiter.join();
        }
    }
}
