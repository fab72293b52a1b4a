//! Reports a timer that does not work: in a health warning, a metric and the log.
//!
//! Invariant: nothing here is replicated, or decides when the timer fires.

use std::time::{Duration, Instant};

use crate::ApplyError;
use crate::message::error_text::ErrorText;
use crate::metrics::{Gauge, Registry};
use crate::monitoring::HealthWarning;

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
    /// When the problem began, also in log time.
    since: Option<(Instant, u64)>,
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

    pub(super) fn update(&mut self, problem: Option<TimerProblem>, now: Instant, log_time_ms: u64) {
        if problem.is_none() {
            self.since = None;
        } else if self.since.is_none() {
            self.since = Some((now, log_time_ms));
        }

        let has_lasted = self.since.is_some_and(|(since, since_ms)| {
            // A node that applies nothing may only have missed the call that succeeded.
            let applied = Duration::from_millis(log_time_ms.saturating_sub(since_ms));
            let is_current = applied >= WARNING_DELAY / 3
                || matches!(problem, Some(TimerProblem::NoDeadline(_)));
            is_current && now >= since + WARNING_DELAY
        });
        let warning = match problem {
            Some(problem) if has_lasted => Some(HealthWarning::TimerFails {
                error: ErrorText::new(&problem.to_string()),
            }),
            _ => None,
        };

        let previous = std::mem::replace(&mut self.warning, warning);
        match (previous, warning) {
            (None, Some(warning)) => tracing::warn!("{warning}"),
            (Some(_), None) => tracing::info!("the timer works again"),
            _ => return,
        }
        self.gauge.set_count(warning.is_some().into());
    }
}
