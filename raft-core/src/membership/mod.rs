//! The members of a cluster, and how they change (paper §6, thesis §4), as pure functions of [`Configuration`]s.
//!
//! A change of at most one voter is safe in one step, because any majority of the old voters overlaps with any majority
//! of the new ones (thesis §4.1). Any other change goes through a joint configuration, in which every decision needs a
//! majority of the outgoing *and* of the incoming voters (§4.3).
//!
//! Invariants that [`Configuration::validate`] checks:
//! - Learners are not voters. An outgoing voter that is to become a learner is listed in `learners_next` until then.
//! - Only a joint configuration has outgoing voters or next learners, or is left automatically.
//! - Joining nodes are learners or next learners. Only members have a priority or a description.
//!
//! Invariants that [`apply`] preserves:
//! - [`Configuration::highest_id`] never decreases, so [`next_id`](Configuration::next_id) returns no id twice.
//! - The incarnation of a member never changes once it is known.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::NodeId;

mod change;
mod encode;
mod member;

pub use change::{Change, ChangeError, MemberChange, apply};
pub use encode::DecodeError;
pub use member::{ADDRESS_LEN_MAX, Member, TLS_NAME_LEN_MAX, is_address};

/// The maximum number of members, in all roles together.
pub const MEMBERS_MAX: usize = 256;

/// The members of a cluster and their roles.
///
/// Every change is a log entry with the new configuration. A node uses the latest configuration in its log, even before
/// the entry is committed (paper §6). If more than one voter changes, there is a joint configuration in between: it
/// contains the old and the new voters, and every decision needs a majority of both.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Configuration {
    /// The nodes that vote. In a joint configuration, these are the new voters.
    pub voters: BTreeSet<NodeId>,
    /// In a joint configuration, the old voters, which still vote until the change is complete. Otherwise empty.
    pub voters_outgoing: BTreeSet<NodeId>,
    /// The nodes that receive the log but do not vote.
    pub learners: BTreeSet<NodeId>,
    /// In a joint configuration, the old voters that become learners when the change is complete.
    pub learners_next: BTreeSet<NodeId>,
    /// Whether the leader completes the change automatically, as soon as this joint configuration is committed.
    pub auto_leave: bool,
    /// The learners that the leader may promote automatically: when they are up to date (thesis §4.2.1), and the
    /// cluster can then tolerate more failures.
    pub joining: BTreeSet<NodeId>,
    /// The leadership priorities of the members. Members that are not listed have priority 0. The leader transfers its
    /// leadership to a voter with a higher priority as soon as that voter is nearly up to date.
    pub priorities: BTreeMap<NodeId, u32>,
    /// The addresses and data folders of the members, if known.
    pub about: BTreeMap<NodeId, Member>,
    /// The highest id of all nodes that were removed, or 0 if none was. New nodes receive higher ids, so that no id is
    /// used twice.
    pub last_id: NodeId,
}

impl Configuration {
    /// Creates a configuration in which `voters` are the only members.
    #[must_use]
    pub fn of(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self {
            voters: voters.into_iter().collect(),
            ..Self::default()
        }
    }

    /// Returns a configuration with `voters` as its voters and no other members. It is for recovery after the loss of a
    /// majority, when an operator chooses the members instead of the cluster. The ids of the removed nodes are not used
    /// again.
    #[must_use]
    pub fn reduced_to(&self, voters: impl IntoIterator<Item = NodeId>) -> Self {
        let mut reduced = Self {
            about: self.about.clone(),
            last_id: self.last_id,
            ..Self::of(voters)
        };
        reduced.record_removed(self);
        reduced
    }

    /// Returns whether this is a joint configuration, in which decisions need a majority of the old and of the new
    /// voters.
    #[must_use]
    pub fn is_joint(&self) -> bool {
        !self.voters_outgoing.is_empty()
    }

    /// Returns whether the node votes, as an old or as a new voter.
    #[must_use]
    pub fn votes(&self, id: NodeId) -> bool {
        self.voters.contains(&id) || self.voters_outgoing.contains(&id)
    }

    /// Returns whether the node is a member, in any role.
    #[must_use]
    pub fn contains(&self, id: NodeId) -> bool {
        self.votes(id) || self.learners.contains(&id)
    }

