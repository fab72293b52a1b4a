//! Computes the metrics that `bench matrix` reports for each round, and takes the median over all rounds.
//!
//! Invariants:
//! - A ratio compares two measurements from the same round. Only ratios are combined across rounds, because disk
//!   performance changes from hour to hour.
//! - A metric is omitted if no round measured it.

use bench_common::{ClientLocation, Rounds, Row, Trial, median};
use processes::Measurements;
use raft_storage::StoreKind;

use super::plan::{
    CURRENT_THREAD_GROUP, DATABASE_GROUP, FIVE_NODES_GROUP, LOG_LENGTH_GROUP, ONE_NODE_GROUP,
    OPEN_LOG_GROUP, REPLAY_GROUP, SEPARATE_CLIENTS_GROUP, SUBSCRIBERS_GROUP, THREE_NODES_GROUP,
    TLS_GROUP, WorkloadSpec, group_name,
};
use crate::cluster::database;

// The keys under which additional measured values are stored in `Trial::numbers`.
pub(super) const HARDWARE_LATENCY_KEY: &str = "disk_and_wire_us";
pub(super) const QUORUM_LATENCY_KEY: &str = "bare_quorum_us";
pub(super) const VARIANT_RATIO_KEY: &str = "other_over_plain";
pub(super) const REPLAY_RATE_KEY: &str = "replay_per_s";
pub(super) const RESTART_TIME_KEY: &str = "restart_s";
pub(super) const LENGTH_RATIO_KEY: &str = "long_over_short";
pub(super) const OPEN_RATIO_KEY: &str = "open_long_over_short";
pub(super) const MEMORY_GROWTH_KEY: &str = "memory_mb_per_gb";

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
        all.add_log_metrics();
        all.add_database_metrics();
    }
    all.store = None;
    all.compare_stores();
    all.add_error_counts();
    all.metrics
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

