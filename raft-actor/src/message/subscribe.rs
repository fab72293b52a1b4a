//! Subscriptions, which deliver committed commands in log order.

use std::io;
use std::sync::Arc;

use actix::{Message, Recipient, WeakRecipient};
use bytes::Bytes;
use raft_core::{LogId, LogIndex, Term};
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;

use crate::errors::CodecError;
use crate::ledger::Versions;
use crate::machine::codec;
use crate::machine::disk::prefix;
use crate::machine::snapshot_file::SnapshotContentReader;
use crate::machine::{BytesStateMachine, TaskSpawner, with_versions, without_task_budget};
use crate::message::catch_up::CatchUp;
use crate::message::ending::SubscriptionControl;
use crate::{SubscribeError, UpdateBatch};

/// An applied command, as a subscriber receives it. Each subscription receives each command once and in log order,
/// which is the same on every node. Without a state machine, every committed command counts as applied.
///
/// Commands that the state machine has refused are left out, unless the node [no longer knows](crate::CommandOutcome::Unknown)
/// their outcome. To see them, subscribe to [`Update`](crate::Update)s instead.
///
/// The indexes increase but are not consecutive, because the log also contains the library's internal entries, and
/// duplicates of commands that were already applied.
#[derive(Clone, Debug, PartialEq, Eq, Message)]
#[rtype(result = "()")]
#[non_exhaustive]
pub struct Delivered {
    /// The index of the command's log entry.
    pub index: LogIndex,
    /// The term of the command's log entry.
    pub term: Term,
    /// Whether an earlier subscription on this node may have received the command, too. It is `true` if the command was
    /// applied before this subscription started, or was already in the log when the node started.
    pub replay: bool,
    /// The command as it was proposed. For a command of a state machine, [`command_as`](Self::command_as) decodes it.
    pub command: Bytes,
}

/// Several [`Delivered`] events in one message, for higher throughput. A batch has up to 16,384 events or about 4 MiB,
/// and with a [cursor](Subscribe::from_cursor) up to 512 events or about 256 KiB. Subscribers at the same position
/// share the events. To get an owned `Vec`, use [`Arc::unwrap_or_clone`].
#[derive(Clone, Debug, PartialEq, Eq, Message)]
#[rtype(result = "()")]
pub struct DeliveredBatch(pub Arc<Vec<Delivered>>);

/// The message that a subscriber receives in place of commands that were removed from the log. Request it with
/// [`Subscribe::or_compacted`].
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum Compacted {
    /// The state that the missing commands have produced, if the node has a state machine. It is the whole state, so it
    /// also includes the commands that were already delivered. Delivery continues after the last entry that the snapshot covers.
    Snapshot(SnapshotReader),
    /// The missing commands cannot be delivered, because the node has no state machine, and its log keeps only as many
    /// entries as configured with [`Config::retention`](crate::Config::retention).
    Gap {
        /// The index of the first missing entry.
        from: LogIndex,
        /// The index of the first entry that is still in the log. Delivery continues there.
        first: LogIndex,
    },
}

/// A snapshot that a subscriber receives. [`into_state`](Self::into_state) turns it into a state machine, and [`io::Read`]
/// returns the bytes that the state machine has written. The content is loaded from disk while you read, and remains
/// available until this value is dropped.
pub struct SnapshotReader {
    pub(crate) last: LogId,
    pub(crate) versions: Versions,
    pub(crate) reading: SnapshotContentReader,
    pub(crate) tasks: TaskSpawner,
}

impl SnapshotReader {
    /// Returns the last log entry that the snapshot covers.
    #[must_use]
    pub fn last(&self) -> LogId {
        self.last
    }

    /// Returns the [version](crate::StateMachine::supported_version) of the state machine that the cluster used at the
    /// snapshot's last entry. The state has the format of this version.
    #[must_use]
    pub fn machine_version(&self) -> u32 {
        self.versions.machine
    }

