//! Counts the visits of pages in an actor. The state machine only forwards the node's calls to that actor.

use std::collections::HashMap;
use std::io;
use std::process::ExitCode;

use actix::prelude::*;
use raft_actor::{
    ApplyError, EntryContext, Fatal, FingerprintWriter, Propose, Raft, SnapshotWriter,
    StateMachine, block_on, fingerprint_of, read_snapshot, write_snapshot,
};
use raft_http::axum::{Router, routing::post};
use raft_http::wire::Problem;
use raft_http::{Api, Right, Service};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Visits {
    count: u64,
    last_unix_ms: u64,
}

type Pages = HashMap<String, Visits>;

/// The actor with the state. It must never wait for the node, because the node waits for this actor.
#[derive(Default)]
struct Store(Pages);

impl Actor for Store {
    type Context = Context<Self>;
}

/// Changes the state, so only the state machine may send it.
#[derive(Message)]
#[rtype(result = "Result<u64, ApplyError>")]
struct Record {
    at: EntryContext,
    page: String,
}

impl Handler<Record> for Store {
    type Result = Result<u64, ApplyError>;

    fn handle(&mut self, Record { at, page }: Record, _: &mut Context<Self>) -> Self::Result {
        // Unlike the system's clock, the entry's time is the same on every node and in every replay.
        let Some(unix_ms) = at.unix_time_ms() else {
            return Err(ApplyError::new("the cluster has no time of day yet"));
        };

        let visits = self.0.entry(page).or_default();
        visits.count += 1;
        visits.last_unix_ms = unix_ms;
        Ok(visits.count)
    }
}

#[derive(Message)]
#[rtype(result = "u64")]
struct GetCount(String);

impl Handler<GetCount> for Store {
    type Result = u64;

    fn handle(&mut self, GetCount(page): GetCount, _: &mut Context<Self>) -> u64 {
        self.0.get(&page).map_or(0, |visits| visits.count)
    }
}

#[derive(Message)]
#[rtype(result = "Pages")]
struct CopyPages;

impl Handler<CopyPages> for Store {
    type Result = MessageResult<CopyPages>;

    fn handle(&mut self, _: CopyPages, _: &mut Context<Self>) -> Self::Result {
        MessageResult(self.0.clone())
    }
}

#[derive(Message)]
#[rtype(result = "()")]
struct ReplacePages(Pages);

impl Handler<ReplacePages> for Store {
    type Result = ();

    fn handle(&mut self, ReplacePages(pages): ReplacePages, _: &mut Context<Self>) {
        self.0 = pages;
    }
}

/// The state machine. The node calls it on another thread, so it can wait for the actor.
struct Forwarder(Addr<Store>);

impl StateMachine for Forwarder {
    /// The page that was visited.
    type Command = String;
    type Response = u64;

    fn apply(&mut self, at: EntryContext, page: String) -> Result<u64, ApplyError> {
        // Only this node's mailbox is closed, so that error stops the node instead of refusing the command.
        block_on(self.0.send(Record { at, page })).map_err(ApplyError::fatal)?
    }

    fn snapshot(&self) -> SnapshotWriter {
        match block_on(self.0.send(CopyPages)) {
            Ok(pages) => write_snapshot(&pages),
            Err(error) => Box::new(move |_| Err(io::Error::other(error))),
        }
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        // Keep the actor, because the rest of the program has its address.
        let pages = read_snapshot(from)?;
        block_on(self.0.send(ReplacePages(pages))).map_err(io::Error::other)
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        let pages = block_on(self.0.send(CopyPages))?;
        Ok(Some(fingerprint_of(&pages)))
    }
}

/// Returns a count that includes all acknowledged visits.
async fn read_count(raft: &Raft, store: &Addr<Store>, page: String) -> Result<u64, Fatal> {
    // A follower can receive the leader's response to a command before it has applied the command itself.
    raft.read_index().await?;
    Ok(store.send(GetCount(page)).await?)
}

