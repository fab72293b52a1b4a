//! Helpers for the tests of applications that use this library.
//!
//! Invariants:
//! - No method needs a runtime: timers are threads.
//! - Every wait has a timeout.
//! - The nodes that a [`TestCluster`] has started are stopped before their folders are deleted.

mod check;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::identity;
use std::panic::{RefUnwindSafe, UnwindSafe};
use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, io, thread};

use actix::{Handler, Message};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, join_all};
use tokio::sync::oneshot;

use crate::group::StopMode;
use crate::group::view::serving::LeaderState;
use crate::messages::ReadIndex;
use crate::node::Node;
use crate::{
    BytesStateMachine, Config, NodeFailure, NodeId, Raft, RaftActor, StartError, WatchLeadership,
    block_on,
};
pub use check::{Check, CheckFailure, Rule, check, check_by_fingerprint};
/// The source of random numbers for the commands of a [`check`].
pub use fastrand::Rng;

/// How long to wait for a node to start, or for a leader.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The pause between two searches for the leader.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// Half the default. Shorter timeouts would cause needless elections on a busy machine.
const MIN_ELECTION_TIMEOUT: Duration = Duration::from_millis(250);

type StartNode =
    dyn Fn(NodeId, Config) -> BoxFuture<'static, Result<Raft, StartError>> + Send + Sync;

/// A cluster that runs in a single process, and whose nodes a test can kill, restart and disconnect. It works with any
/// executor.
///
/// The nodes connect at [addresses inside the process](Config::at), so tests need no free ports and can run in
/// parallel. The data folders are in a new temporary folder. Dropping this value stops the nodes that it has started,
/// and deletes the folder.
///
/// ```
/// use raft_actor::testing::TestCluster;
///
/// # futures_executor::block_on(async {
/// # let second = std::time::Duration::from_secs(1);
/// let mut cluster = TestCluster::new(3)?
/// #   .configure(move |config| config.election_timeout(3 * second, 4 * second).propose_timeout(60 * second))
///     .start()
///     .await?;
/// let old = cluster.leader().await?;
/// let first = cluster.node(old).propose("hello").await?;
///
/// cluster.kill(old).await?;
/// let new = cluster.leader().await?;
/// assert!(cluster.node(new).propose("again").await?.index > first.index);
/// # anyhow::Ok(())
/// # }).unwrap();
/// ```
///
/// Methods that act on a node panic if the cluster has no node with the given id.
pub struct TestCluster {
    size: u64,
    name: String,
    folder: PathBuf,
    configure: Box<dyn Fn(Config) -> Config + Send + Sync>,
    start_node: Box<StartNode>,
    /// The latest handle of each node that was started, even if the node has ended.
    nodes: BTreeMap<NodeId, Raft>,
    disconnected: BTreeSet<NodeId>,
}

/// Why a method of [`TestCluster`] has failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TestClusterError {
    /// This node could not be started.
    #[error("cannot start node {0}: {1}")]
    Start(NodeId, Box<StartError>),
    /// This node did not stop in time, for example because its state machine is blocked.
    #[error("cannot stop node {0}: {1}")]
    Stop(NodeId, NodeFailure),
    /// A wait has timed out. The text says what the cluster was waiting for.
    #[error("waited {TIMEOUT:?} for {0}")]
    TimedOut(String),
}

impl TestCluster {
    /// Prepares a cluster of `size` nodes, with the ids from 1 to `size`. It starts no nodes.
    ///
    /// # Errors
    /// The temporary folder cannot be created.
    pub fn new(size: u64) -> io::Result<Self> {
        let (name, folder) = create_temporary_folder()?;
        Ok(Self {
            size,
            name,
            folder,
            configure: Box::new(identity),
            start_node: Box::new(|_, config| Raft::start(config).boxed()),
            nodes: BTreeMap::new(),
            disconnected: BTreeSet::new(),
        })
    }

    /// Returns the configurations of all nodes, in the order of their ids, for a test that starts the nodes itself. It
    /// must shut them down before it drops the cluster.
    #[must_use]
    pub fn configs(&self) -> Vec<Config> {
        self.ids().map(|id| self.config(id)).collect()
    }

    /// Returns the configuration of one node: its id, the list of peers and its data folder. After a shutdown, you can
    /// start the same node again with it.
    #[must_use]
    pub fn config(&self, id: NodeId) -> Config {
        let peers = self.ids().map(|id| (id, self.address(id)));
        Config::new(id).peers(peers).data_dir(self.data_dir(id))
    }

    /// Returns the address of a node. Only nodes in the same process can reach it.
    #[must_use]
    pub fn address(&self, id: NodeId) -> String {
        format!("memory/{}:{id}", self.name)
    }

