//! Messages between parent and child: one line of JSON each, over the child's standard input and output.
//!
//! A child process runs one node, all nodes if the benchmark uses no network, or none if it runs HTTP clients. `node` is
//! an index into its nodes.

use std::net::SocketAddr;

use bench_common::{Measurement, Workload};
use serde::{Deserialize, Serialize};

/// How clients use HTTP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum HttpClients {
    /// Each connection carries this many commands in each request.
    BatchSize(usize),
    /// All clients share one `raft_http::Client`.
    Library,
    /// Each client has its own `raft_http::Client`, so no calls are merged.
    Unmerged,
}

/// How clients use `Db` inside a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct DbClients {
    /// Whether commands that each run for a second accompany the clients.
    pub(crate) has_slow_commands: bool,
}

/// What the commands and reads of the clients choose from.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Dataset {
    /// The nodes have no state.
    Log,
    /// This many keys of a key-value state.
    Keys(u64),
    /// This many keys of a state whose commands are lists of puts.
    KeysInTransactions(u64),
    /// This many accounts of TPC-B.
    Accounts(u64),
}

/// A message from the parent to a child.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Asks for the state of each node. The child responds with [`Response::States`].
    States,
    /// Asks for the number of log writes and syncs. The child responds with [`Response::WriteCounts`].
    WriteCounts,
    /// Runs clients. At the start and end of the measurement, the child sends [`Response::WindowBoundary`] followed by
    /// [`Response::WriteCounts`]. Finally it sends [`Response::Measured`].
    Measure {
        node: usize,
        load: Workload,
        data: Dataset,
    },
    /// Like `Measure`, but the clients send their commands to the HTTP server at `server`.
    MeasureHttp {
        server: SocketAddr,
        clients: HttpClients,
        load: Workload,
        data: Dataset,
    },
    /// Like `Measure`, but the clients call `Db`.
    MeasureDb {
        clients: DbClients,
        load: Workload,
        data: Dataset,
    },
    /// Sets each key once. The child responds with [`Response::Done`].
    Fill { keys: u64, in_transactions: bool },
    /// Creates the rows of TPC-B. The child responds with [`Response::Done`].
    FillBank { accounts: u64 },
    /// Checks the balances of TPC-B after this many payments. The child responds with [`Response::Done`].
    CheckBank { payments: u64 },
    /// Takes a snapshot. The child responds with [`Response::Done`] when it is on disk.
    Snapshot,
    /// Takes a snapshot later. The child responds with [`Response::Done`] at once.
    ScheduleSnapshot { after_ms: u64 },
    /// Compares the replicas during `load`, which must start next. The child responds with [`Response::Done`] at once.
    StartComparing { load: Workload },
    /// Waits for the last of those comparisons. The child responds with [`Response::Compared`].
    FinishComparing,
    /// Adds this time to every sync of the log. The child responds with [`Response::Done`].
    SlowDisk { ms: u64 },
    /// Shuts the nodes down cleanly. The child responds with [`Response::Stopped`] and exits.
    Stop,
}

/// A message from a child to the parent. [`Request`] describes when each is sent.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Response {
    States(Vec<NodeState>),
    WriteCounts(WriteCounts),
    WindowBoundary,
    Measured(Measurement),
    /// The duration of each comparison that has ended during the measurement.
    Compared {
        seconds: Vec<f64>,
    },
    Done,
    Stopped,
    /// The request failed with this error message.
    Failed(String),
}

/// The parts of a node's status that the parent needs.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct NodeState {
    pub(crate) id: u64,
    /// Whether the node has finished starting and has not failed.
    pub(crate) running: bool,
    /// Whether the node knows the leader and has recent data.
    pub(crate) ready: bool,
    pub(crate) is_leader: bool,
    pub(crate) leader: Option<u64>,
    pub(crate) term: u64,
    /// The index of the last applied entry.
    pub(crate) applied: u64,
    /// The number of entries in the log.
    pub(crate) log_entries: u64,
    /// The number of commands that the slowest subscriber has received; `None` if there are no subscribers.
    pub(crate) delivered: Option<u64>,
    /// The address of the node's HTTP server, if it has one.
    pub(crate) http: Option<SocketAddr>,
}

/// The number of log writes, syncs and snapshots that all nodes in a process have made since the process started.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(crate) struct WriteCounts {
    /// The number of batches that were written to a log and synced.
    pub(crate) syncs: f64,
    /// The number of log writes, counted before they were merged into batches.
    pub(crate) writes: f64,
    pub(crate) snapshots_taken: f64,
    pub(crate) snapshots_received: f64,
}
