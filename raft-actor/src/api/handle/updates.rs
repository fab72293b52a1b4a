//! `Updates`: a subscription as a stream that reports what happened at each entry.
//!
//! Invariant: no method skips a command that has changed the state without returning an error.

use std::fmt;
use std::future::poll_fn;
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};

use bytes::Bytes;
use futures_util::Stream;
use raft_core::LogIndex;

use super::Raft;
use super::batch_receiver::BatchReceiver;
use crate::errors::CodecError;
use crate::machine::disk::prefix;
use crate::message::Position;
use crate::subscriptions::CatchUpError;
use crate::{CommandOutcome, EntryContext, SubscribeError, Subscription, SubscriptionEnd, Update};

/// A subscription to everything that happens to the replicated state, in log order: commands with their outcomes,
/// timers, version switches and snapshots. [`Raft::updates`] and [`TypedRaft::updates`](crate::TypedRaft::updates)
/// return it. `C` is the type of the commands.
///
/// A worker with a cursor calls [`for_each_applied`](Self::for_each_applied). Otherwise, receive updates with
/// [`recv`](Self::recv), or use this value as a [`Stream`], which ends after its first error.
/// Dropping this value ends the subscription. The node keeps running as long as this value exists.
///
/// The node delivers updates in batches, and a batch counts as handled once you have received all of its updates and ask
/// for another one. With [`Position::Cursor`], a batch has up to 512 entries or 256 KiB. Without a cursor, a batch has up
/// to 16,384 entries or 4 MiB. Batches can be smaller if there are many subscriptions; see
/// [`Subscribe`](crate::Subscribe). At most one batch is in memory, and a slow application does not delay the node or
/// other subscribers.
///
/// ```
/// # use raft_actor::{ApplyError, Config, EntryContext, MemoryDisk, SimpleStateMachine};
/// use raft_actor::{CommandOutcome, Position, Raft, Update};
///
/// /// Refuses a name that is taken.
/// #[derive(Default, serde::Serialize, serde::Deserialize)]
/// struct Names(std::collections::BTreeSet<String>);
/// # impl SimpleStateMachine for Names {
/// #     type Command = String;
/// #     type Response = ();
/// #     fn check(&self, _: EntryContext, name: &String) -> Result<(), ApplyError> {
/// #         if self.0.contains(name) { Err(ApplyError::new("taken")) } else { Ok(()) }
/// #     }
/// #     fn apply(&mut self, _: EntryContext, name: String) {
/// #         self.0.insert(name);
/// #     }
/// # }
///
/// # futures_executor::block_on(async {
/// # let config = Config::at("memory/updates:1").cluster(["memory/updates:1"]).memory(MemoryDisk::new());
/// let names = Raft::start_with(config, Names::default()).await?.of::<Names>();
/// let mut updates = names.updates(Position::Start).await?;
/// names.apply(&"ada".to_owned()).await?;
/// assert!(names.apply(&"ada".to_owned()).await.is_err());
///
/// let mut outcomes = Vec::new();
/// updates.catch_up(|update| if let Update::Command { outcome, .. } = update {
///     outcomes.push(outcome);
/// }).await?;
/// assert_eq!(outcomes, [CommandOutcome::Applied, CommandOutcome::Refused]);
/// # anyhow::Ok(())
/// # }).unwrap();
/// ```
pub struct Updates<C = Bytes> {
    receiver: BatchReceiver,
    decode: fn(Update) -> Update<C>,
}

/// The error of [`Updates::recv_applied`] and [`Updates::for_each_applied`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum RecvAppliedError {
    /// The subscription has ended. Each further call returns the same error.
    #[error(transparent)]
    Ended(#[from] SubscriptionEnd),
    /// A command was applied, but does not have the expected type. The next call of `recv_applied` continues after it.
    #[error("the command of entry {index} was applied, but {error}")]
    #[non_exhaustive]
    Unreadable {
        /// The index of the command's entry.
        index: LogIndex,
        /// Why the command cannot be decoded.
        error: CodecError,
    },
}

