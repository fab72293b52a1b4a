//! A state machine whose replicas differ on request, and the requests of the tests that compare them.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use raft_actor::comparison::{Compare, ComparedMember, Comparison, Verdict};
use raft_actor::messages::{GetHealth, TakeSnapshot};
use raft_actor::monitoring::HealthWarning;
use raft_actor::{
    ApplyError, BytesStateMachine, EntryContext, Fatal, FingerprintWriter, NodeId, Propose, Read,
    SnapshotWriter,
};
use tempfile::TempDir;

use super::{Cluster, MANUAL_SNAPSHOTS, Node, Requests, STEADY, wait_for, wait_until};

/// A sum that is not deterministic: each node adds its own byte of the command. An empty command returns the sum.
/// A sum above 255 panics.
#[derive(Default)]
pub(crate) struct Sum {
    pub(crate) id: u64,
    pub(crate) value: u8,
    pub(crate) fingerprint: Option<fn() -> Result<FingerprintWriter, Fatal>>,
}

impl Sum {
    pub(crate) fn new(id: u64) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }
}

impl BytesStateMachine for Sum {
    fn apply(&mut self, _: EntryContext, command: &Bytes) -> Result<Bytes, ApplyError> {
        let amount = command.get(self.id as usize - 1).unwrap_or(&0);
        self.value = self.value.checked_add(*amount).expect("on purpose");
        Ok(command
            .is_empty()
            .then_some(self.value)
            .into_iter()
            .collect())
    }

    fn snapshot(&self) -> SnapshotWriter {
        let value = self.value;
        Box::new(move |to| to.write_all(&[value]))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        from.read_exact(std::slice::from_mut(&mut self.value))
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        let value = self.value;
        match self.fingerprint {
            Some(faulty) => faulty().map(Some),
            None => Ok(Some(Box::new(move |to| to.add("sum", &[value])))),
        }
    }
}

pub(crate) fn sums(size: u64) -> Cluster {
    Cluster::new(size).machine(Sum::new)
}

/// Describes three nodes with data folders, which they need to set their states aside.
pub(crate) fn sums_in(folder: &TempDir) -> Cluster {
    let mut cluster =
        sums(3).configure(|config| config.snapshots(MANUAL_SNAPSHOTS).keep_log(Duration::ZERO));
    for id in cluster.ids() {
        cluster.reconfigure(id, |config| {
            config.data_dir(folder.path().join(id.to_string()))
        });
    }
    cluster
}

pub(crate) async fn start_in(folder: &TempDir) -> Cluster {
    sums_in(folder).start_stable(STEADY).await
}

/// Returns the sums that node `id` has set aside.
pub(crate) fn set_aside(folder: &TempDir, id: u64) -> Vec<u8> {
    let files = folder.path().join(format!("{id}/set-aside")).read_dir();
    files
        .into_iter()
        .flatten()
        .flat_map(|file| std::fs::read(file.unwrap().path()).unwrap())
        .collect()
}

pub(crate) async fn add(node: &Node, amounts: &'static [u8]) {
    node.commit(Propose::new(amounts)).await;
}

pub(crate) async fn sum(node: &Node) -> u8 {
    node.ask_ok(Read::new(|sum: &Sum| sum.value)).await.value
}

/// Compares until the verdict is `wanted`. On a busy machine, a comparison can miss a node.
pub(crate) async fn compare_until(node: &Node, wanted: Verdict) -> Comparison {
    wait_for(&format!("{wanted:?}"), async || {
        Some(node.ask_ok(Compare::default()).await).filter(|it| it.verdict == wanted)
    })
    .await
}

pub(crate) async fn wait_for_difference(node: &Node) {
    let is_difference = |it: &_| matches!(it, HealthWarning::ReplicasDiffer { .. });
    wait_until("a difference", async || {
        node.ask(GetHealth).await.warnings.iter().any(is_difference)
    })
    .await;
}

/// Waits until the node is outvoted, and waits for an operator.
pub(crate) async fn wait_until_outvoted(node: &Node) {
    let is_outvoted = |it: &_| {
        matches!(
            it,
            HealthWarning::Outvoted {
                is_rebuilding: false,
                ..
            }
        )
    };
    wait_until("the node to be outvoted", async || {
        node.ask(GetHealth).await.warnings.iter().any(is_outvoted)
    })
    .await;
}

/// Trusts node `id`, and returns the comparison. On a busy machine, a comparison can miss a node that differs, so this
/// repeats the decision until all nodes that serve were compared.
pub(crate) async fn trust(node: &Node, id: u64) -> Comparison {
    wait_for("the decision", async || {
        let found = node.ask(Compare::trusting(NodeId(id))).await.ok()?;
        let members = node.status().await.members;
        let is_connected = |id| members.iter().any(|it| it.id == id && it.connected);
        let is_missed = |it: &ComparedMember| {
            is_connected(it.id)
                && it
                    .missing
                    .as_ref()
                    .is_some_and(|why| !why.contains("outvoted"))
        };
        (!found.members.iter().any(is_missed)).then_some(found)
    })
    .await
}

/// Waits until the node has no warning about a difference.
pub(crate) async fn wait_for_agreement(node: &Node) {
    let is_difference = |it: &_| {
        matches!(
            it,
            HealthWarning::Outvoted { .. } | HealthWarning::ReplicasDiffer { .. }
        )
    };
    wait_until("no warning", async || {
        !node.ask(GetHealth).await.warnings.iter().any(is_difference)
    })
    .await;
}

pub(crate) async fn assert_all_reach(cluster: &Cluster, value: u8) {
    compare_until(&cluster[1], Verdict::Equal).await;
    for node in cluster.nodes() {
        wait_for_agreement(node).await;
        assert_eq!(sum(node).await, value);
    }
}

/// Makes the nodes 1 and 2 remove the entries that node 3, which is stopped, needs next. Node 1 leads afterwards.
pub(crate) async fn compact_without_node_3(cluster: &Cluster) {
    // A leader keeps entries for a follower that it has heard from recently.
    for id in [1, 2] {
        cluster.make_leader(3 - id).await;
        add(&cluster[id], &[0]).await;
        sum(&cluster[id]).await;
        cluster[id].ask_ok(TakeSnapshot).await;
    }
}
