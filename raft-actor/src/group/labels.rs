//! Labels: short texts that each member publishes, such as the address of its own service.
//!
//! A node appends its labels to every [status report](crate::group::serving::StatusReport). So they need no message of their
//! own, a lost copy does not matter, and older releases ignore them.
//!
//! Invariants:
//! - Labels are not in the log or on disk, and no decision of a node depends on them.
//! - [`ClusterLabels`] changes before the [`NodeView`](crate::NodeView) does.

use std::collections::BTreeMap;

use actix::{Handler, Message, MessageResult, ResponseFuture};
use raft_core::NodeId;
use tokio::sync::watch::Receiver;

use crate::api::actor::forward;
use crate::group::Group;
use crate::group::event_loop::ports::Ports;
use crate::group::report::summary::is_valid_url;
use crate::group::report::with_host;
use crate::group::view::Link as _;
use crate::{NodeEnded, Raft, RaftActor};

pub(crate) type Labels = BTreeMap<String, String>;

/// The limit for all names and values of one node.
pub(crate) const MAX_LABEL_BYTES: u64 = 1024;
/// The label that [`Raft::advertise_url`] sets.
pub(crate) const URL: &str = "url";

/// The labels of all members, as one node knows them. [`Raft::watch_labels`] returns it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ClusterLabels {
    /// The leader, or `None` if this node knows none or has not received its labels yet.
    pub leader: Option<NodeId>,
    /// The labels by member and name. For an unreachable member, these are the last labels that this node has received.
    /// A member is missing until it has reached this node.
    pub members: BTreeMap<NodeId, BTreeMap<String, String>>,
}

impl ClusterLabels {
    /// Returns the value of a member's label.
    #[must_use]
    pub fn of(&self, member: NodeId, name: &str) -> Option<&str> {
        Some(self.members.get(&member)?.get(name)?)
    }

    /// Returns the value of the leader's label.
    #[must_use]
    pub fn of_leader(&self, name: &str) -> Option<&str> {
        self.of(self.leader?, name)
    }
}

/// Why a label was not set.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LabelError {
    /// The node's labels would have this many bytes, which is more than 1,024.
    #[error("the labels of this node would have {0} bytes, but the limit is {MAX_LABEL_BYTES}")]
    TooLarge(u64),
    /// The node was shut down.
    #[error("the node has ended")]
    NodeEnded,
}

/// Sets a label of this node; see [`Raft::set_label`].
#[derive(Clone, Debug, Message)]
#[rtype(result = "Result<(), LabelError>")]
#[non_exhaustive]
pub struct SetLabel(String, String);

impl SetLabel {
    /// Sets the label `name`. An empty `value` removes it.
    #[must_use]
    pub fn new(name: impl Into<String>, value: impl Into<String>) -> Self {
        Self(name.into(), value.into())
    }
}

/// Asks for the labels of all members; see [`Raft::watch_labels`]. Create it with `default`.
#[derive(Clone, Copy, Debug, Default, Message)]
#[rtype(result = "Receiver<ClusterLabels>")]
#[non_exhaustive]
pub struct WatchLabels;

impl Raft {
    /// Publishes a label of this node, such as the address of your own service. An empty value removes the label.
    /// Connected members receive the change within about 100 ms. Labels are not stored, so set them after each start,
    /// or with [`Config::label`](crate::Config::label).
    ///
    /// # Errors
    /// All names and values of the node would have more than 1,024 bytes, or the node was shut down.
    pub async fn set_label(
        &self,
        name: impl Into<String>,
        value: impl Into<String>,
    ) -> Result<(), LabelError> {
        let sent = self.addr().send(SetLabel::new(name, value)).await;
        sent.unwrap_or(Err(LabelError::NodeEnded))
    }