impl<C> Updates<C> {
    pub(super) async fn subscribe(
        raft: &Raft,
        from: Position,
        decode: fn(Update) -> Update<C>,
    ) -> Result<Self, SubscribeError> {
        let receiver = BatchReceiver::subscribe(raft, from).await?;
        Ok(Self { receiver, decode })
    }

    /// Waits for the next update. If the returned future is dropped, no update is lost.
    ///
    /// # Errors
    /// [`SubscriptionEnd`], the reason why the subscription has ended. Each further call returns the same error.
    pub async fn recv(&mut self) -> Result<Update<C>, SubscriptionEnd> {
        poll_fn(|cx| self.receiver.poll_recv(cx))
            .await
            .map(self.decode)
    }

    /// Waits for the next command that the state machine has not refused, and returns it with its entry. This includes
    /// commands whose outcome is [unknown](CommandOutcome::Unknown). Timers and version switches are skipped. If the
    /// returned future is dropped, no such command is lost.
    ///
    /// # Errors
    /// [`RecvAppliedError`]. If the next commands were removed from the log, the subscription ends with
    /// [`SubscriptionEnd::Compacted`], and a cursor stays before them. That can happen at once on a node with a new
    /// disk. [`for_each_applied`](Self::for_each_applied) and [`recv`](Self::recv) continue with a snapshot or a gap instead.
    pub async fn recv_applied(&mut self) -> Result<(EntryContext, C), RecvAppliedError> {
        loop {
            match check_readable(self.recv().await?)? {
                Update::Command {
                    at,
                    outcome,
                    command,
                    ..
                } if outcome != CommandOutcome::Refused => {
                    return Ok((at, command));
                }
                update @ (Update::Snapshot(_) | Update::Gap { .. }) => {
                    let first = update.index().next();
                    self.receiver.end_with(SubscriptionEnd::Compacted { first });
                }
                _ => {}
            }
        }
    }

    /// Passes each update to `handle`, except for commands that the state machine has refused. Use it for a worker with
    /// a [cursor](Position::Cursor), which then moves past an update only when `handle` has returned `Ok` for it.
    ///
    /// The call ends when `handle` returns [`ControlFlow::Break`] or an error. The cursor is then on disk, so the program
    /// can exit. After an error or a shutdown, or if you drop the future, the next subscription begins with the unfinished
    /// update. A crash also repeats the updates of about the last half second.
    ///
    /// A node with a new disk can begin with [`Update::Snapshot`], so handle that too. If you spawn the worker, await its
    /// result, and write `async move`: the compiler cannot show that a closure which borrows is `Send`.
    ///
    /// ```no_run
    /// use std::ops::ControlFlow;
    /// use raft_actor::{Position, Raft, Update};
    ///
    /// # async fn send_mail(_: &[u8]) -> anyhow::Result<()> { Ok(()) }
    /// async fn work(raft: Raft) -> anyhow::Result<()> {
    ///     let updates = raft.updates(Position::Cursor("mail".into())).await?;
    ///     updates.for_each_applied(async move |update| {
    ///         match update {
    ///             Update::Command { command, .. } => send_mail(&command).await?,
    ///             Update::Snapshot(_) | Update::Gap { .. } => eprintln!("some mails are no longer in the log"),
    ///             _ => {}
    ///         }
    ///         Ok(ControlFlow::Continue(()))
    ///     }).await
    /// }
    /// # fn spawn(raft: Raft) { tokio::spawn(work(raft)); }
    /// ```
    ///
    /// # Errors
    /// The error of `handle`, or a [`RecvAppliedError`].
    pub async fn for_each_applied<E: From<RecvAppliedError>>(
        mut self,
        mut handle: impl AsyncFnMut(Update<C>) -> Result<ControlFlow<()>, E>,
    ) -> Result<(), E> {
        let result = loop {
            let received = self.recv().await.map_err(RecvAppliedError::from);
            let next = match received.and_then(check_readable) {
                Ok(_) if self.receiver.drop_batch_if_ended() => continue,
                Ok(update) if update.is_refused() => Ok(ControlFlow::Continue(())),
                Ok(update) => {
                    let index = update.index();
                    let warn =
                        |_: &E| tracing::warn!("a worker has failed at entry {index}, and stops");
                    handle(update).await.inspect_err(warn)
                }
                Err(error) => Err(error.into()),
            };

            if next.is_ok() {
                self.receiver.confirm_received();
            }
            if !matches!(next, Ok(ControlFlow::Continue(()))) {
                break next.map(drop);
            }
        };

        self.receiver.close().await;
        result
    }

