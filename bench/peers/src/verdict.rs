//! Computes the performance ratios of raft-actor to each other system, and checks them against minimums and targets.
//!
//! Each ratio compares two measurements taken seconds apart in one round, so machine load in other rounds cannot affect
//! it. The reported value is the median of these ratios.

use bench_common::{Rounds, Row, median};
use processes::Measurements;
use serde::Serialize;

use crate::ours::{RunMode, StoreKind};
use crate::run::group_name;
use Metric::{CpuTime, HttpBatchThroughput, HttpThroughput, SeparateClientThroughput, Throughput};

/// The quantity that a ratio compares. A higher ratio is always better for raft-actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Metric {
    /// The commits per second of raft-actor, divided by those of the other system.
    Throughput,
    /// Like `Throughput`, but with the clients of raft-actor in a separate process.
    SeparateClientThroughput,
    /// Like `Throughput`, but the clients of raft-actor send each command in an HTTP request.
    HttpThroughput,
    /// The commits per second of raft-actor with batches over HTTP, divided by those with clients in a learner's
    /// process. The other system only determines when both are measured.
    HttpBatchThroughput,
    /// The CPU time per commit of the other system, divided by that of raft-actor. Both include the clients.
    CpuTime,
}

impl Metric {
    /// Returns this metric's part of a result's name, such as `_cpu` in `<system>_cpu_<clients>`.
    fn name_infix(self) -> &'static str {
        match self {
            Throughput => "",
            SeparateClientThroughput => "_outside",
            HttpThroughput => "_http",
            HttpBatchThroughput => "_http_batches",
            CpuTime => "_cpu",
        }
    }

    /// Returns the ways to run raft-actor when comparing this metric with `system`: in memory, or once per store.
    fn our_run_modes(self, system: &str, stores: &[StoreKind]) -> Vec<RunMode> {
        match self {
            _ if system == "openraft_memory" => vec![RunMode::Memory],
            SeparateClientThroughput => stores.iter().copied().map(RunMode::Outside).collect(),
            HttpThroughput => stores.iter().copied().map(RunMode::Http).collect(),
            HttpBatchThroughput => stores.iter().copied().map(RunMode::HttpBatches).collect(),
            _ => stores.iter().copied().map(RunMode::Leader).collect(),
        }
    }

    /// Returns this metric's ratio between raft-actor and the other system. Returns `None` if either system committed
    /// nothing, or if raft-actor used too little CPU time to measure.
    fn ratio(self, ours: &Row, other: &Row) -> Option<f64> {
        if ours.commits_per_s == 0 || other.commits_per_s == 0 {
            return None;
        }
        Some(match self {
            Throughput | SeparateClientThroughput | HttpThroughput | HttpBatchThroughput => {
                ours.commits_per_s as f64 / other.commits_per_s as f64
            }
            CpuTime if ours.cpu_us_per_commit <= 0.0 => return None,
            CpuTime => other.cpu_us_per_commit / ours.cpu_us_per_commit,
        })
    }
}

/// The comparisons, each as (other system, metric, number of clients, minimum ratio, target ratio).
const COMPARISONS: [(&str, Metric, usize, Option<f64>, f64); 18] = [
    ("etcd", Throughput, 64, Some(6.0), 15.0),
    ("nats", Throughput, 64, Some(3.0), 7.0),
    ("etcd", Throughput, 256, Some(9.0), 25.0),
    ("nats", Throughput, 256, Some(3.0), 8.0),
    ("etcd", Throughput, 1_024, Some(11.0), 33.0),
    ("nats", Throughput, 1_024, Some(4.0), 11.0),
    ("etcd", SeparateClientThroughput, 1_024, Some(7.0), 15.0),
    ("nats", SeparateClientThroughput, 1_024, Some(3.0), 5.0),
    ("etcd", HttpThroughput, 1_024, None, 3.0),
    ("nats", HttpThroughput, 1_024, None, 1.0),
    ("nats", HttpBatchThroughput, 1_024, None, 0.5),
    ("etcd", CpuTime, 1_024, Some(14.0), 34.0),
    ("nats", CpuTime, 1_024, Some(4.0), 9.6),
    ("openraft_memory", Throughput, 1, Some(1.0), 1.5),
    ("openraft_memory", Throughput, 16, Some(1.0), 1.5),
    ("openraft_memory", Throughput, 64, Some(1.0), 1.5),
    ("openraft_memory", Throughput, 256, Some(0.8), 1.5),
    ("openraft_memory", Throughput, 1_024, Some(0.6), 1.5),
];

