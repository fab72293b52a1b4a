//! The methods of [`Raft`] that find out the outcome of a proposal, and that open and close sessions.

use crate::sessions::{Cancel, Cancellation, CloseSession, ProposalId, Resolve, SessionId};
use crate::{Committed, OpenSession, ProposeError, Raft, Session};

/// # Retry safely
/// After [`ProposeError::Unknown`], call [`cancel`](Self::cancel) before you repeat the command. To repeat a command
/// after a crash of the client, use a [`Session`].
impl Raft {
    /// Prevents a proposal from being applied, unless it was applied already; see [`Cancel`].
    ///
    /// # Errors
    /// If the state machine had already refused the command, this returns the same [`ProposeError::Refused`].
    /// [`ProposeError::SessionExpired`] if the outcome is no longer stored. After [`ProposeError::Busy`],
    /// [`ProposeError::NoLeader`] or [`ProposeError::Unknown`], repeat the request.
    pub async fn cancel(&self, id: ProposalId) -> Result<Cancellation, ProposeError> {
        self.send_proposal(Some(id), |node| node.send(Cancel(id)))
            .await?
    }

    /// Returns the outcome of a proposal, or `None` if it has not been applied yet; see [`Resolve`]. To make sure that
    /// it is not applied later either, use [`cancel`](Self::cancel).
    ///
    /// # Errors
    /// The error with which the proposal ended, such as [`ProposeError::Refused`] or [`ProposeError::Cancelled`].
    /// [`ProposeError::SessionExpired`] if the outcome is no longer stored, and [`ProposeError::Unknown`] if the
    /// cluster does not answer in time. [`ProposeError::Busy`], [`ProposeError::ShuttingDown`] and
    /// [`ProposeError::Failed`] mean that the lookup failed, so the outcome is still unknown.
    pub async fn resolve(&self, id: ProposalId) -> Result<Option<Committed>, ProposeError> {
        self.send_proposal(Some(id), |node| node.send(Resolve(id)))
            .await?
    }

    /// Opens a session, in which each proposal has a sequence number and is applied only once, even if the client
    /// restarts; see [`Session`].
    ///
    /// # Errors
    /// [`ProposeError::TooManySessions`] if the cluster has 10,000 sessions, and the errors of any proposal.
    pub async fn open_session(&self, open: OpenSession) -> Result<Session, ProposeError> {
        let id = self.send_proposal(None, |node| node.send(open)).await??;
        Ok(Session::new(self.clone(), id))
    }

    /// Resumes a session after a restart of the client. This sends nothing to the cluster, so it does not check whether
    /// the session has expired.
    ///
    /// `low` is the lowest sequence number whose outcome the client does not know. The cluster can forget the outcomes
    /// below it. New proposals are numbered from `low` on, so first repeat the saved commands with
    /// [`Session::propose_as`].
    #[must_use]
    pub fn resume_session(&self, id: SessionId, low: u64) -> Session {
        Session::resume(self.clone(), id, low)
    }

    /// Closes a session; see [`CloseSession`].
    ///
    /// # Errors
    /// The same errors as any proposal. Closing a session that has expired or was closed before is not an error.
    pub async fn close_session(&self, id: SessionId) -> Result<(), ProposeError> {
        self.send_proposal(None, |node| node.send(CloseSession(id)))
            .await?
    }
}
