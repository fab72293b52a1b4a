//! Tests exactly-once semantics: three clients retry increments on every error while leaders are killed, paused and
//! partitioned.
//!
//! Each client has one session and several increments in flight. The timeout is short, so a client often retries on
//! another node while its first attempt is still in flight. Without sessions, some increments are applied twice, which
//! shows that the test can fail.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};

use super::replicas;
use crate::random::Random;
use crate::replicas::client::{RequestError, ReservedName, Session, propose};
use crate::replicas::cluster::{RECOVERY_TIMEOUT, Replicas};
use crate::replicas::faults::{Fault, fail_leader};
use crate::replicas::machine::Command;
use crate::replicas::protocol::{ProposalName, Request};
use crate::report::Report;

/// The maximum number of runs without sessions.
const MAX_RUNS: u64 = 6;
const CLIENTS: u64 = 3;
const IN_FLIGHT_PER_CLIENT: u64 = 8;
/// The number of increments in a run without sessions. It is high enough that some are applied twice.
const SESSIONLESS_INCREMENTS: u64 = 2_000;
/// The timeout for one increment, including all retries.
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn run(report: &mut Report, mut random: Random) -> Result<()> {
    let (increments, faults) = report.full_or_quick((10_000, 50), (1_000, 6));
    let totals = run_clients(report, increments, faults, true, &mut random)?;
    if totals.final_count != increments {
        report.fault(&format!(
            "{increments} increments counted as {}",
            totals.final_count
        ));
    }
    let figures = &mut report.figures;
    figures.add_exactly("once_increments", increments, "count", increments);
    figures.add_exactly("once_strikes", faults, "count", faults);
    let wrong = totals.final_count.abs_diff(increments);
    figures.add_exactly("once_lost_or_twice", wrong, "count", 0);
    figures.add_at_least("once_attempts_repeated", totals.retries, "count", faults);

    // Duplicates occur by chance, so there must be enough increments that some are in flight at each fault.
    let (increments, faults) = (SESSIONLESS_INCREMENTS, faults.div_ceil(3));
    let mut loose = run_clients(report, increments, faults, false, &mut random)?;
    for _ in 1..MAX_RUNS {
        if loose.final_count > increments {
            break;
        }
        loose = run_clients(report, increments, faults, false, &mut random)?;
    }
    report.print(&format!(
        "without sessions, {increments} increments counted as {}",
        loose.final_count
    ));
    let differs = u64::from(loose.final_count > increments);
    report
        .figures
        .add_exactly("without_sessions_differs", differs, "bool", 1);
    Ok(())
}

struct Totals {
    final_count: u64,
    /// The total number of retries across all increments.
    retries: u64,
}

fn run_clients(
    report: &Report,
    increments: u64,
    faults: u64,
    sessions: bool,
    random: &mut Random,
) -> Result<Totals> {
    let replicas = replicas(report, if sessions { "sessions" } else { "none" }, &[])?;
    replicas.start_all()?;
    let opened: Vec<_> = (0..CLIENTS)
        .map(|_| Session::open(&replicas.links(), RECOVERY_TIMEOUT))
        .collect::<Result<_>>()?;
    let (taken, allowed, attempts) = (AtomicU64::new(0), AtomicU64::new(0), AtomicU64::new(0));
    let (replicas, taken, allowed, attempts) = (&replicas, &taken, &allowed, &attempts);
    thread::scope(|scope| -> Result<()> {
        let mut workers = Vec::new();
        for session in &opened {
            for _ in 0..IN_FLIGHT_PER_CLIENT {
                let mut random = Random::new(random.number());
                workers.push(scope.spawn(move || -> Result<()> {
                    loop {
                        let number = taken.fetch_add(1, Ordering::Relaxed);
                        if number >= increments {
                            return Ok(());
                        }
                        // Release the increments in batches, so that some are in flight at each fault.
                        while number >= allowed.load(Ordering::Relaxed) {
                            thread::sleep(Duration::from_millis(1));
                        }
                        let named = sessions.then(|| session.name());
                        increment(replicas, named.as_ref(), &mut random, attempts)?;
                    }
                }));
            }
        }
        let mut fail_all = || -> Result<()> {
            let mut longest = Duration::ZERO;
            for fault in 0..faults {
                allowed.store(increments * (fault + 1) / (faults + 1), Ordering::Relaxed);
                let without = fail_leader(replicas, Fault::number(fault), random)?;
                longest = longest.max(without);
                if (fault + 1) % 10 == 0 || fault + 1 == faults {
                    report.print(&format!(
                        "{} of {faults} leaders failed, at most {} ms without one; {} attempts for {} increments",
                        fault + 1,
                        longest.as_millis(),
                        attempts.load(Ordering::Relaxed),
                        taken.load(Ordering::Relaxed).min(increments),
                    ));
                }
            }
            Ok(())
        };
        let failed = fail_all();
        allowed.store(u64::MAX, Ordering::Relaxed);
        if failed.is_err() {
            taken.store(increments, Ordering::Relaxed);
        }
        let worked: Vec<_> = workers.into_iter().map(|worker| worker.join()).collect();
        failed?;
        for worker in worked {
            worker.ok().context("a client panicked")??;
        }
        Ok(())
    })?;
    let final_count = read_counter(replicas)?;
    let retries = attempts.load(Ordering::Relaxed) - increments;
    Ok(Totals {
        final_count,
        retries,
    })
}

/// Retries one increment on random nodes until one confirms that it is applied.
fn increment(
    replicas: &Replicas,
    named: Option<&ReservedName<'_>>,
    random: &mut Random,
    attempts: &AtomicU64,
) -> Result<()> {
    let deadline = Instant::now() + RETRY_TIMEOUT;
    loop {
        attempts.fetch_add(1, Ordering::Relaxed);
        let link = replicas.link(1 + random.below(3));
        let name = named.map_or(ProposalName::Nothing, ReservedName::now);
        let timeout = Duration::from_millis(40 + random.below(400));
        let trouble = match propose(&link, &Command::Add(1), name, timeout) {
            Ok(_) => return Ok(()),
            Err(trouble) => trouble,
        };
        if let RequestError::Refused(refused) = &trouble {
            ensure!(
                !refused.for_good,
                "an increment was permanently refused: {}",
                refused.why
            );
        }
        ensure!(
            Instant::now() < deadline,
            "no outcome in {RETRY_TIMEOUT:?}: {trouble}"
        );
        thread::sleep(Duration::from_millis(random.below(10)));
    }
}

/// Reads the counter on all nodes, and checks that they agree.
fn read_counter(replicas: &Replicas) -> Result<u64> {
    replicas.wait_leader()?;
    replicas.converge(RECOVERY_TIMEOUT)?;
    let mut final_count = Vec::new();
    for id in replicas.ids() {
        for stale in [false, true] {
            let ask = Request::Counter { stale };
            final_count.push(replicas.link(id).value(ask, Duration::from_secs(10))?);
        }
    }
    let first = final_count[0];
    ensure!(
        final_count.iter().all(|other| *other == first),
        "the counters differ: {final_count:?} (linearizable and stale reads alternate)"
    );
    Ok(first)
}
