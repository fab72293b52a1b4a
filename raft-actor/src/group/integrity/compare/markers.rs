//! Decides when a comparison begins, and for how long it waits for the members.
//!
//! Invariant: the pauses between the comparisons of a lasting difference double, so that difference causes little work.

use std::time::Duration;

use raft_core::{LogId, LogIndex, NodeId};

use super::STATUS_INTERVAL;
use crate::group::{Group, Ports, ReplicaStatus};
use crate::ledger::empty::MARKER_SESSION;

/// How long a comparison waits for the next status of a member.
const MAX_WAIT_FOR_STATUS: Duration = STATUS_INTERVAL.saturating_mul(2);
/// How long a comparison waits for a member that is behind and cannot serve.
const MAX_WAIT_FOR_MARKER: Duration = Duration::from_secs(10);
/// How long a comparison waits for a fingerprint. Without a limit, a fingerprint that never finishes would prevent all
/// further comparisons.
const MAX_WAIT_FOR_FINGERPRINT: Duration = Duration::from_hours(24);
/// The shortest pause before a difference is checked again.
const MIN_RECHECK_PAUSE: Duration = Duration::from_secs(5);

impl<P: Ports> Group<P> {
    /// Whether a running member has yet to deliver its result for the newest marker.
    pub(crate) fn is_comparing(&self) -> bool {
        let view = &self.view;
        let (marker, since) = self.comparer.marker;
        let waited = view.now.instant - since;

        let is_awaited = |(id, status): (NodeId, &ReplicaStatus)| {
            if status.is_paused() {
                return false;
            }
            if status.marker == marker {
                return status.parts.is_none();
            }

            let report = view.report_of(id);
            let is_behind = report.map_or(view.serving.progress.index, |it| it.applied) < marker;
            waited < MAX_WAIT_FOR_STATUS
                || (is_behind && (view.can_serve(id) || waited < MAX_WAIT_FOR_MARKER))
        };

        // A node ignores the statuses that arrive before its cluster is created, so it may not have one from each peer.
        let lacks_status = view
            .peers
            .values()
            .any(|peer| peer.connected && !peer.is_provisional && peer.record.replica.is_none());
        let awaits_status = lacks_status && waited < MAX_WAIT_FOR_STATUS;

        marker > LogIndex::ZERO
            && waited < MAX_WAIT_FOR_FINGERPRINT
            && (awaits_status || self.view.live_statuses().any(is_awaited))
    }

    /// Returns the index after which this node needs a comparison.
    pub(super) fn wanted_marker(&self) -> Option<LogIndex> {
        let comparer = &self.comparer;
        let (marker, _) = comparer.marker;
        let view = &self.view;
        let integrity = &view.integrity;
        let differs = integrity.difference().is_some();

        // A node in the minority does not serve, but has the most to gain, for example during a rolling upgrade.
        let can_take_part = |id| {
            view.can_serve(id)
                || (id == view.id && integrity.is_in_minority() && view.has_recent_state())
        };

        // The verdict probably changes if a member has missed the last comparison, or has begun a rebuild since.
        let has_changed = |(id, status): (NodeId, &ReplicaStatus)| {
            if status.marker < marker.max(LogIndex(1)) {
                can_take_part(id)
            } else {
                status.is_rebuilding && differs
            }
        };
        let may_change = (integrity.copied_at().is_some() || differs)
            && can_take_part(view.id)
            && self.view.live_statuses().any(has_changed);

        // A command or an edit can also end a difference.
        let since = comparer.differs_since;
        let checked_at = comparer.busy_at.map_or(since, |at| at.max(since));
        let is_recheck_due = differs
            && !integrity.is_rebuilding()
            && view.now.instant >= checked_at + MIN_RECHECK_PAUSE.max(checked_at - since);

        let requested = comparer.requests.wanted_marker();
        if (may_change || is_recheck_due) && !self.is_comparing() {
            requested.max(Some(marker))
        } else {
            requested
        }
    }

    pub(super) fn write_due_marker(&mut self) {
        let comparer = &self.comparer;
        let now = self.view.now.instant;
        let applied = self.ports.applied();
        let is_current = self.view.leads() && self.view.term() == applied.term;
        let was_just_busy = comparer
            .busy_at
            .is_some_and(|at| now < at + STATUS_INTERVAL);
        if !is_current || self.view.replica_status.is_paused() || was_just_busy {
            return;
        }

        let (newest, _) = comparer.marker;
        let is_wanted = self
            .view
            .live_statuses()
            .filter_map(|(_, status)| status.wants_marker_after)
            .any(|index| index >= newest);

        // The periods are fixed in log time, so restarts and elections do not postpone a comparison.
        let now_ms = self.log_time_ms();
        let is_due = match self.view.config.compare_every {
            Some(every) if self.view.has_fingerprints => {
                let period = |time_ms: u64| u128::from(time_ms) / every.as_millis();
                period(self.comparer.marker_time_ms) < period(now_ms)
            }
            _ => false,
        };

        let is_pending = self
            .comparer
            .written
            .is_some_and(|written| written > LogId::new(applied.term, applied.index));
        if (is_wanted || is_due) && !is_pending {
            self.comparer.written = self.write_empty_entry(MARKER_SESSION);
            self.comparer.busy_at = Some(now);
        }
    }
}
