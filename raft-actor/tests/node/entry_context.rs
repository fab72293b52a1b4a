//! The time of day and the version in the context of an entry, for a state machine and for a subscriber.

use std::thread;

use raft_actor::{
    Config, EntryContext, LogIndex, Position, Propose, Raft, SimpleStateMachine, Update,
};
use serde::{Deserialize, Serialize};

use crate::support::{Cluster, wait_until};

/// Responds with the time of day and the version, as another thread finds them in the context.
#[derive(Default, Serialize, Deserialize)]
struct Release<const VERSION: u32>;

impl<const VERSION: u32> SimpleStateMachine for Release<VERSION> {
    type Command = ();
    type Response = (Option<u64>, Option<u32>);

    fn apply(&mut self, at: EntryContext, (): ()) -> Self::Response {
        thread::spawn(move || (at.unix_time_ms(), at.version()))
            .join()
            .unwrap()
    }

    fn supported_version(&self) -> u32 {
        VERSION
    }
}

/// Starts a release, waits for its switch, and applies one command. Returns the node and the command's index.
async fn start_and_apply<const VERSION: u32>(config: &Config) -> (Raft, LogIndex) {
    let raft = Raft::start_with(config.clone(), Release::<VERSION>)
        .await
        .unwrap();
    wait_until("the switch", async || {
        raft.versions().await.unwrap().machine == VERSION
    })
    .await;

    let committed = raft.propose(Propose::of(&()).unwrap()).await.unwrap();
    let (time_ms, version): (Option<u64>, Option<u32>) = committed.response_as().unwrap();
    assert!(
        time_ms.is_some_and(|ms| ms > 1_700_000_000_000),
        "{time_ms:?}"
    );
    assert_eq!(version, Some(VERSION));
    (raft, committed.index)
}

/// Returns the versions of the first `count` commands from `position` on.
async fn versions_from(raft: &Raft, position: Position, count: usize) -> Vec<Option<u32>> {
    let mut updates = raft.updates(position).await.unwrap();
    let mut versions = Vec::new();
    while versions.len() < count {
        if let Update::Command { at, .. } = updates.recv().await.unwrap() {
            assert!(at.unix_time_ms().is_some());
            versions.push(at.version());
        }
    }
    versions
}

#[tokio::test]
async fn another_thread_finds_the_time_of_day_and_the_version() {
    let (raft, _) = start_and_apply::<7>(&Cluster::without_sockets(1).config(1)).await;
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn an_update_has_the_version_of_its_entry_or_none() {
    let config = Cluster::without_sockets(1).config(1);
    let (raft, first) = start_and_apply::<1>(&config).await;
    raft.shutdown().await.unwrap();

    // This node has applied the whole log.
    let (raft, _) = start_and_apply::<2>(&config).await;
    assert_eq!(
        versions_from(&raft, Position::Index(first), 2).await,
        [Some(1), Some(2)]
    );
    raft.take_snapshot().await.unwrap();
    raft.shutdown().await.unwrap();

    // This node has restored a snapshot, but still has the whole log.
    let (raft, _) = start_and_apply::<3>(&config).await;
    assert_eq!(
        versions_from(&raft, Position::Start, 3).await,
        [Some(1), Some(2), Some(3)]
    );
    let versions = versions_from(&raft, Position::Index(first), 3).await;
    assert_eq!([versions[0], versions[2]], [None, Some(3)]);
    raft.shutdown().await.unwrap();
}
