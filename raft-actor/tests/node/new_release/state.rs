//! A snapshot with fields that the program's state does not have.

use std::collections::BTreeMap;
use std::time::Duration;

use raft_actor::monitoring::NotReady;
use raft_actor::{EntryContext, SimpleStateMachine};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::*;
use crate::support::wait_until;

trait Account: Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    fn opened() -> Self {
        Self::default()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Bank<A>(BTreeMap<String, A>);

impl<A: Account> SimpleStateMachine for Bank<A> {
    type Command = String;
    type Response = ();

    fn apply(&mut self, _: EntryContext, name: String) {
        self.0.insert(name, A::opened());
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(tag = "type")]
struct Old {
    limit: Option<u64>,
    unused: (u64, String),
    #[serde(skip_deserializing)]
    cache: u64,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    hint: Option<u64>,
    status: Status,
}

#[derive(Serialize, Deserialize)]
enum Status {
    Open {
        #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
        clerk: Option<u64>,
    },
}

impl Default for Status {
    fn default() -> Self {
        Self::Open { clerk: Some(1) }
    }
}

impl Account for Old {
    fn opened() -> Self {
        Self {
            limit: Some(7),
            cache: 1,
            hint: Some(1),
            ..Self::default()
        }
    }
}

#[derive(Default, Serialize, Deserialize)]
#[serde(tag = "type")]
struct Renamed {
    overdraft: Option<u64>,
    unused: (u64, String),
    #[serde(default)]
    cache: u64,
    hint: Option<u64>,
    status: Status,
    #[serde(default)]
    card: Card,
}

/// Has the name of the type with the lost field, and leaves out a field with that one's name.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename = "Renamed")]
struct Card {
    #[serde(skip_serializing_if = "Option::is_none")]
    limit: Option<u64>,
}

impl Account for Renamed {}

#[derive(Default, Serialize, Deserialize)]
#[serde(tag = "type")]
struct DroppedOnPurpose {
    #[serde(default, skip_serializing, rename = "limit")]
    _limit: IgnoredAny,
    #[serde(skip_deserializing)]
    cache: u64,
    hint: Option<u64>,
    status: Status,
}

impl Account for DroppedOnPurpose {}

#[derive(Default, Serialize, Deserialize)]
#[serde(tag = "type")]
struct AlsoDropped {
    #[serde(skip_deserializing)]
    cache: u64,
    hint: Option<u64>,
    status: Status,
}

impl Account for AlsoDropped {}

#[derive(Default, Serialize, Deserialize)]
struct Required {
    overdraft: u64,
}

impl Account for Required {}

async fn open_account(node: &Raft) {
    node.apply::<Bank<Old>>(&"Annabel".to_owned())
        .await
        .unwrap();
}

async fn read_limit(node: &Raft) -> Option<u64> {
    let read = node.read(|bank: &Bank<Old>| bank.0["Annabel"].limit);
    read.await.unwrap().value
}

#[tokio::test]
async fn only_a_field_whose_value_would_be_lost_fails_the_start() {
    let cluster = new_cluster(1);
    let node = cluster.handle_with(1, Bank::<Old>::default()).await;
    open_account(&node).await;
    node.take_snapshot().await.unwrap();
    node.shutdown().await.unwrap();

    let error = refusal(&cluster, 1, Bank::<Renamed>::default()).await;
    assert!(
        error.contains("the field `limit` in `Renamed`") && error.contains("alias"),
        "{error}"
    );
    assert!(
        !error.contains("Annabel") && !error.contains("`type`"),
        "{error}"
    );

    stop_all(
        cluster
            .handles_with(Bank::<DroppedOnPurpose>::default)
            .await,
    )
    .await;
    let node = cluster.handle_with(1, Bank::<Old>::default()).await;
    assert_eq!(read_limit(&node).await, Some(7));
    node.shutdown().await.unwrap();

    let cluster = cluster.configure(|config| config.accept_changed_history(code_in(&error)));
    stop_all(cluster.handles_with(Bank::<Renamed>::default).await).await;

    // The code does not cover a field of that name in another type, and the next error keeps it.
    let next = refusal(&cluster, 1, Bank::<AlsoDropped>::default()).await;
    assert!(
        code_in(&next).ends_with(&format!(",{}", code_in(&error))),
        "{next}"
    );

    let error = refusal(&cluster, 1, Bank::<Required>::default()).await;
    assert!(
        error.contains("missing field `overdraft`") && error.contains("serde(rename)"),
        "{error}"
    );
}

#[tokio::test]
async fn a_lost_field_fails_the_start_after_a_joint_stop_and_in_a_rolling_upgrade() {
    for first_stopped in [1, 3] {
        let cluster = new_cluster(3);
        let mut nodes = cluster.handles_with(Bank::<Old>::default).await;
        open_account(&nodes[0]).await;
        for node in &nodes {
            node.read_index().await.unwrap();
            node.take_snapshot().await.unwrap();
        }
        stop_all(nodes.split_off(first_stopped as usize - 1)).await;

        for id in first_stopped..=3 {
            let error = refusal(&cluster, id, Bank::<Renamed>::default()).await;
            assert!(error.contains("the field `limit` in `Renamed`"), "{error}");
            nodes.push(cluster.handle_with(id, Bank::<Old>::default()).await);
        }
        for node in &nodes {
            assert_eq!(read_limit(node).await, Some(7));
        }
    }
}

#[tokio::test]
async fn a_running_node_that_receives_such_a_snapshot_waits_for_another_program() {
    let cluster = new_cluster(3).configure(|config| config.keep_log(Duration::ZERO));
    let mut nodes = cluster.handles_with(Bank::<Old>::default).await;
    stop_all(nodes.split_off(2)).await;
    open_account(&nodes[0]).await;
    for node in &nodes {
        wait_until("the compaction", async || {
            open_account(node).await;
            let last = node.take_snapshot().await.unwrap();
            node.status().await.unwrap().log_start >= last.index
        })
        .await;
    }

    let node = cluster.handle_with(3, Bank::<Renamed>::default()).await;
    wait_until("the snapshot", async || {
        node.health().await.unwrap().why == Some(NotReady::ProgramTooOld)
    })
    .await;
    node.shutdown().await.unwrap();

    let node = cluster.handle_with(3, Bank::<Old>::default()).await;
    assert_eq!(read_limit(&node).await, Some(7));
}
