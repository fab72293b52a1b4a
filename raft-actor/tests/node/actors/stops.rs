//! Combines each way to stop with each thing that a cursor's handler can depend on. The handler returns after an error,
//! and the saved cursor must not pass that event.

use std::sync::{Arc, Mutex};

use fastrand::Rng;

use super::requests::{Request, saved_position};
use super::*;
use crate::support::LIMIT;
use raft_actor::{Fatal, FingerprintWriter};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Ending {
    Shutdown,
    Leave,
    PowerLoss,
    /// The shutdown follows only after the time for a periodic save.
    SystemStop,
    SystemStopThenShutdown,
    ShutdownThenSystemStop,
}

const ENDINGS: [Ending; 6] = [
    Ending::Shutdown,
    Ending::Leave,
    Ending::PowerLoss,
    Ending::SystemStop,
    Ending::SystemStopThenShutdown,
    Ending::ShutdownThenSystemStop,
];

#[derive(Clone, Copy, Debug)]
enum Dependency {
    OwnNode(Request),
    SecondNode,
    ActorOnOtherArbiter,
    TaskOnOtherArbiter,
}

/// How the subscriber's node is started.
#[derive(Clone, Copy, Debug)]
enum NodeKind {
    Actor,
    WithMachine,
    CurrentThread,
    DeliveryArbiter,
    Handle,
}

const NODE_KINDS: [NodeKind; 5] = [
    NodeKind::Actor,
    NodeKind::WithMachine,
    NodeKind::CurrentThread,
    NodeKind::DeliveryArbiter,
    NodeKind::Handle,
];

#[derive(Clone, Copy, Debug)]
struct Case {
    ending: Ending,
    dependency: Dependency,
    node_kind: NodeKind,
    /// Only a cluster of two has a follower, and lets a node leave.
    cluster_size: u64,
    node_id: u64,
    is_on_main_thread: bool,
    successes_before_stop: usize,
}

struct Helper;

impl Actor for Helper {
    type Context = Context<Self>;
}

impl Handler<Delivered> for Helper {
    type Result = ();

    fn handle(&mut self, _: Delivered, _: &mut Context<Self>) {}
}

/// A running [`Dependency`].
#[derive(Clone)]
enum Target {
    Node(Request, Raft, Arc<CommandSender>),
    Actor(Addr<Helper>),
    Arbiter(ArbiterHandle),
}

impl Target {
    async fn start(dependency: Dependency, own_node: &Raft) -> Self {
        match dependency {
            Dependency::OwnNode(request) => Self::of_node(request, own_node.clone()).await,
            Dependency::SecondNode => {
                let node = Cluster::without_sockets(1).try_spawn(1).unwrap();
                Self::of_node(Request::Propose, Raft::from_addr(node).await.unwrap()).await
            }
            Dependency::ActorOnOtherArbiter => {
                Self::Actor(Helper::start_in_arbiter(&Arbiter::new().handle(), |_| {
                    Helper
                }))
            }
            Dependency::TaskOnOtherArbiter => Self::Arbiter(Arbiter::new().handle()),
        }
    }

    async fn of_node(request: Request, raft: Raft) -> Self {
        let (channel, _) = raft.channels(Position::Now).await.unwrap();
        Self::Node(request, raft, Arc::new(channel))
    }

    async fn succeeds(&self, event: Delivered) -> bool {
        match self {
            Self::Node(request, raft, channel) => request.succeeds(raft, channel).await,
            Self::Actor(helper) => helper.send(event).await.is_ok(),
            Self::Arbiter(arbiter) => {
                let (sender, done) = tokio::sync::oneshot::channel();
                arbiter.spawn_fn(move || _ = sender.send(()));
                done.await.is_ok()
            }
        }
    }
}

/// Passes each event to its target, and records the successes.
#[derive(Clone)]
struct Forwarder {
    target: Target,
    succeeded: Arc<Mutex<Vec<LogIndex>>>,
}

impl Actor for Forwarder {
    type Context = Context<Self>;
}

impl Handler<Delivered> for Forwarder {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, event: Delivered, _: &mut Context<Self>) -> Self::Result {
        let Self { target, succeeded } = self.clone();
        let forward = async move {
            let index = event.index;
            // Only a success takes time, so that failures move the cursor as early as possible.
            if target.succeeds(event).await {
                succeeded.lock().unwrap().push(index);
                sleep(Duration::from_millis(3)).await;
            }
        };
        AtomicResponse::new(Box::pin(forward.into_actor(self)))
    }
}

/// Accepts every command, including those of a [`Request`].
struct AnyCommand;

