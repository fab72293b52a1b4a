//! Proposals, sessions, and their outcomes.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use actix::Message;
use bytes::Bytes;
use raft_core::{LogIndex, Term};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ProposeError;
use crate::errors::CodecError;
use crate::machine::codec::{self, Encoded};
use crate::sessions::{ProposalId, SessionId};

/// Proposes a command. Any node accepts it. A follower forwards it to the leader.
///
/// The response is [`Committed`] once the command is committed, and the leader or this node has applied it.
/// Otherwise, a [`ProposeError`] says whether the command certainly has no effect, or whether that is
/// [unknown](ProposeError::Unknown). If no caller receives that error, as with `do_send`, the node logs it as a warning,
/// at a limited rate.
///
/// Actix discards a message whose request is dropped before the node has received it. An actor drops its futures when it
/// stops, so pass the request to `actix::spawn` if the command must outlive its sender.
///
/// Until the timeout, the proposal waits for a leader if there is none, and is sent again if the leader changes or does
/// not respond. It is applied only once, because it gets an id from the node's own session. If you want to repeat
/// proposals after a restart of your application, open a session with [`OpenSession`] and set the ids with
/// [`with_id`](Self::with_id).
///
/// If the cluster already has 10,000 sessions, the node cannot open its own, and sends its proposals [without
/// one](Self::without_session).
///
/// # Order
/// Commands are applied in the order in which one node accepts them, even if the leader changes or a connection breaks.
/// So you do not have to wait for one outcome before you propose the next command. A command that fails is skipped, and
/// one with an unknown outcome is applied before its successors or never. If you propose it again, it takes a new
/// place. The order covers all commands of the node, with any session or none.
///
/// The node accepts messages in the order in which you call `send` or `do_send` on its address. The async methods of
/// [`Raft`](crate::Raft) and [`Session`](crate::Session) send the command when their future is first polled.
/// `join_all`, `FuturesOrdered` and `buffered` poll futures for the first time in the given order, but spawned tasks
/// can start in any order.
///
/// ```
/// # use raft_actor::{Config, MemoryDisk, Raft};
/// use futures_util::{StreamExt, TryStreamExt, stream};
///
/// # futures_executor::block_on(async {
/// # let config = Config::at("memory/order:1").cluster(["memory/order:1"]).memory(MemoryDisk::new());
/// # let raft = Raft::start(config).await?;
/// let proposals = stream::iter(0..1000).map(|n| raft.propose(format!("command {n}")));
/// let committed: Vec<_> = proposals.buffered(100).try_collect().await?;
/// assert!(committed.is_sorted_by_key(|committed| committed.index));
/// # anyhow::Ok(())
/// # }).unwrap();
/// ```
///
/// There is one exception. A command that exceeds the [window](ProposeError::BeyondWindow) of its session can be applied
/// after its successors, if the node repeats it when there is room again.
#[derive(Clone, Debug, Message)]
#[rtype(result = "Result<Committed, ProposeError>")]
pub struct Propose {
    pub(crate) command: Bytes,
    /// The command in the encoding that distinguishes `Some(None)` from `None`, if that differs from `command`. Newer
    /// library versions use this encoding.
    pub(crate) nested_encoding: Option<Box<Bytes>>,
    /// Whether the command begins with a [prefix](crate::machine::disk::prefix).
    pub(crate) has_prefix: bool,
    pub(crate) timeout: Option<Duration>,
    pub(crate) id_source: IdSource,
    pub(crate) on_busy: OnBusy,
    pub(crate) repeat_flag: Option<Arc<AtomicBool>>,
}

/// How a proposal gets its id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum IdSource {
    /// The id comes from the session that the node opens for its own proposals.
    OwnSession,
    /// The proposal has no id.
    NoId,
    /// The client has chosen the id, and knows the outcomes of all sequence numbers below `done_below`.
    Client { id: ProposalId, done_below: u64 },
}

impl Propose {
    /// For raft-http: returns the size of the command in memory, in bytes.
    #[doc(hidden)]
    #[must_use]
    pub fn command_bytes(&self) -> usize {
        self.command.len() + self.nested_encoding.as_deref().map_or(0, Bytes::len)
    }

