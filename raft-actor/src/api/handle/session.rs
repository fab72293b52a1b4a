//! `Session`: proposals with ids that a client can store.
//!
//! Invariants:
//! - `reserve` never returns a sequence number twice.
//! - A sequence number is declared done only when this handle knows its outcome, or when it was certainly never sent.
//!   All other numbers stay outstanding, except for an abandoned one that would block the session.
//! - If a proposal may have been sent before, an error claims that it has no effect only if the cluster has confirmed
//!   this.

use std::collections::BTreeMap;
use std::mem::DropGuard;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use super::{RETRY_PAUSE, Raft};
use crate::errors::UnknownCause;
use crate::ledger::WINDOW;
use crate::message::IdSource;
use crate::message::OnBusy;
use crate::sessions::{Cancellation, ProposalId, SessionId};
use crate::{Committed, Propose, ProposeError, StateMachine};

/// The maximum timeout of a proposal. It is the same limit as in [`Propose::timeout`].
const MAX_PROPOSAL_TIMEOUT: Duration = Duration::from_hours(24);

/// A client's session, in which each proposal has a sequence number. However often a proposal is sent, it is applied
/// only once, even if the client restarts in between. [`Raft::open_session`] opens a session.
///
/// Clones refer to the same session, and proposals can run concurrently. The node keeps running as long as this value
/// exists.
///
/// # Restarting the client
/// Before a client proposes a command, it saves three things to its disk: the [id](Self::id) of the session, a sequence
/// number from [`reserve`](Self::reserve), and the command. After a restart, it [resumes](Raft::resume_session) the
/// session with the lowest sequence number whose outcome it does not know, and repeats the saved commands with
/// [`propose_as`](Self::propose_as). Commands that were applied before return their original response. The others are
/// applied now.
///
/// ```
/// # use raft_actor::{Config, MemoryDisk, OpenSession, Raft};
/// # futures_executor::block_on(async {
/// # let config = Config::at("memory/session:1").cluster(["memory/session:1"]).memory(MemoryDisk::new());
/// # let raft = Raft::start(config).await?;
/// let session = raft.open_session(OpenSession::new()).await?;
/// let sequence = session.reserve();
/// // Save session.id(), the sequence number and the command to your disk here.
/// let first = session.propose_as(sequence, "pay 5").await?;
///
/// // After a restart of the client, which does not know the outcome.
/// let session = raft.resume_session(session.id(), sequence);
/// let again = session.propose_as(sequence, "pay 5").await?;
/// assert_eq!(first, again);
/// # anyhow::Ok(())
/// # }).unwrap();
/// ```
///
/// # Outstanding proposals
/// A sequence number is outstanding until the outcome of its proposal is known. It stays outstanding if the outcome is
/// [unknown](ProposeError::Unknown), or if the future is dropped. A session stores up to 65,536 outcomes, counted from
/// the lowest outstanding number.
///
/// When it needs that room, the session gives up the numbers that [`propose`](Self::propose) and [`apply`](Self::apply)
/// have left outstanding. Their commands were applied at most once, and their outcomes can no longer be determined.
///
/// A number that you have [reserved](Self::reserve) or chosen is never given up, and makes the session refuse numbers that
/// are too high with [`ProposeError::BeyondWindow`]. So determine its outcome with [`propose_as`](Self::propose_as),
/// [`resolve`](Self::resolve) or [`cancel`](Self::cancel).
///
/// # Large responses
/// The cluster keeps only the latest 64 MiB of responses, for all sessions together. If a response is no longer kept, a retry
/// gets [`ProposeError::ResponseForgotten`], which means that the command was applied or refused.
#[derive(Clone)]
pub struct Session(Arc<SessionState>);

struct SessionState {
    raft: Raft,
    id: SessionId,
    numbers: Mutex<SequenceNumbers>,
}

/// A session's next sequence number, and the earlier numbers whose outcome is not known.
struct SequenceNumbers {
    next_sequence: u64,
    /// The sequence numbers whose outcome is not known.
    outstanding: BTreeMap<u64, NumberState>,
    /// Whether the session was resumed after a client restart. If so, an earlier process may have sent any sequence
    /// number.
    is_resumed: bool,
}

/// What has happened to an outstanding sequence number.
#[derive(Clone, Copy, PartialEq, Eq)]
enum NumberState {
    /// The proposal was certainly not sent.
    Reserved,
    /// The proposal may have been sent.
    Sent,
    /// The session has chosen the number, and the call has ended without an outcome. The application may not know the
    /// number, so it may never be resolved.
    Abandoned,
}

