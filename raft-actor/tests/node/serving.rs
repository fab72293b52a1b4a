//! Tests nodes that run but cannot serve requests, because they are blocked, far behind or too old. Also tests what a
//! new leader takes over from its predecessor. `src/simulation/tests/serving.rs` has the cases that need exact times.

use std::io;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use raft_actor::members::ChangeMembership;
use raft_actor::messages::{GetHealth, ReadIndex, TakeSnapshot};
use raft_actor::monitoring::{NodeStatus, NotReady, Phase};
use raft_actor::{
    ApplyError, EntryContext, Fatal, FingerprintWriter, NodeId, Propose, ProposeError, Read,
    ReadError, SnapshotWriter, StateMachine, read_snapshot, write_snapshot,
};
use serde_bytes::ByteBuf;
use tokio::time::sleep;

use crate::support::{
    Cluster, Gate, MANUAL_SNAPSHOTS, Node, Requests, STEADY, patient, wait_for, wait_until,
};

struct BlockableMachine {
    gate: Gate,
    supported_version: u32,
    version: u32,
}

/// The state machine's version, the timestamp of the log entry, and the command as the state machine received it.
type Response = (u32, u64, Option<Option<u8>>);

impl StateMachine for BlockableMachine {
    type Command = Option<Option<u8>>;
    type Response = Response;

    fn apply(&mut self, at: EntryContext, command: Self::Command) -> Result<Response, ApplyError> {
        self.gate.pass();
        Ok((self.version, at.log_time_ms, command))
    }

