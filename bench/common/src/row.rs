//! The parameters and the result of one measurement. The field names appear in the JSON reports.

use std::fmt;
use std::time::Duration;

use processes::CommandGenerator;
use serde::{Deserialize, Serialize};

/// The kind of request that the clients send.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Operation {
    /// Appends a command to the log.
    #[default]
    Propose,
    /// A linearizable read.
    Read,
    /// Reads that need no other node.
    StaleRead,
}

/// The process in which the clients run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ClientLocation {
    /// The clients run in the leader's process.
    #[default]
    Leader,
    /// The clients run in a follower's process.
    Follower,
    /// The clients run in a separate process, whose node joins as a learner and forwards their requests.
    Outside,
}

impl ClientLocation {
    /// Returns the name of this location in command-line flags and reported metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Outside => "outside",
        }
    }
}

/// The requests that clients send during one measurement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Workload {
    /// Whether the clients propose or read.
    pub operation: Operation,
    /// The number of concurrent clients, or 0 if requests are sent at a fixed rate (an open loop).
    pub clients: usize,
    /// The number of requests that each client has in flight. For a fixed-rate workload, the limit on all requests in
    /// flight.
    pub in_flight: usize,
    /// The fixed number of requests per second (an open loop), or `None` if each client waits for its response before
    /// it sends again (a closed loop).
    pub rate: Option<u64>,
    /// The size of each command in bytes.
    pub payload: usize,
    /// Whether commands repeat one letter, instead of being random.
    pub compressible: bool,
    /// How long the clients run before the measurement starts, in milliseconds.
    pub warm_up_ms: u64,
    /// The duration of the measurement, in milliseconds.
    pub window_ms: u64,
}

impl Workload {
    /// Returns a closed-loop workload of random proposals. The warm-up takes a third of `window_ms`, from 0.5 to 2 s.
    pub fn proposals(clients: usize, payload: usize, window_ms: u64) -> Self {
        Self {
            clients,
            in_flight: 1,
            payload,
            warm_up_ms: (window_ms / 3).clamp(500, 2_000),
            window_ms,
            ..Self::default()
        }
    }

    /// Returns the total number of requests in flight in a closed loop.
    pub fn concurrency(&self) -> usize {
        self.clients * self.in_flight.max(1)
    }

    /// Returns the total duration of the warm-up and the measurement.
    pub fn duration(&self) -> Duration {
        Duration::from_millis(self.warm_up_ms + self.window_ms)
    }

    /// Returns a generator of the commands to propose.
    pub fn commands(&self) -> CommandGenerator {
        CommandGenerator::new(self.payload, self.compressible)
    }
}

/// The request counts and latencies that the clients recorded under one workload. Latencies are in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Measurement {
    /// The number of commits or reads that completed during the measurement, after the warm-up.
    pub commits: u64,
    /// The number of commits or reads that completed at any time, including during the warm-up.
    pub commits_in_all: u64,
    /// The duration of the measurement, without the warm-up.
    pub seconds: f64,
    /// The mean latency.
    pub mean_us: f64,
    /// The median latency.
    pub median_us: u64,
    /// The 90th percentile of the latency.
    pub p90_us: u64,
    /// The 99th percentile of the latency.
    pub p99_us: u64,
    /// The 99.9th percentile of the latency.
    pub p999_us: u64,
    /// The highest latency.
    pub max_us: u64,
    /// The longest time in which no closed-loop client received a response. It can be up to 1 ms too long.
    #[serde(default)]
    pub longest_pause_us: u64,
    /// Whether a fixed-rate workload reached at least 99% of its requested rate. Always true for other workloads.
    pub held: bool,
    /// The number of requests that failed, including during the warm-up.
    pub errors: u64,
    /// The error message of the first request that failed.
    pub first_error: Option<String>,
}

/// The result of one workload on one system. It is displayed as a table row under [`Row::TABLE_HEADER`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// Whether the clients proposed or read.
    pub operation: Operation,
    /// The process in which the clients ran.
    pub at: ClientLocation,
    /// The number of concurrent clients, or 0 if requests were sent at a fixed rate (an open loop).
    pub clients: usize,
    /// The number of requests that each client had in flight. For a fixed-rate workload, the limit on all requests in
    /// flight.
    pub in_flight: usize,
    /// The requested number of requests per second, if the workload had a fixed rate.
    pub rate: Option<u64>,
    /// The size of each command in bytes.
    pub payload: usize,
    /// Commits or reads per second.
    pub commits_per_s: u64,
    /// The CPU time that all nodes and clients together used per commit, in microseconds.
    pub cpu_us_per_commit: f64,
    /// The average number of CPU cores that unrelated processes used.
    pub foreign_cores: f64,
    /// The average number of CPU cores that the hypervisor gave to other virtual machines.
    pub stolen_cores: f64,
    /// The resource usage of each measured process.
    pub processes: Vec<ProcessCost>,
    /// The counts and latencies that the clients recorded.
    pub measured: Measurement,
}