    /// Returns the path of the data folder of a node. The folder is created when the node starts.
    #[must_use]
    pub fn data_dir(&self, id: NodeId) -> PathBuf {
        self.folder.join(id.to_string())
    }

    /// Changes the configuration of the nodes that this cluster starts from now on. `change` receives the
    /// [`config`](Self::config) of a node, with half the default heartbeat interval and election timeouts.
    #[must_use]
    pub fn configure(mut self, change: impl Fn(Config) -> Config + Send + Sync + 'static) -> Self {
        self.configure = Box::new(change);
        self
    }

    /// Starts all nodes without a state machine, and waits until there is a [`leader`](Self::leader).
    ///
    /// # Errors
    /// A node cannot be started, or there is no leader after 30 s.
    pub async fn start(mut self) -> Result<Self, TestClusterError> {
        for id in (1..=self.size).map(NodeId) {
            self.restart(id).await?;
        }
        self.leader().await?;
        Ok(self)
    }

    /// Like [`start`](Self::start), but each start and restart of a node calls `new_machine` for its state machine.
    ///
    /// # Errors
    /// Those of [`start`](Self::start).
    pub async fn start_with<M: BytesStateMachine>(
        self,
        new_machine: impl Fn() -> M + Send + Sync + 'static,
    ) -> Result<Self, TestClusterError> {
        self.start_with_id(move |_| new_machine()).await
    }

    /// Like [`start_with`](Self::start_with), but `new_machine` receives the id of its node.
    ///
    /// # Errors
    /// Those of [`start`](Self::start).
    pub async fn start_with_id<M: BytesStateMachine>(
        mut self,
        new_machine: impl Fn(NodeId) -> M + Send + Sync + 'static,
    ) -> Result<Self, TestClusterError> {
        self.start_node =
            Box::new(move |id, config| Raft::start_with(config, new_machine(id)).boxed());
        self.start().await
    }

    /// Returns the handle of a node. [`Raft::addr`] returns its actor. The handle of a killed node returns errors, so
    /// ask for a new one after a restart.
    ///
    /// # Panics
    /// The cluster has never started this node.
    #[must_use]
    #[track_caller]
    pub fn node(&self, id: NodeId) -> Raft {
        match self.nodes.get(&id) {
            Some(raft) => raft.clone(),
            None => panic!("the cluster has not started a node {id}"),
        }
    }

    /// Waits until a node leads, has applied all commands of earlier terms and is confirmed by a majority, and returns
    /// its id. This is never a node that was killed or is disconnected.
    ///
    /// # Errors
    /// There is no such node after 30 s. The error describes the state of each node.
    pub async fn leader(&self) -> Result<NodeId, TestClusterError> {
        let mut problems = BTreeMap::new();
        let search = async {
            loop {
                for id in self.nodes.keys().copied() {
                    match self.check_leader(id).await {
                        Ok(()) => return id,
                        Err(problem) => {
                            problems.insert(id, format!("; node {id}: {problem}"));
                        }
                    }
                }
                sleep(POLL_INTERVAL).await;
            }
        };

        with_timeout(search).await.ok_or_else(|| {
            let problems: String = problems.into_values().collect();
            TestClusterError::TimedOut(format!("a leader{problems}"))
        })
    }

    /// Returns why node `id` is not the leader.
    async fn check_leader(&self, id: NodeId) -> Result<(), String> {
        if self.disconnected.contains(&id) {
            return Err("disconnected".to_owned());
        }

        let raft = self.node(id);
        let Ok(leadership) = raft.addr().send(WatchLeadership).await else {
            return Err("not running".to_owned());
        };

        let state = *leadership.state.borrow();
        if let LeaderState::Leading(_) = state {
            // A leader that has lost its majority or was replaced may not know that yet.
            let read = ReadIndex::new().timeout(MIN_ELECTION_TIMEOUT * 4);
            let is_confirmed = matches!(raft.addr().send(read).await, Ok(Ok(_)));
            if is_confirmed && *leadership.state.borrow() == state {
                return Ok(());
            }
        }

        match raft.health().await.ok().and_then(|health| health.why) {
            Some(why) => Err(why.to_string()),
            None => Err("not a confirmed leader".to_owned()),
        }
    }

    /// Stops a node at once, as if its process had died: it neither finishes its proposals nor hands over the
    /// leadership, and its peers only see its connections close. Unlike a real crash, this closes the data folder
    /// cleanly, and saves the named cursors. It does nothing if the node is not running.
    ///
    /// # Errors
    /// The node's state machine or disk is blocked, so its folder is still in use.
    pub async fn kill(&mut self, id: NodeId) -> Result<(), TestClusterError> {
        self.assert_exists(id);
        let Some(raft) = self.nodes.get(&id) else {
            return Ok(());
        };

        match kill(raft).await {
            Err(why @ (NodeFailure::CloseTimedOut(_) | NodeFailure::StateMachineBusy(_))) => {
                Err(TestClusterError::Stop(id, why))
            }
            _ => Ok(()),
        }
    }

