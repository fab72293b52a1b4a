//! Simulated clients. Each has a session and runs one operation at a time. It contacts any node, follows leader hints,
//! and retries a write with the same sequence number if the outcome is unknown.
//!
//! Invariants, by name:
//! - `linearizable-reads`: a read sees everything that was observed before it started. A lease is checked against the
//!   node's own clock at the time of the response.
//! - `answered-before-committed`: a write is answered after it is committed and applied, with the result of its first
//!   execution.
//! - `read-named-twice`: each read is answered once.

use raft_core::{Entry, Input, LogIndex, ReadId, ReadReady, Rejection, Term};

use crate::events::Event;
use crate::machine::{Command, KEY_COUNT, Response, SESSION_COUNT};
use crate::node::{PendingRead, PendingWrite, ReadyRead};
use crate::params::TICK;
use crate::simulation::World;
use crate::step::{Origin, StepInfo};
use crate::time::SimEvent;
use crate::violation::{Check, Violation, ensure, fail};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operation {
    Write(Command),
    Read,
}

/// A simulated client with its current operation.
#[derive(Debug)]
pub(crate) struct Client {
    session_id: u8,
    sequence: u32,
    operation: Option<Operation>,
    /// Incremented for every request and retry timer, so that events of earlier attempts are ignored.
    attempt_id: u64,
    /// How often the current operation has been sent.
    send_count: u32,
    target_node: usize,
}

impl Client {
    pub(crate) fn new(number: usize) -> Self {
        Self {
            session_id: number as u8,
            sequence: 0,
            operation: None,
            attempt_id: 0,
            send_count: 0,
            target_node: 0,
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.operation.is_none()
    }
}

impl World {
    /// Starts the client's next operation, or retries the current one after a timeout.
    pub(crate) fn on_client_timer(&mut self, c: usize, attempt: u64) -> Check {
        if self.clients[c].attempt_id != attempt {
            return Ok(());
        }
        if self.clients[c].operation.is_none() {
            if !self.in_fault_phase {
                return Ok(());
            }
            self.start_operation(c);
        }
        let up: Vec<usize> = (0..self.nodes.len())
            .filter(|n| self.nodes[*n].is_up())
            .collect();
        // Prefer nodes that consider themselves leader, because one of them may be a deposed leader.
        let leaders = self.leaders();
        let target = match (up.is_empty(), leaders.is_empty()) {
            (true, _) => 0,
            (false, false) if self.random.permille(400) => self.random.pick(&leaders),
            (false, _) => self.random.pick(&up),
        };
        self.send_request(c, target);
        Ok(())
    }

    fn start_operation(&mut self, c: usize) {
        let reads = self.random.permille(self.params.read_permille);
        let key = self.random.below(KEY_COUNT as u64);
        let delta = self.random.between(1, 9);

        let client = &mut self.clients[c];
        client.send_count = 0;
        client.operation = Some(if reads {
            Operation::Read
        } else {
            client.sequence += 1;
            Operation::Write(Command {
                session: client.session_id,
                sequence: client.sequence,
                key: key as u8,
                delta: delta as u32,
            })
        });
    }

    fn send_request(&mut self, c: usize, node: usize) {
        let delay = self.random.between(100, TICK);
        let (least, most) = match (self.in_fault_phase, self.params.provokes_stale_reads) {
            (true, true) => (2, 6),
            (true, false) => (10, 40),
            (false, _) => (10, 15),
        };
        let patience = self.random.between(least, most) * TICK;

        let client_index = &mut self.clients[c];
        client_index.attempt_id += 1;
        client_index.send_count += 1;
        client_index.target_node = node;
        let attempt_id = client_index.attempt_id;
        if client_index.send_count > 1 {
            let event = match client_index.operation {
                Some(Operation::Read) => Event::ReadRetried,
                _ => Event::WriteRetried,
            };
            self.counts.add(event);
        }

        let client_index = c;
        self.queue.push(
            self.now + delay,
            SimEvent::Request {
                node,
                client_index,
                attempt_id,
            },
        );
        self.queue.push(
            self.now + patience,
            SimEvent::ClientTimer {
                client_index,
                attempt_id,
            },
        );
    }

