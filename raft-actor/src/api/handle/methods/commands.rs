//! The methods of [`Raft`] that propose commands and read the state.

use std::time::Duration;

use actix::Addr;

use crate::api::proposals::QueueBatch;
use crate::delivery::{WaitFor, reserve_place};
use crate::errors::UnknownCause;
use crate::machine::codec;
use crate::message::IdSource;
use crate::messages::ProposeBatch;
use crate::sessions::ProposalId;
use crate::shared::proposal::node_ended;
use crate::{
    Committed, Consistency, Propose, ProposeError, Raft, RaftActor, Read, ReadError, ReadValue,
    StateMachine, TypedRaft,
};

/// # Propose and read
impl Raft {
    /// Returns a handle to the same node whose methods take and return the types of the state machine `M`.
    ///
    /// If the node's state machine is not `M`, this method still succeeds, but [`apply`](TypedRaft::apply) and the read
    /// methods of the handle return an error.
    #[must_use]
    pub fn of<M: StateMachine>(&self) -> TypedRaft<M> {
        TypedRaft::new(self.clone())
    }

    /// Proposes a command of the state machine `M` and returns the response. To avoid naming `M` at each call, use
    /// [`of`](Self::of).
    ///
    /// ```
    /// # use raft_actor::{ApplyError, EntryContext, Config, MemoryDisk, Raft, SimpleStateMachine};
    /// #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// struct Sum(u64);
    ///
    /// impl SimpleStateMachine for Sum {
    ///     type Command = u64;
    ///     type Response = u64;
    ///     // ...
    /// #   fn apply(&mut self, _: EntryContext, command: u64) -> u64 {
    /// #       self.0 += command;
    /// #       self.0
    /// #   }
    /// }
    ///
    /// # futures_executor::block_on(async {
    /// # let config = Config::at("memory/apply:1").cluster(["memory/apply:1"]).memory(MemoryDisk::new());
    /// let raft = Raft::start_with(config, Sum::default()).await?;
    /// assert_eq!(raft.apply::<Sum>(&40).await?, 40);
    /// assert_eq!(raft.apply::<Sum>(&2).await?, 42);
    /// assert_eq!(raft.read(|sum: &Sum| sum.0).await?.value, 42);
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// Those of [`propose`](Self::propose). Also [`ProposeError::InvalidCommand`] if the command cannot be encoded or the
    /// node's state machine is not `M`, and [`ProposeError::ResponseNotDecoded`].
    pub async fn apply<M: StateMachine>(
        &self,
        command: &M::Command,
    ) -> Result<M::Response, ProposeError> {
        let proposal = self.typed_proposal::<M>(command)?;
        self.propose(proposal).await?.typed_response()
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

    /// Like [`propose_batch`](Self::propose_batch), but returns as soon as the node has accepted the batch, with a future
    /// for the outcomes. The commands then keep their position before later ones, even while the leader is busy.
    ///
    /// # Errors
    /// The node has refused the whole batch, or has ended.
    #[doc(hidden)]
    pub async fn queue_batch(
        &self,
        proposals: Vec<Propose>,
    ) -> Result<impl Future<Output = Vec<Result<Committed, ProposeError>>> + use<>, ProposeError>
    {
        let count = proposals.len();
        let outcomes = self
            .send_proposal(None, |node| node.send(QueueBatch(proposals)))
            .await??;
        Ok(async move { outcomes.await.unwrap_or_else(|_| vec![node_ended(); count]) })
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

    /// Runs an operator's query, which also sees a state that is in the minority.
    #[doc(hidden)]
    pub async fn read_for_operator<S: 'static, R: Send + 'static>(
        &self,
        mut read: Read<S, R>,
    ) -> Result<ReadValue<R>, ReadError> {
        read.is_for_operator = true;
        self.send_read(read).await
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

    /// Waits until `condition` returns `Some` for this node's state machine, whose type is `S`, and returns that value.
    /// It works on any node.
    ///
    /// The first state that `condition` sees is that of a [linearizable read](Self::read). It is called again whenever the
    /// state has changed, but changes that follow each other quickly can share a call. So wait for something that
    /// lasts, such as "the job is done", and use [`updates`](Self::updates) to see every step. Keep `condition` short,
    /// because the node applies no commands meanwhile.
    ///
    /// There is no timeout: the call also waits while there is no leader, or this node is
    /// [outvoted](crate::monitoring::HealthWarning::Outvoted). To stop waiting, drop the future.
    ///
    /// # Errors
    /// [`ReadError`], for example if the node ends. It is [`ReadError::Busy`] if 10,000 calls are already waiting.
    pub async fn wait_for<S: 'static, R: Send + 'static>(
        &self,
        condition: impl FnMut(&S) -> Option<R> + Send + 'static,
    ) -> Result<ReadValue<R>, ReadError> {
        let memory = &self.shared.memory;
        let _place =
            reserve_place(&memory.waiter_count).inspect_err(|_| memory.stop_failures.record())?;

        let read_index = loop {
            match self.read_index().await {
                Err(ReadError::TimedOut { .. } | ReadError::Outvoted) => {}
                result => break result?,
            }
        };

        let (waiter, answer) = WaitFor::new(read_index, condition);
        self.addr().do_send(waiter);

        // A waiter fails only once the node has ended, so it does not prevent that a shutdown saves the cursors.
        let result = tokio::select! {
            biased;
            Ok(result) = answer => result,
            end = self.ended() => Err(end.map_or_else(ReadError::Failed, |()| ReadError::NodeEnded)),
        };
        result.inspect_err(|_| memory.stop_failures.record())
    }

    /// Returns the node's [`Config::propose_timeout`](crate::Config::propose_timeout).
    #[must_use]
    pub fn propose_timeout(&self) -> Duration {
        self.shared.propose_timeout
    }

    /// Returns the node's [`Config::max_command_bytes`](crate::Config::max_command_bytes).
    #[must_use]
    pub fn max_command_bytes(&self) -> usize {
        self.shared.max_command_bytes
    }

    /// Encodes a command of `M`, unless this node is known to have another state machine.
    pub(in crate::api::handle) fn typed_proposal<M: StateMachine>(
        &self,
        command: &M::Command,
    ) -> Result<Propose, ProposeError> {
        self.machine_kind
            .check_accepts::<M>()
            .and_then(|()| codec::proposal(command))
            .map_err(ProposeError::InvalidCommand)
    }

    /// Sends a request that changes the log. If the node has already ended, the request certainly has no effect. If the
    /// node ends before it responds, the outcome is unknown.
    pub(super) async fn send_proposal<T, F>(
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

    /// The future is declared as `Send`, because the compiler cannot infer that if `R` contains a `Box<dyn Error>`.
    fn send_read<S: 'static, R: Send + 'static>(
        &self,
        read: Read<S, R>,
    ) -> impl Future<Output = Result<ReadValue<R>, ReadError>> + Send + use<S, R> {
        let sent = self.addr().send(read);
        async { sent.await.unwrap_or(Err(ReadError::NodeEnded)) }
    }
}
