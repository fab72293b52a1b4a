//! Compares the states of the replicas.
//!
//! The leader appends a *marker*, an entry without effect. Each node pins its state at that entry, hashes it on another
//! thread, and sends the fingerprint to all peers ([`status`]). Every node then reaches the same [`verdict`]. A node
//! that differs from the majority twice in a row is *outvoted*, and [rebuilds](rebuild) its state.
//!
//! Invariants:
//! - A node whose state came from another node's snapshot is a *copy* until all voters agree. It has no vote, and sends
//!   no digests. Its [note](raft_storage::notes) is durable before the snapshot is.
//! - A node is outvoted only by its own conclusion, or by an operator. It then sends no fingerprint for a later marker.
//! - A fingerprint never ends a node.

mod notes;
mod rebuild;
mod request;
pub(crate) mod set_aside;
mod status;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_core::{Entry, EntryKind, LogId, LogIndex, NodeId};
use raft_net::Abilities;
use raft_storage::notes::{COPY, FAILED_BATCH, OUTVOTED, TIE};

pub(crate) use self::notes::Notes;
pub(crate) use self::request::CompareReply;
pub use self::request::{Compare, CompareError};
pub(crate) use self::status::ReplicaStatus;
pub use self::verdict::{ComparedMember, Comparison, Verdict};
use crate::group::Group;
use crate::group::ports::{Ports, Task};
use crate::ledger::Request;
use crate::machine::fingerprint::Parts;
use crate::machine::stack::DropOnLargeStack;
use crate::metrics::{Gauge, Registry};
use crate::report::summary::clean_text;
use crate::{FingerprintWriter, HealthWarning, HistoryKind, PartHash, SessionId};

/// A marker closes this session, which never exists. So it has no effect in any release.
const MARKER_SESSION: SessionId = SessionId(u64::MAX);
/// The part that holds the ledger's digest.
const RESPONSES: &str = "(responses)";
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// How often the status is repeated. It is also the shortest time between two comparisons, so that every node sees all
/// results of one comparison before the next one replaces them.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// How long a comparison waits for a member that is behind and cannot serve.
const MAX_WAIT_FOR_MARKER: Duration = Duration::from_secs(10);
/// How long a comparison waits for a fingerprint. Without a limit, one that hangs would prevent all further comparisons.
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

/// The state at a marker.
pub(crate) struct PinnedState {
    pub(crate) index: LogIndex,
    pub(crate) log_time_ms: u64,
    pub(crate) digest: u128,
    /// It holds `None` if the state machine has no fingerprints.
    pub(crate) writer: Result<DropOnLargeStack<FingerprintWriter>, String>,
}

/// A node's part in comparisons. See the [module documentation](self).
pub(crate) struct Comparer {
    notes: BTreeMap<String, LogIndex>,
    has_fingerprints: bool,
    /// The markers up to this index are from before the start of this process, or before its current state.
    ignored_through: LogIndex,
    own: ReplicaStatus,
    /// The status that the peers have received last, and when.
    sent: (ReplicaStatus, Instant),
    /// The digest for the fingerprint that is being computed. Dropping the `Arc` cancels the work.
    hashing: Option<(u128, Arc<()>)>,
    /// The newest marker that is known, and since when.
    marker: (LogIndex, Instant),
    /// The log time of the last marker, or of the state with which this process has started.
    marker_time_ms: u64,
    /// The last marker that this node has appended.
    written: Option<LogId>,
    /// When a comparison was last seen running.
    busy_at: Option<Instant>,
    updated_at: Instant,
    /// The marker at which this node has differed from the majority for the first time in a row.
    in_minority_at: Option<LogIndex>,
    /// The last marker at which all voters agreed.
    agreed: LogIndex,
    /// The last finished comparison.
    pub(crate) last: Option<Comparison>,
    requests: request::Requests,
    rebuild: rebuild::Rebuild,
    outvoted_gauge: Gauge,
    agreement_gauge: Gauge,
}

impl Comparer {
    pub(crate) fn new<L>(
        view: &crate::view::GroupView<L>,
        notes: BTreeMap<String, LogIndex>,
        has_fingerprints: bool,
        last_index: LogIndex,
        metrics: &Registry,
    ) -> Self {
        let (now, is_scheduled) = (
            view.now.instant,
            has_fingerprints && view.config.compare_every.is_some(),
        );
        let agreement_gauge = metrics.gauge("raft_last_agreement_timestamp_seconds", &[]);
        agreement_gauge.set(if is_scheduled { 0.0 } else { -1.0 });
        Self {
            notes,
            has_fingerprints,
            ignored_through: last_index,
            own: ReplicaStatus::default(),
            sent: (ReplicaStatus::default(), now),
            hashing: None,
            marker: (LogIndex::ZERO, now),
            marker_time_ms: view.serving.progress.log_time_ms,
            written: None,
            busy_at: None,
            updated_at: now,
            in_minority_at: None,
            agreed: LogIndex::ZERO,
            last: None,
            requests: request::Requests::default(),
            rebuild: rebuild::Rebuild::default(),
            outvoted_gauge: metrics.gauge("raft_outvoted", &[]),
            agreement_gauge,
        }
    }

