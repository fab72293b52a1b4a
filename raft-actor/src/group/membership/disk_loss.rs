//! How nodes notice that a disk has lost data that it had synced.
//!
//! A disk can lose the end of the log together with everything that would show the loss. Then the nodes that have
//! received an acknowledgement for the lost entries notice it (raft-net's `local/claims.rs` has the rules). Every node
//! remembers the acknowledgements that it has received, not only the leader. If a peer restarts with less than it had
//! acknowledged, the handshake refuses it, none of its messages reaches the protocol, and its earlier acknowledgements
//! no longer count.
//!
//! The refused node ends at once, even if only one peer refuses it, because an acknowledgement is proof. Until then it
//! has not voted or acknowledged anything, because it first lets all peers that it can reach check its disk
//! ([`DiskLossCheck`]).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use raft_core::{
    AppendOutcome, DurableMessage, Envelope, Input, LogIndex, Message, NodeId, Raft, Role,
};
use raft_net::{Claim, Frame, Refusal};

use crate::NodeFailure;
use crate::group::{Group, Lifecycle, Ports};

/// The peers that have not yet checked whether this node's disk has lost anything.
///
/// Peers check the disk during the handshake. The node waits for them for at most the minimum election timeout, during
/// which no election would begin anyway. So a slow or unreachable peer may notice a loss too late.
#[derive(Debug)]
pub(crate) struct DiskLossCheck {
    pending_peers: BTreeSet<NodeId>,
    deadline: Instant,
    /// The peers that have checked this node's disk and found no loss. A peer checks each process of this node only
    /// once, so it cannot report a loss later.
    verified_by: BTreeSet<NodeId>,
}

impl DiskLossCheck {
    /// Creates a check that waits for the peers for at most `timeout`, starting at `now`.
    pub(crate) fn new(timeout: Duration, now: Instant) -> Self {
        Self {
            pending_peers: BTreeSet::new(),
            deadline: now + timeout,
            verified_by: BTreeSet::new(),
        }
    }

    /// Adds peers that must check whether this node's disk has lost acknowledged data.
    pub(super) fn add_pending_peers(&mut self, peers: impl Iterator<Item = NodeId>) {
        self.pending_peers.extend(peers);
    }

    /// Records that `peer` has checked this node's disk and found no loss.
    pub(super) fn mark_verified_by(&mut self, peer: NodeId) {
        self.verified_by.insert(peer);
        self.stop_waiting_for(peer);
    }

    /// Whether `peer` has accepted this process.
    pub(super) fn is_verified_by(&self, peer: NodeId) -> bool {
        self.verified_by.contains(&peer)
    }

    /// Stops waiting for `peer` to check this node's disk, because the peer has found no data loss or is unreachable.
    pub(super) fn stop_waiting_for(&mut self, peer: NodeId) {
        self.pending_peers.remove(&peer);
    }

    pub(crate) fn is_finished(&mut self, now: Instant) -> bool {
        if !self.pending_peers.is_empty() && now >= self.deadline {
            tracing::debug!(unasked = ?self.pending_peers, "taking part before all peers have answered");
            self.pending_peers.clear();
        }
        self.pending_peers.is_empty()
    }
}

impl<P: Ports> Group<P> {
    /// Records the term and index that `frames` imply are durable on their sender's disk. Returns whether the frames
    /// may be passed to Raft.
    pub(crate) fn admit_frames(&mut self, from: NodeId, starts: u64, frames: &[Frame]) -> bool {
        let claim = self
            .view
            .raft()
            .and_then(|raft| highest_durable_claim(raft, from, frames));
        let is_current = self.ports.record_disk_claim(from, starts, claim);
        if !is_current {
            tracing::debug!(peer = %from, starts, "ignored messages of an earlier process of node {from}");
        }

        is_current && self.disk_loss_check.is_finished(self.view.now.instant)
    }

    /// Records the leader's commit index for the detection of disk loss. Peers must not lose committed entries that
    /// they have acknowledged, even in a later term.
    pub(crate) fn record_commit_index(&self) {
        if let Lifecycle::Running(raft) = &self.view.life
            && raft.role() == Role::Leader
        {
            self.ports.local().committed(raft.term(), raft.commit());
        }
    }

    /// Discards the acknowledgements of peers whose disks have lost data. Call this before anything that could advance
    /// the commit index.
    pub(crate) fn discard_lost_acknowledgements(&mut self) {
        for peer in self.ports.local().take_lost() {
            tracing::error!(%peer, "node {peer} has lost entries that it had acknowledged to this node: do not trust its disk");
            self.step(Input::PeerForgot(peer));
        }
    }

    /// Fails if the member `peer` refuses it because this node's disk has lost acknowledged entries.
    pub(super) fn check_disk_loss(
        &mut self,
        peer: NodeId,
        refusal: &Refusal,
    ) -> Result<(), NodeFailure> {
        let disk = self.ports.local().disk_state();
        if let Refusal::LostAcknowledged {
            node,
            found_term,
            found,
            ..
        } = refusal
            && (*node, *found_term, *found) == (self.view.id, disk.term, disk.last)
        {
            if self.disk_loss_check.is_verified_by(peer) {
                // This peer has already checked the disk and found no loss. If its refusal counted now, one member
                // could stop every other node at any time.
                self.refusals
                    .on_refusal(peer, refusal, self.view.now.instant);
                return Ok(());
            }

            let refusal = Box::new(refusal.clone());
            return Err(NodeFailure::LostAcknowledged { peer, refusal });
        }
        Ok(())
    }
}

/// Returns the highest term and index that `frames` imply are durable on the disk of `from`.
///
/// Every message that is sent only after a sync implies that its term is durable. An index counts only on the leader of
/// that term, which can compare it with its own log. Invalid messages are ignored, because recording a false value
/// would exclude their sender forever.
fn highest_durable_claim(raft: &Raft, from: NodeId, frames: &[Frame]) -> Option<Claim> {
    let leads = raft.role() == Role::Leader;
    let claim = |frame: &Frame| {
        let Frame::Raft(message @ Message::Durable(_)) = frame else {
            return None;
        };
        let envelope = Envelope {
            from,
            to: raft.id(),
            message: message.clone(),
        };
        raft.validate(&envelope).ok()?;

        let Message::Durable(message) = &envelope.message else {
            return None;
        };
        let term = message.term();
        let through = match message {
            DurableMessage::AppendResponse(response) if leads && term == raft.term() => {
                match response.outcome {
                    AppendOutcome::Accepted { matched } => matched,
                    AppendOutcome::Rejected { .. } => LogIndex::ZERO,
                }
            }
            _ => LogIndex::ZERO,
        };
        (through <= raft.last().index).then_some(Claim { term, through })
    };

    frames.iter().filter_map(claim).max()
}
