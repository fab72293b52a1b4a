//! An invitation to join, which a [task](crate::group::view::ports::Task::Invite) delivers.

use std::time::{Duration, Instant};

use raft_core::{Incarnation, NodeId};
use raft_net::{DialError, DisconnectReason, InquiryError};

use crate::MembershipError;
use crate::config::MAX_TIMEOUT;
use crate::message::reply::Reply;

/// A node that was invited, and the caller that waits until it is a member.
pub(crate) struct Invitation {
    pub(crate) incarnation: Incarnation,
    pub(crate) invited_at: Instant,
    pub(crate) deadline: Instant,
    pub(crate) reply: Reply<Result<NodeId, MembershipError>>,
}

impl Invitation {
    pub(crate) fn new(
        timeout: Duration,
        reply: Reply<Result<NodeId, MembershipError>>,
        now: Instant,
    ) -> Self {
        Self {
            // This is a placeholder until the invited node answers with the id of its data folder.
            incarnation: Incarnation(0),
            invited_at: now,
            deadline: now + timeout.min(MAX_TIMEOUT),
            reply,
        }
    }

    /// Whether a node may have received an invitation that has failed with `error`. A paused node reads it when it
    /// resumes, even if the connection was closed meanwhile.
    pub(crate) fn may_have_arrived(error: &InquiryError) -> bool {
        let InquiryError::Unreachable(DialError::Handshake { source, .. }) = error else {
            return false;
        };
        !matches!(
            source,
            DisconnectReason::Malformed(_) | DisconnectReason::NotTls
        )
    }

    /// Tells the caller that the node is not a member yet, but may still join.
    pub(crate) fn time_out(self, now: Instant) {
        let waited = now.saturating_duration_since(self.invited_at);
        self.reply.send(Err(MembershipError::TimedOut { waited }));
    }
}
