//! Connects to the members of the cluster, and tracks the state of the connections.

use std::collections::BTreeSet;

use raft_core::NodeId;
use raft_net::{DisconnectReason, PeerEvent, Refusal};

use super::only_voter::check_not_old_copy;
use crate::NodeFailure;
use crate::group::view::departure::PeerExitDetector;
use crate::group::view::members::ConfigurationStatus;
use crate::group::{Group, Lifecycle, Peer, Ports};
use crate::shared::link::Link;
use crate::shared::message::ToDelivery;

impl<P: Ports> Group<P> {
    /// Handles a connection that was opened, lost or refused.
    pub(crate) fn handle_peer_event(&mut self, event: PeerEvent) -> Result<(), NodeFailure> {
        if let Some(raft) = self.view.raft() {
            check_not_old_copy(raft, &event)?;
        }
        self.record_attempt(&event);

        match event {
            PeerEvent::Connected { peer: id, hello } => {
                self.disk_loss_check.mark_verified_by(id);
                let Some(peer) = self.view.peers.get_mut(&id) else {
                    return Ok(());
                };

                peer.connected = true;
                peer.disconnect_reason = None;
                peer.abilities = self.ports.abilities_of(id).unwrap_or_default();
                peer.record.holds_switch = None;
                peer.refuses = false;
                peer.reports_removal = false;
                peer.exit_detector.on_connected();

                peer.record.record_start(hello.starts);
                self.record_connected(id);

                if let Lifecycle::Forming { forming, .. } = &mut self.view.life {
                    forming.add_peer(id, hello.incarnation);
                    self.form_cluster();
                }
            }
            PeerEvent::Lost {
                peer,
                reset,
                reason,
            } => {
                tracing::info!(%peer, "lost the connection to node {peer}: {reason}");
                self.mark_disconnected(peer, reason.to_string());

                self.router.on_connection_lost(peer, &self.view);
                self.leader_requests
                    .on_connection_lost(peer, self.view.now.instant);
                self.step(raft_core::Input::PeerUnreachable(peer));
                self.update_exit_evidence(peer, |departure| departure.on_connection_lost(reset));

                if let DisconnectReason::Refused(refusal) = reason {
                    self.check_refusal(peer, &refusal)?;
                }
            }
            PeerEvent::Unreachable {
                peer,
                refused,
                reason,
            } => {
                self.disk_loss_check.stop_waiting_for(peer);
                self.mark_disconnected(peer, reason.to_string());
                self.update_exit_evidence(peer, |departure| departure.on_dial_failed(refused));
            }
            PeerEvent::Refused { peer, reason } => {
                self.update_exit_evidence(peer, PeerExitDetector::on_connected);
                self.mark_disconnected(peer, format!("the connection is refused: {reason}"));
                self.check_refusal(peer, &reason)?;
                self.disk_loss_check.stop_waiting_for(peer);
                self.handle_refusal(peer, reason)?;
            }
            PeerEvent::Accepted { peer, .. } => {
                self.router.on_connection_accepted(peer);
                self.add_provisional_peer(peer);

                // Record the peer's abilities now: this node may be unable to connect to the peer, but still
                // receives the reports that the peer sends.
                if let Some(known) = self.view.peers.get_mut(&peer) {
                    known.abilities = self.ports.abilities_of(peer).unwrap_or_default();
                }

                self.update_exit_evidence(peer, PeerExitDetector::on_inbound_accepted);
            }
            PeerEvent::Closed { peer, reason } => {
                self.update_exit_evidence(peer, PeerExitDetector::on_inbound_closed);
                // The peer connected to this node and then refused it.
                if let DisconnectReason::Refused(refusal) = reason {
                    self.check_refusal(peer, &refusal)?;
                }
                self.remove_provisional_peer(peer);
            }
            PeerEvent::ListenerFailed { reason } => {
                tracing::error!("the listener failed: {reason}");
                return Err(NodeFailure::PartStopped("the listener"));
            }
            PeerEvent::Turned { .. } => {}
        }
        Ok(())
    }

    /// Remembers how the last attempt to connect has ended, so that the status can name the cause.
    fn record_attempt(&mut self, event: &PeerEvent) {
        let (id, refusal, is_port_closed) = match event {
            PeerEvent::Connected { peer, .. } => (peer, None, false),
            PeerEvent::Refused { peer, reason } => (peer, Some(reason.clone()), false),
            PeerEvent::Unreachable { peer, refused, .. } => (peer, None, *refused),
            _ => return,
        };

        if let Some(peer) = self.view.peers.get_mut(id) {
            peer.refusal = refusal;
            peer.is_port_closed = is_port_closed;
        }
    }

    /// Calls `happened` to record a connection event in the peer's [`PeerExitDetector`], the evidence that its process has
    /// ended. If the evidence is sufficient, tells Raft not to wait for that peer.
    fn update_exit_evidence(&mut self, id: NodeId, happened: impl FnOnce(&mut PeerExitDetector)) {
        let Some(peer) = self.view.peers.get_mut(&id) else {
            return;
        };

        happened(&mut peer.exit_detector);
        if peer.exit_detector.has_process_ended() && self.view.config.early_campaign {
            tracing::debug!(peer = %id, "the process of node {id} has ended");
            self.step(raft_core::Input::PeerGone(id));
        }
    }

