//! `Raft`: a node for applications without actix.
//!
//! The actors of the node run in an actix system on a separate thread. The handle sends them messages, as any actor
//! could, and contains none of the node's logic. It takes the database for a direct read from shared memory.
//!
//! Invariants:
//! - No method needs a runtime or blocks its thread. Timers run in the actix system.
//! - No call waits forever: it returns when the response arrives, or when the responding actor has stopped.

mod adding;
mod channels;
mod events;
mod leader_task;
mod session;
mod system;
mod typed;
mod updates;

use std::sync::Arc;
use std::time::Duration;

use actix::Addr;
use bytes::Bytes;
use raft_core::{LogId, LogIndex};
use tokio::sync::{oneshot, watch};

use crate::message::Position;
pub use channels::{CommandReceiver, CommandSender};
pub use events::{Event, Events};
pub use leader_task::{Leadership, WatchLeadership};
pub use session::Session;
pub(crate) use system::HandleSystem;
use system::{GetSharedState, NodeSystem, OnDrop, SharedState};
pub use typed::{TypedEvent, TypedEvents, TypedRaft};
pub use updates::{RecvAppliedError, Updates};

use crate::error::NodeEnded;
use crate::machine::{MachineKind, codec};
use crate::message::IdSource;
use crate::node::LeaveWithChannel;
use crate::{
    AllowUpgrade, BytesStateMachine, Cancel, Cancellation, CloseSession, CodecError, Committed,
    Config, Consistency, ForgetCursor, GetHealth, GetHealthWarnings, GetMissingLeader, GetStatus,
    GetVersions, Health, HealthWarning, MembershipError, MissingLeader, NodeFailure, NodeStatus,
    NodeView, OpenSession, ProposalId, Propose, ProposeBatch, ProposeError, RaftActor, Read,
    ReadError, ReadIndex, ReadValue, Resolve, SessionId, SnapshotError, StartError, StateMachine,
    SubscribeError, TakeSnapshot, UnknownCause, VersionStatus, Watch,
};

/// The delay before retrying a request that was temporarily refused.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// A handle to a node. Its async methods work with any executor.
///
/// The node runs on threads of its own. If your application uses actix, you can send messages to [`RaftActor`] instead.
///
/// ```
/// use raft_actor::{Config, Event, MemoryDisk, NodeId, Position, Raft};
///
/// # futures_executor::block_on(async {
/// // A cluster of one, for a test. See the README for one of three.
/// let config = Config::new(NodeId(1))
///     .peers([(NodeId(1), "127.0.0.1:7001")])
///     .listen("127.0.0.1:0")
///     .memory(MemoryDisk::new());
/// let raft = Raft::start(config).await?;
///
/// let mut events = raft.subscribe(Position::Start).await?;
/// let committed = raft.propose("hello").await?;
/// let Event::Delivered(delivered) = events.recv().await? else {
///     unreachable!("nothing is compacted yet")
/// };
/// assert_eq!((delivered.index, &delivered.command[..]), (committed.index, &b"hello"[..]));
///
/// raft.shutdown().await?;
/// # anyhow::Ok(())
/// # }).unwrap();
/// ```
///
/// Clones refer to the same node. The node keeps running as long as there is a clone, or a [`Session`], [`Events`] or
/// [`CommandSender`] that was made from one. When the last of them is dropped, the node shuts down in the background.
/// This usually takes milliseconds, and at most 30 s. Before you exit the application or reuse the data folder, call
/// [`shutdown`](Self::shutdown). Exiting without this call is like a crash: no committed command is lost.
#[derive(Clone)]
pub struct Raft {
    system: Arc<NodeSystem>,
    machine_kind: MachineKind,
    pub(crate) shared: SharedState,
}

/// The error that [`Raft::apply`] returns for a typed command.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The proposal failed, or its outcome is unknown.
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// The command or its response cannot be converted to or from MessagePack.
    ///
    /// - [`CodecError::Encode`]: the command cannot be encoded, or it belongs to a state machine that this node does
    ///   not have. It was not proposed.
    /// - [`CodecError::Decode`]: the command was applied, but its response does not have the expected type.
    #[error(transparent)]
    Codec(#[from] CodecError),
}

