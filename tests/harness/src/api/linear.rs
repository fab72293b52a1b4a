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

use super::replicas;
use crate::linear::{Answer, Call, INITIAL, Limits, Operation, Verdict, check};
use crate::random::Random;
use crate::replicas::client::{RequestError, Session, propose};
use crate::replicas::cluster::{RECOVERY_TIMEOUT, Replicas};
use crate::replicas::faults::{Fault, fail_leader};
use crate::replicas::machine::{Command, Response};
use crate::replicas::protocol::{ProposalName, Reply, Request};
use crate::report::Report;

const CLIENTS: u64 = 9;
/// The number of registers in use. Clients switch to new ones after each fault, which keeps each history short.
const REGISTERS: u64 = 4;
/// How long a client retries a proposal.
const RETRY_TIMEOUT: Duration = Duration::from_secs(8);

pub(crate) fn run(report: &mut Report, mut random: Random) -> Result<()> {
    let faults = report.full_or_quick(24, 3);
    let (mut operations, mut violations, mut undecided) = (0, 0, 0);
    for (name, args) in [
        ("readindex", &[][..]),
        ("lease", &["--lease-drift-ms", "50"]),
    ] {
        let scenario = Scenario {
            name,
            args,
            stale: false,
            faults,
        };
        let history = record_history(report, &scenario, &mut random)?;
        operations += history.len() as u64;
        match check_history(report, name, &history) {
            Verdict::Linearizable => {}
            Verdict::Violated(violation) => {
                violations += 1;
                save_history(report, name, &history)?;
                report.fault(&format!("{name}: {violation}"));
            }
            Verdict::Undecided(key, why) => {
                undecided += 1;
                save_history(report, name, &history)?;
                report.fault(&format!("{name}: register {key} is undecided: {why}"));
            }
        }
    }
    let floor = report.full_or_quick(10_000, 500);
    report
        .figures
        .add_at_least("linear_operations", operations, "count", floor);
    report
        .figures
        .add_exactly("linear_clients", CLIENTS, "count", CLIENTS);
    report
        .figures
        .add_exactly("linear_violations", violations, "count", 0);
    report
        .figures
        .add_exactly("linear_undecided", undecided, "count", 0);

    let scenario = Scenario {
        name: "stale",
        args: &[],
        stale: true,
        faults: 2,
    };
    let history = record_history(report, &scenario, &mut random)?;
    let verdict = check_history(report, "stale", &history);
    if let Verdict::Violated(violation) = &verdict {
        report.print(&format!("stale read detected: {violation}"));
    }
    let found = u64::from(matches!(verdict, Verdict::Violated(_)));
    report
        .figures
        .add_exactly("stale_reads_found", found, "bool", 1);
    Ok(())
}

fn check_history(report: &Report, name: &str, history: &[Operation]) -> Verdict {
    let started = Instant::now();
    let verdict = check(history, Limits::default());
    let unknown = history.iter().filter(|o| o.answer.is_none()).count();
    report.print(&format!(
        "{name}: {} operations, {unknown} with unknown outcome, checked in {} ms",
        history.len(),
        started.elapsed().as_millis()
    ));
    verdict
}

/// Saves a history to a file for debugging.
fn save_history(report: &Report, name: &str, history: &[Operation]) -> Result<()> {
    let file = report.dir().join(format!("{name}.history"));
    let mut out = fs::File::create(&file).with_context(|| format!("create {}", file.display()))?;
    for o in history {
        let answered = o.answer.map_or(0, |(at, _)| at);
        writeln!(out, "{} {} {} {answered} {o}", o.key, o.client, o.called)?;
    }
    Ok(())
}

struct Scenario {
    name: &'static str,
    args: &'static [&'static str],
    stale: bool,
    faults: u64,
}

fn record_history(
    report: &Report,
    scenario: &Scenario,
    random: &mut Random,
) -> Result<Vec<Operation>> {
    let replicas = replicas(report, scenario.name, scenario.args)?;
    replicas.start_all()?;
    let shared = SharedState {
        replicas: &replicas,
        began: Instant::now(),
        stale: scenario.stale,
        epoch: AtomicU64::new(0),
        values: AtomicU64::new(INITIAL + 1),
        stop: AtomicBool::new(false),
        history: Mutex::new(Vec::new()),
    };
    let sessions: Vec<_> = (0..CLIENTS)
        .map(|_| Session::open(&replicas.links(), RECOVERY_TIMEOUT))
        .collect::<Result<_>>()?;
    thread::scope(|scope| -> Result<()> {
        let shared = &shared;
        for (number, session) in (0..).zip(&sessions) {
            let random = Random::new(random.number());
            let client = Client {
                number,
                session,
                random,
                shared,
            };
            scope.spawn(move || client.run());
        }
        let failed = (0..scenario.faults).try_for_each(|number| {
            thread::sleep(Duration::from_millis(300));
            // A stale read is most likely on a leader that is partitioned and has not noticed yet.
            let fault = if scenario.stale {
                Fault::CutOff
            } else {
                Fault::number(number)
            };
            fail_leader(&replicas, fault, random)?;
            shared.epoch.fetch_add(1, Ordering::Relaxed);
            if (number + 1) % 8 == 0 {
                report.print(&format!(
                    "{}: {} of {} leaders failed",
                    scenario.name,
                    number + 1,
                    scenario.faults
                ));
            }
            Ok(())
        });
        thread::sleep(Duration::from_millis(300));
        shared.stop.store(true, Ordering::Relaxed);
        failed
    })?;
    let history = shared.history.into_inner();
    Ok(history.unwrap_or_else(PoisonError::into_inner))
}

