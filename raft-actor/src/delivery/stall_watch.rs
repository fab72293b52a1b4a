//! Notices a cursor whose subscriber runs but makes no progress, for example because its handler never returns.
//!
//! Invariants:
//! - Time counts only while an event waits for a subscriber, and while this thread runs. So an idle log, a pause of the
//!   process and a time without a subscription cause no warning.
//! - A new subscription does not reset the time, so a supervised actor that always fails at one event causes a warning.

use std::time::{Duration, Instant};

use raft_core::{LogIndex, NodeId};

use crate::monitoring::{ErrorText, HealthWarning};

/// How long an event can wait for its subscriber before the node warns.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// At most this much of the time between two checks counts.
const MAX_STEP: Duration = Duration::from_secs(1);

/// What the subscriber of a cursor is doing.
#[derive(Clone, Copy)]
pub(super) struct Work {
    /// The first event that the subscriber has not handled.
    pub(super) event: LogIndex,
    /// A value that changes whenever the subscriber makes progress.
    pub(super) progress: LogIndex,
}

/// Measures for how long the subscribers of one cursor have made no progress.
#[derive(Default)]
pub(super) struct StallWatch {
    progress: LogIndex,
    waited: Duration,
    checked_at: Option<Instant>,
}

impl StallWatch {
    /// Returns a warning if an event has waited too long for the cursor `name`. The first such call logs it.
    pub(super) fn check(
        &mut self,
        node: NodeId,
        name: &str,
        work: Option<Work>,
        now: Instant,
    ) -> Option<HealthWarning> {
        let checked_at = self.checked_at.replace(now);
        let work = work?;
        if work.progress != self.progress {
            self.progress = work.progress;
            self.waited = Duration::ZERO;
            return None;
        }

        let was_stuck = self.waited >= MAX_WAIT;
        if let Some(checked_at) = checked_at {
            self.waited += now.saturating_duration_since(checked_at).min(MAX_STEP);
        }
        if self.waited < MAX_WAIT {
            return None;
        }

        let warning = HealthWarning::SubscriberStuck {
            cursor: ErrorText::new(name),
            index: work.event,
            duration: self.waited,
        };
        if !was_stuck {
            tracing::warn!(%node, "{warning}");
        }
        Some(warning)
    }
}