/// The resource usage of one process, divided by the number of commits.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProcessCost {
    /// The name of the process, such as `node-1`.
    pub process: String,
    /// Whether the leader runs in this process.
    pub leads: bool,
    /// Whether the clients run in this process.
    pub clients: bool,
    /// The user and system CPU time per commit, in microseconds.
    pub cpu_us_per_commit: f64,
    /// The number of context switches per commit that happened because a thread blocked.
    pub voluntary_switches_per_commit: f64,
    /// The number of context switches per commit that happened because a thread was preempted.
    pub involuntary_switches_per_commit: f64,
    /// The number of log syncs per commit. Each batch of writes is synced once.
    pub syncs_per_commit: f64,
    /// The number of log writes per commit, counted before the writes are merged into batches.
    pub writes_per_commit: f64,
    /// The number of bytes written to disk per commit. With few clients, recent Linux kernels count much more than
    /// they write.
    pub disk_bytes_per_commit: f64,
    /// The number of snapshots that were completed during the measurement. It is not divided by the commits.
    #[serde(default)]
    pub snapshots: u64,
    /// The peak of the resident memory since the process started. It is not divided by the commits.
    #[serde(default)]
    pub peak_memory_mib: u64,
}

impl Row {
    /// The header line of the results table, with the name of each column.
    pub const TABLE_HEADER: &str = "   clients  payload     per s   median ms      p90      p99    p99.9      max   CPU µs   \
                               foreign   stolen   errors";

    /// Returns the CPU time per commit that the servers used, excluding the clients. Returns `None` if the clients run
    /// in the leader's process.
    pub fn servers_cpu_us(&self) -> Option<f64> {
        let embedded = self.processes.iter().any(|cost| cost.clients && cost.leads);
        let servers = self.processes.iter().filter(|cost| !cost.clients);
        (!embedded).then(|| servers.map(|cost| cost.cpu_us_per_commit).sum())
    }

    /// Returns the fraction of this machine's CPU that other processes and virtual machines used.
    pub fn unrelated_cpu_share(&self) -> f64 {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        (self.foreign_cores + self.stolen_cores) / cores as f64
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let m = &self.measured;
        let [median, p90, p99, p999, max] =
            [m.median_us, m.p90_us, m.p99_us, m.p999_us, m.max_us].map(|us| us as f64 / 1e3);
        let clients = match self.rate {
            None => self.clients.to_string(),
            Some(rate) => format!("{rate}/s"),
        };
        let payload = self.payload;
        let answered = self.commits_per_s;

        write!(
            f,
            "{clients:>10} {payload:>8} {answered:>9} {median:>11.3} {p90:>8.2} {p99:>8.2} {p999:>8.2} {max:>8.2} \
             {:>8.1} {:>9.2} {:>8.2} {:>8}",
            self.cpu_us_per_commit, self.foreign_cores, self.stolen_cores, m.errors
        )?;

        if !m.held
            && let Some(rate) = self.rate
        {
            write!(
                f,
                "\n           the rate was not sustained: {answered} of {rate} per second were answered"
            )?;
        }
        if let Some(error) = &m.first_error {
            write!(f, "\n           the first error: {error}")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_cpu_time_is_known_only_if_the_clients_run_separately() {
        let cost = |leads, clients, cpu_us_per_commit| ProcessCost {
            leads,
            clients,
            cpu_us_per_commit,
            ..ProcessCost::default()
        };
        let mut row = Row {
            processes: vec![cost(true, false, 6.0), cost(false, true, 3.5)],
            ..Row::default()
        };
        assert_eq!(row.servers_cpu_us(), Some(6.0));
        row.processes[1].leads = true;
        assert_eq!(row.servers_cpu_us(), None);
    }

    #[test]
    fn display_includes_the_first_error() {
        let mut row = Row::default();
        row.measured.first_error = Some("busy".to_owned());
        assert!(row.to_string().ends_with("the first error: busy"));
    }
}
