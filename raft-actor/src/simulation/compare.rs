//! Lets the simulation request and observe [comparisons](crate::compare).

use std::time::Duration;

use tokio::sync::oneshot::Receiver;

use super::Node;
use crate::group::event::Event;
use crate::{Compare, CompareError, Comparison, HealthWarning};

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
        self.group.comparer.last.as_ref()
    }

    /// The warning about a difference in fingerprints or digests, if there is one.
    #[must_use]
    pub fn difference(&self) -> Option<HealthWarning> {
        self.group
            .comparer
            .warning()
            .or(self.applier.digests.warning())
    }

    /// Whether the state came from another node, and no comparison has confirmed it.
    #[must_use]
    pub fn is_copy(&self) -> bool {
        self.group
            .comparer
            .note(raft_storage::notes::COPY)
            .is_some()
    }

    /// Looks at the state machine, even if the node answers no reads. Returns `None` unless it has the type `S`.
    pub fn inspect<S: 'static, R>(&self, look: impl FnOnce(&S) -> R) -> Option<R> {
        self.applier.replica().machine().map(look)
    }
}
