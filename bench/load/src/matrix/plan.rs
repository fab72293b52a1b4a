//! Defines the benchmarks that `bench matrix` runs. Each group of benchmarks consists of a new cluster and the
//! workloads that are measured on it.

use bench_common::{ClientLocation, Operation, Row, Workload};
use raft_storage::StoreKind;

use crate::cluster::Setup;
use crate::cluster::scenarios::SlowDisk;
use crate::commands::PAYLOAD_BYTES;
use crate::key_value::State;
use crate::run::OPEN_LOOP_MAX_IN_FLIGHT;

/// The number of keys in a small state.
pub(super) const SMALL_KEYS: u64 = 10_000;
pub(super) const STATES: [State; 4] = [
    State::Map,
    State::PersistentMap,
    State::Sqlite,
    State::Rocksdb,
];
/// The commands per second for the plot of latency against load.
pub(super) const OFFERED_RATES: [u64; 7] = [1_000, 5_000, 10_000, 20_000, 40_000, 60_000, 80_000];
/// The commands per second for the clusters with an added round-trip time.
pub(super) const ROUND_TRIP_RATES: [u64; 2] = [500, 2_000];

/// An experiment with a unique name. It is measured once per round.
#[derive(Clone, Debug)]
pub(super) struct BenchmarkGroup {
    /// The name of the group. It ends with the name of the store, unless the logs are in memory.
    pub(super) name: String,
    pub(super) experiment: Experiment,
    /// Whether the group runs only if `--only` selects it.
    pub(super) on_request: bool,
}

impl BenchmarkGroup {
    pub(super) fn workloads(&self) -> &[WorkloadSpec] {
        self.experiment.parts().1
    }
}

/// The kind of measurement that a benchmark group performs.
#[derive(Clone, Debug)]
pub(super) enum Experiment {
    /// Runs several workloads on one cluster, one after the other.
    Workloads(Setup, Vec<WorkloadSpec>),
    /// Like `Workloads`. Then a follower returns, at half the throughput of the last workload.
    CatchUp(Setup, Vec<WorkloadSpec>),
}

impl Experiment {
    pub(super) fn parts(&self) -> (&Setup, &[WorkloadSpec]) {
        let (Self::Workloads(setup, workloads) | Self::CatchUp(setup, workloads)) = self;
        (setup, workloads)
    }
}

/// A short description of a workload, with only the parameters that vary within `bench matrix`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WorkloadSpec {
    pub(super) client_location: ClientLocation,
    pub(super) operation: Operation,
    pub(super) client_count: usize,
    pub(super) payload_bytes: usize,
    /// The commands per second of an open loop.
    pub(super) rate: Option<u64>,
}

impl WorkloadSpec {
    pub(super) fn propose(at: ClientLocation, client_count: usize) -> Self {
        Self {
            client_location: at,
            operation: Operation::Propose,
            client_count,
            payload_bytes: PAYLOAD_BYTES,
            rate: None,
        }
    }

    pub(super) fn at_rate(at: ClientLocation, rate: u64) -> Self {
        Self {
            rate: Some(rate),
            ..Self::propose(at, 0)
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
            rate: self.rate,
            in_flight: self.rate.map_or(1, |_| OPEN_LOOP_MAX_IN_FLIGHT),
            ..Workload::proposals(self.client_count, self.payload_bytes, window_ms)
        }
    }

    /// Returns whether `row` was measured with this workload, ignoring the number of clients.
    pub(super) fn matches_ignoring_clients(&self, row: &Row) -> bool {
        (row.at, row.operation, row.payload, row.rate)
            == (
                self.client_location,
                self.operation,
                self.payload_bytes,
                self.rate,
            )
    }

    /// Returns the text that follows the group's name in tables. It is empty for ordinary proposals at the leader.
    pub(super) fn label(&self) -> String {
        match (self.operation, self.client_location, self.payload_bytes) {
            (Operation::Read | Operation::StaleRead, at, _) => format!(", reads, {}", at.name()),
            (_, ClientLocation::Leader, PAYLOAD_BYTES) => String::new(),
            (_, at, payload) => format!(", {payload} bytes, {}", at.name()),
        }
    }
}

// The names of the benchmark groups, without the suffix that names the log store.
pub(super) const THREE_NODES_GROUP: &str = "three nodes";
pub(super) const FIVE_NODES_GROUP: &str = "five nodes";
pub(super) const SEPARATE_CLIENTS_GROUP: &str = "clients outside";
pub(super) const TLS_GROUP: &str = "TLS";
pub(super) const IN_MEMORY_GROUP: &str = "memory";
pub(super) const OFFERED_LOAD_GROUP: &str = "offered load";
pub(super) const ROUND_TRIP_GROUP: &str = "round trip";
pub(super) const SLOW_LEADER_GROUP: &str = "slow leader";
pub(super) const SLOW_FOLLOWER_GROUP: &str = "slow follower";

pub(super) fn group_name(group: &str, store: StoreKind) -> String {
    format!("{group}, {store}")
}

pub(super) fn small_group(state: State) -> String {
    format!("small {}", state.name())
}

/// Returns the name of the group with a large state. One of these groups also measures a returning follower, because
/// filling another large state would take long.
pub(super) fn large_group(state: State) -> String {
    match state {
        State::PersistentMap => "large persistent-map and returning follower".to_owned(),
        _ => format!("large {}", state.name()),
    }
}

