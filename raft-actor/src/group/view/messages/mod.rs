//! The messages that nodes exchange apart from the protocol.

pub(crate) mod inquiry;
pub(crate) mod intent;
pub(crate) mod invitation;
pub(crate) mod replica_status;
pub(crate) mod status_report;
pub(crate) mod summary;

use bytes::Bytes;
use raft_core::NodeId;
use raft_net::Frame;

use crate::errors::CodecError;
use crate::group::Group;
use crate::group::view::ports::Ports;
use crate::shared::link::Urgency;

/// The kinds 1 to 5 are [requests to the leader](crate::group::membership::requests) and their answers.
pub(crate) const STATUS_REPORT_TAG: [u8; 2] = [1, 6];
pub(crate) const SUMMARY_TAG: [u8; 2] = [1, 16];
pub(crate) const COMPARISON_TAG: [u8; 2] = [1, 17];
pub(crate) const DIGEST_WITHOUT_VOTE_TAG: [u8; 2] = [1, 18];
pub(crate) const FORMATION_TAG: [u8; 2] = [1, 19];

/// The request number for requests that need no answer. No other request uses this number.
const NO_ANSWER_REQUEST_NUMBER: u64 = 0;
/// The maximum length of the text that describes a problem with a peer, in bytes.
pub(crate) const MAX_REASON_BYTES: usize = 200;

impl<P: Ports> Group<P> {
    /// Sends a frame to a peer. Returns `false` if this is not possible at the moment.
    pub(crate) fn send_encoded(
        &mut self,
        to: NodeId,
        frame: impl FnOnce(Bytes) -> Frame,
        data: Result<Bytes, CodecError>,
    ) -> bool {
        let Some(peer) = self.view.peers.get(&to).filter(|peer| peer.connected) else {
            return false;
        };

        match data {
            Ok(data) => self
                .ports
                .send(&peer.link, frame(data), Urgency::Batched)
                .is_ok(),
            Err(error) => {
                tracing::error!(peer = %to, "cannot send a request or its answer: {error}");
                false
            }
        }
    }

    pub(crate) fn send_without_answer(
        &mut self,
        to: NodeId,
        data: Result<bytes::Bytes, crate::errors::CodecError>,
    ) {
        let frame = |data| Frame::Manage {
            request: NO_ANSWER_REQUEST_NUMBER,
            data,
        };
        self.send_encoded(to, frame, data);
    }
}

/// The longest prefix of `text` that fits into [`MAX_REASON_BYTES`].
pub(crate) fn truncate_reason(text: &str) -> &str {
    let end = text
        .char_indices()
        .map(|(at, char)| at + char.len_utf8())
        .take_while(|end| *end <= MAX_REASON_BYTES)
        .last()
        .unwrap_or(0);
    &text[..end]
}

/// Shortens a text, and replaces its control characters.
pub(crate) fn clean_text(text: &str) -> String {
    truncate_reason(text).replace(char::is_control, " ")
}
