//! Which connections are accepted.
//!
//! A node whose log is behind may not know a new member yet, even if that member is the leader. So the node accepts
//! *provisional peers*: nodes of its cluster that are not known members, and whose ids are above the highest assigned
//! id it knows. Their data folders and TLS names are checked once they appear in the log. There are at most
//! [`MAX_PROVISIONAL_PEERS`] of them.

use raft_core::membership::MEMBERS_MAX;
use raft_core::{ClusterId, Incarnation, NodeId};
use rustls::pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;

use super::claims::AcknowledgedState;
use super::connections::{Connection, Registration};
use super::copies::PingTimes;
use super::{LocalNode, Peer, Purpose, Side, State};
use crate::frame::header::{MAX_VERSION, MIN_VERSION};
use crate::handshake::HandshakeInfo;
use crate::transport::close::{CloseHandle, CloseReason};
use crate::{Claim, Refusal};

/// The maximum number of connected provisional peers (nodes that are not known members yet). Further ones are refused
/// ([`Refusal::TooManyConnections`]), and try again.
pub(crate) const MAX_PROVISIONAL_PEERS: usize = 24;

impl LocalNode {
    /// Validates a peer's handshake before the peer has echoed the nonce. From then on, acknowledgements from the
    /// peer's earlier processes are rejected, because the new process was not checked against them.
    ///
    /// A replayed handshake is harmless: one from an earlier process is refused, and one from the current process
    /// changes nothing.
    pub(crate) fn validate(
        &self,
        side: Side,
        theirs: &HandshakeInfo,
        certificate: Option<&CertificateDer<'static>>,
    ) -> Result<(), Refusal> {
        let mut state = self.state();
        self.validate_locked(&mut state, side, theirs, certificate)?;

        // A node that is not a known member is recorded only after it has echoed the nonce. Otherwise, any host could
        // exhaust memory.
        if state.members.contains_key(&theirs.from) || state.peers.contains_key(&theirs.from) {
            state.record_process(theirs);
        }
        Ok(())
    }

    /// Validates a peer's handshake, registers the new connection, and closes the connections that it replaces.
    pub(crate) fn register(
        &self,
        side: Side,
        purpose: Purpose,
        theirs: &HandshakeInfo,
        certificate: Option<&CertificateDer<'static>>,
        closer: &CloseHandle,
    ) -> Result<Registration, Refusal> {
        let mut state = self.state();
        self.validate_locked(&mut state, side, theirs, certificate)?;

        let peer = state.record_process(theirs);
        peer.abilities = Some(theirs.extra.abilities);
        if !theirs.address.0.is_empty() {
            peer.address.clone_from(&theirs.address.0);
        }

        let replaced_tokens = match side {
            Side::Accepted => state.close_replaced(purpose, theirs),
            Side::Dialled(_) => Vec::new(),
        };

        let ended_token = CancellationToken::new();
        let connection = Connection {
            side,
            purpose,
            peer: theirs.from,
            hello: theirs.to_peer_hello(),
            certificate: certificate.cloned(),
            members: theirs.members.clone(),
            pings: PingTimes::default(),
            closer: closer.clone(),
            ended_token: ended_token.clone(),
        };

        let id = state.next_connection_id;
        state.next_connection_id += 1;
        state.connections.insert(id, connection);

        Ok(Registration {
            local: self.clone(),
            id,
            peer_max_version: theirs.version_max,
            ended_token,
            replaced_tokens,
        })
    }

    fn validate_locked(
        &self,
        state: &mut State,
        side: Side,
        theirs: &HandshakeInfo,
        certificate: Option<&CertificateDer<'static>>,
    ) -> Result<(), Refusal> {
        let member = state.members.get(&theirs.from);
        if self.has_certificates()
            && let Some(name) = member.and_then(|member| member.tls_name.as_ref())
        {
            name.check(certificate)?;
        }

        self.check_ids(state, side, theirs)?;
        if member.is_none() {
            state.check_non_member(theirs.from, theirs.cluster)?;
        }
        self.check_data_folders(state, theirs)?;

        if let Err(refusal) = state.check_restart(theirs) {
            if let Refusal::LostAcknowledged { .. } = refusal {
                state.mark_data_lost(theirs.from, &refusal);
            }
            return Err(refusal);
        }

        state.check_duplicate_process(theirs)?;
        if state.must_list_same_members(theirs) {
            state.check_same_members(&theirs.members)?;
        }
        state.check_provisional_limit(theirs.from)
    }