/// Returns the mode of raft-actor that `mode` is compared with, or `None` if it is compared with the other system.
fn reference_mode(mode: RunMode) -> Option<RunMode> {
    match mode {
        RunMode::HttpBatches(store) => Some(RunMode::Outside(store)),
        _ => None,
    }
}

/// Returns all modes of raft-actor that are measured beside `system`, or only those that the ratios for HTTP need.
pub(crate) fn compared_modes(system: &str, stores: &[StoreKind], only_http: bool) -> Vec<RunMode> {
    let mut modes = Vec::new();
    let is_wanted = |metric| !only_http || matches!(metric, HttpThroughput | HttpBatchThroughput);
    let goals = COMPARISONS
        .iter()
        .filter(|(name, metric, ..)| *name == system && is_wanted(*metric));
    let compared = goals.flat_map(|(_, metric, ..)| metric.our_run_modes(system, stores));
    for mode in compared.flat_map(|mode| reference_mode(mode).into_iter().chain([mode])) {
        if !modes.contains(&mode) {
            modes.push(mode);
        }
    }
    modes
}

/// The performance ratio of raft-actor to one other system, for one metric and one number of clients.
#[derive(Debug, Serialize)]
pub(crate) struct Ratio {
    pub(crate) name: String,
    pub(crate) peer: &'static str,
    /// How raft-actor was run.
    pub(crate) mode: RunMode,
    /// The median of the per-round ratios, or `None` if no round has a result for both systems.
    #[serde(rename = "ratio")]
    pub(crate) median: Option<f64>,
    /// The ratio of each round, in ascending order.
    pub(crate) of_rounds: Vec<f64>,
    pub(crate) floor: Option<f64>,
    pub(crate) target: f64,
}

/// Computes the ratios for the measured numbers of clients. A skipped system has no ratio. A system that failed has a
/// ratio without a median.
pub(crate) fn compute_ratios(rounds: &Rounds, measured_clients: &[usize]) -> Vec<Ratio> {
    let mut ratios = Vec::new();
    for (system, metric, clients, floor, target) in COMPARISONS {
        for mode in metric.our_run_modes(system, &[StoreKind::Rocksdb, StoreKind::Segments]) {
            let ours = group_name(system, Some(mode));
            if !measured_clients.contains(&clients) || rounds.find_trial(0, &ours).is_none() {
                continue;
            }
            let other = group_name(system, reference_mode(mode));
            let row = |round, group| {
                let rows = &rounds.find_trial(round, group)?.rows;
                rows.iter().find(|row| row.clients == clients)
            };
            let mut of_rounds = rounds
                .values_per_round(|round| metric.ratio(row(round, &ours)?, row(round, &other)?));
            of_rounds.sort_by(f64::total_cmp);
            let prefix = match mode {
                RunMode::Leader(store)
                | RunMode::Outside(store)
                | RunMode::Http(store)
                | RunMode::HttpBatches(store) => format!("{}.", store.name()),
                RunMode::Memory => String::new(),
            };
            let other_name = reference_mode(mode).map_or(system, |_| "learner");
            ratios.push(Ratio {
                name: format!("{prefix}{other_name}{}_{clients}", metric.name_infix()),
                peer: system,
                mode,
                median: median(of_rounds.clone()),
                of_rounds,
                floor,
                target,
            });
        }
    }
    ratios
}

