//! The nodes to which this node connects, derived from the membership in its log.
//!
//! Invariants:
//! - The node connects to a new member as soon as its entry is appended. It disconnects from a former member when no
//!   configuration that may still take effect contains it, and this leader no longer sends it entries.
//! - Only committed entries make a data folder, a TLS name or a node id final. Other entries may be truncated, and
//!   another node may then get the same id.
//! - Until this node appears in its log, it uses the members that were recorded when it joined or the cluster formed.
//! - A provisional peer is a node of this cluster that does not appear in this node's log yet. It is dialled at the
//!   address that it advertises, for as long as it is connected to this node.

use std::collections::{BTreeMap, BTreeSet};

use raft_core::membership::{Configuration, Member};
use raft_core::{Incarnation, LogIndex, NodeId, Raft};
use raft_net::{KnownMember, TlsName};

/// What this node knows about the members of its cluster.
#[derive(Default)]
pub(crate) struct KnownMembers {
    /// The members that were recorded on disk. They are used until this node appears in the log. Empty while the
    /// cluster is forming.
    pub(crate) recorded: Configuration,
    /// The addresses of other nodes, as listed in this node's own settings.
    pub(crate) configured_addresses: BTreeMap<NodeId, String>,
    /// The names that the certificates of nodes must contain, as configured on this node.
    pub(crate) tls_names: BTreeMap<NodeId, TlsName>,
    /// Whether this process has started at another address than the one in its log, as a copy of a node does.
    pub(crate) has_moved: bool,
    /// Whether most of the listed addresses have belonged to another cluster. This stays set until none of them answers, so
    /// that the restart of one old node does not let this node serve.
    pub(crate) has_found_other_cluster: bool,
    /// Whether the configuration may have changed since the last check.
    pub(crate) may_have_changed: bool,
    /// The configuration that was in effect when this node last updated its connections to the members.
    pub(crate) last_configuration: Option<ConfigurationStatus>,
}

/// Identifies a configuration, and whether it is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConfigurationStatus {
    pub(crate) index: LogIndex,
    pub(crate) is_committed: bool,
}

impl KnownMembers {
    /// Returns the data that is needed to validate a handshake with node `id`. `bound` holds the node's data folder id
    /// and TLS name once they are final.
    fn known_member(&self, id: NodeId, bound: Option<&Member>, address: String) -> KnownMember {
        let tls_name = bound.map(|bound| {
            TlsName::new(bound.tls_name.clone())
                .ok()
                .or_else(|| self.tls_names.get(&id).cloned())
                .unwrap_or_else(|| TlsName::of(id))
        });

        KnownMember {
            incarnation: bound.and_then(|bound| bound.incarnation),
            address,
            tls_name,
        }
    }

    /// The name that the certificate of `id` must contain.
    pub(crate) fn tls_name_of(&self, configuration: &Configuration, id: NodeId) -> TlsName {
        let bound = configuration.about.get(&id).cloned().unwrap_or_default();
        let member = self.known_member(id, Some(&bound), String::new());
        member.tls_name.unwrap_or_else(|| TlsName::of(id))
    }

    /// Returns the members to use while the log contains no configuration: the members recorded on disk, or else the
    /// members from the settings.
    pub(crate) fn initial_members(&self) -> BTreeMap<NodeId, KnownMember> {
        let mut ids = self.recorded.members();
        if ids.is_empty() {
            ids.extend(self.configured_addresses.keys());
        }

        ids.into_iter()
            .map(|id| {
                let about = self.recorded.about.get(&id).cloned().unwrap_or_default();
                let member = self.known_member(id, Some(&about), about.address.clone());
                (id, member)
            })
            .collect()
    }

    /// What is known about the `wanted` nodes, and the highest node id that was ever assigned.
    pub(crate) fn known_members_of(
        &self,
        raft: &Raft,
        wanted: &BTreeSet<NodeId>,
    ) -> (BTreeMap<NodeId, KnownMember>, NodeId) {
        let latest = raft.configuration();
        let committed = raft.committed_configuration();
        let none = Member::default();

        let known = |id: NodeId| {
            let about = |from: &'_ Configuration| -> Option<Member> {
                from.contains(id)
                    .then(|| from.about.get(&id).cloned().unwrap_or_default())
            };
            // A node's data folder never changes, so any record of the member has the same folder id.
            let bound = match about(committed) {
                Some(member) if member.incarnation.is_some() => Some(member),
                Some(member) => Some(about(&self.recorded).unwrap_or(member)),
                None => about(&self.recorded),
            };

            let latest = latest.about.get(&id).or(bound.as_ref()).unwrap_or(&none);
            self.known_member(id, bound.as_ref(), latest.address.clone())
        };

        let members = wanted.iter().map(|&id| (id, known(id))).collect();
        (members, committed.highest_id())
    }
}

/// The first configuration of a cluster, with the addresses that are configured on this node.
pub(crate) fn initial_configuration(
    folders: impl IntoIterator<Item = (NodeId, raft_core::Incarnation)>,
    addresses: &BTreeMap<NodeId, String>,
) -> Configuration {
    let mut known = Configuration::of_folders(folders);
    add_configured_addresses(&mut known, addresses);
    known
}

/// Fills in the address from this node's settings for each member that has no recorded address.
pub(crate) fn add_configured_addresses(
    known: &mut Configuration,
    addresses: &BTreeMap<NodeId, String>,
) {
    for (id, about) in &mut known.about {
        if about.address.is_empty()
            && let Some(address) = addresses.get(id)
        {
            about.address.clone_from(address);
        }
    }
}

/// The state of a cluster that is forming: the peers that have sent their data folder ids so far.
#[derive(Debug)]
pub(crate) struct FormationState {
    pub(crate) listed_nodes: Vec<NodeId>,
    pub(crate) data_folder_ids: BTreeMap<NodeId, Incarnation>,
    /// Whether the list of data folder ids is being written to disk, which starts once all peers have answered.
    pub(crate) is_saving: bool,
}

impl FormationState {
    pub(crate) fn new(own: NodeId, incarnation: Incarnation, listed_nodes: Vec<NodeId>) -> Self {
        Self {
            listed_nodes,
            data_folder_ids: BTreeMap::from([(own, incarnation)]),
            is_saving: false,
        }
    }

    /// Records a peer's data folder id. If the peer later answers with another id, the later one wins.
    pub(crate) fn add_peer(&mut self, peer: NodeId, incarnation: Incarnation) {
        if !self.is_saving {
            self.data_folder_ids.insert(peer, incarnation);
        }
    }

    /// Forgets the data folder id of a peer that refuses this node, or that disconnected before all peers had answered.
    pub(crate) fn remove_peer(&mut self, peer: NodeId) {
        if !self.is_saving {
            self.data_folder_ids.remove(&peer);
        }
    }

    pub(crate) fn missing_peers(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.listed_nodes
            .iter()
            .copied()
            .filter(|id| !self.data_folder_ids.contains_key(id))
    }

    /// Returns the ids of all data folders, or `None` until every peer has answered.
    pub(crate) fn folder_ids(&self) -> Option<BTreeMap<NodeId, Incarnation>> {
        let is_complete = self.missing_peers().next().is_none();
        is_complete.then(|| self.data_folder_ids.clone())
    }
}
