//! A node that cannot reach a member asks other nodes for the current addresses.
//!
//! It asks at the addresses that were passed to `join`. If it cannot reach a leader either, it also asks its peers: all
//! nodes may have moved while it was offline, and the leader may have joined since. A node that it does not know is a
//! provisional peer until the log contains it. New addresses of members are tried in addition to the known ones.

use std::time::{Duration, Instant};

use raft_core::{ClusterId, NodeId};

use super::message::{ADDRESSES_MAX, VisitAnswer};
use crate::Config;
use crate::group::Group;
use crate::group::ports::{Ports, Task};
use crate::view::{GroupView, Lifecycle};

/// How often it asks.
const PAUSE: Duration = Duration::from_secs(2);
/// The most peers that are asked at the same time, and the most unknown nodes that are dialled.
const ASKED_MAX: usize = 16;

/// The state of the search for members.
pub(crate) struct Search {
    join_addresses: Vec<String>,
    asked: Option<Instant>,
    /// The nodes that are dialled because a peer has named them.
    found: Vec<NodeId>,
}

impl<P: Ports> Group<P> {
    /// The addresses of a peer, beginning with the one at which it is connected.
    pub(crate) fn addresses_of(&self, id: NodeId) -> Vec<String> {
        self.view.where_is(id, self.ports.local().addresses(id))
    }

    pub(super) fn address_of(&self, id: NodeId) -> Option<String> {
        self.addresses_of(id).into_iter().next()
    }

    /// Answers a node of `cluster` that asks for the addresses of the members.
    pub(super) fn member_addresses(&self, cluster: ClusterId) -> VisitAnswer {
        match self.view.cluster {
            Some(own_cluster) if own_cluster == cluster => {
                let peers = self.view.peers.keys().take(ADDRESSES_MAX);
                let peers = peers.filter_map(|id| Some((id.0, self.address_of(*id)?)));
                let own = (self.view.id.0, self.view.own_address.clone());
                VisitAnswer::Nodes(peers.chain([own]).collect())
            }
            Some(_) => VisitAnswer::Other,
            None => VisitAnswer::wait(500, "its cluster has not formed yet"),
        }
    }

    /// Asks other nodes for the members' addresses, if this node cannot reach all members.
    pub(super) fn search_members(&mut self) {
        let (Lifecycle::Running(_), Some(cluster)) = (&self.view.life, self.view.cluster) else {
            return;
        };
        for id in self.search.take_useless(&self.view) {
            self.disconnect_from(id);
        }
        let where_is = |id| self.view.where_is(id, self.ports.local().addresses(id));
        let address_of = |id| where_is(id).into_iter().next();
        for address in self.search.due(&self.view, address_of) {
            self.ports.start(Task::FindNodes { address, cluster });
        }
    }

    /// A peer has reported the addresses of the cluster's nodes.
    pub(crate) fn nodes_found(&mut self, nodes: Vec<(u64, String)>) {
        for (id, address) in nodes.into_iter().take(ADDRESSES_MAX) {
            let id = NodeId(id);
            let Some(is_new) = self.search.found(id, &address, &self.view) else {
                continue;
            };
            if !self.ports.local().addresses(id).contains(&address) {
                tracing::info!(peer = %id, "another node has reported the address of node {id}: {address}");
                self.ports.local().list(id, address);
            }
            if is_new {
                self.accepted(id);
            }
        }
    }
}

impl Search {
    pub(crate) fn new(config: &Config) -> Self {
        let join_addresses = config.join_addresses.iter().take(ADDRESSES_MAX);
        Self {
            join_addresses: join_addresses.cloned().collect(),
            asked: None,
            found: Vec::new(),
        }
    }

    /// Once there is a leader, returns the nodes that were dialled in vain to find it.
    pub(crate) fn take_useless<L>(&mut self, view: &GroupView<L>) -> Vec<NodeId> {
        if !reaches_leader(view) {
            return Vec::new();
        }
        let mut useless = std::mem::take(&mut self.found);
        useless.retain(|id| {
            let peer = view.peers.get(id);
            peer.is_some_and(|peer| peer.is_provisional && !peer.connected)
        });
        useless
    }

    /// Returns the addresses to ask now.
    pub(crate) fn due<L>(
        &mut self,
        view: &GroupView<L>,
        address_of: impl Fn(NodeId) -> Option<String>,
    ) -> Vec<String> {
        if reaches_leader(view) && view.peers.values().all(|peer| peer.connected) {
            self.asked = None;
            return Vec::new();
        }
        // An election usually takes less time than this.
        let now = view.now.instant;
        let asked = self.asked.get_or_insert(now);
        if now - *asked < PAUSE {
            return Vec::new();
        }
        *asked = now;
        let mut addresses = self.join_addresses.clone();
        if !reaches_leader(view) {
            let peers = view.peers.keys().copied().take(ASKED_MAX);
            addresses.extend(peers.filter_map(address_of));
        }
        addresses
    }

    /// A peer has reported the address of a node. Returns `None` if the address is of no use, and otherwise whether the
    /// node was unknown.
    pub(crate) fn found<L>(
        &mut self,
        id: NodeId,
        address: &str,
        view: &GroupView<L>,
    ) -> Option<bool> {
        let raft = view.raft()?;
        let is_listed = view.known_members.listed.contains_key(&id);
        if id == view.id || is_listed || address.is_empty() || !raft_net::is_address(address) {
            return None;
        }
        if let Some(peer) = view.peers.get(&id) {
            return (!peer.connected).then_some(false);
        }
        let highest = raft.committed_configuration().highest_id();
        if reaches_leader(view) || id <= highest || self.found.len() >= ASKED_MAX {
            return None;
        }
        self.found.push(id);
        Some(true)
    }
}

/// Whether this node leads, or is connected to its leader.
fn reaches_leader<L>(view: &GroupView<L>) -> bool {
    let is_connected = |id| view.peers.get(&id).is_some_and(|peer| peer.connected);
    let leader = view.raft().and_then(|raft| raft.leader());
    leader.is_some_and(|id| id == view.id || is_connected(id))
}
