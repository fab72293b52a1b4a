//! Why a node knows of no leader: which voters are missing, since when, and what to do about it.

use std::fmt;
use std::time::Duration;

use raft_core::NodeId;
use raft_core::quorum::majority;

/// Why a node does not know a leader, in its [`Health`](crate::monitoring::Health). The text ([`Display`](fmt::Display)) tells an
/// operator which voters are missing and what to do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingLeader {
    /// How long this node has been without a known leader.
    pub lasted: Duration,
    /// All voters, according to this node's log.
    pub voters: Vec<NodeId>,
    /// The voters that are not connected to this node, or do not answer its pings.
    pub missing: Vec<MissingVoter>,
    /// Whether too few voters remain to form a majority and elect a leader. If this is `false`, an election is in
    /// progress, or the other nodes cannot reach each other.
    pub is_quorum_lost: bool,
    /// A shell command that lets the remaining nodes continue without the missing ones, if the quorum is lost. Stop all
    /// remaining nodes, and run the command on each node's data folder. The command contains the path of this node's
    /// folder, so adjust the path for the others. It changes nothing until you add `--yes`.
    ///
    /// **Use it only if the missing nodes are lost permanently.** Data that only they have is lost, and they must never
    /// be started again with their old data folders.
    ///
    /// This is `None` if the quorum is not lost, if this node has no data folder, or if a missing voter is known to run:
    /// see [`refused_by`](Self::refused_by) and [`mismatched`](Self::mismatched).
    pub recover: Option<String>,
    /// The missing voters that are running but refuse this node permanently, for example because an operator has run
    /// the [recovery command](Self::recover) on them and left this node out.
    pub refused_by: Vec<NodeId>,
    /// The missing voters that are running, but whose secret, certificate, user or release does not fit this node's.
    pub mismatched: Vec<NodeId>,
}

/// A voter that is not connected to a node, or does not answer its pings.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct MissingVoter {
    /// The id of the voter.
    pub id: NodeId,
    /// The address at which this node last tried to reach the voter.
    pub address: String,
    /// How long the voter has been missing. The time before the start of this node does not count.
    pub lasted: Duration,
    /// Why the voter counts as missing, for example the result of the last attempt to connect.
    pub why: String,
}

impl fmt::Display for MissingLeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.lasted.as_secs();
        write!(f, "no leader has been known for {seconds} s")?;

        let count = self.voters.len();
        if self.missing.is_empty() {
            return write!(f, ", although this node is connected to all {count} voters");
        }

        let needed = majority(count);
        write!(
            f,
            ": {needed} of {count} voters must run and reach each other. Missing:"
        )?;
        for (at, voter) in self.missing.iter().enumerate() {
            let MissingVoter {
                id,
                address,
                lasted,
                why,
            } = voter;
            let comma = if at == 0 { "" } else { "," };
            let seconds = lasted.as_secs();
            write!(f, "{comma} node {id} at {address} for {seconds} s ({why})")?;
        }

        if !self.refused_by.is_empty() {
            // The other nodes refuse this node, so running the recovery command here would make it the leader of a
            // second cluster.
            let ids: Vec<_> = self.refused_by.iter().map(NodeId::to_string).collect();
            write!(
                f,
                ". The cluster continues without this node, which is refused by node {}: keep its data folder, check \
                 that `raftctl status` shows a healthy majority there, and let it `join` again with an empty folder",
                ids.join(", ")
            )?;
        } else if let Some(running) = self.mismatched.first() {
            write!(
                f,
                ". Node {running} is running, so keep all data folders, and correct the cause of the refusal. The other nodes \
                 may still have a leader"
            )?;
        } else if self.is_quorum_lost {
            write!(f, ". Start the missing voters again")?;
            if let Some(recover) = &self.recover {
                write!(
                    f,
                    ". Only if their data is lost for good, stop the remaining nodes, and run this on the data folder of \
                     each: `{recover}`"
                )?;
            }
        }
        Ok(())
    }
}
