//! Checks whether a correct node could have sent a message, judging only by the message and the state of this node.
//!
//! Members are trusted to follow the protocol, but can be faulty or compromised. Some false claims are only visible to
//! other nodes, for example that the sender leads a new term. Raft does not protect against these. Messages that are
//! recognisably false are ignored before they have any effect: they depose no leader, do not count as a sign of life,
//! and acknowledge nothing.
//!
//! Invariants:
//! - Validation changes nothing.
//! - A message from a correct node is valid, however late it arrives.

use super::{Raft, RoleState};
use crate::membership::Configuration;
use crate::{
    AppendEntries, AppendOutcome, DurableMessage, EntryKind, Envelope, InstallSnapshot, LogId,
    LogIndex, Message, NodeId, OpenMessage, PreVoteResponse, Term,
};

/// How many terms a message can be ahead of this node. With two elections per second, it takes 68 years to reach this
/// limit. Without the limit, a single message with the highest term would make all further elections impossible.
pub const TERM_LEAP_MAX: u64 = 1 << 32;

macro_rules! invalid_message {
    ($($(#[doc = $doc:literal])* $kind:ident = $name:literal, $text:literal;)*) => {
        /// Why a message is invalid. Invalid messages have no effect.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, thiserror::Error)]
        #[non_exhaustive]
        pub enum InvalidMessage {
            $($(#[doc = $doc])* #[error($text)] $kind,)*
        }

        impl InvalidMessage {
            /// All reasons for which a message can be invalid.
            pub const ALL: &'static [Self] = &[$(Self::$kind),*];

            /// Returns a short name of the reason, for use in metrics.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $(Self::$kind => $name,)*
                }
            }
        }
    };
}

invalid_message! {
    /// The message is for another node, or its sender is invalid.
    Misdirected = "misdirected", "it is addressed to another node, or its sender is invalid";
    /// The message has term 0, in which no node sends messages.
    TermZero = "term_zero", "its term is 0";
    /// The term is more than [`TERM_LEAP_MAX`] ahead of this node's, or above [`Term::MAX`].
    TermBeyond = "term_beyond", "its term is impossibly high";
    /// A log position is impossible: an index without a term, a term without an index, an index above
    /// [`LogIndex::LIMIT`], or a term above that of the message.
    Position = "position", "it contains an impossible log position";
    /// The candidate's log already contains an entry of the term in which it campaigns.
    Candidate = "candidate", "the candidate's log already contains an entry of the term that it campaigns for";
    /// The entries do not directly follow `prev`, or their terms decrease or are above that of the message.
    Run = "run", "its entries are not consecutive, or their terms are out of order";
    /// An entry contains an invalid configuration.
    Configuration = "configuration", "one of its entries contains an invalid configuration";
    /// The commit index in the message is beyond the end of this node's log. A correct leader never sends a commit
    /// index above the entries that the receiver has.
    Commit = "commit", "its commit index is beyond the end of this node's log";
    /// This node has not started the round of heartbeats that the message answers.
    Round = "round", "it answers a heartbeat that this node never sent";
    /// The message acknowledges entries beyond the end of the leader's log.
    Acknowledged = "acknowledged", "it acknowledges entries that this node never sent";
    /// This node already knows another leader of the same term (paper §5.2). If both were elected, a disk has lost a
    /// vote. This node keeps following the first leader, and does not answer the second.
    AnotherLeads = "another_leads", "another node is the leader of its term";
    /// The snapshot is invalid: a correct leader would never send it.
    Snapshot = "snapshot", "its snapshot is invalid";
}

impl Raft {
    /// Checks whether a correct node could have sent this message, as far as this node can tell. [`step`](Self::step)
    /// performs this check itself. Call this method if you use a message for anything else before passing it to `step`.
    ///
    /// # Errors
    /// The reason why the message is invalid.
    pub fn validate(&self, envelope: &Envelope) -> Result<(), InvalidMessage> {
        let Envelope { from, to, message } = envelope;

        // The sender does not have to be a known member. It can be a new leader, or a candidate with a configuration
        // that this node has not received yet (paper §6).
        if *to != self.config.id || from == to || *from == NodeId(0) {
            return Err(InvalidMessage::Misdirected);
        }
        self.check_term(message)?;

        let term = message.term();
        let last = self.log.last().index;
        match message {
            Message::Open(OpenMessage::AppendEntries(m)) => check_entries(m)?,
            Message::Open(OpenMessage::PreVote(m)) => check_candidate(m.term, m.last)?,
            Message::Durable(DurableMessage::RequestVote(m)) => check_candidate(m.term, m.last)?,
            Message::Open(OpenMessage::Heartbeat(m)) if m.commit > last => {
                return Err(InvalidMessage::Commit);
            }
            Message::Open(OpenMessage::CommitAdvanced(m)) if m.commit > last => {
                return Err(InvalidMessage::Commit);
            }
            Message::Open(OpenMessage::HeartbeatResponse(m))
                if self.is_leader_of(term) && m.round > self.last_round() =>
            {
                return Err(InvalidMessage::Round);
            }
            Message::Open(OpenMessage::ReadIndexResponse(m))
                if m.index.is_some_and(|index| index > LogIndex::LIMIT) =>
            {
                return Err(InvalidMessage::Position);
            }
            Message::Durable(DurableMessage::AppendResponse(m)) => match m.outcome {
                AppendOutcome::Accepted { matched }
                    if self.is_leader_of(term) && matched > last =>
                {
                    return Err(InvalidMessage::Acknowledged);
                }
                AppendOutcome::Rejected { prev, hint } => {
                    check_position(hint, term)?;
                    if hint.index > prev {
                        return Err(InvalidMessage::Position);
                    }
                }
                AppendOutcome::Accepted { .. } => {}
            },
            _ => {}
        }

        if is_from_leader(message) && term == self.term() {
            self.check_leader(*from)?;
        }
        Ok(())
    }

    /// Checks whether a correct leader could have sent this snapshot.
    pub(super) fn validate_snapshot(
        &self,
        from: NodeId,
        m: &InstallSnapshot,
    ) -> Result<(), InvalidMessage> {
        if from == self.config.id || from == NodeId(0) {
            return Err(InvalidMessage::Misdirected);
        }
        if !m.is_valid() {
            return Err(InvalidMessage::Snapshot);
        }

        self.check_term_limit(m.term)?;
        if m.term == self.term() {
            self.check_leader(from)?;
        }
        Ok(())
    }

    fn check_term(&self, message: &Message) -> Result<(), InvalidMessage> {
        let refused = matches!(
            message,
            Message::Open(OpenMessage::PreVoteResponse(PreVoteResponse {
                granted: false,
                ..
            }))
        );

        match message.term() {
            // A node that has not entered any term yet can reject a pre-vote.
            Term(0) if !refused => Err(InvalidMessage::TermZero),
            term => self.check_term_limit(term),
        }
    }

    fn check_term_limit(&self, term: Term) -> Result<(), InvalidMessage> {
        let leap = term.0.saturating_sub(self.term().0);
        if term > Term::MAX || leap > TERM_LEAP_MAX {
            return Err(InvalidMessage::TermBeyond);
        }
        Ok(())
    }

    /// Checks that this node knows no other leader of the current term.
    fn check_leader(&self, from: NodeId) -> Result<(), InvalidMessage> {
        match self.leader {
            Some(leader) if leader != from => Err(InvalidMessage::AnotherLeads),
            _ => Ok(()),
        }
    }

    fn is_leader_of(&self, term: Term) -> bool {
        matches!(self.role, RoleState::Leader(_)) && term == self.term()
    }
}

/// Returns whether `message` is of a kind that only a leader sends.
fn is_from_leader(message: &Message) -> bool {
    matches!(
        message,
        Message::Open(
            OpenMessage::AppendEntries(_)
                | OpenMessage::Heartbeat(_)
                | OpenMessage::CommitAdvanced(_)
                | OpenMessage::TimeoutNow(_)
        )
    )
}

/// Checks that `id` could occur in a log whose terms are at most `term`.
fn check_position(id: LogId, term: Term) -> Result<(), InvalidMessage> {
    let has_term = id.term != Term(0);
    let has_index = id.index != LogIndex::ZERO;
    if has_term != has_index || id.index > LogIndex::LIMIT || id.term > term {
        return Err(InvalidMessage::Position);
    }
    Ok(())
}

/// Checks that a node whose log ends with `last` can campaign in `term`: the log must not contain an entry of that term
/// yet.
fn check_candidate(term: Term, last: LogId) -> Result<(), InvalidMessage> {
    check_position(last, term)?;
    if last.term == term {
        return Err(InvalidMessage::Candidate);
    }
    Ok(())
}

/// Checks that the entries directly follow `prev`, that their terms do not decrease and are not above that of the
/// message, and that all configurations among them are valid.
fn check_entries(m: &AppendEntries) -> Result<(), InvalidMessage> {
    check_position(m.prev, m.term)?;

    let mut before = m.prev;
    for entry in m.entries.iter() {
        let follows = entry.id.index == before.index.next();
        if !follows || entry.id.term < before.term.max(Term(1)) {
            return Err(InvalidMessage::Run);
        }

        let is_configuration = entry.kind == EntryKind::Configuration;
        if is_configuration && Configuration::decode(&entry.data).is_err() {
            return Err(InvalidMessage::Configuration);
        }
        before = entry.id;
    }

    if before.term > m.term || before.index > LogIndex::LIMIT {
        return Err(InvalidMessage::Run);
    }
    Ok(())
}
