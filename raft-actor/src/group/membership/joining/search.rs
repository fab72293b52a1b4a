//! A node that cannot reach a member asks other nodes for the current addresses.
//!
//! The node asks at the addresses that were passed to `join`. If it cannot reach a leader either, it also asks its
//! peers: all nodes may have moved while it was offline, and the current leader may have joined since. An unknown node
//! is a provisional peer until it appears in the log. New addresses of members are tried in addition to the known ones.
//!
//! The node also keeps asking at listed addresses that belong to no member. The answers reveal a second cluster, such
//! as an empty cluster that was founded before a backup was restored.
//!
//! A node is *outnumbered* if it is the only member, and most listed nodes belong to another cluster. It is not ready,
//! runs no leader task, and refuses the application's proposals and linearizable reads. It keeps leading, because the
//! operator may want to back it up, or to let the other nodes join it.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use raft_core::{ClusterId, NodeId};

use crate::Config;
use crate::group::view::messages::inquiry::{InquiryAnswer, MAX_ADDRESSES};
use crate::group::{Group, GroupView, Lifecycle, Ports, Task};
use crate::monitoring::HealthWarning;

/// How often a node asks for addresses while it cannot reach all members.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);
/// The maximum number of peers to ask at the same time. Also the maximum number of unknown nodes to dial.
const MAX_SEARCHED_NODES: usize = 16;
/// After a node has answered that it belongs to another cluster, that answer counts for this many checks, which are a
/// second apart. Checks are counted instead of time, so that an outnumbered node does not serve after a pause.
const OTHER_CLUSTER_CHECKS: u32 = 7;

/// The state of the search for the current addresses of members that this node cannot reach.
#[derive(Default)]
pub(crate) struct MemberSearch {
    join_addresses: Vec<String>,
    /// The length of the list, which may or may not have this node's own address.
    listed_count: usize,
    last_search: Option<Instant>,
    /// The unknown nodes that are dialled because a peer has reported their addresses.
    dialled_nodes: Vec<NodeId>,
    /// The listed addresses that belong to another cluster, each with the number of checks since its last answer.
    in_other_cluster: BTreeMap<String, u32>,
    /// The number of these addresses in the last warning in the log.
    logged_count: usize,
}

impl<P: Ports> Group<P> {
    /// Answers a node of `cluster` that asks for the addresses of the members.
    pub(super) fn member_addresses(&self, cluster: ClusterId) -> InquiryAnswer {
        match self.view.cluster {
            Some(own_cluster) if own_cluster == cluster => {
                let peers =
                    self.view.peers.keys().take(MAX_ADDRESSES).filter_map(|id| {
                        Some((id.0, self.view.address_of(*id, self.ports.local())?))
                    });
                let own = (self.view.id.0, self.view.own_address.clone());
                InquiryAnswer::Nodes(peers.chain([own]).collect())
            }
            Some(_) => InquiryAnswer::Other,
            None => InquiryAnswer::retry_after(500, "its cluster has not formed yet"),
        }
    }

    /// Lets an only member ask the listed nodes when it starts, so that it has their answers before it leads.
    pub(crate) fn search_if_only_member(&mut self) {
        if self.view.is_only_member() {
            self.search_members();
        }
    }

    /// Asks other nodes for the members' addresses, if this node cannot reach all members.
    pub(super) fn search_members(&mut self) {
        self.search.warn_of_other_cluster(&mut self.view);
        if !matches!(self.view.life, Lifecycle::Running(_)) {
            return;
        }
        let Some(cluster) = self.view.cluster else {
            return;
        };

        for id in self.search.take_unreached(&self.view) {
            self.disconnect_from(id);
        }

        let address_of = |id| self.view.address_of(id, self.ports.local());
        for address in self.search.addresses_to_ask(&self.view, address_of) {
            self.ports.start(Task::FindNodes { address, cluster });
        }
    }

    /// Dials the nodes and addresses that a peer has reported, if they are new.
    pub(crate) fn on_nodes_found(&mut self, nodes: Vec<(u64, String)>) {
        for (id, address) in nodes.into_iter().take(MAX_ADDRESSES) {
            let id = NodeId(id);
            let Some(is_new) = self.search.check_reported_address(id, &address, &self.view) else {
                continue;
            };

            if !self.ports.local().addresses(id).contains(&address) {
                tracing::info!(peer = %id, "another node has reported the address of node {id}: {address}");
                self.ports.local().list(id, address);
            }
            if is_new {
                self.add_provisional_peer(id);
            }
        }
    }
}

impl MemberSearch {
    pub(crate) fn new(config: &Config) -> Self {
        let own = config.advertised_address();
        let join_addresses = config
            .join_addresses
            .iter()
            .filter(|address| Some(*address) != own.as_ref())
            .take(MAX_ADDRESSES)
            .cloned()
            .collect();

        Self {
            join_addresses,
            listed_count: config.join_addresses.len().min(MAX_ADDRESSES),
            ..Self::default()
        }
    }

    /// Records that the node at `address` has answered that it belongs to another cluster.
    pub(crate) fn on_other_cluster<L>(&mut self, address: String, view: &mut GroupView<L>) {
        if self.join_addresses.contains(&address) {
            self.in_other_cluster.insert(address, 0);
        }

        // One node is not enough: the single address at which this node once joined may have been reused.
        let count = self.in_other_cluster.len();
        if count > 1 && 2 * count > self.listed_count {
            view.known_members.has_found_other_cluster = true;
        }
    }

    pub(crate) fn warning(&self) -> Option<HealthWarning> {
        let nodes = self.in_other_cluster.len();
        (nodes > 0).then_some(HealthWarning::OtherCluster { nodes })
    }

