//! Nodes that run but cannot serve, because they are blocked, far behind or too old; and what a new leader continues.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use raft_actor::{
    ApplyError, CommandError, Config, EntryContext, MemoryDisk, NodeId, NotReady, Phase, Propose,
    ProposeError, Raft, ReadError, SnapshotPolicy, SnapshotWriter, StateMachine, read_snapshot,
    write_snapshot,
};
use serde_bytes::ByteBuf;
use tokio::time::sleep;

use crate::support::proxy::Proxy;
use crate::support::{free_port, until};

/// Snapshots only on request, and nothing of the log is kept behind them.
const NO_MARGIN: SnapshotPolicy = SnapshotPolicy {
    every_entries: 0,
    every_bytes: 0,
    margin_entries: 0,
};

/// What a test can change about the state machine of one node.
#[derive(Default)]
struct Controls {
    is_blocked: AtomicBool,
    /// How many commands have begun.
    calls: AtomicU64,
}

struct Machine {
    controls: Arc<Controls>,
    supported: u32,
    version: u32,
}

/// The version, the log time, and the command as it has arrived.
type Response = (u32, u64, Option<Option<u8>>);

impl StateMachine for Machine {
    type Command = Option<Option<u8>>;
    type Response = Response;

    fn apply(&mut self, at: EntryContext, command: Self::Command) -> Result<Response, ApplyError> {
        self.controls.calls.fetch_add(1, SeqCst);
        let deadline = Instant::now() + Duration::from_secs(120);
        while self.controls.is_blocked.load(SeqCst) && Instant::now() < deadline {
            std::thread::sleep(Duration::from_millis(5));
        }
        Ok((self.version, at.log_time_ms, command))
    }

    /// Takes a minute to send at the lowest rate.
    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(ByteBuf::from(vec![7; 4 << 20]))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        read_snapshot::<ByteBuf>(from).map(drop)
    }

    fn supported_version(&self) -> u32 {
        self.supported
    }

    fn version_changed(&mut self, _: u32, to: u32) {
        self.version = to;
    }
}

/// Nodes are numbered from 0 here, so node `n` has the id `n + 1`.
struct Cluster {
    configs: Vec<Config>,
    controls: Vec<Arc<Controls>>,
    nodes: Vec<Raft>,
}

fn id(n: usize) -> NodeId {
    NodeId(n as u64 + 1)
}

impl Cluster {
    async fn start(size: usize, tweak: impl Fn(Config) -> Config) -> Self {
        let address = |n| (id(n), format!("127.0.0.1:{}", free_port()));
        let peers: Vec<_> = (0..size).map(address).collect();
        let config = |n| Config::new(id(n)).peers(peers.clone());
        let config = |n| tweak(config(n).memory(MemoryDisk::new()));
        Self::with((0..size).map(config).collect()).await
    }

    async fn with(configs: Vec<Config>) -> Self {
        let size = configs.len();
        let mut cluster = Self {
            configs,
            controls: (0..size).map(|_| Arc::default()).collect(),
            nodes: Vec::new(),
        };
        for n in 0..size {
            cluster.nodes.push(cluster.spawn(n, 1).await);
        }
        cluster
    }

    async fn spawn(&self, n: usize, supported: u32) -> Raft {
        let machine = Machine {
            controls: Arc::clone(&self.controls[n]),
            supported,
            version: 0,
        };
        let started = Raft::start_with(self.configs[n].clone(), machine);
        started.await.unwrap()
    }

    async fn stop(&self, n: usize) {
        self.nodes[n].shutdown().await.unwrap();
    }

    async fn apply(&self, n: usize) -> Response {
        self.nodes[n].apply::<Machine>(&Some(None)).await.unwrap()
    }

    /// Applies a command, and returns the leader when all nodes are healthy.
    async fn settle(&self) -> usize {
        self.apply(0).await;
        let leader = until("healthy nodes", async || {
            let members = self.nodes[0].members().await.ok()?;
            let all = members.members.iter().all(|m| m.healthy == Some(true));
            all.then_some(members.leader)
        });
        let leader = leader.await;
        for node in &self.nodes {
            node.read(|_: &Machine| ()).await.unwrap();
        }
        leader.0 as usize - 1
    }

