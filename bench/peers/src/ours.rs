//! Measures raft-actor and bare databases: runs `bench` as a user would, and parses its JSON output.
//!
//! If `bench` is killed, its nodes exit too, because their input pipes close.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use bench_common::{Machine, Operation, Row};
use processes::command;
use serde::Deserialize;

use crate::comparisons::Subject;
use crate::process::{InterruptFlag, Process};
use crate::run::RunPlan;

/// The log stores, as `bench` names them.
#[derive(Clone, Copy, Debug, clap::ValueEnum)]
pub(crate) enum StoreKind {
    Rocksdb,
    Segments,
}

impl StoreKind {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Rocksdb => "rocksdb",
            Self::Segments => "segments",
        }
    }
}

/// A system that `bench` measures.
pub(crate) struct RunMode {
    name: &'static str,
    arguments: &'static str,
    /// One line on how the system is run.
    pub(crate) description: &'static str,
}

const MODES: &[RunMode] = &[
    RunMode {
        name: "ours_rocksdb",
        arguments: "--state rocksdb --http-client",
        description: "raft-actor, three processes, state in RocksDB; the clients are in a separate process, and share \
                      one `raft_http::Client`, which merges their calls",
    },
    RunMode {
        name: "ours_sqlite",
        arguments: "--state sqlite --http-client",
        description: "like `ours_rocksdb`, with the SQLite crate",
    },
    RunMode {
        name: "ours_rocksdb_transactions",
        arguments: "--state rocksdb-transactions --http-client",
        description: "like `ours_rocksdb`, but calls are merged into commands of up to 128 puts, each of which has its own \
                      request and one outcome",
    },
    RunMode {
        name: "ours_rocksdb_unmerged",
        arguments: "--state rocksdb --http",
        description: "like `ours_rocksdb`, but each client has its own connection, and sends one request per command",
    },
    RunMode {
        name: "ours_rocksdb_single",
        arguments: "--state rocksdb --http-client --unmerged",
        description: "like `ours_rocksdb`, but each client has its own `raft_http::Client`, so no calls are merged",
    },
    RunMode {
        name: "ours_sqlite_single",
        arguments: "--state sqlite --http-client --unmerged",
        description: "like `ours_sqlite`, but each client has its own `raft_http::Client`, so no calls are merged",
    },
    RunMode {
        name: "bare_rocksdb",
        arguments: "--state rocksdb --bare",
        description: "three RocksDB databases at once, one thread each, unsynced batches of 1,000 puts; the rate is \
                      that of each database, and the latency is that of a batch",
    },
    RunMode {
        name: "bare_sqlite",
        arguments: "--state sqlite --bare",
        description: "like `bare_rocksdb`, with SQLite in WAL mode and `synchronous = NORMAL`",
    },
    RunMode {
        name: "ours_db",
        arguments: "--state sqlite --db",
        description: "raft-actor, three processes, plain SQL through `Db`; the clients are in the leader's process",
    },
    RunMode {
        name: "plain_sqlite",
        arguments: "--state sqlite --db --bare --nodes 1",
        description: "one SQLite file in WAL mode, without replication; one thread makes the calls of all clients, and \
                      syncs each write",
    },
    RunMode {
        name: "ours_bank_embedded",
        arguments: "--state tpcb --db",
        description: "raft-actor, three processes, the tables of TPC-B in SQLite, a typed command and linearizable reads; \
                      the clients are in the leader's process",
    },
    RunMode {
        name: "ours_bank_http",
        arguments: "--state tpcb --http-client",
        description: "like `ours_bank_embedded`, but the clients are in a separate process, and share one \
                      `raft_http::Client`, which merges their calls",
    },
    RunMode {
        name: "ours_bank_single",
        arguments: "--state tpcb --http-client --unmerged",
        description: "like `ours_bank_http`, but each client has its own `raft_http::Client`, so no calls are merged",
    },
    RunMode {
        name: "ours_log",
        arguments: "",
        description: "raft-actor, three processes, no state machine; the clients are in the leader's process",
    },
    RunMode {
        name: "ours_http_client",
        arguments: "--http-client",
        description: "like `ours_rocksdb`, without a state machine",
    },
];

pub(crate) fn find_mode(name: &str) -> Option<&'static RunMode> {
    MODES.iter().find(|mode| mode.name == name)
}

/// The part of the JSON output of `bench` that the comparison uses.
#[derive(Deserialize)]
pub(crate) struct BenchReport {
    pub(crate) machine: Machine,
    pub(crate) rows: Vec<Row>,
}

/// Measures raft-actor by running the `bench` program with its data in `folder`.
pub(crate) fn run_bench(
    plan: &RunPlan,
    mode: &RunMode,
    subject: Subject,
    folder: &Path,
    interrupted: &InterruptFlag,
) -> Result<BenchReport> {
    let client_counts = plan.client_counts(subject);
    let clients: Vec<_> = client_counts.iter().map(usize::to_string).collect();
    let mut command = command(&plan.bench_path);
    command.args(["--store", plan.store.name()]);
    match subject.group.operation() {
        Operation::Read => command.args(["--reads", "leader"]),
        Operation::StaleRead => command.args(["--reads", "leader", "--stale"]),
        Operation::Propose => command.args(["--payload", &plan.payload_bytes.to_string()]),
    };
    command
        .args(mode.arguments.split_whitespace())
        .args(["--json", "--clients", &clients.join(",")])
        .args(["--keys", &plan.keys(subject.group).to_string()])
        .args(["--secs", &plan.secs.to_string()])
        .arg("--data")
        .arg(folder)
        // Make `bench` write its metrics files to its own folder, so that they do not mix with those of this
        // comparison.
        .env("FIGURES_DIR", folder);

    let process = Process::start("bench", command, folder)?;
    let timeout = plan.timeout(subject.group) * clients.len() as u32;
    let status = process.wait(timeout, interrupted)?;

    // `bench` exits with an error if a request failed, but its report is still valid.
    let report: BenchReport = serde_json::from_str(&process.output()).map_err(|error| {
        process.error(&format!("exited with {status} and gave no report: {error}"))
    })?;
    let counts: Vec<_> = report.rows.iter().map(|row| row.clients).collect();
    ensure!(
        counts == client_counts,
        "bench measured {counts:?} clients instead of {clients:?}"
    );
    Ok(report)
}

/// Returns the absolute path of the `bench` program.
pub(crate) fn find_bench(path: &Path) -> Result<PathBuf> {
    path.canonicalize().with_context(|| {
        format!(
            "{} does not exist: build it with cargo build --release --package bench",
            path.display()
        )
    })
}
