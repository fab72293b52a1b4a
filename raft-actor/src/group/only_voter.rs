//! A node that is the only voter according to its log.
//!
//! It does not need other nodes. But its data folder may be an old copy from before others joined, and then it would
//! lead a second cluster. Two rules prevent this:
//!
//! - A new member gets its id when the entry that adds it is committed, which only needs the disk of the only voter. So
//!   a member with a higher id than any in this node's log proves that the folder is old, and the node ends.
//! - Before the node leads again, it waits longer than others would ([`raft_core::Config::alone_ticks`]), so that they
//!   can reach it, or ask for its vote.

use std::time::Duration;

use raft_core::{Input, LogId, NodeId, Raft};
use raft_net::PeerEvent;

use crate::NodeFailure;
use crate::group::Group;
use crate::group::ports::Ports;
use crate::view::Lifecycle;

/// How long a node listens before it founds a cluster. Nodes that look for it dial at least once a second, which takes
/// time on a busy machine.
pub(crate) const LISTEN: Duration = Duration::from_millis(1500);

impl<P: Ports> Group<P> {
    /// The only voter of a new cluster leads at once.
    pub(crate) fn campaign_if_only_voter(&mut self) {
        if let Lifecycle::Running(raft) = &self.view.life
            && raft.is_only_voter()
            && raft.last() == LogId::ZERO
        {
            self.step(Input::Campaign);
        }
    }

    /// Ends this node if `event` proves that its data folder is an old copy. Returns whether it does.
    pub(crate) fn ends_as_old_copy(&mut self, event: &PeerEvent) -> bool {
        let id = match event {
            // A connection that was refused after the handshake belonged to a member, too.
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
