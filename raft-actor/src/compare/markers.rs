//! Decides when a comparison begins, and for how long it waits for the members.
//!
//! Invariant: a node asks for a further marker only if that can change the verdict. So a lasting tie causes no work.

use std::time::Duration;

use raft_core::{Entry, EntryKind, LogId, LogIndex, NodeId};
use raft_storage::notes::{COPY, TIE};

use super::{ReplicaStatus, STATUS_INTERVAL, Verdict};
use crate::SessionId;
use crate::group::Group;
use crate::group::ports::Ports;
use crate::ledger::Request;

/// A marker is an entry that closes this session. The session never exists, so a marker has no effect in any release.
const MARKER_SESSION: SessionId = SessionId(u64::MAX);
/// How long a comparison waits for a member that is behind and cannot serve.
const MAX_WAIT_FOR_MARKER: Duration = Duration::from_secs(10);
/// How long a comparison waits for a fingerprint. Without a limit, a fingerprint that never finishes would prevent all
/// further comparisons.
const MAX_WAIT_FOR_FINGERPRINT: Duration = Duration::from_secs(24 * 60 * 60);

#[inline]
pub(crate) fn is_marker(entry: &Entry) -> bool {
    entry.data.ends_with(&MARKER_SESSION.0.to_be_bytes())
        && entry.kind == EntryKind::Command
        && matches!(
            Request::decode_borrowed(&entry.data),
            Ok((_, Request::Close { .. }))
        )
}

impl<P: Ports> Group<P> {
    /// Whether a running member has yet to deliver its result for the newest marker.
    pub(super) fn is_comparing(&self) -> bool {
        let ((marker, since), view) = (self.comparer.marker, &self.view);
        let waited = view.now.instant - since;
        let is_awaited = |(id, status): (NodeId, &ReplicaStatus)| {
            if status.is_outvoted || status.marker == marker {
                return !status.is_outvoted && status.parts.is_none();
            }
            let report = view.peers.get(&id).and_then(|peer| peer.report());
            let is_behind = report.map_or(view.serving.progress.index, |it| it.applied) < marker;
            waited < 2 * STATUS_INTERVAL
                || is_behind && (view.can_serve(id) || waited < MAX_WAIT_FOR_MARKER)
        };
        marker > LogIndex::ZERO
            && waited < MAX_WAIT_FOR_FINGERPRINT
            && self.live_statuses().any(is_awaited)
    }

    /// Returns the index after which this node needs a comparison.
    pub(super) fn wanted_marker(&self) -> Option<LogIndex> {
        let (comparer, marker) = (&self.comparer, self.comparer.marker.0);
        // A further comparison can change the verdict only if a member has missed the last comparison, or has been
        // outvoted during a tie.
        let has_changed =
            |(id, it): (NodeId, &ReplicaStatus)| match it.marker < marker.max(LogIndex(1)) {
                true => self.view.can_serve(id),
                false => it.is_outvoted && comparer.note(TIE).is_some(),
            };
        // A node that restarts forgets that it was in the minority, so the other nodes also ask for the next marker.
        let has_minority = comparer
            .last
            .as_ref()
            .is_some_and(|it| it.verdict == Verdict::MinorityDiffers);
        let has_doubt = (has_minority || comparer.note(COPY).or(comparer.note(TIE)).is_some())
            && self.view.can_serve(self.view.id)
            && !self.is_comparing()
            && self.live_statuses().any(has_changed);
        has_doubt
            .then_some(marker)
            .max(comparer.in_minority_at)
            .max(comparer.requests.wanted_marker())
    }

    pub(super) fn write_due_marker(&mut self) {
        let (comparer, now, applied) =
            (&self.comparer, self.view.now.instant, self.ports.applied());
        let is_current =
            self.view.leads() && self.view.raft().is_some_and(|it| it.term() == applied.term);
        if !is_current
            || comparer.own.is_outvoted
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
