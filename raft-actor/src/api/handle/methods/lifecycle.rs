//! The methods of [`Raft`] that start and stop a node, and that convert between a handle and an actor's address.

use std::sync::Arc;

use actix::Addr;

use crate::api::handle::system::{GetSharedState, NodeSystem, OnDrop};
use crate::machine::MachineKind;
use crate::node::attempt::StartAttempt;
use crate::{BytesStateMachine, Config, NodeFailure, Raft, RaftActor, StartError};

/// # Start and stop
impl Raft {
    /// Starts a node with a state machine. The same call serves the first start and every restart.
    ///
    /// Pass a state machine in its initial state: the node restores the state from the last snapshot and the log,
    /// unless the state machine [stores it itself](BytesStateMachine::is_persistent). All nodes of a cluster must use
    /// the same state machine.
    ///
    /// This returns when the log is open, which takes about half a second for each million entries. With
    /// [`Config::cluster`], a node without data also waits, without a timeout, until it has created or joined the
    /// cluster. It does not wait for a leader. If the future is dropped before it returns, the node is shut down,
    /// and you can repeat the call at once.
    ///
    /// To add a state machine to a cluster that has none, stop all its nodes first.
    ///
    /// # Errors
    /// [`StartError`] describes the problem with the configuration, the data folder, the address or the threads. It is
    /// [`StartError::Restore`] or [`StartError::PersistedState`] if the state cannot be restored.
    pub async fn start_with(
        config: Config,
        machine: impl BytesStateMachine,
    ) -> Result<Self, StartError> {
        let known = MachineKind::of(&machine);
        Self::start_actor_system(config, known, async |config| {
            RaftActor::start_with(config, machine).await
        })
        .await
    }

    /// Starts a node without a state machine, for a plain log. Apart from that, it does the same as
    /// [`start_with`](Self::start_with). The log grows forever unless you set [`Config::retention`].
    ///
    /// # Errors
    /// [`StartError`] describes the problem with the configuration, the data folder, the address or the threads.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        Self::start_actor_system(config, MachineKind::None, async |config| {
            RaftActor::start(config).await
        })
        .await
    }

    /// Stops the node and waits until its data folder and address can be used again; see [`Shutdown`](crate::Shutdown).
    /// This also affects all other handles to the node. If the future is dropped, the shutdown continues. Commands
    /// that a [`CommandSender`](crate::subscriptions::CommandSender) has accepted are committed first, or this returns an error.
    ///
    /// # Errors
    /// The reason, if the node had failed or could not stop cleanly. The node is stopped even if this returns an error,
    /// but its folder and address may then stay in use for a while: for example, if its disk hangs, or if your code has
    /// stopped its actix system.
    pub async fn shutdown(&self) -> Result<(), NodeFailure> {
        self.system.shutdown().await
    }

    /// Waits until the node has stopped. Returns `Ok` after a shutdown, or after the node has left the cluster.
    ///
    /// # Errors
    /// The reason, if the node failed. An application that cannot work without its node should then exit.
    pub async fn ended(&self) -> Result<(), NodeFailure> {
        self.system.wait_for_end().await
    }

    /// Returns a handle to a node that was started as an actor. Dropping this handle does not shut the node down. It
    /// does not know the node's state machine, so [`apply`](Self::apply) also proposes commands of another type.
    ///
    /// The handles of one node share a thread, which ends when the last of them is dropped.
    ///
    /// # Errors
    /// [`StartError::System`] if the handle's thread cannot be started.
    pub async fn from_addr(node: Addr<RaftActor>) -> Result<Self, StartError> {
        let shared = node.send(GetSharedState).await.unwrap_or_default();
        Ok(Self {
            system: shared.handle_system.get_or_start(node).await?,
            machine_kind: MachineKind::Bytes,
            shared,
        })
    }

    /// Returns the address of the node's actor, so that you can send it messages directly. The address does not keep
    /// the node running.
    #[must_use]
    pub fn addr(&self) -> &Addr<RaftActor> {
        &self.system.node
    }

    /// For raft-http: like [`start_with`](Self::start_with), but the node runs in the caller's actix system.
    #[doc(hidden)]
    pub async fn start_in_system(
        config: Config,
        machine: impl BytesStateMachine,
    ) -> Result<Self, StartError> {
        let machine_kind = MachineKind::of(&machine);
        let raft = Self::from_addr(RaftActor::start_with(config, machine).await?).await?;
        Ok(Self {
            machine_kind,
            ..raft
        })
    }

    /// For raft-http: whether the node has a [`StateMachine`](crate::StateMachine), whose commands are MessagePack.
    #[doc(hidden)]
    #[must_use]
    pub fn has_typed_commands(&self) -> bool {
        self.shared.has_typed_commands
    }

    /// For raft-http: returns the CA file of [`Config::tls`].
    #[doc(hidden)]
    #[must_use]
    pub fn tls_ca(&self) -> Option<&std::path::Path> {
        self.shared.tls_ca.as_deref()
    }

    pub(super) async fn start_actor_system<S>(
        mut config: Config,
        machine_kind: MachineKind,
        spawn: S,
    ) -> Result<Self, StartError>
    where
        S: AsyncFnOnce(Config) -> Result<Addr<RaftActor>, StartError> + Send + 'static,
    {
        #[cfg(feature = "rocksdb")]
        raft_storage::ExitGuard::prepare();

        config.has_own_system = true;
        let attempt = StartAttempt::begin(&config).await;
        let guard = Some(attempt.guard());
        let system = NodeSystem::start(OnDrop::ShutDown, guard, move || spawn(config)).await?;
        let shared = system.node.send(GetSharedState).await.unwrap_or_default();
        attempt.succeed();

        Ok(Self {
            shared,
            system: Arc::new(system),
            machine_kind,
        })
    }
}
