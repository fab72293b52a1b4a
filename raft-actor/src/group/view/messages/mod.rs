//! The messages that nodes exchange apart from those of the protocol.
//!
//! Between peers, they share the frames `Manage` and `Managed`. Their data begins with a tag: a version and a kind. Tags are
//! never reused. Only a request to the leader has a request number other than 0.

pub(crate) mod inquiry;
pub(crate) mod intent;
pub(crate) mod invitation;
pub(crate) mod replica_status;
pub(crate) mod status_report;
pub(crate) mod summary;

use bytes::Bytes;
use raft_core::NodeId;
use raft_net::Frame;
use serde::Serialize;

use crate::group::{Group, Ports};
use crate::shared::link::Urgency;

/// The kinds 1 to 5 are [requests to the leader](crate::group::membership::requests) and their answers.
pub(crate) const STATUS_REPORT_TAG: [u8; 2] = [1, 6];
pub(crate) const SUMMARY_TAG: [u8; 2] = [1, 16];
pub(crate) const COMPARISON_TAG: [u8; 2] = [1, 17];
pub(crate) const DIGEST_WITHOUT_VOTE_TAG: [u8; 2] = [1, 18];
pub(crate) const FORMATION_TAG: [u8; 2] = [1, 19];

/// The maximum length of the text that describes a problem with a peer, in bytes.
pub(crate) const MAX_REASON_BYTES: usize = 200;

impl<P: Ports> Group<P> {
    /// Sends a frame to a peer. Returns `false` if this is not possible at the moment.
    pub(crate) fn send_frame(&mut self, to: NodeId, frame: Frame) -> bool {
        match self.view.peers.get(&to) {
            Some(peer) if peer.connected => {
                self.ports.send(&peer.link, frame, Urgency::Batched).is_ok()
            }
            _ => false,
        }
    }

    /// Sends data that begins with its tag.
    pub(crate) fn send_tagged(&mut self, to: NodeId, data: Bytes) -> bool {
        self.send_frame(to, Frame::Manage { request: 0, data })
    }

    pub(crate) fn send_to_all(&mut self, data: &Bytes) {
        for id in self.view.peers.keys().copied().collect::<Vec<_>>() {
            self.send_tagged(id, data.clone());
        }
    }
}

/// Appends `value` as MessagePack, in which a struct is an array.
pub(crate) fn append(bytes: &mut Vec<u8>, value: &impl Serialize) {
    rmp_serde::encode::write(bytes, value).expect("plain values can be encoded into memory");
}

/// The longest prefix of `text` that fits into [`MAX_REASON_BYTES`].
pub(crate) fn truncate_reason(text: &str) -> &str {
    &text[..text.floor_char_boundary(MAX_REASON_BYTES)]
}

/// Shortens a text, and replaces its control characters.
pub(crate) fn clean_text(text: &str) -> String {
    truncate_reason(text).replace(char::is_control, " ")
}
