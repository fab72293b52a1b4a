//! The names of the people at the nodes. A node publishes its `--name` as the label [`NAME_LABEL`](chat::NAME_LABEL).
//!
//! Invariant: every stored name is short and printable, whatever the label contains.

use std::collections::BTreeMap;

use raft_actor::NodeId;

use crate::chat;

/// The last known name of each node. A node without `--name` has none.
#[derive(Debug, Default)]
pub(crate) struct Names(BTreeMap<NodeId, String>);

impl Names {
    /// Records the name of `node`. Returns whether it has changed.
    pub(crate) fn set(&mut self, node: NodeId, label: &str) -> bool {
        let name: String = label.chars().take(chat::NAME_CHARS_MAX).collect();
        let name = chat::one_line(&name);

        let previous = self.0.insert(node, name.clone());
        previous != Some(name)
    }

    pub(crate) fn get(&self, node: NodeId) -> Option<&str> {
        self.0.get(&node).map(String::as_str)
    }

    /// Returns `bob (node 2)`, or `node 2` if the name is unknown.
    pub(crate) fn describe(&self, node: NodeId) -> String {
        match self.get(node) {
            Some(name) => format!("{name} (node {node})"),
            None => format!("node {node}"),
        }
    }
}
