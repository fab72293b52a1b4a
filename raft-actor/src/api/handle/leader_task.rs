//! A task that runs only while its node is the leader.
//!
//! Invariants:
//! - The task runs on the caller's executor, so it cannot delay the node.
//! - It is started at most once in each term, and is dropped before it is started again.
//! - The node's state is checked before each poll of the task. That state includes the term, so a leadership that was
//!   lost and regained between two polls is noticed.

use std::future::pending;

use actix::{Handler, Message, MessageResult};
use raft_core::Term;
use tokio::sync::watch;

use super::Raft;
use crate::group::serving::LeaderState;
use crate::{NodeFailure, RaftActor};

impl Raft {
    /// Runs `task` whenever this node is the leader, and returns when the node has ended. Call it on every node. The
    /// task runs inside the returned future, so any executor works, and dropping that future cancels the task.
    ///
    /// - The task starts when this node leads and is [ready](crate::Health::ready), and its state includes all commands
    ///   of earlier terms.
    /// - It is dropped, at whichever `await` it has reached, when the node stops leading, begins to shut down or fails.
    ///   It starts again in the next term that the node leads.
    /// - If it returns, it does not run again in that term. So a task that must go on has to handle its own errors.
    ///
    /// **The tasks of two nodes can overlap.** A leader that is cut off steps down only after an election timeout or
    /// two, and a paused process only when it continues. By then, another node may lead. So the task receives the term
    /// as a *fencing token*: every new leader has a higher one. Send it along with requests to other systems, and let
    /// them refuse a lower token than the highest that they have seen. The same applies to commands: a former leader
    /// forwards them to the new one, and the state machine can compare their token with [`EntryContext::term`].
    ///
    /// A restore from a backup raises the term by a million, so tokens stay above those of the lost cluster. But two
    /// restores from backups of the same cluster repeat the same terms.
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # async fn example(raft: raft_actor::Raft) -> anyhow::Result<()> {
    /// raft.while_leader(|term| async move {
    ///     loop {
    ///         println!("cleaning up, with the fencing token {term}");
    ///         tokio::time::sleep(Duration::from_secs(60)).await;
    ///     }
    /// })
    /// .await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The reason, if the node failed; see [`ended`](Self::ended).
    ///
    /// [`EntryContext::term`]: crate::EntryContext::term
    pub async fn while_leader<F: Future<Output = ()>>(
        &self,
        task: impl FnMut(Term) -> F,
    ) -> Result<(), NodeFailure> {
        if let Ok(leadership) = self.addr().send(WatchLeadership).await {
            leadership.while_leader(task).await;
        }
        self.ended().await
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
pub struct Leadership(pub(crate) watch::Receiver<LeaderState>);

impl Leadership {
    /// Runs `task` whenever the node is the leader, as [`Raft::while_leader`] describes. Dropping the returned future
    /// cancels the task. Returns when the node begins to shut down or fails; [`WaitForEnd`](crate::WaitForEnd) says
    /// which.
    pub async fn while_leader<F: Future<Output = ()>>(mut self, mut task: impl FnMut(Term) -> F) {
        loop {
            let state = *self.0.borrow_and_update();
            if state == LeaderState::Ended {
                return;
            }

            let work = async {
                if let LeaderState::Leading(term) = state {
                    task(term).await;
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