    fn mark_disconnected(&mut self, id: NodeId, trouble: String) {
        self.record_disconnected(id, &trouble);

        if let Some(peer) = self.view.peers.get_mut(&id) {
            peer.connected = false;
            if peer.disconnect_reason.as_ref() != Some(&trouble)
                && let Lifecycle::Forming { forming, .. } = &mut self.view.life
            {
                forming.remove_peer(id);
                let tried = peer.link.address();
                tracing::info!(peer = %id, "waiting for node {id} at {tried}: {trouble}");
            }
            peer.disconnect_reason = Some(trouble);
        }
    }

    /// Fails if the refusal of a single peer proves that it must not use its data folder.
    fn check_refusal(&mut self, peer: NodeId, refusal: &Refusal) -> Result<(), NodeFailure> {
        // Only a member's refusal may stop this node, because any host that knows the cluster id can connect as a
        // provisional peer (one that is not in this node's log).
        if self.view.peers.get(&peer).is_none_or(|p| p.is_provisional) {
            return Ok(());
        }

        self.check_disk_loss(peer, refusal)?;

        // Copies of nodes can accept each other and elect a leader before they reach an original node. They then report
        // the original as a copy. So a node at its recorded address ignores that report if the peer has moved, or if
        // the peer has accepted this process before.
        let members = self.view.configuration();
        let recorded = members.and_then(|members| members.about.get(&peer));
        let addresses = self.ports.local().addresses(peer);
        let has_peer_moved =
            recorded.is_some_and(|member| addresses.iter().any(|at| *at != member.address));
        let may_be_copy = self.view.known_members.has_moved
            || (!has_peer_moved && !self.disk_loss_check.is_verified_by(peer));

        if may_be_copy && *refusal == (Refusal::CopyOfRunningNode { node: self.view.id }) {
            let refusal = Box::new(refusal.clone());
            return Err(NodeFailure::Refused { peer, refusal });
        }
        Ok(())
    }

    /// Handles a peer's refusal of this node. If a majority of the peers refuses it permanently, and this process has
    /// never taken part in the cluster, then the data folder or the configuration belongs to another cluster, and the
    /// node fails. If a majority reports that the node was removed, the node stops even if it has taken part.
    fn handle_refusal(&mut self, id: NodeId, refusal: Refusal) -> Result<(), NodeFailure> {
        let is_permanent = is_permanent_refusal(&refusal, self.view.id);
        if let Some(peer) = self.view.peers.get_mut(&id) {
            peer.refuses = is_permanent;
            peer.reports_removal = refusal == Refusal::Removed { node: self.view.id };
        }

        // After a restart, the commit index is not known yet, so the node dials every node that appears in its log
        // since the snapshot. Former members do not answer, so they must not count toward the majority.
        let last = self
            .view
            .configuration()
            .filter(|configuration| configuration.contains(self.view.id));
        let counts = |id: &NodeId| last.is_none_or(|configuration| configuration.contains(*id));
        let members = || {
            self.view
                .peers
                .iter()
                .filter(|(id, peer)| counts(id) && !peer.is_provisional)
                .map(|(_, peer)| peer)
        };

        let refusing = members().filter(|peer| peer.refuses).count();
        let others = members().count();
        if others == 0 || self.stop_if_removed(&refusal) {
            return Ok(());
        }

        let majority = raft_core::quorum::majority(others + 1).min(others);
        if is_permanent && !self.view.has_known_leader && refusing >= majority {
            let refusal = Box::new(refusal);
            return Err(NodeFailure::Refused { peer: id, refusal });
        }
        Ok(())
    }

    /// Starts to connect: to the configured nodes while the cluster forms, and then to the members.
    pub(crate) fn start_connecting(&mut self) {
        let members = self.view.configuration();
        let recorded = members.and_then(|members| members.about.get(&self.view.id));
        self.view.known_members.has_moved =
            recorded.is_some_and(|own| own.address != self.view.own_address);

        match &self.view.life {
            Lifecycle::Forming { forming, .. } => {
                for id in forming.missing_peers().collect::<Vec<_>>() {
                    self.connect_to(id, false);
                }
            }
            _ => self.update_peers(),
        }

        self.disk_loss_check
            .add_pending_peers(self.view.peers.keys().copied());
    }

    /// The nodes to which this node should connect. `None` until Raft is running.
    fn wanted_peers(&self) -> Option<BTreeSet<NodeId>> {
        let raft = self.view.raft()?;
        let mut all = raft.participants();
        if !raft.configuration().contains(self.view.id) {
            all.extend(self.view.known_members.recorded.members());
        }
        all.remove(&self.view.id);
        Some(all)
    }

