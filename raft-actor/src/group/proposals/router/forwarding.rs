//! Forwards proposals to the leader, and sends the leader's answers back.

use raft_core::Raft;
use raft_net::Abilities;

use super::*;
use crate::group::proposals::queue::MAX_TIMEOUT;
use crate::group::view::Urgency;
use crate::shared::proposal::Waiter;

impl<P: Ports> Group<P> {
    /// Forwards as many waiting proposals as fit in the send queue to the leader.
    pub(super) fn forward_proposals(&mut self, leader: NodeId) {
        let now = self.view.now.instant;
        let Some(peer) = self.view.peers.get(&leader).filter(|peer| peer.connected) else {
            return;
        };
        let knows_runs = peer.abilities.has(Abilities::ORDERED_FORWARDING);
        while self.router.may_forward(leader, now) {
            let (count, frame) = self.router.next_forward_frame(knows_runs);
            let sent = self.ports.send(&peer.link, frame, Urgency::Batched);
            if sent.is_err() {
                return;
            }
            let sent = self.router.waiting.range_mut(..count);
            self.backlog.watches().add(sent, self.view.last_entry());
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
        let term = self.view.raft().map_or(Term(0), Raft::term);
        let refused = self
            .router
            .accept_forwarded(from, proposals, refusal, term, now);
        self.answer_peers(refused);
    }

    /// Sends peers the outcomes of the proposals that they have forwarded.
    pub(crate) fn answer_peers(&mut self, answers: Vec<PeerReply>) {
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

/// Sends answers to peers. If the queue to a peer is full, the peer later learns that the outcomes are unknown, and
/// sends the proposals again. If there is no connection, the peer sends them again when it is reconnected.
#[derive(Default)]
pub(crate) struct AnswerSender {
    /// For each peer, the last [`MAX_IN_FLIGHT`] request numbers whose answers were dropped.
    dropped_requests: BTreeMap<NodeId, Vec<u64>>,
}

impl AnswerSender {
    /// Sends `answers`, and tells peers which answers were dropped by earlier calls.
    pub(crate) fn send(
        &mut self,
        mut answers: BTreeMap<NodeId, Vec<PeerAnswer>>,
        mut send: impl FnMut(NodeId, Frame) -> Result<(), SendFailure>,
    ) {
        while let Some((peer, requests)) = self.dropped_requests.pop_first() {
            let unknown = |request| PeerAnswer {
                request,
                outcome: ForwardOutcome::Unknown,
            };
            answers
                .entry(peer)
                .or_default()
                .extend(requests.into_iter().map(unknown));
        }
        for (peer, answers) in answers {
            let mut dropped = send_answers(answers, |frame| send(peer, frame));
            if !dropped.is_empty() {
                dropped.drain(..dropped.len().saturating_sub(MAX_IN_FLIGHT));
                self.dropped_requests.insert(peer, dropped);
            }
        }
    }
}

/// Sends `answers` in as many frames as needed. Returns the request numbers of answers that did not fit in the queue.
fn send_answers(
    answers: Vec<PeerAnswer>,
    mut send: impl FnMut(Frame) -> Result<(), SendFailure>,
) -> Vec<u64> {
    let mut answers = answers.into_iter().peekable();
    while answers.peek().is_some() {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < MAX_FRAME_ITEMS
            && bytes < MAX_FRAME_BYTES
            && let Some(answer) = answers.next()
        {
            bytes += response_len(&answer);
            batch.push(answer);
        }
        let requests: Vec<u64> = batch.iter().map(|answer| answer.request).collect();
        let sent = match batch.last() {
            Some(last) if response_len(last) >= MAX_FRAME_BYTES => {
                // The response may be longer than any frame. The peer must at least learn that the command was applied.
                let short = strip_long_responses(batch.clone());
                match send(Frame::Answers(batch)) {
                    Err(SendFailure::TooLarge) => send(Frame::Answers(short)),
                    sent => sent,
                }
            }
            _ => send(Frame::Answers(batch)),
        };
        if sent == Err(SendFailure::QueueFull) {
            let rest = answers.map(|answer| answer.request);
            return requests.into_iter().chain(rest).collect();
        }
    }
    Vec::new()
}

fn response_len(answer: &PeerAnswer) -> usize {
    match &answer.outcome {
        ForwardOutcome::Committed { response, .. } => response.len(),
        _ => 0,
    }
}

/// Removes from `answers` the responses that may be too long for a frame.
fn strip_long_responses(mut answers: Vec<PeerAnswer>) -> Vec<PeerAnswer> {
    for answer in &mut answers {
        if response_len(answer) >= MAX_FRAME_BYTES
            && let ForwardOutcome::Committed { index, term, .. } = answer.outcome
        {
            let why = NotApplied::AnswerForgotten { index, term };
            answer.outcome = ForwardOutcome::NotApplied { why };
        }
    }
    answers
}

#[cfg(test)]
mod tests {
    use raft_core::LogIndex;

    use super::*;

    const PEER: NodeId = NodeId(2);
    const MAX_FRAME_LEN: usize = 1 << 20;

    fn committed_answer(request: u64, len: usize) -> PeerAnswer {
        let outcome = ForwardOutcome::Committed {
            index: LogIndex(request),
            term: Term(1),
            response: vec![0; len].into(),
        };
        PeerAnswer { request, outcome }
    }

    /// Sends `answers`, and returns what the peer receives if its queue has room.
    fn send_and_receive(sender: &mut AnswerSender, answers: Vec<PeerAnswer>) -> Vec<PeerAnswer> {
        let mut received = Vec::new();
        sender.send([(PEER, answers)].into(), |_, frame| {
            if let Frame::Answers(answers) = frame {
                if answers.iter().map(response_len).sum::<usize>() > MAX_FRAME_LEN {
                    return Err(SendFailure::TooLarge);
                }
                received.extend(answers);
            }
            Ok(())
        });
        received
    }

    #[test]
    fn only_the_oversized_response_is_omitted() {
        let mut answers = vec![
            committed_answer(1, 1),
            committed_answer(2, MAX_FRAME_LEN + 1),
            committed_answer(3, 1),
        ];
        let received = send_and_receive(&mut AnswerSender::default(), answers.clone());
        let (index, term) = (LogIndex(2), Term(1));
        let why = NotApplied::AnswerForgotten { index, term };
        answers[1].outcome = ForwardOutcome::NotApplied { why };
        assert_eq!(received, answers);
    }

    #[test]
    fn dropped_answers_are_reported_to_the_peer_once() {
        let mut sender = AnswerSender::default();
        let answers = [(PEER, vec![committed_answer(1, 1)])].into();
        sender.send(answers, |_, _| Err(SendFailure::QueueFull));
        let (request, outcome) = (1, ForwardOutcome::Unknown);
        let unknown = PeerAnswer { request, outcome };
        assert_eq!(send_and_receive(&mut sender, Vec::new()), [unknown]);
        assert_eq!(send_and_receive(&mut sender, Vec::new()), []);
    }
}
