//! Measures how soon proposals commit again after the leader's process is killed or its host is partitioned.
//!
//! When the leader is killed, the followers start an election early, without waiting for the election timeout. To show
//! the gain, the run is repeated with early elections disabled. A partitioned leader is detected only by the timeout,
//! because it cannot be distinguished from a slow one.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use processes::{Hosts, Silence};

use crate::replicas::cluster::{Network, Replicas};
use crate::replicas::load::{Load, Workload, percentile};
use crate::report::{self, Report, RunOptions};

/// The default minimum election timeout.
const ELECTION_TIMEOUT_MS: u64 = 500;
/// The limit on the median failover time after a kill: (full run, `--quick` run). A `--quick` run shares a busy machine
/// with other tests, so it only has to be faster than the election timeout.
const MAX_MEDIAN_MS: (u64, u64) = (100, 400);
/// How long the three nodes may take to agree on a leader and catch up.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between a repair and the next fault, so that connections are over a second old, as in normal operation.
const ROUND_PAUSE: Duration = Duration::from_millis(1200);
/// A workload that keeps the nodes busy without saturating the machine.
const WORKLOAD: Workload = Workload::new(6, Duration::from_millis(2));

pub(crate) fn run(rounds: Option<u64>, options: RunOptions) -> Result<bool> {
    report::run("wire failover", options, |report| {
        measure(report, rounds.unwrap_or(report.full_or_quick(50, 8)))
    })
}

fn measure(report: &mut Report, rounds: u64) -> Result<()> {
    let early = measure_kills(report, "early", &[], rounds)?;
    let waiting = measure_kills(report, "waiting", &["--no-early-campaign"], rounds)?;
    let (long, short) = MAX_MEDIAN_MS;
    let median_max = report.full_or_quick(long, short);
    let figures = &mut report.figures;
    figures.add_exactly("failover_rounds", early.rounds(), "count", rounds);
    figures.add_at_most("failover_median_ms", early.median(), "ms", median_max);
    figures.add_at_most(
        "failover_worst_ms",
        early.worst(),
        "ms",
        4 * ELECTION_TIMEOUT_MS,
    );
    // An early election must be clearly faster than waiting for the timeout.
    let least = early.median() + 100;
    figures.add_at_least(
        "failover_by_the_clock_median_ms",
        waiting.median(),
        "ms",
        least,
    );
    match Hosts::new(3) {
        Ok(hosts) => measure_partitions(report, &hosts)?,
        Err(why) => report.skip(&format!("the host that is cut off: {why:#}")),
    }
    Ok(())
}

/// Repeatedly kills the leader of a cluster under load.
fn measure_kills(report: &Report, name: &str, args: &[&str], rounds: u64) -> Result<FailoverTimes> {
    let replicas = Replicas::with_three_nodes(&report.dir().join(name), args, Network::Loopback)?;
    replicas.start_all()?;
    let load = Load::start(&replicas, &[1, 2, 3], &WORKLOAD);
    let kill = |leader| replicas.slot(leader).kill();
    let restart = |leader| replicas.start_node(leader);
    let times = time_failovers(&replicas, &load, rounds, kill, restart)?;
    report.print(&format!("killed, {name}: {times}"));
    Ok(times)
}

/// Repeatedly partitions the leader's host from the rest of a cluster under load.
fn measure_partitions(report: &mut Report, hosts: &Hosts) -> Result<()> {
    let replicas =
        Replicas::with_three_nodes(&report.dir().join("silent"), &[], Network::Hosts(hosts))?;
    replicas.start_all()?;
    let load = Load::start(&replicas, &[1, 2, 3], &WORKLOAD);
    for (name, silence) in [("two_way", Silence::Both), ("one_way", Silence::Out)] {
        let partition = |leader| hosts.silence(leader as u8, silence);
        let restore = |leader| hosts.restore(leader as u8);
        let rounds = report.full_or_quick(15, 3);
        let times = time_failovers(&replicas, &load, rounds, partition, restore).context(name)?;
        report.print(&format!("silent, {name}: {times}"));
        let figures = &mut report.figures;
        let median = format!("silent_{name}_median_ms");
        figures.add_at_most(&median, times.median(), "ms", 2 * ELECTION_TIMEOUT_MS);
        let worst = format!("silent_{name}_worst_ms");
        figures.add_at_most(&worst, times.worst(), "ms", 4 * ELECTION_TIMEOUT_MS);
    }
    Ok(())
}

/// In each round, calls `fail` on the leader, measures the time until a later proposal commits, and calls `repair`.
fn time_failovers(
    replicas: &Replicas,
    load: &Load,
    rounds: u64,
    fail: impl Fn(u64) -> Result<()>,
    repair: impl Fn(u64) -> Result<()>,
) -> Result<FailoverTimes> {
    let mut sorted = Vec::new();
    for round in 1..=rounds {
        thread::sleep(ROUND_PAUSE);
        let leader = wait_caught_up(replicas)?;
        let others: Vec<_> = replicas.ids().filter(|id| *id != leader).collect();
        drop(load.take());
        let started = Instant::now();
        fail(leader)?;
        let committed = load.first_response_since(Instant::now(), replicas, &others);
        let committed = committed.with_context(|| format!("round {round}, leader {leader}"))?;
        sorted.push(committed - started);
        repair(leader)?;
    }
    sorted.sort_unstable();
    Ok(FailoverTimes { sorted })
}

/// Waits until all three nodes follow one leader and have nearly caught up. Returns the leader's id.
fn wait_caught_up(replicas: &Replicas) -> Result<u64> {
    const MAX_LAG: u64 = 100;
    replicas.wait_within(RECOVERY_TIMEOUT, "three up-to-date nodes", || {
        let statuses: Option<Vec<_>> = replicas
            .ids()
            .map(|id| replicas.link(id).status().ok())
            .collect();
        let statuses = statuses?;
        let leader = statuses[0].leader?;
        let most = statuses.iter().map(|status| status.commit).max()?;
        let keeps_up = statuses
            .iter()
            .all(|status| status.leader == Some(leader) && status.applied + MAX_LAG >= most);
        keeps_up.then_some(leader)
    })
}

/// The failover time of each round.
#[derive(Debug)]
struct FailoverTimes {
    sorted: Vec<Duration>,
}

impl FailoverTimes {
    fn rounds(&self) -> u64 {
        self.sorted.len() as u64
    }

    /// The given quantile in milliseconds, rounded up.
    fn quantile_ms(&self, permille: usize) -> u64 {
        let time = percentile(&self.sorted, permille);
        u64::try_from(time.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
    }

    fn median(&self) -> u64 {
        self.quantile_ms(500)
    }

    fn worst(&self) -> u64 {
        self.quantile_ms(1000)
    }
}

impl std::fmt::Display for FailoverTimes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (least, median) = (self.quantile_ms(0), self.median());
        let (late, worst) = (self.quantile_ms(900), self.worst());
        let rounds = self.rounds();
        write!(
            f,
            "{rounds} rounds: best {least} ms, median {median} ms, p90 {late} ms, worst {worst} ms"
        )
    }
}
