//! Measures how soon proposals commit again after the leader's process is killed or its host is partitioned.
//!
//! When the leader is killed, the followers start an election early, without waiting for the election timeout. To show
//! the gain, the run is repeated with early elections disabled. A partitioned leader is detected only by the timeout,
//! because it cannot be distinguished from a slow one.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use processes::{DropDirection, Hosts};

use crate::replicas::cluster::{Network, Replicas};
use crate::replicas::load::{BackgroundLoad, Workload, percentile};
use crate::report::{self, Report, RunOptions};

/// The default minimum election timeout.
const ELECTION_TIMEOUT_MS: u64 = 500;
/// The limit on the median failover time after a kill.
const MAX_MEDIAN_FAILOVER_MS: u64 = 100;
/// The limit on any failover without early elections.
const MAX_WAITING_FAILOVER_MS: u64 = 10_000;
/// The pause between the repair of one fault and the next fault. It lets connections become over a second old, as they
/// are in normal operation.
const ROUND_PAUSE: Duration = Duration::from_millis(1200);
/// A workload that keeps the nodes busy without saturating the machine.
const WORKLOAD: Workload = Workload::new(6, Duration::from_millis(2));

pub(crate) fn run_failover_test(rounds: Option<u64>, options: RunOptions) -> Result<bool> {
    report::run("wire failover", options, |report| {
        measure_failovers(report, rounds.unwrap_or(report.full_or_quick(50, 5)))
    })
}

fn measure_failovers(report: &mut Report, rounds: u64) -> Result<()> {
    let early = measure_kills(report, "early", &[], rounds)?;
    let rounds = report.full_or_quick(rounds, rounds.min(3));
    let waiting = measure_kills(report, "waiting", &["--no-early-campaign"], rounds)?;

    let figures = &mut report.metrics;
    figures.add_at_most(
        "failover_median_ms",
        early.median_ms(),
        "ms",
        MAX_MEDIAN_FAILOVER_MS,
    );
    figures.add_at_most(
        "failover_worst_ms",
        early.max_ms(),
        "ms",
        4 * ELECTION_TIMEOUT_MS,
    );

    // An early election must be clearly faster than waiting for the timeout.
    let least = early.median_ms() + 100;
    figures.add_at_least(
        "failover_by_the_clock_median_ms",
        waiting.median_ms(),
        "ms",
        least,
    );
    figures.add_at_most(
        "failover_by_the_clock_worst_ms",
        waiting.max_ms(),
        "ms",
        MAX_WAITING_FAILOVER_MS,
    );

    match Hosts::new(3) {
        Ok(hosts) => measure_partitions(report, &hosts)?,
        Err(why) => report.record_skip(&format!("the host that is cut off: {why:#}")),
    }
    Ok(())
}

/// Repeatedly kills the leader of a cluster under load.
fn measure_kills(report: &Report, name: &str, args: &[&str], rounds: u64) -> Result<FailoverTimes> {
    let replicas = Replicas::with_three_nodes(&report.dir().join(name), args, Network::Loopback)?;
    replicas.start_all()?;
    let load = BackgroundLoad::start(&replicas, &[1, 2, 3], &WORKLOAD);
    let kill = |leader| replicas.replica(leader).kill();
    let restart = |leader| replicas.start_node(leader);
    let times = time_failovers(&replicas, &load, rounds, kill, restart)?;
    report.print_progress(&format!("killed, {name}: {times}"));
    Ok(times)
}

/// Repeatedly partitions the leader's host from the rest of a cluster under load.
fn measure_partitions(report: &mut Report, hosts: &Hosts) -> Result<()> {
    let replicas =
        Replicas::with_three_nodes(&report.dir().join("silent"), &[], Network::Hosts(hosts))?;
    replicas.start_all()?;
    let load = BackgroundLoad::start(&replicas, &[1, 2, 3], &WORKLOAD);
    for (name, silence) in [
        ("two_way", DropDirection::Both),
        ("one_way", DropDirection::Outgoing),
    ] {
        let partition = |leader| hosts.isolate(leader as u8, silence);
        let restore = |leader| hosts.reconnect(leader as u8);
        let rounds = report.full_or_quick(15, 3);
        let times = time_failovers(&replicas, &load, rounds, partition, restore).context(name)?;
        report.print_progress(&format!("silent, {name}: {times}"));
        let figures = &mut report.metrics;
        let median = format!("silent_{name}_median_ms");
        figures.add_at_most(&median, times.median_ms(), "ms", 2 * ELECTION_TIMEOUT_MS);
        let worst = format!("silent_{name}_worst_ms");
        figures.add_at_most(&worst, times.max_ms(), "ms", 4 * ELECTION_TIMEOUT_MS);
    }
    Ok(())
}

/// In each round, calls `fail` on the leader, measures the time until a later proposal commits, and calls `repair`.
fn time_failovers(
    replicas: &Replicas,
    load: &BackgroundLoad,
    rounds: u64,
    fail: impl Fn(u64) -> Result<()>,
    repair: impl Fn(u64) -> Result<()>,
) -> Result<FailoverTimes> {
    let mut sorted_times = Vec::new();
    for round in 1..=rounds {
        thread::sleep(ROUND_PAUSE);
        let leader = wait_caught_up(replicas)?;
        let others: Vec<_> = replicas.ids().filter(|id| *id != leader).collect();
        drop(load.take_stats());
        let started = Instant::now();
        fail(leader)?;
        let committed = load
            .first_response_since(Instant::now(), replicas, &others)
            .with_context(|| format!("round {round}, leader {leader}"))?;
        sorted_times.push(committed - started);
        repair(leader)?;
    }
    sorted_times.sort_unstable();
    Ok(FailoverTimes { sorted_times })
}

/// Waits until all three nodes follow one leader and have nearly caught up. Returns the leader's id.
fn wait_caught_up(replicas: &Replicas) -> Result<u64> {
    const MAX_LAG_ENTRIES: u64 = 100;
    replicas.wait_until("three up-to-date nodes", || {
        let statuses: Option<Vec<_>> = replicas
            .ids()
            .map(|id| replicas.client(id).status().ok())
            .collect();
        let statuses = statuses?;
        let leader = statuses[0].leader?;
        let most = statuses.iter().map(|status| status.commit).max()?;
        let keeps_up = statuses.iter().all(|status| {
            status.leader == Some(leader) && status.applied + MAX_LAG_ENTRIES >= most
        });
        keeps_up.then_some(leader)
    })
}

/// The failover time of each round.
#[derive(Debug)]
struct FailoverTimes {
    sorted_times: Vec<Duration>,
}

impl FailoverTimes {
    /// The given quantile in milliseconds, rounded up.
    fn quantile_ms(&self, permille: usize) -> u64 {
        let time = percentile(&self.sorted_times, permille);
        u64::try_from(time.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
    }

    fn median_ms(&self) -> u64 {
        self.quantile_ms(500)
    }

    fn max_ms(&self) -> u64 {
        self.quantile_ms(1000)
    }
}

impl std::fmt::Display for FailoverTimes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let least = self.quantile_ms(0);
        let median = self.median_ms();
        let late = self.quantile_ms(900);
        let worst = self.max_ms();
        let rounds = self.sorted_times.len();
        write!(
            f,
            "{rounds} rounds: best {least} ms, median {median} ms, p90 {late} ms, worst {worst} ms"
        )
    }
}