    /// Delivers a client's request to a node. A node that is down does not answer.
    pub(crate) fn deliver_request(&mut self, n: usize, c: usize, attempt_id: u64) -> Check {
        let client = &self.clients[c];
        if client.attempt_id != attempt_id {
            return Ok(());
        }
        let Some(process) = &mut self.nodes[n].process else {
            return Ok(());
        };

        match client.operation {
            None => Ok(()),
            Some(Operation::Write(command)) => {
                let padding = self.random_padding_bytes();
                let commands = vec![command.encode(padding)];
                let context = Origin::Write {
                    client_index: c,
                    attempt_id,
                };
                self.step(n, Input::Propose(commands), context)
            }
            Some(Operation::Read) => {
                process.last_read_id += 1;
                let read = ReadId(process.last_read_id);
                process.reads.push(PendingRead {
                    read,
                    client_index: c,
                    attempt_id,
                    min_visible_index: self.history.highest_observed_index,
                    start_tick: process.ticks,
                });
                self.step_without_origin(n, Input::ReadIndex(read))
            }
        }
    }

    fn random_padding_bytes(&mut self) -> usize {
        if self.random.permille(self.params.padded_command_permille) {
            300
        } else {
            0
        }
    }

    /// Proposes a batch of commands that have no session and no client.
    pub(crate) fn propose_bulk(&mut self, n: usize) -> Check {
        let count = self.random.between(1, 5);
        let mut commands = Vec::new();
        for _ in 0..count {
            let padding = self.random_padding_bytes();
            let key = self.random.below(KEY_COUNT as u64) as u8;
            let command = Command {
                session: SESSION_COUNT as u8,
                sequence: 0,
                key,
                delta: 1,
            };
            commands.push(command.encode(padding));
        }
        self.step(n, Input::Propose(commands), Origin::Bulk)
    }

    /// Records the index at which a leader has appended a client's write.
    pub(crate) fn track_write(&mut self, n: usize, info: &StepInfo, index: LogIndex, term: Term) {
        let Origin::Write {
            client_index,
            attempt_id,
        } = info.origin
        else {
            return;
        };
        let process = self.nodes[n].process.as_mut().unwrap();
        process.pending_writes.push(PendingWrite {
            client_index,
            attempt_id,
            index,
            term,
        });
    }

    /// Answers the clients that wait for the index of an applied entry. A client retries if its entry was replaced.
    pub(crate) fn answer_writes(
        &mut self,
        n: usize,
        entry: &Entry,
        response: Option<Response>,
    ) -> Check {
        let process = self.nodes[n].process.as_mut().unwrap();
        if process.pending_writes.is_empty() {
            return Ok(());
        }
        let index = entry.id.index;
        let due = process
            .pending_writes
            .extract_if(.., |proposal| proposal.index == index);
        for proposal in due.collect::<Vec<_>>() {
            let client = proposal.client_index;
            let attempt = proposal.attempt_id;
            if proposal.term != entry.id.term {
                self.count(Event::WriteLost);
                self.retry_soon(client, attempt, None);
                continue;
            }
            self.check_response(n, entry, response)?;
            self.history.highest_observed_index = self.history.highest_observed_index.max(index);
            self.finish_operation(client, attempt);
        }
        Ok(())
    }

    fn check_response(&self, n: usize, entry: &Entry, response: Option<Response>) -> Check {
        let command = Command::decode(&entry.data);
        let first = command.and_then(|c| self.history.first_result(c.session, c.sequence));
        ensure!(
            first.is_some() && first == response.map(|response| response.value),
            "answered-before-committed",
            "node {} answers {command:?} at {} with {response:?}, but its first execution returned {first:?}",
            self.nodes[n].id,
            entry.id
        );
        Ok(())
    }

    fn finish_operation(&mut self, c: usize, attempt_id: u64) {
        let client = &mut self.clients[c];
        if client.attempt_id != attempt_id {
            return;
        }
        client.operation = None;
        client.attempt_id += 1;
        let attempt_id = client.attempt_id;
        let at = self.now + self.random.below(self.params.max_think_ticks * TICK) + 1;
        self.queue.push(
            at,
            SimEvent::ClientTimer {
                client_index: c,
                attempt_id,
            },
        );
    }