    /// Creates a proposal for `command`, a sequence of bytes. If it is longer than
    /// [`Config::max_command_bytes`](crate::Config::max_command_bytes), the response is [`ProposeError::TooLarge`].
    #[must_use]
    pub fn new(command: impl Into<Bytes>) -> Self {
        Self {
            command: command.into(),
            nested_encoding: None,
            has_prefix: false,
            timeout: None,
            id_source: IdSource::OwnSession,
            on_busy: OnBusy::Fail,
            repeat_flag: None,
        }
    }

    /// Creates a proposal for a typed command, which is encoded as MessagePack. A
    /// [`StateMachine`](crate::StateMachine) or [`Delivered::command_as`](crate::Delivered::command_as) decodes it.
    ///
    /// # Errors
    /// [`CodecError::Encode`] if the command cannot be encoded.
    pub fn of<C: Serialize>(command: &C) -> Result<Self, CodecError> {
        let Encoded { first, nested } = Encoded::encode(command)?;
        Ok(Self {
            nested_encoding: nested.map(Box::new),
            ..Self::new(first)
        })
    }

    /// For raft-http: like [`of`](Self::of), but also fails if a subscriber could not decode the command. Serde can write
    /// some types that it cannot read, and no state machine would refuse them in a plain log.
    #[doc(hidden)]
    pub fn of_decodable<C: Serialize + DeserializeOwned>(command: &C) -> Result<Self, CodecError> {
        let proposal = codec::proposal(command)?;
        let newest = proposal.nested_encoding.as_deref();
        codec::decode::<C>(newest.unwrap_or(&proposal.command))?;
        Ok(proposal)
    }

    /// Sets how long to wait for the outcome. The default is
    /// [`Config::propose_timeout`](crate::Config::propose_timeout), the maximum 1 day. If the outcome is not known in
    /// this time, the response is [`ProposeError::NoLeader`] or [`ProposeError::Unknown`]. Unlike the default, a
    /// timeout that is set here also runs while a new cluster is still forming.
    ///
    /// Prefer this to the `timeout` of actix's request. That one only stops waiting, and does not say whether the command can
    /// still be applied.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Sets the id of the proposal, in a session that the client has opened with [`OpenSession`].
    ///
    /// You can send a proposal with the same id any number of times, on any node: only the first attempt that reaches the
    /// log is applied, and the others return its response. So a client that saves the id before it proposes can find
    /// out the outcome even after a crash, as long as the session exists. An error such as [`ProposeError::NoLeader`]
    /// says nothing about earlier attempts, so keep the id when you retry.
    ///
    /// Sequence numbers start at 1 and can be used in any order. A session accepts 65,536 numbers, counted from the
    /// lowest one that is not [done](Self::done_below). Higher ones are refused with [`ProposeError::BeyondWindow`].
    #[must_use]
    pub fn with_id(mut self, id: ProposalId) -> Self {
        self.id_source = IdSource::Client { id, done_below: 0 };
        self
    }

    /// Declares that the client knows the outcomes of all sequence numbers below `sequence`, so that the cluster can
    /// forget them. A value above the number of this proposal is reduced to that number. Call it after
    /// [`with_id`](Self::with_id); otherwise it has no effect.
    #[must_use]
    pub fn done_below(mut self, sequence: u64) -> Self {
        if let IdSource::Client { done_below, .. } = &mut self.id_source {
            *done_below = sequence;
        }
        self
    }

    /// Sends the proposal without an id, and therefore only once. If the connection to the leader breaks or the leader
    /// changes, the outcome can be [unknown](ProposeError::Unknown), and you cannot look it up later.
    #[must_use]
    pub fn without_session(mut self) -> Self {
        self.id_source = IdSource::NoId;
        self
    }

    /// For raft-http: if the answer is the outcome of an earlier call with the same id, the node sets `flag` before it
    /// answers. If the node itself had to send the command again, it cannot recognise a repeated call, and leaves the
    /// flag unchanged.
    #[doc(hidden)]
    #[must_use]
    pub fn report_repeat(mut self, flag: Arc<AtomicBool>) -> Self {
        self.repeat_flag = Some(flag);
        self
    }
}

/// Proposes several commands. The response contains one outcome for each, in the same order, and comes when all
/// outcomes are known.
///
/// If the node cannot accept all of them within its limit of [pending proposals](crate::Config::max_pending_proposals),
/// it refuses all with [`ProposeError::Busy`]. So a batch that is larger than this limit always fails. The commands are
/// applied in the given [order](Propose#order).
#[derive(Clone, Debug, Message)]
#[rtype(result = "Vec<Result<Committed, ProposeError>>")]
pub struct ProposeBatch(pub Vec<Propose>);

