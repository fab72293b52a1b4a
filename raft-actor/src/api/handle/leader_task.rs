//! A task that runs only while its node is the leader.
//!
//! Invariants:
//! - The task runs on the caller's executor, so it cannot delay the node.
//! - It is dropped before it is started again. It starts a second time in one term only if it has failed, or if it had
//!   not returned and the node has meanwhile been outnumbered by another cluster.
//! - The node's state is checked before each poll of the task. That state includes the term, so a leadership that was
//!   lost and regained between two polls is noticed.

use std::fmt::Display;
use std::future::pending;
use std::time::{Duration, Instant};

use actix::{AsyncContext, Handler, Message, MessageResult, ResponseFuture, WeakAddr};
use raft_core::Term;
use tokio::sync::watch;

use crate::RaftActor;
use crate::group::view::serving::LeaderState;

/// The delay before a task that has failed runs again. It doubles with each failure, up to [`MAX_RESTART_DELAY`].
const MIN_RESTART_DELAY: Duration = Duration::from_millis(100);
/// After a run of this length, the delay starts at its minimum again.
const MAX_RESTART_DELAY: Duration = Duration::from_secs(5);

/// What a [task on the leader](crate::Raft::while_leader) returns: `()`, or a `Result<(), E>` whose error can be
/// displayed. A task that never returns also qualifies.
pub trait TaskResult {
    /// Returns the text of the error, if the task has failed.
    fn into_error(self) -> Option<String>;
}

impl TaskResult for () {
    fn into_error(self) -> Option<String> {
        None
    }
}

impl<E: Display> TaskResult for Result<(), E> {
    fn into_error(self) -> Option<String> {
        // With `#`, anyhow also shows the causes.
        self.err().map(|error| format!("{error:#}"))
    }
}

impl TaskResult for ! {
    fn into_error(self) -> Option<String> {
        self
    }
}

/// Asks for the node's [`Leadership`], with which an actor runs a task only while the node is the leader.
///
/// ```no_run
/// use actix::prelude::*;
/// use raft_actor::{RaftActor, WatchLeadership};
///
/// struct Cleaner(Addr<RaftActor>);
///
/// impl Actor for Cleaner {
///     type Context = Context<Self>;
///
///     fn started(&mut self, ctx: &mut Context<Self>) {
///         let request = self.0.send(WatchLeadership);
///         let work = async move {
///             let Ok(leadership) = request.await else { return };
///             leadership.while_leader(|term| async move { println!("leads term {term}") }).await;
///         };
///         // The task ends with this actor. To cancel it earlier, pass the result to `ctx.cancel_future`.
///         ctx.spawn(work.into_actor(self));
///     }
/// }
/// ```
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Leadership")]
pub struct WatchLeadership;

/// Follows in which terms a node is the leader. It is the response to [`WatchLeadership`].
#[derive(Clone, Debug)]
pub struct Leadership {
    pub(crate) state: watch::Receiver<LeaderState>,
    node: WeakAddr<RaftActor>,
}

impl Leadership {
    /// Runs `task` whenever the node is the leader, as [`Raft::while_leader`] describes. Dropping the returned future
    /// cancels the task. Returns when the node begins to shut down or fails; [`WaitForEnd`](crate::WaitForEnd) says
    /// which.
    ///
    /// [`Raft::while_leader`]: crate::Raft::while_leader
    pub async fn while_leader<F: Future<Output: TaskResult>>(
        mut self,
        mut task: impl FnMut(Term) -> F,
    ) {
        let mut finished_term = None;
        loop {
            let state = *self.state.borrow_and_update();
            if state == LeaderState::Ended {
                return;
            }

            let work = async {
                if let LeaderState::Leading(term) = state
                    && finished_term != Some(term)
                {
                    run_until_success(&self.node, || task(term)).await;
                    finished_term = Some(term);
                }
                pending().await
            };
            tokio::select! {
                biased;
                changed = self.state.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                () = work => {}
            }
        }
    }
}

async fn run_until_success<F: Future<Output: TaskResult>>(
    node: &WeakAddr<RaftActor>,
    mut task: impl FnMut() -> F,
) {
    let mut delay = MIN_RESTART_DELAY;
    loop {
        let began = Instant::now();
        let Some(error) = task().await.into_error() else {
            return;
        };

        if began.elapsed() >= MAX_RESTART_DELAY {
            delay = MIN_RESTART_DELAY;
        }
        let Some(paused) = node
            .upgrade()
            .map(|node| node.send(TaskFailed { error, delay }))
        else {
            return;
        };
        if paused.await.is_err() {
            return;
        }
        delay = MAX_RESTART_DELAY.min(2 * delay);
    }
}

/// Reports the failure of a task. The response comes after `delay`, because the task's executor may have no timers.
#[derive(Message)]
#[rtype(result = "()")]
struct TaskFailed {
    error: String,
    delay: Duration,
}

impl Handler<TaskFailed> for RaftActor {
    type Result = ResponseFuture<()>;

    fn handle(
        &mut self,
        TaskFailed { error, delay }: TaskFailed,
        _: &mut Self::Context,
    ) -> Self::Result {
        // A shutdown makes the task's requests fail shortly before the task is dropped.
        if !self.shared.memory.stop_failures.is_ending() {
            self.leader_task_failures.increment(1);
            // The text is quoted, because it can contain a user's input.
            tracing::error!(
                node = %self.last_status.id,
                "a task on the leader has failed, and runs again in {delay:?} if this node still leads: {error:?}"
            );
        }
        Box::pin(tokio::time::sleep(delay))
    }
}

impl Handler<WatchLeadership> for RaftActor {
    type Result = MessageResult<WatchLeadership>;

    fn handle(&mut self, _: WatchLeadership, ctx: &mut Self::Context) -> Self::Result {
        MessageResult(Leadership {
            state: self.published_state.leader_state.subscribe(),
            node: ctx.address().downgrade(),
        })
    }
}
