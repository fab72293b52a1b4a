//! Simulates requests between nodes that are not peers yet, such as join requests. Members run the real code. A joining
//! node runs short functions in place of `node/join.rs` and `node/list_start.rs`, which need sockets and timers.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use raft_core::membership::Configuration;
use raft_core::{Incarnation, NodeId};
use raft_net::{Inquiry, Refusal};
use raft_storage::{MemoryDisk, MetadataUpdate};
use tokio::sync::oneshot::{self, Receiver};

use super::Node;
use crate::group::event_loop::event::Event;
use crate::group::membership::joining::Reachability;
use crate::group::membership::joining::list_start::{ListStart, StartDecision};
use crate::group::view::messages::inquiry::{InquiryAnswer, InquiryRequest, JoinRequest};
use crate::{Config, NodeFailure, StartError};

/// A pending check in which the leader tests whether it can connect to a node that wants to join.
#[derive(Debug)]
pub struct Reach(pub(super) JoinRequest);

impl Reach {
    /// The address that the joining node has advertised.
    #[must_use]
    pub fn address(&self) -> &str {
        &self.0.address
    }
}

/// The next step of a joining node after an answer to its request.
#[derive(Debug)]
pub enum Admission {
    /// The node has joined with this id. The id is recorded on its disk, so the node can be started.
    Joined(NodeId),
    /// The node must repeat its request at this address.
    Redirect(String),
    /// The node must repeat its join request later.
    Wait,
}

/// Encodes the join request of a node with this configuration and disk.
#[must_use]
pub fn join_request(config: &Config, disk: Incarnation) -> Bytes {
    InquiryRequest::Join(JoinRequest::from_config(config, disk)).encode()
}

/// Handles the answer to [`join_request`].
///
/// # Errors
/// Fails if the membership cannot be written to the disk.
pub fn join_answered(disk: &MemoryDisk, answer: &[u8]) -> Result<Admission, StartError> {
    let welcome = match InquiryAnswer::decode(answer) {
        Some(InquiryAnswer::Welcome(welcome)) => welcome,
        Some(InquiryAnswer::Redirect { mut addresses }) if !addresses.is_empty() => {
            return Ok(Admission::Redirect(addresses.swap_remove(0)));
        }
        _ => return Ok(Admission::Wait),
    };

    let id = welcome.id();
    let known = welcome.configuration_to_record().unwrap_or_default();
    write_membership(disk, id, known, Some(welcome.cluster()))?;
    Ok(Admission::Joined(id))
}

/// Records that the node with this configuration and disk is the first member of a new cluster.
///
/// # Errors
/// Fails if the membership cannot be written to the disk.
pub fn lead(config: &Config, disk: &MemoryDisk, folder: Incarnation) -> Result<(), StartError> {
    let id = NodeId(1);
    let mut known = Configuration::of([NodeId(1)]);
    known
        .about
        .insert(id, JoinRequest::from_config(config, folder).member());
    write_membership(disk, id, known, None)
}

fn write_membership(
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
    write_metadata(disk, &record)
}

fn write_metadata(disk: &MemoryDisk, record: &MetadataUpdate) -> Result<(), StartError> {
    disk.open(None)?
        .store
        .record(record)
        .map_err(|error| StartError::Node(NodeFailure::from(error)))
}

/// A node that starts from a list of addresses, until it may start Raft. It uses the real rules.
#[derive(Debug)]
pub struct StartingNode(ListStart);

/// What a [`StartingNode`] does after a round of questions.
#[derive(Debug)]
pub enum StartStep {
    /// It starts Raft with this id.
    Continue(NodeId),
    /// It asks to join at one of these addresses.
    Join(Vec<String>),
    /// It has recorded the founders, and begins the next round.
    Recorded,
    /// It begins the next round after a pause.
    Wait,
}

impl StartingNode {
    /// Returns `None` if the disk has taken part in a cluster, so that the node starts at once.
    ///
    /// # Errors
    /// Fails if the disk cannot be opened.
    pub fn new(
        config: &Config,
        list: &[String],
        disk: &MemoryDisk,
    ) -> Result<Option<Self>, StartError> {
        Ok(ListStart::new(config, list, &disk.open(None)?).map(Self))
    }

    /// Returns the question of a round, and the addresses to ask.
    #[must_use]
    pub fn question(&self) -> (Bytes, Vec<String>) {
        (self.0.question().encode(), self.0.other_addresses())
    }

    /// Answers the question of another starting node. Returns `None` for any other request.
    pub fn answer(&mut self, request: &[u8]) -> Option<Bytes> {
        match InquiryRequest::decode(request)? {
            InquiryRequest::Survey(asker) => Some(self.0.answer(&asker).encode()),
            _ => None,
        }
    }

    /// Decides from the answer of each address in one round.
    ///
    /// # Errors
    /// Fails if the founders cannot be written to the disk.
    pub fn decide(
        &mut self,
        answers: Vec<(String, Option<Bytes>)>,
        disk: &MemoryDisk,
    ) -> Result<StartStep, StartError> {
        let answers = answers
            .into_iter()
            .filter_map(|(address, answer)| {
                let answer = InquiryAnswer::decode(&answer?)?;
                Some((address, Ok(answer)))
            })
            .collect();

        match self.0.decide(&answers) {
            StartDecision::Continue(id) => Ok(StartStep::Continue(id)),
            StartDecision::Join(addresses) => Ok(StartStep::Join(addresses)),
            StartDecision::Found(record) => {
                write_metadata(disk, &record)?;
                Ok(StartStep::Recorded)
            }
            StartDecision::Wait(_) => Ok(StartStep::Wait),
        }
    }
}

impl Node {
    /// Delivers a request from a node that may not be a peer. Returns a receiver for the answer.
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
        self.handle_event(now, Event::InquiryReceived(inquiry));
        answer
    }

    /// Delivers the result of the connection check that [`Output::Reach`](super::Output::Reach) requested. `disk`
    /// identifies the data folder of the node that answered, and is `None` if no node answered.
    pub fn reached(&mut self, now: Duration, Reach(request): Reach, disk: Option<Incarnation>) {
        let reachability = if disk == Some(request.incarnation()) {
            Reachability::Reached
        } else {
            Reachability::Unreachable
        };

        let event = Event::ReachabilityChecked {
            request,
            certificate: None,
            reachability,
        };
        self.handle_event(now, event);
    }

    /// Delivers the answer to [`Output::FindNodes`](super::Output::FindNodes).
    pub fn nodes_found(&mut self, now: Duration, answer: &[u8]) {
        if let Some(InquiryAnswer::Nodes(nodes)) = InquiryAnswer::decode(answer) {
            self.handle_event(now, Event::NodesFound(nodes));
        }
    }
}
