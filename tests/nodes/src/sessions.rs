//! Clients with a session of their own. Each proposes one command at a time, and asks any node until it knows the
//! outcome: it proposes the command again, resolves it or cancels it.

use std::time::Duration;

use raft_actor::simulation::Node;
use raft_actor::{Cancel, Cancellation, OpenSession, ProposalId, Propose, ProposeError, Resolve};

use crate::events::Event;
use crate::history::Command;
use crate::world::{TIMEOUT, World};

/// How long a session lasts without use.
const EXPIRY: Duration = Duration::from_millis(1_500);

/// A client's command, which is retried until its outcome is known.
#[derive(Clone)]
struct Attempt {
    id: ProposalId,
    command: Command,
    message: Propose,
    /// A lower bound for the time when the session was last used.
    used: Duration,
    is_first: bool,
}

impl World {
    /// Opens a session for a client, or stops the client after `calls_until`.
    pub(crate) fn open_session(&mut self) {
        let (at, used) = (self.any(), self.queue.now());
        if used >= self.calls_until {
            self.clients -= 1;
            return;
        }
        let message = OpenSession::new().expires_after(EXPIRY);
        let request = |node: &mut Node, now| node.open_session(now, message);
        let check = move |world: &mut Self, result| match result {
            Ok(session) => {
                let sequence = 0;
                world.next_command(ProposalId { session, sequence }, used);
            }
            Err(_) => world.after(20, Self::open_session),
        };
        if !self.ask(at, ("a request for a session", TIMEOUT), request, check) {
            self.after(20, Self::open_session);
        }
    }

    fn next_command(&mut self, mut id: ProposalId, used: Duration) {
        let pause = match self.random.permille(20) {
            true => self.random.between(1_000, 2_500),
            false => self.random.between(1, 100),
        };
        self.after(pause, move |world| {
            if world.queue.now() >= world.calls_until {
                world.clients -= 1;
                return;
            }
            id.sequence += 1;
            let (command, message) = world.command(Duration::ZERO);
            // A short timeout makes unknown outcomes frequent.
            let timeout = world.random.pick(&[Duration::from_millis(1), TIMEOUT]);
            let message = message.with_id(id).done_below(id.sequence).timeout(timeout);
            world.attempt(Attempt {
                id,
                command,
                message,
                used,
                is_first: true,
            });
        });
    }

    fn attempt(&mut self, attempt: Attempt) {
        let (at, now, again) = (self.any(), self.queue.now(), attempt.clone());
        let (id, command) = (attempt.id, attempt.command);
        let was_applied = self.history.get().place_of(command).is_some();
        let kind = match attempt.is_first {
            true => 0,
            false => self.random.below(3),
        };
        let asked = match kind {
            0 => {
                let message = attempt.message.clone();
                let request = |node: &mut Node, now| node.propose(now, message);
                let check = move |world: &mut Self, result| match result {
                    Ok(committed) => {
                        world.committed(command, &committed);
                        if was_applied {
                            world.counts.add(Event::Repeated);
                        }
                        let used = if attempt.is_first { now } else { attempt.used };
                        world.next_command(id, used);
                    }
                    Err(error) => world.attempt_failed(attempt, &error),
                };
                self.ask(at, ("a proposal with an id", TIMEOUT), request, check)
            }
            1 => {
                let request = |node: &mut Node, now| node.resolve(now, Resolve(id));
                let check = move |world: &mut Self, result| {
                    match result {
                    Ok(Some(committed)) => {
                        world.committed(command, &committed);
                        world.counts.add(Event::Resolved);
                        world.next_command(id, attempt.used);
                    }
                    Ok(None) if was_applied => world.fail(format!(
                        "outcome-true: command {command} is applied, but n{at} resolved it as not applied"
                    )),
                    Ok(None) => world.attempt_again(attempt),
                    Err(error) => world.attempt_failed(attempt, &error),
                }
                };
                self.ask(at, ("a request to resolve", TIMEOUT), request, check)
            }
            _ => {
                let request = |node: &mut Node, now| node.cancel(now, Cancel(id));
                let check = move |world: &mut Self, result| match result {
                    Ok(Cancellation::Applied(committed)) => {
                        world.committed(command, &committed);
                        world.next_command(id, attempt.used);
                    }
                    Ok(Cancellation::Cancelled) => {
                        world.attempt_failed(attempt, &ProposeError::Cancelled);
                    }
                    Err(error) => world.attempt_failed(attempt, &error),
                };
                self.ask(at, ("a request to cancel", TIMEOUT), request, check)
            }
        };
        if !asked {
            self.attempt_again(again);
        }
    }

    fn attempt_failed(&mut self, attempt: Attempt, error: &ProposeError) {
        match error {
            ProposeError::Cancelled => {
                self.history.get().never(attempt.command);
                self.counts.add(Event::Cancelled);
                self.next_command(attempt.id, attempt.used);
            }
            ProposeError::SessionExpired(session) => {
                let unused = self.queue.now() - attempt.used;
                if unused + Duration::from_millis(5) < EXPIRY {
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
            // Other errors say nothing about earlier attempts.
            _ => self.attempt_again(attempt),
        }
    }

    fn attempt_again(&mut self, mut attempt: Attempt) {
        attempt.is_first = false;
        attempt.message = attempt.message.timeout(TIMEOUT);
        let pause = self.random.between(1, 30);
        self.after(pause, |world| world.attempt(attempt));
    }
}
