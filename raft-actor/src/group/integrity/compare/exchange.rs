//! Sends and receives the [statuses](ReplicaStatus) of comparisons, and the digests of responses.

use std::sync::Arc;

use raft_core::{LogIndex, NodeId};

use super::STATUS_INTERVAL;
use crate::group::view::messages::replica_status::{decode, encode};
use crate::group::view::messages::{COMPARISON_TAG, DIGEST_WITHOUT_VOTE_TAG};
use crate::group::{Group, Ports, ReplicaStatus};
use crate::shared::message::{DigestReport, PeerDigest, ToDelivery};

impl<P: Ports> Group<P> {
    pub(crate) fn receive_replica_status(&mut self, from: NodeId, data: &[u8]) {
        if let Some(peer) = self.view.peers.get_mut(&from)
            && !peer.is_provisional
            && self.view.life.running().is_some()
            && let Some(status) = decode::<ReplicaStatus>(COMPARISON_TAG, data)
        {
            let newest_marker = status.newest_marker;
            let decision = status.decision.clone();
            peer.record.replica = Some(status);

            self.record_marker(newest_marker);
            if let Some(decision) = decision {
                self.follow_decision(&decision);
            }
        }
    }

    pub(super) fn send_replica_status(&mut self) {
        let now = self.view.now.instant;
        let own = &self.view.replica_status;
        let (sent, sent_at) = &self.comparer.sent;
        if own != sent || now >= *sent_at + STATUS_INTERVAL {
            self.comparer.sent = (own.clone(), now);
            self.send_to_all(&encode(COMPARISON_TAG, own));
        }
    }

    pub(crate) fn send_replica_status_to(&mut self, id: NodeId) {
        if self.view.has_machine {
            self.send_tagged(id, encode(COMPARISON_TAG, &self.view.replica_status));
        }
    }

    /// Sends the digest of a copy or an outvoted node, which does not count as a vote.
    pub(crate) fn send_digest_without_vote(
        &mut self,
        index: LogIndex,
        digest: u128,
        announced: bool,
    ) {
        let data = encode(DIGEST_WITHOUT_VOTE_TAG, &(index, digest, announced));
        self.send_to_all(&data);
    }

    pub(crate) fn receive_digest_without_vote(&mut self, from: NodeId, data: &[u8]) {
        if let Some((index, digest, announced)) = decode(DIGEST_WITHOUT_VOTE_TAG, data) {
            let report = DigestReport {
                digest,
                is_vote: false,
            };
            self.forward_digest(from, index, report, announced);
        }
    }

    /// Passes the digest of a peer's state to the applier. An announced digest asks all nodes for their own digests, so
    /// only the leader may send one. If too many digests are queued, this one is dropped, and a later one takes its
    /// place.
    pub(crate) fn forward_digest(
        &mut self,
        from: NodeId,
        index: LogIndex,
        report: DigestReport,
        announced: bool,
    ) {
        if (!announced || self.view.leader() == Some(from))
            && !self.ignores_digests()
            && let Some(peer) = self.view.peers.get(&from)
            && let Ok(permit) = Arc::clone(&peer.digest_permits).try_acquire_owned()
        {
            self.ports.deliver(ToDelivery::Digest(PeerDigest {
                from,
                index,
                report,
                announced,
                _permit: permit,
            }));
        }
    }
}