impl SequenceNumbers {
    fn lowest_outstanding(&self) -> u64 {
        self.outstanding
            .first_key_value()
            .map_or(self.next_sequence, |(sequence, _)| *sequence)
    }

    fn reserve(&mut self) -> u64 {
        let sequence = self.next_sequence;
        self.next_sequence += 1;

        let state = if self.is_resumed {
            NumberState::Sent
        } else {
            NumberState::Reserved
        };
        self.outstanding.insert(sequence, state);
        sequence
    }

    /// Gives up the lowest outstanding numbers, as long as they are abandoned and below `limit`.
    fn give_up_below(&mut self, limit: u64) {
        while let Some(lowest) = self.outstanding.first_entry()
            && *lowest.key() < limit
            && *lowest.get() == NumberState::Abandoned
        {
            lowest.remove();
        }
    }

    /// Releases a reserved sequence number. If its proposal may have been sent, the number stays outstanding instead.
    fn release(&mut self, sequence: u64) {
        if self.outstanding.get(&sequence) == Some(&NumberState::Reserved) {
            self.outstanding.remove(&sequence);
        }
    }

    /// Marks a sequence number as sent. Returns whether it may have been sent before.
    fn mark_sent(&mut self, sequence: u64) -> bool {
        // An earlier client process may have sent proposals with the sequence numbers that are skipped here.
        for skipped in self.next_sequence..sequence {
            self.outstanding.insert(skipped, NumberState::Sent);
        }

        let given = sequence < self.next_sequence;
        self.next_sequence = self.next_sequence.max(sequence + 1);

        // A sequence number that was reserved earlier and is no longer outstanding counts as already sent.
        match self.outstanding.insert(sequence, NumberState::Sent) {
            Some(before) => before != NumberState::Reserved,
            None => given || self.is_resumed,
        }
    }
}

impl Session {
    pub(super) fn new(raft: Raft, id: SessionId) -> Self {
        Self::with_next_sequence(raft, id, 1, false)
    }

    pub(super) fn resume(raft: Raft, id: SessionId, low: u64) -> Self {
        Self::with_next_sequence(raft, id, low.max(1), true)
    }

    fn with_next_sequence(raft: Raft, id: SessionId, next_sequence: u64, is_resumed: bool) -> Self {
        let numbers = Mutex::new(SequenceNumbers {
            next_sequence,
            outstanding: BTreeMap::new(),
            is_resumed,
        });
        Self(Arc::new(SessionState { raft, id, numbers }))
    }

