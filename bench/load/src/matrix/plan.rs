//! The groups of the matrix. Each consists of a new cluster and the workloads measured on it.

use bench_common::{ClientLocation, Operation, Row, Workload};
use raft_storage::StoreKind;

use crate::cluster::Setup;

/// The command size of most workloads, in bytes.
pub(super) const PAYLOAD_BYTES: usize = 256;

/// An experiment with a unique name. It is measured once per round.
#[derive(Clone, Debug)]
pub(super) struct Group {
    /// The name of the group. It ends with the name of the store, unless the logs are in memory.
    pub(super) name: String,
    pub(super) experiment: Experiment,
}

impl Group {
    pub(super) fn workloads(&self) -> &[WorkloadSpec] {
        match &self.experiment {
            Experiment::Workloads(_, workloads) => workloads,
            _ => &[],
        }
    }
}

/// The measurements that a group consists of.
#[derive(Clone, Debug)]
pub(super) enum Experiment {
    /// Several workloads on one cluster, one after the other.
    Workloads(Setup, Vec<WorkloadSpec>),
    /// One workload on a baseline cluster and on a variant, to measure the cost of their difference.
    Comparison([Setup; 2], WorkloadSpec),
    /// Replays a log of `entries` entries without a snapshot, and restarts a node with that log.
    Replay { store: StoreKind, entries: u64 },
    /// Compares the throughput with a log of `short` entries and with a log of `long` entries.
    Length {
        store: StoreKind,
        short: u64,
        long: u64,
    },
    /// Opens a log of `entries` entries, and a log that is ten times as long.
    Opening { store: StoreKind, entries: u64 },
}

/// The parameters in which the workloads of the matrix differ from each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WorkloadSpec {
    pub(super) at: ClientLocation,
    pub(super) operation: Operation,
    pub(super) clients: usize,
    pub(super) payload: usize,
}

impl WorkloadSpec {
    pub(super) fn propose(at: ClientLocation, clients: usize) -> Self {
        Self {
            at,
            operation: Operation::Propose,
            clients,
            payload: PAYLOAD_BYTES,
        }
    }

    pub(super) fn read(at: ClientLocation, clients: usize) -> Self {
        Self {
            operation: Operation::Read,
            payload: 0,
            ..Self::propose(at, clients)
        }
    }

    /// Returns a workload in which 64 clients propose commands of 16 KiB.
    pub(super) fn large_proposals() -> Self {
        Self {
            payload: 16 << 10,
            ..Self::propose(ClientLocation::Leader, 64)
        }
    }

    pub(super) fn workload(&self, window_ms: u64) -> Workload {
        Workload {
            operation: self.operation,
            ..Workload::proposals(self.clients, self.payload, window_ms)
        }
    }

    /// Returns whether `row` was measured with this workload, ignoring the number of clients.
    pub(super) fn is_same_kind(&self, row: &Row) -> bool {
        (row.at, row.operation, row.payload) == (self.at, self.operation, self.payload)
    }

    /// Returns the text that follows the group's name in tables. It is empty for ordinary proposals at the leader.
    pub(super) fn label(&self) -> String {
        match (self.operation, self.at, self.payload) {
            (Operation::Read, at, _) => format!(", reads, {}", at.name()),
            (_, ClientLocation::Leader, PAYLOAD_BYTES) => String::new(),
            (_, at, payload) => format!(", {payload} bytes, {}", at.name()),
        }
    }
}

// The names of the groups, without their store.
pub(super) const THREE_NODES_GROUP: &str = "three nodes";
pub(super) const FIVE_NODES_GROUP: &str = "five nodes";
pub(super) const ONE_NODE_GROUP: &str = "one node";
pub(super) const CLIENTS_OUTSIDE_GROUP: &str = "clients outside";
pub(super) const TLS_GROUP: &str = "TLS";
pub(super) const CURRENT_THREAD_GROUP: &str = "current thread";
pub(super) const SUBSCRIBERS_GROUP: &str = "ten more subscribers";
pub(super) const MEMORY_GROUP: &str = "memory";
pub(super) const REPLAY_GROUP: &str = "log";
pub(super) const LOG_LENGTH_GROUP: &str = "length";
pub(super) const OPENING_GROUP: &str = "opening";

pub(super) fn group_name(group: &str, store: StoreKind) -> String {
    format!("{group}, {store}")
}

/// Returns all groups in the order of the first round. The stores alternate,
/// so that they are compared at nearly the same time.
pub(super) fn groups(quick: bool, stores: &[StoreKind]) -> Vec<Group> {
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
    let memory = Group {
        name: MEMORY_GROUP.to_owned(),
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

fn groups_for_store(quick: bool, store: StoreKind) -> Vec<Group> {
    // Workloads that are compared run one after the other. The one that causes the most background I/O runs last.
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
            CLIENTS_OUTSIDE_GROUP,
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
        (REPLAY_GROUP, Experiment::Replay { store, entries }),
    ];
    if !quick {
        let (short, long) = (entries, 5 * entries);
        experiments.push((LOG_LENGTH_GROUP, Experiment::Length { store, short, long }));
        experiments.push((OPENING_GROUP, Experiment::Opening { store, entries }));
    }
    let group = |(group, experiment)| Group {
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
            for group in groups(quick, &[StoreKind::Segments]) {
                if let Experiment::Workloads(_, workloads) = group.experiment {
                    assert!(!workloads.is_empty(), "{}", group.name);
                    for spec in &workloads {
                        assert!(spec.clients * spec.payload <= 64 << 20, "{spec:?}");
                        assert_eq!(workloads.iter().filter(|other| *other == spec).count(), 1);
                    }
                }
            }
        }
    }
}
