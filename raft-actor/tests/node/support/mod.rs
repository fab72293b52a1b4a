//! Clusters in one process, and a state machine that can fail on request. The nodes have real actors and sockets, and
//! disks in memory.

#![allow(clippy::unwrap_used, dead_code)]

pub(crate) mod hosts;
pub(crate) mod lines;
mod ports;
pub(crate) mod proxy;

use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use actix::prelude::*;
use bytes::Bytes;
use raft_actor::{
    ApplyError, Compacted, Config, Delivered, DeliveredBatch, EntryContext, GetStatus, LogIndex,
    MemoryDisk, NodeId, NodeStatus, Phase, Propose, RaftActor, Read, Role, Shutdown,
    SnapshotWriter, StartError, StateMachine, read_snapshot, write_snapshot,
};
use serde::{Deserialize, Serialize};

pub(crate) use ports::free_port;

/// The index and the content of each delivered command, in the order of delivery.
pub(crate) type DeliveryLog = Arc<Mutex<Vec<(u64, Bytes)>>>;

/// A subscriber that records the events that are delivered to it.
#[derive(Default)]
pub(crate) struct Collector {
    pub(crate) log: DeliveryLog,
    /// The snapshots and gaps that the subscriber received in place of compacted commands.
    pub(crate) compactions: Arc<Mutex<Vec<CompactionEvent>>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CompactionEvent {
    Snapshot {
        last_index: u64,
        sum: u64,
    },
    Gap {
        from_index: u64,
        first_available: u64,
    },
}

impl Actor for Collector {
    type Context = Context<Self>;
}

impl Handler<Delivered> for Collector {
    type Result = ();

    fn handle(&mut self, event: Delivered, _: &mut Self::Context) {
        let mut log = self.log.lock().unwrap();
        log.push((event.index.0, event.command));
    }
}

impl Handler<DeliveredBatch> for Collector {
    type Result = ();

    fn handle(&mut self, DeliveredBatch(events): DeliveredBatch, ctx: &mut Self::Context) {
        for event in Arc::unwrap_or_clone(events) {
            self.handle(event, ctx);
        }
    }
}

impl Handler<Compacted> for Collector {
    type Result = ();

    fn handle(&mut self, compacted: Compacted, _: &mut Self::Context) {
        let replacement = match compacted {
            Compacted::Gap { from, first } => CompactionEvent::Gap {
                from_index: from.0,
                first_available: first.0,
            },
            Compacted::Snapshot(mut reader) => {
                let last_index = reader.last().index.0;
                let state: AdderState = read_snapshot(&mut reader).unwrap();
                let sum = state.sum;
                CompactionEvent::Snapshot { last_index, sum }
            }
        };
        self.compactions.lock().unwrap().push(replacement);
    }
}

/// A command of [`Adder`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Command {
    Add(u64),
    Refuse,
    Panic,
    /// Requests a response of the given length, in bytes.
    Long(usize),
    Sleep(u64),
}

