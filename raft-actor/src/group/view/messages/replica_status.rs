//! What each node tells its peers about its part in comparisons.
//!
//! A [`ReplicaStatus`] is sent as [`COMPARISON_TAG`](super::COMPARISON_TAG) and a MessagePack map, so later versions can
//! add fields. It is sent when it changes and once a second, so a lost frame does not matter.

use bytes::Bytes;
use raft_core::{LogIndex, NodeId};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::group::{Group, GroupView, Ports};
use crate::machine::fingerprint::Parts;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaStatus {
    /// The newest marker that the sender knows. After restarts, it is possible that no running node has a fingerprint
    /// for this marker.
    pub(crate) newest_marker: LogIndex,
    /// The last marker that the sender has applied to its current state since its start, or 0.
    pub(crate) marker: LogIndex,
    /// The fingerprint at that marker, or why there is none. It is `None` while the sender computes it.
    pub(crate) parts: Option<Result<Parts, String>>,
    /// The version that the sender's state machine supports, or `None` if that state machine has no fingerprints. Only
    /// nodes with the same version are compared.
    pub(crate) version: Option<u32>,
    /// Whether the sender was a copy or in doubt at that marker.
    pub(crate) is_copy: bool,
    #[serde(rename = "is_outvoted")]
    pub(crate) is_outvoted_or_halted: bool,
    /// Asks the leader for a marker after this index.
    pub(crate) wants_marker_after: Option<LogIndex>,
    /// Asks the leader for a full snapshot that ends after this index.
    pub(crate) wants_snapshot_after: Option<LogIndex>,
    /// What an operator has just decided at the sender.
    pub(crate) decision: Option<Decision>,
    /// Whether the sender waits for the state that an operator has trusted.
    pub(crate) is_rebuilding: bool,
    /// Whether applying has failed on the sender.
    pub(crate) is_halted: bool,
    /// Whether the sender's database is known to be damaged.
    pub(crate) is_damaged: bool,
    /// Whether a majority of the voters has another state than the sender.
    pub(crate) is_in_minority: bool,
    /// Whether the sender has a database, and waits at a command whose variant its program lacks.
    pub(crate) waits_at_variant: bool,
    /// Whether the sender has turned `compare_responses` off. Its fingerprint still has the part for the responses.
    pub(crate) ignores_responses: bool,
    /// Whether the sender waits for its turn to [convert](crate::group::integrity::conversion) its database, or is
    /// converting it.
    pub(crate) wants_conversion: bool,
}

/// An operator's decision about which replica is correct.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Decision {
    /// The decision is about the states at this index.
    pub(crate) index: LogIndex,
    pub(crate) trusted: NodeId,
    /// The nodes that must rebuild their states.
    pub(crate) wrong: Vec<NodeId>,
}

impl ReplicaStatus {
    /// Whether the sender applies nothing, and therefore reaches no further marker.
    pub(crate) fn is_paused(&self) -> bool {
        self.is_rebuilding || self.is_halted || self.waits_at_variant
    }
}

impl<P: Ports> Group<P> {
    /// Derives the flags that the peers, the reports and the metrics have for this node.
    pub(crate) fn update_own_status(&mut self) {
        let applied = self.ports.applied();
        let integrity = &mut self.view.integrity;
        integrity.set_halted(applied.is_halted);

        let own = &mut self.view.replica_status;
        own.is_halted = integrity.is_halted();
        own.is_outvoted_or_halted = integrity.is_outvoted_or_halted();
        own.is_rebuilding = integrity.is_rebuilding();
        own.is_in_minority = integrity.is_in_minority();
        own.is_damaged = integrity.has_damaged_database();
        own.wants_conversion = self.memory.wants_conversion() && !own.is_damaged;
        own.ignores_responses = !self.view.config.compare_responses;
        own.waits_at_variant = applied.waits_at_variant && self.view.is_on_disk;

        let gauge = &self.metrics.node.outvoted;
        gauge.set(own.is_outvoted_or_halted.into());
    }
}

impl<L> GroupView<L> {
    pub(crate) fn status_of(&self, id: NodeId) -> Option<&ReplicaStatus> {
        match self.peers.get(&id) {
            Some(peer) => peer.record.replica.as_ref(),
            None if id == self.id => Some(&self.replica_status),
            None => None,
        }
    }

    /// Returns the statuses of this node, and of the members that are running.
    pub(crate) fn live_statuses(&self) -> impl Iterator<Item = (NodeId, &ReplicaStatus)> {
        self.peers
            .iter()
            .filter(|(id, peer)| !peer.is_provisional && self.has_reported(**id))
            .map(|(id, _)| *id)
            .chain([self.id])
            .filter_map(|id| Some((id, self.status_of(id)?)))
    }

    pub(crate) fn is_outvoted_or_halted(&self, id: NodeId) -> bool {
        self.status_of(id)
            .is_some_and(|it| it.is_outvoted_or_halted)
    }

    /// Whether member `id` waits at a variant, although it has the same program as member `other`, which does not wait.
    pub(crate) fn waits_at_removed_variant(&self, id: NodeId, other: NodeId) -> bool {
        let waits = |id| self.status_of(id).map(|it| it.waits_at_variant);
        let abilities = |id| match self.peers.get(&id) {
            Some(peer) => peer.abilities,
            None => self.abilities(),
        };

        waits(id) == Some(true)
            && waits(other) == Some(false)
            && abilities(id).has_same_program(&abilities(other))
    }

    pub(crate) fn has_damaged_database(&self, id: NodeId) -> bool {
        self.status_of(id).is_some_and(|it| it.is_damaged)
    }

    pub(crate) fn is_in_minority(&self, id: NodeId) -> bool {
        self.status_of(id).is_some_and(|it| it.is_in_minority)
    }

    /// Returns `None` if the member has not sent its status yet.
    pub(crate) fn wants_conversion(&self, id: NodeId) -> Option<bool> {
        self.status_of(id).map(|it| it.wants_conversion)
    }
}

pub(crate) fn encode(tag: [u8; 2], value: &impl Serialize) -> Bytes {
    let mut bytes = tag.to_vec();
    rmp_serde::encode::write_named(&mut bytes, value)
        .expect("plain values can be encoded into memory");
    bytes.into()
}

pub(crate) fn decode<T: DeserializeOwned>(tag: [u8; 2], data: &[u8]) -> Option<T> {
    rmp_serde::from_slice(data.strip_prefix(&tag)?).ok()
}
