//! Counts the voters that this node reaches, and says what that means for the chat.

use std::collections::BTreeSet;

use raft_actor::NodeId;
use raft_actor::monitoring::{NodeStatus, Phase};

use super::names::Names;

/// The voters of the cluster, as one node sees them.
#[derive(Debug)]
pub(crate) struct Majority {
    own_id: NodeId,
    voters: usize,
    offline: Vec<NodeId>,
}

impl Majority {
    /// Returns `None` if the node is not running or knows no voters, or if only its leader reaches a majority. In a
    /// joint configuration, the result describes the group of voters that has fewer to spare.
    pub(crate) fn of(status: &NodeStatus) -> Option<Self> {
        if status.phase != Phase::Running {
            return None;
        }

        let is_online = |id: NodeId| {
            status
                .members
                .iter()
                .any(|member| member.id == id && member.connected)
        };
        let count = |voters: &BTreeSet<NodeId>| Self {
            own_id: status.id,
            voters: voters.len(),
            offline: voters
                .iter()
                .copied()
                .filter(|id| !is_online(*id))
                .collect(),
        };

        let configuration = &status.configuration;
        let majority = [&configuration.voters, &configuration.voters_outgoing]
            .into_iter()
            .filter(|voters| !voters.is_empty())
            .map(count)
            .min_by_key(|majority| majority.reached() as isize - majority.needed() as isize)?;

        let follows_leader = status
            .leader
            .is_some_and(|leader| leader != status.id && is_online(leader));
        if follows_leader && majority.shortfall() > 0 {
            return None;
        }
        Some(majority)
    }

    fn reached(&self) -> usize {
        self.voters - self.offline.len()
    }

    fn needed(&self) -> usize {
        self.voters / 2 + 1
    }

    /// How many voters must return before the chat can continue.
    pub(crate) fn shortfall(&self) -> usize {
        self.needed().saturating_sub(self.reached())
    }

    /// Says whether the chat works. Returns `None` if all voters are online.
    pub(crate) fn verdict(&self) -> Option<String> {
        if self.offline.is_empty() {
            return None;
        }

        let needed = self.needed();
        let reached = format!("{} of {} voters", self.reached(), self.voters);
        let verb = if needed == 1 { "is" } else { "are" };
        Some(match self.reached().checked_sub(needed) {
            None => format!(
                "No majority: node {} reaches {reached}, and {needed} {verb} needed.",
                self.own_id
            ),
            Some(0) => format!("The chat works with {reached}. It stops if one more fails."),
            Some(spare) => format!("The chat works with {reached}. {spare} more can fail."),
        })
    }

    /// Says how to bring the offline voters back. It shows no command line: a node must return with its own data
    /// folder, which this node does not know.
    pub(crate) fn advice(&self, names: &Names, is_demo: bool) -> String {
        let shortfall = self.shortfall();
        let needs_all = shortfall == 0 || shortfall == self.offline.len();
        let conjunction = if needs_all { "and" } else { "or" };

        if is_demo {
            let commands: Vec<_> = self
                .offline
                .iter()
                .map(|id| format!("/restart {id}"))
                .collect();
            return format!("Type {}.", join_words(&commands, conjunction));
        }

        let nodes: Vec<_> = self.offline.iter().map(|id| names.describe(*id)).collect();
        let nodes = if needs_all || shortfall == 1 {
            join_words(&nodes, conjunction)
        } else {
            format!("{shortfall} of {}", join_words(&nodes, "and"))
        };
        format!("Restart {nodes} with the same command as before.")
    }
}

/// Returns `a, b and c`, with `conjunction` before the last word.
pub(crate) fn join_words(words: &[String], conjunction: &str) -> String {
    match words {
        [first @ .., last] if !first.is_empty() => {
            format!("{} {conjunction} {last}", first.join(", "))
        }
        _ => words.concat(),
    }
}
