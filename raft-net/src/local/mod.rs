//! What this node knows about itself, the members and its connections: everything that a handshake is validated
//! against.
//!
//! | module | content |
//! |---|---|
//! | `validate` | which connections are accepted |
//! | `connections` | the established connections, and which of them must be closed |
//! | `claims` | whether a restarted peer still has what it has acknowledged |
//! | `copies` | whether a peer has restarted, or a copy of its folder runs next to it |
//!
//! Invariants:
//! - A connection is validated and registered under the same lock. If two connections claim the same id at the same
//!   time, one of them is refused.
//! - When members or the cluster change, connections that would not be accepted any more are closed.
//! - Each peer has at most one accepted connection for each [`Purpose`]. A newer connection replaces the older one. A
//!   connection from a restarted peer replaces all connections to and from its previous process. The new connection
//!   delivers frames only after the replaced ones have ended. It does not wait for snapshot connections, which may be
//!   blocked on the disk.
//! - Only the newest process of a peer is accepted, and only if its disk has everything that the peer has acknowledged
//!   to this node ([`Claim`]). Claims are recorded under the same lock.
//! - The memory is limited by the number of members and connections.

mod claims;
mod connections;
mod copies;
mod validate;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard};

use raft_core::{ClusterId, Incarnation, LogIndex, NodeId, Term};
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::frame::header::{MAX_VERSION, MIN_VERSION};
use crate::handshake::{Address, Extra, HandshakeInfo};
use crate::transport::partition::dial_from;
use crate::util::lock;
use crate::util::random_u64;
use crate::{Abilities, OwnerCheck, Tls, TlsName, TlsStats};
use claims::AcknowledgedState;
use connections::Connection;

pub use claims::{Claim, DiskState};
pub(crate) use connections::{Purpose, Registration, Side};
#[cfg(any(test, feature = "fuzzing"))]
pub(crate) use validate::MAX_PROVISIONAL_PEERS;

/// The node's state that is used to validate handshakes. All connections and all clones share the same state.
#[derive(Clone, Debug)]
pub struct LocalNode(Arc<LocalNodeInner>, Option<Tls>, Option<OwnerCheck>);

#[derive(Debug)]
struct LocalNodeInner {
    node_id: NodeId,
    incarnation: Incarnation,
    start_count: u64,
    /// A random id of this process. It distinguishes two processes that run on copies of the same data folder.
    process_nonce: u64,
    disk_at_start: DiskState,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    cluster: Option<ClusterId>,
    members: BTreeMap<NodeId, KnownMember>,
    /// The highest node id that was ever assigned in the cluster.
    highest_id: NodeId,
    /// What the members and the other connected nodes have sent about themselves.
    peers: BTreeMap<NodeId, Peer>,
    connections: BTreeMap<u64, Connection>,
    next_connection_id: u64,
    /// One notifier per peer, triggered when that peer connects to this node.
    connect_notifiers: BTreeMap<NodeId, Arc<Notify>>,
    /// The address that this node sends to its peers.
    advertised_address: String,
    /// The addresses in the node's own list of peers.
    listed_addresses: BTreeMap<NodeId, String>,
    /// What this node supports. It is sent to peers in the handshake.
    abilities: Abilities,
}

/// What is known about a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KnownMember {
    /// The id of the member's data folder, once the id is final. A member that presents another folder is refused.
    pub incarnation: Option<Incarnation>,
    /// The member's address (`host:port`) in the cluster configuration, or an empty string if it is not known.
    pub address: String,
    /// The name that the member's certificate must contain, by default [`TlsName::of`] its id. While the name can still
    /// change, this is `None`, and any certificate from the CA is accepted.
    pub tls_name: Option<TlsName>,
}

/// What a peer has sent about itself.
#[derive(Debug)]
struct Peer {
    incarnation: Incarnation,
    start_count: u64,
    process_nonce: u64,
    /// The nonce of the last process that was refused as a copy. That process stays refused when the original stops.
    copy_nonce: Option<u64>,
    /// Whether a newer process of the peer has connected, even if that process was refused.
    is_superseded: bool,
    /// What the peer has acknowledged to this node, and must therefore still have in this data folder.
    acknowledged: AcknowledgedState,
    /// The last address that the peer has advertised.
    address: String,
    abilities: Option<Abilities>,
    /// Whether the peer was refused because it has lost data, since the last call of `take_lost`.
    has_lost_data: bool,
}

impl LocalNode {
    /// Creates the state of a node.
    ///
    /// - `starts` is the number of times the node has started with its data folder, and must increase on every restart.
    ///   Peers refuse a lower number than before, or the same number from another process, as a sign of a copied
    ///   folder.
    /// - `cluster` is `None` until the cluster has formed.
    /// - `members` contains all peers and this node. Until the cluster has formed, all nodes must list the same
    ///   members.
    /// - `disk` is what the disk contained when this process started.
    ///
    /// No id counts as assigned until [`set_members`](Self::set_members) is called.
    #[must_use]
    pub fn new(
        node: NodeId,
        incarnation: Incarnation,
        starts: u64,
        cluster: Option<ClusterId>,
        members: BTreeMap<NodeId, KnownMember>,
        disk: DiskState,
    ) -> Self {
        let state = State {
            cluster,
            members,
            abilities: Abilities::required(),
            ..State::default()
        };
        let shared = LocalNodeInner {
            node_id: node,
            incarnation,
            start_count: starts,
            process_nonce: random_u64(),
            disk_at_start: disk,
            state: Mutex::new(state),
        };
        Self(Arc::new(shared), None, None)
    }