    /// Passes updates to `handle` until it has received all commands that were acknowledged, on any node, before this
    /// call. A read of the state that `handle` maintains is then linearizable. This adds no entry to the log. If the
    /// returned future is dropped, no update is lost.
    ///
    /// If another task receives the updates, use [`Subscription::caught_up`] instead.
    ///
    /// # Errors
    /// The same errors as [`Subscription::caught_up`].
    pub async fn catch_up(
        &mut self,
        mut handle: impl FnMut(Update<C>),
    ) -> Result<LogIndex, CatchUpError> {
        let mut caught_up = pin!(self.receiver.subscription.caught_up());
        loop {
            // Updates have priority, so the error of an ended stream is the same as that of `recv`. There is a pause
            // after every batch, because the node sends the next one only when this one is handled.
            tokio::select! {
                biased;
                update = self.recv() => handle(update?),
                result = &mut caught_up => return result,
            }
        }
    }

    /// Returns a handle with which other tasks can wait until this subscriber has
    /// [caught up](Subscription::caught_up). An update counts as handled when you ask for the next one.
    #[must_use]
    pub fn subscription(&self) -> Subscription {
        self.receiver.subscription.clone()
    }

    /// Ends the subscription, and waits until its cursor is saved and free for another subscription. The updates of the
    /// current batch arrive again, even those that you have received. If you have handled them, call
    /// [`finish`](Self::finish).
    pub async fn close(self) {
        if self.receiver.has_unconfirmed_events() {
            tracing::info!(
                "a stream was closed before its batch was handled, so its cursor repeats that batch: if you have handled \
                 the events that you have received, call `finish` instead of `close`"
            );
        }
        self.receiver.close().await;
    }

    /// Like [`close`](Self::close), but the cursor moves past all updates that you have received. **Call it only if you
    /// have handled them all**, including those that an adapter has read ahead. If handling can fail, use
    /// [`for_each_applied`](Self::for_each_applied) instead. A timer still arrives again if you have not received the
    /// command of the same entry.
    ///
    /// The cursor is not saved after `System::stop`, or if a request has failed while the node stops; see
    /// [`Subscribe::from_cursor`](crate::Subscribe::from_cursor).
    pub async fn finish(self) {
        self.receiver.finish().await;
    }
}

/// Fails if `update` is an applied command that does not have the type `C`.
fn check_readable<C>(update: Update<C>) -> Result<Update<C>, RecvAppliedError> {
    match update {
        Update::Unreadable {
            at,
            outcome: CommandOutcome::Applied,
            error,
            command,
            ..
        } if prefix::split(&command).is_none_or(|(_, typed)| !typed.is_empty()) => {
            Err(RecvAppliedError::Unreadable {
                index: at.index,
                error,
            })
        }
        update => Ok(update),
    }
}

impl<C> Stream for Updates<C> {
    type Item = Result<Update<C>, SubscriptionEnd>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.receiver.poll_next(cx).map_ok(self.decode)
    }
}

impl<C> fmt::Debug for Updates<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Updates").field(&self.receiver).finish()
    }
}