    /// Starts a node again with its data folder. If it is still running, it is [killed](Self::kill) first. This does
    /// not wait for a leader.
    ///
    /// # Errors
    /// The node cannot be stopped or started.
    pub async fn restart(&mut self, id: NodeId) -> Result<(), TestClusterError> {
        self.kill(id).await?;

        let config = self
            .config(id)
            .heartbeat_interval(MIN_ELECTION_TIMEOUT / 5)
            .election_timeout(MIN_ELECTION_TIMEOUT, MIN_ELECTION_TIMEOUT * 2);

        let start = (self.start_node)(id, (self.configure)(config));
        let raft = with_timeout(start)
            .await
            .ok_or_else(|| TestClusterError::TimedOut(format!("node {id} to start")))?
            .map_err(|error| TestClusterError::Start(id, Box::new(error)))?;
        self.nodes.insert(id, raft);
        Ok(())
    }

    /// Cuts a node off from all others, in both directions, until [`reconnect`](Self::reconnect) is called. This lasts
    /// across restarts. The node keeps running and accepts requests, and a leader takes a moment to step down.
    pub fn disconnect(&mut self, id: NodeId) {
        self.assert_exists(id);
        self.disconnected.insert(id);
        raft_net::set_cut_off(&self.address(id), true);
    }

    /// Ends a [`disconnect`](Self::disconnect). The nodes connect again within a second.
    pub fn reconnect(&mut self, id: NodeId) {
        self.assert_exists(id);
        self.disconnected.remove(&id);
        raft_net::set_cut_off(&self.address(id), false);
    }

    fn assert_exists(&self, id: NodeId) {
        assert!(
            (1..=self.size).contains(&id.0),
            "the cluster has no node {id}"
        );
    }

    fn ids(&self) -> impl Iterator<Item = NodeId> {
        (1..=self.size).map(NodeId)
    }
}

impl Drop for TestCluster {
    fn drop(&mut self) {
        // `block_on` needs a thread of its own, because calls to it cannot be nested.
        thread::scope(|scope| {
            scope.spawn(|| block_on(join_all(self.nodes.values().map(kill))));
        });

        for id in self.disconnected.clone() {
            self.reconnect(id);
        }
        // Errors are ignored, because a failed deletion only leaves files in the system's temporary folder.
        let _ = std::fs::remove_dir_all(&self.folder);
    }
}

impl fmt::Debug for TestCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TestCluster")
            .field("size", &self.size)
            .field("folder", &self.folder)
            .finish_non_exhaustive()
    }
}

// A panic cannot leave the cluster in an inconsistent state.
impl UnwindSafe for TestCluster {}
impl RefUnwindSafe for TestCluster {}

/// Returns the random name and the path of a new folder.
fn create_temporary_folder() -> io::Result<(String, PathBuf)> {
    let random = getrandom::u64().map_err(|error| io::Error::other(error.to_string()))?;
    let name = format!("raft-test-{random:016x}");
    let folder = std::env::temp_dir().join(&name);
    raft_storage::platform::create_private_folder(&folder)?;
    Ok((name, folder))
}

/// Closes a node without the steps with which a shutdown begins.
#[derive(Message)]
#[rtype(result = "()")]
struct Kill;

impl Handler<Kill> for RaftActor {
    type Result = ();

    fn handle(&mut self, _: Kill, _: &mut Self::Context) {
        self.shared.memory.stop_failures.begin_ending();
        self.queue.close();
        self.node.do_send(Kill);
    }
}

impl Handler<Kill> for Node {
    type Result = ();

    fn handle(&mut self, _: Kill, _: &mut Self::Context) {
        if !self.group.view.life.has_ended() {
            self.group.close_node(StopMode::Abrupt);
        }
    }
}

/// Kills a node, and waits until its folder and its address are free. The shutdown has a timeout of its own.
async fn kill(raft: &Raft) -> Result<(), NodeFailure> {
    raft.addr().do_send(Kill);
    raft.shutdown().await
}

/// Returns the result of `work`, or `None` after [`TIMEOUT`].
async fn with_timeout<T>(work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        result = work => Some(result),
        () = sleep(TIMEOUT) => None,
    }
}

/// Sleeps without a runtime. If the future is dropped, its thread ends at once.
async fn sleep(duration: Duration) {
    let (_keep_sleeping, cancelled) = std::sync::mpsc::channel::<()>();
    let (wake, woken) = oneshot::channel();
    thread::spawn(move || wake.send(cancelled.recv_timeout(duration)));
    let _ = woken.await;
}
