//! Defines the benchmarks that `bench matrix` runs. Each group of benchmarks consists of a new cluster and the
//! workloads that are measured on it.

use bench_common::{ClientLocation, Operation, Row, Workload};
use raft_storage::StoreKind;

use crate::cluster::Setup;

/// The command size of most workloads, in bytes.
pub(super) const PAYLOAD_BYTES: usize = 256;

/// An experiment with a unique name. It is measured once per round.
#[derive(Clone, Debug)]
pub(super) struct BenchmarkGroup {
    /// The name of the group. It ends with the name of the store, unless the logs are in memory.
    pub(super) name: String,
    pub(super) experiment: Experiment,
}

impl BenchmarkGroup {
    pub(super) fn workloads(&self) -> &[WorkloadSpec] {
        match &self.experiment {
            Experiment::Workloads(_, workloads) => workloads,
            _ => &[],
        }
    }
}

/// The kind of measurement that a benchmark group performs.
#[derive(Clone, Debug)]
pub(super) enum Experiment {
    /// Runs several workloads on one cluster, one after the other.
    Workloads(Setup, Vec<WorkloadSpec>),
    /// Runs one workload on a baseline cluster and on a cluster with a changed setup, to measure the cost of the
    /// change.
    Comparison([Setup; 2], WorkloadSpec),
    /// Replays a log of `entry_count` entries without a snapshot, and restarts a node with that log.
    Replay { store: StoreKind, entry_count: u64 },
    /// Compares the throughput of a cluster whose log has `short_entries` entries with that of one whose log has
    /// `long_entries` entries.
    LogLength {
        store: StoreKind,
        short_entries: u64,
        long_entries: u64,
    },
    /// Measures opening a log of `entry_count` entries, and opening a log that is ten times as long.
    OpenLog { store: StoreKind, entry_count: u64 },
    /// Compares clusters whose state machines are SQLite databases of different sizes.
    Database(StoreKind),
}

/// A short description of a workload, with only the parameters that vary within `bench matrix`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WorkloadSpec {
    pub(super) client_location: ClientLocation,
    pub(super) operation: Operation,
    pub(super) client_count: usize,
    pub(super) payload_bytes: usize,
}

impl WorkloadSpec {
    pub(super) fn propose(at: ClientLocation, client_count: usize) -> Self {
        Self {
            client_location: at,
            operation: Operation::Propose,
            client_count,
            payload_bytes: PAYLOAD_BYTES,
        }
    }

    pub(super) fn read(at: ClientLocation, clients: usize) -> Self {
        Self {
            operation: Operation::Read,
            payload_bytes: 0,
            ..Self::propose(at, clients)
        }
    }

    /// Returns a workload in which 64 clients propose commands of 16 KiB.
    pub(super) fn large_proposals() -> Self {
        Self {
            payload_bytes: 16 << 10,
            ..Self::propose(ClientLocation::Leader, 64)
        }
    }

    pub(super) fn workload(&self, window_ms: u64) -> Workload {
        Workload {
            operation: self.operation,
            ..Workload::proposals(self.client_count, self.payload_bytes, window_ms)
        }
    }

    /// Returns whether `row` was measured with this workload, ignoring the number of clients.
    pub(super) fn matches_ignoring_clients(&self, row: &Row) -> bool {
        (row.at, row.operation, row.payload)
            == (self.client_location, self.operation, self.payload_bytes)
    }

    /// Returns the text that follows the group's name in tables. It is empty for ordinary proposals at the leader.
    pub(super) fn label(&self) -> String {
        match (self.operation, self.client_location, self.payload_bytes) {
            (Operation::Read, at, _) => format!(", reads, {}", at.name()),
            (_, ClientLocation::Leader, PAYLOAD_BYTES) => String::new(),
            (_, at, payload) => format!(", {payload} bytes, {}", at.name()),
        }
    }
}

// The names of the benchmark groups, without the suffix that names the log store.
pub(super) const THREE_NODES_GROUP: &str = "three nodes";
pub(super) const FIVE_NODES_GROUP: &str = "five nodes";
pub(super) const ONE_NODE_GROUP: &str = "one node";
pub(super) const SEPARATE_CLIENTS_GROUP: &str = "clients outside";
pub(super) const TLS_GROUP: &str = "TLS";
pub(super) const CURRENT_THREAD_GROUP: &str = "current thread";
pub(super) const SUBSCRIBERS_GROUP: &str = "ten more subscribers";
pub(super) const IN_MEMORY_GROUP: &str = "memory";
pub(super) const REPLAY_GROUP: &str = "log";
pub(super) const LOG_LENGTH_GROUP: &str = "length";
pub(super) const OPEN_LOG_GROUP: &str = "opening";
pub(super) const DATABASE_GROUP: &str = "database";

pub(super) fn group_name(group: &str, store: StoreKind) -> String {
    format!("{group}, {store}")
}

