//! Measures raft-actor: runs `bench` from the main workspace as a user would, and parses its JSON output.
//!
//! If `bench` is killed, its nodes exit too, because their input pipes close.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bench_common::{Machine, Row};
use processes::command;
use serde::Deserialize;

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

/// The way in which raft-actor and its clients are deployed for a measurement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunMode {
    /// A key-value store in RocksDB. The clients run in a separate process, whose node joins as a learner.
    KeyValue,
    /// No state machine. The clients run in the leader's process.
    Log,
    /// No state machine. The callers of `raft_http::Client` run in a separate process.
    HttpClient,
    /// Three nodes in one process, with in-memory logs and no network.
    Memory,
}

impl RunMode {
    pub(crate) const ALL: [Self; 4] = [Self::KeyValue, Self::Log, Self::HttpClient, Self::Memory];

    fn bench_arguments(self, plan: &RunPlan) -> Vec<String> {
        let (store, keys) = (plan.store.name(), plan.keys);
        let arguments = match self {
            Self::KeyValue => format!("--store {store} --state rocksdb --keys {keys} --at outside"),
            Self::Log => format!("--store {store}"),
            Self::HttpClient => format!("--store {store} --http-client"),
            Self::Memory => "--memory".to_owned(),
        };
        arguments.split(' ').map(str::to_owned).collect()
    }

    /// Returns the name of this mode in the result tables.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::KeyValue => "ours_key_value",
            Self::Log => "ours_log",
            Self::HttpClient => "ours_http_client",
            Self::Memory => "ours_memory",
        }
    }

    /// Returns one line on how raft-actor is run.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::KeyValue => {
                "raft-actor, three processes, a key-value store in RocksDB; each write also returns the previous \
                 value; the clients are in a separate process, and share the connection of its learner, which keeps a \
                 fourth copy of the log and the store"
            }
            Self::Log => {
                "raft-actor, three processes, no state machine; the clients are in the leader's process, and need no \
                 connection"
            }
            Self::HttpClient => {
                "raft-actor, three processes, no state machine; the callers are in a separate process, and use \
                 `raft_http::Client`, which merges their calls into batches on one connection"
            }
            Self::Memory => "raft-actor, three nodes and the clients in one process, log in memory",
        }
    }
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
    mode: RunMode,
    folder: &Path,
    interrupted: &InterruptFlag,
) -> Result<BenchReport> {
    let clients: Vec<_> = plan.client_counts.iter().map(usize::to_string).collect();
    let mut command = command(&plan.bench_path);
    command
        .args(mode.bench_arguments(plan))
        .args(["--json", "--clients", &clients.join(",")])
        .args(["--payload", &plan.payload_bytes.to_string()])
        .args(["--secs", &plan.secs.to_string()])
        .arg("--data")
        .arg(folder)
        // Make `bench` write its metrics files to its own folder, so that they do not mix with those of this
        // comparison.
        .env("FIGURES_DIR", folder);
    let process = Process::start("bench", command, folder)?;
    let timeout = Duration::from_secs(60 + plan.client_counts.len() as u64 * (2 * plan.secs + 10));
    let status = process.wait(timeout, interrupted)?;
    // `bench` exits with an error if a request failed, but its report is still valid.
    let report: BenchReport = serde_json::from_str(&process.output()).map_err(|error| {
        process.error(&format!("exited with {status} and gave no report: {error}"))
    })?;
    let counts: Vec<_> = report.rows.iter().map(|row| row.clients).collect();
    ensure!(
        counts == plan.client_counts,
        "bench measured {counts:?} clients instead of {clients:?}"
    );
    Ok(report)
}

/// Returns the absolute path of the `bench` program.
pub(crate) fn find_bench(path: &Path) -> Result<PathBuf> {
    path.canonicalize().with_context(|| {
        format!(
            "{} does not exist: build it with make peers or make programs",
            path.display()
        )
    })
}
