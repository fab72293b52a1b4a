//! The groups of the matrix. Each consists of a new cluster and the workloads measured on it.

use bench_common::{Load, Operation, Place, Row};
use raft_storage::StoreKind;

use crate::cluster::Setup;

/// The command size of most workloads, in bytes.
pub(super) const PAYLOAD: usize = 256;

/// An experiment with a unique name. It is measured once per round.
#[derive(Clone, Debug)]
pub(super) struct Group {
    /// The name ends with the store, unless the logs are in memory.
    pub(super) name: String,
    pub(super) experiment: Experiment,
}

impl Group {
    pub(super) fn workloads(&self) -> &[Workload] {
        match &self.experiment {
            Experiment::Loads(_, workloads) => workloads,
            _ => &[],
        }
    }
}

/// The measurements that a group consists of.
#[derive(Clone, Debug)]
pub(super) enum Experiment {
    /// Several workloads on one cluster, one after the other.
    Loads(Setup, Vec<Workload>),
    /// One workload on a baseline cluster and on a variant, to measure the cost of their difference.
    Comparison([Setup; 2], Workload),
    /// Replay and restart of a log with `entries` entries and no snapshot.
    Replay { store: StoreKind, entries: u64 },
    /// Throughput with a log of `short` entries, and then of `long` entries.
    Length {
        store: StoreKind,
        short: u64,
        long: u64,
    },
    /// Opening a log of `entries` entries, and one of ten times as many.
    Opening { store: StoreKind, entries: u64 },
}

/// The parameters that distinguish the loads of the matrix from each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Workload {
    pub(super) at: Place,
    pub(super) operation: Operation,
    pub(super) clients: usize,
    pub(super) payload: usize,
}

impl Workload {
    pub(super) fn propose(at: Place, clients: usize) -> Self {
        Self {
            at,
            operation: Operation::Propose,
            clients,
            payload: PAYLOAD,
        }
    }

    pub(super) fn read(at: Place, clients: usize) -> Self {
        Self {
            operation: Operation::Read,
            payload: 0,
            ..Self::propose(at, clients)
        }
    }

    /// Proposals of 16 KiB from 64 clients.
    pub(super) fn large_proposals() -> Self {
        Self {
            payload: 16 << 10,
            ..Self::propose(Place::Leader, 64)
        }
    }

    pub(super) fn load(&self, window_ms: u64) -> Load {
        Load {
            operation: self.operation,
            ..Load::proposals(self.clients, self.payload, window_ms)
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
            (_, Place::Leader, PAYLOAD) => String::new(),
            (_, at, payload) => format!(", {payload} bytes, {}", at.name()),
        }
    }
}

// The names of the groups, without their store.
pub(super) const THREE_NODES: &str = "three nodes";
pub(super) const FIVE_NODES: &str = "five nodes";
pub(super) const ONE_NODE: &str = "one node";
pub(super) const CLIENTS_OUTSIDE: &str = "clients outside";
pub(super) const TLS: &str = "TLS";
pub(super) const CURRENT_THREAD: &str = "current thread";
pub(super) const SUBSCRIBERS: &str = "ten more subscribers";
pub(super) const MEMORY: &str = "memory";
pub(super) const REPLAY: &str = "log";
pub(super) const LOG_LENGTH: &str = "length";
pub(super) const OPENING: &str = "opening";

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
        name: MEMORY.to_owned(),
        experiment: Experiment::Loads(memory, proposals(Place::Leader, &[1, 1024])),
    };
    groups
        .into_iter()
        .map(|(_, group)| group)
        .chain([memory])
        .collect()
}

fn proposals(at: Place, clients: &[usize]) -> Vec<Workload> {
    let workloads = clients
        .iter()
        .map(|clients| Workload::propose(at, *clients));
    workloads.collect()
}

fn groups_for_store(quick: bool, store: StoreKind) -> Vec<Group> {
    // Workloads that are compared are adjacent. The one that leaves the most background disk work comes last.
    let three = vec![
        Workload::propose(Place::Leader, 1),
        Workload::propose(Place::Leader, 64),
        Workload::read(Place::Leader, 256),
        Workload::read(Place::Follower, 256),
        Workload::propose(Place::Leader, 256),
        Workload::propose(Place::Follower, 1024),
        Workload::propose(Place::Leader, 1024),
        Workload::propose(Place::Leader, 4096),
        Workload::large_proposals(),
    ];
    let with = |change: fn(&mut Setup)| {
        let mut setup = Setup::three_voters(store);
        change(&mut setup);
        setup
    };
    let loads = |change, at, clients| Experiment::Loads(with(change), proposals(at, clients));
    let entries = 1_000_000;
    let mut experiments = vec![
        (
            THREE_NODES,
            Experiment::Loads(Setup::three_voters(store), three),
        ),
        (
            CURRENT_THREAD,
            loads(|setup| setup.here = true, Place::Leader, &[1, 1024]),
        ),
        (
            FIVE_NODES,
            loads(|setup| setup.nodes = 5, Place::Leader, &[1024]),
        ),
        (
            ONE_NODE,
            loads(|setup| setup.nodes = 1, Place::Leader, &[1024]),
        ),
        (
            CLIENTS_OUTSIDE,
            loads(|setup| setup.outside = true, Place::Outside, &[1024]),
        ),
        (TLS, loads(|setup| setup.tls = true, Place::Leader, &[1024])),
        (
            SUBSCRIBERS,
            Experiment::Comparison(
                [
                    Setup::three_voters(store),
                    with(|setup| setup.subscribers = 11),
                ],
                Workload::propose(Place::Leader, 1024),
            ),
        ),
        (REPLAY, Experiment::Replay { store, entries }),
    ];
    if !quick {
        let (short, long) = (entries, 5 * entries);
        experiments.push((LOG_LENGTH, Experiment::Length { store, short, long }));
        experiments.push((OPENING, Experiment::Opening { store, entries }));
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
                if let Experiment::Loads(_, workloads) = group.experiment {
                    assert!(!workloads.is_empty(), "{}", group.name);
                    for workload in &workloads {
                        assert!(
                            workload.clients * workload.payload <= 64 << 20,
                            "{workload:?}"
                        );
                        assert_eq!(
                            workloads.iter().filter(|other| *other == workload).count(),
                            1
                        );
                    }
                }
            }
        }
    }
}
