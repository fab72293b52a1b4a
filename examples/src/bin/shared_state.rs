//! Counts the visits of pages in a map behind a lock, which the program shares with its node. Programs that were written
//! for riteraft have this shape, with an async `apply`.

use std::collections::HashMap;
use std::io;
use std::process::ExitCode;
use std::sync::Arc;

use raft_actor::{
    ApplyError, EntryContext, Fatal, FingerprintWriter, Propose, Raft, SnapshotWriter,
    StateMachine, block_on, fingerprint_of, read_snapshot, write_snapshot,
};
use raft_http::axum::{Router, routing::post};
use raft_http::wire::Problem;
use raft_http::{Api, Right, Service};
use serde::{Deserialize, Serialize};
use tokio::sync::RwLock;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Visits {
    count: u64,
    last_unix_ms: u64,
}

/// The program and the node each have a clone, and share the map. Only the node changes it.
#[derive(Clone, Default)]
struct Store(Arc<RwLock<HashMap<String, Visits>>>);

impl Store {
    async fn record(&self, page: String, unix_ms: u64) -> u64 {
        let mut pages = self.0.write().await;
        let visits = pages.entry(page).or_default();
        visits.count += 1;
        visits.last_unix_ms = unix_ms;
        visits.count
    }

    async fn get(&self, page: &str) -> Visits {
        self.0.read().await.get(page).copied().unwrap_or_default()
    }
}

impl StateMachine for Store {
    /// The page that was visited.
    type Command = String;
    type Response = u64;

    fn apply(&mut self, at: EntryContext, page: String) -> Result<u64, ApplyError> {
        // Unlike the system's clock, the entry's time is the same on every node and in every replay.
        let Some(unix_ms) = at.unix_time_ms() else {
            return Err(ApplyError::new("the cluster has no time of day yet"));
        };
        Ok(block_on(self.record(page, unix_ms)))
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&*block_on(self.0.read()))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        // Replace the map, and not the `Arc`, so that the program's clones see the restored state.
        let pages = read_snapshot(from)?;
        *block_on(self.0.write()) = pages;
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(Some(fingerprint_of(&*block_on(self.0.read()))))
    }
}

/// Records a visit, and then reads the program's own clone of the store.
async fn visit(raft: &Raft, store: &Store, page: String) -> Result<String, Problem> {
    let proposal = Propose::of(&page).expect("every string can be encoded");
    raft.propose(proposal).await?;

    // A follower can receive the leader's response before it has applied the command itself.
    if let Err(error) = raft.read_index().await {
        return Ok(format!("counted, but cannot read the total: {error}\n"));
    }
    Ok(format!("visits: {}\n", store.get(&page).await.count))
}

fn main() -> ExitCode {
    let store = Store::default();
    Service::from_args().run(store.clone(), |raft| {
        let raft = raft.clone();
        let handler = async move |page: String| visit(&raft, &store, page).await;
        Api::of::<Store>().routes(Right::Write, Router::new().route("/visits", post(handler)))
    })
}

#[test]
fn the_store_follows_the_rules() {
    raft_actor::testing::check(
        Store::default,
        |rng| format!("page {}", rng.u8(..5)),
        |store| block_on(store.0.read()).clone(),
    )
    .seeds(40)
    .strict()
    .run();
}
