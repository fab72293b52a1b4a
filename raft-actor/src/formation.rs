//! How a cluster forms from a list of nodes.
//!
//! A node with a new data folder neither votes nor acknowledges until every listed peer has sent the random id of its
//! own folder. Then the list of these ids is recorded, and never changes. Otherwise, two nodes with empty folders could
//! elect each other although a third one has committed entries, and one of the empty folders is a disk that was lost.
//! The first leader writes the list and a random cluster id into the first entry of the log.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_core::{ClusterId, Incarnation, NodeId};
use serde::{Deserialize, Serialize};

/// The version of the encoding of [`ClusterFormation`].
const VERSION: u8 = 1;

/// The content of the first log entry: the id and the first members of the cluster. It is for tools that read a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterFormation {
    /// The random id of the cluster, chosen by its first leader. After a recovery from a lost majority, the cluster has
    /// a new id.
    pub cluster: ClusterId,
    /// The first members of the cluster, each with the random id of its data folder.
    pub members: BTreeMap<NodeId, Incarnation>,
}

#[derive(Serialize, Deserialize)]
struct Encoded {
    version: u8,
    cluster: serde_bytes::ByteArray<16>,
    members: Vec<(u64, serde_bytes::ByteArray<16>)>,
}

impl ClusterFormation {
    pub(crate) fn encode(&self) -> Bytes {
        let bytes = |number: u128| serde_bytes::ByteArray::new(number.to_be_bytes());
        let encoded = Encoded {
            version: VERSION,
            cluster: bytes(self.cluster.0),
            members: self
                .members
                .iter()
                .map(|(id, folder)| (id.0, bytes(folder.0)))
                .collect(),
        };
        // Encoding plain numbers into memory cannot fail. All nodes would refuse an empty entry.
        rmp_serde::to_vec(&encoded)
            .map(Bytes::from)
            .unwrap_or_default()
    }

    /// Decodes the data of a log entry of kind [`EntryKind::Birth`](raft_core::EntryKind::Birth). Returns `None` if the
    /// data is invalid, or has a format that this program does not know.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let encoded: Encoded = rmp_serde::from_slice(bytes).ok()?;
        let number = |bytes: serde_bytes::ByteArray<16>| u128::from_be_bytes(bytes.into_array());
        let members = encoded.members.into_iter();
        (encoded.version == VERSION).then(|| Self {
            cluster: ClusterId(number(encoded.cluster)),
            members: members
                .map(|(id, folder)| (NodeId(id), Incarnation(number(folder))))
                .collect(),
        })
    }
}

/// The peers that have answered so far.
#[derive(Debug)]
pub(crate) struct Forming {
    listed: Vec<NodeId>,
    heard: BTreeMap<NodeId, Incarnation>,
    /// Whether the list is complete and being recorded.
    pub(crate) recording: bool,
}

impl Forming {
    pub(crate) fn new(own: NodeId, incarnation: Incarnation, listed: Vec<NodeId>) -> Self {
        Self {
            listed,
            heard: BTreeMap::from([(own, incarnation)]),
            recording: false,
        }
    }

    /// A peer has answered. If it answers again with another folder, that one counts.
    pub(crate) fn heard(&mut self, peer: NodeId, incarnation: Incarnation) {
        if !self.recording {
            self.heard.insert(peer, incarnation);
        }
    }

    /// A peer that had answered is gone before the list was complete, or refuses this node.
    pub(crate) fn lost(&mut self, peer: NodeId) {
        if !self.recording {
            self.heard.remove(&peer);
        }
    }

    pub(crate) fn waiting_for(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.listed
            .iter()
            .copied()
            .filter(|id| !self.heard.contains_key(id))
    }

    /// The ids of all data folders, when every peer has answered.
    pub(crate) fn complete(&self) -> Option<BTreeMap<NodeId, Incarnation>> {
        self.waiting_for()
            .next()
            .is_none()
            .then(|| self.heard.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_formation_is_decoded_as_it_was_encoded() {
        let members = [
            (NodeId(1), Incarnation(7)),
            (NodeId(2), Incarnation(u128::MAX)),
        ]
        .into();
        let birth = ClusterFormation {
            cluster: ClusterId(u128::MAX - 5),
            members,
        };
        assert_eq!(ClusterFormation::decode(&birth.encode()), Some(birth));
        assert_eq!(ClusterFormation::decode(b""), None);
        assert_eq!(ClusterFormation::decode(&[0x93, 2, 0xc4, 0, 0x90]), None);
    }

    #[test]
    fn a_cluster_forms_only_when_all_nodes_have_answered() {
        let ids = [1, 2, 3].map(NodeId);
        let mut forming = Forming::new(ids[0], Incarnation(10), ids.to_vec());
        forming.heard(ids[1], Incarnation(20));
        assert_eq!(forming.waiting_for().collect::<Vec<_>>(), [ids[2]]);
        assert_eq!(forming.complete(), None);
        forming.lost(ids[1]);
        forming.heard(ids[2], Incarnation(30));
        assert_eq!(forming.complete(), None);
        forming.heard(ids[1], Incarnation(21));
        assert_eq!(forming.complete().unwrap()[&ids[1]], Incarnation(21));
    }
}
