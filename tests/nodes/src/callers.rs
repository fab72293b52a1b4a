//! Simulated applications that propose commands, read the state, and wait for every answer.
//!
//! Invariant that is checked (`outcome-known`): if a running node has applied a command with an id since the call
//! began, the node does not report the outcome as unknown.

use std::time::Duration;

use raft_actor::errors::UnknownCause;
use raft_actor::messages::ProposeBatch;
use raft_actor::simulation::Node;
use raft_actor::{Committed, Propose, ProposeError, Read, ReadValue};
use tokio::sync::oneshot::Receiver;
use tokio::sync::oneshot::error::TryRecvError;

use crate::comparisons::is_outvoted;
use crate::events::Event;
use crate::history::CommandId;
use crate::machine::{Command, CountingMachine};
use crate::simulation::{TIMEOUT, World};
use crate::timers::DeadlineChange;

/// The time after a request's deadline during which a node that is not paused may still answer the request.
const ANSWER_GRACE_PERIOD: Duration = Duration::from_millis(500);
/// The number of commands that a fast sender proposes in a row.
const STREAM_LEN: usize = 30;

type ProposeResult = Result<Committed, ProposeError>;

/// A request that has no answer yet.
pub(crate) struct PendingRequest {
    description: &'static str,
    deadline: Duration,
    /// Returns whether the answer has arrived, and if so, checks the answer.
    poll_answer: Box<dyn FnMut(&mut World) -> bool>,
}

impl World {
    /// Sends a request to a node, which must answer within `timeout`. Returns `false` if the node is down or paused.
    /// `check` receives the answer, and must not call a node.
    pub(crate) fn send_request<R: 'static>(
        &mut self,
        at: usize,
        (description, timeout): (&'static str, Duration),
        request: impl FnOnce(&mut Node, Duration) -> Receiver<R>,
        check: impl FnOnce(&mut Self, R) + 'static,
    ) -> bool {
        if self.is_paused(at) {
            return false;
        }
        let Some(mut answer) = self.with_node(at, request) else {
            return false;
        };

        let mut check = Some(check);
        let poll_answer = Box::new(move |world: &mut Self| {
            match answer.try_recv() {
                Err(TryRecvError::Empty) => return false,
                Err(TryRecvError::Closed) => {
                    world.fail(format!("answered: n{at} dropped {description}"))
                }
                Ok(answer) => {
                    if let Some(check) = check.take() {
                        check(world, answer);
                    }
                }
            }
            true
        });

        let deadline = self.queue.now() + timeout;
        self.hosts[at].pending_requests.push(PendingRequest {
            description,
            deadline,
            poll_answer,
        });
        self.poll_answers(at);
        true
    }

    /// Collects and checks the answers that the node on host `at` has sent to its callers.
    pub(crate) fn poll_answers(&mut self, at: usize) {
        let mut pending_requests = std::mem::take(&mut self.hosts[at].pending_requests);
        pending_requests.retain_mut(|request| !(request.poll_answer)(self));
        self.hosts[at].pending_requests = pending_requests;
    }

    /// Reports a violation if this node should have answered a request by now.
    pub(crate) fn check_answer_deadlines(&mut self, at: usize) {
        let host = &self.hosts[at];
        let now = self.queue.now();
        let is_late = |request: &&PendingRequest| {
            request.deadline.max(host.deadlines_suspended_until) + ANSWER_GRACE_PERIOD < now
        };
        if let Some(PendingRequest { description, .. }) = host.pending_requests.iter().find(is_late)
        {
            self.fail(format!(
                "answered: n{at} has not answered {description} in time"
            ));
        }
    }

    /// Picks a random node, and either proposes some commands or performs a read on that node.
    pub(crate) fn propose_or_read(&mut self) {
        let at = self.random_host();
        if self.random.permille(350) {
            return self.send_read(at);
        }
        let count = self.random.pick(&[1, 1, 1, 1, 1, 4, 4, 15]);
        if self.random.permille(200) {
            return self.propose_batch(at, count);
        }
        for _ in 0..count {
            self.propose_random_command(at);
        }
    }

