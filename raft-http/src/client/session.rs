//! Proposals with ids, which are applied once however often they are sent.
//!
//! Invariants:
//! - `done_below` never passes a sequence number whose outcome a caller can still ask for.
//! - A command gets a second id only if it was certainly not applied under the first one.
//! - Once a node may have accepted a command, an error says "no effect" only if that is the final outcome.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::Method;
use serde::{Deserialize, Serialize};

use super::attempts::{Attempts, Request};
use super::{Client, ClientError, lock, without_effect};
use crate::wire::{
    Applied, Batch, BatchCommand, BatchResults, Code, Effect, Json, NewSession, ProposalState,
    ProposalStatus,
};

/// No session expires sooner after its last command.
pub(super) const MIN_SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// A command for [`Client::propose`]. Create it from a typed command with [`of`](Self::of), or convert it from
/// JSON, or from bytes, which the cluster stores as they are.
///
/// Needs the feature `client`.
#[derive(Clone, Debug)]
pub struct Command(BatchCommand);

impl Command {
    /// Creates a command from a value of the state machine's command type, which is sent as JSON.
    ///
    /// # Errors
    /// JSON cannot represent the value, for example a map whose keys are structs.
    pub fn of(command: &(impl Serialize + ?Sized)) -> Result<Self, ClientError> {
        let invalid = |why| ClientError::permanent(format_args!("the command is not JSON: {why}"));
        Json::new(command).map(Self::from).map_err(invalid)
    }
}

impl From<Json> for Command {
    fn from(json: Json) -> Self {
        Self(BatchCommand {
            command: Some(json),
            ..BatchCommand::default()
        })
    }
}

impl From<serde_json::Value> for Command {
    fn from(value: serde_json::Value) -> Self {
        // A `Value` is always JSON.
        Json::new(&value).unwrap_or_default().into()
    }
}

impl From<Bytes> for Command {
    fn from(bytes: Bytes) -> Self {
        Self(BatchCommand {
            command_base64: Some(bytes.into()),
            ..BatchCommand::default()
        })
    }
}

impl From<Vec<u8>> for Command {
    fn from(bytes: Vec<u8>) -> Self {
        Bytes::from(bytes).into()
    }
}

/// What a client saves to [resume](Client::resume_session) a session after a crash.
///
/// Needs the feature `client`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SessionState {
    /// The id of the session.
    pub id: String,
    /// The sequence number that is reserved next.
    pub next: u64,
    /// The sequence numbers that were reserved and whose outcome is not known.
    pub outstanding: BTreeSet<u64>,
    /// The numbers that this process has reserved and not sent yet.
    #[serde(skip)]
    unsent: BTreeSet<u64>,
    /// Whether a node has said that the session does not exist.
    #[serde(skip)]
    has_ended: bool,
    /// Whether this process has asked to close the session, possibly between two copies of a proposal.
    #[serde(skip)]
    is_closing: bool,
}

impl SessionState {
    pub(super) fn is_usable(&self) -> bool {
        !self.has_ended && !self.is_closing
    }

    fn reserve(&mut self) -> u64 {
        let sequence = self.next;
        self.next += 1;
        self.outstanding.insert(sequence);
        sequence
    }
}

/// One command of a call, and what is known about it.
pub(super) struct Proposal {
    command: BatchCommand,
    sequence: u64,
    /// Whether the client has chosen the sequence number, and has not sent it yet.
    pub(super) is_number_new: bool,
    pub(super) may_be_applied: bool,
    /// The outcome of the latest attempt, or `None` before the first one.
    pub(super) outcome: Option<Result<Applied, ClientError>>,
}

impl Proposal {
    pub(super) fn new(command: Command) -> Self {
        Self {
            command: command.0,
            sequence: 0,
            is_number_new: false,
            may_be_applied: false,
            outcome: None,
        }
    }

    /// Reserves a sequence number for the command, and returns it.
    pub(super) fn number(&mut self, session: &mut SessionState) -> u64 {
        self.sequence = session.reserve();
        self.is_number_new = true;
        self.sequence
    }

    pub(super) fn sequence(&self) -> u64 {
        self.sequence
    }

