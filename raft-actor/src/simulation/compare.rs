//! Lets the simulation request and observe [comparisons](crate::group::integrity::compare).

use std::time::Duration;

use tokio::sync::oneshot::Receiver;

use super::Node;
use crate::LogIndex;
use crate::comparison::{Compare, CompareError, Comparison};
use crate::group::event_loop::event::Event;
use crate::monitoring::HealthWarning;

impl Node {
    /// Compares the replicas.
    pub fn compare(
        &mut self,
        now: Duration,
        message: Compare,
    ) -> Receiver<Result<Comparison, CompareError>> {
        self.request(
            now,
            || Err(CompareError::NodeEnded),
            |reply| Event::Compare(message, reply),
        )
    }

    /// The last comparison that this process has finished.
    #[must_use]
    pub fn last_comparison(&self) -> Option<&Comparison> {
        self.group.comparer.last(self.group.view.now.instant).0
    }

    /// The warning about a difference in fingerprints or digests, if there is one.
    #[must_use]
    pub fn difference(&self) -> Option<HealthWarning> {
        self.group
            .comparison_warning()
            .or(self.applier.digests.warning())
    }

    /// Whether the state came from another node, and no comparison has confirmed it.
    #[must_use]
    pub fn is_copy(&self) -> bool {
        self.copied_at().is_some()
    }

    /// The last entry of the snapshot that has made this node a copy.
    #[must_use]
    pub fn copied_at(&self) -> Option<LogIndex> {
        self.group.view.integrity.copied_at()
    }

    /// Whether the node has stored that the replicas differ, or is about to.
    #[must_use]
    pub fn has_noted_difference(&self) -> bool {
        self.group.view.integrity.difference().is_some()
    }

    /// The last entry that the state machine has applied.
    #[must_use]
    pub fn applied_index(&self) -> LogIndex {
        self.applier.replica().last_applied().index
    }

    /// Returns the states that this process has set aside since the last call.
    pub fn take_states_set_aside(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.applier.ports_mut().states_set_aside)
    }

    /// Looks at the state machine, even if the node answers no reads. Returns `None` unless it has the type `S`.
    pub fn inspect<S: 'static, R>(&self, look: impl FnOnce(&S) -> R) -> Option<R> {
        self.applier.replica().read_state().machine().map(look)
    }
}
