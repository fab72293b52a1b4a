//! Computes the metrics that `bench matrix` reports for each round, and takes the median over all rounds.
//!
//! Invariants:
//! - A ratio compares two measurements from the same round. Only ratios are combined across rounds, because disk
//!   performance changes from hour to hour.
//! - A metric is omitted if no round measured it.

use bench_common::{ClientLocation, LatencyAtRate, Rounds, Row, Trial, median};
use processes::Measurements;
use raft_storage::StoreKind;

use super::plan::{
    FIVE_NODES_GROUP, OFFERED_LOAD_GROUP, OFFERED_RATES, ROUND_TRIP_GROUP, ROUND_TRIP_RATES,
    SEPARATE_CLIENTS_GROUP, SLOW_FOLLOWER_GROUP, SLOW_LEADER_GROUP, STATES, THREE_NODES_GROUP,
    TLS_GROUP, WorkloadSpec, group_name, large_group, small_group,
};
use crate::key_value::State;

/// The keys and units of the values for a returning follower.
pub(super) const CATCH_UP_FIGURES: [(&str, &str); 4] = [
    ("returning_follower_snapshots", "count"),
    ("returning_follower_time", "s"),
    ("returning_follower_caught_up", "boolean"),
    ("returning_follower_load", "1/s"),
];

/// Computes all metrics that `bench matrix` reports.
pub(super) fn compute_metrics(rounds: &Rounds, stores: &[StoreKind]) -> Measurements {
    let mut all = MetricsBuilder {
        rounds,
        store: None,
        metrics: Measurements::new("bench"),
    };
    for store in stores {
        all.store = Some(*store);
        all.add_latency_metrics();
        all.add_throughput_metrics();
        all.add_state_metrics();
        all.add_scenario_metrics();
    }
    all.store = None;
    all.compare_stores();
    all.add_error_counts();
    all.metrics
}

/// Returns the median latencies at each offered rate that the cluster sustained in most rounds.
pub(super) fn latency_by_load(rounds: &Rounds, stores: &[StoreKind]) -> Vec<LatencyAtRate> {
    let group = stores
        .last()
        .map(|store| group_name(OFFERED_LOAD_GROUP, *store));
    let point = |rate| {
        let rows = || {
            rounds
                .rows(|name| Some(name) == group.as_deref())
                .filter(move |row| row.rate == Some(rate))
        };
        let held = median(rows().map(|row| f64::from(row.measured.held)))?;
        (held > 0.5).then_some(LatencyAtRate {
            rate: rate as f64,
            median_ms: median(rows().map(GET_MEDIAN_MS))?,
            p99_ms: median(rows().map(GET_P99_MS))?,
        })
    };
    OFFERED_RATES.into_iter().filter_map(point).collect()
}

struct MetricsBuilder<'a> {
    rounds: &'a Rounds,
    /// The log store whose metrics are being computed. Its name is added to the names of benchmark groups and metrics.
    store: Option<StoreKind>,
    metrics: Measurements,
}

/// Returns the workload in which the given number of clients propose at the leader.
const AT_LEADER: fn(usize) -> WorkloadSpec =
    |clients| WorkloadSpec::propose(ClientLocation::Leader, clients);
const GET_THROUGHPUT: fn(&Row) -> f64 = |row| row.commits_per_s as f64;
const GET_MEDIAN_MS: fn(&Row) -> f64 = |row| row.measured.median_us as f64 / 1e3;
const GET_P99_MS: fn(&Row) -> f64 = |row| row.measured.p99_us as f64 / 1e3;
const GET_TAIL: fn(&Row) -> f64 = |row| GET_P99_MS(row) / GET_MEDIAN_MS(row);

