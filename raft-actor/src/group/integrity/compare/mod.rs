//! Compares the states of the replicas.
//!
//! The leader appends a *marker*, an entry without effect. Each node pins its state at that entry, hashes it on another
//! thread, and sends the fingerprint to all peers ([`exchange`]). Every node then reaches the same [`verdict`], and keeps
//! it as a [finding](findings). An operator can [trust](request) one node, and the others then
//! [rebuild](crate::group::snapshots::rebuild) their states.
//!
//! Invariants:
//! - A majority can be wrong, so no node discards its state on its own judgement.
//! - A node whose fingerprint is in the *minority* does not serve, but otherwise works as usual. A tie or a fingerprint that
//!   fails only causes a warning.
//! - Different [responses](crate::delivery::compare::digests) and an operator's decision make a node *outvoted*, which also
//!   freezes its snapshot and its log. A node in [`doubt`] waits for a comparison before it serves.
//! - A node whose state came from another node's snapshot is a *copy* until all voters agree. A copy has no vote in
//!   comparisons. The [note](raft_storage::notes) that marks it as a copy is durable before the snapshot is.

mod doubt;
mod exchange;
mod findings;
#[cfg(feature = "fuzzing")]
pub(crate) mod fuzz;
mod markers;
mod request;
#[cfg(test)]
mod tests;
mod verdict;

use std::sync::Arc;
use std::time::{Duration, Instant};

use raft_core::{LogId, LogIndex};

pub(crate) use self::request::CompareReply;
use crate::comparison::PartHash;
use crate::group::view::messages::clean_text;
use crate::group::{Group, GroupView, Ports, ReplicaStatus, Task};
use crate::machine::fingerprint::Parts;
use crate::message::compare::Comparison;
use crate::metrics::{Gauge, Registry};
use crate::shared::message::PinnedState;

/// The name of the fingerprint's part that holds the ledger's digest.
const RESPONSES: &str = "(responses)";
const UPDATE_INTERVAL: Duration = Duration::from_millis(100);
/// How often a node repeats its status to its peers. This is also the shortest time between two comparisons, so that
/// every node sees all results of one comparison before the next comparison replaces them.
const STATUS_INTERVAL: Duration = Duration::from_secs(1);

/// A node's part in comparisons. See the [module documentation](self).
pub(crate) struct Comparer {
    /// The markers up to this index are from before this node's current state.
    ignored_through: LogIndex,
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
    /// The last finished comparison.
    last: Option<Comparison>,
    last_at: Option<Instant>,
    /// Since when this node, which is in [`doubt`], has had no voter to compare with.
    without_witness_since: Option<Instant>,
    /// The last entry at which this process has seen the replicas agree.
    agreed: LogIndex,
    /// When the current difference was found, or when this process started.
    differs_since: Instant,
    next_logged_growth_bytes: u64,
    requests: request::Requests,
    agreement_gauge: Gauge,
}

impl Comparer {
    pub(crate) fn new<L>(view: &GroupView<L>, metrics: &Registry) -> Self {
        let now = view.now.instant;
        let is_scheduled = view.has_fingerprints && view.config.compare_every.is_some();
        let agreement_gauge = metrics.gauge("raft_last_agreement_timestamp_seconds", &[]);
        agreement_gauge.set(if is_scheduled { 0.0 } else { -1.0 });

        Self {
            ignored_through: LogIndex::ZERO,
            sent: (ReplicaStatus::default(), now),
            hashing: None,
            marker: (LogIndex::ZERO, now),
            marker_time_ms: view.serving.progress.log_time_ms,
            written: None,
            busy_at: None,
            updated_at: now,
            last: None,
            last_at: None,
            without_witness_since: None,
            agreed: LogIndex::ZERO,
            differs_since: now,
            next_logged_growth_bytes: findings::FIRST_LOGGED_GROWTH_BYTES,
            requests: request::Requests::default(),
            agreement_gauge,
        }
    }

    /// Returns the last finished comparison, and its age if that is known.
    pub(crate) fn last(&self, now: Instant) -> (Option<&Comparison>, Option<Duration>) {
        (self.last.as_ref(), self.last_at.map(|at| now - at))
    }