    pub(super) fn with_id(&self, session: &SessionState) -> BatchCommand {
        BatchCommand {
            proposal: Some(format!("{}.{}", session.id, self.sequence)),
            ..self.command.clone()
        }
    }

    /// Returns an upper bound for the bytes that this proposal takes in a request, including its id and the field
    /// names.
    pub(super) fn size(&self) -> usize {
        let BatchCommand {
            command,
            command_base64,
            ..
        } = &self.command;
        let json = command.as_ref().map_or(0, |json| json.as_str().len());
        let base64 = command_base64
            .as_ref()
            .map_or(0, |bytes| bytes.0.len() / 3 * 4);
        128 + json + base64
    }

    pub(super) fn needs_new_session(&self) -> bool {
        !self.may_be_applied
            && matches!(&self.outcome, Some(Err(error)) if error.code() == Some(Code::SessionExpired))
    }

    /// Checks the outcome of an attempt, and records it in this proposal and in the session.
    pub(super) fn settle(
        &mut self,
        session: &Mutex<SessionState>,
        mut outcome: Result<Applied, ClientError>,
        elapsed: Duration,
    ) {
        let mut session = lock(session);

        let is_reused = self.is_number_new && is_repeat(&outcome);
        self.is_number_new = false;
        if is_reused {
            session.has_ended = true;
            self.may_be_applied = true;
            outcome = Err(ClientError::permanent(format_args!(
                "the proposal id {}.{} was already used: either a forked process shares this client's session, and \
                 the command was dropped, or a proxy has repeated the request",
                session.id, self.sequence
            )));
        }

        let code = outcome.as_ref().err().and_then(ClientError::code);
        session.has_ended |= matches!(code, Some(Code::SessionExpired | Code::OtherCluster));
        self.may_be_applied |= session.is_closing;

        if self.record(outcome, elapsed) {
            session.outstanding.remove(&self.sequence);
        }
    }

    pub(super) fn is_open(&self) -> bool {
        match &self.outcome {
            None => true,
            Some(Ok(_)) => false,
            Some(Err(error)) => error.is_temporary(),
        }
    }

    /// Records the outcome of an attempt that took `elapsed`. Returns whether the sequence number is done.
    fn record(&mut self, outcome: Result<Applied, ClientError>, elapsed: Duration) -> bool {
        let error = match outcome {
            Err(error) if !error.code().is_some_and(Code::is_final) => error,
            outcome => {
                self.outcome = Some(outcome);
                return true;
            }
        };

        // Nodes and proxies also repeat requests. So an error shows that this attempt did nothing only if every copy
        // of it had the same error, which is not true of a temporary one.
        self.may_be_applied |= match error.code() {
            None => error.effect() != Effect::None,
            Some(Code::SessionExpired) => elapsed >= MIN_SESSION_TIMEOUT,
            Some(code) => {
                error.is_temporary() || matches!(code, Code::Done | Code::Internal | Code::Other)
            }
        };

        let is_done =
            error.code() == Some(Code::Done) || !(self.may_be_applied || error.is_temporary());
        self.fail(error);
        is_done
    }

    pub(super) fn fail(&mut self, error: ClientError) {
        let effect = if self.may_be_applied {
            Effect::Unknown
        } else {
            Effect::None
        };
        let earlier = self.outcome.take().and_then(Result::err);
        self.outcome = Some(Err(error.or_earlier(earlier).with_effect(effect)));
    }

    pub(super) fn into_outcome(self) -> Result<Applied, ClientError> {
        self.outcome
            .unwrap_or_else(|| Err(ClientError::permanent("the command was not sent")))
    }
}

/// Whether an outcome shows that the cluster has seen the proposal id before.
pub(super) fn is_repeat(outcome: &Result<Applied, ClientError>) -> bool {
    match outcome {
        Ok(applied) => applied.repeated == Some(true),
        Err(error) => error
            .problem()
            .is_some_and(|it| it.repeated || it.code == Code::Done),
    }
}

