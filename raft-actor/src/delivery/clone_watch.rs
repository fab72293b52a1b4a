//! Warns of a `SimpleStateMachine` whose clones share mutable state, before its first snapshot is wrong.
//!
//! The watch keeps a clone during the first batches of entries, and checks whether they change it.
//!
//! Invariants:
//! - Neither a finding nor a panic in cloning or encoding the state stops the node.
//! - It makes a fixed number of clones and checks. Only a restored snapshot makes it begin again.

use raft_core::NodeId;

use super::Replica;
use crate::HealthWarning;
use crate::machine::stack::DropOnLargeStack;
use crate::machine::{CloneSample, call_catching_panic};

/// The batches before which the state is cloned. A later clone also has the shared values that commands have added.
const CLONED_BATCHES: [u32; 5] = [1, 5, 17, 65, 257];
/// Up to this batch, each batch is checked. After it, only the powers of two are.
const LAST_CONSECUTIVE_CHECK: u32 = 64;
const LAST_BATCH: u32 = 1024;

const CAUSE: &str = "clones of its `SimpleStateMachine` share mutable state, such as an `Arc<RwLock>`. Implement \
                     `StateMachine` instead: copy the data in `snapshot`, and restore it in place (docs/migrating.md)";

/// See the [module](self).
pub(super) struct CloneWatch {
    node: NodeId,
    /// The number of the current batch, from 1 on.
    batch: u32,
    sample: DropOnLargeStack<CloneSample>,
    pub(super) warning: Option<HealthWarning>,
}

impl CloneWatch {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            node,
            batch: 1,
            sample: DropOnLargeStack(None),
            warning: None,
        }
    }

    /// Begins again, because a restored state shares nothing with an earlier clone.
    pub(super) fn restart(&mut self) {
        self.batch = 1;
    }

    fn is_finished(&self) -> bool {
        self.batch > LAST_BATCH || self.warning.is_some()
    }

    pub(super) fn before_batch(&mut self, replica: &Replica) {
        if self.is_finished() || !CLONED_BATCHES.contains(&self.batch) {
            return;
        }

        // If the state has become too large, the earlier clone stays in use.
        if let Some(machine) = replica.read_state().machine
            && let Ok(Some(sample)) = call_catching_panic(|| machine.clone_sample())
        {
            self.replace_sample(Some(sample));
        }
    }

    pub(super) fn after_batch(&mut self) {
        if self.is_finished() {
            return;
        }

        let is_due = self.batch <= LAST_CONSECUTIVE_CHECK || self.batch.is_power_of_two();
        if is_due
            && let Some(sample) = &self.sample.0
            && call_catching_panic(|| sample.has_changed()) == Ok(true)
        {
            let warning = HealthWarning::replicas_may_differ(CAUSE);
            tracing::warn!(node = %self.node, "{warning}");
            self.warning = Some(warning);
        }

        self.batch += 1;
        if self.is_finished() {
            self.replace_sample(None);
        }
    }

    fn replace_sample(&mut self, sample: Option<CloneSample>) {
        let previous = std::mem::replace(&mut self.sample, DropOnLargeStack(sample));
        let _ = call_catching_panic(|| drop(previous));
    }
}
