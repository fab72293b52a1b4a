//! Formats the output of `bench run`: the heading, the resource usage per process, the JSON report and the metrics.

use std::fmt::Write as _;

use bench_common::{Machine, Row, Series};
use processes::Measurements;
use serde::Serialize;

use crate::cluster::scenarios::{CatchUp, SlowDisk};
use crate::cluster::{
    MAX_CLIENTS_FOR_INLINE_SYNC, MIN_CLIENTS_FOR_FOLLOWER_THREAD, MIN_CLIENTS_FOR_LEADER_THREAD,
    SecondThreadNodes, Setup,
};
use crate::protocol::HttpClients;

/// The results of all workloads on one kind of cluster.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(crate) struct Report {
    pub(crate) machine: Machine,
    #[serde(flatten)]
    pub(crate) setup: Setup,
    pub(crate) rows: Vec<Row>,
    /// The result of `--returning-follower` for each row.
    pub(crate) catch_ups: Vec<CatchUp>,
}

impl Report {
    /// Returns the suffix for the metric names of `row`, which distinguishes them from those of the other workloads.
    fn metric_suffix(&self, row: &Row) -> String {
        let mut name = match row.rate {
            None => row.clients.to_string(),
            Some(rate) => format!("rate_{rate}"),
        };
        if row.payload != self.rows[0].payload {
            let _ = write!(name, "_payload_{}", row.payload);
        }
        name
    }

    /// Returns the report's heading, which describes the cluster and the machine.
    pub(crate) fn heading(&self) -> String {
        let setup = &self.setup;
        let nodes = setup.nodes;
        let store = setup.store;
        let subscribers = setup.subscribers;

        let cluster = if setup.memory {
            let threads = match setup.apart {
                None => &format!(
                    "; followers apply on a second thread from {MIN_CLIENTS_FOR_FOLLOWER_THREAD} clients, \
                     all nodes from {MIN_CLIENTS_FOR_LEADER_THREAD}"
                ),
                Some(SecondThreadNodes::None) => "",
                Some(SecondThreadNodes::Followers) => ", followers apply on a second thread",
                Some(SecondThreadNodes::All) => ", all nodes apply on a second thread",
            };
            format!(
                "{nodes} nodes in one process on one thread{threads}, logs in memory, no network"
            )
        } else {
            let tls = if setup.tls { ", TLS" } else { "" };
            let plural = if nodes == 1 { "" } else { "s" };
            let learner = if setup.outside { " and a learner" } else { "" };
            let threads = match (setup.here, setup.sync_inline) {
                (true, _) => ", on one thread with their clients and subscribers",
                (false, Some(true)) => ", on one thread",
                (false, _) => "",
            };
            let syncs = match setup.sync_inline {
                Some(true) => ", which syncs its log",
                None if setup.here => &format!(
                    ", which syncs its log with up to {MAX_CLIENTS_FOR_INLINE_SYNC} proposals in flight"
                ),
                Some(false) | None => "",
            };
            format!(
                "{nodes} voter{plural}{learner}, one process each{threads}{syncs}, {store} with fsync{tls}"
            )
        };

        let http = match setup.http {
            None => String::new(),
            Some(HttpClients::BatchSize(size)) => format!("; commands per HTTP request: {size}"),
            Some(HttpClients::Library) => "; the clients share a raft_http::Client".to_owned(),
            Some(HttpClients::Unmerged) => "; each client has a raft_http::Client".to_owned(),
        };
        let network = setup
            .round_trip_ms
            .map_or(String::new(), |ms| format!("; round trip: {ms} ms"));
        let disk = match setup.slow_disk {
            None => "",
            Some(SlowDisk::Leader) => "; the first leader has a slow disk",
            Some(SlowDisk::Follower) => "; a follower has a slow disk",
        };
        let state = setup.keys.map_or(String::new(), |keys| {
            format!("; state: {} with {keys} keys", setup.state.name())
        });

        format!(
            "{cluster}{state}{network}{disk}{http}; subscribers per node: {subscribers}\n{}",
            self.machine
        )
    }