/// The state that all clients share.
struct SharedState<'r> {
    replicas: &'r Replicas,
    began: Instant,
    stale: bool,
    epoch: AtomicU64,
    /// The next value to write. No value is written twice.
    values: AtomicU64,
    stop: AtomicBool,
    history: Mutex<Vec<Operation>>,
}

struct Client<'w> {
    number: u64,
    session: &'w Session,
    random: Random,
    shared: &'w SharedState<'w>,
}

impl SharedState<'_> {
    fn now(&self) -> u64 {
        self.began.elapsed().as_nanos() as u64
    }
}

impl Client<'_> {
    fn run(mut self) {
        // The last register and value that this client saw. A compare-and-swap uses them as its expected value.
        let (mut seen_key, mut seen) = (0, INITIAL);
        while !self.shared.stop.load(Ordering::Relaxed) {
            let epoch = self.shared.epoch.load(Ordering::Relaxed);
            let key = epoch * REGISTERS + self.random.below(REGISTERS);
            if key != seen_key {
                (seen_key, seen) = (key, INITIAL);
            }
            let new = self.shared.values.fetch_add(1, Ordering::Relaxed);
            let call = match self.random.below(4) {
                0 | 1 => Call::Read,
                2 => Call::Write(new),
                _ => Call::Cas(seen, new),
            };
            let called = self.shared.now();
            let answered = match call {
                Call::Read => self.read(key),
                Call::Write(value) => self.write(&Command::Write { key, value }),
                Call::Cas(from, to) => self.write(&Command::Cas { key, from, to }),
            };
            let answer = match answered {
                Outcome::NoEffect => {
                    thread::sleep(Duration::from_millis(5));
                    continue;
                }
                Outcome::Unknown => None,
                Outcome::Answer(answer) => Some((self.shared.now(), answer)),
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
                client: self.number,
                key,
                call,
                called,
                answer,
            };
            lock(&self.shared.history).push(operation);
            thread::sleep(Duration::from_micros(self.random.below(3000)));
        }
    }

    fn read(&mut self, key: u64) -> Outcome {
        let link = self.shared.replicas.link(1 + self.random.below(3));
        let ask = Request::Read {
            key,
            stale: self.shared.stale,
            timeout_ms: 1000,
        };
        match link.ask(ask, Duration::from_millis(1500)) {
            Ok(Reply::Value(value)) => Outcome::Answer(Answer::Value(value)),
            // A failed read has no effect, so it is left out of the history.
            _ => Outcome::NoEffect,
        }
    }

    /// Proposes a command. Half of the commands are retried after errors with the same sequence number.
    fn write(&mut self, command: &Command) -> Outcome {
        let name = self.session.name();
        let retries = self.random.below(2) == 0;
        let deadline = Instant::now() + RETRY_TIMEOUT;
        let mut is_certain = true;
        loop {
            match self.attempt(command, name.now()) {
                Ok(Response::Done) => return Outcome::Answer(Answer::Written),
                Ok(Response::Swapped(swapped)) => return Outcome::Answer(Answer::Swapped(swapped)),
                Ok(Response::Sum(_)) => {}
                // The command is known to have no effect only if every attempt was definitely refused.
                Err(RequestError::Refused(refused)) if refused.for_certain => {}
                Err(_) => is_certain = false,
            }
            if !retries || Instant::now() > deadline {
                return if is_certain {
                    Outcome::NoEffect
                } else {
                    Outcome::Unknown
                };
            }
            thread::sleep(Duration::from_millis(5));
        }
    }

    fn attempt(&mut self, command: &Command, name: ProposalName) -> Result<Response, RequestError> {
        let link = self.shared.replicas.link(1 + self.random.below(3));
        let timeout = Duration::from_millis(100 + self.random.below(900));
        propose(&link, command, name, timeout).map(|(_, response)| response)
    }
}

enum Outcome {
    /// The operation has not taken effect and never will.
    NoEffect,
    /// The operation may take effect.
    Unknown,
    Answer(Answer),
}