/// Sends the open proposals until none is left or the deadline has passed.
async fn submit(
    attempts: &mut Attempts,
    session: &Mutex<SessionState>,
    proposals: &mut [Proposal],
) {
    loop {
        let open: Vec<_> = proposals
            .iter_mut()
            .filter(|proposal| proposal.is_open())
            .collect();
        let batch = {
            let session = lock(session);
            Batch {
                done_below: session.outstanding.first().copied(),
                after: None,
                commands: open.iter().map(|it| it.with_id(&session)).collect(),
            }
        };

        let count = open.len();
        let started = Instant::now();
        let outcomes = send_batch(attempts, batch)
            .await
            .unwrap_or_else(|error| vec![Err(error); count]);
        for (proposal, outcome) in open.into_iter().zip(outcomes) {
            proposal.settle(session, outcome, started.elapsed());
        }

        if !proposals.iter().any(Proposal::is_open) || !attempts.advance().await {
            return;
        }
    }
}

/// The outcome of each command of a batch, or an error for the whole request.
pub(super) type BatchOutcomes = Result<Vec<Result<Applied, ClientError>>, ClientError>;

pub(super) async fn send_batch(attempts: &mut Attempts, batch: Batch) -> BatchOutcomes {
    let results = attempts.send(&batch_request(&batch)?).await?;
    batch_outcomes(attempts, results, batch.commands.len())
}

pub(super) fn batch_request(batch: &Batch) -> Result<Request, ClientError> {
    Request::new(Method::POST, "/v1/batches").json(batch)
}

/// Converts the response to a batch of `count` commands.
pub(super) fn batch_outcomes(
    attempts: &Attempts,
    BatchResults { results }: BatchResults,
    count: usize,
) -> BatchOutcomes {
    if results.len() != count {
        return Err(attempts.malformed("it does not have one result for each command"));
    }

    let outcomes = results
        .into_iter()
        .map(|result| match (result.result, result.error) {
            (Some(applied), _) => Ok(applied),
            (None, Some(problem)) => {
                Err(ClientError::from_problem(&attempts.endpoint().url, problem))
            }
            (None, None) => Err(attempts.malformed("a result is empty")),
        });
    Ok(outcomes.collect())
}

async fn open_session(
    attempts: &mut Attempts,
    may_repeat: bool,
) -> Result<Arc<Mutex<SessionState>>, ClientError> {
    // A session whose response was lost expires unused.
    let request = Request::new(Method::POST, "/v1/sessions");
    let opened = if may_repeat {
        attempts.repeat(&request).await
    } else {
        attempts.send(&request).await
    };
    let NewSession { session: id } = opened.map_err(without_effect)?;

    Ok(Arc::new(Mutex::new(SessionState {
        id,
        next: 1,
        outstanding: BTreeSet::new(),
        unsent: BTreeSet::new(),
        has_ended: false,
        is_closing: false,
    })))
}

/// The sequence numbers of a call in the client's own session. They are done when the call ends or is dropped, because
/// its caller does not know them. The cluster then refuses copies that arrive later.
pub(super) struct Reserved(pub(super) Arc<Mutex<SessionState>>, pub(super) Vec<u64>);

impl Drop for Reserved {
    fn drop(&mut self) {
        let mut session = lock(&self.0);
        for sequence in &self.1 {
            session.outstanding.remove(sequence);
        }
    }
}

impl Client {
    /// Proposes a command, and waits until it is applied. The client opens a session for this, and a new session if the
    /// old one has expired.
    ///
    /// Concurrent calls, including calls on clones of the client, are merged into batches. Each call has its own
    /// outcome and timeout. The commands are applied in the order in which their calls were first polled, except that
    /// later commands can overtake a command that has to be repeated. A call's timeout also runs while it waits for
    /// earlier batches, and for the slowest command of its own batch.
    ///
    /// # Errors
    /// The command is invalid or was refused, or the timeout has passed. If the [effect](ClientError::effect) is
    /// unknown or you drop the future, the command is applied once or not at all. Use a [`ClientSession`] if you must
    /// find out which. It is also an error if the first attempt gets the outcome of an earlier request with the same
    /// proposal id, for example after a fork.
    pub async fn propose(&self, command: impl Into<Command>) -> Result<Applied, ClientError> {
        super::queue::propose(self, command.into()).await
    }

