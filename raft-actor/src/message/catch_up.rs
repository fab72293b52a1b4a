//! Waiting until a subscriber has handled everything that a linearizable read must see.

use std::time::Duration;

use actix::WeakRecipient;
use actix::prelude::*;
use raft_core::LogIndex;

use super::ending::SubscriptionControl;
use crate::{ReadError, Subscription, SubscriptionEnd};

/// Why a subscriber is not known to have [caught up](Subscription::caught_up). Unless the subscription or the node has
/// ended, you can repeat the call.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CatchUpError {
    /// The node could not get a [read index](crate::messages::ReadIndex), for example because there is no leader. The error is
    /// [`ReadError::Busy`] also if 10,000 calls are waiting for this subscriber.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The subscriber has handled no batch for [`Config::propose_timeout`](crate::Config::propose_timeout).
    #[error(
        "the subscriber must handle the log up to entry {needed}, but has stayed at entry {handled} for {} ms: it is \
         slow, or waits for this call itself",
        waited.as_millis()
    )]
    #[non_exhaustive]
    Stalled {
        /// The last entry that the subscriber has handled.
        handled: LogIndex,
        /// The last entry that the subscriber must handle.
        needed: LogIndex,
        /// How long the subscriber has made no progress.
        waited: Duration,
    },
    /// The subscription has ended.
    #[error(transparent)]
    Ended(#[from] SubscriptionEnd),
}

impl Subscription {
    /// Waits until the subscriber has handled all commands that were acknowledged, on any node, before this future was
    /// first polled. A read of the subscriber's own state is then linearizable. This adds no entry to the log, and
    /// works on every node. Returns the [read index](crate::messages::ReadIndex), up to which the subscriber has handled the log.
    ///
    /// The subscriber must continue to handle events meanwhile. So the subscribing actor returns or spawns the future,
    /// and does not pass it to `ctx.wait`. A task that receives from a stream calls
    /// [`Updates::catch_up`](crate::Updates::catch_up) instead. [`Subscribe`](crate::Subscribe) describes when an event
    /// counts as handled.
    ///
    /// ```
    /// use actix::prelude::*;
    /// use raft_actor::subscriptions::CatchUpError;
    /// use raft_actor::Subscription;
    ///
    /// struct Sum {
    ///     subscription: Subscription,
    ///     sum: u64,
    /// }
    /// # impl Actor for Sum { type Context = Context<Self>; }
    ///
    /// #[derive(Message)]
    /// #[rtype(result = "Result<u64, CatchUpError>")]
    /// struct GetSum;
    ///
    /// impl Handler<GetSum> for Sum {
    ///     type Result = ResponseActFuture<Self, Result<u64, CatchUpError>>;
    ///
    ///     fn handle(&mut self, _: GetSum, _: &mut Context<Self>) -> Self::Result {
    ///         let caught_up = self.subscription.caught_up().into_actor(self);
    ///         Box::pin(caught_up.map(|result, actor, _| result.map(|_| actor.sum)))
    ///     }
    /// }
    /// ```
    ///
    /// # Errors
    /// [`CatchUpError`]. [`Config::propose_timeout`](crate::Config::propose_timeout) limits the wait for the read index
    /// and for each batch, so a long replay does not time out while it makes progress.
    pub fn caught_up(&self) -> impl Future<Output = Result<LogIndex, CatchUpError>> + Send + use<> {
        let node = self.node.clone();
        let control = self.ending.clone();

        async move {
            let caught_up = async {
                let node = node.as_ref().and_then(WeakRecipient::upgrade)?;
                node.send(CatchUp(control.clone())).await.ok()
            };
            tokio::select! {
                biased;
                end = control.wait_for_end() => Err(end.into()),
                result = caught_up => result.unwrap_or(Err(SubscriptionEnd::NodeEnded.into())),
            }
        }
    }
}

/// Gets a read index, and waits until the subscriber has handled it.
#[derive(Message)]
#[rtype(result = "Result<LogIndex, CatchUpError>")]
pub(crate) struct CatchUp(pub(crate) SubscriptionControl);