    /// Lets a random node propose commands in quick succession, without waiting for their outcomes.
    pub(crate) fn start_stream(&mut self) {
        let at = self.random_host();
        let mut due = self.queue.now();
        let max_pause_micros = self.random.pick(&[500, 2_000, 20_000]);
        for _ in 0..STREAM_LEN {
            due += Duration::from_micros(self.random.below(max_pause_micros));
            if due < self.callers_stop_at {
                self.run_at(due, move |world| world.propose_random_command(at));
            }
        }
    }

    fn propose_random_command(&mut self, at: usize) {
        let is_named = self.random.permille(700);
        let has_timers = self.history.lock().library_switched_by.is_some();
        let mut content = Command::default();
        if self.random.permille(50) {
            content.is_refused = true;
        } else if self.random.permille(self.deadline_permille) && has_timers {
            content.change = Some(DeadlineChange::random(&mut self.random));
        }

        let (command, mut message) = self.command_with(content);
        if !is_named {
            message = message.without_session();
        }
        // A short timeout leaves the outcome unknown while later commands are still in flight.
        if self.random.permille(100) {
            message = message.timeout(Duration::from_millis(self.random.between(1, 300)));
        }

        self.propose(at, command, (message, TIMEOUT), move |world, result| {
            // A node keeps resending a proposal that has an id until the proposal times out.
            if let Err(ProposeError::Unknown { cause, .. }) = result
                && cause == UnknownCause::NodeEnded
                && is_named
                && world.is_up(at)
            {
                world.fail(format!(
                    "answered: the caller of command {command} was told that its node has ended, and it has not"
                ));
            }
        });
    }

    fn propose_batch(&mut self, at: usize, count: usize) {
        let (commands, messages): (Vec<_>, Vec<_>) =
            (0..count).map(|_| self.command(Duration::ZERO)).unzip();
        let history = self.history.clone();
        let sender = (at, self.hosts[at].process_id);
        let submitted = commands.clone();
        let request = |node: &mut Node, now| {
            for command in submitted {
                history.lock().order.record_submission(sender, command);
            }
            node.propose_batch(now, ProposeBatch(messages))
        };

        self.send_request(at, ("a batch", TIMEOUT), request, move |world, results| {
            if results.len() != count {
                world.fail(format!("answered: a batch of {count} got {results:?}"));
            }
            for (command, result) in commands.into_iter().zip(results) {
                world.counts.add_if(result.is_ok(), Event::CommittedInBatch);
                world.check_outcome(at, command, &result);
            }
        });
    }

    /// Creates a command whose execution takes `apply_time` on every node.
    pub(crate) fn command(&mut self, apply_time: Duration) -> (CommandId, Propose) {
        self.command_with(Command {
            apply_ms: apply_time.as_millis() as u64,
            ..Command::default()
        })
    }

    /// Gives a command its number, and creates the proposal.
    pub(crate) fn command_with(&mut self, content: Command) -> (CommandId, Propose) {
        let id = self.history.lock().record_proposal(self.queue.now());
        // Clients use the new variant as soon as any host has had the new program.
        let has_new_program = self.hosts.iter().any(|host| {
            host.highest_version
                .is_some_and(|version| version > self.old_version)
        });
        let is_new =
            self.adds_variant && id.is_multiple_of(4) && has_new_program && !self.are_faults_healed;
        (
            id,
            Propose::new(
                Command {
                    id,
                    is_new,
                    ..content
                }
                .encode(),
            ),
        )
    }

    /// Returns the call that submits a command to the node on host `at`, and records its place in that node's order.
    pub(crate) fn submission(
        &self,
        at: usize,
        command: CommandId,
        message: Propose,
    ) -> impl FnOnce(&mut Node, Duration) -> Receiver<ProposeResult> + use<> {
        let history = self.history.clone();
        let sender = (at, self.hosts[at].process_id);
        move |node, now| {
            history.lock().order.record_submission(sender, command);
            node.propose(now, message)
        }
    }