    fn numbers(&self) -> MutexGuard<'_, SequenceNumbers> {
        raft_net::lock(&self.0.numbers)
    }

    fn proposal_id(&self, sequence: u64) -> ProposalId {
        ProposalId {
            session: self.0.id,
            sequence,
        }
    }

    /// Returns the id of the session, which is unique in the cluster.
    #[must_use]
    pub fn id(&self) -> SessionId {
        self.0.id
    }

    /// Returns the lowest sequence number whose outcome is not known, or the next number if all outcomes are known.
    /// Save it for [`Raft::resume_session`] after a restart of the client.
    #[must_use]
    pub fn low(&self) -> u64 {
        self.numbers().lowest_outstanding()
    }

    /// Returns the sequence numbers that were reserved or proposed and whose outcome is not known, in ascending order.
    #[must_use]
    pub fn outstanding(&self) -> Vec<u64> {
        self.numbers().outstanding.keys().copied().collect()
    }

    /// Reserves the next sequence number and returns it. Save it with the command before you pass both to
    /// [`propose_as`](Self::propose_as).
    #[must_use = "it stays outstanding until it is proposed"]
    pub fn reserve(&self) -> u64 {
        self.numbers().reserve()
    }

    /// Proposes a command with the next sequence number.
    ///
    /// If there is no leader, the node is busy or the outcome is unknown, the command is sent again with the same
    /// number until its [timeout](Propose::timeout) expires. The default is
    /// [`Config::propose_timeout`](crate::Config::propose_timeout).
    ///
    /// The command keeps its place in the node's [order](Propose#order), which does not depend on sequence numbers. But
    /// while the node itself has too many [pending proposals](crate::Config::max_pending_proposals), it does not accept
    /// the command, and later ones can pass it.
    ///
    /// # Errors
    /// [`ProposeError`]. After [`ProposeError::Unknown`], which contains the sequence number, the number remains
    /// [outstanding](Self#outstanding-proposals).
    pub async fn propose(&self, command: impl Into<Propose>) -> Result<Committed, ProposeError> {
        let sequence = self.reserve();

        // The number can still be outstanding when this call ends or is dropped.
        let _abandon = DropGuard::new(sequence, |sequence| {
            if let Some(state) = self.numbers().outstanding.get_mut(&sequence) {
                *state = NumberState::Abandoned;
            }
        });

        let outcome = self.propose_as(sequence, command).await;
        if matches!(outcome, Err(ProposeError::BeyondWindow(_))) {
            self.numbers().release(sequence);
        }
        outcome
    }

    /// Proposes a command with a given sequence number. Use a number that you have [reserved](Self::reserve) for this
    /// command, or that was used for the same command before, even by an earlier process.
    ///
    /// Never use a number for two different commands: only the first one that reaches the log is applied.
    ///
    /// # Errors
    /// The same errors as [`propose`](Self::propose). If the command may have been sent before, errors that do not
    /// determine its outcome, such as [`ProposeError::Busy`], are returned as [`ProposeError::Unknown`].
    ///
    /// If [`ProposeError::is_certainly_not_applied`] returns `true`, the command has no effect. To propose it again,
    /// reserve a new number. The session treats the old number as done, so reusing it can fail with
    /// [`ProposeError::Done`].
    pub async fn propose_as(
        &self,
        sequence: u64,
        command: impl Into<Propose>,
    ) -> Result<Committed, ProposeError> {
        let mut propose = command.into();
        propose.on_busy = OnBusy::Wait;
        let id = self.proposal_id(sequence);
        let mut unknown = self.mark_sent(sequence)?;

        let timeout = propose
            .timeout
            .unwrap_or(self.0.raft.shared.propose_timeout);
        let deadline = Instant::now() + timeout.min(MAX_PROPOSAL_TIMEOUT);

        let outcome = loop {
            let done_below = self.low();
            propose.id_source = IdSource::Client { id, done_below };
            propose.timeout = Some(deadline.saturating_duration_since(Instant::now()));
            let error = match self.0.raft.propose(propose.clone()).await {
                Err(error) if !is_final_outcome(&error) => error,
                outcome => break outcome,
            };

            // The window is smaller while the cluster stores very many outcomes.
            if let ProposeError::BeyondWindow(_) = error {
                self.numbers().give_up_below(sequence);
                if self.low() > done_below {
                    continue;
                }
            }

            if let ProposeError::Unknown { .. } = error {
                unknown = Some(error.clone());
            }

            let can_retry = is_retryable(&error)
                && deadline.saturating_duration_since(Instant::now()) > RETRY_PAUSE;
            if !can_retry {
                break match error {
                    ProposeError::SessionExpired(_) | ProposeError::Done(_) => Err(error),
                    _ => Err(unknown.unwrap_or(error)),
                };
            }
            self.0.raft.system.sleep(RETRY_PAUSE).await;
        };

        let done = match &outcome {
            Ok(_) => true,
            Err(error) => error.is_certainly_not_applied() || is_final_outcome(error),
        };
        if done {
            self.mark_done(sequence);
        }
        outcome
    }

    /// Proposes a command of the state machine `M` with the next sequence number, and returns the response.
    ///
    /// # Errors
    /// The same errors as [`Raft::apply`].
    pub async fn apply<M: StateMachine>(
        &self,
        command: &M::Command,
    ) -> Result<M::Response, ProposeError> {
        let proposal = self.0.raft.typed_proposal::<M>(command)?;
        self.propose(proposal).await?.typed_response()
    }

    /// Proposes a command of the state machine `M` with a given sequence number, and returns the response; see
    /// [`propose_as`](Self::propose_as).
    ///
    /// ```
    /// # use raft_actor::{ApplyError, Config, EntryContext, MemoryDisk, OpenSession, Raft, SimpleStateMachine};
    /// # #[derive(Default, serde::Serialize, serde::Deserialize)]
    /// # struct Sum(u64);
    /// # impl SimpleStateMachine for Sum {
    /// #   type Command = u64;
    /// #   type Response = u64;
    /// #   fn apply(&mut self, _: EntryContext, command: u64) -> u64 {
    /// #       self.0 += command;
    /// #       self.0
    /// #   }
    /// # }
    /// # futures_executor::block_on(async {
    /// # let config = Config::at("memory/apply-as:1").cluster(["memory/apply-as:1"]).memory(MemoryDisk::new());
    /// # let raft = Raft::start_with(config, Sum::default()).await?;
    /// let session = raft.open_session(OpenSession::new()).await?;
    /// let sequence = session.reserve();
    /// // Save session.id(), the sequence number and the command before the first attempt.
    /// assert_eq!(session.apply_as::<Sum>(sequence, &5).await?, 5);
    ///
    /// // After a restart of the client: the command is not applied again.
    /// let session = raft.resume_session(session.id(), sequence);
    /// assert_eq!(session.apply_as::<Sum>(sequence, &5).await?, 5);
    /// # anyhow::Ok(())
    /// # }).unwrap();
    /// ```
    ///
    /// # Errors
    /// The same errors as [`apply`](Self::apply) and [`propose_as`](Self::propose_as).
    pub async fn apply_as<M: StateMachine>(
        &self,
        sequence: u64,
        command: &M::Command,
    ) -> Result<M::Response, ProposeError> {
        let proposal = self.0.raft.typed_proposal::<M>(command)?;
        self.propose_as(sequence, proposal).await?.typed_response()
    }

    /// Returns the outcome of a proposal, or `None` if it has not been applied yet; see [`Resolve`](crate::sessions::Resolve).
    /// Once the outcome is known, the sequence number is no longer outstanding.
    ///
    /// # Errors
    /// The same errors as [`Raft::resolve`].
    pub async fn resolve(&self, sequence: u64) -> Result<Option<Committed>, ProposeError> {
        let resolved = self.0.raft.resolve(self.proposal_id(sequence)).await;
        match &resolved {
            Ok(Some(_)) => self.mark_done(sequence),
            Err(error) if is_final_outcome(error) => self.mark_done(sequence),
            _ => {}
        }
        resolved
    }

    /// Prevents a proposal from being applied, unless it was applied already; see [`Cancel`](crate::sessions::Cancel). In both
    /// cases, its sequence number is no longer outstanding.
    ///
    /// # Errors
    /// The same errors as [`Raft::cancel`].
    pub async fn cancel(&self, sequence: u64) -> Result<Cancellation, ProposeError> {
        let cancelled = self.0.raft.cancel(self.proposal_id(sequence)).await;
        match &cancelled {
            Ok(_) => self.mark_done(sequence),
            Err(error) if is_final_outcome(error) => self.mark_done(sequence),
            Err(_) => {}
        }
        cancelled
    }

    /// Closes the session for this handle and all its clones; see [`CloseSession`](crate::sessions::CloseSession). Proposals that
    /// have not been applied yet then fail with [`ProposeError::SessionExpired`].
    ///
    /// # Errors
    /// The same errors as [`Raft::close_session`].
    pub async fn close(self) -> Result<(), ProposeError> {
        self.0.raft.close_session(self.0.id).await
    }

    /// Marks a sequence number as sent. If its proposal may have been sent before, returns the error that the caller
    /// must report while the proposal's outcome is unknown.
    fn mark_sent(&self, sequence: u64) -> Result<Option<ProposeError>, ProposeError> {
        let id = self.proposal_id(sequence);
        let mut numbers = self.numbers();
        if sequence == 0 {
            return Err(ProposeError::SequenceZero);
        }

        // A number that the session has not issued yet may be a mistake, which must not cost any outcome.
        if sequence < numbers.next_sequence {
            numbers.give_up_below(sequence.saturating_sub(WINDOW - 1));
        }

        match sequence.checked_sub(numbers.lowest_outstanding()) {
            None => return Err(ProposeError::Done(id)),
            Some(ahead) if ahead >= WINDOW => return Err(ProposeError::BeyondWindow(id)),
            Some(_) => {}
        }

        let may_have_been_sent = numbers.mark_sent(sequence);
        Ok(may_have_been_sent.then_some(ProposeError::Unknown {
            cause: UnknownCause::TimedOut,
            id: Some(id),
        }))
    }

    fn mark_done(&self, sequence: u64) {
        self.numbers().outstanding.remove(&sequence);
    }
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session")
            .field("id", &self.0.id)
            .field("low", &self.low())
            .finish_non_exhaustive()
    }
}

/// Whether `error` is the cluster's final outcome for the proposal, so that a retry cannot change it.
fn is_final_outcome(error: &ProposeError) -> bool {
    matches!(
        error,
        ProposeError::Refused { .. }
            | ProposeError::Cancelled
            | ProposeError::ResponseForgotten { .. }
            | ProposeError::ResponseNotEncoded { .. }
    )
}

/// Whether a proposal that failed with `error` can succeed if it is sent again.
fn is_retryable(error: &ProposeError) -> bool {
    match error {
        ProposeError::Busy
        | ProposeError::NoLeader { .. }
        | ProposeError::Outnumbered
        | ProposeError::Superseded => true,
        ProposeError::Unknown { cause, .. } => *cause != UnknownCause::NodeEnded,
        _ => false,
    }
}