    /// Returns all members, in any role, in ascending order. During a change of the voters, these include the voters of
    /// the old configuration.
    #[must_use]
    pub fn members(&self) -> BTreeSet<NodeId> {
        self.voters
            .iter()
            .chain(&self.voters_outgoing)
            .chain(&self.learners)
            .copied()
            .collect()
    }

    /// Returns the leadership priority of the node. The default is 0.
    #[must_use]
    pub fn priority(&self, id: NodeId) -> u32 {
        self.priorities.get(&id).copied().unwrap_or(0)
    }

    /// Returns the highest id of all current and former members.
    #[must_use]
    pub fn highest_id(&self) -> NodeId {
        self.members().into_iter().fold(self.last_id, NodeId::max)
    }

    /// Returns the id for the next node that joins, which no node has had before. If all numbers are used up, this
    /// returns the highest number, and no more nodes can join.
    #[must_use]
    pub fn next_id(&self) -> NodeId {
        NodeId(self.highest_id().0.saturating_add(1))
    }

    /// Returns whether the node counts as removed: it is not a member, and its id is at most
    /// [`highest_id`](Self::highest_id). This includes unused ids in that range. Nodes that join later receive higher
    /// ids.
    ///
    /// Call this only on a committed configuration; a removal that is not committed can still be undone.
    #[must_use]
    pub fn has_departed(&self, id: NodeId) -> bool {
        !self.contains(id) && id <= self.highest_id()
    }

    /// Removes the addresses and data folder ids of the nodes that were members in `before` but have since been
    /// removed, and records the highest id among those nodes.
    fn record_removed(&mut self, before: &Self) {
        let members = self.members();
        self.about.retain(|id, _| members.contains(id));

        self.last_id = before
            .members()
            .into_iter()
            .filter(|id| !members.contains(id))
            .fold(self.last_id, NodeId::max);
    }

    /// Returns the first problem that makes this configuration invalid, or `None` if it is valid. An empty
    /// configuration is valid, because a node uses one until it learns the members of its cluster.
    #[must_use]
    pub fn validate(&self) -> Option<ChangeError> {
        let members = self.members();
        if members.contains(&NodeId(0)) {
            return Some(ChangeError::NodeIdZero);
        }
        if members.len() > MEMBERS_MAX {
            return Some(ChangeError::TooManyMembers(members.len()));
        }
        if self.voters.is_empty() && (!members.is_empty() || self.last_id != NodeId(0)) {
            return Some(ChangeError::NoVoters);
        }
        if !self.is_joint() && (!self.learners_next.is_empty() || self.auto_leave) {
            return Some(ChangeError::NotJoint);
        }

        for id in &self.learners {
            if self.votes(*id) {
                return Some(ChangeError::NotAMember(*id));
            }
        }
        for id in &self.learners_next {
            if !self.voters_outgoing.contains(id) || self.voters.contains(id) {
                return Some(ChangeError::NotAMember(*id));
            }
        }
        for id in &self.joining {
            if !self.learners.contains(id) && !self.learners_next.contains(id) {
                return Some(ChangeError::NotAMember(*id));
            }
        }

        for id in self.priorities.keys().chain(self.about.keys()) {
            if !members.contains(id) {
                return Some(ChangeError::NotAMember(*id));
            }
        }

        self.about
            .iter()
            .find(|(_, member)| !member.is_valid())
            .map(|(id, _)| ChangeError::BadAddress(*id))
    }
}

impl fmt::Display for Configuration {
    /// Writes the roles of the members, for example `voters 1 2 3, learners 5`. In a joint configuration, the new
    /// voters come first: `voters 1 2 4 and 1 2 3`.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |ids: &BTreeSet<NodeId>| {
            let ids: Vec<String> = ids.iter().map(NodeId::to_string).collect();
            ids.join(" ")
        };

        write!(f, "voters {}", list(&self.voters))?;
        if self.is_joint() {
            write!(f, " and {}", list(&self.voters_outgoing))?;
        }

        for (name, ids) in [
            ("learners", &self.learners),
            ("learners next", &self.learners_next),
            ("joining", &self.joining),
        ] {
            if !ids.is_empty() {
                write!(f, ", {name} {}", list(ids))?;
            }
        }

        for (id, priority) in &self.priorities {
            write!(f, ", priority of {id} {priority}")?;
        }
        if self.auto_leave {
            write!(f, ", change completes automatically")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
