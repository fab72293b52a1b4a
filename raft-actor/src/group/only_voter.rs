//! A node that is the only voter according to its log.
//!
//! Such a node does not need other nodes. But its data folder may be an old copy from before other nodes joined, and
//! then it would lead a second cluster. Two rules prevent this:
//!
//! - A new member gets its id when the entry that adds it is committed, which only needs the disk of the only voter. So
//!   a member with a higher id than any in this node's log proves that the folder is old, and the node ends.
//! - After a restart, the node waits longer than usual before it leads ([`raft_core::Config::alone_ticks`]), so that
//!   other nodes have time to reach it or ask for its vote.

use std::time::Duration;

use raft_core::{Input, LogId, NodeId, Raft};
use raft_net::PeerEvent;

use crate::NodeFailure;
use crate::group::Group;
use crate::group::ports::Ports;
use crate::view::Lifecycle;

/// How long a node waits for incoming connections before it creates a new cluster. The members of an existing cluster
/// try to connect at least once a second; the remaining time is a margin for busy machines.
pub(crate) const CLUSTER_DETECTION_WAIT: Duration = Duration::from_millis(1500);

impl<P: Ports> Group<P> {
    /// Starts an election immediately if this node is the only voter of a new cluster.
    pub(crate) fn campaign_if_only_voter(&mut self) {
        if let Lifecycle::Running(raft) = &self.view.life
            && raft.is_only_voter()
            && raft.last() == LogId::ZERO
        {
            self.step(Input::Campaign);
        }
    }

    /// Fails this node if `event` proves that its data folder is an old copy. Returns `true` in that case.
    pub(crate) fn fail_if_old_copy(&mut self, event: &PeerEvent) -> bool {
        let id = match event {
            // A `Closed` event also proves that the peer is a member: the peer completed the handshake, even if the
            // connection was then refused.
            PeerEvent::Accepted { peer, .. } | PeerEvent::Closed { peer, .. } => *peer,
            _ => return false,
        };
        let is_old = self
            .view
            .raft()
            .is_some_and(|raft| is_newer_member(raft, id));
        if is_old {
            self.fail(NodeFailure::OldCopy { newer: id });
        }
        is_old
    }
}

fn is_newer_member(raft: &Raft, id: NodeId) -> bool {
    raft.is_only_voter() && id > raft.configuration().highest_id()
}
