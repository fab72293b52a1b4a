//! Notifications about changes of a node's state.
//!
//! Invariant: a watcher never delays the node, and changes are not queued for it. Only the latest view is stored, so a
//! slow watcher skips intermediate views.

use std::collections::BTreeSet;

use actix::prelude::*;
use raft_core::membership::Configuration;
use raft_core::{NodeId, Role, Term};
use tokio::sync::watch::Receiver;

use crate::monitoring::Phase;

/// The part of a node's status that rarely changes: the phase, the leader, the members and the connections.
/// [`NodeStatus`](crate::monitoring::NodeStatus) contains everything.
///
/// The default is the view of a node that has not started yet. A test can change its fields, and send it as [`StatusChanged`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct NodeView {
    /// Whether the node takes part in the cluster, and if not, why.
    pub phase: Phase,
    /// The role of the node in the current term, or follower while the node does not take part.
    pub role: Role,
    /// The current term, or 0 while the node does not take part.
    pub term: Term,
    /// The current leader, or `None` if this node does not know one.
    pub leader: Option<NodeId>,
    /// The latest configuration of members in this node's log. It is in effect even before it is committed.
    pub configuration: Configuration,
    /// The other nodes to which this node has a connection.
    pub connected: BTreeSet<NodeId>,
}

/// Asks for a [`Receiver`] that always holds the latest [`NodeView`]. You can also use it to wait for changes, which
/// appear within 10 ms. If the node fails, the view shows the failure, and the channel stays open until the node is
/// shut down.
///
/// ```
/// # use actix::prelude::*;
/// # use raft_actor::messages::Watch;
/// # use raft_actor::{Config, MemoryDisk, RaftActor};
/// # #[actix::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let config = Config::at("memory/watch:1").cluster(["memory/watch:1"]).memory(MemoryDisk::new());
/// let raft = RaftActor::start(config).await?;
/// let mut node = raft.send(Watch).await?;
/// let view = node.wait_for(|view| view.leader.is_some()).await?.clone();
/// println!("node {} leads term {}", view.leader.unwrap_or_default(), view.term);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Receiver<NodeView>")]
pub struct Watch;

/// Sends [`StatusChanged`] to an actor: once at the beginning, and then after each change of the node's [`NodeView`].
///
/// The next message is sent when the actor has handled the previous one, and always contains the latest view. So a slow
/// actor misses the views in between. The messages end when the actor stops or the node is shut down. A second
/// request for the same actor replaces the first, so a supervised actor can send it in `started`.
#[derive(Clone, Debug, Message)]
#[rtype(result = "()")]
pub struct WatchStatus(pub Recipient<StatusChanged>);

/// The new [`NodeView`] of a node. [`WatchStatus`] requests these messages.
#[derive(Clone, Debug, PartialEq, Eq, Message)]
#[rtype(result = "()")]
pub struct StatusChanged(pub NodeView);