    /// Proposes a command once, checks the outcome, and passes the outcome to `then`.
    pub(crate) fn propose(
        &mut self,
        at: usize,
        command: CommandId,
        (message, timeout): (Propose, Duration),
        then: impl FnOnce(&mut Self, Result<(), ProposeError>) + 'static,
    ) {
        let leader = self.leader;
        let request = self.submission(at, command, message);
        let check = move |world: &mut Self, result: ProposeResult| {
            world.check_outcome(at, command, &result);
            if result.is_ok() && leader.is_some() {
                let has_changed = world.leader.is_some() && leader != world.leader;
                let counts = &mut world.counts;
                counts.add_if(leader != Some(at), Event::CommittedByFollower);
                counts.add_if(has_changed, Event::CommittedAcrossLeaders);
            }
            then(world, result.map(drop));
        };
        self.send_request(at, ("a proposal", timeout), request, check);
    }

    /// Checks the outcome of a command that is proposed only once.
    pub(crate) fn check_outcome(&mut self, at: usize, command: CommandId, result: &ProposeResult) {
        match result {
            Ok(committed) => self.check_committed(command, committed),
            Err(ProposeError::Refused { index, .. }) => {
                self.counts.add(Event::CommandRefused);
                if self.history.lock().refusal_index(command) != Some(*index) {
                    self.fail(format!(
                        "outcome-true: command {command} was not refused at index {index}"
                    ));
                }
            }
            Err(error) if error.is_certainly_not_applied() => {
                self.history.lock().record_not_applied(command);
                self.counts.add(match error {
                    ProposeError::Busy => Event::Busy,
                    _ => Event::NotApplied,
                });
            }
            Err(error) => {
                self.check_outcome_known(at, command, error);
                self.unknown_outcomes.push(command);
                self.counts.add(Event::Unknown);
            }
        }
    }

    /// Whether the node on host `at` is running, and has applied `command`.
    pub(crate) fn has_applied(&self, at: usize, command: CommandId) -> bool {
        let history = self.history.lock();
        let Some(node) = &self.hosts[at].node else {
            return false;
        };
        self.is_up(at)
            && history
                .position_of(command)
                .is_some_and(|(_, index)| node.status().applied.0 >= index)
    }

    /// Checks `outcome-known` for an error that a caller has just received.
    pub(crate) fn check_outcome_known(&self, at: usize, command: CommandId, error: &ProposeError) {
        // A node can receive the command in a snapshot in which its session has already expired. An outvoted node
        // withholds its outcomes, because they may be wrong.
        if let ProposeError::Unknown { id: Some(id), .. } = error
            && self.has_applied(at, command)
            && let Some(node) = &self.hosts[at].node
            && !node.has_forgotten(*id)
            && !is_outvoted(node)
        {
            self.fail(format!(
                "outcome-known: n{at} has applied command {command}, but says: {error}"
            ));
        }
    }

    /// Checks the index and response that a caller received for its committed command.
    pub(crate) fn check_committed(&mut self, command: CommandId, committed: &Committed) {
        let place = self.history.lock().position_of(command);
        let response = committed.response.first_chunk().copied();
        let told = response.map(|bytes| (u64::from_be_bytes(bytes), committed.index.0));
        if place.is_none() || place != told {
            self.fail(format!(
                "outcome-true: the caller of command {command} was told {told:?}, but it is at {place:?}"
            ));
        }
        self.min_read_count = self.min_read_count.max(place.map_or(0, |(place, _)| place));
        self.counts.add(Event::Committed);
    }

    /// Reads the number of applied commands on a node, and checks that the result is not stale.
    pub(crate) fn send_read(&mut self, at: usize) {
        let least = self.min_read_count;
        let request =
            |node: &mut Node, now| node.read(now, Read::new(CountingMachine::applied_count));
        self.send_request(at, ("a read", TIMEOUT), request, move |world, result| {
            let Ok(ReadValue { value, .. }) = result else {
                return world.counts.add(Event::ReadFailed);
            };
            if value < least {
                world.fail(format!(
                    "read-fresh: n{at} read {value} commands, but {least} were known before"
                ));
            }

            world.min_read_count = world.min_read_count.max(value);
            world.counts.add(if world.leader == Some(at) {
                Event::ReadOnLeader
            } else {
                Event::ReadOnFollower
            });
        });
    }
}
