//! `TypedRaft`: a handle whose commands, reads and subscriptions have the types of one state machine.

use std::fmt;
use std::marker::PhantomData;

use super::{Raft, Updates};
use crate::errors::CodecError;
use crate::machine::codec;
use crate::message::Position;
use crate::{Propose, ProposeError, ReadError, ReadValue, StateMachine, SubscribeError, Update};

/// A [`Raft`] handle whose methods use the types of the state machine `M`. [`Raft::of`] returns it.
///
/// ```
/// # use raft_actor::{ApplyError, Config, EntryContext, MemoryDisk, SimpleStateMachine};
/// use raft_actor::{Position, Raft};
///
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Queue(Vec<String>);
///
/// impl SimpleStateMachine for Queue {
///     type Command = String;
///     type Response = usize;
///     // ...
/// #   fn apply(&mut self, _: EntryContext, task: String) -> usize {
/// #       self.0.push(task);
/// #       self.0.len()
/// #   }
/// }
///
/// # futures_executor::block_on(async {
/// # let config = Config::at("memory/typed:1").cluster(["memory/typed:1"]).memory(MemoryDisk::new());
/// let raft = Raft::start_with(config, Queue::default()).await?;
/// let queue = raft.of::<Queue>();
/// assert_eq!(queue.apply(&"sweep".to_owned()).await?, 1);
/// assert_eq!(queue.read(|queue| queue.0.len()).await?.value, 1);
///
/// let mut updates = queue.updates(Position::Start).await?;
/// let (_, command) = updates.recv_applied().await?;
/// assert_eq!(command, "sweep");
/// # anyhow::Ok(())
/// # }).unwrap();
/// ```
pub struct TypedRaft<M> {
    raft: Raft,
    machine: PhantomData<fn(M) -> M>,
}

/// # Apply, read and follow the log
impl<M: StateMachine> TypedRaft<M> {
    pub(super) fn new(raft: Raft) -> Self {
        Self {
            raft,
            machine: PhantomData,
        }
    }

    /// Proposes a command and returns the response; see [`Raft::apply`].
    ///
    /// # Errors
    /// The same errors as [`Raft::apply`].
    pub async fn apply(&self, command: &M::Command) -> Result<M::Response, ProposeError> {
        self.raft.apply::<M>(command).await
    }

    /// Reads the state machine. The state includes every command that any node had acknowledged before the call; see
    /// [`Raft::read`].
    ///
    /// # Errors
    /// The same errors as [`Raft::read`].
    pub async fn read<R: Send + 'static>(
        &self,
        read: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<ReadValue<R>, ReadError> {
        self.raft.read(read).await
    }

    /// Reads this node's current state, which may be out of date; see [`Raft::read_stale`].
    ///
    /// # Errors
    /// The same errors as [`Raft::read_stale`].
    pub async fn read_stale<R: Send + 'static>(
        &self,
        read: impl FnOnce(&M) -> R + Send + 'static,
    ) -> Result<ReadValue<R>, ReadError> {
        self.raft.read_stale(read).await
    }

    /// Like [`read`](Self::read), but `read` also receives the current log time in milliseconds; see
    /// [`Raft::read_with_time`].
    ///
    /// # Errors
    /// The same errors as [`Raft::read`].
    pub async fn read_with_time<R: Send + 'static>(
        &self,
        read: impl FnOnce(&M, u64) -> R + Send + 'static,
    ) -> Result<ReadValue<R>, ReadError> {
        self.raft.read_with_time(read).await
    }

    /// Waits until `condition` returns `Some` for the state machine, and returns that value; see [`Raft::wait_for`].
    ///
    /// ```no_run
    /// # use raft_actor::{EntryContext, SimpleStateMachine, TypedRaft};
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Jobs { results: std::collections::BTreeMap<u64, String> }
    /// # impl SimpleStateMachine for Jobs {
    /// #     type Command = ();
    /// #     type Response = ();
    /// #     fn apply(&mut self, _: EntryContext, (): ()) {}
    /// # }
    /// # async fn example(jobs: TypedRaft<Jobs>, id: u64) -> anyhow::Result<()> {
    /// let result = jobs.wait_for(move |jobs| jobs.results.get(&id).cloned()).await?.value;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The same errors as [`Raft::wait_for`].
    pub async fn wait_for<R: Send + 'static>(
        &self,
        condition: impl FnMut(&M) -> Option<R> + Send + 'static,
    ) -> Result<ReadValue<R>, ReadError> {
        self.raft.wait_for(condition).await
    }

    /// Subscribes to [`Updates`] and decodes their commands; see [`Raft::updates`].
    ///
    /// # Errors
    /// The same errors as [`Raft::updates`].
    pub async fn updates(&self, from: Position) -> Result<Updates<M::Command>, SubscribeError> {
        Updates::subscribe(self.raft(), from, Update::decode).await
    }

    /// Returns the underlying handle, for all other requests.
    #[must_use]
    pub fn raft(&self) -> &Raft {
        &self.raft
    }
}

/// # Alternatives
/// The usual ways are [`apply`](Self::apply) and [`updates`](Self::updates).
impl<M: StateMachine> TypedRaft<M> {
    /// Creates the proposal that [`apply`](Self::apply) would send, for example for a batch. Unlike [`Propose::of`],
    /// this checks that the command's [options](StateMachine#fields-that-can-be-cleared) are decoded unchanged, and
    /// chooses the encoding that is faster to decode.
    ///
    /// # Errors
    /// [`CodecError::Encode`] if the command cannot be encoded, or would be decoded as a different command.
    pub fn proposal(command: &M::Command) -> Result<Propose, CodecError> {
        codec::proposal(command)
    }
}

impl<M> Clone for TypedRaft<M> {
    fn clone(&self) -> Self {
        Self {
            raft: self.raft.clone(),
            machine: PhantomData,
        }
    }
}

impl<M> fmt::Debug for TypedRaft<M> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TypedRaft").finish_non_exhaustive()
    }
}