/// Returns the values to report and check: one for each ratio, and one for the number of failed requests of raft-actor.
/// Failed requests of other systems are allowed.
pub(crate) fn checked_metrics(ratios: &[Ratio], rounds: &Rounds) -> Measurements {
    let mut figures = Measurements::new("peers");
    for ratio in ratios {
        let value = ratio.median.unwrap_or(f64::NAN);
        figures.add_with_target(&ratio.name, value, "ratio", ratio.floor, ratio.target);
    }
    let ours = rounds.rows(|group| group.starts_with("ours_"));
    let errors: u64 = ours.map(|row| row.measured.errors).sum();
    figures.add_at_most("our_errors", errors, "count", 0);
    figures
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn row(clients: usize, commits_per_s: u64) -> Row {
        Row {
            clients,
            commits_per_s,
            ..Row::default()
        }
    }

    /// Adds the results of `system`, and those of raft-actor with the segment store for comparison.
    pub(crate) fn add_pair(
        rounds: &mut Rounds,
        round: usize,
        system: &str,
        ours: Row,
        theirs: Row,
    ) {
        let mode = Some(RunMode::Leader(StoreKind::Segments));
        rounds.insert_trial(round, &group_name(system, mode), vec![ours]);
        rounds.insert_trial(round, system, vec![theirs]);
    }

    fn assert_figure(rounds: &Rounds, clients: usize, expected: &str) {
        let figures = checked_metrics(&compute_ratios(rounds, &[clients]), rounds);
        assert!(figures.text().contains(expected), "{}", figures.text());
    }

    #[test]
    fn the_reported_ratio_is_the_median_of_the_per_round_ratios() {
        let mut rounds = Rounds::default();
        // The machine is ten times slower in the second round, and the third has an outlier.
        for (round, ours, etcd) in [(0, 12_000, 1_000), (1, 1_300, 100), (2, 90_000, 1_000)] {
            add_pair(&mut rounds, round, "etcd", row(64, ours), row(64, etcd));
        }
        assert_eq!(
            compute_ratios(&rounds, &[64])[0].of_rounds,
            [12.0, 13.0, 90.0]
        );
        assert_figure(
            &rounds,
            64,
            "peers.segments.etcd_64 13 ratio 6 ok target 15",
        );
    }

    #[test]
    fn each_mode_has_its_own_minimum_ratio() {
        let mut rounds = Rounds::default();
        add_pair(&mut rounds, 0, "nats", row(1_024, 399), row(1_024, 100));
        let outside = group_name("nats", Some(RunMode::Outside(StoreKind::Segments)));
        rounds.insert_trial(0, &outside, vec![row(1_024, 350)]);
        assert_figure(&rounds, 1_024, "nats_1024 3.990 ratio 4 missed");
        assert_figure(&rounds, 1_024, "nats_outside_1024 3.500 ratio 3 ok");
    }

    #[test]
    fn http_is_compared_with_the_other_system_and_batches_with_a_learner() {
        let mut rounds = Rounds::default();
        rounds.insert_trial(0, "nats", vec![row(1_024, 100)]);
        let modes = compared_modes("nats", &[StoreKind::Segments], true);
        for (mode, rate) in modes.into_iter().zip([200, 1_000, 750]) {
            rounds.insert_trial(0, &group_name("nats", Some(mode)), vec![row(1_024, rate)]);
        }
        assert_figure(&rounds, 1_024, "segments.nats_http_1024 2 ratio");
        assert_figure(
            &rounds,
            1_024,
            "segments.learner_http_batches_1024 0.750 ratio",
        );
    }

    #[test]
    fn lower_cpu_time_gives_a_higher_ratio() {
        let (mut ours, mut other) = (row(1, 1), row(1, 1));
        assert_eq!(CpuTime.ratio(&ours, &other), None);
        (ours.cpu_us_per_commit, other.cpu_us_per_commit) = (8.0, 60.0);
        assert_eq!(CpuTime.ratio(&ours, &other), Some(7.5));
    }

    #[test]
    fn skipped_systems_are_omitted_and_failed_systems_fail_the_check() {
        // The other system has no result for 64 clients, or committed nothing.
        for etcd in [row(1, 100), row(64, 0)] {
            let mut rounds = Rounds::default();
            add_pair(&mut rounds, 0, "etcd", row(64, 900), etcd);
            assert_eq!(compute_ratios(&rounds, &[64]).len(), 1);
            assert_figure(&rounds, 64, "etcd_64 NaN ratio 6 missed target 15");
        }
    }

    #[test]
    fn only_raft_actor_errors_fail_the_run() {
        let (mut rounds, mut failing) = (Rounds::default(), row(64, 1_000));
        failing.measured.errors = 2;
        add_pair(&mut rounds, 0, "etcd", failing.clone(), failing);
        assert_figure(&rounds, 64, "FIGURE peers.our_errors 2 count 0 missed");
    }

    #[test]
    fn comparisons_use_known_systems_and_no_target_is_below_its_minimum() {
        for (system, _, _, floor, target) in COMPARISONS {
            assert!(crate::peer::SYSTEM_NAMES.contains(&system), "{system}");
            assert!(floor.is_none_or(|floor| floor <= target));
        }
    }
}
