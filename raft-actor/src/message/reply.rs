//! Replies that are sent after the handler has returned.
//!
//! If handlers returned futures instead, actix would poll the futures of all waiting callers after every message, which
//! takes a third of a millisecond for 10,000 callers. So this module stores the caller's response channel.
//!
//! Invariant: every caller is answered. If a [`Reply`] is dropped, it sends its fallback.

use std::sync::{Arc, Mutex};

use actix::dev::{MessageResponse, OneshotSender};
use actix::{Actor, Message, ResponseFuture};

/// The receiver of a response.
pub(crate) struct Caller<R> {
    /// `None` if the message was sent with `do_send`.
    channel: Option<OneshotSender<R>>,
    observer: Option<Arc<Observer<R>>>,
}

/// A function that receives the responses for which no caller waits. It is boxed to keep a [`Reply`] small.
pub(crate) struct Observer<R>(Box<dyn Fn(R) + Send + Sync>);

impl<R> Observer<R> {
    pub(crate) fn new(observe: impl Fn(R) + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self(Box::new(observe)))
    }
}

impl<R> Caller<R> {
    pub(crate) fn or_observer(
        channel: Option<OneshotSender<R>>,
        observer: &Arc<Observer<R>>,
    ) -> Self {
        Self {
            channel,
            observer: Some(Arc::clone(observer)),
        }
    }

    pub(crate) fn send(self, answer: R) {
        let sent = match self.channel {
            Some(channel) => channel.send(answer),
            None => Err(answer),
        };

        if let Err(answer) = sent
            && let Some(observer) = self.observer
        {
            (observer.0)(answer);
        }
    }
}

impl<R> From<OneshotSender<R>> for Caller<R> {
    fn from(channel: OneshotSender<R>) -> Self {
        Self {
            channel: Some(channel),
            observer: None,
        }
    }
}

enum ReplyState<R> {
    Empty,
    CallerWaiting(Caller<R>),
    Answered(R),
    ResponseSent,
}

/// The value that an actix handler returns if the response is sent after the handler has returned.
pub struct DeferredReply<R>(Arc<Mutex<ReplyState<R>>>);

/// Sends a single response to a caller.
pub(crate) struct Reply<R> {
    destination: Destination<R>,
    fallback_response: fn() -> R,
}

enum Destination<R> {
    /// State that is shared with the [`DeferredReply`], because actix provides the caller's channel only after the
    /// handler has returned.
    Shared(Arc<Mutex<ReplyState<R>>>),
    Caller(Caller<R>),
    /// The caller has already been answered.
    None,
}

/// Creates the result of a handler, and the [`Reply`] that answers its caller. If the `Reply` is dropped unused, the
/// caller receives the result of `fallback`.
pub(crate) fn deferred_reply<R>(fallback: fn() -> R) -> (DeferredReply<R>, Reply<R>) {
    let slot = Arc::new(Mutex::new(ReplyState::Empty));
    (
        DeferredReply(Arc::clone(&slot)),
        Reply {
            destination: Destination::Shared(slot),
            fallback_response: fallback,
        },
    )
}

impl<R> DeferredReply<R> {
    /// Creates a reply whose answer is already known.
    pub(crate) fn ready(answer: R) -> Self {
        Self(Arc::new(Mutex::new(ReplyState::Answered(answer))))
    }
}

impl<R> Reply<R> {
    /// Creates a reply for a caller whose channel is already known.
    pub(crate) fn for_caller(caller: impl Into<Caller<R>>, fallback_response: fn() -> R) -> Self {
        Self {
            destination: Destination::Caller(caller.into()),
            fallback_response,
        }
    }

    /// Answers the caller, or its [`Observer`] if the caller is no longer waiting.
    pub(crate) fn send(mut self, answer: R) {
        self.send_once(answer);
    }

    fn send_once(&mut self, answer: R) {
        let slot = match std::mem::replace(&mut self.destination, Destination::None) {
            Destination::Shared(slot) => slot,
            Destination::Caller(caller) => {
                caller.send(answer);
                return;
            }
            Destination::None => return,
        };

        let mut slot = raft_net::lock(&slot);
        match std::mem::replace(&mut *slot, ReplyState::ResponseSent) {
            ReplyState::CallerWaiting(caller) => caller.send(answer),
            ReplyState::Empty => *slot = ReplyState::Answered(answer),
            ReplyState::Answered(_) | ReplyState::ResponseSent => {}
        }
    }
}

impl<R> Drop for Reply<R> {
    fn drop(&mut self) {
        if !matches!(self.destination, Destination::None) {
            self.send_once((self.fallback_response)());
        }
    }
}

impl<A, M, R> MessageResponse<A, M> for DeferredReply<R>
where
    A: Actor,
    M: Message<Result = R>,
    R: 'static,
{
    fn handle(self, _: &mut A::Context, caller: Option<OneshotSender<R>>) {
        if let Some(caller) = caller {
            self.attach_caller(caller);
        }
    }
}

impl<R> DeferredReply<R> {
    /// Sends the response to `caller`, either at once or as soon as the response is known.
    pub(crate) fn attach_caller(self, caller: impl Into<Caller<R>>) {
        let caller = caller.into();
        let mut slot = raft_net::lock(&self.0);
        match std::mem::replace(&mut *slot, ReplyState::ResponseSent) {
            ReplyState::Empty => *slot = ReplyState::CallerWaiting(caller),
            ReplyState::Answered(answer) => caller.send(answer),
            ReplyState::CallerWaiting(_) | ReplyState::ResponseSent => {}
        }
    }
}

/// The result of a handler that only waits. Unlike a `ResponseFuture`, it is dropped when its caller has gone, so a
/// request in a `select!` loop leaves nothing behind.
pub struct CancellableWait<R>(ResponseFuture<R>);

impl<R> CancellableWait<R> {
    pub(crate) fn new(wait: impl Future<Output = R> + 'static) -> Self {
        Self(Box::pin(wait))
    }
}

impl<A, M, R> MessageResponse<A, M> for CancellableWait<R>
where
    A: Actor,
    M: Message<Result = R>,
    R: 'static,
{
    fn handle(self, _: &mut A::Context, caller: Option<OneshotSender<R>>) {
        let Some(mut caller) = caller else {
            return;
        };

        actix_rt::spawn(async move {
            tokio::select! {
                response = self.0 => drop(caller.send(response)),
                () = caller.closed() => {}
            }
        });
    }
}
