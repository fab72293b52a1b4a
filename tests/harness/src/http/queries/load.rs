//! Clients that use the documents of `documents` as registers, and record a history.
//!
//! Invariants:
//! - All calls run on one runtime, because a client merges only such calls.
//! - No value is written twice, so an answer that belongs to another register is not linearizable.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use futures_util::future::try_join_all;
use processes::lock;
use raft_http::Client;
use raft_http::wire::Json;
use serde_json::{Value, json};
use test_support::TIMEOUT;
use tokio::runtime;
use tokio::time::sleep;

use crate::http::cluster::Program;
use crate::linear::{Answer, Call, INITIAL_VALUE, Operation};
use crate::random::Random;

const REGISTER_COUNT: u64 = 4;
const QUERIES_PER_BURST: usize = 8;
const MAX_PAUSE_MS: u64 = 40;
/// Each client has a reader for each timeout. The short ones keep new queries arriving at a node that cannot answer.
/// The long one lets queries outlast a fault, and ensures progress on a slow machine.
const READ_TIMEOUTS: [Duration; 3] = [Duration::from_millis(100), Duration::from_secs(2), TIMEOUT];

pub(super) struct Load {
    started_at: Instant,
    random: Mutex<Random>,
    next_value: AtomicU64,
    should_stop: AtomicBool,
    history: Mutex<Vec<Operation>>,
}

impl Load {
    pub(super) fn new(random: Random) -> Self {
        Self {
            started_at: Instant::now(),
            random: Mutex::new(random),
            next_value: AtomicU64::new(INITIAL_VALUE + 1),
            should_stop: AtomicBool::new(false),
            history: Mutex::default(),
        }
    }

    /// Runs the clients until [`stop`](Self::stop) is called, and returns their history. Each node has a client that
    /// stays with it during a fault. One further client moves between the nodes.
    pub(super) fn run(&self, addresses: &[SocketAddr]) -> Result<Vec<Operation>> {
        let mut clients = vec![Client::new(addresses)?];
        for address in addresses {
            clients.push(Client::new([address])?);
        }

        let mut writers = Vec::new();
        let mut readers = Vec::new();
        for (client_id, client) in (0..).zip(&clients) {
            writers.push(self.run_writer(client_id, client.with_timeout(TIMEOUT)));
            for timeout in READ_TIMEOUTS {
                readers.push(self.run_reader(client_id, client.with_timeout(timeout)));
            }
        }

        let runtime = runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        runtime
            .block_on(async { tokio::try_join!(try_join_all(writers), try_join_all(readers)) })?;
        Ok(lock(&self.history).clone())
    }

    pub(super) fn stop(&self) {
        self.should_stop.store(true, Ordering::Relaxed);
    }

    pub(super) fn acknowledged_writes(&self) -> usize {
        lock(&self.history)
            .iter()
            .filter(|operation| matches!(operation.answer, Some((_, Answer::Written))))
            .count()
    }

    async fn run_writer(&self, client_id: u64, client: Client) -> Result<()> {
        while !self.should_stop.load(Ordering::Relaxed) {
            self.write(client_id, &client).await?;
            self.pause().await;
        }
        Ok(())
    }

    async fn run_reader(&self, client_id: u64, client: Client) -> Result<()> {
        while !self.should_stop.load(Ordering::Relaxed) {
            let burst = (0..QUERIES_PER_BURST).map(|_| self.read(client_id, &client));
            try_join_all(burst).await?;
            self.pause().await;
        }
        Ok(())
    }

    async fn write(&self, client_id: u64, client: &Client) -> Result<()> {
        let key = lock(&self.random).below(REGISTER_COUNT);
        let value = self.next_value.fetch_add(1, Ordering::Relaxed);
        let command = Program::Documents.command(&key.to_string(), &value.to_string());

        let called = self.elapsed_nanos();
        let outcome = client.propose(Json::new(&command)?).await;
        let answered = self.elapsed_nanos();

        lock(&self.history).push(Operation {
            client_id,
            key,
            call: Call::Write(value),
            called,
            answer: outcome.is_ok().then_some((answered, Answer::Written)),
        });
        Ok(())
    }

    async fn read(&self, client_id: u64, client: &Client) -> Result<()> {
        let key = lock(&self.random).below(REGISTER_COUNT);
        let query = json!({"Get": {"id": key.to_string()}});

        let called = self.elapsed_nanos();
        let outcome = client.query(&query).await;
        let answered = self.elapsed_nanos();

        // A failed read has no effect, so it is left out of the history.
        let Ok(answer) = outcome else {
            return Ok(());
        };
        let value = match answer.value.parse()? {
            Value::Null => INITIAL_VALUE,
            found => found["document"]
                .as_str()
                .context("an answer has no document")?
                .parse()?,
        };

        lock(&self.history).push(Operation {
            client_id,
            key,
            call: Call::Read,
            called,
            answer: Some((answered, Answer::Value(value))),
        });
        Ok(())
    }

    async fn pause(&self) {
        let pause_ms = lock(&self.random).below(MAX_PAUSE_MS);
        sleep(Duration::from_millis(pause_ms)).await;
    }

    fn elapsed_nanos(&self) -> u64 {
        self.started_at.elapsed().as_nanos() as u64
    }
}
