//! The load on another system's key-value store. As with `bench run --state`, all keys are written before the
//! measurement, and then each request overwrites or reads a random key.

use std::future::Future;
use std::sync::Arc;

use anyhow::{Context as _, Result, bail};
use bench_common::{Operation, Puts, Row, WrittenValues};
use tokio::task::JoinSet;

use crate::load::{Client, Job, run_closed_loop};

/// The number of clients that write the keys before the measurement.
const FILLING_CLIENTS: usize = 32;

/// A key and its value.
pub(crate) type Put = (String, String);

/// A connection to a key-value store. Clones share the connection.
pub(crate) trait Store: Clone + Send + 'static {
    /// Writes one value, and waits for the response.
    fn write(&mut self, put: Put) -> impl Future<Output = Result<()>> + Send;

    /// Writes up to [`batch_size`] different keys, in one transaction if the store has transactions.
    fn write_batch(&mut self, puts: Vec<Put>) -> impl Future<Output = Result<()>> + Send {
        async {
            for put in puts {
                self.write(put).await?;
            }
            Ok(())
        }
    }

    /// Reads a value back, or returns `None` if the store's values are not checked.
    fn read_back(&mut self, _key: String) -> impl Future<Output = Result<Option<String>>> + Send {
        async { Ok(None) }
    }

    /// Reads without contacting another node. A missing key is an error.
    fn read_stale(&mut self, _key: String) -> impl Future<Output = Result<()>> + Send {
        async { bail!("the stale reads of this store are not compared") }
    }

    /// Makes a linearizable read. A missing key is an error.
    fn read(&mut self, _key: String) -> impl Future<Output = Result<()>> + Send {
        async { bail!("the reads of this store are not compared") }
    }
}

/// Returns the number of puts in a transaction that stays within etcd's default limits.
pub(crate) fn batch_size(job: &Job) -> usize {
    ((1 << 20) / job.load.payload).clamp(1, 128)
}

/// Fills `store` unless an earlier job has done so, and measures it.
pub(crate) async fn measure(store: impl Store, job: &Job) -> Result<Row> {
    let mut client = StoreClient {
        store,
        written: Arc::default(),
        puts: Puts::new(job.keys as u64, job.load.payload, false),
        operation: job.load.operation,
    };
    if !job.filled {
        client
            .fill(job.keys, batch_size(job))
            .await
            .context("cannot fill the store")?;
    }
    let row = run_closed_loop(vec![client.clone(); job.load.clients], job).await?;
    for key in client.written.keys() {
        if let Some(value) = client.store.read_back(key.clone()).await? {
            client.written.check(&key, &value)?;
        }
    }
    Ok(row)
}

#[derive(Clone)]
struct StoreClient<S> {
    store: S,
    written: Arc<WrittenValues>,
    puts: Puts,
    operation: Operation,
}

impl<S: Store> StoreClient<S> {
    async fn fill(&self, keys: usize, batch_size: usize) -> Result<()> {
        let mut tasks = JoinSet::new();
        for client in 0..FILLING_CLIENTS {
            let mut store = self.store.clone();
            let puts = self.puts.clone();
            tasks.spawn(async move {
                for first in (client * batch_size..keys).step_by(FILLING_CLIENTS * batch_size) {
                    let batch = (first..keys.min(first + batch_size))
                        .map(|number| {
                            let (key, value) = puts.with_key(number as u64);
                            (key, value.to_owned())
                        })
                        .collect();
                    store.write_batch(batch).await?;
                }
                Ok(())
            });
        }
        tasks.join_all().await.into_iter().collect()
    }
}

impl<S: Store> Client for StoreClient<S> {
    async fn commit(&mut self) -> Result<()> {
        let (key, value) = self.puts.next();
        match self.operation {
            Operation::Propose => {
                self.written.record(&key, value);
                self.store.write((key, value.to_owned())).await
            }
            Operation::StaleRead => self.store.read_stale(key).await,
            Operation::Read => self.store.read(key).await,
        }
    }
}
