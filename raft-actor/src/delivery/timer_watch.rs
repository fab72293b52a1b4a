//! Reports a timer that does not work: in a health warning, a metric and the log.
//!
//! Invariant: nothing here is replicated, or decides when the timer fires.

use std::time::{Duration, Instant};

use crate::message::health::ErrorText;
use crate::metrics::{Gauge, Registry};
use crate::{ApplyError, HealthWarning};

/// A problem is reported when it has lasted this long.
const WARNING_DELAY: Duration = Duration::from_secs(30);

/// Why the state machine's deadlines are not being handled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TimerProblem {
    #[error("`on_deadline` was {0}")]
    Refused(ApplyError),
    #[error("the deadline stays due after `on_deadline`")]
    StaysDue,
    #[error("`next_deadline` was {0}")]
    NoDeadline(ApplyError),
}

pub(crate) struct TimerWatch {
    since: Option<Instant>,
    pub(super) warning: Option<HealthWarning>,
    gauge: Gauge,
}

impl TimerWatch {
    pub(super) fn new(metrics: &Registry) -> Self {
        let gauge = metrics.gauge("raft_timer_failing", &[]);
        gauge.set(0.0);
        Self {
            since: None,
            warning: None,
            gauge,
        }
    }

    pub(super) fn update(&mut self, problem: Option<TimerProblem>, now: Instant) {
        self.since = problem.as_ref().and(self.since.or(Some(now)));
        let has_lasted = self.since.is_some_and(|since| now >= since + WARNING_DELAY);
        let warning = problem
            .filter(|_| has_lasted)
            .map(|problem| HealthWarning::TimerFails {
                error: ErrorText::new(&problem.to_string()),
            });
        match (std::mem::replace(&mut self.warning, warning), warning) {
            (None, Some(warning)) => tracing::warn!("{warning}"),
            (Some(_), None) => tracing::info!("the timer works again"),
            _ => return,
        }
        self.gauge.set_count(warning.is_some().into());
    }
}
