//! The cost of recording which commands were refused.
#![cfg(unix)]

use std::fs;
use std::os::unix::fs::MetadataExt as _;

use futures_util::future::join_all;
use raft_actor::{ApplyError, EntryContext, SimpleStateMachine};
use serde::{Deserialize, Serialize};

use crate::support::{Cluster, wait_until};

#[derive(Default, Serialize, Deserialize)]
struct Picky;

impl SimpleStateMachine for Picky {
    /// Whether the command is valid.
    type Command = bool;
    type Response = ();

    fn check(&self, _: EntryContext, is_valid: &bool) -> Result<(), ApplyError> {
        is_valid.ok_or_else(|| ApplyError::new("invalid"))
    }

    fn apply(&mut self, _: EntryContext, _: bool) {}
}

#[tokio::test]
async fn the_record_of_many_refusals_is_not_rewritten_for_each_command() {
    let cluster = Cluster::in_folders(1);
    let raft = cluster.handle_with(1, Picky).await.of::<Picky>();
    for _ in 0..4 {
        let commands = [true, false].iter().cycle().take(1000);
        join_all(commands.map(|command| raft.apply(command))).await;
    }
    raft.raft().shutdown().await.unwrap();

    // The first save of a process writes the whole file.
    let raft = cluster.handle_with(1, Picky).await.of::<Picky>();
    let patch = cluster.data_dir(1).join("outcomes-patch");
    let whole = || fs::metadata(cluster.data_dir(1).join("outcomes")).unwrap();
    let earlier = whole().ino();
    raft.apply(&true).await.unwrap();
    wait_until("the first save", async || {
        whole().ino() != earlier && !patch.exists()
    })
    .await;

    let before = whole();
    raft.apply(&false).await.unwrap_err();
    raft.raft().shutdown().await.unwrap();
    assert!(before.len() > 10_000 && before.ino() == whole().ino());
    assert!(fs::metadata(patch).unwrap().len() < 1100);
}
