//! Problems that an operator has to solve, although the node works.
//!
//! [`GetHealth`](crate::GetHealth) is for load balancers and supervisors, which can only avoid or restart a node.
//! Warnings are about problems that neither would solve.

use actix::prelude::*;
use raft_core::LogIndex;

/// Asks for problems that do not stop the node but need an operator's attention. The response is empty if there are
/// none, and also after the node has failed.
///
/// The thread that applies commands sends the response, so a slow command delays it.
///
/// ```
/// # use actix::prelude::*;
/// # use raft_actor::{Config, GetHealthWarnings, MemoryDisk, NodeId, RaftActor};
/// # #[actix::main]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let config = Config::new(NodeId(1)).peers([(NodeId(1), "127.0.0.1:12347")]).memory(MemoryDisk::new());
/// let raft = RaftActor::spawn(config)?;
/// for warning in raft.send(GetHealthWarnings).await? {
///     eprintln!("warning: {warning}");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Vec<HealthWarning>")]
pub struct GetHealthWarnings;

/// A problem that does not stop the node but needs an operator's attention. It does not change whether the node is
/// [ready](crate::Health::ready): usually, all nodes have the same problem, and a load balancer that avoided them all
/// would cause an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HealthWarning {
    /// The replicas have returned different responses to the same commands, and no majority agrees. Their states
    /// probably differ, too, so reads can return different results on different nodes. If a majority agrees, the nodes
    /// that differ from it stop instead, with [`NodeFailure::Diverged`](crate::NodeFailure::Diverged).
    ///
    /// The usual cause is a [`StateMachine`](crate::StateMachine) whose responses or state depend on the iteration
    /// order of a `HashMap`, the time or random numbers.
    #[error(
        "the replicas differ, and no majority agrees: the first difference is between entries {} and {index}",
        agreed.next()
    )]
    #[non_exhaustive]
    ReplicasDiffer {
        /// The index of the last log entry at which a majority agreed, or 0 if there was none since this node was
        /// started.
        agreed: LogIndex,
        /// The index of the first log entry at which a difference was found.
        index: LogIndex,
    },
}
