//! The methods of [`Raft`] that compare the replicas.

use actix::{Handler, Message, ResponseFuture};

use super::actor::forward;
use crate::{Compare, CompareError, Comparison, NodeId, Raft, RaftActor};

impl Raft {
    /// Compares the [fingerprints](crate::StateMachine::fingerprint) of all replicas at one log entry. The cluster also
    /// does this [once a day](crate::Config::compare_every), and after a node has received a snapshot.
    ///
    /// Each node reads its whole state at the [rate of snapshots](crate::Config::max_snapshot_bytes_per_second), and
    /// this call waits for that. Commands continue meanwhile. A difference causes a
    /// [warning](crate::HealthWarning::ReplicasDiffer), and changes no state.
    ///
    /// # Errors
    /// [`CompareError`]. You can always repeat the call.
    pub async fn compare(&self) -> Result<Comparison, CompareError> {
        self.addr()
            .send(Compare::default())
            .await
            .unwrap_or(Err(CompareError::NodeEnded))
    }

    /// Compares the replicas, and declares that the voter `node` has the correct state. That can be a node in the
    /// minority, or one that is [outvoted](crate::HealthWarning::Outvoted), which then serves again.
    ///
    /// All running members that differ from `node`, or whose databases are damaged, stop serving at once. They set their
    /// states aside, and receive the correct state in a snapshot. They keep voting meanwhile. A member that cannot restore
    /// the snapshot keeps its state, and logs why. The call returns the comparison, and does not wait for the rebuilds.
    ///
    /// A member with a database is also rebuilt if it waits at a command that was removed from the program, and has the
    /// same variants and versions as `node`. A rebuild drops the member's log, so its subscribers cannot receive the earlier
    /// commands.
    ///
    /// # Errors
    /// [`CompareError`]. You can always repeat the call.
    pub async fn trust(&self, node: NodeId) -> Result<Comparison, CompareError> {
        self.addr()
            .send(Compare::trusting(node))
            .await
            .unwrap_or(Err(CompareError::NodeEnded))
    }
}

forward! {
    Compare => node, Err(CompareError::NodeEnded);
}
