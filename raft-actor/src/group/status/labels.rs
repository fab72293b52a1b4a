//! Labels: short texts that each member publishes, such as the address of its own service.
//!
//! A node appends its labels to every [status report](crate::group::StatusReport). So they need no message
//! of their own, and a lost copy does not matter.
//!
//! Invariants:
//! - Labels are not in the log or on disk, and no decision of a node depends on them.
//! - [`ClusterLabels`] changes before the [`NodeView`](crate::monitoring::NodeView) does.

use std::collections::BTreeMap;

use raft_core::NodeId;

use super::report::with_host;
use crate::group::{Group, Ports};
use crate::message::labels::{
    ClusterLabels, LabelError, Labels, MAX_LABEL_BYTES, SetLabel, URL, is_valid_url, set,
    size_bytes,
};
use crate::shared::link::Link as _;

impl<P: Ports> Group<P> {
    pub(crate) fn set_label(&mut self, SetLabel(name, value): SetLabel) -> Result<(), LabelError> {
        let mut labels = self.view.labels.clone().unwrap_or_default();
        set(&mut labels, name, value);

        let bytes = size_bytes(&labels);
        if bytes > MAX_LABEL_BYTES {
            return Err(LabelError::TooLarge(bytes));
        }

        self.view.labels = Some(labels);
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
            self.view.labels.get_or_insert_default(),
            URL.to_owned(),
            url,
        );
        self.publish_labels();
    }

    /// Handles the labels in a peer's status report.
    pub(crate) fn receive_labels(&mut self, from: NodeId, mut labels: Labels) {
        if size_bytes(&labels) > MAX_LABEL_BYTES {
            labels.clear();
        }

        if let Some(peer) = self.view.peers.get_mut(&from)
            && peer.record.labels.as_ref() != Some(&labels)
        {
            peer.record.labels = Some(labels);
            self.publish_labels();
        }
    }

    /// Returns the labels of this node or a peer, if they are known.
    pub(super) fn labels_of(&self, id: NodeId) -> Option<Labels> {
        match self.view.peers.get(&id) {
            Some(peer) => {
                let mut labels = peer.record.labels.clone()?;
                if let Some(url) = labels.get_mut(URL) {
                    *url = with_host(url, &peer.link.address());
                }
                Some(labels)
            }
            None if id == self.view.id => Some(self.view.labels.clone().unwrap_or_default()),
            None => None,
        }
    }

    /// Called when labels, the leader or the members may have changed.
    pub(crate) fn publish_labels(&self) {
        let leader = self.view.leader();
        let members: BTreeMap<_, _> = self
            .view
            .peers
            .iter()
            .filter(|(id, peer)| !peer.is_provisional || leader == Some(**id))
            .map(|(id, _)| *id)
            .chain([self.view.id])
            .filter_map(|id| Some((id, self.labels_of(id)?)))
            .collect();
        let leader = leader.filter(|id| members.contains_key(id));
        let new = ClusterLabels { leader, members };

        self.observer.shared.labels.send_if_modified(|old| {
            let differs = *old != new;
            *old = new;
            differs
        });
    }
}