    fn note(&self, name: &str) -> Option<LogIndex> {
        self.notes.get(name).copied()
    }

    pub(crate) fn warning(&self) -> Option<HealthWarning> {
        let (agreed, is_rebuilding) = (self.agreed, self.rebuild.is_active());
        let outvoted = self.note(OUTVOTED).map(|index| HealthWarning::Outvoted {
            index,
            is_rebuilding,
        });
        outvoted.or(self
            .note(TIE)
            .map(|index| HealthWarning::ReplicasDiffer { agreed, index }))
    }

    fn record_marker(&mut self, index: LogIndex, now: Instant) {
        if index > self.marker.0 {
            (self.marker, self.busy_at) = ((index, now), Some(now));
        }
    }
}

impl<P: Ports> Group<P> {
    fn replica_status(&self, id: NodeId) -> Option<&ReplicaStatus> {
        match self.view.peers.get(&id) {
            Some(peer) => peer
                .record
                .replica
                .as_ref()
                .filter(|_| peer.abilities.has(Abilities::COMPARISONS)),
            None => (id == self.view.id).then_some(&self.comparer.own),
        }
    }

    /// Returns the statuses of this node, and of the members that are running.
    fn live_statuses(&self) -> impl Iterator<Item = (NodeId, &ReplicaStatus)> {
        let peers = self
            .view
            .peers
            .iter()
            .filter(|(id, peer)| !peer.is_provisional && self.view.has_reported(**id));
        let ids = peers.map(|(id, _)| *id).chain([self.view.id]);
        ids.filter_map(|id| Some((id, self.replica_status(id)?)))
    }

    pub(crate) fn is_outvoted(&self, id: NodeId) -> bool {
        self.replica_status(id).is_some_and(|it| it.is_outvoted)
    }

    pub(crate) fn receive_replica_status(&mut self, from: NodeId, data: &[u8]) {
        if let Some(peer) = self
            .view
            .peers
            .get_mut(&from)
            .filter(|peer| !peer.is_provisional)
            && self.view.life.running().is_some()
            && let Some(status) = ReplicaStatus::decode(data)
        {
            self.comparer
                .record_marker(status.marker, self.view.now.instant);
            if let Some(decision) = peer.record.replica.insert(status).decision.clone() {
                self.follow_decision(&decision);
            }
        }
    }

    /// Starts to hash the state at a marker, and cancels the work for an earlier one.
    pub(crate) fn on_state_pinned(&mut self, pinned: PinnedState) {
        let (comparer, index) = (&mut self.comparer, pinned.index);
        comparer.marker_time_ms = comparer.marker_time_ms.max(pinned.log_time_ms);
        if index <= comparer.ignored_through || comparer.own.is_outvoted {
            return;
        }
        comparer.record_marker(index, self.view.now.instant);
        comparer.has_fingerprints = !pinned.writer.as_ref().is_ok_and(|it| it.0.is_none());
        comparer.own.is_copy = comparer.note(COPY).is_some();
        comparer.own.version = comparer
            .has_fingerprints
            .then_some(self.ports.applied().supported.machine);
        (comparer.own.marker, comparer.own.parts) = (index, None);
        let requester = Arc::downgrade(&comparer.hashing.insert((pinned.digest, Arc::default())).1);
        let bytes_per_second = self.view.config.max_snapshot_bytes_per_second;
        match pinned.writer.map(|mut it| it.0.take()) {
            Ok(Some(writer)) => self.ports.start(Task::Fingerprint {
                index,
                writer,
                bytes_per_second,
                requester,
            }),
            other => self.on_fingerprint(index, other.map(|_| Parts::new())),
        }
    }

    pub(crate) fn on_fingerprint(&mut self, index: LogIndex, mut parts: Result<Parts, String>) {
        let comparer = &mut self.comparer;
        let Some((hash, _)) = comparer.hashing.take_if(|_| comparer.own.marker == index) else {
            return;
        };
        match &mut parts {
            Ok(parts) => drop(parts.insert(RESPONSES.to_owned(), PartHash { rows: 1, hash })),
            Err(why) => {
                tracing::warn!(%index, "cannot compare this node's state with the other replicas: {why}");
                *why = clean_text(&format!("its fingerprint has failed: {why}"));
            }
        }
        comparer.own.parts = Some(parts);
    }

    /// Cancels the fingerprint and answers the callers, because the node is stopping.
    pub(crate) fn cancel_comparison(&mut self) {
        (self.comparer.hashing, self.comparer.requests) = Default::default();
    }

    /// Advances comparisons and rebuilds. Called on every tick.
    pub(crate) fn compare_replicas(&mut self) {
        let now = self.view.now.instant;
        if !self.incoming_snapshots.has_machine || now < self.comparer.updated_at + UPDATE_INTERVAL
        {
            return;
        }
        self.comparer.updated_at = now;
        if self
            .comparer
            .note(FAILED_BATCH)
            .is_some_and(|last| last <= self.ports.applied().index)
        {
            self.set_note(FAILED_BATCH, None);
        }
        if self.is_comparing() {
            self.comparer.busy_at = Some(now);
        } else {
            self.conclude_comparison();
        }
        self.answer_compare_requests();
        if self.view.life.running().is_some() {
            self.comparer.own.wants_marker_after = self.wanted_marker();
            self.write_due_marker();
            self.continue_rebuild();
            self.serve_rebuilds();
            self.send_replica_status();
        }
    }

