//! Measures how soon proposals commit again after the leader's process is killed or its host is cut off.
//!
//! A killed leader is replaced without waiting for the election timeout. To show the gain, the run is repeated with the
//! early campaign disabled. Only a timeout can distinguish a silent host from a slow one.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use processes::{Hosts, Silence};

use crate::replicas::cluster::{Network, Replicas};
use crate::replicas::load::{Load, Pace, percentile};
use crate::report::{self, Form, Report};

/// The shortest election timeout that nodes have unless told otherwise.
const TIMEOUT_MS: u64 = 500;
/// The median when the process dies. The short form runs beside other tests, on a machine that is busy: there it only has
/// to be earlier than any timer.
const MEDIAN_MS_MAX: (u64, u64) = (100, 400);
/// How long three nodes may take to be as one again.
const RECOVERY: Duration = Duration::from_secs(60);
/// Between a node's return and the next fault: connections that have lived for a second are what a leader has.
const CALM: Duration = Duration::from_millis(1200);
/// The nodes are to be busy, not the machine at its limit.
const PACE: Pace = Pace::new(6, Duration::from_millis(2));

pub(crate) fn run(rounds: Option<u64>, form: Form) -> Result<bool> {
    report::run("wire failover", form, |report| {
        report.rounds = rounds;
        measure(report)
    })
}

fn measure(report: &mut Report) -> Result<()> {
    let rounds = report.rounds(50, 8);
    let early = killed(report, "early", &[], rounds)?;
    let waiting = killed(report, "waiting", &["--no-early-campaign"], rounds)?;
    let (long, short) = MEDIAN_MS_MAX;
    let median_max = report.form(long, short);
    let figures = &mut report.figures;
    figures.exactly("failover_rounds", early.rounds(), "count", rounds);
    figures.at_most("failover_median_ms", early.median(), "ms", median_max);
    figures.at_most("failover_worst_ms", early.worst(), "ms", 4 * TIMEOUT_MS);
    // Else the campaign would be early in name only.
    let least = early.median() + 100;
    figures.at_least(
        "failover_by_the_clock_median_ms",
        waiting.median(),
        "ms",
        least,
    );
    let rounds = report.form(15, 3);
    match silent(report, rounds)? {
        None => {}
        Some(seen) => {
            for (name, times) in seen {
                let figures = &mut report.figures;
                let median = format!("silent_{name}_median_ms");
                figures.at_most(&median, times.median(), "ms", 2 * TIMEOUT_MS);
                let worst = format!("silent_{name}_worst_ms");
                figures.at_most(&worst, times.worst(), "ms", 4 * TIMEOUT_MS);
            }
        }
    }
    Ok(())
}

/// Kills the leader of a cluster under load, again and again.
fn killed(report: &Report, name: &str, args: &[&str], rounds: u64) -> Result<Times> {
    let folder = report.dir().join(name);
    let replicas = Replicas::three(&folder, args, Network::Loopback)?;
    replicas.start_all()?;
    let nodes: Vec<_> = replicas.ids().collect();
    let load = Load::start(&replicas, &nodes, &PACE);
    let mut times = Times::default();
    for round in 1..=rounds {
        thread::sleep(CALM);
        let leader = settled(&replicas)?;
        drop(load.take());
        let at = Instant::now();
        replicas.place(leader).kill()?;
        let again = load.first_since(at, &replicas, &others(&replicas, leader));
        let again = again.with_context(|| format!("round {round}, leader {leader}"))?;
        times.add(again - at);
        replicas.start_node(leader)?;
    }
    report.say(&format!("killed, {name}: {times}"));
    Ok(times)
}

/// Silences the host of the leader of a cluster under load, again and again; none where that cannot be done.
fn silent(report: &mut Report, rounds: u64) -> Result<Option<Vec<(&'static str, Times)>>> {
    let hosts = match Hosts::new(3) {
        Ok(hosts) => hosts,
        Err(why) => {
            report.skip(&format!("the host that is cut off: {why:#}"));
            return Ok(None);
        }
    };
    let folder = report.dir().join("silent");
    let replicas = Replicas::three(&folder, &[], Network::Hosts(&hosts))?;
    replicas.start_all()?;
    let nodes: Vec<_> = replicas.ids().collect();
    let load = Load::start(&replicas, &nodes, &PACE);
    let mut seen = Vec::new();
    for (name, silence) in [("two_way", Silence::Both), ("one_way", Silence::Out)] {
        let mut times = Times::default();
        for round in 1..=rounds {
            thread::sleep(CALM);
            let leader = settled(&replicas)?;
            drop(load.take());
            let at = Instant::now();
            hosts.silence(leader as u8, silence)?;
            let since = Instant::now();
            let again = load.first_since(since, &replicas, &others(&replicas, leader));
            let again = again.with_context(|| format!("{name}, round {round}, leader {leader}"))?;
            times.add(again - at);
            hosts.restore(leader as u8)?;
        }
        report.say(&format!("silent, {name}: {times}"));
        seen.push((name, times));
    }
    Ok(Some(seen))
}

fn others(replicas: &Replicas, but: u64) -> Vec<u64> {
    replicas.ids().filter(|id| *id != but).collect()
}

/// Waits until all three follow one leader, and are not far behind it.
fn settled(replicas: &Replicas) -> Result<u64> {
    const BEHIND_MAX: u64 = 100;
    replicas.wait_within(RECOVERY, "three up-to-date nodes", || {
        let statuses: Option<Vec<_>> = replicas
            .ids()
            .map(|id| replicas.link(id).status().ok())
            .collect();
        let statuses = statuses?;
        let leader = statuses[0].leader?;
        let most = statuses.iter().map(|status| status.commit).max()?;
        let keeps_up = statuses
            .iter()
            .all(|status| status.leader == Some(leader) && status.applied + BEHIND_MAX >= most);
        keeps_up.then_some(leader)
    })
}

/// How long it took, each time.
#[derive(Debug, Default)]
struct Times {
    sorted: Vec<Duration>,
}

impl Times {
    fn add(&mut self, time: Duration) {
        let place = self.sorted.partition_point(|other| *other <= time);
        self.sorted.insert(place, time);
    }

    fn rounds(&self) -> u64 {
        self.sorted.len() as u64
    }

    /// In milliseconds, rounded up, as all of these.
    fn at(&self, permille: usize) -> u64 {
        let time = percentile(&self.sorted, permille);
        u64::try_from(time.as_micros().div_ceil(1000)).unwrap_or(u64::MAX)
    }

    fn median(&self) -> u64 {
        self.at(500)
    }

    fn worst(&self) -> u64 {
        self.at(1000)
    }
}

impl std::fmt::Display for Times {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (least, median) = (self.at(0), self.median());
        let (late, worst) = (self.at(900), self.worst());
        let rounds = self.rounds();
        write!(
            f,
            "{rounds} rounds: best {least} ms, median {median} ms, p90 {late} ms, worst {worst} ms"
        )
    }
}
