//! Receives messages: ignores invalid ones, compares the term of the others with the current term, and dispatches each
//! kind of message to its handler.

use super::{Raft, RoleState};
use crate::{
    DurableMessage, Envelope, HeartbeatResponse, Message, NodeId, OpenMessage, PreVoteResponse,
    Round, Violation,
};

impl Raft {
    pub(super) fn receive(&mut self, envelope: Envelope) -> Result<(), Violation> {
        if let Err(reason) = self.validate(&envelope) {
            self.ignore(envelope.from, reason);
            return Ok(());
        }

        let Envelope { from, message, .. } = envelope;
        if !self.apply_term_rule(from, &message) {
            return Ok(());
        }

        match message {
            Message::Open(OpenMessage::AppendEntries(m)) => return self.append_entries(from, &m),
            Message::Open(OpenMessage::Heartbeat(m)) => self.heartbeat(from, &m),
            Message::Open(OpenMessage::CommitAdvanced(m)) => self.commit_advanced(from, &m),
            Message::Open(OpenMessage::TimeoutNow(_)) => self.timeout_now(from),
            Message::Open(OpenMessage::PreVote(m)) => self.pre_vote(from, &m),
            Message::Durable(DurableMessage::RequestVote(m)) => self.request_vote(from, &m),
            Message::Open(OpenMessage::PreVoteResponse(m)) => self.pre_vote_response(from, &m),
            Message::Durable(DurableMessage::VoteResponse(m)) => self.vote_response(from, &m),
            Message::Open(OpenMessage::HeartbeatResponse(m)) => self.heartbeat_response(from, &m),
            Message::Durable(DurableMessage::AppendResponse(m)) => self.append_response(from, &m),
            Message::Open(OpenMessage::ReadIndex(m)) => self.read_index(from, &m),
            Message::Open(OpenMessage::ReadIndexResponse(m)) => self.read_index_response(from, &m),
        }
        Ok(())
    }

    /// Compares the message's term with the current term (paper §5.1). Returns whether the message should be processed.
    fn apply_term_rule(&mut self, from: NodeId, message: &Message) -> bool {
        let term = message.term();
        if let Message::Durable(DurableMessage::RequestVote(m)) = message
            && !m.transfer
            && term > self.term()
            && self.must_reject(from)
        {
            // A node that hears from a leader does not help to depose it (thesis §4.2.3).
            return false;
        }

        if term > self.term() {
            // A leader has to step down even if its disk is stuck. Other nodes ignore the message, because they cannot
            // store the new term.
            if self.writes.is_full() && !matches!(self.role, RoleState::Leader(_)) {
                return false;
            }

            match message {
                // No node has entered the term of a pre-vote yet (thesis §9.6).
                Message::Open(OpenMessage::PreVote(_))
                | Message::Open(OpenMessage::PreVoteResponse(PreVoteResponse {
                    granted: true,
                    ..
                })) => {}
                _ => self.become_follower(term, None),
            }
        } else if term < self.term() {
            self.answer_old_term(from, message);
            return false;
        }
        true
    }

    /// Answers a request of an older term, so that its sender learns the current one. Responses need no answer.
    fn answer_old_term(&mut self, from: NodeId, message: &Message) {
        match message {
            Message::Open(OpenMessage::PreVote(_)) => {
                let response = PreVoteResponse {
                    term: self.term(),
                    granted: false,
                };
                self.send(from, OpenMessage::PreVoteResponse(response));
            }
            Message::Open(
                OpenMessage::AppendEntries(_)
                | OpenMessage::Heartbeat(_)
                | OpenMessage::CommitAdvanced(_)
                | OpenMessage::ReadIndex(_),
            )
            | Message::Durable(DurableMessage::RequestVote(_)) => self.send_term(from),
            _ => {}
        }
    }

    /// Sends the current term to a node that has an older one.
    pub(super) fn send_term(&mut self, to: NodeId) {
        let response = HeartbeatResponse {
            term: self.term(),
            round: Round(0),
        };
        self.send(to, OpenMessage::HeartbeatResponse(response));
    }
}
