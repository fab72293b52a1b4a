//! The functions that start a node and return its [`RaftActor`].

use actix::Addr;
use raft_core::NodeId;

use super::unconfirmed::UnconfirmedCommands;
use crate::api::handle::HandleSystem;
use crate::api::proposals::FailureLog;
use crate::api::watchers::StatusWatchers;
use crate::group::reads::ReadLimiter;
use crate::machine::Machine;
use crate::node::attempt::{ResourceGuard, StartAttempt};
use crate::node::join::{join_cluster, prepare_first_node};
use crate::node::spawn::{PreparedNode, prepare_as_configured, prepare_blocking};
use crate::shared::message::RecoveredState;
use crate::shared::warnings::LimitedWarning;
use crate::{BytesStateMachine, Config, RaftActor, StartError};

/// # Start a node
impl RaftActor {
    /// Starts a node without a state machine. Its subscribers receive the committed commands.
    ///
    /// Call it within an actix system. It opens the data folder, which blocks for about half a second for each million
    /// log entries, and starts the actors of the node on threads of their own.
    ///
    /// With [`Config::cluster`], this returns when the node is a member. It waits without a timeout, and logs for which
    /// nodes. To interrupt it, drop the future. You can repeat it at once with the same configuration.
    ///
    /// The node runs until it receives [`Shutdown`](crate::Shutdown) or [`Leave`](crate::Leave), until `System::stop`
    /// is called, or until it fails. Dropping the returned address does not stop it. [`WaitForEnd`](crate::WaitForEnd)
    /// waits until it has stopped, and returns the reason.
    ///
    /// If the configuration has [`Config::lead`] or [`Config::join`] in place of `cluster`, this function acts as
    /// [`lead`](Self::lead) or [`join`](Self::join). With none of the three, it acts as [`spawn`](Self::spawn).
    ///
    /// # Errors
    /// [`StartError`] describes the problem with the configuration, the data folder or the address, or why the node
    /// cannot create or join the cluster. [`JoinError::Malformed`](crate::JoinError::Malformed) reports an invalid list
    /// of addresses.
    pub async fn start(config: Config) -> Result<Addr<Self>, StartError> {
        Self::start_async(config, |config, guard| {
            prepare_as_configured(config, None, guard)
        })
        .await
    }

    /// Starts a node with a state machine. Apart from that, it does the same as [`start`](Self::start).
    ///
    /// Pass a state machine in its initial state: the node restores the state from the last snapshot and the log,
    /// unless the state machine [stores it itself](BytesStateMachine::is_persistent). All nodes of a cluster must use
    /// the same state machine.
    ///
    /// The node calls the state machine on a thread of its own, or on the [`delivery_arbiter`](Config::delivery_arbiter),
    /// also during the start. So the state machine can [wait](crate::block_on) for an actor on the caller's thread.
    /// It can also wait for the tokio tasks that it spawns during the start or in `restore`, which end with the node.
    /// Dropping the future does not interrupt such a call, and a repeated start waits for its end. The state machine's
    /// `Drop` must not wait for that actor, because a start that fails or is dropped can run it on the caller's thread.
    ///
    /// # Errors
    /// Those of [`start`](Self::start), and [`StartError::Restore`] or [`StartError::OwnDisk`] if the state cannot be
    /// restored.
    pub async fn start_with(
        config: Config,
        machine: impl BytesStateMachine,
    ) -> Result<Addr<Self>, StartError> {
        Self::start_async(config, |config, guard| {
            prepare_as_configured(config, Some(Box::new(machine)), guard)
        })
        .await
    }
}

