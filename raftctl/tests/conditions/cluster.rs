//! Three nodes with HTTP servers, whose state machines a test can make misbehave.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use raft_actor::testing::TestCluster;
use raft_actor::{
    ApplyError, BytesStateMachine, Config, EntryContext, Fatal, FingerprintWriter, LogIndex,
    NodeId, Raft, SnapshotWriter, StateMachine, fingerprint_of, read_snapshot, write_snapshot,
};
use raft_http::{Api, Server};
use serde::Serialize;
use test_support::{TIMEOUT, wait_for, wait_until};
use tokio::runtime::Runtime;

use super::views::{eventually, expect_condition};

/// How the state machine of one node behaves.
#[derive(Default)]
pub(super) struct Faults {
    /// While this is set, `apply`, `restore` and `convert` do not return.
    pub(super) hangs: AtomicBool,
    pub(super) delay_ms: AtomicU64,
    /// This is the response to every command.
    pub(super) response: AtomicU64,
    /// This is part of the fingerprint.
    pub(super) hidden_state: AtomicU64,
    pub(super) version: AtomicU32,
    /// While this is set, a database asks for a conversion.
    pub(super) lacks_checksums: AtomicBool,
}

impl Faults {
    pub(super) fn wait(&self) {
        thread::sleep(Duration::from_millis(self.delay_ms.load(SeqCst)));
        wait_for(2 * TIMEOUT, || (!self.hangs.load(SeqCst)).then_some(()));
    }
}

/// Keeps all commands.
pub(super) struct Machine {
    commands: Vec<String>,
    faults: Arc<Faults>,
}

impl Machine {
    fn new(faults: Arc<Faults>) -> Self {
        Self {
            commands: Vec::new(),
            faults,
        }
    }
}

impl StateMachine for Machine {
    type Command = String;
    type Response = u64;

    fn apply(&mut self, _: EntryContext, command: String) -> Result<u64, ApplyError> {
        self.faults.wait();
        self.commands.push(command);
        Ok(self.faults.response.load(SeqCst))
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&self.commands)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.faults.wait();
        self.commands = read_snapshot(from)?;
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        let hidden_state = self.faults.hidden_state.load(SeqCst);
        Ok(Some(fingerprint_of(&(&self.commands, hidden_state))))
    }

    fn supported_version(&self) -> u32 {
        self.faults.version.load(SeqCst)
    }
}

type Configure = Box<dyn Fn(Config, u64) -> Config>;

/// The nodes 1, 2 and 3. Node 1 leads.
pub(super) struct Cluster {
    pub(super) runtime: Runtime,
    nodes: BTreeMap<u64, (Raft, Server)>,
    faults: [Arc<Faults>; 3],
    configure: Configure,
    /// Secrets and certificates need real sockets.
    peers: Vec<(NodeId, String)>,
    pub(super) places: TestCluster,
}

impl Cluster {
    pub(super) fn start() -> Self {
        Self::start_with(|config, _| config)
    }

    /// `configure` receives the id of each node that starts or restarts.
    pub(super) fn start_with(configure: impl Fn(Config, u64) -> Config + 'static) -> Self {
        let cluster = Self::start_machines(configure, Machine::new);
        cluster.apply("first");
        for id in 1..=3 {
            cluster.wait_until_applied(id);
        }
        cluster
    }

    /// Starts the nodes with another state machine than [`Machine`], and applies no command.
    pub(super) fn start_machines<M: BytesStateMachine>(
        configure: impl Fn(Config, u64) -> Config + 'static,
        new_machine: impl Fn(Arc<Faults>) -> M,
    ) -> Self {
        let ports = test_support::free_ports(3).unwrap();
        let addresses = ports.iter().map(|port| format!("127.0.0.1:{port}"));
        let mut cluster = Self {
            peers: (1..).map(NodeId).zip(addresses).collect(),
            runtime: Runtime::new().unwrap(),
            nodes: BTreeMap::new(),
            faults: Default::default(),
            configure: Box::new(configure),
            places: TestCluster::new(3).unwrap(),
        };
        for id in 1..=3 {
            cluster.faults(id).version.store(1, SeqCst);
            cluster.restart_with(id, |config| config, &new_machine);
        }

        eventually(|| {
            let set = cluster.node(1).set_priority(NodeId(1), 9);
            cluster.runtime.block_on(set).map_err(|it| it.to_string())
        });
        eventually(|| {
            let status = cluster.runtime.block_on(cluster.node(3).status()).unwrap();
            (status.leader == Some(NodeId(1)))
                .then_some(())
                .ok_or(format!("{status:?}"))
        });
        cluster
    }

    pub(super) fn node(&self, id: u64) -> &Raft {
        &self.nodes[&id].0
    }

    /// Returns the address at which the other nodes connect to node `id`.
    pub(super) fn address(&self, id: u64) -> String {
        let (_, address) = &self.peers[id as usize - 1];
        address.clone()
    }

    pub(super) fn url(&self, id: u64) -> &str {
        self.nodes[&id].1.url()
    }

    pub(super) fn urls(&self) -> String {
        [1, 2, 3].map(|id| self.url(id)).join(",")
    }

    pub(super) fn faults(&self, id: u64) -> &Arc<Faults> {
        &self.faults[id as usize - 1]
    }

    pub(super) fn stop(&mut self, id: u64) {
        if let Some((raft, _)) = self.nodes.remove(&id) {
            let _ = self.runtime.block_on(raft.shutdown());
        }
    }

    pub(super) fn restart(&mut self, id: u64, change: impl FnOnce(Config) -> Config) {
        self.restart_with(id, change, Machine::new);
    }

    pub(super) fn restart_with<M: BytesStateMachine>(
        &mut self,
        id: u64,
        change: impl FnOnce(Config) -> Config,
        new_machine: impl FnOnce(Arc<Faults>) -> M,
    ) {
        self.stop(id);

        let config = Config::new(NodeId(id))
            .peers(self.peers.clone())
            .data_dir(self.places.data_dir(NodeId(id)))
            .election_timeout(Duration::from_secs(1), Duration::from_secs(2))
            .propose_timeout(TIMEOUT);
        let config = change((self.configure)(config, id));
        let machine = new_machine(Arc::clone(self.faults(id)));

        let raft = self.runtime.block_on(Raft::start_with(config, machine));
        let raft = raft.unwrap();
        let server = raft_http::serve("127.0.0.1:0", &raft, Api::new());
        let server = self.runtime.block_on(server).unwrap();
        self.nodes.insert(id, (raft, server));
    }

    /// Applies a command through node 1, and returns its index.
    pub(super) fn apply(&self, command: impl Serialize) -> LogIndex {
        let command = raft_actor::Propose::of(&command).unwrap();
        let committed = self.runtime.block_on(self.node(1).propose(command));
        committed.unwrap().index
    }

    /// Waits until node `id` has applied all committed commands.
    pub(super) fn wait_until_applied(&self, id: u64) {
        let node = self.node(id);
        let index = self.runtime.block_on(node.read_index()).unwrap();
        wait_until("the committed commands to be applied", || {
            self.runtime.block_on(node.status()).unwrap().applied >= index
        });
    }

    /// Expects a condition of node 3, with only the URL of node 2, a follower.
    #[track_caller]
    pub(super) fn expect(&self, kind: &str, label: &str) -> (i32, String) {
        expect_condition(self.url(2), 3, kind, label)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for id in 1..=3 {
            self.faults(id).hangs.store(false, SeqCst);
            self.faults(id).delay_ms.store(0, SeqCst);
            self.stop(id);
        }
    }
}