    /// Restores the snapshot into a new state machine, as a node does. This works for a snapshot of every version that `M`
    /// supports. The result is the state at the snapshot's [last entry](Self::last), so later migrations have not run.
    ///
    /// # Errors
    /// The file cannot be read, does not contain a state of `M`, or has a version that `M` does not support.
    pub fn into_state<M: BytesStateMachine + Default>(mut self) -> io::Result<M> {
        let version = self.versions.machine;
        let mut machine = M::default();
        let supported = machine.supported_version();
        if version > supported {
            return Err(io::Error::other(format!(
                "the snapshot has version {version}, but this state machine supports only version {supported}"
            )));
        }

        let restore = || {
            machine.version_changed(version, version);
            machine.restore(&mut self.reading)?;
            machine.version_changed(version, version);
            Ok(machine)
        };
        self.tasks
            .run(|| with_versions(self.versions, || without_task_budget(restore)))
    }
}

impl io::Read for SnapshotReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.reading.read(buffer)
    }
}

impl std::fmt::Debug for SnapshotReader {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SnapshotReader")
            .field("last", &self.last)
            .finish_non_exhaustive()
    }
}

/// Subscribes an actor to committed commands, or to [updates](Self::updates). The response is a [`Subscription`].
///
/// The subscription starts before any [`Propose`](crate::Propose) that you send to this node afterwards.
///
/// The node sends up to 64 events or one batch, and waits until they are handled. Further commands wait in the log, so
/// a slow subscriber does not delay the node or other subscribers. If a node has more than 16 subscriptions, their
/// batches share 32 MiB. Beyond that, a batch has about 48 KiB, or one longer command. A command of more than 128 KiB
/// stays in memory while it waits in a subscriber's mailbox, but all subscribers share one copy.
///
/// An event or a batch is handled when the result of its handler is ready, so the node waits for a future that the
/// handler returns. It cannot see work in `ctx.spawn` or `ctx.wait`. The futures of several [`Delivered`] events run at
/// the same time, unless the handler returns [`AtomicResponse`](actix::AtomicResponse). With a
/// [cursor](Self::from_cursor), the node waits for each of these futures. Without a cursor, it waits only for the last
/// event that it has sent.
///
/// The subscription ends when the subscriber stops, when the node stops, or when it is
/// [cancelled](Subscription::cancel). It also ends if a future that the node waits for panics, or is dropped by a
/// supervisor's restart. The node then logs a warning.
///
/// **On a node that can compact its log, add [`or_compacted`](Self::or_compacted)**, or the response is
/// [`SubscribeError::CompactionNotHandled`]. That is every node with a state machine or with
/// [`Config::retention`](crate::Config::retention). The subscriber then receives [`Compacted`] in place of commands that
/// were removed from the log. A subscriber that may end in this case calls [`until_compacted`](Self::until_compacted).
///
/// The node logs every `Subscribe` that fails: as a warning, or as an error if no caller awaits the response.
///
/// With `ResponseFuture`, `ResponseActFuture` or several threads of a `SyncArbiter`, events can finish in any order. A
/// subscription keeps its actor running. The metric `raft_subscriber_lag_entries` shows a handler that is stuck, and
/// with a cursor, the node also [warns](crate::monitoring::HealthWarning::SubscriberStuck).
///
/// # Clients that connect and return
/// For a new client, send [`ReadIndex`](crate::messages::ReadIndex), and subscribe [from](Self::from_index) the `next()` of that index.
/// [`from_now`](Self::from_now) needs no request, but a node that lags then also delivers the commands that it has missed.
///
/// For a client that returns, subscribe from the index after its last event. The node accepts an index beyond the end of its
/// log, and waits for it. So let the client also remember [`NodeStatus::cluster`](crate::monitoring::NodeStatus::cluster), and start over
/// if that id has changed, as it does after a reset of the cluster.
///
/// A node without a majority keeps its subscriptions, so its clients just receive nothing. To notice that, send `ReadIndex`
/// with a timeout every few seconds.
///
/// # Supervisors
/// Keep the address that `Supervisor::start` returns, because actix does not restart an actor without one. Actix never
/// restarts an actor that panics. To notice that, await [`Subscription::ended`].
///
/// **With a cursor**, subscribe in `started`, and wait for the response. That replaces the earlier subscription, and
/// withdraws the events that are still in the mailbox. To retry an event through a restart, call `ctx.stop`, and return a
/// future that never finishes, because a result would mark the event as handled. The restarted actor receives the event
/// again, at most ten times a second, and often the previous event too. The example `board` does this.
///
/// **Without a cursor**, add a stream in `started`. The stream ends with each restart, whereas each `Subscribe` would add one
/// more subscription. Start this actor with `next: LogIndex(1)`:
///
/// ```
/// use actix::prelude::*;
/// use raft_actor::{LogIndex, Position, Raft, SubscriptionEnd, Update};
///
/// struct Feed { raft: Raft, next: LogIndex }
/// impl Supervised for Feed {}
///
/// impl Actor for Feed {
///     type Context = Context<Self>;
///     fn started(&mut self, ctx: &mut Context<Self>) {
///         let raft = self.raft.clone();
///         let from = Position::Index(self.next);
///         let updates = async move { raft.updates(from).await };
///         ctx.wait(updates.into_actor(self).map(|updates, _, ctx| match updates {
///             Ok(updates) => _ = ctx.add_stream(updates),
///             Err(error) => eprintln!("cannot subscribe: {error}"),
///         }));
///     }
/// }
///
/// impl StreamHandler<Result<Update, SubscriptionEnd>> for Feed {
///     fn handle(&mut self, update: Result<Update, SubscriptionEnd>, _: &mut Context<Self>) {
///         match update.map(Update::decode::<String>) {
///             Ok(Update::Command { at, command, .. }) => {
///                 self.next = at.index.next(); // Do this first, or a failing command restarts the actor in a loop.
///                 println!("{command}");
///             }
///             other => eprintln!("{other:?}"), // Such as a snapshot, or the end of the subscription.
///         }
///     }
///
///     fn finished(&mut self, _: &mut Context<Self>) {} // The default would restart the actor.
/// }
/// ```
#[derive(Message)]
#[rtype(result = "Result<Subscription, SubscribeError>")]
pub struct Subscribe {
    pub(crate) start: Position,
    pub(crate) subscriber: Destination,
    pub(crate) compacted: Option<Recipient<Compacted>>,
    may_end_at_compaction: bool,
    /// Signals that the application has asked for the first event, by dropping the sender. Set only if the subscriber
    /// is a stream.
    pub(crate) first_poll_signal: Option<oneshot::Receiver<()>>,
    pub(crate) control: SubscriptionControl,
    /// The subscriber's actix system. After its stop, the subscriber's cursor is no longer saved.
    pub(crate) system: Option<actix::System>,
}

