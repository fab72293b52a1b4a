//! Finds the changes of the cluster that the history shows between the messages, by comparing the node's statuses.
//!
//! Invariants:
//! - Each term has at most one change of leader.
//! - A node that joins reports no changes of the members from before it was added.

use std::collections::BTreeSet;

use raft_actor::members::Configuration;
use raft_actor::monitoring::{NodeStatus, Phase};
use raft_actor::{LogIndex, NodeId, Term};

use super::names::Names;

/// Something that has happened to one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Change {
    pub(crate) node: NodeId,
    pub(crate) kind: ChangeKind,
    /// The change follows the messages of earlier terms, and those of this term up to `index`.
    pub(crate) term: Term,
    pub(crate) index: LogIndex,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ChangeKind {
    Joined,
    Left,
    BecameVoter,
    BecameLearner,
    BecameLeader,
    /// The node is connected for the first time since this node has started.
    Online,
    Offline,
    Back,
}

impl Change {
    pub(crate) fn describe(&self, names: &Names) -> String {
        let what = match self.kind {
            ChangeKind::Joined => "joined",
            ChangeKind::Left => "left the cluster",
            ChangeKind::BecameVoter => "became a voter",
            ChangeKind::BecameLearner => "became a learner",
            ChangeKind::BecameLeader => "became the leader",
            ChangeKind::Online => "is online",
            ChangeKind::Offline => "went offline",
            ChangeKind::Back => "is back",
        };
        format!("{} {what}", names.describe(self.node))
    }
}

/// What the earlier statuses have shown.
#[derive(Debug, Default)]
pub(crate) struct ChangeTracker {
    /// The term of the first status, and then that of the last known leader.
    term: Option<Term>,
    /// The end of the log in the first status. A restarted node delivers these entries only later.
    first_end: Option<LogIndex>,
    /// The last term whose leader was reported.
    leader_term: Term,
    /// The last configuration that was not joint.
    configuration: Configuration,
    online: BTreeSet<NodeId>,
    /// The members that were online earlier.
    offline: BTreeSet<NodeId>,
}

impl ChangeTracker {
    /// Returns the changes since the previous status.
    pub(crate) fn update(&mut self, status: &NodeStatus) -> Vec<Change> {
        // A node that shuts down closes its connections, although the other members still run.
        if status.phase != Phase::Running {
            return Vec::new();
        }

        let term = *self.term.get_or_insert(status.term);
        let first_end = *self.first_end.get_or_insert(status.last.index);
        let index = status.commit.max(first_end);

        let mut found = self.update_members(status);
        found.extend(self.update_connections(status));
        let mut changes: Vec<_> = found
            .into_iter()
            .map(|(node, kind)| Change {
                node,
                kind,
                term,
                index,
            })
            .collect();

        if let Some(leader) = status.leader
            && status.term > self.leader_term
        {
            self.term = Some(status.term);
            self.leader_term = status.term;
            changes.push(Change {
                node: leader,
                kind: ChangeKind::BecameLeader,
                term: status.term,
                index: LogIndex::ZERO,
            });
        }
        changes
    }

    fn update_members(&mut self, status: &NodeStatus) -> Vec<(NodeId, ChangeKind)> {
        let new = &status.configuration;
        if new.is_joint() {
            return Vec::new();
        }

        let old = std::mem::replace(&mut self.configuration, new.clone());
        if !old.contains(status.id) {
            return Vec::new();
        }

        let mut changes = Vec::new();
        for id in &old.members() | &new.members() {
            let kind = match (old.votes(id), new.votes(id)) {
                _ if !new.contains(id) => ChangeKind::Left,
                _ if !old.contains(id) => ChangeKind::Joined,
                (false, true) => ChangeKind::BecameVoter,
                (true, false) => ChangeKind::BecameLearner,
                _ => continue,
            };
            changes.push((id, kind));
        }
        changes
    }

    fn update_connections(&mut self, status: &NodeStatus) -> Vec<(NodeId, ChangeKind)> {
        let mut changes = Vec::new();
        for member in &status.members {
            let id = member.id;
            if id == status.id || !status.configuration.contains(id) {
                continue;
            }

            if member.connected && self.online.insert(id) {
                let was_offline = self.offline.remove(&id);
                let kind = if was_offline {
                    ChangeKind::Back
                } else {
                    ChangeKind::Online
                };
                changes.push((id, kind));
            } else if !member.connected && self.online.remove(&id) {
                self.offline.insert(id);
                changes.push((id, ChangeKind::Offline));
            }
        }
        changes
    }
}