/// # Other ways to start
/// The usual way is [`start`](Self::start) or [`start_with`](Self::start_with), with [`Config::cluster`].
impl RaftActor {
    /// Starts a node without a state machine, and does not wait for other nodes.
    ///
    /// Use it instead of [`start`](Self::start) in code that runs in an actix system but is not async. The node needs
    /// [`Config::peers`], or a data folder that already belongs to a member. A new cluster with a list of peers starts
    /// when all of its nodes are running. After that, a majority is enough.
    ///
    /// # Errors
    /// [`StartError`] describes the problem with the configuration, the data folder or the address. This function
    /// cannot wait for other nodes, so a new node with [`Config::cluster`] needs [`start`](Self::start)
    /// ([`ConfigError::NotBorn`](crate::ConfigError::NotBorn)).
    pub fn spawn(config: Config) -> Result<Addr<Self>, StartError> {
        Self::start_blocking(config, None)
    }

    /// Starts a node with a state machine, and does not wait for other nodes.
    ///
    /// Use it instead of [`start_with`](Self::start_with) in code that is not async; see [`spawn`](Self::spawn). It
    /// restores the state on the caller's thread, so it hangs if the state machine waits for an actor on that thread.
    ///
    /// # Errors
    /// Those of [`spawn`](Self::spawn), and [`StartError::Restore`] or [`StartError::OwnDisk`] if the state cannot be
    /// restored.
    pub fn spawn_with(
        config: Config,
        machine: impl BytesStateMachine,
    ) -> Result<Addr<Self>, StartError> {
        Self::start_blocking(config, Some(Box::new(machine)))
    }

    /// Creates a cluster with this node as its first member, or continues with the cluster in the data folder. Other
    /// nodes then [`join`](Self::join). The node runs until [`Shutdown`](crate::Shutdown), as after
    /// [`start`](Self::start).
    ///
    /// Use it for the first node if you do not know all addresses in advance. It does the same as
    /// [`start`](Self::start) with [`Config::lead`].
    ///
    /// **With an empty data folder, call this only once for each cluster, and by hand.** Each such call creates a new
    /// cluster, and an accidental second cluster splits your data. In scripts, use [`Config::cluster`] or call
    /// [`join`](Self::join), which also continue with an existing folder.
    ///
    /// The first node has the id 1. Before it creates the cluster, it listens for at least 1.5 s. If a node of an
    /// existing cluster connects in this time, the call fails, because this node probably belongs to that cluster and
    /// has lost its data folder.
    ///
    /// # Errors
    /// Those of [`spawn`](Self::spawn), [`ConfigError::IdGiven`](crate::ConfigError::IdGiven) if the configuration has an id, and
    /// [`JoinError::Expected`](crate::JoinError::Expected) if an existing cluster expects one of its members at this address.
    pub async fn lead(config: Config) -> Result<Addr<Self>, StartError> {
        Self::start_async(config, |config, guard| {
            prepare_first_node(config, None, guard)
        })
        .await
    }

    /// Creates a cluster with a state machine, or continues with the cluster in the data folder.
    ///
    /// Use it in the same case as [`lead`](Self::lead). It does the same as [`start_with`](Self::start_with) with
    /// [`Config::lead`].
    ///
    /// # Errors
    /// Those of [`lead`](Self::lead) and [`spawn_with`](Self::spawn_with).
    pub async fn lead_with(
        config: Config,
        machine: impl BytesStateMachine,
    ) -> Result<Addr<Self>, StartError> {
        Self::start_async(config, |config, guard| {
            prepare_first_node(config, Some(Box::new(machine)), guard)
        })
        .await
    }