    /// Checks the protocol versions, the cluster, the ids of both nodes, and the features of the other node.
    pub(super) fn check_ids(
        &self,
        state: &State,
        side: Side,
        theirs: &HandshakeInfo,
    ) -> Result<(), Refusal> {
        let has_common_version =
            theirs.version_min.max(MIN_VERSION) <= theirs.version_max.min(MAX_VERSION);
        if !has_common_version {
            return Err(Refusal::Version {
                theirs_min: theirs.version_min,
                theirs_max: theirs.version_max,
                ours_min: MIN_VERSION,
                ours_max: MAX_VERSION,
            });
        }

        if let Some(theirs) = theirs.cluster
            && let Some(ours) = state.cluster
            && theirs != ours
        {
            return Err(Refusal::WrongCluster { theirs, ours });
        }

        let node = self.0.node_id;
        let from = theirs.from;
        if from == node {
            return Err(if theirs.process_nonce != self.0.process_nonce {
                Refusal::DuplicateNode { node }
            } else if state.cluster.is_some() && theirs.to < node {
                // This node has replaced an earlier member at the same address, which its log still lists.
                Refusal::NotMe {
                    asked: theirs.to,
                    am: node,
                }
            } else {
                Refusal::Itself { node }
            });
        }

        if let Side::Dialled(asked) = side
            && asked != from
        {
            return Err(Refusal::NotMe { asked, am: from });
        }
        if theirs.to != node {
            return Err(Refusal::NotMe {
                asked: theirs.to,
                am: node,
            });
        }

        // This comes last, because an upgrade does not help if the connection has reached the wrong node.
        theirs.check_release()
    }

    /// Checks that each node has the data folder that the other one expects.
    fn check_data_folders(&self, state: &State, theirs: &HandshakeInfo) -> Result<(), Refusal> {
        if let Some(known) = theirs.expected_incarnation
            && known != self.0.incarnation
        {
            return Err(Refusal::WrongIncarnation {
                node: self.0.node_id,
                known,
                shown: self.0.incarnation,
            });
        }

        if let Some(known) = state.incarnation_of(theirs.from)
            && known != theirs.incarnation
        {
            return Err(Refusal::WrongIncarnation {
                node: theirs.from,
                known,
                shown: theirs.incarnation,
            });
        }

        Ok(())
    }
}

impl State {
    /// Closes the connections that a new connection from the same peer replaces. Returns one token for each connection
    /// that the new one must wait for. A token is cancelled when its connection has ended.
    fn close_replaced(&self, purpose: Purpose, theirs: &HandshakeInfo) -> Vec<CancellationToken> {
        let closed = self.close_accepted(theirs.from, &CloseReason::Replaced, |connection| {
            connection.purpose == purpose || connection.hello.starts != theirs.start_count
        });
        let awaited = closed
            .into_iter()
            .filter(|connection| {
                connection.purpose != Purpose::Snapshot || connection.purpose == purpose
            })
            .map(|connection| connection.ended_token.clone())
            .collect();

        self.close_outgoing_to_old_process(theirs);
        if let Some(notify) = self.connect_notifiers.get(&theirs.from) {
            notify.notify_one();
        }
        awaited
    }

    /// The members that this node lists in its handshake. The lists are compared only while a cluster forms. During a
    /// membership change, a cluster can have more members than a handshake can list.
    pub(super) fn handshake_members(&self) -> Vec<NodeId> {
        let max = match self.cluster {
            Some(_) => MEMBERS_MAX,
            None => usize::MAX,
        };
        self.members.keys().copied().take(max).collect()
    }

    /// Checks whether `node`, which is not a member, can be accepted provisionally, as a possible new member. `cluster`
    /// is the cluster to which it claims to belong. Ids are assigned in order and never reused, so a non-member with an
    /// already assigned id can never become a member.
    pub(super) fn check_non_member(
        &self,
        node: NodeId,
        cluster: Option<ClusterId>,
    ) -> Result<(), Refusal> {
        match (self.cluster, cluster) {
            (Some(_), _) if node <= self.highest_id => Err(Refusal::Removed { node }),
            (Some(_), Some(_)) => Ok(()),
            _ => Err(Refusal::UnknownNode { node }),
        }
    }