    /// Writes a 4 MiB snapshot, which takes a minute to send at the lowest transfer rate.
    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&ByteBuf::from(vec![7; 4 << 20]))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        read_snapshot::<ByteBuf>(from).map(drop)
    }

    fn supported_version(&self) -> u32 {
        self.supported_version
    }

    fn version_changed(&mut self, _: u32, to: u32) {
        self.version = to;
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

impl BlockableMachine {
    fn new(gate: Gate, supported_version: u32) -> Self {
        Self {
            gate,
            supported_version,
            version: 0,
        }
    }
}

/// Starts the nodes. Returns the gates of their state machines, indexed by node id.
fn start(cluster: Cluster) -> (Cluster, [Gate; 4]) {
    let gates: [Gate; 4] = Default::default();
    let shared = gates.clone();
    let cluster = cluster.machine(move |id| BlockableMachine::new(shared[id as usize].clone(), 1));
    (cluster.start(), gates)
}

fn command() -> Propose {
    Propose::of(&Some(None::<u8>)).unwrap()
}

async fn apply(node: &Node) -> Response {
    node.commit(command()).await.response_as().unwrap()
}

/// Waits until the node has applied all committed entries.
async fn catch_up(node: &Node) {
    node.ask_ok(Read::new(|_: &BlockableMachine| ())).await;
}

/// Applies a command on all nodes, and returns the leader when all are healthy.
async fn apply_everywhere(cluster: &Cluster) -> u64 {
    apply(&cluster[1]).await;
    join_all(cluster.nodes().map(catch_up)).await;
    cluster.wait_until_healthy().await
}

async fn is_healthy(asked: &Node, id: u64) -> bool {
    asked.members().await.members[id as usize - 1]
        .healthy
        .unwrap()
}

/// Waits until the node knows a leader, and returns why it is not ready then.
async fn why_not_ready(node: &Node) -> Option<NotReady> {
    let health = async || Some(node.ask(GetHealth).await).filter(|it| it.leader.is_some());
    wait_for("a leader", health).await.why
}

async fn assert_lagging(node: &Node) {
    let why = why_not_ready(node).await;
    assert!(
        matches!(
            why,
            Some(NotReady::Lagging { unapplied: 1.. } | NotReady::Blocked)
        ),
        "{why:?}"
    );
}

/// Takes snapshots until two nodes have removed entries that the third node lacks. The leader keeps these entries while
/// that node has answered recently.
async fn compact_without(cluster: &Cluster, absent: u64) {
    let nodes = cluster.others::<2>(absent).map(|id| &cluster[id]);
    let missed = nodes[0].commit(command()).await.index;
    wait_until("a compaction", async || {
        sleep(STEADY).await;
        apply(nodes[0]).await;
        let compacted = nodes.map(async |node| {
            catch_up(node).await;
            node.ask_ok(TakeSnapshot).await;
            node.status().await.log_start >= missed
        });
        join_all(compacted).await == [true; 2]
    })
    .await;
}

#[actix::test]
async fn a_leader_with_a_blocked_state_machine_transfers_leadership() {
    let (cluster, gates) = start(Cluster::new(3));
    let leader = apply_everywhere(&cluster).await;
    let follower = &cluster[leader % 3 + 1];
    let gate = &gates[leader as usize];
    gate.set_blocked(true);
    // Both callers wait for the blocked state machine at first.
    tokio::join!(apply(&cluster[leader]), apply(follower));
    assert_ne!(follower.status().await.leader, Some(NodeId(leader)));
    assert_lagging(&cluster[leader]).await;
    assert!(!is_healthy(follower, leader).await);
    let tolerance = wait_for("the tolerance", async || follower.members().await.tolerance);
    assert_eq!(tolerance.await.now, 0);

    gate.set_blocked(false);
    apply_everywhere(&cluster).await;
    assert_eq!(gate.calls(), 4);
}

#[actix::test]
async fn calls_time_out_while_the_state_machine_is_blocked() {
    let (cluster, gates) = start(Cluster::new(1).configure(patient));
    apply_everywhere(&cluster).await;
    gates[1].set_blocked(true);
    let limit = Duration::from_secs(2);
    let error = cluster[1].ask(command().timeout(limit)).await.unwrap_err();
    assert!(matches!(error, ProposeError::Unknown { .. }), "{error}");
    let read = Read::new(|_: &BlockableMachine| ()).timeout(limit / 4);
    let error = cluster[1].ask(read).await.unwrap_err();
    assert!(matches!(error, ReadError::TimedOut { .. }), "{error}");
    gates[1].set_blocked(false);
}

#[actix::test]
async fn a_restarted_node_is_not_ready_without_the_entries_that_it_has_just_missed() {
    for keeps_leader in [true, false] {
        let (mut cluster, gates) = start(Cluster::new(3));
        let leader = apply_everywhere(&cluster).await;
        let [behind, other] = cluster.others(leader);

        // With a snapshot, the node has no commands of its own log to apply.
        cluster[behind].ask_ok(TakeSnapshot).await;
        cluster[behind].stop().await;
        apply(&cluster[other]).await;
        catch_up(&cluster[other]).await;
        if !keeps_leader {
            cluster[leader].stop().await;
            cluster[other]
                .wait_for("the loss of the leader", |it| it.leader.is_none())
                .await;
        }

        gates[behind as usize].set_blocked(true);
        cluster.spawn(behind);
        for _ in 0..30 {
            assert_ne!(why_not_ready(&cluster[behind]).await, None);
            sleep(Duration::from_millis(10)).await;
        }

        gates[behind as usize].set_blocked(false);
        wait_until("readiness", async || {
            why_not_ready(&cluster[behind]).await.is_none()
        })
        .await;
    }
}

#[actix::test]
async fn a_node_with_an_old_program_does_not_keep_the_leadership() {
    let (mut cluster, _) = start(Cluster::new(3));
    apply_everywhere(&cluster).await;
    cluster[1]
        .ask_ok(ChangeMembership::new().priority(NodeId(3), 9))
        .await;
    // Only the node with the old program has the last entry, so the other voter cannot be elected first.
    cluster[2].stop().await;
    apply(&cluster[1]).await;
    cluster[3].stop().await;
    cluster[1].stop().await;
    cluster.spawn_with(3, BlockableMachine::new(Gate::default(), 0));
    cluster.spawn(2);
    let applied = wait_for("a leader that applies", async || {
        cluster[2].ask(command()).await.ok()
    });
    assert_eq!(applied.await.response_as::<Response>().unwrap().0, 1);
    let term = cluster[2].status().await.term;
    sleep(2 * STEADY).await;
    assert_eq!(cluster[2].status().await.term, term);
    assert!(!is_healthy(&cluster[2], 3).await);
}

#[actix::test]
async fn a_node_that_waits_for_a_snapshot_is_not_ready() {
    let cluster = Cluster::new(3)
        .configure(|config| config.snapshots(MANUAL_SNAPSHOTS).keep_log(Duration::ZERO));
    let (mut cluster, _) =
        start(cluster.configure(|config| config.max_snapshot_bytes_per_second(Some(64 << 10))));
    let behind = apply_everywhere(&cluster).await % 3 + 1;
    cluster[behind].stop().await;
    compact_without(&cluster, behind).await;
    cluster.spawn(behind);
    assert_lagging(&cluster[behind]).await;
    // The lagging node can encode a command even though its own log does not contain the version switch yet.
    assert_eq!(apply(&cluster[behind]).await.2, Some(None));
    assert_lagging(&cluster[behind]).await;
}

#[actix::test]
async fn the_log_time_advances_after_a_restart() {
    let (mut cluster, _) = start(Cluster::new(1).configure(patient));
    apply(&cluster[1]).await;
    sleep(Duration::from_secs(2)).await;
    let before = apply(&cluster[1]).await.1;
    cluster.restart(1).await;
    assert!(apply(&cluster[1]).await.1 >= before);

    let began = Instant::now();
    let before = apply(&cluster[1]).await.1;
    sleep(Duration::from_millis(500)).await;
    let advanced = apply(&cluster[1]).await.1 - before;
    let expected = 498..=began.elapsed().as_millis() as u64 + 1;
    assert!(
        expected.contains(&advanced),
        "{advanced} ms instead of {expected:?}"
    );
}

#[actix::test]
async fn the_first_commands_after_a_start_have_the_newest_versions() {
    for size in [1, 3] {
        let (mut cluster, _) = start(Cluster::new(size));
        for _ in 0..2 {
            for (version, _, command) in join_all(cluster.nodes().map(apply)).await {
                assert_eq!((version, command), (1, Some(None)));
            }
            cluster.shut_down().await;
            cluster = cluster.start();
        }
    }
}

mod slow {
    use super::*;

    #[actix::test]
    #[ignore = "keeps a cluster running for a long time"]
    async fn a_snapshot_is_restored_although_a_newer_one_arrives() {
        let cluster = Cluster::new(3)
            .configure(|config| config.snapshots(MANUAL_SNAPSHOTS).keep_log(Duration::ZERO));
        let (cluster, gates) = start(cluster.behind_proxies());
        apply_everywhere(&cluster).await;
        cluster[1]
            .ask_ok(ChangeMembership::new().demote(NodeId(3)))
            .await;

        gates[3].set_blocked(true);
        apply(&cluster[1]).await;
        wait_until("the blocked command", async || gates[3].calls() == 2).await;

        let proxy = cluster.proxy(3);
        for _ in 0..2 {
            proxy.is_paused.store(true, Ordering::SeqCst);
            compact_without(&cluster, 3).await;
            proxy.generation.fetch_add(1, Ordering::SeqCst);
            proxy.is_paused.store(false, Ordering::SeqCst);
            cluster[3]
                .wait_for("the first snapshot", |it| it.snapshot.0 > 0)
                .await;
        }
        // Give the second snapshot time to arrive.
        sleep(Duration::from_secs(3)).await;

        gates[3].set_blocked(false);
        let last = cluster[1].ask_ok(ReadIndex::new()).await;
        cluster[3]
            .wait_for("both snapshots", |status| {
                assert_eq!(status.phase, Phase::Running);
                status.applied >= last
            })
            .await;
    }

    #[actix::test]
    #[ignore = "keeps a cluster running for a long time"]
    async fn an_idle_leader_with_a_blocked_read_transfers_leadership() {
        let (cluster, gates) = start(Cluster::new(3));
        let leader = apply_everywhere(&cluster).await;
        let follower = &cluster[leader % 3 + 1];
        let gate = &gates[leader as usize];
        gate.set_blocked(true);
        cluster[leader].do_send(Read::new(|machine: &BlockableMachine| machine.gate.pass()));
        let is_replaced = |it: &NodeStatus| it.leader.is_some_and(|id| id != NodeId(leader));
        follower.wait_for("another leader", is_replaced).await;
        assert_lagging(&cluster[leader]).await;
        catch_up(follower).await;

        gate.set_blocked(false);
        apply_everywhere(&cluster).await;
    }
}