pub(crate) fn add_command(n: u64) -> Propose {
    Propose::of(&Command::Add(n)).unwrap()
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct AdderState {
    pub(crate) sum: u64,
    /// How many commands were applied.
    pub(crate) count: u64,
    /// The library's encoded record of sessions and proposal outcomes. It is stored here only if the state machine
    /// persists its state in a file.
    #[serde(with = "serde_bytes")]
    ledger: Vec<u8>,
}

/// A state machine that adds numbers. Each response is the running sum, which shows whether a command was applied
/// twice.
#[derive(Default)]
pub(crate) struct Adder {
    pub(crate) state: AdderState,
    /// If set, the state machine returns wrong responses, to simulate a replica that has diverged.
    pub(crate) is_faulty: Arc<AtomicBool>,
    /// The file that contains the state, if there is one.
    pub(crate) state_file: Option<PathBuf>,
    /// How many more times the state file can be written.
    pub(crate) writes_left: Option<Arc<AtomicU64>>,
    /// How often `apply` was called.
    pub(crate) apply_calls: Arc<AtomicU64>,
}

impl StateMachine for Adder {
    type Command = Command;
    type Response = (u64, serde_bytes::ByteBuf);

    fn apply(&mut self, _: EntryContext, command: Command) -> Result<Self::Response, ApplyError> {
        self.apply_calls.fetch_add(1, Ordering::SeqCst);
        let mut long = 0;
        match command {
            Command::Add(n) => self.state.sum += n,
            Command::Refuse => return Err(ApplyError::new("not this")),
            Command::Panic => panic!("what was that"),
            Command::Long(len) => long = len,
            Command::Sleep(ms) => std::thread::sleep(Duration::from_millis(ms)),
        }
        self.state.count += 1;
        let error = u64::from(self.is_faulty.load(Ordering::SeqCst));
        Ok((self.state.sum + error, vec![7; long].into()))
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(self.state.clone())
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.state = read_snapshot(from)?;
        Ok(())
    }

    fn is_persistent(&self) -> bool {
        self.state_file.is_some()
    }

    fn load_persisted(&mut self) -> io::Result<Option<Bytes>> {
        let Some(file) = &self.state_file else {
            return Ok(None);
        };
        match std::fs::File::open(file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
            Ok(mut file) => {
                self.state = read_snapshot(&mut file)?;
                Ok(Some(self.state.ledger.clone().into()))
            }
        }
    }

    fn persist(&mut self, _: LogIndex, ledger: &[u8]) -> io::Result<()> {
        let Some(file) = &self.state_file else {
            return Ok(());
        };
        self.state.ledger = ledger.to_vec();
        if let Some(left) = &self.writes_left
            && left
                .fetch_update(Ordering::SeqCst, Ordering::SeqCst, |left| {
                    left.checked_sub(1)
                })
                .is_err()
        {
            return Ok(()); // Lost in a crash, which is allowed.
        }
        let new = file.with_extension("new");
        let mut writing = std::fs::File::create(&new)?;
        StateMachine::snapshot(self)(&mut writing)?;
        std::fs::rename(&new, file)
    }
}

type ConfigModifier = Box<dyn Fn(Config) -> Config>;
type MachineFactory = Box<dyn Fn(u64) -> Option<Adder>>;

pub(crate) struct Cluster {
    peers: Vec<(NodeId, String)>,
    pub(crate) disks: Vec<MemoryDisk>,
    pub(crate) nodes: Vec<Addr<RaftActor>>,
    modify_config: ConfigModifier,
    machine_factory: MachineFactory,
}

impl Cluster {
    /// Starts a cluster whose nodes have an [`Adder`] each.
    pub(crate) fn start(size: u64, tweak: impl Fn(Config) -> Config + 'static) -> Self {
        Self::start_with(size, tweak, |_| Some(Adder::default()))
    }

    pub(crate) fn start_with(
        size: u64,
        tweak: impl Fn(Config) -> Config + 'static,
        new_machine: impl Fn(u64) -> Option<Adder> + 'static,
    ) -> Self {
        let addresses = (0..size).map(|_| format!("127.0.0.1:{}", free_port()));
        let mut cluster = Self {
            peers: (1..=size).map(NodeId).zip(addresses).collect(),
            disks: (0..size).map(|_| MemoryDisk::new()).collect(),
            nodes: Vec::new(),
            modify_config: Box::new(tweak),
            machine_factory: Box::new(new_machine),
        };
        cluster.nodes = (1..=size).map(|id| cluster.spawn(id)).collect();
        cluster
    }

    pub(crate) fn spawn(&self, id: u64) -> Addr<RaftActor> {
        self.try_spawn(id).unwrap()
    }

    pub(crate) fn try_spawn(&self, id: u64) -> Result<Addr<RaftActor>, StartError> {
        let disk = self.disks[id as usize - 1].clone();
        let config = Config::new(NodeId(id))
            .peers(self.peers.clone())
            .memory(disk);
        let config = (self.modify_config)(config);
        match (self.machine_factory)(id) {
            Some(machine) => RaftActor::spawn_with(config, machine),
            None => RaftActor::spawn(config),
        }
    }

    /// Shuts a node down and starts it again.
    pub(crate) async fn restart(&mut self, id: u64) {
        self.node(id).send(Shutdown).await.unwrap().unwrap();
        self.nodes[id as usize - 1] = self.spawn(id);
    }

    pub(crate) fn node(&self, id: u64) -> &Addr<RaftActor> {
        &self.nodes[id as usize - 1]
    }

    pub(crate) fn ids(&self) -> std::ops::RangeInclusive<u64> {
        1..=self.nodes.len() as u64
    }

    /// Waits until all running nodes follow the same leader, and returns its id.
    pub(crate) async fn leader(&self) -> u64 {
        wait_for("a leader that all nodes follow", async || {
            let mut statuses = Vec::new();
            for node in &self.nodes {
                match node.send(GetStatus).await {
                    Ok(status) if matches!(status.phase, Phase::Running) => statuses.push(status),
                    _ => {}
                }
            }
            let leads = |status: &&NodeStatus| status.role == Role::Leader;
            let leader = statuses.iter().find(leads)?.id;
            let follow = statuses.iter().all(|status| status.leader == Some(leader));
            follow.then_some(leader.0)
        })
        .await
    }

    pub(crate) async fn follower(&self) -> u64 {
        self.leader().await % self.nodes.len() as u64 + 1
    }

    pub(crate) async fn shut_down(&self) {
        let ends: Vec<_> = self.nodes.iter().map(|node| node.send(Shutdown)).collect();
        for end in ends {
            end.await.unwrap().unwrap();
        }
    }

    /// Returns the sum and the command count of the state machine on node `id`, including all commands that were
    /// acknowledged before the call.
    pub(crate) async fn sum_and_count(&self, id: u64) -> (u64, u64) {
        let read = Read::new(|adder: &Adder| (adder.state.sum, adder.state.count));
        self.node(id).send(read).await.unwrap().unwrap().value
    }
}

/// Stops the nodes when their test ends, so that they take no CPU time from other tests.
impl Drop for Cluster {
    fn drop(&mut self) {
        for node in &self.nodes {
            node.do_send(Shutdown);
        }
    }
}

/// Sends the message from a spawned task, because a request to a full actix mailbox is only sent while its future is
/// polled.
pub(crate) fn spawn_send<M>(
    node: &Addr<RaftActor>,
    message: M,
) -> tokio::task::JoinHandle<M::Result>
where
    M: Message + Send + 'static,
    M::Result: Send,
    RaftActor: Handler<M>,
    <RaftActor as Actor>::Context: actix::dev::ToEnvelope<RaftActor, M>,
{
    let sent = node.send(message);
    actix::spawn(async move { sent.await.unwrap() })
}

pub(crate) async fn wait_for<T>(what: &str, mut check: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + Duration::from_secs(60);
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert!(Instant::now() < deadline, "waited too long for {what}");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

pub(crate) async fn status(node: &Addr<RaftActor>) -> NodeStatus {
    node.send(GetStatus).await.unwrap()
}

/// Waits until `log` contains `count` deliveries.
pub(crate) async fn wait_for_deliveries(log: &DeliveryLog, count: usize) {
    let counted = async || (log.lock().unwrap().len() >= count).then_some(());
    wait_for(&format!("{count} deliveries"), counted).await;
}

/// Returns the configurations and the disks of nodes 1 to `size`. The nodes append only the entries that a test
/// requests.
pub(crate) fn node_configs(size: u64) -> Vec<(Config, MemoryDisk)> {
    let addresses = (0..size).map(|_| format!("127.0.0.1:{}", free_port()));
    let peers: Vec<_> = (1..=size).map(NodeId).zip(addresses).collect();
    let config = |id: u64| {
        let disk = MemoryDisk::new();
        let config = Config::new(NodeId(id)).peers(peers.clone());
        let config = config.automatic_upgrade(false);
        (config.memory(disk.clone()), disk)
    };
    (1..=size).map(config).collect()
}

/// Starts nodes without a state machine.
pub(crate) fn spawn_nodes(configs: &[(Config, MemoryDisk)]) -> Vec<Addr<RaftActor>> {
    let spawn = |(config, _): &(Config, MemoryDisk)| RaftActor::spawn(config.clone()).unwrap();
    configs.iter().map(spawn).collect()
}