impl MetricsBuilder<'_> {
    /// Adds the metrics that compare the performance of the segment store with that of RocksDB.
    fn compare_stores(&mut self) {
        let [segments, rocksdb] = [StoreKind::Segments, StoreKind::RocksDb]
            .map(|store| group_name(THREE_NODES_GROUP, store));
        let compare = |spec, value| self.ratio((&segments, spec), (&rocksdb, spec), value);
        let small = compare(AT_LEADER(1024), GET_THROUGHPUT);
        let large = compare(WorkloadSpec::large_proposals(), GET_THROUGHPUT);
        let cpu = compare(AT_LEADER(1024), |row| row.cpu_us_per_commit);
        self.add("segments_over_rocksdb_1024", small, "ratio");
        self.add("segments_over_rocksdb_16_kib_64", large, "ratio");
        self.add("segments_cpu_over_rocksdb_1024", cpu, "ratio");
    }

    fn add_latency_metrics(&mut self) {
        for clients in [64, 1024] {
            let tail = self.value((THREE_NODES_GROUP, AT_LEADER(clients)), GET_TAIL);
            self.add(&format!("p99_over_median_{clients}"), tail, "ratio");
        }
    }

    fn add_throughput_metrics(&mut self) {
        let reads = (
            THREE_NODES_GROUP,
            WorkloadSpec::read(ClientLocation::Leader, 64),
        );
        let reads = self.ratio(reads, (THREE_NODES_GROUP, AT_LEADER(64)), GET_THROUGHPUT);
        self.add("reads_over_writes_64", reads, "ratio");

        for (name, group, at) in [
            (
                "follower_over_leader_1024",
                THREE_NODES_GROUP,
                ClientLocation::Follower,
            ),
            (
                "five_nodes_over_three_1024",
                FIVE_NODES_GROUP,
                ClientLocation::Leader,
            ),
            (
                "outside_over_leader_1024",
                SEPARATE_CLIENTS_GROUP,
                ClientLocation::Outside,
            ),
            ("tls_over_plain_1024", TLS_GROUP, ClientLocation::Leader),
        ] {
            let ratio = self.ratio(
                (group, WorkloadSpec::propose(at, 1024)),
                (THREE_NODES_GROUP, AT_LEADER(1024)),
                GET_THROUGHPUT,
            );
            self.add(name, ratio, "ratio");
        }
    }

    fn add_state_metrics(&mut self) {
        for state in STATES {
            let name = state.name().replace('-', "_");
            let busy = AT_LEADER(1024);
            let small = small_group(state);
            let large = large_group(state);

            let ratio = self.ratio((&small, busy), (THREE_NODES_GROUP, busy), GET_THROUGHPUT);
            self.add(&format!("small_{name}_over_plain_log"), ratio, "ratio");
            let ratio = self.ratio((&large, busy), (&small, busy), GET_THROUGHPUT);
            self.add(&format!("large_{name}_over_small"), ratio, "ratio");

            for (size, group) in [("small", &small), ("large", &large)] {
                let mut add = |figure, unit, value: fn(&Row) -> f64| {
                    self.add(
                        &format!("{size}_{name}_{figure}"),
                        self.value((group, busy), value),
                        unit,
                    )
                };
                add("p99_over_median", "ratio", GET_TAIL);
                add("longest_pause", "ms", |row| {
                    row.measured.longest_pause_us as f64 / 1e3
                });
                add("peak_memory", "MiB", |row| {
                    let peaks = row.processes.iter().map(|cost| cost.peak_memory_mib);
                    peaks.max().unwrap_or(0) as f64
                });
                add("snapshots_at_leader", "count", |row| {
                    let leader = row.processes.iter().find(|cost| cost.leads);
                    leader.map_or(0.0, |cost| cost.snapshots as f64)
                });
            }
        }
    }

    fn add_scenario_metrics(&mut self) {
        for (name, unit) in CATCH_UP_FIGURES {
            self.add(
                name,
                self.median_named_value(&large_group(State::PersistentMap), name),
                unit,
            );
        }

        let slow = self.ratio(
            (SLOW_LEADER_GROUP, AT_LEADER(64)),
            (SLOW_FOLLOWER_GROUP, AT_LEADER(64)),
            GET_MEDIAN_MS,
        );
        self.add("slow_leader_over_slow_follower_median", slow, "ratio");

        let locations = [ClientLocation::Leader, ClientLocation::Follower];
        for (at, rate) in locations
            .into_iter()
            .flat_map(|at| ROUND_TRIP_RATES.map(|rate| (at, rate)))
        {
            for (name, value) in [("median", GET_MEDIAN_MS), ("p99", GET_P99_MS)] {
                let ratio = self.median_of_rounds(|round| {
                    let steady =
                        self.row(round, ROUND_TRIP_GROUP, WorkloadSpec::at_rate(at, rate))?;
                    let alone = self.row(round, ROUND_TRIP_GROUP, WorkloadSpec::propose(at, 1))?;
                    Some(value(steady) / GET_MEDIAN_MS(alone))
                });
                self.add(
                    &format!("round_trip_{rate}_{name}_at_{}_over_one_client", at.name()),
                    ratio,
                    "ratio",
                );
            }
        }

        for rate in OFFERED_RATES {
            let row = (
                OFFERED_LOAD_GROUP,
                WorkloadSpec::at_rate(ClientLocation::Leader, rate),
            );
            for (name, unit, value) in [
                ("answered", "1/s", GET_THROUGHPUT),
                ("median", "ms", GET_MEDIAN_MS),
                ("p99", "ms", GET_P99_MS),
            ] {
                self.add(
                    &format!("offered_{rate}_{name}"),
                    self.value(row, value),
                    unit,
                );
            }
        }
    }

    /// Adds metrics for the failed requests, the missed deliveries, and the CPU use of unrelated processes.
    fn add_error_counts(&mut self) {
        let rows = || self.rounds.rows(|_| true);
        let foreign = median(rows().map(|row| row.foreign_cores));
        let stolen = median(rows().map(|row| row.stolen_cores));
        let errors: u64 = rows().map(|row| row.measured.errors).sum();
        let undelivered = self
            .rounds
            .trials
            .iter()
            .filter(|trial| !trial.delivered)
            .count();

        self.add("foreign_cores", foreign, "cores");
        self.add("stolen_cores", stolen, "cores");
        self.metrics
            .add_at_most("errors", errors as f64, "count", 0.0);
        self.metrics
            .add_at_most("undelivered", undelivered as f64, "groups", 0.0);
    }

    /// Divides `value` of the result `of` by `value` of the result `to` in each round, and returns the median. Each
    /// result is identified by its benchmark group and workload.
    fn ratio(
        &self,
        of: (&str, WorkloadSpec),
        to: (&str, WorkloadSpec),
        value: fn(&Row) -> f64,
    ) -> Option<f64> {
        self.median_of_rounds(|round| {
            Some(value(self.row(round, of.0, of.1)?) / value(self.row(round, to.0, to.1)?))
        })
    }

    /// Returns the median of `value` of one result over all rounds.
    fn value(&self, of: (&str, WorkloadSpec), value: fn(&Row) -> f64) -> Option<f64> {
        self.median_of_rounds(|round| self.row(round, of.0, of.1).map(value))
    }

    fn median_named_value(&self, group: &str, name: &str) -> Option<f64> {
        self.median_of_rounds(|round| self.find_trial(round, group)?.numbers.get(name).copied())
    }

    fn median_of_rounds(&self, value: impl Fn(usize) -> Option<f64>) -> Option<f64> {
        median(self.rounds.values_per_round(value))
    }

    fn find_trial(&self, round: usize, group: &str) -> Option<&Trial> {
        let with_store = self.store.map(|store| group_name(group, store));
        self.rounds
            .find_trial(round, with_store.as_deref().unwrap_or(group))
    }

    fn row(&self, round: usize, group: &str, spec: WorkloadSpec) -> Option<&Row> {
        self.find_trial(round, group)?
            .rows
            .iter()
            .find(|row| spec.matches_ignoring_clients(row) && row.clients == spec.client_count)
    }

    fn name_with_store(&self, figure: &str) -> String {
        self.store
            .map_or_else(|| figure.to_owned(), |store| format!("{store}.{figure}"))
    }

    fn add(&mut self, name: &str, value: Option<f64>, unit: &str) {
        if let Some(value) = value {
            self.metrics
                .add_without_limit(&self.name_with_store(name), value, unit);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::all_groups;
    use super::*;

    const STORES: [StoreKind; 2] = [StoreKind::RocksDb, StoreKind::Segments];

    fn row(spec: WorkloadSpec, commits_per_s: u64) -> Row {
        let mut row = Row {
            operation: spec.operation,
            at: spec.client_location,
            clients: spec.client_count,
            payload: spec.payload_bytes,
            rate: spec.rate,
            commits_per_s,
            cpu_us_per_commit: 8.5,
            ..Row::default()
        };
        row.measured.median_us = 400;
        row.measured.p99_us = 800;
        row
    }

    /// Returns test results for three rounds. In the second round, the whole machine is three times slower.
    fn three_rounds() -> Rounds {
        let mut rounds = Rounds::default();
        for (round, slowdown, at_follower) in [(0, 1, 60_000), (1, 3, 84_000), (2, 1, 108_000)] {
            let at_leader = |clients| row(AT_LEADER(clients), 120_000 / slowdown);
            let mut rows = [1, 64, 1024].map(at_leader).to_vec();
            rows.push(row(
                WorkloadSpec::propose(ClientLocation::Follower, 1024),
                at_follower / slowdown,
            ));
            rounds.insert_trial(
                round,
                &group_name(THREE_NODES_GROUP, StoreKind::Segments),
                rows,
            );
        }
        rounds
    }

    fn find_line(figures: &Measurements, name: &str) -> Option<String> {
        let start = format!("FIGURE bench.{name} ");
        let mut lines = figures.text().lines();
        let line = lines.find_map(|line| line.strip_prefix(&start))?;
        Some(line.to_owned())
    }

    #[test]
    fn a_metric_is_the_median_of_the_per_round_ratios() {
        let figures = compute_metrics(&three_rounds(), &STORES);
        // Dividing the two medians instead would give 60,000 / 120,000 = 0.5.
        let follower = find_line(&figures, "segments.follower_over_leader_1024").unwrap();
        assert_eq!(follower, "0.700 ratio");
        let tail = find_line(&figures, "segments.p99_over_median_64").unwrap();
        assert_eq!(tail, "2 ratio");
        // A metric is omitted if its benchmark group was not measured.
        assert_eq!(
            find_line(&figures, "segments.five_nodes_over_three_1024"),
            None
        );
    }

    #[test]
    fn every_workload_that_a_metric_needs_is_measured() {
        let mut rounds = Rounds::default();
        for group in all_groups(&STORES, 1_000_000) {
            let rate = 2_000 + 1_000 * u64::from(group.name.contains("segments"));
            let rows = group.workloads().iter().map(|spec| row(*spec, rate));
            rounds.insert_trial(0, &group.name, rows.collect());
        }

        let figures = compute_metrics(&rounds, &STORES);
        for (name, value) in [
            ("segments.small_map_over_plain_log", "1 ratio"),
            ("segments.large_persistent_map_over_small", "1 ratio"),
            ("segments.large_persistent_map_longest_pause", "0 ms"),
            ("segments.slow_leader_over_slow_follower_median", "1 ratio"),
            (
                "segments.round_trip_500_median_at_follower_over_one_client",
                "1 ratio",
            ),
            (
                "segments.round_trip_2000_p99_at_leader_over_one_client",
                "2 ratio",
            ),
            ("segments.offered_1000_p99", "0.800 ms"),
            ("rocksdb.p99_over_median_1024", "2 ratio"),
        ] {
            assert_eq!(find_line(&figures, name).as_deref(), Some(value), "{name}");
        }

        let stores = find_line(&figures, "segments_over_rocksdb_16_kib_64").unwrap();
        assert_eq!(stores, "1.500 ratio");
    }

    #[test]
    fn an_error_or_a_missed_delivery_fails_the_run() {
        let mut rounds = three_rounds();
        let health = |rounds: &Rounds| {
            ["errors", "undelivered"]
                .map(|name| find_line(&compute_metrics(rounds, &STORES), name).unwrap())
        };
        assert_eq!(health(&rounds), ["0 count 0 ok", "0 groups 0 ok"]);
        rounds.trials[1].rows[2].measured.errors = 3;
        rounds.trials[2].delivered = false;
        assert_eq!(health(&rounds), ["3 count 0 missed", "1 groups 0 missed"]);
    }
}