    /// Whether a running member has yet to deliver its result for the newest marker.
    fn is_comparing(&self) -> bool {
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

    /// Acts on the verdict for the newest marker. A late result or a change of the members can change it again.
    fn conclude_comparison(&mut self) {
        let (index, id) = (self.comparer.marker.0, self.view.id);
        let Some(raft) = self
            .view
            .life
            .running()
            .filter(|it| index > LogIndex::ZERO && it.configuration().contains(id))
        else {
            return;
        };
        let found = Comparison::of(index, raft.configuration(), |id| self.replica_status(id));
        // A member forgets its result when it restarts, which must not change the verdict.
        let has_lost = |old: &ComparedMember| {
            found
                .members
                .iter()
                .any(|it| it.id == old.id && it.missing.is_some())
        };
        let last = self
            .comparer
            .last
            .as_ref()
            .filter(|last| last.index == index);
        if last.is_some_and(|last| {
            last.compared().eq(found.compared()) && last.verdict == found.verdict
                || last.compared().any(has_lost)
        }) {
            return;
        }
        let (verdict, parts) = (found.verdict, found.describe_parts());
        let is_in_minority = found
            .compared()
            .find(|it| it.id == id)
            .map(|it| it.is_in_minority);
        self.comparer.last = Some(found);
        // A result does not count if it is about an earlier state of this node, or if an operator has overruled it.
        let Some(is_in_minority) =
            is_in_minority.filter(|_| index > self.comparer.requests.decided_at)
        else {
            return;
        };
        match verdict {
            Verdict::Equal => {
                tracing::info!(%index, "the replicas are equal");
                self.comparer.agreed = index;
                self.comparer.agreement_gauge.set_to_current_time();
                self.set_note(COPY, None);
                self.set_note(TIE, None);
            }
            Verdict::Incomplete => {
                tracing::info!(%index, "no replica differs, but not all voters were compared")
            }
            Verdict::MinorityDiffers => {
                tracing::warn!(%index, "a minority of the replicas differs in {parts}");
                self.set_note(TIE, None);
            }
            Verdict::Tie => {
                tracing::error!(%index, "the replicas differ in {parts}, and no majority agrees: replace no node, and run `raftctl compare`");
                self.set_note(TIE, self.comparer.note(TIE).or(Some(index)));
            }
        }
        match self.comparer.in_minority_at.take() {
            Some(first) if is_in_minority && first < index => {
                self.become_outvoted(index, &format!("it differs from the majority in {parts}"))
            }
            _ => {
                self.comparer.in_minority_at =
                    (is_in_minority && !self.comparer.own.is_outvoted).then_some(index)
            }
        }
    }

    /// Stops using this node's state, which was found wrong at `index`.
    pub(crate) fn become_outvoted(&mut self, index: LogIndex, why: &str) {
        if self.incoming_snapshots.has_machine && !self.comparer.own.is_outvoted {
            tracing::error!(%index, "this node no longer uses its state, because {why}");
            self.record(HistoryKind::Outvoted, self.view.id, why, None);
            (self.comparer.hashing, self.comparer.in_minority_at) = (None, None);
            self.set_note(OUTVOTED, Some(index));
        }
    }

    /// Returns the index after which this node needs a comparison.
    fn wanted_marker(&self) -> Option<LogIndex> {
        let (comparer, marker) = (&self.comparer, self.comparer.marker.0);
        // A further comparison can settle a doubt only if a member has missed the last one.
        let has_missed = |(id, it): (NodeId, &ReplicaStatus)| {
            it.marker < marker.max(LogIndex(1)) && self.view.can_serve(id)
        };
        let has_doubt = comparer.note(COPY).or(comparer.note(TIE)).is_some()
            && self.view.can_serve(self.view.id)
            && !self.is_comparing()
            && self.live_statuses().any(has_missed);
        has_doubt
            .then_some(marker)
            .max(comparer.in_minority_at)
            .max(comparer.requests.wanted_marker())
    }

    fn write_due_marker(&mut self) {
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

    fn send_replica_status(&mut self) {
        let (comparer, now) = (&mut self.comparer, self.view.now.instant);
        if comparer.own == comparer.sent.0 && now < comparer.sent.1 + STATUS_INTERVAL {
            return;
        }
        comparer.sent = (comparer.own.clone(), now);
        for id in Vec::from_iter(self.view.peers.keys().copied()) {
            self.send_replica_status_to(id);
        }
    }

    pub(crate) fn send_replica_status_to(&mut self, id: NodeId) {
        if self.incoming_snapshots.has_machine
            && self
                .view
                .peers
                .get(&id)
                .is_some_and(|peer| peer.abilities.has(Abilities::COMPARISONS))
        {
            self.send_without_answer(id, self.comparer.own.encode());
        }
    }
}