    /// Checks that the peer does not run on a copy of its data folder, and that its disk has everything that its
    /// earlier processes have acknowledged.
    fn check_restart(&self, theirs: &HandshakeInfo) -> Result<(), Refusal> {
        let node = theirs.from;
        let starts = theirs.start_count;
        let peer = match self.peers.get(&node) {
            Some(peer) if peer.incarnation == theirs.incarnation => peer,
            _ => return Ok(()),
        };

        if starts > peer.start_count {
            // Only a new process is checked, because the handshake reports the disk state at process startup.
            return match peer.acknowledged.find_lost_data(theirs.disk_state) {
                Some(Claim { term, through }) => Err(Refusal::LostAcknowledged {
                    node,
                    term,
                    acknowledged: through,
                    found_term: theirs.disk_state.term,
                    found: theirs.disk_state.last,
                }),
                None => Ok(()),
            };
        }

        if starts == peer.start_count {
            if theirs.process_nonce == peer.process_nonce {
                return Ok(());
            }
            // Two processes have started on copies of the same data folder. If the first one is not connected, it is
            // assumed to have stopped.
            if self.has_connection(node) {
                return Err(Refusal::DuplicateNode { node });
            }
        }

        Err(Refusal::OldCopy {
            node,
            seen_starts: peer.start_count,
            shown: starts,
        })
    }

    /// Checks that no other process with the same id is connected, if the data folder of the member is not known yet.
    fn check_duplicate_process(&self, theirs: &HandshakeInfo) -> Result<(), Refusal> {
        let node = theirs.from;
        let is_duplicate = self.connections.values().any(|connection| {
            connection.purpose == Purpose::Main
                && connection.peer == node
                && connection.hello.incarnation != theirs.incarnation
        });
        if is_duplicate && self.incarnation_of(node).is_none() {
            return Err(Refusal::DuplicateNode { node });
        }
        Ok(())
    }

    /// Whether both nodes must list the same members, because at least one of them could form another cluster with its
    /// list.
    ///
    /// There is no such risk if the other node belongs to a cluster and knows this node's data folder. In that case,
    /// this node helped to form the cluster, but stopped before it could record the result.
    fn must_list_same_members(&self, theirs: &HandshakeInfo) -> bool {
        match (self.cluster, theirs.cluster) {
            (Some(_), Some(_)) => false,
            (Some(_), None) => self.incarnation_of(theirs.from).is_none(),
            (None, Some(_)) => theirs.expected_incarnation.is_none(),
            (None, None) => true,
        }
    }

    pub(super) fn check_same_members(&self, theirs: &[NodeId]) -> Result<(), Refusal> {
        if theirs.iter().eq(self.members.keys()) {
            return Ok(());
        }
        Err(Refusal::OtherPeers {
            theirs: theirs.to_vec(),
            ours: self.members.keys().copied().collect(),
        })
    }

    fn check_provisional_limit(&self, node: NodeId) -> Result<(), Refusal> {
        if self.members.contains_key(&node) {
            return Ok(());
        }

        let provisional = self.provisional_peers();
        if provisional.len() >= MAX_PROVISIONAL_PEERS && !provisional.contains(&node) {
            return Err(Refusal::TooManyConnections);
        }
        Ok(())
    }

    fn incarnation_of(&self, member: NodeId) -> Option<Incarnation> {
        self.members.get(&member)?.incarnation
    }

    /// Records the current process of a peer whose handshake was accepted.
    fn record_process(&mut self, theirs: &HandshakeInfo) -> &mut Peer {
        let peer = self.peers.entry(theirs.from).or_insert_with(|| Peer {
            incarnation: theirs.incarnation,
            start_count: theirs.start_count,
            process_nonce: theirs.process_nonce,
            copy_nonce: None,
            is_superseded: false,
            acknowledged: AcknowledgedState::default(),
            address: String::new(),
            abilities: None,
            has_lost_data: false,
        });

        if peer.incarnation != theirs.incarnation {
            peer.incarnation = theirs.incarnation;
            peer.acknowledged = AcknowledgedState::default();
        }

        peer.start_count = theirs.start_count;
        peer.process_nonce = theirs.process_nonce;
        peer.is_superseded = false;
        peer
    }

    /// Handles a restarted `peer` that has lost data: ignores further messages from its previous process, and closes
    /// that process's connections. If the previous process is still running, the new one must be using a copy of its
    /// data folder. The previous process then reconnects and is accepted.
    fn mark_data_lost(&mut self, peer: NodeId, refusal: &Refusal) {
        let reason = CloseReason::PeerRefused(refusal.clone());
        if let Some(state) = self.peers.get_mut(&peer)
            && !state.is_superseded
        {
            state.is_superseded = true;
            state.has_lost_data = true;
            self.close_accepted(peer, &reason, |_| true);
        }
    }
}