    /// Proposes up to 1,024 commands in one request, and returns the outcome of each; see [`propose`](Self::propose).
    /// They are applied in the given order, except that later ones can pass a command that has to be repeated.
    pub async fn propose_batch<C: Into<Command>>(
        &self,
        commands: impl IntoIterator<Item = C>,
    ) -> Vec<Result<Applied, ClientError>> {
        let mut proposals: Vec<_> = commands
            .into_iter()
            .map(|command| Proposal::new(command.into()))
            .collect();
        self.propose_in_own_session(&mut proposals).await;
        proposals.into_iter().map(Proposal::into_outcome).collect()
    }

    async fn propose_in_own_session(&self, proposals: &mut [Proposal]) {
        let mut attempts = Attempts::new(self);
        for may_repeat in [true, false] {
            if proposals.iter().all(|proposal| proposal.outcome.is_some()) {
                return;
            }

            let unsent = proposals
                .iter_mut()
                .filter(|proposal| proposal.outcome.is_none());
            let session = match self.own_session(&mut attempts, true).await {
                Ok(session) => session,
                Err(error) => {
                    for proposal in unsent {
                        proposal.outcome = Some(Err(error.clone()));
                    }
                    return;
                }
            };

            let mut reserved = Reserved(Arc::clone(&session), Vec::new());
            for proposal in unsent {
                reserved.1.push(proposal.number(&mut lock(&session)));
            }
            submit(&mut attempts, &session, proposals).await;

            // An open proposal means that the deadline has passed. Its number must not be used in another session.
            if !may_repeat || proposals.iter().any(Proposal::is_open) {
                return;
            }
            for proposal in proposals.iter_mut().filter(|it| it.needs_new_session()) {
                proposal.outcome = None;
            }
        }
    }

    pub(super) async fn own_session(
        &self,
        attempts: &mut Attempts,
        may_repeat: bool,
    ) -> Result<Arc<Mutex<SessionState>>, ClientError> {
        let mut own = tokio::time::timeout_at(attempts.deadline, self.shared.session.lock())
            .await
            .map_err(|_| attempts.timed_out(Effect::None))?;

        match own.clone().filter(|session| !lock(session).has_ended) {
            Some(session) => Ok(session),
            None if may_repeat => {
                let opened = open_session(attempts, true).await?;
                Ok(Arc::clone(own.insert(opened)))
            }
            // The task of the queue must not hold the lock while it waits, because its runtime may stand still.
            None => {
                drop(own);
                let opened = open_session(attempts, false).await?;

                let mut own = self.shared.session.lock().await;
                if own.as_ref().is_some_and(|session| lock(session).has_ended) {
                    *own = None;
                }
                Ok(Arc::clone(own.get_or_insert(opened)))
            }
        }
    }

    /// Closes the session of [`propose`](Self::propose), if there is one. Short-lived programs should call this after
    /// their last proposal: a cluster has at most 10,000 sessions, and by default keeps an unused one for an hour.
    ///
    /// # Errors
    /// No node has answered before the timeout.
    pub async fn close(&self) -> Result<(), ClientError> {
        let Some(state) = self.shared.session.lock().await.take() else {
            return Ok(());
        };

        let session = ClientSession {
            client: self.clone(),
            state,
        };
        session.close().await
    }

    /// Opens a session whose proposal ids you can save.
    ///
    /// # Errors
    /// No node has opened one before the timeout.
    pub async fn open_session(&self) -> Result<ClientSession, ClientError> {
        let state = open_session(&mut Attempts::new(self), true).await?;
        Ok(ClientSession {
            client: self.clone(),
            state,
        })
    }

    /// Continues a session from its latest [state](ClientSession::state). Then repeat, resolve or cancel each of its
    /// outstanding proposals.
    #[must_use]
    pub fn resume_session(&self, mut state: SessionState) -> ClientSession {
        state.unsent.clear();
        ClientSession {
            client: self.clone(),
            state: Arc::new(Mutex::new(state)),
        }
    }
}

/// A session in which a command is applied once even if the client crashes. Clones refer to the same session.
///
/// Needs the feature `client`.
///
/// ```no_run
/// # async fn example(client: raft_http::Client, command: serde_json::Value) -> Result<(), raft_http::ClientError> {
/// let session = client.open_session().await?;
/// let sequence = session.reserve();
/// let state = session.state();
/// // Save the state, the sequence number and the command to your disk here.
/// let first = session.propose_as(sequence, command.clone()).await?;
///
/// // After a crash of the client, which does not know the outcome.
/// let again = client.resume_session(state).propose_as(sequence, command).await?;
/// assert_eq!(first.index, again.index);
/// # Ok(())
/// # }
/// ```
///
/// A sequence number is outstanding until its outcome is known, even if a call fails or is dropped. The cluster accepts
/// at most 65,536 numbers from the lowest outstanding one. The next proposal lets it forget all outcomes below that.
#[derive(Clone, Debug)]
pub struct ClientSession {
    client: Client,
    state: Arc<Mutex<SessionState>>,
}

