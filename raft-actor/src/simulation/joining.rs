//! Requests between nodes that are not peers. The members' side is real. That of a node without an id is a short
//! replacement for `node/join.rs`, which needs sockets and timers.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use raft_core::membership::Configuration;
use raft_core::{Incarnation, NodeId};
use raft_net::{Inquiry, Refusal};
use raft_storage::{MemoryDisk, MetadataUpdate};
use tokio::sync::oneshot::{self, Receiver};

use super::Node;
use crate::group::event::Event;
use crate::membership::joining::{JoinRequest, Reachability, VisitAnswer, VisitRequest};
use crate::{Config, NodeFailure, StartError};

/// A leader checks whether a node that wants to join can be reached.
#[derive(Debug)]
pub struct Reach(pub(super) JoinRequest);

impl Reach {
    /// The address of the node.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.0.address
    }
}

/// What follows from the answer to a request to join.
#[derive(Debug)]
pub enum Admission {
    /// The node has this id. Its disk has recorded that, so it can be started.
    Joined(NodeId),
    /// It must ask the node at this address.
    Redirect(String),
    /// It must ask again later.
    Wait,
}

/// The request to join of a node with this configuration and disk.
#[must_use]
pub fn join_request(config: &Config, disk: Incarnation) -> Bytes {
    VisitRequest::Join(JoinRequest::of(config, disk)).encode()
}

/// Handles the answer to [`join_request`].
///
/// # Errors
/// The disk cannot record the membership.
pub fn join_answered(disk: &MemoryDisk, answer: &[u8]) -> Result<Admission, StartError> {
    let welcome = match VisitAnswer::decode(answer) {
        Some(VisitAnswer::Welcome(welcome)) => welcome,
        Some(VisitAnswer::Redirect { mut addresses }) if !addresses.is_empty() => {
            return Ok(Admission::Redirect(addresses.swap_remove(0)));
        }
        _ => return Ok(Admission::Wait),
    };
    let (id, known) = (
        welcome.id(),
        welcome.configuration_to_record().unwrap_or_default(),
    );
    record(disk, id, known, Some(welcome.cluster()))?;
    Ok(Admission::Joined(id))
}

/// Records that the node with this configuration and disk is the first member of a new cluster.
///
/// # Errors
/// The disk cannot record it.
pub fn lead(config: &Config, disk: &MemoryDisk, folder: Incarnation) -> Result<(), StartError> {
    let (id, mut known) = (NodeId(1), Configuration::of([NodeId(1)]));
    known
        .about
        .insert(id, JoinRequest::of(config, folder).member());
    record(disk, id, known, None)
}

fn record(
    disk: &MemoryDisk,
    id: NodeId,
    known: Configuration,
    cluster: Option<raft_core::ClusterId>,
) -> Result<(), StartError> {
    let record = MetadataUpdate {
        node: Some(id),
        known: Some(known),
        cluster,
        ..MetadataUpdate::default()
    };
    let recorded = disk.open(None)?.store.record(&record);
    recorded.map_err(|error| StartError::Node(NodeFailure::from(error)))
}

impl Node {
    /// A request has arrived from a node that need not be a peer.
    pub fn inquire(
        &mut self,
        now: Duration,
        remote: SocketAddr,
        data: Bytes,
    ) -> Receiver<Result<Bytes, Refusal>> {
        let (reply, answer) = oneshot::channel();
        let inquiry = Inquiry {
            data,
            remote,
            shown: None,
            reply,
        };
        self.handle(now, Event::Visit(inquiry));
        answer
    }

    /// The result of [`Output::Reach`](super::Output::Reach): the disk of the node that has answered, if any.
    pub fn reached(&mut self, now: Duration, Reach(request): Reach, disk: Option<Incarnation>) {
        let found = match disk == Some(request.incarnation()) {
            true => Reachability::Reached,
            false => Reachability::Unreachable,
        };
        let event = Event::Reached {
            request,
            shown: None,
            found,
        };
        self.handle(now, event);
    }

    /// The answer to [`Output::FindNodes`](super::Output::FindNodes).
    pub fn nodes_found(&mut self, now: Duration, answer: &[u8]) {
        if let Some(VisitAnswer::Nodes(nodes)) = VisitAnswer::decode(answer) {
            self.handle(now, Event::NodesFound(nodes));
        }
    }
}