impl CommandError {
    /// Returns whether the command certainly has no effect, now or later, so that it is safe to propose it again; see
    /// [`ProposeError::is_certainly_not_applied`].
    #[must_use]
    pub fn is_certainly_not_applied(&self) -> bool {
        match self {
            Self::Propose(error) => error.is_certainly_not_applied(),
            Self::Codec(CodecError::Encode(_)) => true,
            Self::Codec(CodecError::Decode(_)) => false,
        }
    }
}

impl Raft {
    /// Starts a node without a state machine; see [`RaftActor::start`].
    ///
    /// This returns when the log is open, which takes about half a second for each million entries. With
    /// [`Config::cluster`], a node without data also waits, without a timeout, until it has created or joined the
    /// cluster. It does not wait for a leader. If the future is dropped before it returns, the node is shut down.
    ///
    /// # Errors
    /// [`StartError`] describes the problem with the configuration, the data folder, the address or the threads.
    pub async fn start(config: Config) -> Result<Self, StartError> {
        Self::start_actor_system(config, MachineKind::None, async |config| {
            RaftActor::start(config).await
        })
        .await
    }

    /// Starts a node with a state machine; see [`RaftActor::start_with`].
    ///
    /// # Errors
    /// The same errors as [`start`](Self::start), and [`StartError::Restore`] or [`StartError::OwnDisk`] if the state
    /// cannot be restored.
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