/// Returns all benchmark groups in the order in which the first round runs them. The log stores alternate, so that both
/// are measured at nearly the same time.
pub(super) fn all_groups(quick: bool, stores: &[StoreKind]) -> Vec<BenchmarkGroup> {
    let of_stores = stores
        .iter()
        .flat_map(|store| groups_for_store(quick, *store).into_iter().enumerate());
    let mut groups: Vec<_> = of_stores.collect();
    groups.sort_by_key(|(place, _)| *place);
    let memory = Setup {
        memory: true,
        here: true,
        ..Setup::three_voters(StoreKind::default())
    };
    let memory = BenchmarkGroup {
        name: IN_MEMORY_GROUP.to_owned(),
        experiment: Experiment::Workloads(memory, proposals(ClientLocation::Leader, &[1, 1024])),
    };
    groups
        .into_iter()
        .map(|(_, group)| group)
        .chain([memory])
        .collect()
}

fn proposals(at: ClientLocation, clients: &[usize]) -> Vec<WorkloadSpec> {
    let workloads = clients
        .iter()
        .map(|clients| WorkloadSpec::propose(at, *clients));
    workloads.collect()
}

fn groups_for_store(quick: bool, store: StoreKind) -> Vec<BenchmarkGroup> {
    // Workloads whose results are compared run one after the other. The workload that causes the most background I/O
    // runs last.
    let three = vec![
        WorkloadSpec::propose(ClientLocation::Leader, 1),
        WorkloadSpec::propose(ClientLocation::Leader, 64),
        WorkloadSpec::read(ClientLocation::Leader, 256),
        WorkloadSpec::read(ClientLocation::Follower, 256),
        WorkloadSpec::propose(ClientLocation::Leader, 256),
        WorkloadSpec::propose(ClientLocation::Follower, 1024),
        WorkloadSpec::propose(ClientLocation::Leader, 1024),
        WorkloadSpec::propose(ClientLocation::Leader, 4096),
        WorkloadSpec::large_proposals(),
    ];
    let with = |change: fn(&mut Setup)| {
        let mut setup = Setup::three_voters(store);
        change(&mut setup);
        setup
    };
    let loads = |change, at, clients| Experiment::Workloads(with(change), proposals(at, clients));
    let entries = 1_000_000;
    let mut experiments = vec![
        (
            THREE_NODES_GROUP,
            Experiment::Workloads(Setup::three_voters(store), three),
        ),
        (
            CURRENT_THREAD_GROUP,
            loads(
                |setup| setup.here = true,
                ClientLocation::Leader,
                &[1, 1024],
            ),
        ),
        (
            FIVE_NODES_GROUP,
            loads(|setup| setup.nodes = 5, ClientLocation::Leader, &[1024]),
        ),
        (
            ONE_NODE_GROUP,
            loads(|setup| setup.nodes = 1, ClientLocation::Leader, &[1024]),
        ),
        (
            SEPARATE_CLIENTS_GROUP,
            loads(
                |setup| setup.outside = true,
                ClientLocation::Outside,
                &[1024],
            ),
        ),
        (
            TLS_GROUP,
            loads(|setup| setup.tls = true, ClientLocation::Leader, &[1024]),
        ),
        (
            SUBSCRIBERS_GROUP,
            Experiment::Comparison(
                [
                    Setup::three_voters(store),
                    with(|setup| setup.subscribers = 11),
                ],
                WorkloadSpec::propose(ClientLocation::Leader, 1024),
            ),
        ),
        (
            REPLAY_GROUP,
            Experiment::Replay {
                store,
                entry_count: entries,
            },
        ),
        (DATABASE_GROUP, Experiment::Database(store)),
    ];
    if !quick {
        let (short_entries, long_entries) = (entries, 5 * entries);
        experiments.push((
            LOG_LENGTH_GROUP,
            Experiment::LogLength {
                store,
                short_entries,
                long_entries,
            },
        ));
        experiments.push((
            OPEN_LOG_GROUP,
            Experiment::OpenLog {
                store,
                entry_count: entries,
            },
        ));
    }
    let group = |(group, experiment)| BenchmarkGroup {
        name: group_name(group, store),
        experiment,
    };
    experiments.into_iter().map(group).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workloads_are_unique_and_within_the_proposal_limit() {
        for quick in [true, false] {
            for group in all_groups(quick, &[StoreKind::Segments]) {
                if let Experiment::Workloads(_, workloads) = group.experiment {
                    assert!(!workloads.is_empty(), "{}", group.name);
                    for spec in &workloads {
                        assert!(
                            spec.client_count * spec.payload_bytes <= 64 << 20,
                            "{spec:?}"
                        );
                        assert_eq!(workloads.iter().filter(|other| *other == spec).count(), 1);
                    }
                }
            }
        }
    }
}
