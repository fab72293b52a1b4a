//! The content of log entries, for tools that read a log.

use bytes::Bytes;

use crate::ledger::Request;
use crate::sessions::{ProposalId, SessionId};

/// The content of a log entry of kind [`EntryKind::Command`](raft_core::EntryKind::Command), for tools that read a log.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogEntryData {
    /// A command. The log can contain several attempts of the same proposal. Nodes apply the first one and skip the
    /// others.
    Command {
        /// The id of the proposal, if it has one.
        id: Option<ProposalId>,
        /// The command as it was proposed.
        command: Bytes,
    },
    /// A request to open a session. The id of the session is the index of this log entry.
    OpenSession {
        /// How long the session can be unused before it expires, in milliseconds.
        timeout_ms: u64,
    },
    /// A request to close this session, so that the cluster forgets the outcomes of its proposals. No session has the id
    /// 0: the leader writes such an entry to advance the log time when a
    /// [deadline](crate::StateMachine::next_deadline) is due.
    CloseSession(SessionId),
    /// A request to cancel this proposal. It does not undo a proposal that was already applied.
    Cancel(ProposalId),
}

impl LogEntryData {
    /// Decodes the data of a command entry. Returns the [log time](crate::EntryContext::log_time_ms) of the entry, in
    /// milliseconds, and its content. Returns `None` if the data is invalid or has a format that this version does not
    /// know, or if the entry is a [`VersionSwitch`](crate::members::VersionSwitch) or only sets the time of day.
    #[must_use]
    pub fn decode(data: &Bytes) -> Option<(u64, Self)> {
        let (time_ms, request) = Request::decode(data).ok()?;
        let logged = match request {
            Request::Plain { command } => Self::Command { id: None, command },
            Request::InSession { id, command, .. } => Self::Command {
                id: Some(id),
                command,
            },
            Request::OpenSession { timeout_ms } => Self::OpenSession { timeout_ms },
            Request::Close { session } => Self::CloseSession(session),
            Request::Cancel { id, .. } => Self::Cancel(id),
        };
        Some((time_ms, logged))
    }
}
