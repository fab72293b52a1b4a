//! Nine clients use registers on three replicas under kills, pauses and partitions. The history must be linearizable,
//! both with ReadIndex and with leases. When stale reads are deliberately enabled, the checker must find the violation.

use std::fs;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use processes::lock;
use test_support::TIMEOUT;

use super::create_replicas;
use crate::linear::{Answer, Call, INITIAL_VALUE, Limits, Operation, Outcome, check};
use crate::random::Random;
use crate::replicas::client::{RequestError, Session, propose};
use crate::replicas::cluster::Replicas;
use crate::replicas::faults::{NodeFault, fail_leader};
use crate::replicas::machine::{Command, Response};
use crate::replicas::protocol::{ProposalKey, Reply, Request};
use crate::report::{MAX_EXTRA_ROUNDS, Report};

const CLIENT_COUNT: u64 = 9;
/// The number of registers in use. Clients switch to new ones after each fault, which keeps each history short.
const REGISTER_COUNT: u64 = 4;
/// The minimum number of answered operations before each fault, and after the last one.
const OPERATIONS_PER_FAULT: usize = 200;
/// How long a client retries a proposal.
const RETRY_TIMEOUT: Duration = Duration::from_secs(8);

pub(crate) fn test_linearizability(report: &mut Report, mut random: Random) -> Result<()> {
    let fault_count = report.full_or_quick(24, 3);
    let mut operations = 0;
    let mut violations = 0;
    let mut undecided = 0;
    for (name, node_args) in [
        ("readindex", &[][..]),
        ("lease", &["--lease-drift-ms", "50"]),
    ] {
        let scenario = Scenario {
            name,
            node_args,
            uses_stale_reads: false,
            fault_count,
        };
        let history = record_history(report, &scenario, &mut random)?;
        operations += history.len() as u64;
        match check_history(report, name, &history) {
            Outcome::Linearizable => {}
            Outcome::Violated(violation) => {
                violations += 1;
                save_history(report, name, &history)?;
                report.record_fault(&format!("{name}: {violation}"));
            }
            Outcome::Undecided(key, why) => {
                undecided += 1;
                save_history(report, name, &history)?;
                report.record_fault(&format!("{name}: register {key} is undecided: {why}"));
            }
        }
    }
    report
        .metrics
        .add_without_limit("linear_operations", operations, "count");
    report
        .metrics
        .add_exactly("linear_violations", violations, "count", 0);
    report
        .metrics
        .add_exactly("linear_undecided", undecided, "count", 0);

    let scenario = Scenario {
        name: "stale",
        node_args: &[],
        uses_stale_reads: true,
        fault_count: 2,
    };
    let mut found = 0;
    // It depends on chance whether a read returns an old value.
    for _ in 0..=MAX_EXTRA_ROUNDS {
        let history = record_history(report, &scenario, &mut random)?;
        if let Outcome::Violated(violation) = check_history(report, "stale", &history) {
            report.print_progress(&format!("stale read detected: {violation}"));
            found = 1;
            break;
        }
    }
    report
        .metrics
        .add_exactly("stale_reads_found", found, "bool", 1);
    Ok(())
}

/// Checks a history, and prints its size.
pub(crate) fn check_history(report: &Report, name: &str, history: &[Operation]) -> Outcome {
    let started = Instant::now();
    let verdict = check(history, Limits::default());
    let unknown = history.iter().filter(|o| o.answer.is_none()).count();
    report.print_progress(&format!(
        "{name}: {} operations, {unknown} with unknown outcome, checked in {} ms",
        history.len(),
        started.elapsed().as_millis()
    ));
    verdict
}

/// Saves a history to a file for debugging.
pub(crate) fn save_history(report: &Report, name: &str, history: &[Operation]) -> Result<()> {
    let file = report.dir().join(format!("{name}.history"));
    let mut out = fs::File::create(&file).with_context(|| format!("create {}", file.display()))?;
    for o in history {
        let answered = o.answer.map_or(0, |(at, _)| at);
        writeln!(out, "{} {} {} {answered} {o}", o.key, o.client_id, o.called)?;
    }
    Ok(())
}

struct Scenario {
    name: &'static str,
    node_args: &'static [&'static str],
    uses_stale_reads: bool,
    fault_count: u64,
}

fn record_history(
    report: &Report,
    scenario: &Scenario,
    random: &mut Random,
) -> Result<Vec<Operation>> {
    let replicas = create_replicas(report, scenario.name, scenario.node_args)?;
    replicas.start_all()?;

    let shared = SharedState {
        replicas: &replicas,
        started_at: Instant::now(),
        uses_stale_reads: scenario.uses_stale_reads,
        register_generation: AtomicU64::new(0),
        next_value: AtomicU64::new(INITIAL_VALUE + 1),
        should_stop: AtomicBool::new(false),
        history: Mutex::new(Vec::new()),
    };
    let sessions: Vec<_> = (0..CLIENT_COUNT)
        .map(|_| Session::open(&replicas.clients(), TIMEOUT))
        .collect::<Result<_>>()?;

    thread::scope(|scope| -> Result<()> {
        let shared = &shared;
        for (id, session) in (0..).zip(&sessions) {
            let random = Random::new(random.next_u64());
            let client = Client {
                id,
                session,
                random,
                shared,
            };
            scope.spawn(move || client.run_until_stopped());
        }

        let failed = (0..scenario.fault_count).try_for_each(|id| {
            shared.wait_for_operations()?;
            // A stale read is most likely on a leader that is partitioned and has not noticed yet.
            let fault = if scenario.uses_stale_reads {
                NodeFault::Partition
            } else {
                NodeFault::for_round(id)
            };
            fail_leader(&replicas, fault, random)?;
            shared.register_generation.fetch_add(1, Ordering::Relaxed);
            if (id + 1) % 8 == 0 {
                report.print_progress(&format!(
                    "{}: {} of {} leaders failed",
                    scenario.name,
                    id + 1,
                    scenario.fault_count
                ));
            }
            Ok(())
        });

        let result = failed.and_then(|()| shared.wait_for_operations());
        shared.should_stop.store(true, Ordering::Relaxed);
        result
    })?;

    let history = shared.history.into_inner();
    Ok(history.unwrap_or_else(PoisonError::into_inner))
}