    fn block(&self, n: usize, is_blocked: bool) {
        self.controls[n].is_blocked.store(is_blocked, SeqCst);
    }

    async fn leader_of(&self, n: usize) -> Option<NodeId> {
        self.nodes[n].health().await.unwrap().leader
    }

    async fn is_healthy(&self, asked: usize, n: usize) -> bool {
        let members = self.nodes[asked].members().await.unwrap().members;
        members[n].healthy.unwrap()
    }

    /// Waits until the node knows a leader, and returns why it is not ready then.
    async fn why_not_ready(&self, n: usize) -> Option<NotReady> {
        let health = async || {
            let health = self.nodes[n].health().await.unwrap();
            health.leader.map(|_| health.why)
        };
        until("a leader", health).await
    }

    async fn end(self) {
        for (n, node) in self.nodes.iter().enumerate() {
            self.block(n, false);
            // The test may have stopped it.
            let _ = node.shutdown().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_state_machine_is_blocked_hands_over() {
    let patient = |config: Config| config.propose_timeout(Duration::from_secs(30));
    let cluster = Cluster::start(3, patient).await;
    let leader = cluster.settle().await;
    let follower = (leader + 1) % 3;
    cluster.block(leader, true);
    // Both callers wait for the blocked state machine at first.
    tokio::join!(cluster.apply(leader), cluster.apply(follower));
    assert_ne!(cluster.leader_of(follower).await, Some(id(leader)));
    let why = cluster.why_not_ready(leader).await;
    assert!(matches!(why, Some(NotReady::Lagging { .. })), "{why:?}");
    assert!(!cluster.is_healthy(follower, leader).await);
    let tolerance = until("the tolerance", async || {
        cluster.nodes[follower].members().await.unwrap().tolerance
    });
    assert_eq!(tolerance.await.now, 0);

    cluster.block(leader, false);
    cluster.settle().await;
    assert_eq!(cluster.controls[leader].calls.load(SeqCst), 4);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_time_out_while_the_state_machine_is_blocked() {
    let hasty = |config: Config| config.propose_timeout(Duration::from_secs(2));
    let cluster = Cluster::start(1, hasty).await;
    cluster.settle().await;
    cluster.block(0, true);
    let error = cluster.nodes[0].apply::<Machine>(&None).await.unwrap_err();
    let is_unknown = matches!(error, CommandError::Propose(ProposeError::Unknown { .. }));
    assert!(is_unknown, "{error}");
    let error = cluster.nodes[0].read(|_: &Machine| ()).await.unwrap_err();
    assert!(matches!(error, ReadError::TimedOut { .. }), "{error}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_is_slow_on_all_nodes_causes_no_election() {
    let steady = |config: Config| {
        let config = config.election_timeout(Duration::from_secs(1), Duration::from_secs(2));
        config.propose_timeout(Duration::from_secs(30))
    };
    let cluster = Cluster::start(3, steady).await;
    let leader = cluster.settle().await;
    let term = cluster.nodes[leader].status().await.unwrap().term;
    (0..3).for_each(|n| cluster.block(n, true));
    let release = async {
        until("the leader to lag", async || {
            cluster.why_not_ready(leader).await
        })
        .await;
        sleep(Duration::from_secs(3)).await;
        // The followers finish first.
        (0..3).for_each(|n| cluster.block(n, n == leader));
        sleep(Duration::from_millis(300)).await;
        cluster.block(leader, false);
    };
    tokio::join!(cluster.apply(leader), release);
    assert_eq!(cluster.settle().await, leader);
    assert_eq!(cluster.nodes[leader].status().await.unwrap().term, term);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_replays_its_log_does_not_take_over() {
    let mut cluster = Cluster::start(3, |config| config).await;
    let leader = cluster.settle().await;
    // Of two followers with the same log, the one with the lower id is preferred.
    let others: Vec<usize> = (0..3).filter(|n| *n != leader).collect();
    let (replaying, other) = (others[0], others[1]);
    cluster.stop(replaying).await;
    cluster.block(replaying, true);
    cluster.nodes[replaying] = cluster.spawn(replaying, 1).await;
    let why = cluster.why_not_ready(replaying).await;
    assert!(matches!(why, Some(NotReady::Lagging { .. })), "{why:?}");
    sleep(Duration::from_secs(1)).await;
    assert!(!cluster.is_healthy(leader, replaying).await);
    let refused = cluster.nodes[leader].transfer_leadership(id(replaying));
    refused.await.unwrap_err();

    cluster.stop(leader).await;
    cluster.apply(other).await;
    assert_eq!(cluster.leader_of(other).await, Some(id(other)));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_an_old_program_does_not_keep_the_leadership() {
    let mut cluster = Cluster::start(3, |config| config).await;
    cluster.settle().await;
    cluster.nodes[0].set_priority(id(2), 9).await.unwrap();
    // Only the old program has the last entry, so the other voter cannot be elected before it.
    cluster.stop(1).await;
    cluster.apply(0).await;
    cluster.stop(2).await;
    cluster.stop(0).await;
    cluster.nodes[2] = cluster.spawn(2, 0).await;
    cluster.nodes[1] = cluster.spawn(1, 1).await;
    let applied = async || cluster.nodes[1].apply::<Machine>(&None).await.ok();
    assert_eq!(until("a leader that applies", applied).await.0, 1);
    let term = cluster.nodes[1].status().await.unwrap().term;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(cluster.nodes[1].status().await.unwrap().term, term);
    assert!(!cluster.is_healthy(1, 2).await);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_waits_for_a_snapshot_is_not_ready() {
    let mut cluster = Cluster::start(3, |config| {
        let config = config.snapshots(NO_MARGIN);
        config.max_snapshot_bytes_per_second(Some(64 << 10))
    })
    .await;
    let leader = cluster.settle().await;
    let behind = (leader + 1) % 3;
    cluster.stop(behind).await;
    cluster.apply(leader).await;
    // The leader keeps the entries for a follower that has answered recently.
    sleep(Duration::from_millis(2500)).await;
    for n in (0..3).filter(|n| *n != behind) {
        cluster.nodes[n].take_snapshot().await.unwrap();
    }
    cluster.nodes[behind] = cluster.spawn(behind, 1).await;
    let why = cluster.why_not_ready(behind).await;
    assert!(matches!(why, Some(NotReady::Lagging { .. })), "{why:?}");
    // It does not need the switch in its own log to encode a command.
    assert_eq!(cluster.apply(behind).await.2, Some(None));
    let why = cluster.why_not_ready(behind).await;
    assert!(matches!(why, Some(NotReady::Lagging { .. })), "{why:?}");
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_is_restored_although_a_newer_one_arrives() {
    let listen = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let (proxy, address) = Proxy::start(listen[2].clone());
    let peers = (0..3)
        .map(id)
        .zip([listen[0].clone(), listen[1].clone(), address]);
    let config = |n: usize| {
        let config = Config::new(id(n)).peers(peers.clone()).listen(&listen[n]);
        config.memory(MemoryDisk::new()).snapshots(NO_MARGIN)
    };
    let cluster = Cluster::with((0..3).map(config).collect()).await;
    cluster.settle().await;
    cluster.nodes[0].demote(id(2)).await.unwrap();
    cluster.block(2, true);
    cluster.apply(0).await;
    let has_begun = async || (cluster.controls[2].calls.load(SeqCst) == 2).then_some(());
    until("the blocked command", has_begun).await;
    let mut first = None;
    for _ in 0..2 {
        proxy.is_paused.store(true, SeqCst);
        // The leader keeps the entries for a follower that has answered recently.
        sleep(Duration::from_millis(2500)).await;
        cluster.apply(0).await;
        for node in &cluster.nodes[..2] {
            node.read_index().await.unwrap();
            first.get_or_insert(node.take_snapshot().await.unwrap().index);
        }
        proxy.generation.fetch_add(1, SeqCst);
        proxy.is_paused.store(false, SeqCst);
        until("the first snapshot", async || {
            let installed = cluster.nodes[2].status().await.unwrap().snapshot;
            (Some(installed) >= first).then_some(())
        })
        .await;
    }
    sleep(Duration::from_secs(3)).await;
    cluster.block(2, false);
    let last = cluster.nodes[0].read_index().await.unwrap();
    until("both snapshots", async || {
        let status = cluster.nodes[2].status().await.unwrap();
        assert_eq!(status.phase, Phase::Running);
        (status.applied >= last).then_some(())
    })
    .await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_that_were_truncated_after_a_restart_do_not_make_others_due() {
    let mut cluster = Cluster::start(3, |config| {
        let config = config.election_timeout(Duration::from_secs(2), Duration::from_secs(3));
        config.propose_timeout(Duration::from_secs(30))
    })
    .await;
    let old = cluster.settle().await;
    let others: Vec<usize> = (0..3).filter(|n| *n != old).collect();
    for n in &others {
        cluster.stop(*n).await;
    }
    let lost = (0..50).map(|_| Propose::new("lost").timeout(Duration::from_millis(100)));
    join_all(lost.map(|lost| cluster.nodes[old].propose(lost))).await;
    cluster.stop(old).await;
    for n in &others {
        cluster.nodes[*n] = cluster.spawn(*n, 1).await;
    }
    cluster.apply(others[0]).await;
    cluster.nodes[old] = cluster.spawn(old, 1).await;
    let leader = cluster.settle().await;
    cluster.block(old, true);
    cluster.apply(leader).await;
    sleep(Duration::from_millis(500)).await;
    assert_eq!(cluster.why_not_ready(old).await, None);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_priority_counts_again_only_after_a_while() {
    let mut cluster = Cluster::start(3, |config| config).await;
    cluster.settle().await;
    cluster.nodes[0].set_priority(id(2), 9).await.unwrap();
    let leads = async |cluster: &Cluster| (cluster.leader_of(0).await == Some(id(2))).then_some(());
    until("the preferred leader", async || leads(&cluster).await).await;
    cluster.stop(2).await;
    sleep(Duration::from_secs(1)).await;
    let returned = Instant::now();
    cluster.nodes[2] = cluster.spawn(2, 1).await;
    until("its return", async || leads(&cluster).await).await;
    assert!(returned.elapsed() >= Duration::from_secs(5));
    cluster.end().await;
}

/// Applies a command on each of two nodes, with `between` in between, and asserts that the log time has advanced by
/// the real time, except for at most `lost_ms`.
async fn assert_log_time_advances(
    cluster: &Cluster,
    (first, second): (usize, usize),
    between: impl Future<Output = ()>,
    lost_ms: u64,
) {
    let outer = Instant::now();
    let before = cluster.apply(first).await.1;
    let inner = Instant::now();
    between.await;
    let least = (inner.elapsed().as_millis() as u64).saturating_sub(lost_ms);
    let advanced = cluster.apply(second).await.1 - before;
    let most = outer.elapsed().as_millis() as u64 + 1;
    assert!(
        (least..=most).contains(&advanced),
        "{advanced} ms instead of {least} to {most}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_time_advances_after_a_restart() {
    let mut cluster = Cluster::start(1, |config| config).await;
    cluster.apply(0).await;
    sleep(Duration::from_secs(2)).await;
    let before = cluster.apply(0).await.1;
    cluster.stop(0).await;
    cluster.nodes[0] = cluster.spawn(0, 1).await;
    assert!(cluster.apply(0).await.1 >= before);
    assert_log_time_advances(&cluster, (0, 0), sleep(Duration::from_millis(500)), 2).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_continues_the_log_time_of_an_idle_cluster() {
    let cluster = Cluster::start(3, |config| config).await;
    let leader = cluster.settle().await;
    let follower = (leader + 1) % 3;
    let idle = async {
        let last = cluster.nodes[leader].status().await.unwrap().last;
        sleep(Duration::from_secs(4)).await;
        let status = cluster.nodes[leader].status().await.unwrap();
        assert!(
            status.last == last || status.term > last.term,
            "it has written"
        );
        cluster.stop(leader).await;
    };
    assert_log_time_advances(&cluster, (leader, follower), idle, 2_000).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_commands_after_a_start_have_the_newest_versions() {
    for size in [1, 3] {
        let mut cluster = Cluster::start(size, |config| config).await;
        for _ in 0..2 {
            let first = (0..size).map(|n| cluster.apply(n));
            for (version, _, command) in join_all(first).await {
                assert_eq!((version, command), (1, Some(None)));
            }
            for n in 0..size {
                cluster.stop(n).await;
            }
            for n in 0..size {
                cluster.nodes[n] = cluster.spawn(n, 1).await;
            }
        }
        cluster.end().await;
    }
}
