//! Labels: short texts that each member publishes, such as the address of its own service.
//!
//! A node appends its labels to every [status report](crate::group::serving::StatusReport). So they need no message of their
//! own, a lost copy does not matter, and older releases ignore them.
//!
//! Invariants:
//! - Labels are not in the log or on disk, and no decision of a node depends on them.
//! - [`ClusterLabels`] changes before the [`NodeView`](crate::NodeView) does.

use std::collections::BTreeMap;

use raft_core::NodeId;

use crate::group::Group;
use crate::group::event_loop::ports::Ports;
use crate::group::report::with_host;
use crate::message::labels::is_valid_url;
use crate::message::labels::{ClusterLabels, LabelError, Labels, MAX_LABEL_BYTES, SetLabel, URL};
use crate::message::labels::{set, size_bytes};
use crate::shared::link::Link as _;

impl<P: Ports> Group<P> {
    pub(crate) fn set_label(&mut self, SetLabel(name, value): SetLabel) -> Result<(), LabelError> {
        let mut labels = self.reporter.labels.clone().unwrap_or_default();
        set(&mut labels, name, value);
        match size_bytes(&labels) {
            bytes if bytes > MAX_LABEL_BYTES => return Err(LabelError::TooLarge(bytes)),
            _ => self.reporter.labels = Some(labels),
        }
        self.publish_labels();
        Ok(())
    }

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
        let leader = self.view.leader();
        let peers = self.view.peers.iter();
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
