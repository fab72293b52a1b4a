//! How a cluster forms from a list of nodes, and how a node learns the cluster's id.
//!
//! A node with a new data folder neither votes nor acknowledges until every listed peer has sent the random id of its
//! own folder. Then the list of these ids is recorded, and never changes. Otherwise, two nodes with empty folders could
//! elect each other although a third one has committed entries, and one of the empty folders is a disk that was lost.
//! The first leader writes the list and a random cluster id into the first entry of the log.
//!
//! A majority can commit that entry while a listed node is offline, and the members can change before that node
//! returns. It would then wait for a peer that no longer exists, or refuse a leader that is not in its list. So the other
//! first members send it the content of the entry, which replaces the answers of its peers. If none of them remains, the
//! node must join again.

use std::collections::BTreeMap;

use bytes::Bytes;
use raft_core::membership::Configuration;
use raft_core::{ClusterId, Entry, EntryKind, Incarnation, LogIndex, NodeId, Raft, Recovered};
use raft_net::Abilities;
use raft_storage::{MetadataUpdate, ReadEntries, StorageError};
use serde::{Deserialize, Serialize};

use crate::NodeFailure;
use crate::group::view::members::initial_configuration;
use crate::group::view::messages::FORMATION_TAG;
use crate::group::{AfterMetadataWrite, Group, Lifecycle, Peer, Ports, Task};
use crate::shared::link::Link;

/// The version of the encoding of [`ClusterFormation`].
const ENCODING_VERSION: u8 = 1;

/// The content of the first log entry: the cluster's id and its first members. This type is for tools that read a log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterFormation {
    /// The random id of the cluster, chosen by its first leader. After a recovery from a lost majority, the cluster has
    /// a new id.
    pub cluster: ClusterId,
    /// The first members of the cluster, each with the random id of its data folder.
    pub members: BTreeMap<NodeId, Incarnation>,
}

#[derive(Serialize, Deserialize)]
struct EncodedFormation {
    version: u8,
    cluster: serde_bytes::ByteArray<16>,
    members: Vec<(u64, serde_bytes::ByteArray<16>)>,
}

impl ClusterFormation {
    pub(crate) fn encode(&self) -> Bytes {
        let bytes = |number: u128| serde_bytes::ByteArray::new(number.to_be_bytes());
        let encoded = EncodedFormation {
            version: ENCODING_VERSION,
            cluster: bytes(self.cluster.0),
            members: self
                .members
                .iter()
                .map(|(id, folder)| (id.0, bytes(folder.0)))
                .collect(),
        };

        // Encoding plain numbers into memory cannot fail. If it did, all nodes would refuse the resulting empty entry.
        rmp_serde::to_vec(&encoded)
            .map(Bytes::from)
            .unwrap_or_default()
    }

    /// Decodes the data of a log entry of kind [`EntryKind::Birth`](raft_core::EntryKind::Birth). Returns `None` if the
    /// data is invalid, or has a format that this version does not know.
    #[must_use]
    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let encoded: EncodedFormation = rmp_serde::from_slice(bytes).ok()?;
        if encoded.version != ENCODING_VERSION {
            return None;
        }

        let number = |bytes: serde_bytes::ByteArray<16>| u128::from_be_bytes(bytes.into_array());
        Some(Self {
            cluster: ClusterId(number(encoded.cluster)),
            members: encoded
                .members
                .into_iter()
                .map(|(id, folder)| (NodeId(id), Incarnation(number(folder))))
                .collect(),
        })
    }
}

impl<P: Ports> Group<P> {
    /// Writes the list of members to disk once every configured peer has answered with this node's cluster name. After
    /// that, the node starts Raft.
    pub(crate) fn form_cluster(&mut self) {
        let Lifecycle::Forming { forming, .. } = &mut self.view.life else {
            return;
        };
        if forming.is_saving {
            return;
        }

        let mut own = Abilities::default();
        own.set_cluster_name(&self.view.config.cluster_name);
        for (id, peer) in &mut self.view.peers {
            if peer.abilities.cluster_name_hash != own.cluster_name_hash
                && forming.data_folder_ids.remove(id).is_some()
            {
                let why =
                    "its `cluster_name` differs from this node's: correct the address or the name";
                tracing::info!(peer = %id, "waiting for node {id} at {}: {why}", peer.link.address());
                peer.disconnect_reason = Some(why.to_owned());
            }
        }

        let Some(members) = forming.folder_ids() else {
            return;
        };
        forming.is_saving = true;
        tracing::debug!(nodes = members.len(), "all listed nodes have answered");
        self.record_first_members(members);
    }

