//! The callers of [`Raft::wait_for`](crate::Raft::wait_for), whose conditions are checked whenever the state has changed.
//!
//! Invariants:
//! - A condition sees only a state that a read may see, and that reflects the waiter's read index.
//! - After the last change, every condition is checked. Changes that follow each other quickly can share one check.
//! - The checks take about a quarter of the thread's time at most, so that commands keep their rate.
//!
//! Limit: [`MAX_WAITERS`]. Further callers receive `Busy` from [`reserve_place`], without any work for this thread.

use std::collections::VecDeque;
use std::marker::PhantomData;
use std::mem::DropGuard;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use actix::prelude::*;
use raft_core::LogIndex;
use tokio::sync::oneshot;

use super::{Delivery, Replica};
use crate::ledger::ApplyProgress;
use crate::machine::call_catching_panic;
use crate::shared::reads::ReadState;
use crate::{ReadError, ReadValue};

const MAX_WAITERS: usize = 10_000;
/// How long conditions are checked without a pause. Timers are not more precise, so no shorter pause is made either.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// The pause after some checks, as a multiple of the time that they took.
const PAUSE_FACTOR: u32 = 3;

type Answer<R> = Result<ReadValue<R>, ReadError>;

/// Counts a caller in `count` until the result is dropped.
///
/// # Errors
/// [`MAX_WAITERS`] callers are already waiting.
pub(crate) fn reserve_place(count: &AtomicUsize) -> Result<impl Sized, ReadError> {
    let increment = |count| (count < MAX_WAITERS).then_some(count + 1);
    count
        .try_update(Ordering::Relaxed, Ordering::Relaxed, increment)
        .map_err(|_| ReadError::Busy)?;

    Ok(DropGuard::new(count, |count| {
        count.fetch_sub(1, Ordering::Relaxed);
    }))
}

/// A caller that waits for a condition. If it is dropped, the caller waits for the end of the node.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct WaitFor {
    read_index: LogIndex,
    condition: Box<dyn Condition>,
}

impl WaitFor {
    pub(crate) fn new<S: 'static, R: Send + 'static>(
        read_index: LogIndex,
        check: impl FnMut(&S) -> Option<R> + Send + 'static,
    ) -> (Self, oneshot::Receiver<Answer<R>>) {
        let (caller, answer) = oneshot::channel();
        let condition = Box::new(TypedCondition {
            check,
            caller: Some(caller),
            machine: PhantomData,
        });
        (
            Self {
                read_index,
                condition,
            },
            answer,
        )
    }
}

trait Condition: Send {
    /// Whether the caller has no answer yet, and still wants one.
    fn is_waiting(&self) -> bool;
    /// Answers the caller if `state` meets the condition.
    fn check(&mut self, state: ReadState<'_>);
}

struct TypedCondition<S, R, F> {
    check: F,
    caller: Option<oneshot::Sender<Answer<R>>>,
    machine: PhantomData<fn(&S)>,
}

impl<S, R, F> TypedCondition<S, R, F> {
    fn answer(&mut self, answer: Answer<R>) {
        if let Some(caller) = self.caller.take() {
            let _ = caller.send(answer);
        }
    }
}

impl<S: 'static, R: Send, F: FnMut(&S) -> Option<R> + Send> Condition for TypedCondition<S, R, F> {
    fn is_waiting(&self) -> bool {
        self.caller
            .as_ref()
            .is_some_and(|caller| !caller.is_closed())
    }

    fn check(&mut self, state: ReadState<'_>) {
        let Some(machine) = state.machine::<S>() else {
            return self.answer(Err(ReadError::NoSuchMachine));
        };

        match call_catching_panic(|| (self.check)(machine)) {
            Ok(None) => {}
            Ok(Some(value)) => {
                self.answer(Ok(ReadValue::new(value, state.ledger.last_applied().index)))
            }
            Err(message) => self.answer(Err(ReadError::Panicked(message))),
        }
    }
}

/// See the [module](self).
pub(super) struct Waiters {
    /// A waiter moves to the back when it has been checked.
    queue: VecDeque<WaitFor>,
    /// How many waiters at the front have not seen the state that `progress` describes.
    unchecked_count: usize,
    progress: ApplyProgress,
    paused_until: Instant,
    is_check_scheduled: bool,
}

impl Waiters {
    pub(super) fn new() -> Self {
        Self {
            queue: VecDeque::new(),
            unchecked_count: 0,
            progress: ApplyProgress::default(),
            paused_until: Instant::now(),
            is_check_scheduled: false,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.queue.len()
    }

    fn add(&mut self, waiter: WaitFor) {
        // At least half of these callers have gone, so the scans take a constant time for each caller.
        if self.queue.len() >= 2 * MAX_WAITERS {
            self.remove_abandoned();
        }

        self.queue.push_front(waiter);
        self.unchecked_count += 1;
    }

    /// Removes the waiters whose callers have gone, which nothing else does while the state stays the same.
    pub(super) fn remove_abandoned(&mut self) {
        self.queue.retain(|waiter| waiter.condition.is_waiting());
        self.unchecked_count = self.unchecked_count.min(self.queue.len());
    }

    /// Checks the conditions that have not seen the current state, for at most one time slice. Returns the time after
    /// which the remaining ones are due.
    fn check(&mut self, replica: &Replica, progress: ApplyProgress) -> Option<Duration> {
        if self.progress != progress {
            self.progress = progress;
            self.unchecked_count = self.queue.len();
        }
        if self.unchecked_count == 0 || !replica.has_current_state() {
            return None;
        }

        let began = Instant::now();
        if began + TIME_SLICE >= self.paused_until {
            while self.unchecked_count > 0 && began.elapsed() < TIME_SLICE {
                self.check_next(replica);
            }
            self.paused_until = self.paused_until.max(began) + began.elapsed() * (1 + PAUSE_FACTOR);
        }

        (self.unchecked_count > 0)
            .then(|| self.paused_until.saturating_duration_since(Instant::now()))
    }

    fn check_next(&mut self, replica: &Replica) {
        self.unchecked_count -= 1;
        let Some(mut waiter) = self.queue.pop_front() else {
            return;
        };

        // A rebuild can take the state back to an earlier entry.
        if waiter.condition.is_waiting() && waiter.read_index <= replica.last_applied().index {
            waiter.condition.check(replica.read_state());
        }
        if waiter.condition.is_waiting() {
            self.queue.push_back(waiter);
        }
    }
}

impl Delivery {
    /// Called after everything that may have changed the state.
    pub(super) fn check_waiters(&mut self, ctx: &mut Context<Self>) {
        if self.waiters.queue.is_empty() || self.waiters.is_check_scheduled {
            return;
        }
        // The state must not be read once applying has ended.
        if self.applier.has_ended {
            self.waiters = Waiters::new();
            return;
        }

        let replica = self.applier.replica.borrow();
        if let Some(delay) = self
            .waiters
            .check(&replica, self.applier.published_progress)
        {
            self.waiters.is_check_scheduled = true;
            ctx.run_later(delay, |delivery, ctx| {
                delivery.waiters.is_check_scheduled = false;
                delivery.check_waiters(ctx);
            });
        }
    }
}

impl Handler<WaitFor> for Delivery {
    type Result = ();

    fn handle(&mut self, waiter: WaitFor, ctx: &mut Self::Context) {
        self.waiters.add(waiter);
        self.check_waiters(ctx);
    }
}
