//! Passes the [messages](crate::group::view::messages) in the frames `Manage` and `Managed` to their features.

use raft_core::NodeId;

use crate::group::view::messages::{
    COMPARISON_TAG, DIGEST_WITHOUT_VOTE_TAG, FORMATION_TAG, STATUS_REPORT_TAG, SUMMARY_TAG,
};
use crate::group::{Group, Ports, StatusReport};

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

    fn receive_report(&mut self, from: NodeId, data: &[u8]) {
        if let Some((report, labels)) = StatusReport::decode(data) {
            self.receive_labels(from, labels);
            self.record_progress(from, &report);
            self.handle_report(from, report);
        }
    }
}