/// The recipient of a subscription of either kind.
pub(crate) enum Destination {
    Commands(Subscriber),
    Updates(Recipient<UpdateBatch>),
}

impl Destination {
    /// Whether the actor is still running. A supervisor's restart does not change that.
    pub(crate) fn is_connected(&self) -> bool {
        match self {
            Self::Commands(Subscriber::Single(to)) => to.connected(),
            Self::Commands(Subscriber::Batched(to)) => to.connected(),
            Self::Updates(to) => to.connected(),
        }
    }

    /// Whether both recipients are the same handler of the same actor.
    pub(crate) fn is_same(&self, other: &Self) -> bool {
        use Subscriber::{Batched, Single};
        match (self, other) {
            (Self::Commands(Single(a)), Self::Commands(Single(b))) => a == b,
            (Self::Commands(Batched(a)), Self::Commands(Batched(b))) => a == b,
            (Self::Updates(a), Self::Updates(b)) => a == b,
            _ => false,
        }
    }
}

impl<S: Into<Subscriber>> From<S> for Destination {
    fn from(subscriber: S) -> Self {
        Self::Commands(subscriber.into())
    }
}

/// The actor that receives the events, one at a time or in batches. The methods of [`Subscribe`] accept recipients of
/// both kinds.
pub enum Subscriber {
    /// Receives one [`Delivered`] event in each message.
    Single(Recipient<Delivered>),
    /// Receives [`DeliveredBatch`] messages.
    Batched(Recipient<DeliveredBatch>),
}

impl From<Recipient<Delivered>> for Subscriber {
    fn from(recipient: Recipient<Delivered>) -> Self {
        Self::Single(recipient)
    }
}

impl From<Recipient<DeliveredBatch>> for Subscriber {
    fn from(recipient: Recipient<DeliveredBatch>) -> Self {
        Self::Batched(recipient)
    }
}

impl Subscribe {
    pub(crate) fn starting_at(start: Position, to: impl Into<Destination>) -> Self {
        Self {
            start,
            subscriber: to.into(),
            compacted: None,
            may_end_at_compaction: false,
            first_poll_signal: None,
            control: SubscriptionControl::new(),
            system: actix::System::try_current(),
        }
    }