    /// Enables TLS for all connections. Call this before the first connection is opened.
    #[must_use]
    pub fn with_tls(self, tls: Tls) -> Self {
        Self(self.0, Some(tls), self.2)
    }

    /// Sets whether a node on this machine must run as the same user or as root. Call this before the first connection
    /// is opened.
    #[doc(hidden)]
    #[must_use]
    pub fn with_owner_check(self, check: Option<OwnerCheck>) -> Self {
        Self(self.0, self.1, check)
    }

    /// Returns the statistics of the TLS files, if this node has a certificate.
    #[must_use]
    pub fn tls_stats(&self) -> Option<TlsStats> {
        self.tls()
            .filter(|tls| tls.has_certificates())
            .map(Tls::stats)
    }

    /// Whether the nodes have certificates, whose names must be checked.
    #[doc(hidden)]
    #[must_use]
    pub fn has_certificates(&self) -> bool {
        self.tls().is_some_and(Tls::has_certificates)
    }

    /// Returns the fingerprints of the loaded cluster secrets, beginning with the one that this node presents.
    #[doc(hidden)]
    #[must_use]
    pub fn secret_fingerprints(&self) -> Vec<String> {
        self.tls().map(Tls::secret_fingerprints).unwrap_or_default()
    }

    /// Returns the certificates whose expiry the node must announce.
    #[doc(hidden)]
    #[must_use]
    pub fn certificates(&self) -> Vec<crate::CertificateValidity> {
        self.tls().map(Tls::certificates).unwrap_or_default()
    }

    /// Returns why the current TLS files cannot be loaded, while this node keeps the previous ones.
    #[doc(hidden)]
    #[must_use]
    pub fn tls_reload_error(&self) -> Option<String> {
        self.tls()?.reload_error()
    }

    /// Returns the file of the secret or the key, if all users could read it at the last check.
    #[doc(hidden)]
    #[must_use]
    pub fn exposed_file(&self) -> Option<PathBuf> {
        self.tls()?.exposed_file()
    }

    pub(crate) fn tls(&self) -> Option<&Tls> {
        self.1.as_ref()
    }

    pub(crate) fn owner_check(&self) -> Option<OwnerCheck> {
        self.2
    }

    /// Sets the address that this node sends to its peers: `host:port` with at most
    /// [`ADDRESS_LEN_MAX`](crate::ADDRESS_LEN_MAX) bytes, or an empty string.
    pub fn advertise(&self, address: impl Into<String>) {
        self.state().advertised_address = address.into();
    }

    /// Runs `work`, whose in-process connections count as those of this node if a test cuts it off.
    #[doc(hidden)]
    pub fn dialling<F: Future>(&self, work: F) -> impl Future<Output = F::Output> + use<F> {
        dial_from(self.state().advertised_address.clone(), work)
    }

    /// Sets the address (`host:port`) of `peer` in this node's list of peers. This address is tried first.
    pub fn list(&self, peer: NodeId, address: impl Into<String>) {
        self.state().listed_addresses.insert(peer, address.into());
    }

    /// Sets what this node supports, which it sends to its peers in the handshake. Call this before the first
    /// connection, because established connections do not send it again. Until then, the node announces only the
    /// [required features](Abilities::REQUIRED) and the [lowest library version](Abilities::MIN_LIBRARY_VERSION).
    pub fn set_abilities(&self, abilities: Abilities) {
        self.state().abilities = abilities;
    }

    /// Returns what `peer` supports, according to its latest handshake. This is kept when the connection is lost.
    ///
    /// Returns `None` if there was no handshake since this process started.
    #[must_use]
    pub fn abilities_of(&self, peer: NodeId) -> Option<Abilities> {
        self.state().peers.get(&peer)?.abilities
    }

    /// Returns the addresses of `peer` in the order in which they are tried: from the node's own list, from the peer's
    /// last handshake, and from the configuration of the cluster.
    #[must_use]
    pub fn addresses(&self, peer: NodeId) -> Vec<String> {
        let state = self.state();
        let listed = state.listed_addresses.get(&peer);
        let advertised = state.peers.get(&peer).map(|peer| &peer.address);
        let configured = state.members.get(&peer).map(|member| &member.address);

        let mut addresses: Vec<String> = Vec::new();
        for address in [listed, advertised, configured].into_iter().flatten() {
            if !address.is_empty() && !addresses.contains(address) {
                addresses.push(address.clone());
            }
        }
        addresses
    }

    /// The name that the certificate of `peer` must contain, if it is known.
    pub(crate) fn tls_name(&self, peer: NodeId) -> Option<TlsName> {
        let state = self.state();
        state.members.get(&peer)?.tls_name.clone()
    }

