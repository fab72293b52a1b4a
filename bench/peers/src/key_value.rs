//! The load on another system's key-value store. As with `bench run --state`, all keys are written before the
//! measurement, and then each command overwrites a random one.

use std::future::Future;

use anyhow::{Context as _, Result};
use bench_common::Row;
use bytes::Bytes;
use processes::CommandGenerator;
use tokio::task::JoinSet;

use crate::load::{Client, Job, KEY_BYTES, run_closed_loop};

/// The number of clients that write the keys before the measurement.
const FILLING_CLIENTS: usize = 256;

/// A connection to a key-value store. Clones share the connection.
pub(crate) trait Store: Clone + Send + 'static {
    /// Writes one value, and waits for the response.
    fn write(&mut self, key: String, value: Bytes) -> impl Future<Output = Result<()>> + Send;
}

/// Fills `store` unless an earlier job has done so, and measures it.
pub(crate) async fn measure(store: impl Store, job: &Job) -> Result<Row> {
    let writer = Writer {
        store,
        keys: job.keys,
        values: CommandGenerator::new(job.load.payload - KEY_BYTES, false),
    };
    if !job.filled {
        writer.fill().await.context("cannot fill the store")?;
    }
    run_closed_loop(vec![writer; job.load.clients], job).await
}

#[derive(Clone)]
struct Writer<S> {
    store: S,
    keys: usize,
    values: CommandGenerator,
}

impl<S: Store> Writer<S> {
    async fn write(&mut self, number: usize) -> Result<()> {
        let key = format!("{number:0KEY_BYTES$}");
        self.store.write(key, self.values.next()).await
    }

    async fn fill(&self) -> Result<()> {
        let mut tasks = JoinSet::new();
        for first in 0..FILLING_CLIENTS {
            let mut writer = self.clone();
            tasks.spawn(async move {
                for number in (first..writer.keys).step_by(FILLING_CLIENTS) {
                    writer.write(number).await?;
                }
                Ok(())
            });
        }
        tasks.join_all().await.into_iter().collect()
    }
}

impl<S: Store> Client for Writer<S> {
    async fn commit(&mut self) -> Result<()> {
        self.write(fastrand::usize(..self.keys)).await
    }
}