impl BytesStateMachine for AnyCommand {
    fn apply(&mut self, _: EntryContext, _: &bytes::Bytes) -> Result<bytes::Bytes, ApplyError> {
        Ok(bytes::Bytes::new())
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&())
    }

    fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> {
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

async fn start_node(kind: NodeKind, config: Config) -> Raft {
    let started = match kind {
        NodeKind::Actor => RaftActor::spawn(config),
        NodeKind::WithMachine => RaftActor::spawn_with(config, AnyCommand),
        NodeKind::CurrentThread => RaftActor::spawn(config.current_thread()),
        NodeKind::DeliveryArbiter => RaftActor::spawn(config.delivery_arbiter(Arbiter::current())),
        NodeKind::Handle => return Raft::start(config).await.unwrap(),
    };
    Raft::from_addr(started.unwrap()).await.unwrap()
}

async fn stop(ending: Ending, raft: &Raft, disk: &MemoryDisk) {
    match ending {
        Ending::Shutdown => {}
        Ending::Leave => {
            let timeout = Some(LIMIT);
            raft.addr().ask_ok(Leave { timeout }).await;
        }
        Ending::PowerLoss => disk.crash(),
        Ending::SystemStop => {
            System::current().stop();
            sleep(Duration::from_millis(700)).await;
        }
        Ending::SystemStopThenShutdown => System::current().stop(),
        Ending::ShutdownThenSystemStop => {
            raft.addr().do_send(Shutdown);
            System::current().stop();
        }
    }

    // Some of these endings make some kinds of nodes fail.
    let _ = raft.shutdown().await;
}

/// Returns the first event that the handler has not forwarded.
async fn run_and_stop(case: Case, cluster: &Cluster) -> Option<LogIndex> {
    let mut nodes = Vec::new();
    for id in cluster.ids() {
        nodes.push(start_node(case.node_kind, cluster.config(id)).await);
    }
    let raft = &nodes[case.node_id as usize - 1];
    let indexes = commit(raft.addr(), 0..300).await;

    let succeeded = Arc::default();
    let forwarder = Forwarder {
        target: Target::start(case.dependency, raft).await,
        succeeded: Arc::clone(&succeeded),
    };
    let forwarder = if case.is_on_main_thread {
        forwarder.start()
    } else {
        Forwarder::start_in_arbiter(&Arbiter::new().handle(), |_| forwarder)
    };
    raft.addr()
        .ask_ok(Subscribe::from_cursor(CURSOR, forwarder.recipient()).until_compacted())
        .await;
    wait_until("successes", async || {
        succeeded.lock().unwrap().len() >= case.successes_before_stop
    })
    .await;

    stop(case.ending, raft, cluster.disk(case.node_id)).await;

    let succeeded = succeeded.lock().unwrap();
    indexes.into_iter().find(|index| !succeeded.contains(index))
}

/// Runs `body` in a system of its own, and stops that system.
pub(super) fn in_own_system<T>(body: impl Future<Output = T>) -> T {
    let system = System::new();
    let output = system.block_on(body);
    System::current().stop();
    system.run().unwrap();
    output
}

fn check(case: Case) {
    let cluster = Cluster::without_sockets(case.cluster_size);
    let first_missed = in_own_system(run_and_stop(case, &cluster));

    // The threads of a failed node may still have the disk.
    cluster.disk(case.node_id).crash();
    let saved = saved_position(&cluster, case.node_id);
    if let Some(missed) = first_missed {
        assert!(saved < missed, "{saved} has passed {missed}: {case:?}");
    }
}

/// Checks the cases at the same time, because they mostly wait.
fn check_all(cases: impl IntoIterator<Item = Case>) {
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(move || check(case));
        }
    });
}

/// Checks one ending with each dependency. Consecutive seeds go through all endings.
pub(super) async fn stop_at_random(seed: u64) {
    let mut rng = Rng::with_seed(seed);
    let ending = ENDINGS[seed as usize % ENDINGS.len()];
    let dependencies = [
        Dependency::OwnNode(rng.choice(Request::ALL).unwrap()),
        Dependency::SecondNode,
        Dependency::ActorOnOtherArbiter,
        Dependency::TaskOnOtherArbiter,
    ];

    let cases = dependencies.map(|dependency| {
        let cluster_size = if ending == Ending::Leave {
            2
        } else {
            rng.u64(1..=2)
        };
        Case {
            ending,
            dependency,
            node_kind: rng.choice(NODE_KINDS).unwrap(),
            cluster_size,
            node_id: rng.u64(1..=cluster_size),
            is_on_main_thread: rng.u8(..4) > 0,
            successes_before_stop: rng.usize(1..100),
        }
    });
    tokio::task::spawn_blocking(move || check_all(cases))
        .await
        .unwrap();
}

#[test]
fn no_kind_of_node_skips_events_after_the_system_has_ended_a_helper() {
    for ending in [Ending::SystemStop, Ending::SystemStopThenShutdown] {
        check_all(NODE_KINDS.map(|node_kind| Case {
            ending,
            dependency: Dependency::ActorOnOtherArbiter,
            node_kind,
            cluster_size: 1,
            node_id: 1,
            is_on_main_thread: true,
            successes_before_stop: 20,
        }));
    }
}