    /// Whether `node` is a member or has a connection.
    pub(crate) fn is_known_node(&self, node: NodeId) -> bool {
        let state = self.state();
        state.members.contains_key(&node) || state.has_connection(node)
    }

    /// The id of this node.
    #[must_use]
    pub fn node(&self) -> NodeId {
        self.0.node_id
    }

    /// Sets the members, including this node if it is one, and the highest id that was ever assigned in the cluster.
    /// Connections that contradict this are closed.
    ///
    /// A non-member whose id is at most `highest_id` is refused permanently
    /// ([`Refusal::Removed`](crate::Refusal::Removed)). So only committed entries may increase `highest_id`.
    pub fn set_members(&self, members: BTreeMap<NodeId, KnownMember>, highest_id: NodeId) {
        let mut state = self.state();
        state.members = members;
        state.highest_id = highest_id;

        let mut kept: BTreeSet<_> = state.members.keys().copied().collect();
        for id in state.provisional_peers() {
            if state.check_non_member(id, state.cluster).is_ok() {
                kept.insert(id);
            }
        }
        state.peers.retain(|id, _| kept.contains(id));

        // A notifier that is still in use has a second reference, which the peer's `Connector` holds.
        state
            .connect_notifiers
            .retain(|_, notify| Arc::strong_count(notify) > 1);

        state.close_invalid_connections(self.has_certificates());
    }

    /// Sets the cluster id of this node, and closes the connections whose handshake would no longer be accepted.
    pub fn set_cluster(&self, cluster: ClusterId) {
        let mut state = self.state();
        state.cluster = Some(cluster);
        state.close_invalid_connections(self.has_certificates());
    }

    /// Returns the id of the node's cluster, if it is known.
    pub(crate) fn cluster(&self) -> Option<ClusterId> {
        self.state().cluster
    }

    /// Records what a message from `peer` implies about the peer's disk (`claim`). `starts` is the start count of the
    /// sending process. Returns `false` if a newer process of the peer has connected since. The message must then be
    /// ignored, because the disk of the newer process was not checked against this claim.
    #[must_use]
    pub fn witness(&self, peer: NodeId, starts: u64, claim: Option<Claim>) -> bool {
        let mut state = self.state();
        let Some(peer) = state.peers.get_mut(&peer) else {
            return false; // It has no connection any more.
        };
        if peer.is_superseded || peer.start_count != starts {
            return false;
        }

        if let Some(claim) = claim {
            peer.acknowledged.record_claim(claim);
        }
        true
    }

    /// Records that this node leads `term`, and that its log is committed up to `commit`. The committed entries that a
    /// peer has acknowledged in this term must stay on its disk forever.
    pub fn committed(&self, term: Term, commit: LogIndex) {
        for peer in self.state().peers.values_mut() {
            peer.acknowledged.record_commit(term, commit);
        }
    }

    /// Returns the nodes that were refused since the last call because they have lost data that they had acknowledged.
    /// Their acknowledgements must not count any more.
    #[must_use]
    pub fn take_lost(&self) -> BTreeSet<NodeId> {
        let mut state = self.state();
        let mut lost = BTreeSet::new();
        for (id, peer) in &mut state.peers {
            if peer.has_lost_data {
                peer.has_lost_data = false;
                lost.insert(*id);
            }
        }
        lost
    }

    /// What the disk of this node contained when its process started.
    #[must_use]
    pub fn disk_state(&self) -> DiskState {
        self.0.disk_at_start
    }

    /// Returns the information about this node that it sends to `peer` in a handshake.
    pub(crate) fn handshake_info(&self, peer: NodeId) -> HandshakeInfo {
        let state = self.state();
        let known = state.members.get(&peer);
        HandshakeInfo {
            version_min: MIN_VERSION,
            version_max: MAX_VERSION,
            cluster: state.cluster,
            from: self.0.node_id,
            to: peer,
            incarnation: self.0.incarnation,
            start_count: self.0.start_count,
            process_nonce: self.0.process_nonce,
            expected_incarnation: known.and_then(|member| member.incarnation),
            disk_state: self.0.disk_at_start,
            members: state.handshake_members(),
            address: Address(state.advertised_address.clone()),
            extra: Extra {
                nonce: 0,
                abilities: state.abilities,
            },
        }
    }

    /// Returns a token that is cancelled when the urgent connection from `peer` has ended, if there is one.
    pub(crate) fn urgent_connection_ended(&self, peer: NodeId) -> Option<CancellationToken> {
        let state = self.state();
        let urgent = state.connections.values().find(|connection| {
            connection.side == Side::Accepted
                && connection.purpose == Purpose::Urgent
                && connection.peer == peer
        })?;
        Some(urgent.ended_token.clone())
    }

    /// Returns a `Notify` that fires when `peer` connects to this node, so that this node can connect back at once.
    pub(crate) fn connect_notifier(&self, peer: NodeId) -> Arc<Notify> {
        Arc::clone(self.state().connect_notifiers.entry(peer).or_default())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0.state)
    }
}