    /// Joins the cluster of the members at `addresses` (`host:port`), or continues with the cluster in the data folder.
    /// One reachable member is enough. A host name can resolve to several members. The node runs until
    /// [`Shutdown`](crate::Shutdown), as after [`start`](Self::start).
    ///
    /// Use it for the later nodes if you do not know all addresses in advance. It does the same as
    /// [`start`](Self::start) with [`Config::join`].
    ///
    /// The leader assigns a new id to the node. This returns when the membership is committed and recorded on the
    /// node's disk. The node then receives the log as a learner; see
    /// [when it becomes a voter](crate::ChangeMembership::promote).
    ///
    /// Without addresses, the node waits until a member adds it with [`Invite`](crate::Invite). If the call is
    /// interrupted, repeat it with the same configuration.
    ///
    /// Whenever the running node cannot reach a member, it asks at `addresses` every few seconds whether that member
    /// has moved.
    ///
    /// # Errors
    /// Those of [`spawn`](Self::spawn), and [`JoinError`](crate::JoinError).
    pub async fn join<A: Into<String>>(
        config: Config,
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Addr<Self>, StartError> {
        let addresses = addresses.into_iter().map(Into::into).collect();
        Self::start_async(config, |config, guard| {
            join_cluster(config, None, addresses, guard)
        })
        .await
    }

    /// Joins a cluster with a state machine, or continues with the cluster in the data folder.
    ///
    /// Use it in the same case as [`join`](Self::join). It does the same as [`start_with`](Self::start_with) with
    /// [`Config::join`].
    ///
    /// # Errors
    /// Those of [`join`](Self::join) and [`spawn_with`](Self::spawn_with).
    pub async fn join_with<A: Into<String>>(
        config: Config,
        addresses: impl IntoIterator<Item = A>,
        machine: impl BytesStateMachine,
    ) -> Result<Addr<Self>, StartError> {
        let addresses = addresses.into_iter().map(Into::into).collect();
        Self::start_async(config, |config, guard| {
            join_cluster(config, Some(Box::new(machine)), addresses, guard)
        })
        .await
    }

    async fn start_async<F>(
        config: Config,
        prepare: impl FnOnce(Config, ResourceGuard) -> F,
    ) -> Result<Addr<Self>, StartError>
    where
        F: Future<Output = Result<(PreparedNode, NodeId), StartError>>,
    {
        let attempt = StartAttempt::begin(&config).await;
        // The box keeps the caller's future small.
        let (prepared, id) = Box::pin(prepare(config, attempt.guard())).await?;
        let (prepared, state) = prepared
            .on_machine_thread(PreparedNode::finish_recovery)
            .await?;

        let node = Self::run(prepared, id, &state)?;
        attempt.succeed();
        Ok(node)
    }

    fn start_blocking(
        config: Config,
        machine: Option<Box<dyn Machine>>,
    ) -> Result<Addr<Self>, StartError> {
        let (mut prepared, id) = prepare_blocking(config, machine)?;
        let state = prepared.with_task_thread(PreparedNode::finish_recovery)?;
        Self::run(prepared, id, &state)
    }

    /// Starts the actors of the member `id`.
    fn run(
        prepared: PreparedNode,
        id: NodeId,
        state: &RecoveredState,
    ) -> Result<Addr<Self>, StartError> {
        let config = prepared.config.clone();
        prepared.run(id, state, move |started, system_watch| Self {
            system_watch,
            last_status: started.status,
            node_end: super::stop::wait_for_end(&started.node),
            node: started.node,
            delivery: started.components.delivery.clone(),
            queue: started.handles.queue,
            read_limiter: ReadLimiter::new(
                config.propose_timeout,
                started.handles.memory.stop_failures.clone(),
            ),
            unconfirmed: UnconfirmedCommands::new(
                config.propose_timeout,
                started.handles.memory.stop_failures.clone(),
            ),
            failure_log: FailureLog::new(id).into(),
            subscribe_warning: LimitedWarning::new(id).into(),
            status_watchers: StatusWatchers::default(),
            handle_system: HandleSystem::default(),
            components: started.components,
            published_state: started.handles.published_state,
            metrics: started.handles.metrics,
            propose_timeout: config.propose_timeout,
            max_command_bytes: config.max_command_bytes,
            tls_ca: config.tls_ca,
            has_own_thread: !config.current_thread,
            has_own_system: config.has_own_system,
            has_database: started.has_database,
            memory: started.handles.memory,
            sql_hook: started
                .sql_hook
                .and_then(|hook| hook.downcast_ref().copied()),
        })
    }
}
