//! The conditions of the members that need attention, in the node's words.
//!
//! A member that is merely offline is left out, because the chat has its own advice for restarting one.

use std::collections::BTreeMap;

use raft_actor::NodeId;
use raft_actor::monitoring::{ConditionKind, MemberCondition, Severity};

#[derive(Debug, Default)]
pub(crate) struct Conditions(BTreeMap<NodeId, MemberCondition>);

impl Conditions {
    pub(crate) fn new(all: impl IntoIterator<Item = (NodeId, MemberCondition)>) -> Self {
        let needs_attention = |(_, condition): &(NodeId, MemberCondition)| {
            condition.severity != Severity::Ok && condition.kind != ConditionKind::Unreachable
        };
        Self(all.into_iter().filter(needs_attention).collect())
    }

    pub(crate) fn label(&self, id: NodeId) -> Option<&str> {
        self.0.get(&id).map(|condition| condition.label.as_str())
    }

    /// Returns the cause and the remedy of the worst condition that has one.
    pub(crate) fn advice(&self) -> Option<String> {
        let with_remedy = self.0.values().filter(|it| it.remedy.is_some());
        let worst = with_remedy.rev().max_by_key(|it| it.severity)?;
        Some(worst.to_string())
    }
}
