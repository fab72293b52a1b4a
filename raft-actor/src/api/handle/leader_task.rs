//! A task that runs only while its node is the leader.
//!
//! Invariants:
//! - The task runs on the caller's executor, so it cannot delay the node.
//! - It is dropped before it is started again. It starts a second time in one term only if it had not returned, and
//!   the node has meanwhile been outnumbered by another cluster.
//! - The node's state is checked before each poll of the task. That state includes the term, so a leadership that was
//!   lost and regained between two polls is noticed.

use std::future::pending;

use actix::{Handler, Message, MessageResult};
use raft_core::Term;
use tokio::sync::watch;

use crate::RaftActor;
use crate::group::serving::LeaderState;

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
pub struct Leadership(pub(crate) watch::Receiver<LeaderState>);

impl Leadership {
    /// Runs `task` whenever the node is the leader, as [`Raft::while_leader`] describes. Dropping the returned future
    /// cancels the task. Returns when the node begins to shut down or fails; [`WaitForEnd`](crate::WaitForEnd) says
    /// which.
    ///
    /// [`Raft::while_leader`]: crate::Raft::while_leader
    pub async fn while_leader<F: Future<Output = ()>>(mut self, mut task: impl FnMut(Term) -> F) {
        let mut finished_term = None;
        loop {
            let state = *self.0.borrow_and_update();
            if state == LeaderState::Ended {
                return;
            }

            let work = async {
                if let LeaderState::Leading(term) = state
                    && finished_term != Some(term)
                {
                    task(term).await;
                    finished_term = Some(term);
                }
                pending().await
            };
            tokio::select! {
                biased;
                changed = self.0.changed() => {
                    if changed.is_err() {
                        return;
                    }
                }
                () = work => {}
            }
        }
    }
}

impl Handler<WatchLeadership> for RaftActor {
    type Result = MessageResult<WatchLeadership>;

    fn handle(&mut self, _: WatchLeadership, _: &mut Self::Context) -> Self::Result {
        MessageResult(Leadership(self.published_state.leader_state.subscribe()))
    }
}
