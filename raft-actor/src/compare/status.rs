//! What each node tells its peers about its part in comparisons.
//!
//! A [`ReplicaStatus`] is sent as [`COMPARISON_TAG`] and a MessagePack map, so later versions can add fields. It is sent
//! when it changes and once a second, so a lost frame does not matter.

use bytes::Bytes;
use raft_core::{LogIndex, NodeId};
use serde::{Deserialize, Serialize};

use crate::CodecError;
use crate::group::manage::COMPARISON_TAG;
use crate::machine::fingerprint::Parts;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ReplicaStatus {
    /// The last marker that the sender has applied to its current state since its start, or 0.
    pub(super) marker: LogIndex,
    /// The fingerprint at that marker, or why there is none. It is `None` while the sender computes it.
    pub(super) parts: Option<Result<Parts, String>>,
    /// The version that the sender's state machine supports, if it has fingerprints. Only equal ones are compared.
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

/// An operator's decision which replica is right.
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