    /// Opens and closes connections if the membership has changed.
    pub(crate) fn update_peers(&mut self) {
        let Some(raft) = self.view.life.raft() else {
            return;
        };

        let index = raft.configuration_index();
        let status = ConfigurationStatus {
            index,
            is_committed: index <= raft.commit(),
        };
        let known = &mut self.view.known_members;
        let changed = known.may_have_changed || known.last_configuration != Some(status);
        known.last_configuration = Some(status);
        known.may_have_changed = false;

        // A removed member stays connected until it has received the entry that removes it. No event signals that
        // moment, so it is checked on every call.
        let members = || {
            self.view
                .peers
                .iter()
                .filter(|(_, peer)| !peer.is_provisional)
        };
        let departing = || members().any(|(id, _)| !raft.configuration().contains(*id));
        if !changed && !departing() {
            return;
        }

        let Some(wanted) = self.wanted_peers() else {
            return;
        };
        if changed || !members().map(|(id, _)| id).eq(&wanted) {
            self.update_connections(&wanted);
        }
    }

    /// Connects to the `wanted` nodes, and disconnects from all others. Provisional peers (nodes that have connected
    /// but are not in this node's log yet) stay connected.
    fn update_connections(&mut self, wanted: &BTreeSet<NodeId>) {
        let Some(raft) = self.view.raft() else {
            return;
        };

        let mut all = wanted.clone();
        all.insert(self.view.id);
        let (mut known, highest) = self.view.known_members.known_members_of(raft, &all);
        for (id, known) in &mut known {
            // The membership no longer contains the address of a removed member, so take it from the existing
            // connection.
            if known.address.is_empty()
                && let Some(peer) = self.view.peers.get(id)
            {
                known.address = peer.link.address();
            }
        }
        self.ports.local().set_members(known, highest);

        let gone: Vec<_> = self
            .view
            .peers
            .iter()
            .filter(|(id, peer)| !peer.is_provisional && !wanted.contains(id))
            .map(|(id, _)| *id)
            .collect();
        for id in gone {
            tracing::info!(peer = %id, "node {id} is no longer a member");
            self.disconnect_from(id);
        }

        for id in wanted {
            match self.view.peers.get_mut(id) {
                Some(peer) => peer.is_provisional = false,
                None => self.connect_to(*id, false),
            }
        }

        self.outbox.have_peers_changed = true;
        self.send_peers_to_applier();
    }

    /// Starts to connect to a node.
    fn connect_to(&mut self, id: NodeId, is_provisional: bool) {
        let mut peer = Peer::new(self.ports.connect(id));
        peer.is_provisional = is_provisional;
        peer.record.lost_at = Some(self.view.now.instant);
        self.router.add_peer(id);
        self.view.peers.insert(id, peer);
    }

    /// Disconnects from a node, and discards the state of everything that was in progress with that node.
    pub(super) fn disconnect_from(&mut self, id: NodeId) {
        let Some(peer) = self.view.peers.remove(&id) else {
            return;
        };

        self.ports.disconnect(id, &peer.link);
        self.disk_loss_check.stop_waiting_for(id);
        self.router.remove_peer(id);
        self.router.on_connection_lost(id, &self.view);
        self.metrics.forget_peer(id);
    }

    /// Tells the applier which nodes it can send answers to, and which are voters. Only the digests of voters count.
    fn send_peers_to_applier(&mut self) {
        let Some(members) = self.view.configuration() else {
            return;
        };

        let voters = &members.voters | &members.voters_outgoing;
        let links = self
            .view
            .peers
            .iter()
            .map(|(id, peer)| (*id, peer.link.clone()))
            .collect();
        self.ports
            .deliver(ToDelivery::PeersChanged { links, voters });
    }

    /// Handles an incoming connection. A node that is not yet known as a member is added as a provisional peer.
    pub(super) fn add_provisional_peer(&mut self, id: NodeId) {
        if self.view.peers.contains_key(&id) || self.view.raft().is_none() {
            return;
        }

        if let Some(suppressed) = self.refusals.allow_log_line(self.view.now.instant) {
            tracing::debug!(peer = %id, suppressed, "node {id} of this cluster is not in this node's log yet");
        }
        self.connect_to(id, true);
        self.send_peers_to_applier();
    }

    /// Handles the end of an incoming connection. The peer is removed if it is provisional, that is, not yet known as a
    /// member.
    fn remove_provisional_peer(&mut self, id: NodeId) {
        if self.view.peers.get(&id).is_some_and(|p| p.is_provisional) {
            self.disconnect_from(id);
            self.send_peers_to_applier();
        }
    }
}

/// Whether a refusal is permanent, and means that `node` has the wrong data folder, id or list of peers.
fn is_permanent_refusal(refusal: &Refusal, node: NodeId) -> bool {
    match refusal {
        Refusal::WrongCluster { .. } | Refusal::OtherPeers { .. } => true,
        Refusal::UnknownNode { node: of }
        | Refusal::Removed { node: of }
        | Refusal::WrongIncarnation { node: of, .. }
        | Refusal::OldCopy { node: of, .. }
        | Refusal::DuplicateNode { node: of } => *of == node,
        _ => false,
    }
}
