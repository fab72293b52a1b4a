//! Caches the steps of individual nodes.
//!
//! The core is deterministic, so a step depends only on the node's state and the input. There are many cluster states
//! but few node states, so each node state is stored once and shared.

use std::collections::HashMap;
use std::sync::Arc;

use crate::node::{Node, NodeInput, NodeOptions, Outcome};
use crate::packet::digest;

/// The node states and steps computed so far, keyed by their digests.
#[derive(Debug, Default)]
pub(crate) struct StepCache {
    nodes: HashMap<u64, Arc<Node>>,
    outcomes: HashMap<(u64, u64), Arc<Outcome>>,
}

impl StepCache {
    /// Returns the outcome of `node_input` on `node`, and computes it only the first time.
    pub(crate) fn step(
        &mut self,
        node: &Node,
        node_input: &NodeInput,
        options: &NodeOptions,
    ) -> Arc<Outcome> {
        let key = (node.digest(), digest(node_input));
        let outcome = self.outcomes.entry(key).or_insert_with(|| {
            let mut outcome = node.step(node_input, options);
            let shared = self.nodes.entry(outcome.node.digest());
            outcome.node = Arc::clone(shared.or_insert(outcome.node));
            Arc::new(outcome)
        });
        Arc::clone(outcome)
    }

    /// Returns the numbers of distinct node states and of distinct steps.
    pub(crate) fn len(&self) -> (usize, usize) {
        (self.nodes.len(), self.outcomes.len())
    }
}
