//! What each node tells its peers about its part in comparisons.
//!
//! A [`ReplicaStatus`] is sent as [`COMPARISON_TAG`] and a MessagePack map, so later versions can add fields. It is sent
//! when it changes and once a second, so a lost frame does not matter.

use bytes::Bytes;
use raft_core::{LogIndex, NodeId};
use raft_net::Abilities;
use serde::{Deserialize, Serialize};

use super::STATUS_INTERVAL;
use crate::CodecError;
use crate::group::Group;
use crate::group::manage::COMPARISON_TAG;
use crate::group::ports::Ports;
use crate::machine::fingerprint::Parts;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaStatus {
    /// The newest marker that the sender knows. After restarts, it is possible that no running node has a fingerprint
    /// for this marker.
    pub(super) newest_marker: LogIndex,
    /// The last marker that the sender has applied to its current state since its start, or 0.
    pub(super) marker: LogIndex,
    /// The fingerprint at that marker, or why there is none. It is `None` while the sender computes it.
    pub(super) parts: Option<Result<Parts, String>>,
    /// The version that the sender's state machine supports, or `None` if that state machine has no fingerprints. Only
    /// nodes with the same version are compared.
    pub(super) version: Option<u32>,
    /// Whether the sender was a copy at that marker.
    pub(super) is_copy: bool,
    /// Whether the sender is outvoted now.
    pub(super) is_outvoted: bool,
    /// Asks the leader for a marker after this index.
    pub(super) wants_marker_after: Option<LogIndex>,
    /// Asks the leader for a full snapshot that ends after this index.
    pub(super) wants_snapshot_after: Option<LogIndex>,
    /// What an operator has just decided at the sender.
    pub(super) decision: Option<Decision>,
}

/// An operator's decision about which replica is correct.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Decision {
    /// The decision is about the states at this index.
    pub(super) index: LogIndex,
    pub(super) trusted: NodeId,
    /// The nodes that must rebuild their states.
    pub(super) wrong: Vec<NodeId>,
}

impl ReplicaStatus {
    pub(super) fn encode(&self) -> Result<Bytes, CodecError> {
        let mut bytes = COMPARISON_TAG.to_vec();
        rmp_serde::encode::write_named(&mut bytes, self)
            .map_err(|error| CodecError::Encode(error.to_string()))?;
        Ok(bytes.into())
    }

    pub(super) fn decode(data: &[u8]) -> Option<Self> {
        rmp_serde::from_slice(data.strip_prefix(&COMPARISON_TAG)?).ok()
    }
}

impl<P: Ports> Group<P> {
    pub(super) fn replica_status(&self, id: NodeId) -> Option<&ReplicaStatus> {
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
    pub(super) fn live_statuses(&self) -> impl Iterator<Item = (NodeId, &ReplicaStatus)> {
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
                .record_marker(status.newest_marker, self.view.now.instant);
            if let Some(decision) = peer.record.replica.insert(status).decision.clone() {
                self.follow_decision(&decision);
            }
        }
    }

    pub(super) fn send_replica_status(&mut self) {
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