/// The response to a proposal that is committed and applied. A majority of the voters has the command on disk, and
/// every node applies it at the same log index.
///
/// The command has been applied by the leader or by the node that proposed it. Other nodes may apply it a moment later.
/// To see its effect on any node, use a [linearizable](crate::Consistency::Linearizable) read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Committed {
    /// The index of the command's log entry.
    pub index: LogIndex,
    /// The term of the command's log entry.
    pub term: Term,
    /// The response of the state machine, or empty if the cluster has no state machine.
    #[serde(with = "crate::serialized::bytes")]
    pub response: Bytes,
}

impl Committed {
    /// Creates the response to a proposal, for a test that replaces the node.
    #[must_use]
    pub fn new(index: LogIndex, term: Term, response: impl Into<Bytes>) -> Self {
        Self {
            index,
            term,
            response: response.into(),
        }
    }

    /// Decodes the response of a [`StateMachine`](crate::StateMachine), whose response type is `R`.
    ///
    /// # Errors
    /// [`CodecError::Decode`] if the response is not of type `R`, or the cluster has no state machine.
    pub fn response_as<R: DeserializeOwned>(&self) -> Result<R, CodecError> {
        if self.response.is_empty() {
            let why = "there is no response: the cluster has no state machine";
            return Err(CodecError::Decode(why.to_owned()));
        }
        codec::decode(&self.response)
    }

    /// Like [`response_as`](Self::response_as), but with an error that says that the command was applied.
    pub(crate) fn typed_response<R: DeserializeOwned>(&self) -> Result<R, ProposeError> {
        self.response_as()
            .map_err(|error| ProposeError::ResponseNotDecoded {
                index: self.index,
                term: self.term,
                error,
            })
    }
}

/// Opens a session, in which a client numbers its proposals so that each is applied only once. The response is the id
/// of the session.
///
/// Sessions are part of the replicated state, so a session can be used on every node. It expires when it is unused for
/// [`Config::session_timeout`](crate::Config::session_timeout). Proposals and [`Cancel`] count as use, but [`Resolve`]
/// does not. Time without a leader does not count towards the timeout. A cluster can have 10,000 sessions. Above that,
/// the response is [`ProposeError::TooManySessions`].
///
/// If the response is lost, open another session. The unused one expires.
#[derive(Clone, Copy, Debug, Default, Message)]
#[rtype(result = "Result<SessionId, ProposeError>")]
pub struct OpenSession {
    pub(crate) timeout: Option<Duration>,
}

impl OpenSession {
    /// Creates a request for a session with the timeout from the configuration.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets how long the session can be unused before it expires. The range is 1 s to 366 days; values outside it are
    /// clamped.
    #[must_use]
    pub fn expires_after(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }
}

/// Closes a session. The cluster forgets the outcomes of all its proposals, and proposals that have not been applied
/// yet fail with [`ProposeError::SessionExpired`]. Closing a session that does not exist has no effect and is not an
/// error.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Result<(), ProposeError>")]
pub struct CloseSession(pub SessionId);

/// Prevents a proposal from being applied, unless it was applied already. The response says which is the case, and this
/// does not change later, even if attempts of the proposal still arrive.
///
/// If the state machine has refused the proposal before, the response is the same [`ProposeError::Refused`].
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Result<Cancellation, ProposeError>")]
pub struct Cancel(pub ProposalId);

/// The response to [`Cancel`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cancellation {
    /// The proposal was not applied, and never will be.
    Cancelled,
    /// The proposal was applied before. This is its outcome.
    Applied(Committed),
}

/// Asks the cluster for the outcome of a proposal with an id.
///
/// The response is `None` if the proposal has not been applied. An attempt may still be on its way and be applied
/// later; use [`Cancel`] to prevent that. If the proposal ended with an error, the response is that error. If the
/// cluster does not answer within [`Config::propose_timeout`](crate::Config::propose_timeout), the response is
/// [`ProposeError::Unknown`].
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Result<Option<Committed>, ProposeError>")]
pub struct Resolve(pub ProposalId);

/// What happens to an accepted proposal if the leader is busy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OnBusy {
    /// The proposal fails with `Busy`.
    Fail,
    /// The proposal waits until its deadline. It keeps its position, which it would lose if the caller repeated it.
    Wait,
    /// Like `Wait`, after a leader has been busy. The error at the deadline is `Busy`.
    KeepWaiting,
}
