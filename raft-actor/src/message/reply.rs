//! Replies that are sent after the handler has returned.
//!
//! If handlers returned futures instead, actix would poll the futures of all waiting callers after every message, which
//! takes a third of a millisecond for 10,000 callers. So this module stores the caller's response channel.
//!
//! Invariant: every caller is answered. If a [`Reply`] is dropped, it sends its fallback.

use std::sync::{Arc, Mutex};

use actix::dev::{MessageResponse, OneshotSender};
use actix::{Actor, Message};

enum Slot<R> {
    Empty,
    CallerWaiting(OneshotSender<R>),
    Answered(R),
    Done,
}

/// What a handler returns if it replies later.
pub struct DeferredReply<R>(Arc<Mutex<Slot<R>>>);

/// Sends a single response to a caller.
pub(crate) struct Reply<R> {
    to: Destination<R>,
    fallback: fn() -> R,
}

enum Destination<R> {
    /// A slot shared with the [`DeferredReply`], because actix provides the caller only after the handler has returned.
    Slot(Arc<Mutex<Slot<R>>>),
    Caller(OneshotSender<R>),
    /// There is no caller, or it has been answered.
    None,
}

/// Creates the result of a handler, and the [`Reply`] that answers its caller. If the `Reply` is dropped unused, the
/// caller receives the result of `fallback`.
pub(crate) fn deferred_reply<R>(fallback: fn() -> R) -> (DeferredReply<R>, Reply<R>) {
    let slot = Arc::new(Mutex::new(Slot::Empty));
    (
        DeferredReply(Arc::clone(&slot)),
        Reply {
            to: Destination::Slot(slot),
            fallback,
        },
    )
}

impl<R> DeferredReply<R> {
    /// Creates a reply whose answer is already known.
    pub(crate) fn now(answer: R) -> Self {
        Self(Arc::new(Mutex::new(Slot::Answered(answer))))
    }
}

impl<R> Reply<R> {
    /// Creates a reply for a caller whose channel is already known. If `caller` is `None`, the answer is discarded.
    pub(crate) fn to(caller: Option<OneshotSender<R>>, fallback: fn() -> R) -> Self {
        Self {
            to: caller.map_or(Destination::None, Destination::Caller),
            fallback,
        }
    }

    /// Answers the caller. Does nothing if the caller is no longer waiting.
    pub(crate) fn give(mut self, answer: R) {
        self.send_once(answer);
    }

    fn send_once(&mut self, answer: R) {
        let slot = match std::mem::replace(&mut self.to, Destination::None) {
            Destination::Slot(slot) => slot,
            Destination::Caller(caller) => return drop(caller.send(answer)),
            Destination::None => return,
        };
        let mut slot = raft_net::lock(&slot);
        match std::mem::replace(&mut *slot, Slot::Done) {
            Slot::CallerWaiting(caller) => drop(caller.send(answer)),
            Slot::Empty => *slot = Slot::Answered(answer),
            Slot::Answered(_) | Slot::Done => {}
        }
    }
}

impl<R> Drop for Reply<R> {
    fn drop(&mut self) {
        if !matches!(self.to, Destination::None) {
            self.send_once((self.fallback)());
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
            self.answer(caller);
        }
    }
}

impl<R> DeferredReply<R> {
    /// Answers `caller`, now or later.
    pub(crate) fn answer(self, caller: OneshotSender<R>) {
        let mut slot = raft_net::lock(&self.0);
        match std::mem::replace(&mut *slot, Slot::Done) {
            Slot::Empty => *slot = Slot::CallerWaiting(caller),
            Slot::Answered(answer) => drop(caller.send(answer)),
            Slot::CallerWaiting(_) | Slot::Done => {}
        }
    }
}
