//! Short forms of the requests that tests send to a node.

use std::fmt::Debug;
use std::ops::Deref;

use actix::prelude::*;
use raft_actor::members::{GetMembers, Members};
use raft_actor::messages::GetStatus;
use raft_actor::monitoring::NodeStatus;
use raft_actor::{Committed, NodeId, Propose, RaftActor, Read, Shutdown};
use test_support::TIMEOUT;
use test_support::asynchronous::wait_for;
use tokio::task::JoinHandle;

use crate::{Adder, add_command};

/// A node that shuts down when this value is dropped, so that it takes no CPU time from later tests.
pub struct Node {
    /// The actor, to which a node also dereferences.
    pub actor: Addr<RaftActor>,
    /// The id in the cluster.
    pub id: NodeId,
}

impl Node {
    /// Takes over an actor that has started.
    pub async fn new(actor: Addr<RaftActor>) -> Self {
        let id = actor.status().await.id;
        Self { actor, id }
    }
}

impl Deref for Node {
    type Target = Addr<RaftActor>;

    fn deref(&self) -> &Self::Target {
        &self.actor
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.actor.do_send(Shutdown);
    }
}

/// Requests that panic if the node's actor has stopped.
#[allow(
    async_fn_in_trait,
    reason = "the tests await these futures on their own thread"
)]
pub trait Requests {
    /// Sends the message at once, from a task. A request to a full mailbox is only sent while its future is polled.
    fn spawn_send<M: Message<Result: Send> + Send + 'static>(
        &self,
        message: M,
    ) -> JoinHandle<M::Result>
    where
        RaftActor: Handler<M>;

    /// Returns the response to a message.
    async fn ask<M: Message<Result: Send> + Send + 'static>(&self, message: M) -> M::Result
    where
        RaftActor: Handler<M>;

    /// Returns the response to a message that must succeed.
    async fn ask_ok<M, T: Send + 'static, E: Debug + Send + 'static>(&self, message: M) -> T
    where
        M: Message<Result = Result<T, E>> + Send + 'static,
        RaftActor: Handler<M>,
    {
        let failed = |error| panic!("{}: {error:?}", std::any::type_name::<M>());
        self.ask(message).await.unwrap_or_else(failed)
    }

    /// Proposes a command that must succeed.
    async fn commit(&self, command: impl Into<Propose>) -> Committed {
        self.ask_ok::<Propose, _, _>(command.into()).await
    }

    /// Adds `n` to the sum of an [`Adder`].
    async fn add(&self, n: u64) -> Committed {
        self.commit(add_command(n)).await
    }

    /// Returns the sum and the command count of an [`Adder`], with a linearizable read.
    async fn sum_and_count(&self) -> (u64, u64) {
        let read = Read::new(|adder: &Adder| (adder.state.sum, adder.state.count));
        self.ask_ok(read).await.value
    }

    /// Returns the current status.
    async fn status(&self) -> NodeStatus {
        self.ask(GetStatus).await
    }

    /// Returns the members as the leader sees them.
    async fn members(&self) -> Members {
        self.ask_ok(GetMembers).await
    }

    /// Shuts the node down, and checks that it has not failed.
    async fn stop(&self) {
        self.ask_ok(Shutdown).await;
    }

    /// Returns the first status that meets `condition`.
    async fn wait_for(&self, what: &str, condition: impl Fn(&NodeStatus) -> bool) -> NodeStatus {
        wait_for(what, async || Some(self.status().await).filter(&condition)).await
    }

    /// Waits until the node is connected to all members.
    async fn wait_for_connections(&self) {
        let connected = |status: &NodeStatus| status.members.iter().all(|member| member.connected);
        self.wait_for("connections to all members", connected).await;
    }

    /// Waits until the node sees exactly these voters. There can also be learners.
    async fn wait_for_voters(&self, voters: &[&Node]) {
        let voters = voters.iter().map(|node| node.id).collect();
        self.wait_for("these voters", |status| {
            status.configuration.voters == voters && !status.configuration.is_joint()
        })
        .await;
    }
}

impl Requests for Addr<RaftActor> {
    fn spawn_send<M: Message<Result: Send> + Send + 'static>(
        &self,
        message: M,
    ) -> JoinHandle<M::Result>
    where
        RaftActor: Handler<M>,
    {
        let sent = self.send(message);
        actix::spawn(async { response(sent).await })
    }

    async fn ask<M: Message<Result: Send> + Send + 'static>(&self, message: M) -> M::Result
    where
        RaftActor: Handler<M>,
    {
        response(self.send(message)).await
    }
}

/// Waits for a response. The limit is longer than the timeout of a request, whose own error says more.
async fn response<T>(sent: impl Future<Output = Result<T, MailboxError>>) -> T {
    let answered = tokio::time::timeout(2 * TIMEOUT, sent).await;
    answered.expect("the node has not responded").unwrap()
}