    /// Creates a cluster with this node as its first member, or continues with the cluster in the data folder. Read the
    /// warning at [`RaftActor::lead`] before you use this.
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, Raft};
    /// # futures_executor::block_on(async {
    /// let config = Config::at("127.0.0.1:7001"); // Outside tests, also set a data_dir.
    /// # let config = config.listen("127.0.0.1:0").memory(MemoryDisk::new());
    /// let raft = Raft::lead(config).await?;
    /// raft.propose("alone, for now").await?;
    /// # raft.shutdown().await?;
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// The same errors as [`RaftActor::lead`].
    pub async fn lead(config: Config) -> Result<Self, StartError> {
        Self::start_actor_system(config, MachineKind::None, async |config| {
            RaftActor::lead(config).await
        })
        .await
    }

    /// Creates a cluster with a state machine, or continues with the cluster in the data folder; see
    /// [`lead`](Self::lead).
    ///
    /// # Errors
    /// The same errors as [`RaftActor::lead_with`].
    pub async fn lead_with(
        config: Config,
        machine: impl BytesStateMachine,
    ) -> Result<Self, StartError> {
        let known = MachineKind::of(&machine);
        Self::start_actor_system(config, known, async |config| {
            RaftActor::lead_with(config, machine).await
        })
        .await
    }

    /// Joins the cluster of the members at `addresses` (`host:port`), or continues with the cluster in the data folder;
    /// see [`RaftActor::join`]. One reachable member is enough.
    ///
    /// If the future is dropped before it returns, the join is interrupted. You can repeat it with the same
    /// configuration.
    ///
    /// # Errors
    /// The same errors as [`RaftActor::join`].
    pub async fn join<A: Into<String>>(
        config: Config,
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Self, StartError> {
        let addresses: Vec<String> = addresses.into_iter().map(Into::into).collect();
        Self::start_actor_system(config, MachineKind::None, async |config| {
            RaftActor::join(config, addresses).await
        })
        .await
    }

    /// Joins a cluster with a state machine, or continues with the cluster in the data folder; see
    /// [`join`](Self::join).
    ///
    /// # Errors
    /// The same errors as [`RaftActor::join_with`].
    pub async fn join_with<A: Into<String>>(
        config: Config,
        addresses: impl IntoIterator<Item = A>,
        machine: impl BytesStateMachine,
    ) -> Result<Self, StartError> {
        let addresses: Vec<String> = addresses.into_iter().map(Into::into).collect();
        let known = MachineKind::of(&machine);
        Self::start_actor_system(config, known, async |config| {
            RaftActor::join_with(config, addresses, machine).await
        })
        .await
    }

    async fn start_actor_system<S>(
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
        let system = NodeSystem::start(OnDrop::ShutDown, move || spawn(config)).await?;
        Ok(Self {
            shared: system.node.send(GetSharedState).await.unwrap_or_default(),
            system: Arc::new(system),
            machine_kind,
        })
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

    /// Returns the node's [`Config::propose_timeout`].
    #[must_use]
    pub fn propose_timeout(&self) -> Duration {
        self.shared.propose_timeout
    }

    /// Returns the node's [`Config::max_command_bytes`].
    #[must_use]
    pub fn max_command_bytes(&self) -> usize {
        self.shared.max_command_bytes
    }

    /// For raft-http: returns the CA file of [`Config::tls`].
    #[doc(hidden)]
    #[must_use]
    pub fn tls_ca(&self) -> Option<&std::path::Path> {
        self.shared.tls_ca.as_deref()
    }

    /// Returns the address of the node's actor, so that you can send it messages directly. The address does not keep
    /// the node running.
    #[must_use]
    pub fn addr(&self) -> &Addr<RaftActor> {
        &self.system.node
    }

    /// Proposes a command and waits until it is committed, and the leader or this node has applied it. You can call
    /// this on any node. `command` is a sequence of bytes, or a [`Propose`] with a timeout or an id.
    ///
    /// # Errors
    /// [`ProposeError`]. Its method [`is_certainly_not_applied`](ProposeError::is_certainly_not_applied) says whether
    /// the command certainly has no effect.
    pub async fn propose(&self, command: impl Into<Propose>) -> Result<Committed, ProposeError> {
        let propose = command.into();
        let id = match propose.id_source {
            IdSource::Client { id, .. } => Some(id),
            IdSource::OwnSession | IdSource::NoId => None,
        };
        self.send_proposal(id, |node| node.send(propose)).await?
    }

    /// Proposes a command of the state machine `M` and returns the response. To avoid naming `M` at each call, use
    /// [`of`](Self::of).
    ///
    /// ```
    /// # use std::io;
    /// # use raft_actor::{ApplyError, EntryContext, SnapshotWriter, Config, MemoryDisk, NodeId, Raft, StateMachine, write_snapshot, read_snapshot};
    /// #[derive(Default)]
    /// struct Sum(u64);
    ///
    /// impl StateMachine for Sum {
    ///     type Command = u64;
    ///     type Response = u64;
    ///     // ...
    /// #   fn apply(&mut self, _: EntryContext, command: u64) -> Result<u64, ApplyError> {
    /// #       self.0 += command;
    /// #       Ok(self.0)
    /// #   }
    /// #   fn snapshot(&self) -> SnapshotWriter {
    /// #       write_snapshot(self.0)
    /// #   }
    /// #   fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
    /// #       self.0 = read_snapshot(from)?;
    /// #       Ok(())
    /// #   }
    /// }
    ///
    /// # futures_executor::block_on(async {
    /// # let peers = [(NodeId(1), "127.0.0.1:7001")];
    /// # let config = Config::new(NodeId(1)).peers(peers).listen("127.0.0.1:0").memory(MemoryDisk::new());
    /// let raft = Raft::start_with(config, Sum::default()).await?;
    /// assert_eq!(raft.apply::<Sum>(&40).await?, 40);
    /// assert_eq!(raft.apply::<Sum>(&2).await?, 42);
    /// assert_eq!(raft.read(|sum: &Sum| sum.0).await?.value, 42);
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`CommandError::Propose`] if the proposal fails. [`CommandError::Codec`] if the command or the response cannot
    /// be converted, or the state machine of the node is not `M`.
    pub async fn apply<M: StateMachine>(
        &self,
        command: &M::Command,
    ) -> Result<M::Response, CommandError> {
        self.machine_kind.check_accepts::<M>()?;
        let committed = self.propose(codec::proposal(command)?).await?;
        Ok(committed.response_as()?)
    }

    /// Proposes several commands at once, which is faster than one after another; see [`ProposeBatch`]. Returns one
    /// outcome for each command, in the same order.
    pub async fn propose_batch<P: Into<Propose>>(
        &self,
        commands: impl IntoIterator<Item = P>,
    ) -> Vec<Result<Committed, ProposeError>> {
        let proposals: Vec<Propose> = commands.into_iter().map(Into::into).collect();
        let count = proposals.len();
        self.send_proposal(None, |node| node.send(ProposeBatch(proposals)))
            .await
            .unwrap_or_else(|error| vec![Err(error); count])
    }

    /// Opens a session, in which each proposal has a sequence number and is applied only once, even if the client
    /// restarts; see [`Session`].
    ///
    /// # Errors
    /// [`ProposeError::TooManySessions`] if the cluster has 10,000 sessions, and the errors of any proposal.
    pub async fn open_session(&self, open: OpenSession) -> Result<Session, ProposeError> {
        let id = self.send_proposal(None, |node| node.send(open)).await??;
        Ok(Session::new(self.clone(), id))
    }

    /// Resumes a session after a restart of the client. This sends nothing to the cluster, so it does not check whether
    /// the session has expired.
    ///
    /// `low` is the lowest sequence number whose outcome the client does not know. The cluster can forget the outcomes
    /// below it. New proposals are numbered from `low` on, so first repeat the saved commands with
    /// [`Session::propose_as`].
    #[must_use]
    pub fn resume_session(&self, id: SessionId, low: u64) -> Session {
        Session::resume(self.clone(), id, low)
    }

    /// Closes a session; see [`CloseSession`].
    ///
    /// # Errors
    /// The same errors as any proposal. Closing a session that has expired or was closed before is not an error.
    pub async fn close_session(&self, id: SessionId) -> Result<(), ProposeError> {
        self.send_proposal(None, |node| node.send(CloseSession(id)))
            .await?
    }

    /// Prevents a proposal from being applied, unless it was applied already; see [`Cancel`].
    ///
    /// # Errors
    /// If the state machine had already refused the command, this returns the same [`ProposeError::Refused`].
    /// [`ProposeError::SessionExpired`] if the outcome is no longer stored. After [`ProposeError::Busy`],
    /// [`ProposeError::NoLeader`] or [`ProposeError::Unknown`], repeat the request.
    pub async fn cancel(&self, id: ProposalId) -> Result<Cancellation, ProposeError> {
        self.send_proposal(Some(id), |node| node.send(Cancel(id)))
            .await?
    }

    /// Returns the outcome of a proposal, or `None` if it has not been applied yet; see [`Resolve`]. To make sure that
    /// it is not applied later either, use [`cancel`](Self::cancel).
    ///
    /// # Errors
    /// The error with which the proposal ended, such as [`ProposeError::Refused`] or [`ProposeError::Cancelled`].
    /// [`ProposeError::SessionExpired`] if the outcome is no longer stored, and [`ProposeError::Unknown`] if the
    /// cluster does not answer in time. [`ProposeError::Busy`], [`ProposeError::ShuttingDown`] and
    /// [`ProposeError::Failed`] mean that the lookup failed, so the outcome is still unknown.
    pub async fn resolve(&self, id: ProposalId) -> Result<Option<Committed>, ProposeError> {
        self.send_proposal(Some(id), |node| node.send(Resolve(id)))
            .await?
    }

    /// Calls `read` with this node's state machine, whose type is `S`. The state includes every command that any node
    /// had acknowledged before the call (a linearizable read); see [`Read`].
    ///
    /// # Errors
    /// [`ReadError`]. A read changes nothing, so you can always repeat it.
    pub async fn read<S: 'static, R: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<ReadValue<R>, ReadError> {
        self.read_with_time(|machine, _| read(machine)).await
    }

    /// Like [`read`](Self::read), but `read` also receives the current log time in milliseconds; see
    /// [`Read::with_time`].
    ///
    /// # Errors
    /// Those of [`read`](Self::read).
    pub async fn read_with_time<S: 'static, R: Send + 'static>(
        &self,
        read: impl FnOnce(&S, u64) -> R + Send + 'static,
    ) -> Result<ReadValue<R>, ReadError> {
        self.send_read(Read::with_time(read)).await
    }

    /// The future is declared as `Send`, because the compiler cannot infer that if `R` contains a `Box<dyn Error>`.
    fn send_read<S: 'static, R: Send + 'static>(
        &self,
        read: Read<S, R>,
    ) -> impl Future<Output = Result<ReadValue<R>, ReadError>> + Send + use<S, R> {
        let sent = self.addr().send(read);
        async { sent.await.unwrap_or(Err(ReadError::NodeEnded)) }
    }

    /// Calls `read` with this node's state machine as it is now, without asking the leader. The state may be out of
    /// date; see [`Consistency::Stale`].
    ///
    /// # Errors
    /// [`ReadError`], for example [`ReadError::NoSuchMachine`] if the node has no state machine of type `S`.
    pub async fn read_stale<S: 'static, R: Send + 'static>(
        &self,
        read: impl FnOnce(&S) -> R + Send + 'static,
    ) -> Result<ReadValue<R>, ReadError> {
        self.send_read(Read::new(read).consistency(Consistency::Stale))
            .await
    }

    /// Returns the log index that a linearizable read must reflect. Use it if a subscriber maintains its own state: you
    /// can read that state once the subscriber has handled all events up to this index; see [`ReadIndex`].
    ///
    /// # Errors
    /// [`ReadError`]. You can always repeat the request.
    pub async fn read_index(&self) -> Result<LogIndex, ReadError> {
        self.addr()
            .send(ReadIndex::new())
            .await
            .unwrap_or(Err(ReadError::NodeEnded))
    }

    /// Subscribes to committed commands, starting at `from`.
    ///
    /// # Errors
    /// [`SubscribeError::IndexZero`], [`SubscribeError::CursorInUse`] or [`SubscribeError::Cursor`] if the position is
    /// invalid, and [`SubscribeError::NodeEnded`].
    pub async fn subscribe(&self, from: Position) -> Result<Events, SubscribeError> {
        Events::subscribe(self, from).await
    }

    /// Returns a sender and a receiver for broadcasts. Every node receives the commands that are sent on any node, in
    /// the same order. The receiver starts at `from`.
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, NodeId, Position, Raft};
    /// # futures_executor::block_on(async {
    /// # let peers = [(NodeId(1), "127.0.0.1:7001")];
    /// # let config = Config::new(NodeId(1)).peers(peers).listen("127.0.0.1:0").memory(MemoryDisk::new());
    /// # let raft = Raft::start(config).await?;
    /// let (sender, mut receiver) = raft.channels(Position::Start).await?;
    /// sender.send("hello").await?;
    /// assert_eq!(&receiver.recv().await?.command[..], b"hello");
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// The same errors as [`subscribe`](Self::subscribe).
    pub async fn channels(
        &self,
        from: Position,
    ) -> Result<(CommandSender, CommandReceiver), SubscribeError> {
        channels::open_channels(self, from).await
    }

    /// Deletes a named cursor; see [`Position::Cursor`]. It is not an error if there is no cursor with this name.
    ///
    /// # Errors
    /// [`SubscribeError::CursorInUse`] if a subscription uses the cursor, [`SubscribeError::Cursor`] if the disk
    /// failed, and [`SubscribeError::NodeEnded`].
    pub async fn forget_cursor(&self, name: impl Into<String>) -> Result<(), SubscribeError> {
        self.addr()
            .send(ForgetCursor(name.into()))
            .await
            .unwrap_or(Err(SubscribeError::NodeEnded))
    }

    /// Returns the status of this node and what it knows about the cluster. This also works after the node has failed.
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn status(&self) -> Result<NodeStatus, NodeEnded> {
        self.addr().send(GetStatus).await.map_err(|_| NodeEnded)
    }

    /// Returns whether this node can serve requests, and whether its process should be restarted; see [`GetHealth`].
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn health(&self) -> Result<Health, NodeEnded> {
        self.addr().send(GetHealth).await.map_err(|_| NodeEnded)
    }

    /// Returns problems that do not stop the node but need an operator's attention; see [`GetHealthWarnings`].
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn health_warnings(&self) -> Result<Vec<HealthWarning>, NodeEnded> {
        self.addr()
            .send(GetHealthWarnings)
            .await
            .map_err(|_| NodeEnded)
    }

    /// Returns why this node does not know a leader and what to do about it, or `None` if it knows one; see
    /// [`GetMissingLeader`]. Show the text to the user together with errors such as
    /// [`ProposeError::NoLeader`](crate::ProposeError::NoLeader).
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn missing_leader(&self) -> Result<Option<MissingLeader>, NodeEnded> {
        self.addr()
            .send(GetMissingLeader)
            .await
            .map_err(|_| NodeEnded)
    }

    /// Returns a receiver that always holds this node's current view of the leader, the members and the connections.
    /// You can also use it to wait for changes; see [`Watch`].
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn watch(&self) -> Result<watch::Receiver<NodeView>, NodeEnded> {
        self.addr().send(Watch).await.map_err(|_| NodeEnded)
    }

    /// Takes a snapshot now and returns the last log entry that it covers; see [`TakeSnapshot`].
    ///
    /// # Errors
    /// [`SnapshotError`]. The log then keeps its entries.
    pub async fn take_snapshot(&self) -> Result<LogId, SnapshotError> {
        self.addr()
            .send(TakeSnapshot)
            .await
            .unwrap_or(Err(SnapshotError::NodeEnded))
    }

    /// Stops the node and waits until its data folder and address can be used again; see [`Shutdown`](crate::Shutdown).
    /// This also affects all other handles to the node. If the future is dropped, the shutdown continues. Commands
    /// that a [`CommandSender`] has accepted are committed first, or this returns an error.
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

    /// Removes this node from the cluster permanently and stops it; see [`Leave`](crate::Leave).
    ///
    /// # Errors
    /// [`MembershipError`]. The node has stopped after [`MembershipError::Failed`] and [`MembershipError::NodeEnded`].
    /// After any other error, it continues as before, and you can repeat the request.
    pub async fn leave(&self) -> Result<(), MembershipError> {
        // The response uses a separate channel, because the actix system stops together with the node, possibly before
        // it has delivered the actor's response.
        let (sender, result) = oneshot::channel();
        self.addr().do_send(LeaveWithChannel(sender));

        result
            .await
            .unwrap_or(Err(MembershipError::NodeEnded))
            .inspect_err(|error| self.shared.unconfirmed.reopen_after_failed_leave(error))
    }

    /// Returns the versions of the state machine and of the library that the cluster uses, and which members prevent a
    /// switch to newer ones; see [`GetVersions`].
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, Raft};
    /// # futures_executor::block_on(async {
    /// # let raft = Raft::lead(Config::at("127.0.0.1:7001").listen("127.0.0.1:0").memory(MemoryDisk::new())).await?;
    /// let versions = raft.versions().await?;
    /// if versions.machine >= 2 {
    ///     // Commands of version 2 may be proposed.
    /// }
    /// # raft.shutdown().await?;
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn versions(&self) -> Result<VersionStatus, NodeEnded> {
        self.addr().send(GetVersions).await.map_err(|_| NodeEnded)
    }

    /// Allows this node to switch the cluster to newer versions while it is the leader. This is needed only if
    /// [`Config::automatic_upgrade`](crate::Config::automatic_upgrade) is off; see [`AllowUpgrade`].
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn allow_upgrade(&self) -> Result<(), NodeEnded> {
        self.addr().send(AllowUpgrade).await.map_err(|_| NodeEnded)
    }

    /// Sends a request that changes the log. If the node has already ended, the request certainly has no effect. If the
    /// node ends before it responds, the outcome is unknown.
    async fn send_proposal<T, F>(
        &self,
        id: Option<ProposalId>,
        send: impl FnOnce(&Addr<RaftActor>) -> F,
    ) -> Result<T, ProposeError>
    where
        F: Future<Output = Result<T, actix::MailboxError>>,
    {
        if !self.addr().connected() {
            return Err(ProposeError::ShuttingDown);
        }

        send(self.addr()).await.map_err(|_| ProposeError::Unknown {
            cause: UnknownCause::NodeEnded,
            id,
        })
    }
}

impl std::fmt::Debug for Raft {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Raft").finish_non_exhaustive()
    }
}

/// Creates a proposal from bytes, as [`Propose::new`] does.
impl<T: Into<Bytes>> From<T> for Propose {
    fn from(command: T) -> Self {
        Self::new(command)
    }
}
