//! Keeps a node from serving values that it has lost while it built its state.
//!
//! A node with a new disk has no earlier outcomes to compare with. If its program ignores a field that has a value in the log,
//! or cannot decode a command there, it is *in doubt*, and serves only when a voter has the same state.
//!
//! Invariants:
//! - A node waits only while a voter with the same version serves, and can provide a fingerprint.
//! - Like a copy, a node in doubt has no vote, so new nodes cannot outvote the only one that has the data.

use std::time::Duration;

use raft_core::LogIndex;

use super::verdict::compared_parts;
use crate::group::{Group, Ports, ReplicaStatus};
use crate::machine::fingerprint::Parts;
use crate::shared::integrity::Finding;

/// How long a node waits for another voter to serve. After an election, none does for a moment.
const MAX_WAIT_FOR_WITNESS: Duration = Duration::from_secs(2);

/// Returns the fingerprint of the state at `marker`, if `status` has one.
fn fingerprint_at(status: &ReplicaStatus, marker: LogIndex) -> Option<Parts> {
    let parts = status.parts.as_ref()?.as_ref().ok()?;
    (status.marker == marker).then(|| compared_parts(parts, false))
}

fn cannot_fingerprint(status: &ReplicaStatus) -> bool {
    status
        .parts
        .as_ref()
        .is_some_and(|parts| parts.is_err() || status.version.is_none())
}

impl<P: Ports> Group<P> {
    /// Notes a new doubt, and ends one that is resolved. Returns the index after which this node needs a comparison.
    pub(super) fn resolve_doubt(&mut self) -> Option<LogIndex> {
        let applied = self.ports.applied();
        if !self.view.integrity.has_noted_doubt() {
            self.comparer.without_witness_since = None;
            if applied.has_new_doubt {
                self.record_finding(Finding::DoubtRaised);
            }
            return None;
        }

        let history_end = self.memory.history_end.get();
        let Some(history_end) =
            history_end.filter(|end| *end <= applied.index && self.view.leader().is_some())
        else {
            self.comparer.without_witness_since = None;
            return None;
        };

        let marker = self.view.replica_status.marker;
        let own = if marker > history_end {
            fingerprint_at(&self.view.replica_status, marker)
        } else {
            None
        };
        let witnesses: Vec<_> = self
            .witnesses()
            .map(|it| fingerprint_at(it, marker))
            .collect();
        let is_compared = own.is_some() && witnesses.iter().any(Option::is_some);

        if is_compared && witnesses.contains(&own) {
            tracing::info!("this node serves, because a voter has the same state");
            self.record_finding(Finding::WitnessAgrees);
        } else if is_compared && !self.is_comparing() {
            self.keep_doubt_after_difference(marker);
        } else if witnesses.is_empty() {
            self.end_doubt_without_witness();
        } else {
            self.comparer.without_witness_since = None;
            return (!self.is_comparing()).then_some(self.comparer.marker.0);
        }
        None
    }

    /// Returns the statuses of the voters with which this node can compare its state.
    fn witnesses(&self) -> impl Iterator<Item = &ReplicaStatus> {
        let version = self.ports.applied().supported.machine;
        let can_compare =
            self.view.has_fingerprints && !cannot_fingerprint(&self.view.replica_status);

        self.view
            .other_voters()
            .filter(move |id| can_compare && self.view.can_serve(*id))
            .filter_map(|id| self.view.peers.get(&id))
            .filter(move |peer| peer.connected && peer.abilities.machine_version == version)
            .filter_map(|peer| peer.record.replica.as_ref())
            .filter(|status| !cannot_fingerprint(status))
    }

    fn keep_doubt_after_difference(&mut self, marker: LogIndex) {
        if self.record_difference(Finding::WitnessesDiffer(marker)) {
            tracing::error!(
                index = %marker,
                "this node does not serve, because its state differs from the voters', and its program could not read a field or a \
                 command of the log, which an earlier warning names. Return to the previous program, or keep the old name of a \
                 renamed field with `#[serde(rename)]`. Trusting another node does not correct the program"
            );
        }
    }

    fn end_doubt_without_witness(&mut self) {
        let now = self.view.now.instant;
        let since = *self.comparer.without_witness_since.get_or_insert(now);
        let may_find_one = self.view.has_fingerprints
            && self.view.other_voters().next().is_some()
            && now < since + MAX_WAIT_FOR_WITNESS;

        if !may_find_one && self.record_finding(Finding::NoWitness) {
            tracing::warn!(
                "this node serves without a comparison, because no voter can provide a fingerprint of the same version"
            );
        }
    }
}
