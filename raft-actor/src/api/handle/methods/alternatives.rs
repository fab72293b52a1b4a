//! The less common methods of [`Raft`] that start a node or follow the log.

use raft_core::LogIndex;

use crate::api::handle::channels;
use crate::machine::MachineKind;
use crate::{
    AppliedLog, BytesStateMachine, CommandReceiver, CommandSender, Config, Events, GetAppliedLog,
    NodeEnded, Position, Raft, RaftActor, ReadError, ReadIndex, StartError, SubscribeError,
};

/// # Other ways to start
/// The usual way is [`start_with`](Self::start_with) or [`start`](Self::start), with [`Config::cluster`]. If you do not
/// know the addresses in advance, the first node creates the cluster, and the other nodes join it.
impl Raft {
    /// Creates a cluster with this node as its first member, or continues with the cluster in the data folder. Read the
    /// warning at [`RaftActor::lead`] before you use this.
    ///
    /// Use it for the first node if you do not know all addresses in advance. It does the same as
    /// [`start`](Self::start) with [`Config::lead`].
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

    /// Creates a cluster with a state machine, or continues with the cluster in the data folder.
    ///
    /// Use it in the same case as [`lead`](Self::lead). It does the same as [`start_with`](Self::start_with) with
    /// [`Config::lead`].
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
    /// Use it for the later nodes if you do not know all addresses in advance. It does the same as
    /// [`start`](Self::start) with [`Config::join`].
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

    /// Joins a cluster with a state machine, or continues with the cluster in the data folder.
    ///
    /// Use it in the same case as [`join`](Self::join). It does the same as [`start_with`](Self::start_with) with
    /// [`Config::join`].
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
}

/// # Other ways to follow the log
/// The usual way is [`updates`](Self::updates).
impl Raft {
    /// Subscribes to committed commands, starting at `from`.
    ///
    /// Use it for a plain log, if you want each command as a [`Delivered`](crate::Delivered), as an actor receives it.
    /// With a state machine, use [`updates`](Self::updates), because this method includes the refused commands without
    /// marking them.
    ///
    /// # Errors
    /// The same errors as [`updates`](Self::updates).
    pub async fn subscribe(&self, from: Position) -> Result<Events, SubscribeError> {
        Events::subscribe(self, from).await
    }

    /// Returns a sender and a receiver for broadcasts. Every node receives the commands that are sent on any node, in
    /// the same order. The receiver starts at `from`.
    ///
    /// Use it for a plain log, if the sender should not wait until each command is committed. Otherwise, use
    /// [`propose`](Self::propose) and [`updates`](Self::updates). The receiver includes the commands that a state
    /// machine has refused, without marking them.
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, Position, Raft};
    /// # futures_executor::block_on(async {
    /// # let config = Config::at("memory/channels:1").cluster(["memory/channels:1"]).memory(MemoryDisk::new());
    /// # let raft = Raft::start(config).await?;
    /// let (sender, mut receiver) = raft.channels(Position::Start).await?;
    /// sender.send("hello").await?;
    /// assert_eq!(&receiver.recv().await?.command[..], b"hello");
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// The same errors as [`updates`](Self::updates).
    pub async fn channels(
        &self,
        from: Position,
    ) -> Result<(CommandSender, CommandReceiver), SubscribeError> {
        channels::open_channels(self, from).await
    }

    /// Returns a reader for the entries that this node has applied.
    ///
    /// Use it instead of [`updates`](Self::updates) to serve many clients that can stall. It reads nothing ahead, so
    /// you decide how much memory is used.
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn applied_log(&self) -> Result<AppliedLog, NodeEnded> {
        self.addr()
            .send(GetAppliedLog)
            .await
            .unwrap_or(Err(NodeEnded))
    }

    /// Returns the log index that a linearizable read must reflect. Use it if a subscriber maintains its own state: you
    /// can read that state once the subscriber has handled all events up to this index; see [`ReadIndex`].
    ///
    /// With [`updates`](Self::updates), call [`Updates::catch_up`](crate::Updates::catch_up) instead, which also waits
    /// for these events. To read a state machine, use [`read`](Self::read).
    ///
    /// # Errors
    /// [`ReadError`]. You can always repeat the request.
    pub async fn read_index(&self) -> Result<LogIndex, ReadError> {
        self.addr()
            .send(ReadIndex::new())
            .await
            .unwrap_or(Err(ReadError::NodeEnded))
    }
}
