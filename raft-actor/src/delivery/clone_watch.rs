//! Warns of a `SimpleStateMachine` whose clones share mutable state, before its first snapshot is wrong.
//!
//! If the state has a lock or an atomic, the watch clones it before each of the first batches of entries, and checks
//! whether the batch changes the clone.
//!
//! Invariants:
//! - Neither a finding nor a panic in cloning or encoding the state stops the node.
//! - No clone outlives its batch, so a value that a command removes is dropped before the command is answered.
//! - It makes a limited number of clones and checks. Only a restored snapshot makes it begin again.

use raft_core::NodeId;

use super::Replica;
use crate::HealthWarning;
use crate::machine::stack::DropOnLargeStack;
use crate::machine::{CloneSample, call_catching_panic};

/// The batches before which the watch looks for a lock or an atomic. Commands can add such a value later.
const SEARCHED_BATCHES: [u32; 5] = [1, 5, 17, 65, 257];
const LAST_BATCH: u32 = 1024;

const CAUSE: &str = "clones of its `SimpleStateMachine` share mutable state, such as an `Arc<RwLock>`. Implement \
                     `StateMachine` instead: copy the data in `snapshot`, and restore it in place (docs/migrating.md)";

/// See the [module](self).
pub(super) struct CloneWatch {
    node: NodeId,
    /// The number of the current batch, from 1 on.
    batch: u32,
    /// Whether the state was cloned for the previous batch.
    was_cloned: bool,
    pub(super) warning: Option<HealthWarning>,
}

impl CloneWatch {
    pub(super) fn new(node: NodeId) -> Self {
        Self {
            node,
            batch: 1,
            was_cloned: false,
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

    /// Returns the clone, if any, that the caller must pass to [`after_batch`](Self::after_batch).
    pub(super) fn before_batch(&self, replica: &Replica) -> DropOnLargeStack<CloneSample> {
        let is_due = self.was_cloned || SEARCHED_BATCHES.contains(&self.batch);
        if is_due
            && !self.is_finished()
            && let Some(machine) = replica.read_state().machine
            && let Ok(sample) = call_catching_panic(|| machine.clone_sample())
        {
            return DropOnLargeStack(sample);
        }
        DropOnLargeStack(None)
    }

    pub(super) fn after_batch(&mut self, sample: DropOnLargeStack<CloneSample>) {
        self.batch = self.batch.saturating_add(1);
        self.was_cloned = sample.0.is_some();
        let Some(clone) = &sample.0 else {
            return;
        };

        if call_catching_panic(|| clone.has_changed()) == Ok(true) {
            let warning = HealthWarning::replicas_may_differ(CAUSE);
            tracing::warn!(node = %self.node, "{warning}");
            self.warning = Some(warning);
        }
        let _ = call_catching_panic(|| drop(sample));
    }
}