    /// Writes the first members to disk. Raft starts when they are durable.
    fn record_first_members(&mut self, members: BTreeMap<NodeId, Incarnation>) {
        let known = initial_configuration(members, &self.view.known_members.configured_addresses);
        let highest = known.highest_id();
        self.view.known_members.recorded = known.clone();
        self.ports
            .local()
            .set_members(self.view.known_members.initial_members(), highest);

        let update = MetadataUpdate {
            known: Some(known),
            ..MetadataUpdate::default()
        };
        self.ports.record(update, AfterMetadataWrite::StartRaft);
    }

    /// Sends the cluster's id and first members to the first members that may have missed them. Called once a second.
    pub(super) fn send_formation(&mut self) {
        let Some(cluster) = self.view.cluster else {
            return;
        };

        // Two kinds of node have recorded later members. One that has joined is a learner in its record. After a
        // recovery, the record has the highest id of the lost members.
        let recorded = &self.view.known_members.recorded;
        let has_joined = !recorded.votes(self.view.id);
        let was_recovered = recorded.last_id != NodeId(0);
        if has_joined || was_recovered {
            return;
        }

        let formation = ClusterFormation {
            cluster,
            members: recorded.folders(),
        };
        for id in formation.members.keys() {
            if self.view.peers.get(id).is_some_and(may_need_formation) {
                let data = [&FORMATION_TAG[..], &formation.encode()].concat();
                self.send_tagged(*id, data.into());
            }
        }
    }

    /// Takes the cluster's id and first members from a peer, if this node has missed them.
    pub(crate) fn receive_formation(&mut self, data: &[u8]) {
        if self.view.cluster.is_some() {
            return;
        }
        let encoded = data.strip_prefix(&FORMATION_TAG);
        let Some(formation) = encoded.and_then(ClusterFormation::decode) else {
            return;
        };

        // If the cluster was formed with another folder of this node, that folder may have voted.
        if formation.members.get(&self.view.id) != Some(&self.view.incarnation) {
            return;
        }

        if let Lifecycle::Forming { forming, .. } = &mut self.view.life
            && !forming.is_saving
            && formation.members.keys().eq(&forming.listed_nodes)
        {
            forming.is_saving = true;
            self.record_first_members(formation.members.clone());
        }

        // A node with other first members fails when it receives the first entry. With a cluster id, it would skip that
        // check.
        if self.view.known_members.recorded.folders() == formation.members {
            let cluster = formation.cluster;
            tracing::info!(%cluster, "the other nodes have already formed a new cluster with this node");
            self.set_cluster_id(cluster);
        }
    }

    /// Starts Raft, now that the list of members is durable. From now on, this node votes and acknowledges entries.
    pub(crate) fn start_protocol(&mut self) -> Result<(), NodeFailure> {
        let Lifecycle::Forming {
            recovered, cluster, ..
        } = &mut self.view.life
        else {
            return Ok(());
        };

        let recovered = std::mem::take(recovered);
        let cluster = *cluster;
        let known = &self.view.known_members.recorded;
        self.clock.start();

        let raft = create_protocol(&mut self.view.core_config, known, recovered, cluster)?;
        self.view.life = Lifecycle::Running(Box::new(raft));

        let now = self.view.now.instant;
        self.router.restart_timeouts(now);
        self.pending_reads.restart_timeouts(now);
        Ok(())
    }

    /// Reads the cluster id from the first log entry, which has just been committed.
    pub(crate) fn on_first_entry_committed(&mut self, entry: &Entry) -> Result<(), NodeFailure> {
        let formation = match entry.kind {
            EntryKind::Birth => ClusterFormation::decode(&entry.data),
            _ => None,
        };
        let Some(ClusterFormation { cluster, members }) = formation else {
            return Err(NodeFailure::MissingClusterId(entry.id.index));
        };
        if self.view.known_members.recorded.folders() != members {
            return Err(NodeFailure::OtherFounders { cluster });
        }

        tracing::info!(%cluster, nodes = members.len(), "formed a new cluster");
        self.set_cluster_id(cluster);
        Ok(())
    }

