//! Three nodes with HTTP servers, whose state machines a test can make misbehave.

use std::io;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

use raft_actor::{
    ApplyError, BytesStateMachine, Config, EntryContext, Fatal, FingerprintWriter, LogIndex,
    NodeId, Raft, SnapshotWriter, StateMachine, fingerprint_of, read_snapshot, write_snapshot,
};
use raft_http::Api;
use serde::Serialize;
use test_cluster::Cluster;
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

/// The nodes 1, 2 and 3, and the faults of each. Node 1 leads.
pub(super) struct Scenario {
    pub(super) runtime: Runtime,
    faults: [Arc<Faults>; 3],
    /// It has real sockets, which secrets and certificates need.
    pub(super) cluster: Cluster,
}

impl Scenario {
    pub(super) fn start() -> Self {
        Self::start_with(|config, _| config)
    }

    /// `configure` receives the id of each node.
    pub(super) fn start_with(configure: impl Fn(Config, u64) -> Config) -> Self {
        let cluster = Self::start_machines(configure, Machine::new);
        cluster.apply("first");
        for id in 1..=3 {
            cluster.wait_until_applied(id);
        }
        cluster
    }

    /// Starts the nodes with another state machine than [`Machine`], and applies no command.
    pub(super) fn start_machines<M: BytesStateMachine>(
        configure: impl Fn(Config, u64) -> Config,
        new_machine: impl Fn(Arc<Faults>) -> M,
    ) -> Self {
        // Most conditions take a multiple of the election timeout to appear.
        let mut nodes = Cluster::new(3).with_folders().configure(|config| {
            config.election_timeout(Duration::from_secs(1), Duration::from_secs(2))
        });
        for id in nodes.ids() {
            nodes.reconfigure(id, |config| configure(config, id));
        }

        let mut cluster = Self {
            runtime: Runtime::new().unwrap(),
            faults: Default::default(),
            cluster: nodes,
        };
        for id in 1..=3 {
            cluster.faults(id).version.store(1, SeqCst);
            cluster.restart_with(id, |config| config, &new_machine);
        }

        eventually(|| {
            let set = cluster
                .runtime
                .block_on(cluster.raft(1).set_priority(NodeId(1), 9));
            set.map_err(|it| it.to_string())
        });
        eventually(|| {
            let status = cluster.runtime.block_on(cluster.raft(3).status()).unwrap();
            (status.leader == Some(NodeId(1)))
                .then_some(())
                .ok_or(format!("{status:?}"))
        });
        cluster
    }

    pub(super) fn faults(&self, id: u64) -> &Arc<Faults> {
        &self.faults[id as usize - 1]
    }

    pub(super) fn stop(&mut self, id: u64) {
        if self.cluster.servers.remove(&id).is_some() {
            let _ = self.runtime.block_on(self.raft(id).shutdown());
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

        let config = change(self.config(id));
        let machine = new_machine(Arc::clone(self.faults(id)));
        let raft = self.runtime.block_on(Raft::start_with(config, machine));
        self.cluster.adopt(id, raft.unwrap());
        let served = self.cluster.serve_node(id, Api::new(), |http| http);
        self.runtime.block_on(served);
    }

    /// Applies a command through node 1, and returns its index.
    pub(super) fn apply(&self, command: impl Serialize) -> LogIndex {
        let command = raft_actor::Propose::of(&command).unwrap();
        let committed = self.runtime.block_on(self.raft(1).propose(command));
        committed.unwrap().index
    }

    /// Waits until node `id` has applied all committed commands.
    pub(super) fn wait_until_applied(&self, id: u64) {
        let node = self.raft(id);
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

impl Deref for Scenario {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

/// A state machine that hangs or is slow would delay the shutdown.
impl Drop for Scenario {
    fn drop(&mut self) {
        for id in 1..=3 {
            self.faults(id).hangs.store(false, SeqCst);
            self.faults(id).delay_ms.store(0, SeqCst);
        }
    }
}
