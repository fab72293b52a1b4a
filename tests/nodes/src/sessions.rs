//! Simulated clients that manage their own sessions. Each client proposes one command at a time. Until the client knows
//! the outcome, it asks random nodes to propose the command again, to look up its outcome or to cancel it.

use std::time::Duration;

use raft_actor::sessions::{Cancel, Cancellation, ProposalId, Resolve};
use raft_actor::simulation::Node;
use raft_actor::{OpenSession, Propose, ProposeError};

use crate::events::Event;
use crate::history::CommandId;
use crate::simulation::{TIMEOUT, World};

/// The idle time after which a session expires.
const SESSION_TIMEOUT: Duration = Duration::from_millis(1_500);

/// A client's command, which is retried until its outcome is known.
#[derive(Clone)]
struct ClientCommand {
    id: ProposalId,
    command: CommandId,
    message: Propose,
    /// A lower bound for the time when the session was last used.
    session_used_at: Duration,
    is_first_attempt: bool,
}

impl World {
    /// Opens a session for a client. Once the time `callers_stop_at` has passed, stops the client instead.
    pub(crate) fn open_session(&mut self) {
        let at = self.random_host();
        let last_used_at = self.queue.now();
        if last_used_at >= self.callers_stop_at {
            self.active_client_count -= 1;
            return;
        }
        let message = OpenSession::new().expires_after(SESSION_TIMEOUT);
        let request = |node: &mut Node, now| node.open_session(now, message);
        let check = move |world: &mut Self, result| match result {
            Ok(session) => {
                let id = ProposalId {
                    session,
                    sequence: 0,
                };
                world.schedule_next_command(id, last_used_at);
            }
            Err(_) => world.after(20, Self::open_session),
        };
        if !self.send_request(at, ("a request for a session", TIMEOUT), request, check) {
            self.after(20, Self::open_session);
        }
    }

    fn schedule_next_command(&mut self, mut id: ProposalId, session_used_at: Duration) {
        let pause = if self.random.permille(20) {
            self.random.between(1_000, 2_500)
        } else {
            self.random.between(1, 100)
        };
        self.after(pause, move |world| {
            if world.queue.now() >= world.callers_stop_at {
                world.active_client_count -= 1;
                return;
            }

            id.sequence += 1;
            let (command, message) = world.command(Duration::ZERO);
            // A short timeout makes proposals often end with an unknown outcome.
            let timeout = world.random.pick(&[Duration::from_millis(1), TIMEOUT]);
            let message = message.with_id(id).done_below(id.sequence).timeout(timeout);
            world.send_attempt(ClientCommand {
                id,
                command,
                message,
                session_used_at,
                is_first_attempt: true,
            });
        });
    }

    fn send_attempt(&mut self, attempt: ClientCommand) {
        let at = self.random_host();
        let now = self.queue.now();
        let again = attempt.clone();
        let id = attempt.id;
        let command = attempt.command;
        let was_applied = self.history.lock().position_of(command).is_some();

        let kind = if attempt.is_first_attempt {
            0
        } else {
            self.random.below(3)
        };
        let asked = match kind {
            0 => {
                let was_applied_here = self.has_applied(at, command);
                let request = self.submission(at, command, attempt.message.clone());
                let check = move |world: &mut Self, result| match result {
                    Ok(committed) => {
                        world.check_committed(command, &committed);
                        world.counts.add_if(was_applied, Event::CommandRepeated);
                        let last_used_at = if attempt.is_first_attempt {
                            now
                        } else {
                            attempt.session_used_at
                        };
                        world.schedule_next_command(id, last_used_at);
                    }
                    Err(error) => {
                        // A blocked state machine cannot look up what it has applied before the call.
                        if !was_applied_here {
                            world.check_outcome_known(at, command, &error);
                        }
                        world.on_attempt_failed(attempt, &error);
                    }
                };
                self.send_request(at, ("a proposal with an id", TIMEOUT), request, check)
            }
            1 => {
                let request = |node: &mut Node, now| node.resolve(now, Resolve(id));
                let check = move |world: &mut Self, result| {
                    match result {
                    Ok(Some(committed)) => {
                        world.check_committed(command, &committed);
                        world.counts.add(Event::Resolved);
                        world.schedule_next_command(id, attempt.session_used_at);
                    }
                    Ok(None) if was_applied => world.fail(format!(
                        "outcome-true: command {command} is applied, but n{at} resolved it as not applied"
                    )),
                    Ok(None) => world.retry_command(attempt),
                    Err(error) => world.on_attempt_failed(attempt, &error),
                }
                };
                self.send_request(at, ("a request to resolve", TIMEOUT), request, check)
            }
            _ => {
                let request = |node: &mut Node, now| node.cancel(now, Cancel(id));
                let check = move |world: &mut Self, result| match result {
                    Ok(Cancellation::Applied(committed)) => {
                        world.check_committed(command, &committed);
                        world.schedule_next_command(id, attempt.session_used_at);
                    }
                    Ok(Cancellation::Cancelled) => {
                        world.on_attempt_failed(attempt, &ProposeError::Cancelled);
                    }
                    Err(error) => world.on_attempt_failed(attempt, &error),
                };
                self.send_request(at, ("a request to cancel", TIMEOUT), request, check)
            }
        };

        if !asked {
            self.retry_command(again);
        }
    }

    fn on_attempt_failed(&mut self, attempt: ClientCommand, error: &ProposeError) {
        if let ProposeError::Refused { .. } = error {
            self.check_outcome(0, attempt.command, &Err(error.clone()));
            return self.schedule_next_command(attempt.id, attempt.session_used_at);
        }

        match error {
            ProposeError::Cancelled => {
                self.history.lock().record_not_applied(attempt.command);
                self.counts.add(Event::Cancelled);
                self.schedule_next_command(attempt.id, attempt.session_used_at);
            }
            ProposeError::SessionExpired(session) => {
                let unused = self.queue.now() - attempt.session_used_at;
                if unused + Duration::from_millis(5) < SESSION_TIMEOUT {
                    self.fail(format!(
                        "session-lasts: {session} has expired after {unused:?}"
                    ));
                }
                self.counts.add(Event::SessionExpired);
                self.after(1, Self::open_session);
            }
            ProposeError::Done(_) | ProposeError::BeyondWindow(_) => {
                let command = attempt.command;
                self.fail(format!("outcome-true: command {command}: {error}"));
            }
            // Other errors do not reveal whether an earlier attempt was applied, so the client retries.
            _ => self.retry_command(attempt),
        }
    }

    fn retry_command(&mut self, mut attempt: ClientCommand) {
        attempt.is_first_attempt = false;
        attempt.message = attempt.message.timeout(TIMEOUT);
        let pause = self.random.between(1, 30);
        self.after(pause, |world| world.send_attempt(attempt));
    }
}