impl ClientSession {
    /// Returns the state to save. Call this after [`reserve`](Self::reserve), and before you propose.
    #[must_use]
    pub fn state(&self) -> SessionState {
        lock(&self.state).clone()
    }

    /// Reserves the next sequence number, for one command.
    #[must_use = "it stays outstanding until it is proposed"]
    pub fn reserve(&self) -> u64 {
        let mut state = lock(&self.state);
        let sequence = state.reserve();
        state.unsent.insert(sequence);
        sequence
    }

    /// Proposes a command with a reserved sequence number. If it was applied before, this returns the same result.
    ///
    /// # Errors
    /// The same errors as [`Client::propose`]. After a [temporary](ClientError::is_temporary) one, call this again. If
    /// the session has expired, the outcomes of its outstanding proposals remain unknown.
    pub async fn propose_as(
        &self,
        sequence: u64,
        command: impl Into<Command>,
    ) -> Result<Applied, ClientError> {
        let may_be_applied = {
            let mut state = lock(&self.state);
            if !(1..state.next).contains(&sequence) {
                return Err(ClientError::permanent(format_args!(
                    "the sequence number {sequence} was not reserved"
                )));
            }

            state.outstanding.insert(sequence);
            !state.unsent.remove(&sequence)
        };

        let mut proposals = [Proposal {
            sequence,
            may_be_applied,
            ..Proposal::new(command.into())
        }];
        submit(
            &mut Attempts::new(&self.client),
            &self.state,
            &mut proposals,
        )
        .await;

        let [proposal] = proposals;
        proposal.into_outcome()
    }

    /// Looks up the outcome of a proposal.
    ///
    /// # Errors
    /// The outcome is no longer stored, or no node has answered before the timeout.
    pub async fn resolve(&self, sequence: u64) -> Result<ProposalStatus, ClientError> {
        self.settle(Method::GET, sequence).await
    }

    /// Cancels a proposal unless it was applied, and returns its final state.
    ///
    /// # Errors
    /// The same errors as [`resolve`](Self::resolve).
    pub async fn cancel(&self, sequence: u64) -> Result<ProposalStatus, ClientError> {
        self.settle(Method::DELETE, sequence).await
    }

    async fn settle(&self, method: Method, sequence: u64) -> Result<ProposalStatus, ClientError> {
        let request = Request::new(
            method,
            format!("/v1/proposals/{}.{sequence}", lock(&self.state).id),
        );
        let status: Result<ProposalStatus, _> = Attempts::new(&self.client).repeat(&request).await;

        let is_done = match &status {
            Ok(status) => status.state != ProposalState::NotYet,
            // Here, `refused` means that the command was applied, but its response cannot be encoded.
            Err(error) => matches!(
                error.code(),
                Some(Code::Done | Code::ResponseForgotten | Code::Refused)
            ),
        };
        if is_done {
            let mut state = lock(&self.state);
            state.outstanding.remove(&sequence);
            state.unsent.remove(&sequence);
        }

        // As in the responses of nodes, the effect is that of the proposal.
        match status {
            Err(error) if !is_done => Err(error.with_effect(Effect::Unknown)),
            status => status,
        }
    }

    /// Closes the session. The cluster forgets the outcomes of its proposals.
    ///
    /// # Errors
    /// No node has answered before the timeout.
    pub async fn close(self) -> Result<(), ClientError> {
        lock(&self.state).is_closing = true;

        let request = Request::new(
            Method::DELETE,
            format!("/v1/sessions/{}", lock(&self.state).id),
        );
        match Attempts::new(&self.client).repeat(&request).await {
            Err(error) if error.is_temporary() => Err(error.with_effect(Effect::Unknown)),
            closed => closed,
        }
    }
}