    /// Returns a table of the resources that each process used per commit.
    pub(crate) fn format_process_costs(&self) -> String {
        let mut text = String::from(
            "per commit, by process                      CPU µs   waits  preempted     syncs    writes   disk bytes  snapshots  peak MiB\n",
        );
        for row in &self.rows {
            for cost in &row.processes {
                let role = match (cost.leads, cost.clients) {
                    (true, true) => "leads, clients",
                    (true, false) => "leads",
                    (false, true) => "clients",
                    (false, false) => "",
                };
                let _ = writeln!(
                    text,
                    "{:>16} {:>8} {role:<15} {:>8.2} {:>7.3} {:>10.4} {:>9.4} {:>9.4} {:>12.0} {:>10} {:>9}",
                    self.metric_suffix(row),
                    cost.process,
                    cost.cpu_us_per_commit,
                    cost.voluntary_switches_per_commit,
                    cost.involuntary_switches_per_commit,
                    cost.syncs_per_commit,
                    cost.writes_per_commit,
                    cost.disk_bytes_per_commit,
                    cost.snapshots,
                    cost.peak_memory_mib,
                );
            }
        }
        text
    }

    /// Returns one series per payload size, for the plot.
    pub(crate) fn series(&self) -> Vec<Series> {
        let mut payloads: Vec<_> = self.rows.iter().map(|row| row.payload).collect();
        payloads.dedup();
        let line = |payload: usize| {
            let rows = self.rows.iter().filter(|row| row.payload == payload);
            Series::new(&format!("{payload} bytes"), rows)
        };
        payloads.into_iter().map(line).collect()
    }

    /// Returns the reported metrics. Only the number of errors is checked against a limit.
    pub(crate) fn metrics(&self) -> Measurements {
        let mut figures = Measurements::new("bench");
        for row in &self.rows {
            let n = self.metric_suffix(row);
            let m = &row.measured;
            let rate = row.commits_per_s as f64;
            figures.add_without_limit(&format!("commits_per_s_{n}"), rate, "1/s");
            figures.add_without_limit(&format!("median_us_{n}"), m.median_us as f64, "us");
            figures.add_without_limit(&format!("p99_us_{n}"), m.p99_us as f64, "us");
            if row.rate.is_none() {
                figures.add_without_limit(
                    &format!("longest_pause_us_{n}"),
                    m.longest_pause_us,
                    "us",
                );
            }
            figures.add_without_limit(
                &format!("cpu_us_per_commit_{n}"),
                row.cpu_us_per_commit,
                "us",
            );
        }

        figures.add_without_limit("fsync_us", self.machine.fsync_us as f64, "us");
        let errors: u64 = self.rows.iter().map(|row| row.measured.errors).sum();
        figures.add_at_most("errors", errors, "count", 0);
        figures
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample_report() -> Report {
        let folder = tempfile::tempdir().unwrap();
        Report {
            machine: Machine::detect(folder.path()).unwrap(),
            setup: Setup::three_voters(raft_storage::StoreKind::Segments),
            rows: vec![Row::default()],
            catch_ups: Vec::new(),
        }
    }

    #[test]
    fn json_field_names_are_stable() {
        let json = serde_json::to_value(sample_report()).unwrap();
        assert_eq!(json["nodes"], 3);
        assert_eq!(json["store"], "segments");
        let row = &json["rows"][0];
        for name in [
            "clients",
            "commits_per_s",
            "cpu_us_per_commit",
            "foreign_cores",
        ] {
            assert!(row[name].is_number(), "{name}");
        }
        for name in ["median_us", "p99_us", "p999_us", "errors"] {
            assert!(row["measured"][name].is_number(), "{name}");
        }
    }

    #[test]
    fn one_error_fails_the_run() {
        let mut report = sample_report();
        for (errors, line) in [(0, "errors 0 count 0 ok"), (1, "errors 1 count 0 missed")] {
            report.rows[0].measured.errors = errors;
            assert!(report.metrics().text().contains(line));
        }
    }
}
