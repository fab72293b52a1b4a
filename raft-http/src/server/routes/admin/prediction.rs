//! Describes what a change of the members or the leader does, for programs and for people.
//!
//! Invariant: a change and its dry run name the same members, each with its address.

use std::collections::BTreeSet;

use raft_actor::NodeId;
use raft_actor::members::{Configuration, DryRun};

use crate::wire::{ChangedMember, LeaderChanged, MembersChanged, VoterCounts};

/// The cluster before and after a change of the members.
pub(super) struct Prediction {
    pub(super) before: DryRun,
    pub(super) after: DryRun,
    /// The members that the request names. They are described even if nothing changes for them.
    pub(super) named: BTreeSet<NodeId>,
    /// The id that an added node has received.
    pub(super) added: Option<NodeId>,
    pub(super) dry_run: bool,
}

impl Prediction {
    pub(super) fn describe(&self) -> MembersChanged {
        let before = count_voters(&self.before);
        let after = count_voters(&self.after);
        let outcome = match self.added {
            Some(id) => &format!("Node {id} is a member"),
            None if self.dry_run => "Dry run",
            None => "Done",
        };

        let old = describe_voters(before);
        let new = describe_voters(after);
        let voters = match (self.dry_run, old == new) {
            (true, true) => format!("would still have {new}"),
            (true, false) => format!("would go from {old} to {new}"),
            (false, true) => format!("still has {new}"),
            (false, false) => format!("goes from {old} to {new}"),
        };

        let ids = &self.before.configuration().members() | &self.after.configuration().members();
        let (members, sentences): (_, String) = ids
            .into_iter()
            .filter_map(|id| self.describe_member(id))
            .unzip();

        MembersChanged {
            dry_run: self.dry_run,
            added: self.added.map(|id| id.to_string()),
            index: None,
            before,
            after,
            members,
            summary: format!("{outcome}: the cluster {voters}.{sentences}"),
        }
    }

    /// Returns the member and a sentence about it, or `None` if the change does not concern it.
    fn describe_member(&self, id: NodeId) -> Option<(ChangedMember, String)> {
        let old = self.before.configuration();
        let new = self.after.configuration();
        let role_in = |members: &Configuration| {
            let role = if members.votes(id) {
                "voter"
            } else {
                "learner"
            };
            members.contains(id).then_some(role)
        };
        let before = role_in(old);
        let after = role_in(new);
        if before == after && !self.named.contains(&id) {
            return None;
        }

        let verb = |real, dry| if self.dry_run { dry } else { real };
        let mut effect = match after {
            None => format!("{} removed permanently", verb("is", "would be")),
            Some(role) if before != after => {
                format!("{} a {role}", verb("becomes", "would become"))
            }
            Some(role) => format!("{} a {role}", verb("stays", "would stay")),
        };
        let priority = new.priority(id);
        if after.is_some() && priority != old.priority(id) {
            effect += &format!(", with the priority {priority}");
        }

        let address = address(&self.after, id);
        // The prediction has only guessed the id of a new node.
        let id = match before {
            Some(_) => Some(id.to_string()),
            None => self.added.map(|id| id.to_string()),
        };
        let sentence = match &id {
            Some(id) => format!(" Node {id} at {address} {effect}."),
            None => format!(" The new node at {address} {effect}."),
        };

        let member = ChangedMember {
            id,
            address,
            before: before.map(str::to_owned),
            after: after.map(str::to_owned),
            priority,
        };
        Some((member, sentence))
    }
}

/// Describes a transfer of the leadership in `cluster` to `leader`.
pub(super) fn describe_transfer(cluster: &DryRun, leader: NodeId, dry_run: bool) -> LeaderChanged {
    let previous = cluster.leader();
    let preferred = cluster.preferred_over(leader);
    let name = |id| format!("{id} at {}", address(cluster, id));

    let mut summary = if leader == previous {
        format!("Node {} already leads.", name(leader))
    } else {
        let leads = if dry_run { "would lead" } else { "leads" };
        format!(
            "Node {} {leads} instead of node {}.",
            name(leader),
            name(previous)
        )
    };

    if let Some(id) = preferred {
        let will = if dry_run { "would" } else { "will" };
        summary += &format!(
            " This does not last: node {} has a higher priority, and {will} take the leadership as soon as it is ready. \
             To prevent that, give node {leader} the priority {}.",
            name(id),
            cluster.configuration().priority(id)
        );
    }

    LeaderChanged {
        dry_run,
        previous: previous.to_string(),
        leader: leader.to_string(),
        previous_address: address(cluster, previous),
        leader_address: address(cluster, leader),
        preferred: preferred.map(|id| id.to_string()),
        summary,
    }
}

/// Returns the address of the member `id`. Two sources are needed: the configuration lacks the addresses that come from
/// a list of peers, and the leader's list of members lacks a new node.
fn address(cluster: &DryRun, id: NodeId) -> String {
    if let Some(member) = cluster.members().iter().find(|member| member.id == id) {
        return member.address.clone();
    }

    match cluster.configuration().about.get(&id) {
        Some(about) => about.address.clone(),
        None => String::new(),
    }
}

fn count_voters(cluster: &DryRun) -> VoterCounts {
    let tolerance = cluster.tolerance();
    VoterCounts {
        voters: tolerance.voters,
        healthy: tolerance.voters - tolerance.why.len(),
        can_fail: tolerance.now,
    }
}

fn describe_voters(counts: VoterCounts) -> String {
    let voters = counts.voters;
    let healthy = counts.healthy;
    let plural = if voters == 1 { "" } else { "s" };
    let tolerance = if healthy > voters / 2 {
        &format!("{} can fail", counts.can_fail)
    } else {
        "too few to commit anything"
    };
    format!("{voters} voter{plural} ({healthy} healthy, {tolerance})")
}
