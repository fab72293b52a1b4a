//! The functions that start a node and return its [`RaftActor`].

use actix::Addr;
use raft_core::NodeId;

use super::unconfirmed::UnconfirmedCommands;
use crate::api::handle::{HandleSystem, SharedState};
use crate::api::proposals::FailureLog;
use crate::api::subscriptions::SubscribeLog;
use crate::api::watchers::StatusWatchers;
use crate::group::commands::reads::ReadLimiter;
use crate::machine::Machine;
use crate::node::attempt::StartAttempt;
use crate::node::spawn::{PreparedNode, prepare_as_configured, prepare_blocking};
use crate::shared::message::RecoveredState;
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
    /// The node runs until it receives [`Shutdown`](crate::Shutdown) or [`Leave`](crate::members::Leave), until `System::stop`
    /// is called, or until it fails. Dropping the returned address does not stop it. [`WaitForEnd`](crate::WaitForEnd)
    /// waits until it has stopped, and returns the reason.
    ///
    /// If you do not know all addresses in advance, use [`Config::lead`] and [`Config::join`] in place of `cluster`. With
    /// none of the three, this function acts as [`spawn`](Self::spawn).
    ///
    /// # Errors
    /// [`StartError`] describes the problem with the configuration, the data folder or the address, or why the node
    /// cannot create or join the cluster.
    pub async fn start(config: Config) -> Result<Addr<Self>, StartError> {
        Self::start_async(config, None).await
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
    /// Those of [`start`](Self::start), and [`StartError::Restore`] or [`StartError::PersistedState`] if the state cannot be
    /// restored.
    pub async fn start_with(
        config: Config,
        machine: impl BytesStateMachine,
    ) -> Result<Addr<Self>, StartError> {
        Self::start_async(config, Some(Box::new(machine))).await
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
    /// ([`ConfigError::NoCluster`](crate::settings::ConfigError::NoCluster)).
    pub fn spawn(config: Config) -> Result<Addr<Self>, StartError> {
        Self::start_blocking(config, None)
    }

    /// Starts a node with a state machine, and does not wait for other nodes.
    ///
    /// Use it instead of [`start_with`](Self::start_with) in code that is not async; see [`spawn`](Self::spawn). It
    /// restores the state on the caller's thread, so it hangs if the state machine waits for an actor on that thread.
    ///
    /// # Errors
    /// Those of [`spawn`](Self::spawn), and [`StartError::Restore`] or [`StartError::PersistedState`] if the state cannot be
    /// restored.
    pub fn spawn_with(
        config: Config,
        machine: impl BytesStateMachine,
    ) -> Result<Addr<Self>, StartError> {
        Self::start_blocking(config, Some(Box::new(machine)))
    }

    async fn start_async(
        config: Config,
        machine: Option<Box<dyn Machine>>,
    ) -> Result<Addr<Self>, StartError> {
        let attempt = StartAttempt::begin(&config).await;
        // The box keeps the caller's future small.
        let (prepared, id) =
            Box::pin(prepare_as_configured(config, machine, attempt.guard())).await?;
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
            failure_log: FailureLog::new(id).into(),
            subscribe_log: SubscribeLog::new(id).into(),
            leader_task_failures: started
                .handles
                .metrics
                .counter("raft_leader_task_failures_total", &[]),
            status_watchers: StatusWatchers::default(),
            components: started.components,
            published_state: started.handles.published_state,
            has_own_thread: !config.current_thread,
            has_own_system: config.has_own_system,
            can_compact: started.has_machine || config.retention.is_some(),
            shared: SharedState {
                unconfirmed: UnconfirmedCommands::new(
                    config.propose_timeout,
                    started.handles.memory.stop_failures.clone(),
                ),
                handle_system: HandleSystem::default(),
                metrics: Some(started.handles.metrics),
                propose_timeout: config.propose_timeout,
                max_command_bytes: config.max_command_bytes,
                tls_ca: config.tls_ca,
                has_database: started.has_database,
                has_typed_commands: started.has_typed_commands,
                memory: started.handles.memory,
                sql_hook: started
                    .sql_hook
                    .and_then(|hook| hook.downcast_ref().copied()),
            },
        })
    }
}
