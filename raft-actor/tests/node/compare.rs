//! Comparing the replicas, and what the nodes do when they differ.

use std::collections::{HashMap, HashSet};
use std::io;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::Duration;

use bytes::Bytes;
use raft_actor::{
    ApplyError, BytesStateMachine, Compare, CompareError, Comparison, Consistency, EntryContext,
    Fatal, FingerprintWriter, GetHealth, GetHealthWarnings, HealthWarning, NodeFailure, NodeId,
    Propose, Read, ReadError, Shutdown, SimpleStateMachine, SnapshotWriter, TakeSnapshot, Verdict,
    WaitForEnd,
};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use crate::support::{
    Cluster, MANUAL_SNAPSHOTS, Node, Requests, STEADY, election_timeout, in_time, wait_for,
    wait_until,
};

/// A sum that is not deterministic: each node adds its own byte of the command. An empty command returns the sum.
#[derive(Default)]
struct Sum {
    id: u64,
    value: u8,
    fingerprint: Option<fn() -> Result<FingerprintWriter, Fatal>>,
}

impl Sum {
    fn new(id: u64) -> Self {
        Self {
            id,
            ..Self::default()
        }
    }
}

impl BytesStateMachine for Sum {
    fn apply(&mut self, _: EntryContext, command: &Bytes) -> Result<Bytes, ApplyError> {
        self.value += command.get(self.id as usize - 1).unwrap_or(&0);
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

fn sums(size: u64) -> Cluster {
    Cluster::new(size)
        .machine(Sum::new)
        .configure(election_timeout(STEADY))
}

/// Starts three nodes with data folders, which they need to set their states aside.
async fn start_in(folder: &TempDir) -> Cluster {
    let mut cluster = sums(3).configure(|config| config.snapshots(MANUAL_SNAPSHOTS));
    for id in cluster.ids() {
        cluster.reconfigure(id, |config| {
            config.data_dir(folder.path().join(id.to_string()))
        });
    }
    cluster.start_stable(STEADY).await
}

/// Returns the sums that node `id` has set aside.
fn set_aside(folder: &TempDir, id: u64) -> Vec<u8> {
    let files = folder.path().join(format!("{id}/set-aside")).read_dir();
    files
        .into_iter()
        .flatten()
        .flat_map(|file| std::fs::read(file.unwrap().path()).unwrap())
        .collect()
}

async fn add(node: &Node, amounts: &'static [u8]) {
    node.commit(Propose::new(amounts)).await;
}

async fn sum(node: &Node) -> u8 {
    node.ask_ok(Read::new(|sum: &Sum| sum.value)).await.value
}

/// Compares until the verdict is `wanted`. On a busy machine, a comparison can miss a node.
async fn compare_until(node: &Node, wanted: Verdict) -> Comparison {
    wait_for(&format!("{wanted:?}"), async || {
        Some(node.ask_ok(Compare::default()).await).filter(|it| it.verdict == wanted)
    })
    .await
}

async fn wait_for_tie(node: &Node) {
    let is_tie = |it: &_| matches!(it, HealthWarning::ReplicasDiffer { .. });
    wait_until("a tie", async || {
        node.ask(GetHealthWarnings).await.iter().any(is_tie)
    })
    .await;
}

/// Waits until the node is outvoted, and cannot rebuild itself.
async fn wait_for_stall(node: &Node) {
    let is_stall = |it: &_| {
        matches!(
            it,
            HealthWarning::Outvoted {
                is_rebuilding: false,
                ..
            }
        )
    };
    wait_until("a stall", async || {
        node.ask(GetHealthWarnings).await.iter().any(is_stall)
    })
    .await;
}

async fn trust(node: &Node, id: u64) {
    wait_until("the decision", async || {
        node.ask(Compare::trusting(NodeId(id))).await.is_ok()
    })
    .await;
}

async fn assert_all_reach(cluster: &Cluster, value: u8) {
    compare_until(&cluster[1], Verdict::Equal).await;
    let is_difference = |it: &_| {
        matches!(
            it,
            HealthWarning::Outvoted { .. } | HealthWarning::ReplicasDiffer { .. }
        )
    };
    for node in cluster.nodes() {
        assert_eq!(sum(node).await, value);
        wait_until("no warning", async || {
            !node.ask(GetHealthWarnings).await.iter().any(is_difference)
        })
        .await;
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Unordered {
    map: HashMap<u32, f64>,
    set: HashSet<u32>,
}

impl SimpleStateMachine for Unordered {
    type Command = u32;
    type Response = ();

    fn apply(&mut self, _: EntryContext, count: u32) -> Result<(), ApplyError> {
        self.set.extend(0..count);
        // The sign of each NaN depends on the order of the set, so it differs between the nodes.
        self.map.extend(
            self.set
                .iter()
                .copied()
                .zip([f64::NAN, -f64::NAN].into_iter().cycle()),
        );
        Ok(())
    }
}

#[actix::test]
async fn states_with_hash_maps_hash_sets_and_nan_are_equal() {
    let cluster = sums(3).machine(|_| Unordered::default()).start();
    cluster[1].commit(Propose::of(&100_u32).unwrap()).await;
    assert!(
        compare_until(&cluster[2], Verdict::Equal)
            .await
            .covers_state
    );
    cluster.shut_down().await;
}

/// Returns an idle cluster in which node 3 has diverged and was restarted. Its sum is 9, and that of the others is 1.
async fn cluster_with_diverged_node() -> Cluster {
    let mut cluster = sums(3).start_stable(STEADY).await;
    cluster[3].stop().await;
    add(&cluster[1], &[1, 1, 9]).await;
    add(&cluster[1], &[]).await;
    // After this, the leader has announced its last digest.
    compare_until(&cluster[1], Verdict::Incomplete).await;
    cluster.spawn(3);
    let ended = in_time(cluster[3].ask(WaitForEnd)).await;
    assert!(
        matches!(ended, Err(NodeFailure::Diverged { .. })),
        "{ended:?}"
    );
    cluster[3].ask(Shutdown).await.unwrap_err();
    cluster.spawn(3);
    cluster
}

#[actix::test]
async fn a_diverged_node_is_noticed_in_an_idle_cluster_and_serves_nothing_after_a_restart() {
    let cluster = cluster_with_diverged_node().await;
    for consistency in [Consistency::Stale, Consistency::Linearizable] {
        let read = Read::new(|sum: &Sum| sum.value).consistency(consistency);
        let read = cluster[3]
            .ask(read.timeout(Duration::from_millis(500)))
            .await;
        assert!(matches!(read, Err(ReadError::TimedOut { .. })), "{read:?}");
    }
    wait_for_stall(&cluster[3]).await;
    assert!(!cluster[3].ask(GetHealth).await.ready);
    cluster[3].ask(TakeSnapshot).await.unwrap_err();
    trust(&cluster[1], 2).await;
    assert_all_reach(&cluster, 1).await;
    cluster.shut_down().await;
}

#[actix::test]
async fn an_operator_can_trust_an_outvoted_node() {
    let cluster = cluster_with_diverged_node().await;
    wait_for_stall(&cluster[3]).await;
    trust(&cluster[1], 3).await;
    assert_all_reach(&cluster, 9).await;
    cluster.shut_down().await;
}

#[actix::test]
async fn a_tie_survives_a_restart_and_trust_ends_it() {
    let folder = TempDir::new().unwrap();
    let mut cluster = start_in(&folder).await;
    add(&cluster[1], &[1, 2, 3]).await;
    compare_until(&cluster[3], Verdict::Tie).await;
    cluster.shut_down().await;
    // This node runs alone, so it cannot have compared again.
    cluster.spawn(3);
    wait_for_tie(&cluster[3]).await;
    cluster.spawn(1);
    cluster.spawn(2);
    cluster.make_leader(1).await;
    for id in cluster.ids() {
        assert_eq!(sum(&cluster[id]).await, id as u8);
    }
    cluster.wait_until_healthy().await;
    trust(&cluster[2], 3).await;
    assert_all_reach(&cluster, 3).await;
    assert_eq!(
        [1, 2, 3].map(|id| set_aside(&folder, id)),
        [&[1][..], &[2], &[]]
    );
    cluster.shut_down().await;
}

#[actix::test]
async fn a_tied_node_that_is_far_behind_saves_its_state_before_it_installs_a_snapshot() {
    let folder = TempDir::new().unwrap();
    let mut cluster = start_in(&folder).await;
    add(&cluster[1], &[1, 2, 3]).await;
    compare_until(&cluster[3], Verdict::Tie).await;
    let own = cluster[3].ask_ok(TakeSnapshot).await;
    cluster[3].stop().await;
    // A leader keeps entries for a follower that it has heard from recently.
    for id in [1, 2] {
        cluster.make_leader(3 - id).await;
        add(&cluster[id], &[0]).await;
        sum(&cluster[id]).await;
        cluster[id].ask_ok(TakeSnapshot).await;
    }
    cluster.spawn(3);
    cluster[3]
        .wait_for("the snapshot", |it| it.snapshot > own.index)
        .await;
    assert_eq!(set_aside(&folder, 3), [3]);
    cluster.shut_down().await;
}

#[actix::test]
async fn a_program_that_is_not_deterministic_causes_one_rebuild_and_keeps_a_majority() {
    let folder = TempDir::new().unwrap();
    let cluster = start_in(&folder).await;
    add(&cluster[2], &[9, 1, 1]).await;
    let found = compare_until(&cluster[2], Verdict::MinorityDiffers).await;
    assert!(
        found.members[0].is_in_minority && found.members[0].parts.keys().eq(["sum"]),
        "{found:?}"
    );
    assert_all_reach(&cluster, 1).await;

    add(&cluster[2], &[9, 1, 1]).await;
    compare_until(&cluster[2], Verdict::MinorityDiffers).await;
    wait_for_stall(&cluster[1]).await;

    add(&cluster[2], &[1, 1, 9]).await;
    for _ in 0..3 {
        compare_until(&cluster[2], Verdict::Tie).await;
    }
    assert_eq!((sum(&cluster[2]).await, sum(&cluster[3]).await), (3, 11));
    assert_eq!(
        [1, 2, 3].map(|id| set_aside(&folder, id)),
        [&[9][..], &[], &[]]
    );
    // The outvoted node still votes.
    cluster[3].stop().await;
    add(&cluster[2], &[1, 1, 1]).await;
    for id in [1, 2] {
        cluster[id].stop().await;
    }
}

#[actix::test]
async fn a_fingerprint_that_fails_or_panics_ends_no_node() {
    let faults: [fn() -> Result<FingerprintWriter, Fatal>; 4] = [
        || Err("on purpose".into()),
        || panic!("on purpose"),
        || Ok(Box::new(|_| Err(io::Error::other("on purpose")))),
        || Ok(Box::new(|_| panic!("on purpose"))),
    ];
    let machine = move |id| Sum {
        fingerprint: faults.get(id as usize - 1).copied(),
        ..Sum::new(id)
    };
    let cluster = sums(5).machine(machine).start();
    cluster.wait_until_healthy().await;
    wait_until("four failures", async || {
        let found = cluster[5].ask_ok(Compare::default()).await;
        assert_eq!(found.verdict, Verdict::Incomplete);
        let reasons = found.members.into_iter().filter_map(|it| it.missing);
        reasons.filter(|why| why.contains("on purpose")).count() == 4
    })
    .await;
    add(&cluster[1], &[1; 5]).await;
    for node in cluster.nodes() {
        assert_eq!(sum(node).await, 1);
    }
    cluster.shut_down().await;
}

#[actix::test]
async fn a_shutdown_cancels_a_fingerprint() {
    static IS_HASHING: AtomicBool = AtomicBool::new(false);
    fn endless() -> Result<FingerprintWriter, Fatal> {
        Ok(Box::new(|to| {
            IS_HASHING.store(true, SeqCst);
            while to.add("sum", &[]).is_ok() {
                std::thread::sleep(Duration::from_millis(1));
            }
            IS_HASHING.store(false, SeqCst);
            Ok(())
        }))
    }
    let cluster = sums(1)
        .machine(|id| Sum {
            fingerprint: Some(endless),
            ..Sum::new(id)
        })
        .start();
    add(&cluster[1], &[1]).await;
    let answer = cluster[1].spawn_send(Compare::default());
    wait_until("the fingerprint", async || IS_HASHING.load(SeqCst)).await;
    cluster.shut_down().await;
    assert_eq!(answer.await.unwrap(), Err(CompareError::NodeEnded));
    wait_until("the cancellation", async || !IS_HASHING.load(SeqCst)).await;
}