    /// Returns a receiver that always holds the leader and the labels of all members, and can wait for changes. Every
    /// node has the labels of all connected members, so you can look up the labels of a new leader at once.
    ///
    /// ```
    /// # use raft_actor::{Config, MemoryDisk, NodeId, Raft};
    /// # futures_executor::block_on(async {
    /// # let config = Config::new(NodeId(1)).peers([(NodeId(1), "memory/labels:1")]).memory(MemoryDisk::new());
    /// let raft = Raft::start(config.label("grpc", "node-1:50051")).await?;
    /// let mut labels = raft.watch_labels().await?;
    /// let labels = labels.wait_for(|labels| labels.leader.is_some()).await?.clone();
    /// assert_eq!(labels.of_leader("grpc"), Some("node-1:50051"));
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn watch_labels(&self) -> Result<Receiver<ClusterLabels>, NodeEnded> {
        self.addr().send(WatchLabels).await.map_err(|_| NodeEnded)
    }
}

forward! {
    SetLabel => node, Err(LabelError::NodeEnded);
}

impl Handler<WatchLabels> for RaftActor {
    type Result = MessageResult<WatchLabels>;

    fn handle(&mut self, _: WatchLabels, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.published_state.labels.subscribe())
    }
}

impl Handler<SetLabel> for crate::node::Node {
    type Result = Result<(), LabelError>;

    fn handle(&mut self, SetLabel(name, value): SetLabel, _: &mut Self::Context) -> Self::Result {
        let mut labels = self.group.reporter.labels.clone().unwrap_or_default();
        set(&mut labels, name, value);
        match size_bytes(&labels) {
            bytes if bytes > MAX_LABEL_BYTES => return Err(LabelError::TooLarge(bytes)),
            _ => self.group.reporter.labels = Some(labels),
        }
        self.group.publish_labels();
        Ok(())
    }
}

pub(crate) fn set(labels: &mut Labels, name: String, value: String) {
    match value.is_empty() {
        true => labels.remove(&name),
        false => labels.insert(name, value),
    };
}

/// Returns the size that counts towards the limit on labels. An advertised URL does not count, because setting it
/// cannot fail. The URL has a limit of its own.
pub(crate) fn size_bytes(labels: &Labels) -> u64 {
    let counted = labels
        .iter()
        .filter(|(name, value)| *name != URL || !is_valid_url(value));
    counted
        .map(|(name, value)| (name.len() + value.len()) as u64)
        .sum()
}

impl<P: Ports> Group<P> {
    pub(crate) fn advertise_url(&mut self, url: String) {
        let url = if is_valid_url(&url) {
            url
        } else {
            String::new()
        };
        set(
            self.reporter.labels.get_or_insert_default(),
            URL.to_owned(),
            url,
        );
        self.publish_labels();
    }

    /// Handles the bytes that follow the fields of a peer's status report.
    pub(crate) fn receive_labels(&mut self, from: NodeId, data: &[u8]) {
        let labels = rmp_serde::from_slice(data).ok();
        let labels = labels.filter(|labels| size_bytes(labels) <= MAX_LABEL_BYTES);
        let labels = Some(labels.unwrap_or_default());
        if let Some(peer) = self.view.peers.get_mut(&from)
            && peer.record.labels != labels
        {
            peer.record.labels = labels;
            self.publish_labels();
        }
    }

    /// Returns the labels of this node or a peer, if they are known.
    pub(crate) fn labels_of(&self, id: NodeId) -> Option<Labels> {
        match self.view.peers.get(&id) {
            Some(peer) if peer.connected && !peer.reports() => Some(Labels::new()),
            Some(peer) => {
                let mut labels = peer.record.labels.clone()?;
                if let Some(url) = labels.get_mut(URL) {
                    *url = with_host(url, &peer.link.address());
                }
                Some(labels)
            }
            None => (id == self.view.id).then(|| self.reporter.labels.clone().unwrap_or_default()),
        }
    }

    /// Called when labels, the leader or the members may have changed.
    pub(crate) fn publish_labels(&self) {
        let (leader, peers) = (self.view.leader(), self.view.peers.iter());
        let peers = peers.filter(|(id, peer)| !peer.is_provisional || leader == Some(**id));
        let ids = peers.map(|(id, _)| *id).chain([self.view.id]);
        let members: BTreeMap<_, _> = ids
            .filter_map(|id| Some((id, self.labels_of(id)?)))
            .collect();
        let leader = leader.filter(|id| members.contains_key(id));
        let new = ClusterLabels { leader, members };
        let shared = &self.observer.shared.labels;
        shared.send_if_modified(|old| std::mem::replace(old, new) != *old);
    }
}
