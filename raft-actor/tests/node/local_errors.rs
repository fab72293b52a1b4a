//! State machines in memory that fail on only one node, or that wait for async code.

use std::time::Duration;

use futures_util::future::join_all;
use raft_actor::{ApplyError, EntryContext, NodeFailure, SimpleStateMachine, block_on};
use serde::{Deserialize, Serialize};
use test_cluster::Cluster;

#[derive(Clone, Default, Serialize, Deserialize)]
struct Counter {
    count: u64,
    is_disk_full: bool,
}

impl SimpleStateMachine for Counter {
    type Command = ();
    type Response = u64;

    fn check(&self, _: EntryContext, (): &()) -> Result<(), ApplyError> {
        if self.is_disk_full {
            return Err(ApplyError::fatal("the disk is full"));
        }
        Ok(())
    }

    fn apply(&mut self, _: EntryContext, (): ()) -> u64 {
        self.count += block_on(async {
            // These operations use up the budget after which tokio makes a task yield.
            let lock = tokio::sync::Mutex::new(());
            for _ in 0..200 {
                drop(lock.lock().await);
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
            tokio::spawn(async { 1 }).await.unwrap()
        });
        self.count
    }
}

#[tokio::test]
async fn a_fatal_error_stops_the_node_and_leaves_the_outcome_unknown() {
    let cluster = Cluster::in_folders(1);
    let raft = cluster
        .handle_with(
            1,
            Counter {
                count: 0,
                is_disk_full: true,
            },
        )
        .await;
    let error = raft.apply::<Counter>(&()).await.unwrap_err();
    assert!(!error.is_certainly_not_applied(), "{error}");
    let failure = raft.shutdown().await.unwrap_err();
    assert!(
        matches!(&failure, NodeFailure::StateMachine { message, .. } if message == "the disk is full"),
        "{failure}"
    );
    let raft = cluster.handle_with(1, Counter::default()).await;
    assert_eq!(raft.apply::<Counter>(&()).await.unwrap(), 2);
}

#[tokio::test]
async fn apply_can_wait_for_async_code() {
    let cluster = Cluster::in_folders(1).run_with(Counter::default).await;
    let raft = cluster.raft(1);
    let counts = join_all((0..50).map(|_| raft.apply::<Counter>(&()))).await;
    assert_eq!(counts.into_iter().map(Result::unwrap).max(), Some(50));
}