    /// Delivers [`Update`](crate::Update)s, starting at `from`: commands with their outcomes, timers and version
    /// switches. Snapshots and gaps are updates, too, so [`or_compacted`](Self::or_compacted) is not needed.
    #[must_use]
    pub fn updates(from: Position, to: Recipient<UpdateBatch>) -> Self {
        Self::starting_at(from, Destination::Updates(to))
    }

    /// Delivers all commands since the cluster was created, and then each new one.
    #[must_use]
    pub fn from_start(to: impl Into<Subscriber>) -> Self {
        Self::starting_at(Position::Start, to)
    }

    /// Delivers all commands from `index` on. To continue after a restart of the subscriber, save the index of the last
    /// command that it has handled, and pass the index after it. Index 0 is refused with [`SubscribeError::IndexZero`].
    #[must_use]
    pub fn from_index(index: LogIndex, to: impl Into<Subscriber>) -> Self {
        Self::starting_at(Position::Index(index), to)
    }

    /// Delivers only new commands. That includes every command that you propose on this node afterwards, and every
    /// change after a later linearizable read. The response comes at once, also without a majority.
    ///
    /// Delivery begins after the last command that this node has applied. A node that has just started skips the history
    /// too: it asks the leader what is committed, and later proposals wait for the answer within their timeouts. Until it
    /// is [ready](crate::monitoring::Health::ready), the history can also include what other nodes have just proposed.
    #[must_use]
    pub fn from_now(to: impl Into<Subscriber>) -> Self {
        Self::starting_at(Position::Now, to)
    }

    /// Continues where the last subscriber with this name stopped on this node. A new name starts with the first
    /// command.
    ///
    /// The node saves the position of handled events every half second, and when it shuts down. So no command is
    /// missed, but the last ones can be delivered again (at-least-once delivery): after a crash of the node, or if the
    /// subscriber stopped before it had handled all events that it had received.
    ///
    /// A handler that returns has handled its event, so retry a failure inside the handler. In two cases, a handler
    /// cannot succeed, and the node keeps the earlier position on its disk:
    ///
    /// - The node has rejected a request, because it [shuts down](crate::Shutdown) or [leaves](crate::members::Leave). But if a
    ///   `Leave` fails and the cluster commits again, the cursors move on.
    /// - `System::stop` was called on the node's actix system, or during the subscription on the system in which this
    ///   message was created. So create the message in the subscriber's system.
    ///
    /// If the actor stops or panics, and no other one takes its place, the node
    /// [warns](crate::monitoring::HealthWarning::SubscriberGone). To stop on purpose, [cancel](Subscription::cancel) the subscription.
    ///
    /// Do not use a cursor for a state that is kept in memory: after a restart, the state is empty, but the cursor
    /// skips the commands that had built it. Use [`from_start`](Self::from_start) instead.
    ///
    /// A name must be 1 to 255 bytes long, and a node stores up to 1,000 names; otherwise, the response is
    /// [`SubscribeError::Cursor`]. To delete a name, use [`ForgetCursor`].
    ///
    /// Only one subscription at a time can use a name. If the same recipient subscribes again, as a supervised actor
    /// does after a restart, its earlier subscription is cancelled. Any other recipient gets
    /// [`SubscribeError::CursorInUse`], unless the actor that uses the name has stopped, or stops within 100 ms.
    #[must_use]
    pub fn from_cursor(name: impl Into<String>, to: impl Into<Subscriber>) -> Self {
        Self::starting_at(Position::Cursor(name.into()), to)
    }

    /// Sets the actor that receives [`Compacted`] if the next commands were removed from the log. Delivery continues
    /// after that actor has handled the message.
    #[must_use]
    pub fn or_compacted(mut self, to: Recipient<Compacted>) -> Self {
        self.compacted = Some(to);
        self
    }

    /// Lets the subscription end with [`SubscriptionEnd::Compacted`] if the next commands were removed from the log, or
    /// fail with [`SubscribeError::Compacted`] if that has already happened. Use it instead of
    /// [`or_compacted`](Self::or_compacted) for a subscriber that comes and goes, such as a client's connection, and
    /// await [`Subscription::ended`] to close that connection.
    #[must_use]
    pub fn until_compacted(mut self) -> Self {
        self.may_end_at_compaction = true;
        self
    }

