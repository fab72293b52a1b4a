//! Sends the outcomes of forwarded proposals to the peers that have forwarded them.

use std::collections::BTreeMap;

use raft_core::NodeId;
use raft_net::{Answer as PeerAnswer, ForwardOutcome, Frame, NotApplied};

use crate::shared::link::SendFailure;

/// The maximum number of proposals or answers in one frame.
pub(crate) const MAX_FRAME_ITEMS: usize = 512;
/// The maximum total size of the commands in one frame. The command that reaches the limit is still included.
pub(crate) const MAX_FRAME_BYTES: usize = 128 << 10;
/// The maximum number of unanswered forwarded proposals. Further proposals wait, so that they do not displace Raft's
/// own messages from the send queue to the leader.
pub(crate) const MAX_IN_FLIGHT: usize = 16 << 10;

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
            let unknown = requests.into_iter().map(|request| PeerAnswer {
                request,
                outcome: ForwardOutcome::Unknown,
            });
            answers.entry(peer).or_default().extend(unknown);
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
        let mut batch = Vec::new();
        let mut bytes = 0;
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
    use raft_core::{LogIndex, Term};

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

        let why = NotApplied::AnswerForgotten {
            index: LogIndex(2),
            term: Term(1),
        };
        answers[1].outcome = ForwardOutcome::NotApplied { why };
        assert_eq!(received, answers);
    }

    #[test]
    fn dropped_answers_are_reported_to_the_peer_once() {
        let mut sender = AnswerSender::default();
        let answers = [(PEER, vec![committed_answer(1, 1)])].into();
        sender.send(answers, |_, _| Err(SendFailure::QueueFull));

        let unknown = PeerAnswer {
            request: 1,
            outcome: ForwardOutcome::Unknown,
        };
        assert_eq!(send_and_receive(&mut sender, Vec::new()), [unknown]);
        assert_eq!(send_and_receive(&mut sender, Vec::new()), []);
    }
}
