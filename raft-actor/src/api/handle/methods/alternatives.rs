//! The less common methods of [`Raft`] that follow the log.

use raft_core::LogIndex;

use crate::api::handle::channels;
use crate::errors::NodeEnded;
use crate::messages::ReadIndex;
use crate::subscriptions::{AppliedLog, CommandReceiver, CommandSender, GetAppliedLog};
use crate::{Position, Raft, ReadError, SubscribeError};

/// # Other ways to follow the log
/// The usual way is [`updates`](Self::updates).
impl Raft {
    /// Returns a sender and a receiver for broadcasts. Every node receives the commands that are sent on any node, in
    /// the same order. The receiver starts at `from`.
    ///
    /// Use it for a plain log, if the sender should not wait until each command is committed. Otherwise, use
    /// [`propose`](Self::propose) and [`updates`](Self::updates). If a state machine refuses a command, the
    /// receiver returns [an error](crate::subscriptions::RecvCommandError::Refused) in its place.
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
        self.request(GetAppliedLog, NodeEnded).await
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
        self.request(ReadIndex::new(), ReadError::NodeEnded).await
    }
}
