//! Finds out what keeps this node from serving, where its peers cannot see the cause, and warns of a stuck state machine.
//!
//! Invariants:
//! - Nothing here waits for the applier. It publishes what it is doing in the shared memory.
//! - A long job of the library, such as restoring a snapshot, causes no warning.

use std::time::Duration;

use crate::group::view::messages::summary::Obstacle;
use crate::group::{Group, Ports};
use crate::monitoring::HealthWarning;

/// How long the state machine can be blocked before the node warns.
const MAX_BLOCKED_TIME: Duration = Duration::from_secs(10);

impl<P: Ports> Group<P> {
    pub(crate) fn obstacle(&self) -> Option<Obstacle> {
        // The applier of a node that shuts down has stopped on purpose.
        self.view.life.running()?;

        let serving = &self.view.serving;
        if self.health.is_database_locked() {
            return Some(Obstacle::DatabaseLocked);
        }
        if serving.is_converting {
            return Some(Obstacle::Converting);
        }

        // The time is from the last tick, so it counts only if the applier has done nothing since. The applier records
        // activity before it ends a restore or a conversion, so neither is mistaken for a stuck state machine.
        let is_restoring = self.memory.is_restoring();
        let index = self.memory.applying_index();
        if let Some(duration) = self.view.applier_blocked_for()
            && serving.has_seen_activity(self.memory.applier_activity())
        {
            return Some(if is_restoring {
                Obstacle::Restoring { duration }
            } else {
                Obstacle::Blocked { index, duration }
            });
        }

        if let Some(since) = self.health.slow_write_since() {
            let duration = self.view.now.instant.saturating_duration_since(since);
            return Some(Obstacle::DiskStuck { duration });
        }

        self.view
            .integrity
            .is_in_doubt()
            .then_some(Obstacle::InDoubt)
    }

    /// Returns the warning that the current obstacle causes.
    pub(super) fn obstacle_warning(&self) -> Option<HealthWarning> {
        match self.obstacle()? {
            Obstacle::DatabaseLocked => Some(HealthWarning::DatabaseLocked),
            // An outvoted node sets its state aside on the applier's thread.
            Obstacle::Blocked { index: None, .. } if !self.view.integrity.gives_snapshots() => None,
            Obstacle::Blocked { index, duration } if duration >= MAX_BLOCKED_TIME => {
                Some(HealthWarning::StateMachineStuck { index, duration })
            }
            _ => None,
        }
    }
}
