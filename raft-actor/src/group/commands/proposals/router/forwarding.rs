//! Forwards proposals to the leader, and sends the leader's answers back.

use super::*;
use crate::config::MAX_TIMEOUT;
use crate::shared::link::Urgency;
use crate::shared::proposal::{VariantCheck, Waiter};

impl<P: Ports> Group<P> {
    /// Forwards as many waiting proposals as fit in the send queue to the leader.
    pub(super) fn forward_proposals(&mut self, leader: NodeId) {
        let now = self.view.now.instant;
        let Some(peer) = self.view.peers.get(&leader).filter(|peer| peer.connected) else {
            return;
        };

        let (max_bytes, _) = self.cluster_max_command_bytes();
        let newest_first = self.router.waiting.iter_mut().rev();
        let unchecked =
            newest_first.take_while(|proposal| proposal.variant_check == VariantCheck::Pending);
        self.view.check_variants(unchecked, max_bytes);

        while self.router.may_forward(leader, now) {
            let (count, frame) = self.router.next_forward_frame();
            let sent = self.ports.send(&peer.link, frame, Urgency::Batched);
            if sent.is_err() {
                return;
            }

            let sent = self.router.waiting.range_mut(..count);
            self.memory.watches.add(sent, self.view.last_entry());
            self.router.mark_forwarded(leader, count);
        }
    }

    /// Handles proposals that a peer has forwarded. They are appended to the log together with the next batch.
    pub(crate) fn receive_forwarded(&mut self, from: NodeId, proposals: Vec<Forwarded>) {
        let refusal = match &self.view.life {
            Lifecycle::Running(_) if self.is_lagging() => Some(ForwardOutcome::Busy),
            Lifecycle::Running(_) => None,
            _ => Some(ForwardOutcome::NotLeader { leader: None }),
        };

        let now = self.view.now.instant;
        let term = self.view.term();
        let refused = self
            .router
            .accept_forwarded(from, proposals, refusal, term, now);
        self.answer_peers(refused);
    }

    /// Sends peers the outcomes of the proposals that they have forwarded.
    pub(super) fn answer_peers(&mut self, answers: Vec<PeerReply>) {
        let mut by_peer: BTreeMap<NodeId, Vec<PeerAnswer>> = BTreeMap::new();
        for (peer, answer) in answers {
            by_peer.entry(peer).or_default().push(answer);
        }

        self.router.answer_sender.send(by_peer, |id, frame| {
            let peer = self.view.peers.get(&id).ok_or(SendFailure::NotConnected)?;
            self.ports.send(&peer.link, frame, Urgency::Batched)
        });
    }
}

impl ProposalRouter {
    /// Accepts the proposals that a peer has forwarded, if they are in order for the leader of `term`. If `refusal` is
    /// set, refuses them all with that answer instead. Returns the answers for the refused proposals.
    pub(crate) fn accept_forwarded(
        &mut self,
        from: NodeId,
        proposals: Vec<Forwarded>,
        refusal: Option<ForwardOutcome>,
        term: Term,
        now: Instant,
    ) -> Vec<PeerReply> {
        let mut refused = Vec::new();
        let budget = self.peer_budgets.get(&from);
        let run = self.peer_runs.entry(from).or_default();

        for Forwarded { request, data } in proposals {
            let taken = match (&refusal, budget) {
                (Some(refusal), _) => Err(refusal.clone()),
                (None, Some(budget)) => check_and_reserve(&data, self.max_command_bytes, budget),
                (None, None) => Err(ForwardOutcome::NotLeader { leader: None }),
            };

            match taken {
                Ok((mark, asked, permit)) if run.try_accept(request, mark, term) => {
                    let to = ReplyTo::Peer {
                        node: from,
                        request,
                    };
                    // Use the maximum timeout, because only the forwarding peer knows the real deadline. If this node
                    // timed out earlier, the peer would resend the proposal.
                    let waiter = Waiter::new(to, now, now + MAX_TIMEOUT, permit);
                    self.from_peers.push(Proposal::new(asked, waiter));
                }
                // A refusal leaves a gap in the request numbers, so the rest of the run is refused as well.
                taken => {
                    let not_in_order = ForwardOutcome::NotLeader { leader: None };
                    let outcome = taken.err().unwrap_or(not_in_order);
                    refused.push((from, PeerAnswer { request, outcome }));
                }
            }
        }
        refused
    }
}

/// Checks a forwarded proposal, and reserves room for it.
fn check_and_reserve(
    data: &Bytes,
    max_command_bytes: usize,
    budget: &Arc<Budget>,
) -> Result<(RunMark, Request, crate::shared::proposal::Permit), ForwardOutcome> {
    let malformed = |_| ForwardOutcome::NotApplied {
        why: NotApplied::Malformed,
    };
    let (mark, asked) = Request::decode(data).map_err(malformed)?;
    if let Request::Plain { command } | Request::InSession { command, .. } = &asked
        && command.len() > max_command_bytes
    {
        let max = max_command_bytes as u64;
        return Err(ForwardOutcome::TooLarge { max });
    }

    let permit = budget.try_reserve(data.len()).ok_or(ForwardOutcome::Busy)?;
    Ok((RunMark(mark), asked, permit))
}