impl MetricsBuilder<'_> {
    /// Adds the metrics that compare the performance of the segment store with that of RocksDB.
    fn compare_stores(&mut self) {
        let [segments, rocksdb] = [StoreKind::Segments, StoreKind::RocksDb]
            .map(|store| group_name(THREE_NODES_GROUP, store));
        let compare = |spec, value| self.ratio((&segments, spec), (&rocksdb, spec), value);
        let (small, large) = (
            compare(AT_LEADER(1024), GET_THROUGHPUT),
            compare(WorkloadSpec::large_proposals(), GET_THROUGHPUT),
        );
        let cpu = compare(AT_LEADER(1024), |row| row.cpu_us_per_commit);
        self.add_with_target("segments_over_rocksdb_1024", small, "ratio", 1.0, 2.0);
        self.add_with_target("segments_over_rocksdb_16_kib_64", large, "ratio", 1.0, 2.0);
        self.add_with_target("segments_cpu_over_rocksdb_1024", cpu, "ratio", 1.0, 0.6);
    }

    fn add_latency_metrics(&mut self) {
        let single_client_ratio = |group, number| {
            self.median_of_rounds(|round| {
                let latency = self.row(round, group, AT_LEADER(1))?.measured.median_us as f64;
                Some(latency / self.find_trial(round, group)?.numbers.get(number)?)
            })
        };
        let (bound, quorum) = (
            single_client_ratio(THREE_NODES_GROUP, HARDWARE_LATENCY_KEY),
            single_client_ratio(THREE_NODES_GROUP, QUORUM_LATENCY_KEY),
        );
        let inline = single_client_ratio(CURRENT_THREAD_GROUP, HARDWARE_LATENCY_KEY);
        self.add_with_target("one_client_over_disk_and_wire", bound, "ratio", 3.5, 1.25);
        self.add_with_target(
            "one_client_inline_over_disk_and_wire",
            inline,
            "ratio",
            3.5,
            1.25,
        );
        self.add("one_client_over_bare_quorum", quorum, "ratio");
        let target = if self.store == Some(StoreKind::Segments) {
            3.0
        } else {
            6.0
        };
        for clients in [64, 256, 1024] {
            let tail = self.median_of_rounds(|round| {
                let m = &self
                    .row(round, THREE_NODES_GROUP, AT_LEADER(clients))?
                    .measured;
                Some(m.p99_us as f64 / m.median_us as f64)
            });
            self.add_with_target(
                &format!("p99_over_median_{clients}"),
                tail,
                "ratio",
                20.0,
                target,
            );
        }
    }

    fn add_throughput_metrics(&mut self) {
        let base = (THREE_NODES_GROUP, AT_LEADER(1024));
        let many_clients = self.ratio((THREE_NODES_GROUP, AT_LEADER(4096)), base, GET_THROUGHPUT);
        self.add_with_target("clients_4096_over_1024", many_clients, "ratio", 0.8, 1.0);
        let follower = self.ratio(
            (
                THREE_NODES_GROUP,
                WorkloadSpec::propose(ClientLocation::Follower, 1024),
            ),
            base,
            GET_THROUGHPUT,
        );
        self.add_with_target("follower_over_leader_1024", follower, "ratio", 0.6, 0.8);
        for at in [ClientLocation::Leader, ClientLocation::Follower] {
            let reads = self.ratio(
                (THREE_NODES_GROUP, WorkloadSpec::read(at, 256)),
                (THREE_NODES_GROUP, AT_LEADER(256)),
                GET_THROUGHPUT,
            );
            let name = format!("reads_at_{}_over_writes_256", at.name());
            self.add_with_target(&name, reads, "ratio", 2.0, 4.0);
        }
        let subscribers = self.median_named_value(SUBSCRIBERS_GROUP, VARIANT_RATIO_KEY);
        let cost = subscribers.map(|ratio| (1.0 - ratio) * 100.0);
        self.add_with_target("ten_subscribers_cost", cost, "percent", 25.0, 5.0);
        let five = self.ratio((FIVE_NODES_GROUP, AT_LEADER(1024)), base, GET_THROUGHPUT);
        self.add_with_target("five_nodes_over_three_1024", five, "ratio", 0.4, 0.55);
        let length = self.median_named_value(LOG_LENGTH_GROUP, LENGTH_RATIO_KEY);
        self.add_with_target("long_log_over_short_1024", length, "ratio", 0.75, 0.95);
        for (name, group, at) in [
            (
                "outside_over_leader_1024",
                SEPARATE_CLIENTS_GROUP,
                ClientLocation::Outside,
            ),
            ("tls_over_plain_1024", TLS_GROUP, ClientLocation::Leader),
            (
                "one_node_over_three_1024",
                ONE_NODE_GROUP,
                ClientLocation::Leader,
            ),
            (
                "current_thread_over_default_1024",
                CURRENT_THREAD_GROUP,
                ClientLocation::Leader,
            ),
        ] {
            let ratio = self.ratio(
                (group, WorkloadSpec::propose(at, 1024)),
                base,
                GET_THROUGHPUT,
            );
            self.add(name, ratio, "ratio");
        }
    }

    fn add_log_metrics(&mut self) {
        let replay = self.median_named_value(REPLAY_GROUP, REPLAY_RATE_KEY);
        self.add_with_target("replay_deliveries_per_s", replay, "1/s", 5e5, 1e6);
        let restart = self.median_named_value(REPLAY_GROUP, RESTART_TIME_KEY);
        self.add_with_target("restart_behind_a_million", restart, "s", 3.0, 1.0);
        let opening = self.median_named_value(OPEN_LOG_GROUP, OPEN_RATIO_KEY);
        self.add_with_target("open_ten_times_the_entries", opening, "ratio", 20.0, 11.0);
        let memory = self.median_named_value(OPEN_LOG_GROUP, MEMORY_GROWTH_KEY);
        match self.store {
            Some(StoreKind::Segments) => {
                self.add_with_target("index_memory", memory, "MB/GB", 2.0, 1.0)
            }
            _ => self.add("index_memory", memory, "MB/GB"),
        }
    }

    fn add_database_metrics(&mut self) {
        for (name, unit, limit) in database::FIGURES {
            let value = self.median_named_value(DATABASE_GROUP, name);
            match value.zip(limit) {
                Some((value, limit)) => {
                    let name = self.name_with_store(name);
                    self.metrics.add_at_most(&name, value, unit, limit);
                }
                None => self.add(name, value, unit),
            }
        }
    }

    /// Adds metrics for the failed requests, the missed deliveries, and the CPU use of unrelated processes.
    fn add_error_counts(&mut self) {
        let rows = || self.rounds.rows(|_| true);
        let foreign = median(rows().map(|row| row.foreign_cores));
        let stolen = median(rows().map(|row| row.stolen_cores));
        let errors: u64 = rows().map(|row| row.measured.errors).sum();
        let undelivered = self.rounds.trials.iter().filter(|trial| !trial.delivered);
        let undelivered = undelivered.count();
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
        let mut rows = self.find_trial(round, group)?.rows.iter();
        rows.find(|row| spec.matches_ignoring_clients(row) && row.clients == spec.client_count)
    }

    fn name_with_store(&self, figure: &str) -> String {
        self.store
            .map_or_else(|| figure.to_owned(), |store| format!("{store}.{figure}"))
    }

    /// Adds a metric with a required minimum and a target. Does nothing if `value` is `None`.
    fn add_with_target(
        &mut self,
        name: &str,
        value: Option<f64>,
        unit: &str,
        minimum: f64,
        target: f64,
    ) {
        if let Some(value) = value {
            self.metrics
                .add_with_target(&self.name_with_store(name), value, unit, minimum, target);
        }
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
            commits_per_s,
            cpu_us_per_commit: 8.5,
            ..Row::default()
        };
        (row.measured.median_us, row.measured.p99_us) = (400, 800);
        row
    }

    /// Returns test results for three rounds. In the second round, the whole machine is three times slower.
    fn three_rounds() -> Rounds {
        let mut rounds = Rounds::default();
        for (round, slowdown, at_follower) in [(0, 1, 60_000), (1, 3, 84_000), (2, 1, 108_000)] {
            let at_leader = |clients| row(AT_LEADER(clients), 120_000 / slowdown);
            let mut rows = [1, 64, 256, 1024, 4096].map(at_leader).to_vec();
            rows.push(row(
                WorkloadSpec::propose(ClientLocation::Follower, 1024),
                at_follower / slowdown,
            ));
            let trial = rounds.insert_trial(
                round,
                &group_name(THREE_NODES_GROUP, StoreKind::Segments),
                rows,
            );
            trial.numbers = [(HARDWARE_LATENCY_KEY.into(), 200.0 * slowdown as f64)].into();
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
        assert_eq!(follower, "0.700 ratio 0.6 ok target 0.8");
        let one = find_line(&figures, "segments.one_client_over_disk_and_wire").unwrap();
        assert_eq!(one, "2 ratio 3.5 ok target 1.25");
        let crowd = find_line(&figures, "segments.clients_4096_over_1024").unwrap();
        assert_eq!(crowd, "1 ratio 0.8 ok target 1");
        let tail = find_line(&figures, "segments.p99_over_median_64").unwrap();
        assert_eq!(tail, "2 ratio 20 ok target 3");
        // A metric is omitted if its benchmark group was not measured.
        assert_eq!(
            find_line(&figures, "segments.five_nodes_over_three_1024"),
            None
        );
        assert_eq!(
            find_line(&figures, "segments.restart_behind_a_million"),
            None
        );
    }

    #[test]
    fn every_workload_that_a_metric_needs_is_measured() {
        let mut rounds = Rounds::default();
        for group in all_groups(false, &STORES) {
            let rate = 2_000 + 1_000 * u64::from(group.name.contains("segments"));
            let rows = group.workloads().iter().map(|spec| row(*spec, rate));
            let trial = rounds.insert_trial(0, &group.name, rows.collect());
            trial.numbers = [
                (HARDWARE_LATENCY_KEY.into(), 400.0),
                (VARIANT_RATIO_KEY.into(), 0.875),
            ]
            .into();
        }
        let figures = compute_metrics(&rounds, &STORES);
        let aimed = figures.text().lines().filter(|l| l.contains(" target "));
        // Each store has 11 metrics with a target: 2 for one client, 3 for tail latency, 2 for reads, and one each for
        // 4,096 clients, a follower, subscribers and five nodes. Another 3 metrics compare the stores.
        assert_eq!(aimed.count(), 2 * 11 + 3, "{}", figures.text());
        let subscribers = find_line(&figures, "segments.ten_subscribers_cost").unwrap();
        assert_eq!(subscribers, "12.500 percent 25 ok target 5");
        let stores = find_line(&figures, "segments_over_rocksdb_16_kib_64").unwrap();
        assert_eq!(stores, "1.500 ratio 1 ok target 2");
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
