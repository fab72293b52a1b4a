//! Replies that are sent after the handler has returned.
//!
//! If handlers returned futures instead, actix would poll the futures of all waiting callers after every message, which
//! takes a third of a millisecond for 10,000 callers. So this module stores the caller's response channel.
//!
//! Invariant: every caller is answered. If a [`Reply`] is dropped, it sends its fallback.

use std::sync::{Arc, Mutex};

use actix::dev::{MessageResponse, OneshotSender};
use actix::{Actor, Message};

enum ReplyState<R> {
    Empty,
    CallerWaiting(OneshotSender<R>),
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
    Caller(OneshotSender<R>),
    /// There is no caller, or the caller has already been answered.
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
    /// Creates a reply for a caller whose channel is already known. If `caller` is `None`, the answer is discarded.
    pub(crate) fn for_caller(
        caller: Option<OneshotSender<R>>,
        fallback_response: fn() -> R,
    ) -> Self {
        Self {
            destination: caller.map_or(Destination::None, Destination::Caller),
            fallback_response,
        }
    }

    /// Answers the caller. Does nothing if the caller is no longer waiting.
    pub(crate) fn send(mut self, answer: R) {
        self.send_once(answer);
    }

    fn send_once(&mut self, answer: R) {
        let slot = match std::mem::replace(&mut self.destination, Destination::None) {
            Destination::Shared(slot) => slot,
            Destination::Caller(caller) => return drop(caller.send(answer)),
            Destination::None => return,
        };
        let mut slot = raft_net::lock(&slot);
        match std::mem::replace(&mut *slot, ReplyState::ResponseSent) {
            ReplyState::CallerWaiting(caller) => drop(caller.send(answer)),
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
    pub(crate) fn attach_caller(self, caller: OneshotSender<R>) {
        let mut slot = raft_net::lock(&self.0);
        match std::mem::replace(&mut *slot, ReplyState::ResponseSent) {
            ReplyState::Empty => *slot = ReplyState::CallerWaiting(caller),
            ReplyState::Answered(answer) => drop(caller.send(answer)),
            ReplyState::CallerWaiting(_) | ReplyState::ResponseSent => {}
        }
    }
}