    /// Records the log time of a marker that this node has applied.
    pub(crate) fn record_marker_time(&mut self, log_time_ms: u64) {
        self.marker_time_ms = self.marker_time_ms.max(log_time_ms);
    }
}

impl<P: Ports> Group<P> {
    fn record_marker(&mut self, index: LogIndex) {
        let now = self.view.now.instant;
        if index > self.comparer.marker.0 {
            self.view.replica_status.newest_marker = index;
            self.comparer.marker = (index, now);
            self.comparer.busy_at = Some(now);
        }
    }

    /// Called when a peer's snapshot, which ends at `last`, replaces the state.
    pub(crate) fn forget_fingerprint(&mut self, last: LogIndex) {
        self.view.replica_status.marker = LogIndex::ZERO;
        self.view.replica_status.parts = None;
        self.comparer.ignored_through = last;
        self.comparer.hashing = None;
    }

    /// Starts to hash the state at a marker, and cancels the work for an earlier one.
    pub(crate) fn on_state_pinned(&mut self, pinned: PinnedState) {
        let index = pinned.index;
        self.comparer.record_marker_time(pinned.log_time_ms);
        if index <= self.comparer.ignored_through {
            return;
        }
        self.record_marker(index);

        let applied = self.ports.applied();
        let view = &mut self.view;
        view.has_fingerprints = !pinned.writer.as_ref().is_ok_and(|it| it.0.is_none());
        view.integrity.set_new_doubt(applied.has_new_doubt);

        let own = &mut view.replica_status;
        own.is_copy = !view.integrity.votes_with_fingerprint();
        own.version = view.has_fingerprints.then_some(applied.supported.machine);
        own.marker = index;
        own.parts = None;

        let token = Arc::new(());
        let requester = Arc::downgrade(&token);
        self.comparer.hashing = Some((pinned.digest, token));

        match pinned.writer.map(|mut writer| writer.0.take()) {
            Ok(Some(writer)) => self.ports.start(Task::Fingerprint {
                index,
                writer,
                pace: self.memory.comparison_pace.clone(),
                requester,
            }),
            Ok(None) => self.on_fingerprint(index, Ok(Parts::new())),
            Err(why) => self.on_fingerprint(index, Err(why)),
        }
    }

    pub(crate) fn on_fingerprint(&mut self, index: LogIndex, mut parts: Result<Parts, String>) {
        if self.view.replica_status.marker != index {
            return;
        }
        let Some((hash, _)) = self.comparer.hashing.take() else {
            return;
        };

        match &mut parts {
            Ok(parts) => {
                parts.insert(RESPONSES.to_owned(), PartHash { rows: 1, hash });
            }
            Err(why) => {
                tracing::warn!(%index, "cannot compare this node's state with the other replicas: {why}");
                *why = clean_text(&format!("its fingerprint has failed: {why}"));
            }
        }
        self.view.replica_status.parts = Some(parts);
    }

    /// Cancels the fingerprint and answers the callers, because the node is stopping.
    pub(crate) fn cancel_comparison(&mut self) {
        self.comparer.hashing = None;
        self.comparer.requests = request::Requests::default();
    }

    /// Advances comparisons and rebuilds. Called on every tick.
    pub(crate) fn compare_replicas(&mut self) {
        let now = self.view.now.instant;
        if !self.view.has_machine || now < self.comparer.updated_at + UPDATE_INTERVAL {
            return;
        }
        self.comparer.updated_at = now;

        self.update_own_status();
        if self.is_comparing() {
            self.comparer.busy_at = Some(now);
        } else {
            self.conclude_comparison();
            // A report must not have the verdict's warning while it still shows the node outside of the minority.
            self.update_own_status();
        }
        self.answer_compare_requests();

        if self.view.life.running().is_some() {
            self.view.replica_status.wants_marker_after =
                self.resolve_doubt().max(self.wanted_marker());
            self.write_due_marker();
            self.log_growth_while_outvoted();
            self.continue_rebuild();
            self.serve_rebuilds();
            self.send_replica_status();
        }
    }
}