/// Returns all benchmark groups in the order in which the first round runs them. The groups with a state machine use
/// only the last of `stores`.
pub(super) fn all_groups(stores: &[StoreKind], large_keys: u64) -> Vec<BenchmarkGroup> {
    let mut groups = Vec::new();
    let mut add = |store, on_request, experiments: Vec<(String, Experiment)>| {
        groups.extend(
            experiments
                .into_iter()
                .map(|(name, experiment)| BenchmarkGroup {
                    name: group_name(&name, store),
                    experiment,
                    on_request,
                }),
        );
    };

    for &store in stores {
        add(store, true, on_request(store));
        add(
            store,
            false,
            vec![(THREE_NODES_GROUP.to_owned(), plain_log(store))],
        );
    }
    if let Some(&store) = stores.last() {
        add(store, false, with_state(store, large_keys));
    }

    let memory = Setup {
        memory: true,
        here: true,
        ..Setup::three_voters(StoreKind::default())
    };
    groups.push(BenchmarkGroup {
        name: IN_MEMORY_GROUP.to_owned(),
        experiment: Experiment::Workloads(memory, at_leader(&[1, 1024])),
        on_request: true,
    });
    groups
}

fn at_leader(clients: &[usize]) -> Vec<WorkloadSpec> {
    let spec = |clients: &usize| WorkloadSpec::propose(ClientLocation::Leader, *clients);
    clients.iter().map(spec).collect()
}

fn plain_log(store: StoreKind) -> Experiment {
    // The workload that causes the most background I/O runs last.
    let workloads = vec![
        WorkloadSpec::propose(ClientLocation::Leader, 1),
        WorkloadSpec::propose(ClientLocation::Leader, 64),
        WorkloadSpec::read(ClientLocation::Leader, 64),
        WorkloadSpec::propose(ClientLocation::Follower, 1024),
        WorkloadSpec::propose(ClientLocation::Leader, 1024),
        WorkloadSpec::large_proposals(),
    ];
    Experiment::Workloads(Setup::three_voters(store), workloads)
}

fn with_state(store: StoreKind, large_keys: u64) -> Vec<(String, Experiment)> {
    let setup = |state, keys| Setup {
        state,
        keys: Some(keys),
        subscribers: 0,
        ..Setup::three_voters(store)
    };

    let mut all = Vec::new();
    for state in STATES {
        let clients: &[_] = if state == State::PersistentMap {
            &[1024]
        } else {
            &[1, 64, 1024]
        };
        all.push((
            small_group(state),
            Experiment::Workloads(setup(state, SMALL_KEYS), at_leader(clients)),
        ));

        // A database takes a full snapshot only for a follower.
        let snapshot = matches!(state, State::Map | State::PersistentMap);
        let large = Setup {
            snapshot,
            ..setup(state, large_keys)
        };
        let experiment = match state {
            State::PersistentMap => Experiment::CatchUp(large, at_leader(&[1024])),
            _ => Experiment::Workloads(large, at_leader(&[1024])),
        };
        all.push((large_group(state), experiment));
    }

    let map = || setup(State::Map, SMALL_KEYS);
    let mut add = |name: &str, setup, workloads| {
        all.push((name.to_owned(), Experiment::Workloads(setup, workloads)))
    };
    let offered = OFFERED_RATES.map(|rate| WorkloadSpec::at_rate(ClientLocation::Leader, rate));
    add(OFFERED_LOAD_GROUP, map(), offered.to_vec());

    let delayed = [ClientLocation::Leader, ClientLocation::Follower].map(|at| {
        let [low, high] = ROUND_TRIP_RATES.map(|rate| WorkloadSpec::at_rate(at, rate));
        [WorkloadSpec::propose(at, 1), low, high]
    });
    add(
        ROUND_TRIP_GROUP,
        Setup {
            round_trip_ms: Some(4),
            ..map()
        },
        delayed.concat(),
    );

    for (name, disk) in [
        (SLOW_LEADER_GROUP, SlowDisk::Leader),
        (SLOW_FOLLOWER_GROUP, SlowDisk::Follower),
    ] {
        add(
            name,
            Setup {
                slow_disk: Some(disk),
                ..map()
            },
            at_leader(&[64]),
        );
    }
    all
}

fn on_request(store: StoreKind) -> Vec<(String, Experiment)> {
    let three = || Setup::three_voters(store);
    let busy = |setup, at| Experiment::Workloads(setup, vec![WorkloadSpec::propose(at, 1024)]);
    let all = [
        (
            FIVE_NODES_GROUP,
            busy(
                Setup {
                    nodes: 5,
                    ..three()
                },
                ClientLocation::Leader,
            ),
        ),
        (
            SEPARATE_CLIENTS_GROUP,
            busy(
                Setup {
                    outside: true,
                    ..three()
                },
                ClientLocation::Outside,
            ),
        ),
        (
            TLS_GROUP,
            busy(
                Setup {
                    tls: true,
                    ..three()
                },
                ClientLocation::Leader,
            ),
        ),
    ];
    all.map(|(name, experiment)| (name.to_owned(), experiment))
        .into()
}