    /// Retries a rejected operation: at once if the rejection names a leader, otherwise later on any node.
    pub(crate) fn on_rejection(&mut self, c: usize, attempt: u64, n: usize, rejection: Rejection) {
        let leader = match rejection {
            Rejection::NotLeader {
                leader: Some(leader),
            } => Some(leader.0 as usize - 1).filter(|leader| *leader != n),
            _ => None,
        };
        self.retry_soon(c, attempt, leader);
    }

    fn retry_soon(&mut self, c: usize, attempt_id: u64, hint: Option<usize>) {
        let client = &mut self.clients[c];
        if client.attempt_id != attempt_id {
            return;
        }
        if let Some(leader) = hint {
            return self.send_request(c, leader);
        }
        client.attempt_id += 1;
        let attempt_id = client.attempt_id;
        let at = self.now + self.random.between(1, 6) * TICK;
        self.queue.push(
            at,
            SimEvent::ClientTimer {
                client_index: c,
                attempt_id,
            },
        );
    }

    fn take_pending_read(&mut self, n: usize, read: ReadId) -> Result<PendingRead, Violation> {
        let id = self.nodes[n].id;
        let process = self.nodes[n].process.as_mut().unwrap();
        match process
            .reads
            .iter()
            .position(|reading| reading.read == read)
        {
            Some(at) => Ok(process.reads.swap_remove(at)),
            None => fail!(
                "read-named-twice",
                "node {id} answers read {read}, which is not pending"
            ),
        }
    }

    pub(crate) fn on_reads_ready(
        &mut self,
        n: usize,
        ready: &ReadReady,
        is_on_leader: bool,
    ) -> Check {
        for read in &ready.reads {
            let request = self.take_pending_read(n, *read)?;
            let read_index = ready.index;
            let lease_expiry_tick = ready.lease_until_ticks;
            let process = self.nodes[n].process.as_mut().unwrap();
            process.ready_reads.push(ReadyRead {
                request,
                read_index,
                lease_expiry_tick,
                is_on_leader,
            });
        }
        self.answer_ready_reads(n);
        Ok(())
    }

    pub(crate) fn on_reads_failed(
        &mut self,
        n: usize,
        reads: &[ReadId],
        reason: Rejection,
    ) -> Check {
        for read in reads {
            let reading = self.take_pending_read(n, *read)?;
            match reason {
                Rejection::ReadTimedOut => self.count(Event::ReadTimedOut),
                Rejection::Transferring { .. } => self.count(Event::ReadRefusedInTransfer),
                _ => {}
            }
            self.on_rejection(reading.client_index, reading.attempt_id, n, reason);
        }
        Ok(())
    }

    /// Answers a read from the current state, unless its lease has expired on the node's clock.
    pub(crate) fn answer_read(&mut self, n: usize, ready: ReadyRead) -> Check {
        let node = &self.nodes[n];
        let clock = node.clock_ticks_at(self.now);
        let process = node.process.as_ref().unwrap();
        let id = node.id;
        let applied = process.machine.applied_index;
        let reading = ready.request;
        if ready.lease_expiry_tick.is_some_and(|until| clock >= until) {
            self.count(Event::LeaseExpired);
            self.retry_soon(reading.client_index, reading.attempt_id, None);
            return Ok(());
        }

        ensure!(
            applied >= ready.read_index && applied >= reading.min_visible_index,
            "linearizable-reads",
            "node {id} answers a read at {applied} (read index {}, lease until {:?}, clock {clock}), but {} \
             had been seen when the read started",
            ready.read_index,
            ready.lease_expiry_tick,
            reading.min_visible_index
        );

        self.history.highest_observed_index = self.history.highest_observed_index.max(applied);
        self.count(match (ready.lease_expiry_tick, ready.is_on_leader) {
            (Some(_), _) => Event::ReadByLease,
            (None, true) => Event::ReadByQuorum,
            (None, false) => Event::ReadOnFollower,
        });
        self.finish_operation(reading.client_index, reading.attempt_id);
        Ok(())
    }
}