    /// Whether the subscriber has said what happens at a compaction.
    pub(crate) fn handles_compaction(&self) -> bool {
        self.compacted.is_some()
            || self.may_end_at_compaction
            || matches!(self.subscriber, Destination::Updates(_))
    }
}

/// The response to [`Subscribe`]: the subscription has started. It continues if this value is dropped. Clones refer to
/// the same subscription.
#[derive(Clone, Debug)]
pub struct Subscription {
    /// No command before this index is delivered. The first command can have a higher index. With
    /// [`from_now`](Subscribe::from_now) on a node that has just started, the subscription itself can begin later.
    pub next: LogIndex,
    pub(crate) ending: SubscriptionControl,
    /// Set when the response passes through [`RaftActor`](crate::RaftActor).
    pub(crate) node: Option<WeakRecipient<CatchUp>>,
}

impl Subscription {
    /// Ends the subscription. Some of the events in the actor's mailbox may still be handled. A cursor stays before
    /// the events that are not handled yet.
    pub fn cancel(&self) {
        self.ending.cancel();
    }

    /// Waits until the subscription has ended and returns the reason.
    pub async fn ended(&self) -> SubscriptionEnd {
        self.ending.wait_for_end().await
    }
}

/// Why a subscription ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SubscriptionEnd {
    /// The subscribing actor has stopped, or its handler did not finish because of a panic or a supervisor's restart.
    #[error("the subscriber is gone")]
    SubscriberGone,
    /// The subscription was [cancelled](Subscription::cancel), or its actor has subscribed to the same cursor again.
    #[error("the subscription was cancelled")]
    Cancelled,
    /// The next commands were removed from the log, and the subscriber has not requested [`Compacted`].
    #[error(
        "the log was compacted before the subscriber had received all of it: it now starts at entry {first}. A \
         subscriber with `or_compacted`, `recv` or `for_each_applied` receives a snapshot or a gap instead"
    )]
    Compacted {
        /// The index of the first entry that is still in the log.
        first: LogIndex,
    },
    /// The next entries are [damaged](crate::monitoring::HealthWarning::Damaged), and the node cannot replace them with a snapshot.
    /// Continue on another node.
    #[error("this node cannot read its log from entry {next} on: continue on another node")]
    #[non_exhaustive]
    Damaged {
        /// The index of the first entry that the subscriber has not received.
        next: LogIndex,
    },
    /// The node was shut down or has failed.
    #[error("the node has ended")]
    NodeEnded,
}

/// Deletes the cursor with this name; see [`Subscribe::from_cursor`]. If a running subscriber uses it, the response is
/// [`SubscribeError::CursorInUse`]. It is not an error if there is no such cursor.
#[derive(Clone, Debug, Message)]
#[rtype(result = "Result<(), SubscribeError>")]
pub struct ForgetCursor(pub String);

impl Delivered {
    /// Creates an event that is not a [replay](Self::replay), so that a test can send it to a subscriber.
    #[must_use]
    pub fn new(index: LogIndex, term: Term, command: impl Into<Bytes>) -> Self {
        Self {
            index,
            term,
            replay: false,
            command: command.into(),
        }
    }

    /// Decodes the command of a [`StateMachine`](crate::StateMachine), whose command type is `C`.
    ///
    /// # Errors
    /// [`CodecError::Decode`] if the command is not of type `C`.
    pub fn command_as<C: DeserializeOwned>(&self) -> Result<C, CodecError> {
        codec::decode(prefix::strip(&self.command))
    }
}

/// Where a subscription starts in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Position {
    /// Starts at the first command of the cluster; see [`Subscribe::from_start`].
    Start,
    /// Starts at the given log index; see [`Subscribe::from_index`].
    Index(LogIndex),
    /// Starts at the next new command, also on a node that has just started; see [`Subscribe::from_now`].
    Now,
    /// Starts where the last subscription with this name stopped on this node, or at the first command if the name is
    /// new; see [`Subscribe::from_cursor`]. Do not use it for a state that is kept in memory: after a restart, the
    /// cursor skips the commands that had built that state.
    Cursor(String),
}