/// The state that all clients share.
struct SharedState<'r> {
    replicas: &'r Replicas,
    started_at: Instant,
    uses_stale_reads: bool,
    register_generation: AtomicU64,
    /// The next value to write. No value is written twice.
    next_value: AtomicU64,
    should_stop: AtomicBool,
    history: Mutex<Vec<Operation>>,
}

struct Client<'w> {
    id: u64,
    session: &'w Session,
    random: Random,
    shared: &'w SharedState<'w>,
}

impl SharedState<'_> {
    fn wait_for_operations(&self) -> Result<()> {
        let before = lock(&self.history).len();
        self.replicas.wait_until("more operations", || {
            let history = lock(&self.history);
            let answered = history[before..].iter().filter(|it| it.answer.is_some());
            (answered.count() >= OPERATIONS_PER_FAULT).then_some(())
        })
    }

    fn elapsed_nanos(&self) -> u64 {
        self.started_at.elapsed().as_nanos() as u64
    }
}

impl Client<'_> {
    fn run_until_stopped(mut self) {
        // Remember the last register and value that this client saw. A compare-and-swap uses that value as its expected
        // value.
        let mut seen_key = 0;
        let mut seen = INITIAL_VALUE;
        while !self.shared.should_stop.load(Ordering::Relaxed) {
            let epoch = self.shared.register_generation.load(Ordering::Relaxed);
            let key = epoch * REGISTER_COUNT + self.random.below(REGISTER_COUNT);
            if key != seen_key {
                seen_key = key;
                seen = INITIAL_VALUE;
            }

            let new = self.shared.next_value.fetch_add(1, Ordering::Relaxed);
            let call = match self.random.below(4) {
                0 | 1 => Call::Read,
                2 => Call::Write(new),
                _ => Call::Cas(seen, new),
            };

            let called = self.shared.elapsed_nanos();
            let answered = match call {
                Call::Read => self.read(key),
                Call::Write(value) => self.write(&Command::Write { key, value }),
                Call::Cas(from, to) => self.write(&Command::Cas { key, from, to }),
            };
            let answer = match answered {
                CallOutcome::NoEffect => {
                    thread::sleep(Duration::from_millis(5));
                    continue;
                }
                CallOutcome::Unknown => None,
                CallOutcome::Completed(answer) => Some((self.shared.elapsed_nanos(), answer)),
            };

            match (call, answer) {
                (_, Some((_, Answer::Value(value)))) => seen = value,
                (Call::Write(value), _)
                | (Call::Cas(_, value), Some((_, Answer::Swapped(true)))) => {
                    seen = value;
                }
                _ => {}
            }

            let operation = Operation {
                client_id: self.id,
                key,
                call,
                called,
                answer,
            };
            lock(&self.shared.history).push(operation);
            thread::sleep(Duration::from_micros(self.random.below(3000)));
        }
    }

    fn read(&mut self, key: u64) -> CallOutcome {
        let link = self.shared.replicas.client(1 + self.random.below(3));
        let ask = Request::Read {
            key,
            stale: self.shared.uses_stale_reads,
            timeout_ms: 1000,
        };
        match link.call(ask, Duration::from_millis(1500)) {
            Ok(Reply::Value(value)) => CallOutcome::Completed(Answer::Value(value)),
            // A failed read has no effect, so it is left out of the history.
            _ => CallOutcome::NoEffect,
        }
    }

    /// Proposes a command. Half of the commands are retried after errors with the same sequence number.
    fn write(&mut self, command: &Command) -> CallOutcome {
        let name = self.session.reserve();
        let retries = self.random.below(2) == 0;
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut is_certain = true;
        loop {
            match self.try_propose(command, name.to_id()) {
                Ok(Response::Done) => return CallOutcome::Completed(Answer::Written),
                Ok(Response::Swapped(swapped)) => {
                    return CallOutcome::Completed(Answer::Swapped(swapped));
                }
                Ok(Response::Sum(_)) => {}
                // The command is known to have no effect only if every attempt was definitely refused.
                Err(RequestError::Refused(refused)) if refused.for_certain => {}
                Err(_) => is_certain = false,
            }
            if !retries || Instant::now() > deadline {
                return if is_certain {
                    CallOutcome::NoEffect
                } else {
                    CallOutcome::Unknown
                };
            }
            thread::sleep(Duration::from_millis(5));
        }
    }

    fn try_propose(
        &mut self,
        command: &Command,
        name: ProposalKey,
    ) -> Result<Response, RequestError> {
        let link = self.shared.replicas.client(1 + self.random.below(3));
        let timeout = Duration::from_millis(100 + self.random.below(900));
        propose(&link, command, name, timeout).map(|(_, response)| response)
    }
}

enum CallOutcome {
    /// The operation has not taken effect and never will.
    NoEffect,
    /// The operation may or may not take effect.
    Unknown,
    Completed(Answer),
}
