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
use test_support::TIMEOUT;

use super::create_replicas;
use crate::random::Random;
use crate::replicas::client::{RequestError, ReservedSequence, Session, attempt_timeout, propose};
use crate::replicas::cluster::Replicas;
use crate::replicas::faults::{NodeFault, fail_leader};
use crate::replicas::machine::Command;
use crate::replicas::protocol::{ProposalKey, Request};
use crate::report::{MAX_EXTRA_ROUNDS, Report};

const CLIENT_COUNT: u64 = 3;
const IN_FLIGHT_PER_CLIENT: u64 = 8;
/// The number of increments in a run without sessions. It is high enough that some are applied twice.
const SESSIONLESS_INCREMENTS: u64 = 2_000;
/// The timeout for one increment, including all retries.
const RETRY_TIMEOUT: Duration = Duration::from_secs(90);

pub(crate) fn test_exactly_once(report: &mut Report, mut random: Random) -> Result<()> {
    let (increments, faults) = report.full_or_quick((10_000, 50), (1_000, 6));
    let mut totals = run_clients(report, increments, faults, true, &mut random)?;
    // A correct run proves little if the faults happened to cause too few retries.
    for _ in 0..MAX_EXTRA_ROUNDS {
        if totals.retries >= faults || totals.final_counter_value != increments {
            break;
        }
        totals = run_clients(report, increments, faults, true, &mut random)?;
    }
    if totals.final_counter_value != increments {
        report.record_fault(&format!(
            "{increments} increments counted as {}",
            totals.final_counter_value
        ));
    }
    let figures = &mut report.metrics;
    let wrong = totals.final_counter_value.abs_diff(increments);
    figures.add_exactly("once_lost_or_twice", wrong, "count", 0);
    figures.add_at_least("once_attempts_repeated", totals.retries, "count", faults);

    // Duplicates occur by chance, so there must be enough increments that some are in flight at each fault.
    let increments = SESSIONLESS_INCREMENTS;
    let faults = faults.div_ceil(3);
    let mut loose = run_clients(report, increments, faults, false, &mut random)?;
    for _ in 0..MAX_EXTRA_ROUNDS {
        if loose.final_counter_value > increments {
            break;
        }
        loose = run_clients(report, increments, faults, false, &mut random)?;
    }
    report.print_progress(&format!(
        "without sessions, {increments} increments counted as {}",
        loose.final_counter_value
    ));
    let differs = u64::from(loose.final_counter_value > increments);
    report
        .metrics
        .add_exactly("without_sessions_differs", differs, "bool", 1);
    Ok(())
}

struct IncrementTotals {
    final_counter_value: u64,
    /// The total number of retries across all increments.
    retries: u64,
}

fn run_clients(
    report: &Report,
    increments: u64,
    faults: u64,
    sessions: bool,
    random: &mut Random,
) -> Result<IncrementTotals> {
    let replicas = create_replicas(report, if sessions { "sessions" } else { "none" }, &[])?;
    replicas.start_all()?;
    let opened: Vec<_> = (0..CLIENT_COUNT)
        .map(|_| Session::open(&replicas.clients(), TIMEOUT))
        .collect::<Result<_>>()?;

    let taken = AtomicU64::new(0);
    let allowed = AtomicU64::new(0);
    let attempts = AtomicU64::new(0);
    let replicas = &replicas;
    let taken = &taken;
    let allowed = &allowed;
    let attempts = &attempts;

    thread::scope(|scope| -> Result<()> {
        let mut workers = Vec::new();
        for session in &opened {
            for _ in 0..IN_FLIGHT_PER_CLIENT {
                let mut random = Random::new(random.next_u64());
                workers.push(scope.spawn(move || -> Result<()> {
                    loop {
                        let number = taken.fetch_add(1, Ordering::Relaxed);
                        if number >= increments {
                            return Ok(());
                        }
                        // Increments are allowed to start in batches, so that some are in flight at each fault.
                        while number >= allowed.load(Ordering::Relaxed) {
                            thread::sleep(Duration::from_millis(1));
                        }
                        let named = sessions.then(|| session.reserve());
                        increment_with_retries(replicas, named.as_ref(), &mut random, attempts)?;
                    }
                }));
            }
        }

        let mut fail_all = || -> Result<()> {
            let mut longest = Duration::ZERO;
            for fault in 0..faults {
                allowed.store(increments * (fault + 1) / (faults + 1), Ordering::Relaxed);
                let without = fail_leader(replicas, NodeFault::for_round(fault), random)?;
                longest = longest.max(without);
                if (fault + 1) % 10 == 0 || fault + 1 == faults {
                    report.print_progress(&format!(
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

    let final_counter_value = read_counter(replicas)?;
    let retries = attempts.load(Ordering::Relaxed) - increments;
    Ok(IncrementTotals {
        final_counter_value,
        retries,
    })
}

/// Retries one increment on random nodes until one confirms that it is applied.
fn increment_with_retries(
    replicas: &Replicas,
    named: Option<&ReservedSequence<'_>>,
    random: &mut Random,
    attempts: &AtomicU64,
) -> Result<()> {
    let started = Instant::now();
    loop {
        attempts.fetch_add(1, Ordering::Relaxed);
        let link = replicas.client(1 + random.below(3));
        let name = named.map_or(ProposalKey::Nothing, ReservedSequence::to_id);
        let timeout = attempt_timeout(Duration::from_millis(40 + random.below(400)), started);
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
            started.elapsed() < RETRY_TIMEOUT,
            "no outcome in {RETRY_TIMEOUT:?}: {trouble}"
        );
        thread::sleep(Duration::from_millis(random.below(10)));
    }
}

/// Reads the counter on all nodes, and checks that they agree.
fn read_counter(replicas: &Replicas) -> Result<u64> {
    replicas.wait_leader()?;
    replicas.wait_all_applied(TIMEOUT)?;
    let mut final_count = Vec::new();
    for id in replicas.ids() {
        for stale in [false, true] {
            let ask = Request::Counter { stale };
            final_count.push(replicas.client(id).call_u64(ask, TIMEOUT)?);
        }
    }
    let first = final_count[0];
    ensure!(
        final_count.iter().all(|other| *other == first),
        "the counters differ: {final_count:?} (linearizable and stale reads alternate)"
    );
    Ok(first)
}
