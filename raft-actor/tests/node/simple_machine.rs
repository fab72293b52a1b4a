//! State machines whose snapshots the library writes, checks and restores.

use std::net::{IpAddr, Ipv4Addr};

use raft_actor::errors::SnapshotError;
use raft_actor::{EntryContext, Raft, SimpleStateMachine};
use serde::{Deserialize, Serialize};
use test_cluster::Cluster;

/// `Address` can be written, but not read back: Serde expects the address as text inside a tagged enum.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind")]
enum Rule {
    All,
    Address { ip: IpAddr },
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Rules(Vec<Rule>);

impl SimpleStateMachine for Rules {
    /// Whether the rule to add is an address.
    type Command = bool;
    type Response = ();

    fn apply(&mut self, _: EntryContext, is_address: bool) {
        let ip = Ipv4Addr::LOCALHOST.into();
        self.0.push(if is_address {
            Rule::Address { ip }
        } else {
            Rule::All
        });
    }
}

async fn start(cluster: &Cluster) -> Raft {
    cluster.handle_with(1, Rules::default()).await
}

#[tokio::test]
async fn the_state_is_restored_from_a_snapshot() {
    let cluster = Cluster::in_folders(1);
    let raft = start(&cluster).await;
    raft.apply::<Rules>(&false).await.unwrap();
    let last = raft.take_snapshot().await.unwrap();
    raft.shutdown().await.unwrap();
    let raft = start(&cluster).await;
    let read = raft
        .read_stale(|rules: &Rules| rules.0.clone())
        .await
        .unwrap();
    assert_eq!(read.value, [Rule::All]);
    assert!(read.index >= last.index);
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn even_the_first_snapshot_is_checked() {
    let cluster = Cluster::in_folders(1);
    let raft = start(&cluster).await;
    raft.apply::<Rules>(&true).await.unwrap();
    let error = raft.take_snapshot().await.unwrap_err();
    assert!(
        matches!(&error, SnapshotError::Write(why) if why.contains("cannot read its own snapshot")),
        "{error}"
    );
    raft.shutdown().await.unwrap();
}
