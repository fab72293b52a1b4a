//! Decides when a comparison begins, and for how long it waits for the members.
//!
//! Invariant: the pauses between the comparisons of a lasting difference double, so that difference causes little work.

use std::time::Duration;

use raft_core::{LogId, LogIndex, NodeId};
use raft_net::Abilities;

use super::{ReplicaStatus, STATUS_INTERVAL};
use crate::group::Group;
use crate::group::event_loop::ports::Ports;
use crate::ledger::empty::MARKER_SESSION;

/// How long a comparison waits for the next status of a member.
const MAX_WAIT_FOR_STATUS: Duration = STATUS_INTERVAL.saturating_mul(2);
/// How long a comparison waits for a member that is behind and cannot serve.
const MAX_WAIT_FOR_MARKER: Duration = Duration::from_secs(10);
/// How long a comparison waits for a fingerprint. Without a limit, a fingerprint that never finishes would prevent all
/// further comparisons.
const MAX_WAIT_FOR_FINGERPRINT: Duration = Duration::from_secs(24 * 60 * 60);
/// The shortest pause before a difference is checked again.
const MIN_RECHECK_PAUSE: Duration = Duration::from_secs(5);

impl<P: Ports> Group<P> {
    /// Whether a running member has yet to deliver its result for the newest marker.
    pub(super) fn is_comparing(&self) -> bool {
        let ((marker, since), view) = (self.comparer.marker, &self.view);
        let waited = view.now.instant - since;
        let is_awaited = |(id, status): (NodeId, &ReplicaStatus)| {
            if status.is_paused() || status.marker == marker {
                return !status.is_paused() && status.parts.is_none();
            }
            let report = view.peers.get(&id).and_then(|peer| peer.report());
            let is_behind = report.map_or(view.serving.progress.index, |it| it.applied) < marker;
            waited < MAX_WAIT_FOR_STATUS
                || is_behind && (view.can_serve(id) || waited < MAX_WAIT_FOR_MARKER)
        };
        // A node ignores the statuses that arrive before its cluster is created, so it may not have one from each peer.
        let lacks_status = view.peers.values().any(|peer| {
            peer.connected
                && !peer.is_provisional
                && peer.abilities.has(Abilities::COMPARISONS)
                && peer.record.replica.is_none()
        });
        marker > LogIndex::ZERO
            && waited < MAX_WAIT_FOR_FINGERPRINT
            && (lacks_status && waited < MAX_WAIT_FOR_STATUS
                || self.live_statuses().any(is_awaited))
    }

    /// Returns the index after which this node needs a comparison.
    pub(super) fn wanted_marker(&self) -> Option<LogIndex> {
        let comparer = &self.comparer;
        let marker = self.comparer.marker.0;
        let notes = self.notes.summary();
        let view = &self.view;
        let differs = notes.differs_at.is_some();
        // The verdict probably changes if a member has missed the last comparison, or has begun a rebuild since.
        let has_changed =
            |(id, it): (NodeId, &ReplicaStatus)| match it.marker < marker.max(LogIndex(1)) {
                true => view.can_serve(id),
                false => it.is_rebuilding && differs,
            };
        let has_doubt = (notes.is_copy || differs)
            && view.can_serve(view.id)
            && self.live_statuses().any(has_changed);
        // A command or an edit can also end a difference.
        let since = comparer.findings.differs_since;
        let checked_at = comparer.busy_at.map_or(since, |at| at.max(since));
        let is_recheck_due = differs
            && !notes.is_rebuilding
            && view.now.instant >= checked_at + MIN_RECHECK_PAUSE.max(checked_at - since);
        ((has_doubt || is_recheck_due) && !self.is_comparing())
            .then_some(marker)
            .max(comparer.requests.wanted_marker())
    }

    pub(super) fn write_due_marker(&mut self) {
        let comparer = &self.comparer;
        let now = self.view.now.instant;
        let applied = self.ports.applied();
        let is_current =
            self.view.leads() && self.view.raft().is_some_and(|it| it.term() == applied.term);
        if !is_current
            || comparer.own.is_paused()
            || comparer
                .busy_at
                .is_some_and(|at| now < at + STATUS_INTERVAL)
        {
            return;
        }
        let newest = comparer.marker.0;
        let is_wanted = self
            .live_statuses()
            .any(|(_, it)| it.wants_marker_after >= Some(newest));
        // The periods are fixed in log time, so restarts and elections do not postpone a comparison.
        let every = self
            .view
            .config
            .compare_every
            .filter(|_| comparer.has_fingerprints);
        let period = |time_ms| every.map(|every| u128::from(time_ms) / every.as_millis());
        let is_due = period(comparer.marker_time_ms) < period(self.log_time_ms());
        let is_pending = self.comparer.written > Some(LogId::new(applied.term, applied.index));
        if (is_wanted || is_due) && !is_pending {
            self.comparer.written = self.write_empty_entry(MARKER_SESSION);
            self.comparer.busy_at = Some(now);
        }
    }
}
