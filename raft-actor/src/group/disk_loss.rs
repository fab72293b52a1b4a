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
//! ([`DiskCheck`]).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use raft_core::{
    AppendOutcome, DurableMessage, Envelope, Input, LogIndex, Message, NodeId, Raft, Role,
};
use raft_net::{Claim, Frame, Refusal};

use crate::NodeFailure;
use crate::group::Group;
use crate::group::ports::Ports;
use crate::view::Lifecycle;

/// The peers that have not yet checked whether this node's disk has lost anything.
///
/// Peers check the disk during the handshake. The node waits for them for at most the minimum election timeout, during
/// which no election would begin anyway. So a slow or unreachable peer may notice a loss too late.
#[derive(Debug)]
pub(crate) struct DiskCheck {
    pending_peers: BTreeSet<NodeId>,
    until: Instant,
    /// The peers that have checked this node's disk and found no loss. A peer checks each process of this node only
    /// once, so it cannot report a loss later.
    verified_by: BTreeSet<NodeId>,
}

impl DiskCheck {
    /// Creates a check that waits for the peers for at most `timeout`, starting at `now`.
    pub(crate) fn new(timeout: Duration, now: Instant) -> Self {
        Self {
            pending_peers: BTreeSet::new(),
            until: now + timeout,
            verified_by: BTreeSet::new(),
        }
    }

    /// Adds peers that must check the disk.
    pub(crate) fn begin(&mut self, peers: impl Iterator<Item = NodeId>) {
        self.pending_peers.extend(peers);
    }

    /// Records that `peer` has checked this node's disk and found no loss.
    pub(crate) fn mark_verified_by(&mut self, peer: NodeId) {
        self.verified_by.insert(peer);
        self.stop_waiting_for(peer);
    }

    /// Stops waiting for a peer that has found no loss or is unreachable.
    pub(crate) fn stop_waiting_for(&mut self, peer: NodeId) {
        self.pending_peers.remove(&peer);
    }

    pub(crate) fn is_over(&mut self, now: Instant) -> bool {
        if !self.pending_peers.is_empty() && now >= self.until {
            tracing::debug!(unasked = ?self.pending_peers, "taking part before all peers have answered");
            self.pending_peers.clear();
        }
        self.pending_peers.is_empty()
    }
}

impl<P: Ports> Group<P> {
    /// Records what `frames` claim about their sender's disk. Returns whether the frames may be passed to the protocol.
    pub(crate) fn accepts_messages(&mut self, from: NodeId, starts: u64, frames: &[Frame]) -> bool {
        let claim = self
            .view
            .raft()
            .and_then(|raft| greatest_claim(raft, from, frames));
        let is_current = self.ports.witness(from, starts, claim);
        if !is_current {
            tracing::debug!(peer = %from, starts, "ignored messages of an earlier process of node {from}");
        }
        is_current && self.disk_check.is_over(self.view.now.instant)
    }

    /// Records which of the peers' entries are committed. The peers must not lose those entries, even in a later term.
    pub(crate) fn remember_committed(&self) {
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

    /// Stops this node if `peer` refuses it because this node's disk has lost acknowledged entries.
    pub(crate) fn end_if_disk_lost(&mut self, peer: NodeId, refusal: &Refusal) {
        let disk = self.ports.local().disk_state();
        // Any host that knows the cluster id can connect as a provisional peer, so a provisional peer's refusal must
        // not stop this node.
        let is_member = self
            .view
            .peers
            .get(&peer)
            .is_some_and(|p| !p.is_provisional);
        if let Refusal::LostAcknowledged {
            node,
            found_term,
            found,
            ..
        } = refusal
            && is_member
            && (*node, *found_term, *found) == (self.view.id, disk.term, disk.last)
        {
            if self.disk_check.verified_by.contains(&peer) {
                // This peer has already checked the disk and found no loss. If its refusal counted now, one member
                // could stop every other node at any time.
                return self.refused.refusal(peer, refusal, self.view.now.instant);
            }
            let refusal = Box::new(refusal.clone());
            self.fail(NodeFailure::LostAcknowledged { peer, refusal });
        }
    }
}

/// The greatest claim about the disk of `from` in `frames`. Every message that is sent only after a sync claims its
/// term. An index counts only for the leader of this term, which can compare it with its own log. A message that the
/// protocol would refuse claims nothing: recording a false claim would exclude its sender forever.
fn greatest_claim(raft: &Raft, from: NodeId, frames: &[Frame]) -> Option<Claim> {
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
