//! Tracks the established connections: which ones to close when the membership or a peer changes, and which state to
//! drop when they end.

use std::collections::BTreeSet;
use std::sync::Arc;

use raft_core::NodeId;
use rustls::pki_types::CertificateDer;
use tokio_util::sync::CancellationToken;

use super::copies::PingTimes;
use super::{LocalNode, State};
use crate::handshake::HandshakeInfo;
use crate::transport::close::{CloseHandle, CloseReason};
use crate::{FrameKind, PeerHello, Refusal};

/// An established connection.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) side: Side,
    pub(super) purpose: Purpose,
    pub(super) peer: NodeId,
    pub(super) hello: PeerHello,
    /// The certificate of the peer, if this node uses TLS.
    pub(super) certificate: Option<CertificateDer<'static>>,
    /// The members that the peer knows.
    pub(super) members: Vec<NodeId>,
    pub(super) pings: PingTimes,
    pub(super) closer: CloseHandle,
    pub(super) ended_token: CancellationToken,
}

impl State {
    pub(super) fn has_connection(&self, peer: NodeId) -> bool {
        self.connections
            .values()
            .any(|connection| connection.peer == peer)
    }

    /// The connected nodes that are not members.
    pub(super) fn provisional_peers(&self) -> BTreeSet<NodeId> {
        self.connections
            .values()
            .map(|connection| connection.peer)
            .filter(|id| !self.members.contains_key(id))
            .collect()
    }

    /// Closes the outgoing connections to the previous process of a peer that has restarted. The peer's old host may no
    /// longer respond, and a timeout would detect that only much later.
    pub(super) fn close_outgoing_to_old_process(&self, theirs: &HandshakeInfo) {
        for connection in self.connections.values() {
            let is_earlier = connection.peer == theirs.from
                && connection.hello.incarnation == theirs.incarnation
                && connection.hello.starts < theirs.start_count;
            if connection.side != Side::Accepted && is_earlier {
                connection.closer.close(CloseReason::Replaced);
            }
        }
    }

    /// Closes the connections from `peer` for which `filter` returns `true`, and returns them.
    pub(super) fn close_accepted(
        &self,
        peer: NodeId,
        reason: &CloseReason,
        filter: impl Fn(&Connection) -> bool,
    ) -> Vec<&Connection> {
        let mut closed = Vec::new();
        for connection in self.connections.values() {
            if connection.side == Side::Accepted && connection.peer == peer && filter(connection) {
                connection.closer.close(reason.clone());
                closed.push(connection);
            }
        }
        closed
    }

    /// Closes the connections whose handshake would no longer be accepted, for example after a membership change.
    pub(super) fn close_invalid_connections(&self, has_certificates: bool) {
        for connection in self.connections.values() {
            if let Err(refusal) = self.validate_again(connection, has_certificates) {
                connection.closer.close(CloseReason::PeerRefused(refusal));
            }
        }
    }

    /// Validates a connection again, using information that arrived after it was accepted. If a provisional peer (a
    /// connected node that was not a known member) has become a member, this is the first time that its data folder and
    /// its certificate can be checked.
    fn validate_again(
        &self,
        connection: &Connection,
        has_certificates: bool,
    ) -> Result<(), Refusal> {
        let hello = &connection.hello;
        if let Some(theirs) = hello.cluster
            && let Some(ours) = self.cluster
            && theirs != ours
        {
            return Err(Refusal::WrongCluster { theirs, ours });
        }

        let Some(member) = self.members.get(&connection.peer) else {
            return self.check_non_member(connection.peer, hello.cluster);
        };
        if let Some(known) = member.incarnation
            && known != hello.incarnation
        {
            return Err(Refusal::WrongIncarnation {
                node: connection.peer,
                known,
                shown: hello.incarnation,
            });
        }

        if has_certificates && let Some(name) = &member.tls_name {
            name.check(connection.certificate.as_ref())?;
        }

        // Once either node belongs to a cluster, the member lists may differ.
        if self.cluster.is_none() && hello.cluster.is_none() {
            self.check_same_members(&connection.members)?;
        }
        Ok(())
    }

    /// Removes a connection. If it was the last one of a node that is not a member, everything about the node is
    /// forgotten.
    fn remove_connection(&mut self, id: u64) {
        let Some(Connection { peer, .. }) = self.connections.remove(&id) else {
            return;
        };
        if self.has_connection(peer) || self.members.contains_key(&peer) {
            return;
        }

        self.peers.remove(&peer);
        if let Some(notify) = self.connect_notifiers.get(&peer)
            && Arc::strong_count(notify) == 1
        {
            self.connect_notifiers.remove(&peer);
        }
    }
}

/// Keeps a connection registered until it is dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    pub(super) local: LocalNode,
    pub(super) id: u64,
    /// The newest protocol version that the peer supports.
    pub(crate) peer_max_version: u8,
    pub(super) ended_token: CancellationToken,
    /// One token for each connection that this connection has replaced. A token is cancelled when its connection has
    /// ended.
    pub(super) replaced_tokens: Vec<CancellationToken>,
}

impl Registration {
    /// Waits until the connections that this one has replaced have ended, so that their frames cannot arrive later.
    pub(crate) async fn wait_for_replaced(&mut self) {
        for ended in self.replaced_tokens.drain(..) {
            ended.cancelled().await;
        }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.local.state().remove_connection(self.id);
        self.ended_token.cancel();
    }
}

/// Which side has opened a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Side {
    /// This node opened the connection, to reach the node with the given id.
    Dialled(NodeId),
    /// The peer opened the connection.
    Accepted,
}

/// What a connection is used for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Carries everything except urgent frames and snapshots. A peer counts as connected while this connection exists.
    Main,
    /// Carries votes and heartbeats.
    Urgent,
    /// Carries a single snapshot.
    Snapshot,
}

impl Purpose {
    /// The purpose of a connection that begins with this kind of frame, or `None` if the frame is not a hello.
    pub(crate) fn from_hello_kind(kind: FrameKind) -> Option<Self> {
        [Self::Main, Self::Urgent, Self::Snapshot]
            .into_iter()
            .find(|purpose| purpose.hello() == kind)
    }

    /// The kind of hello with which a connection of this purpose begins.
    pub(crate) fn hello(self) -> FrameKind {
        match self {
            Self::Main => FrameKind::Hello,
            Self::Urgent => FrameKind::UrgentHello,
            Self::Snapshot => FrameKind::SnapshotHello,
        }
    }
}
