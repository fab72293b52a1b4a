//! Runs membership and leadership commands, and formats their results.

use actix::Addr;
use raft_actor::members::{
    ChangeMembership, GetMembers, Invite, Leave, MembershipChanged, TransferLeadership,
};
use raft_actor::messages::GetHealth;
use raft_actor::{MembershipError, NodeId, RaftActor};

use crate::members;

/// The maximum number of requests in flight. Further requests are rejected.
pub(crate) const WISHES_MAX: usize = 64;

/// A request to this node or to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Wish {
    /// List the members of the cluster.
    Members,
    /// Remove this node from the cluster permanently.
    Leave,
    /// Remove a node permanently. The flag forces the change even if too few healthy voters remain.
    Remove(NodeId, bool),
    /// Promote a learner to voter.
    Promote(NodeId),
    /// Demote a voter to learner. The flag forces the change even if too few healthy voters remain.
    Demote(NodeId, bool),
    /// Set a node's priority. Nodes with a higher priority are preferred as leader.
    Priority(NodeId, u32),
    /// Transfer leadership to the given node, or to one that the leader chooses.
    Transfer(Option<NodeId>),
    /// Add the node that is waiting to join at this address.
    Add(String),
}

/// The result of a request, formatted for display.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Said {
    /// The members: a line of JSON for scripts, and lines for people.
    Members { json: String, text: Vec<String> },
    /// `done /leave: …`, or `failed /leave: …`.
    Line(String),
}

impl Wish {
    /// Sends the request to `raft` and returns the formatted result.
    pub(crate) async fn carry_out(self, raft: Addr<RaftActor>) -> Said {
        let what = self.to_string();
        match self.ask(raft.clone()).await {
            Ok(Said::Line(outcome)) => Said::Line(format!("done {what}: {outcome}")),
            Ok(members) => members,
            Err(error @ (MembershipError::NoLeader { .. } | MembershipError::NotFormed)) => {
                let why = no_leader(raft).await.unwrap_or_else(|| error.to_string());
                Said::Line(format!("failed {what}: {why}"))
            }
            // The text ends with "or force the change".
            Err(error @ MembershipError::NoHealthyQuorum { .. }) => {
                Said::Line(format!("failed {what}: {error} with --force"))
            }
            Err(error) => Said::Line(format!("failed {what}: {error}")),
        }
    }

    async fn ask(self, raft: Addr<RaftActor>) -> Result<Said, MembershipError> {
        let gone = |_| MembershipError::NodeEnded;
        let change = ChangeMembership::new();
        let change = match self {
            Self::Members => {
                let members = raft.send(GetMembers).await.map_err(gone)??;
                let json = members::json(&members);
                let text = members::text(&members);
                return Ok(Said::Members { json, text });
            }
            Self::Leave => {
                raft.send(Leave::default()).await.map_err(gone)??;
                return Ok(Said::Line("this node is no longer a member".into()));
            }
            Self::Transfer(to) => {
                let next = raft.send(TransferLeadership { to }).await.map_err(gone)??;
                return Ok(Said::Line(format!("node {next} is the new leader")));
            }
            Self::Add(address) => {
                let id = raft.send(Invite::new(address)).await.map_err(gone)??;
                return Ok(Said::Line(format!("the new node has the id {id}")));
            }
            Self::Remove(node, true) => change.remove(node).forced(),
            Self::Remove(node, false) => change.remove(node),
            Self::Promote(node) => change.promote(node),
            Self::Demote(node, true) => change.demote(node).forced(),
            Self::Demote(node, false) => change.demote(node),
            Self::Priority(node, priority) => change.priority(node, priority),
        };

        let changed = raft.send(change).await.map_err(gone)??;
        Ok(Said::Line(outcome(&changed)))
    }
}

/// Explains why there is no leader, which voters are missing and what to do. Returns `None` if there is a leader or the
/// node has stopped.
pub(crate) async fn no_leader(raft: Addr<RaftActor>) -> Option<String> {
    let missing = raft.send(GetHealth).await.ok()?.missing_leader;
    Some(missing?.to_string())
}

fn outcome(changed: &MembershipChanged) -> String {
    let now = match changed.index {
        Some(index) => format!("since entry {index}: {}", changed.configuration),
        None if !changed.catching_up.is_empty() => changed.configuration.to_string(),
        None => format!("nothing to change: {}", changed.configuration),
    };
    if changed.catching_up.is_empty() {
        return now;
    }

    let ids: Vec<_> = changed.catching_up.iter().map(NodeId::to_string).collect();
    format!(
        "{now}; becoming voters when they have caught up: {}",
        ids.join(" ")
    )
}

impl std::fmt::Display for Wish {
    /// Formats the request as the command that the user types.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let force = |forced: &bool| if *forced { " --force" } else { "" };
        match self {
            Self::Members => f.write_str("/members"),
            Self::Leave => f.write_str("/leave"),
            Self::Remove(node, forced) => write!(f, "/remove {node}{}", force(forced)),
            Self::Promote(node) => write!(f, "/promote {node}"),
            Self::Demote(node, forced) => write!(f, "/demote {node}{}", force(forced)),
            Self::Priority(node, priority) => write!(f, "/priority {node} {priority}"),
            Self::Transfer(None) => f.write_str("/transfer"),
            Self::Transfer(Some(node)) => write!(f, "/transfer {node}"),
            Self::Add(address) => write!(f, "/add {address}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use raft_actor::LogIndex;

    use super::*;

    #[test]
    fn an_outcome_says_since_when_and_who_is_not_there_yet() {
        let mut changed = MembershipChanged::default();
        changed.index = Some(LogIndex(7));
        changed.configuration.voters = [NodeId(1), NodeId(2)].into();
        assert_eq!(outcome(&changed), "since entry 7: voters 1 2");

        changed.index = None;
        changed.catching_up = vec![NodeId(3)];
        assert_eq!(
            outcome(&changed),
            "voters 1 2; becoming voters when they have caught up: 3"
        );
    }

    #[test]
    fn a_wish_is_written_as_it_is_typed() {
        use crate::command::Entry;
        for line in [
            "/members",
            "/leave",
            "/remove 3 --force",
            "/demote 3",
            "/priority 3 7",
            "/transfer",
            "/transfer 3",
            "/add a:1",
        ] {
            let Entry::Wish(wish) = Entry::parse(line) else {
                panic!("{line}");
            };
            assert_eq!(wish.to_string(), line);
        }
    }
}
