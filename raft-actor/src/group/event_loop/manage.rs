//! Tells apart the protocols that share the frames `Manage` and `Managed`.
//!
//! The data of these frames begins with a tag: a version and a kind. Tags are never reused.

use raft_core::NodeId;

use crate::group::Group;
use crate::group::view::ports::Ports;

/// The kinds 1 to 5 are [requests to the leader](crate::group::membership::requests) and their answers.
pub(crate) const STATUS_REPORT_TAG: [u8; 2] = [1, 6];
pub(crate) const SUMMARY_TAG: [u8; 2] = [1, 16];
pub(crate) const COMPARISON_TAG: [u8; 2] = [1, 17];
pub(crate) const DIGEST_WITHOUT_VOTE_TAG: [u8; 2] = [1, 18];
pub(crate) const FORMATION_TAG: [u8; 2] = [1, 19];

impl<P: Ports> Group<P> {
    pub(super) fn handle_manage(&mut self, from: NodeId, request: u64, data: &bytes::Bytes) {
        match data.first_chunk() {
            Some(&STATUS_REPORT_TAG) => self.receive_report(from, data),
            Some(&SUMMARY_TAG) => self.send_summary(from),
            Some(&COMPARISON_TAG) => self.receive_replica_status(from, data),
            Some(&DIGEST_WITHOUT_VOTE_TAG) => self.receive_digest_without_vote(from, data),
            Some(&FORMATION_TAG) => self.receive_formation(data),
            _ => self.handle_request_frame(from, request, data),
        }
    }

    pub(super) fn handle_managed(&mut self, from: NodeId, request: u64, data: &bytes::Bytes) {
        match data.first_chunk() {
            Some(&SUMMARY_TAG) => self.on_summary(from, data),
            _ => self.handle_answer_frame(from, request, data),
        }
    }
}