    fn set_cluster_id(&mut self, cluster: ClusterId) {
        self.view.cluster = Some(cluster);
        self.ports.local().set_cluster(cluster);

        let update = MetadataUpdate {
            cluster: Some(cluster),
            ..MetadataUpdate::default()
        };
        self.ports.record(update, AfterMetadataWrite::DoNothing);
    }

    /// Handles the cluster id in a restored snapshot. The first log entry, which also contains the id, may have been
    /// compacted.
    pub(crate) fn check_snapshot_cluster(&mut self, cluster: ClusterId) -> Result<(), NodeFailure> {
        match self.view.cluster {
            None => self.set_cluster_id(cluster),
            Some(own) if own != cluster => return Err(NodeFailure::OtherFounders { cluster }),
            Some(_) => {}
        }
        Ok(())
    }

    /// Starts reading the first entry from the log. This is needed if the entry was committed before this process
    /// started.
    pub(crate) fn read_first_entry(&mut self) {
        if self.view.is_reading_first_entry {
            return;
        }
        self.view.is_reading_first_entry = true;

        let read = ReadEntries {
            from: LogIndex(1),
            through: LogIndex(1),
            bytes_max: 1,
        };
        self.ports.start(Task::ReadLog(None, read));
    }

    pub(crate) fn on_first_entry_read(
        &mut self,
        result: Result<Vec<Entry>, StorageError>,
    ) -> Result<(), NodeFailure> {
        match result {
            Ok(entries) => entries
                .first()
                .map_or(Ok(()), |first| self.on_first_entry_committed(first)),
            // The entry was compacted. The snapshot that replaces it also contains the cluster id.
            Err(StorageError::Compacted { .. }) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }
}

/// Whether `peer` can receive a [`ClusterFormation`], and is not known to have applied the first entry.
fn may_need_formation<L>(peer: &Peer<L>) -> bool {
    let has_applied = peer.report().is_some_and(|it| it.applied > LogIndex::ZERO);
    peer.connected && !has_applied
}

/// Creates the protocol for a node with the recorded members `known`. If the cluster is new and this node becomes its
/// first leader, the cluster gets the id `cluster`. A node that has joined is not recorded as a voter. It learns the
/// voters from the log that it receives, and cannot be elected before that.
pub(crate) fn create_protocol(
    config: &mut raft_core::Config,
    known: &Configuration,
    recovered: Recovered,
    cluster: ClusterId,
) -> Result<Raft, NodeFailure> {
    config.initial = Configuration::default();
    config.birth = None;
    if known.votes(config.id) {
        let formation = ClusterFormation {
            cluster,
            members: known.folders(),
        };
        config.initial = known.clone();
        config.birth = Some(formation.encode());
    }

    Raft::new(config.clone(), recovered).map_err(NodeFailure::Config)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::view::members::FormationState;

    #[test]
    fn cluster_formation_encoding_round_trips() {
        let members = [
            (NodeId(1), Incarnation(7)),
            (NodeId(2), Incarnation(u128::MAX)),
        ]
        .into();
        let formation = ClusterFormation {
            cluster: ClusterId(u128::MAX - 5),
            members,
        };
        assert_eq!(
            ClusterFormation::decode(&formation.encode()),
            Some(formation)
        );
        assert_eq!(ClusterFormation::decode(b""), None);
        assert_eq!(ClusterFormation::decode(&[0x93, 2, 0xc4, 0, 0x90]), None);
    }

    #[test]
    fn a_cluster_forms_only_when_all_nodes_have_answered() {
        let ids = [1, 2, 3].map(NodeId);
        let mut forming = FormationState::new(ids[0], Incarnation(10), ids.to_vec());
        forming.add_peer(ids[1], Incarnation(20));
        assert_eq!(forming.missing_peers().collect::<Vec<_>>(), [ids[2]]);
        assert_eq!(forming.folder_ids(), None);

        forming.remove_peer(ids[1]);
        forming.add_peer(ids[2], Incarnation(30));
        assert_eq!(forming.folder_ids(), None);

        forming.add_peer(ids[1], Incarnation(21));
        assert_eq!(forming.folder_ids().unwrap()[&ids[1]], Incarnation(21));
    }
}
