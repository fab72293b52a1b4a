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
    nodes_by_digest: HashMap<u64, Arc<Node>>,
    step_outcomes: HashMap<(u64, u64), Arc<Outcome>>,
}

impl StepCache {
    /// Returns the outcome of passing `node_input` to `node`. Each outcome is computed once and then cached.
    pub(crate) fn step(
        &mut self,
        node: &Node,
        node_input: &NodeInput,
        options: &NodeOptions,
    ) -> Arc<Outcome> {
        let key = (node.digest(), digest(node_input));
        let outcome = self.step_outcomes.entry(key).or_insert_with(|| {
            let mut outcome = node.step(node_input, options);
            let shared = self.nodes_by_digest.entry(outcome.node.digest());
            outcome.node = Arc::clone(shared.or_insert(outcome.node));
            Arc::new(outcome)
        });
        Arc::clone(outcome)
    }

    /// Returns the numbers of distinct node states and of distinct steps.
    pub(crate) fn node_and_step_counts(&self) -> (usize, usize) {
        (self.nodes_by_digest.len(), self.step_outcomes.len())
    }
}
