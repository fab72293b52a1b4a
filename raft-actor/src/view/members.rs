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
use raft_core::{LogIndex, NodeId, Raft};
use raft_net::{KnownMember, TlsName};

/// What this node knows about the members of its cluster.
#[derive(Default)]
pub(crate) struct KnownMembers {
    /// The members that were recorded on disk. They are used until this node appears in the log. Empty while the
    /// cluster is forming.
    pub(crate) known: Configuration,
    /// The addresses that are configured on this node.
    pub(crate) listed: BTreeMap<NodeId, String>,
    /// The names that the certificates of nodes must contain, as configured on this node.
    pub(crate) tls_names: BTreeMap<NodeId, TlsName>,
    /// Whether the configuration may have changed since the last check.
    pub(crate) changed: bool,
    /// Which configuration was in effect at the last check.
    pub(crate) last_checked: Option<ConfigurationStatus>,
}

/// Identifies a configuration, and whether it is committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ConfigurationStatus {
    pub(crate) index: LogIndex,
    pub(crate) is_committed: bool,
}

impl KnownMembers {
    /// Returns what handshakes need to know about node `id`. `bound` is the node's final description, if it has one.
    fn known_member(&self, id: NodeId, bound: Option<&Member>, address: String) -> KnownMember {
        let own = |bound: &Member| TlsName::new(bound.tls_name.clone()).ok();
        let listed = || self.tls_names.get(&id).cloned();
        KnownMember {
            incarnation: bound.and_then(|bound| bound.incarnation),
            address,
            tls_name: bound.map(|bound| {
                own(bound)
                    .or_else(listed)
                    .unwrap_or_else(|| TlsName::of(id))
            }),
        }
    }

    /// The name that the certificate of `id` must contain.
    pub(crate) fn name_of(&self, configuration: &Configuration, id: NodeId) -> TlsName {
        let bound = configuration.about.get(&id).cloned().unwrap_or_default();
        let member = self.known_member(id, Some(&bound), String::new());
        member.tls_name.unwrap_or_else(|| TlsName::of(id))
    }

    /// Returns the members to use while the log contains none: the recorded members, or else the configured ones.
    pub(crate) fn first(&self) -> BTreeMap<NodeId, KnownMember> {
        let mut ids = self.known.members();
        if ids.is_empty() {
            ids.extend(self.listed.keys());
        }
        let known = |id: NodeId| {
            let about = self.known.about.get(&id).cloned().unwrap_or_default();
            (
                id,
                self.known_member(id, Some(&about), about.address.clone()),
            )
        };
        ids.into_iter().map(known).collect()
    }

    /// What is known about the `wanted` nodes, and the highest node id that was ever assigned.
    pub(crate) fn known_members_of(
        &self,
        raft: &Raft,
        wanted: &BTreeSet<NodeId>,
    ) -> (BTreeMap<NodeId, KnownMember>, NodeId) {
        let (latest, committed) = (raft.configuration(), raft.committed_configuration());
        let none = Member::default();
        let known = |id: NodeId| {
            let about = |from: &'_ Configuration| -> Option<Member> {
                let about = || from.about.get(&id).cloned().unwrap_or_default();
                from.contains(id).then(about)
            };
            let bound = about(committed).into_iter().chain(about(&self.known));
            // A node's data folder never changes, so the folder id can be taken from either description.
            let bound = bound.reduce(|one, other| {
                if one.incarnation.is_some() {
                    one
                } else {
                    other
                }
            });
            let latest = latest.about.get(&id).or(bound.as_ref()).unwrap_or(&none);
            (
                id,
                self.known_member(id, bound.as_ref(), latest.address.clone()),
            )
        };
        let known = wanted.iter().map(|id| known(*id)).collect();
        (known, committed.highest_id())
    }
}

/// The first configuration of a cluster, with the addresses that are configured on this node.
pub(crate) fn initial_configuration(
    folders: impl IntoIterator<Item = (NodeId, raft_core::Incarnation)>,
    addresses: &BTreeMap<NodeId, String>,
) -> Configuration {
    let mut known = Configuration::of_folders(folders);
    add_listed_addresses(&mut known, addresses);
    known
}

/// Adds the configured addresses where none are recorded.
pub(crate) fn add_listed_addresses(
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