    /// Forgets old answers, and logs the addresses of another cluster when their number has changed.
    fn warn_of_other_cluster<L>(&mut self, view: &mut GroupView<L>) {
        let addresses = &mut self.in_other_cluster;
        for checks in addresses.values_mut() {
            *checks += 1;
        }
        addresses.retain(|_, checks| *checks <= OTHER_CLUSTER_CHECKS);
        if addresses.is_empty() {
            view.known_members.has_found_other_cluster = false;
        }

        let has_changed = addresses.len() != self.logged_count;
        self.logged_count = addresses.len();
        if !has_changed || addresses.is_empty() {
            return;
        }

        let addresses = addresses.keys().cloned().collect::<Vec<_>>().join(", ");
        if view.is_outnumbered() {
            tracing::error!(
                "this node is not ready, because the listed nodes {addresses} belong to another cluster. It refuses writes \
                 and linearizable reads. If those nodes have the data that you need, stop this node, empty its data \
                 folder, and start it again. If you have restored this node from a backup to replace that cluster, do \
                 that with those nodes instead. Keep a copy of each folder. If this node should run beside that \
                 cluster, list only its own address"
            );
        } else {
            tracing::warn!(
                "another cluster has the listed nodes {addresses}: correct the list, or compare the clusters with \
                 `raftctl status`"
            );
        }
    }

    /// Once the leader is reachable, returns the nodes that were dialled during the search and are not connected.
    pub(crate) fn take_unreached<L>(&mut self, view: &GroupView<L>) -> Vec<NodeId> {
        if !reaches_leader(view) {
            return Vec::new();
        }

        let mut unreached = std::mem::take(&mut self.dialled_nodes);
        unreached.retain(|id| {
            view.peers
                .get(id)
                .is_some_and(|peer| peer.is_provisional && !peer.connected)
        });
        unreached
    }

    /// Returns the addresses of the nodes to ask now for the members' current addresses.
    pub(crate) fn addresses_to_ask<L>(
        &mut self,
        view: &GroupView<L>,
        address_of: impl Fn(NodeId) -> Option<String>,
    ) -> Vec<String> {
        let mut addresses = self.join_addresses.clone();
        if reaches_leader(view) && view.peers.values().all(|peer| peer.connected) {
            let of_peers: Vec<_> = view.peers.keys().filter_map(|id| address_of(*id)).collect();
            addresses.retain(|address| !of_peers.contains(address));
            if addresses.is_empty() {
                self.last_search = None;
                return addresses;
            }
        }

        // Wait one interval before searching, because an election usually ends sooner. An only member asks at once.
        let now = view.now.instant;
        let asks_at_once = self.last_search.is_none() && view.is_only_member();
        let last_search = self.last_search.get_or_insert(now);
        if now - *last_search < SEARCH_INTERVAL && !asks_at_once {
            return Vec::new();
        }
        *last_search = now;

        if !reaches_leader(view) {
            let peers = view.peers.keys().copied().take(MAX_SEARCHED_NODES);
            addresses.extend(peers.filter_map(address_of));
        }
        addresses
    }

    /// Checks the address of a node that a peer has reported. Returns `None` if the address is not needed, and
    /// otherwise whether the node was unknown.
    pub(crate) fn check_reported_address<L>(
        &mut self,
        id: NodeId,
        address: &str,
        view: &GroupView<L>,
    ) -> Option<bool> {
        let raft = view.raft()?;
        let is_listed = view.known_members.configured_addresses.contains_key(&id);
        if id == view.id || is_listed || address.is_empty() || !raft_net::is_address(address) {
            return None;
        }

        if let Some(peer) = view.peers.get(&id) {
            return if peer.connected { None } else { Some(false) };
        }

        let highest = raft.committed_configuration().highest_id();
        if reaches_leader(view) || id <= highest || self.dialled_nodes.len() >= MAX_SEARCHED_NODES {
            return None;
        }
        self.dialled_nodes.push(id);
        Some(true)
    }
}

/// Whether this node leads, or is connected to its leader.
fn reaches_leader<L>(view: &GroupView<L>) -> bool {
    view.leader()
        .is_some_and(|id| id == view.id || view.is_connected(id))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::view::tests::{View, follower_view};

    /// Returns the search of node `a`, after the nodes in `answers` have said that they belong to another cluster.
    fn search_after(list: &str, answers: &str, view: &mut View) -> MemberSearch {
        let mut config = Config::at("a");
        config.join_addresses = list.chars().map(String::from).collect();

        let mut search = MemberSearch::new(&config);
        for address in answers.chars() {
            search.on_other_cluster(address.into(), view);
        }
        search
    }

    #[test]
    fn the_majority_is_that_of_the_list_even_if_this_node_is_not_listed() {
        for (list, answers, expected) in [
            ("abc", "bc", true),
            ("bcd", "bc", true),
            ("abc", "b", false),
            ("abcd", "bc", false),
            ("b", "b", false),
        ] {
            let mut view = follower_view(NodeId(1));
            search_after(list, answers, &mut view);
            assert_eq!(
                view.known_members.has_found_other_cluster, expected,
                "{answers} of {list}"
            );
        }
    }

    #[test]
    fn the_majority_counts_until_its_last_node_is_silent_even_after_a_pause() {
        let mut view = follower_view(NodeId(1));
        let mut search = search_after("abc", "bc", &mut view);

        for _ in 0..2 * OTHER_CLUSTER_CHECKS {
            view.now.instant += Duration::from_secs(60);
            search.warn_of_other_cluster(&mut view);
            assert!(view.known_members.has_found_other_cluster);
            search.on_other_cluster("c".to_owned(), &mut view);
        }

        for _ in 0..=OTHER_CLUSTER_CHECKS {
            search.warn_of_other_cluster(&mut view);
        }
        assert!(!view.known_members.has_found_other_cluster);
    }
}
