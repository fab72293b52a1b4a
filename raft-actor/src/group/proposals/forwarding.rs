//! Exchanges proposals and their outcomes with peers.

use std::collections::BTreeMap;

use raft_core::NodeId;
use raft_net::{Answer as PeerAnswer, ForwardOutcome, Forwarded};

use crate::group::Group;
use crate::group::ports::Ports;
use crate::view::Lifecycle;
use crate::view::{NotSent, Urgency};

impl<P: Ports> Group<P> {
    /// Forwards the waiting proposals to the leader, as far as its queue has room.
    pub(super) fn forward(&mut self, leader: NodeId) {
        let now = self.view.now.instant;
        let Some(peer) = self.view.peers.get(&leader).filter(|peer| peer.connected) else {
            return;
        };
        while self.router.may_forward(leader, now) {
            let (count, frame) = self.router.next_forward();
            if self
                .ports
                .send(&peer.link, frame, Urgency::Gathered)
                .is_err()
            {
                return;
            }
            self.router.were_forwarded(leader, count);
        }
    }

    /// A peer has forwarded proposals. They are appended with the next flush.
    pub(crate) fn forwarded_here(&mut self, from: NodeId, proposals: Vec<Forwarded>) {
        let refusal = match &self.view.life {
            Lifecycle::Running(_) if self.is_lagging() => Some(ForwardOutcome::Busy),
            Lifecycle::Running(_) => None,
            _ => Some(ForwardOutcome::NotLeader { leader: None }),
        };
        let now = self.view.now.instant;
        let refused = self.router.receive(from, proposals, refusal, now);
        self.answer_peers(refused);
    }

    /// Tells peers the outcomes of the proposals that they have forwarded.
    pub(crate) fn answer_peers(&mut self, answers: Vec<(NodeId, PeerAnswer)>) {
        let mut by_peer: BTreeMap<NodeId, Vec<PeerAnswer>> = BTreeMap::new();
        for (peer, answer) in answers {
            by_peer.entry(peer).or_default().push(answer);
        }
        self.router.answers.send(by_peer, |id, frame| {
            let peer = self.view.peers.get(&id).ok_or(NotSent::Dropped)?;
            self.ports.send(&peer.link, frame, Urgency::Gathered)
        });
    }
}