/// Records a visit, and then asks the actor directly.
async fn visit(raft: &Raft, store: &Addr<Store>, page: String) -> Result<String, Problem> {
    let proposal = Propose::of(&page).expect("every string can be encoded");
    raft.propose(proposal).await?;

    match read_count(raft, store, page).await {
        Ok(count) => Ok(format!("visits: {count}\n")),
        Err(error) => Ok(format!("counted, but cannot read the total: {error}\n")),
    }
}

fn api(raft: Raft, store: Addr<Store>) -> Api {
    let handler = async move |page: String| visit(&raft, &store, page).await;
    Api::of::<Forwarder>().routes(Right::Write, Router::new().route("/visits", post(handler)))
}

fn main() -> ExitCode {
    Service::from_args().run_actors(async |program| {
        // An actor on this thread outlives the node, whereas `System::stop` would end another arbiter at once.
        let store = Store::default().start();
        let machine = Forwarder(store.clone());
        program
            .start_with(machine, |raft| api(raft.clone(), store))
            .await;
        Ok(())
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use raft_actor::testing::{TestCluster, check};
    use raft_actor::{NodeFailure, NodeId, ProposeError, RaftActor, Shutdown};

    use super::*;

    fn start_store(arbiter: &ArbiterHandle) -> Addr<Store> {
        Store::start_in_arbiter(arbiter, |_| Store::default())
    }

    #[actix::test]
    async fn the_forwarder_follows_the_rules() {
        // The check blocks this thread, and each of its state machines needs an actor of its own.
        let arbiter = Arbiter::new().handle();
        check(
            || Forwarder(start_store(&arbiter)),
            |rng| format!("page {}", rng.u8(..5)),
            |machine| block_on(machine.0.send(CopyPages)),
        )
        .seeds(20)
        .strict()
        .run();
    }

    /// Calls `stop` while commands are waiting, and checks that none is refused or lost. Returns how the node has ended.
    async fn stop_under_load(
        store: Addr<Store>,
        stop: impl FnOnce(),
    ) -> anyhow::Result<Result<(), NodeFailure>> {
        let cluster = TestCluster::new(1)?;
        let config = cluster
            .config(NodeId(1))
            .propose_timeout(Duration::from_secs(60));
        let node = RaftActor::start_with(config.clone(), Forwarder(store)).await?;
        let proposal = Propose::of(&"home")?;
        node.send(proposal.clone()).await??;

        let mut requests: Vec<_> = (0..500).map(|_| node.send(proposal.clone())).collect();
        stop();
        requests.push(node.send(proposal));

        let mut certain = 1;
        let mut unknown = 0;
        for request in requests {
            match request.await? {
                Ok(_) => certain += 1,
                Err(error @ ProposeError::Refused { .. }) => return Err(error.into()),
                Err(error) if error.is_certainly_not_applied() => {}
                Err(_) => unknown += 1,
            }
        }
        let ended = node.send(Shutdown).await?;

        let store = Store::default().start();
        let raft = Raft::start_with(config, Forwarder(store.clone())).await?;
        raft.read_index().await?;
        let count = store.send(GetCount("home".into())).await?;
        assert!((certain..=certain + unknown).contains(&count), "{count}");
        raft.shutdown().await?;
        Ok(ended)
    }

    #[actix::test]
    async fn a_closed_mailbox_ends_the_node() -> anyhow::Result<()> {
        let arbiter = Arbiter::new();
        let store = start_store(&arbiter.handle());
        let stop = || {
            arbiter.stop();
            assert!(arbiter.join().is_ok());
        };

        let ended = stop_under_load(store, stop).await?;
        assert!(matches!(ended, Err(NodeFailure::StateMachine { .. })));
        Ok(())
    }

    #[actix::test]
    async fn an_actor_on_the_main_thread_outlives_the_node() -> anyhow::Result<()> {
        let stop = || System::current().stop();
        Ok(stop_under_load(Store::default().start(), stop).await??)
    }
}
