//! Compares the states of the replicas.
//!
//! The leader appends a *marker*, an entry without effect. Each node pins its state at that entry, hashes it on another
//! thread, and sends the fingerprint to all peers ([`status`]). Every node then reaches the same [`verdict`]. A node
//! that differs from the majority twice in a row is *outvoted*, and [rebuilds](rebuild) its state.
//!
//! Invariants:
//! - A node whose state came from another node's snapshot is a *copy* until all voters agree. A copy has no vote in
//!   comparisons, and sends no digests. The [note](raft_storage::notes) that marks it as a copy is durable before the
//!   snapshot is.
//! - A node is outvoted only by its own conclusion, or by an operator. It then sends no fingerprint for a later marker.
//! - A fingerprint that differs or fails never stops a node.

mod markers;
mod notes;
mod rebuild;
mod request;
pub(crate) mod set_aside;
mod status;
mod verdict;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_core::{LogId, LogIndex};
use raft_storage::notes::{COPY, FAILED_BATCH, OUTVOTED, TIE};

pub(crate) use self::markers::is_marker;
pub(crate) use self::notes::Notes;
pub(crate) use self::request::CompareReply;
pub use self::request::{Compare, CompareError};
pub(crate) use self::status::ReplicaStatus;
pub use self::verdict::{ComparedMember, Comparison, Verdict};
use crate::group::Group;
use crate::group::ports::{Ports, Task, ToDelivery};
use crate::machine::fingerprint::Parts;
use crate::machine::stack::DropOnLargeStack;
use crate::metrics::{Gauge, Registry};
use crate::report::summary::clean_text;
use crate::{FingerprintWriter, HealthWarning, HistoryKind, PartHash};

/// The name of the fingerprint's part that holds the ledger's digest.
const RESPONSES: &str = "(responses)";
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// How often a node repeats its status to its peers. This is also the shortest time between two comparisons, so that
/// every node sees all results of one comparison before the next comparison replaces them.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);
/// The state at a marker.
pub(crate) struct PinnedState {
    pub(crate) index: LogIndex,
    pub(crate) log_time_ms: u64,
    pub(crate) digest: u128,
    /// The function that hashes the state. The wrapper holds `None` if the state machine has no fingerprints.
    pub(crate) writer: Result<DropOnLargeStack<FingerprintWriter>, String>,
}

/// A node's part in comparisons. See the [module documentation](self).
pub(crate) struct Comparer {
    notes: BTreeMap<String, LogIndex>,
    has_fingerprints: bool,
    /// The markers up to this index are from before this node's current state.
    ignored_through: LogIndex,
    own: ReplicaStatus,
    /// The status that the peers have received last, and when.
    sent: (ReplicaStatus, Instant),
    /// The digest for the fingerprint that is being computed. Dropping the `Arc` cancels the work.
    hashing: Option<(u128, Arc<()>)>,
    /// The newest marker that this node knows, and when this node learned of it.
    marker: (LogIndex, Instant),
    /// The log time of the last marker, or of the state with which this process has started.
    marker_time_ms: u64,
    /// The last marker that this node has appended.
    written: Option<LogId>,
    /// When a comparison was last seen running.
    busy_at: Option<Instant>,
    updated_at: Instant,
    /// The marker of the last comparison, if this node differed from the majority there and is not outvoted yet.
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
            ignored_through: LogIndex::ZERO,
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

    pub(crate) fn note(&self, name: &str) -> Option<LogIndex> {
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
            self.own.newest_marker = index;
            (self.marker, self.busy_at) = ((index, now), Some(now));
        }
    }
}

impl<P: Ports> Group<P> {
    /// Starts to hash the state at a marker, and cancels the work for an earlier one.
    pub(crate) fn on_state_pinned(&mut self, pinned: PinnedState) {
        let (comparer, index) = (&mut self.comparer, pinned.index);
        comparer.marker_time_ms = comparer.marker_time_ms.max(pinned.log_time_ms);
        let is_old = index
            <= comparer
                .ignored_through
                .max(self.view.serving.last_at_start);
        if is_old || comparer.own.is_outvoted {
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

    /// Acts on the verdict for the newest marker. A late result or a membership change can still change that verdict.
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
        let lacks_only_outvoted = found.members.iter().all(|it| {
            it.missing.is_none() || self.is_outvoted(it.id) || !raft.configuration().votes(it.id)
        });
        self.comparer.last = Some(found);
        let decided_at = self.comparer.requests.decided_at;
        // A result does not count if it is about an earlier state of this node, or if an operator has overruled it.
        let Some(is_in_minority) = is_in_minority
            .filter(|_| index > decided_at || index == decided_at && verdict == Verdict::Equal)
        else {
            return;
        };
        match verdict {
            Verdict::Equal => {
                tracing::info!(%index, "the replicas are equal");
                self.comparer.agreed = index;
                self.end_decision();
                self.ports.deliver(ToDelivery::Agreed(index));
                self.comparer.agreement_gauge.set_to_current_time();
                self.set_note(COPY, None);
                self.set_note(TIE, None);
            }
            Verdict::Incomplete => {
                tracing::info!(%index, "no replica differs, but not all voters were compared");
                // The outvoted nodes wait for a snapshot, which a leader does not send during a tie.
                if lacks_only_outvoted {
                    self.set_note(TIE, None);
                }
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
}
