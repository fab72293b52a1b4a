//! Tests raft-http from outside, on the processes of `demo-chat --http`, `kv` and `documents`.
//!
//! - [`kill`] nodes and [`clients`] are killed under load
//! - [`limits`] slow and idle connections
//! - [`probes`] what supervisors and operators see when nodes are behind, frozen or dead
//! - [`queries`] merged queries, under kills and partitions of the [`network`]
//! - [`tools`] proxies, a client and a fuzzer from other projects
//! - [`ordinary`] connection pools, HTTP libraries and a browser
//! - [`kubernetes`] the StatefulSet of the recipes, as a subcommand of its own
//! - [`cluster`] the nodes, and [`request`] an HTTP client that shares no code with raft-http
//!
//! Invariant: every request goes to a process that the test started, on loopback or on its private network.

pub(crate) mod clients;
mod cluster;
mod kill;
pub(crate) mod kubernetes;
mod limits;
mod network;
mod ordinary;
mod probes;
mod python;
pub(crate) mod queries;
pub(crate) mod secret;
mod tools;

use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::ValueEnum;
use processes::{Cluster, patient_flags};
use test_support::TIMEOUT;

use crate::report::{self, Report, RunOptions};

/// A part of `harness http`.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum HttpScenario {
    /// Kills nodes and clients under load: no command is lost or applied twice, and no subscriber sees a gap.
    Kill,
    /// Stalls readers and requests: memory and open files stay limited, and the node can still shut down.
    Limits,
    /// Checks health, status and backups while nodes are behind, frozen or killed, and that no token is logged.
    Probes,
    /// Kills and isolates nodes while clients merge their queries: the history is linearizable.
    Queries,
    /// Runs proxies, HTTP libraries, Chromium and schemathesis against `kv`.
    Tools,
}

pub(crate) fn run_http_tests(
    part: Option<HttpScenario>,
    rounds: Option<u64>,
    without_ids: bool,
    options: RunOptions,
) -> Result<bool> {
    let parts = part.map_or(HttpScenario::value_variants().to_vec(), |part| vec![part]);
    report::run("http", options, |report| {
        report.rounds_override = rounds;
        report.run_scenarios(&parts, |part, report, random| match part {
            HttpScenario::Kill => kill::run(report, random, without_ids),
            HttpScenario::Limits => limits::run(report),
            HttpScenario::Probes => probes::run(report),
            HttpScenario::Queries => queries::faults::run(report, random),
            HttpScenario::Tools => tools::run(report),
        })
    })
}

/// Calls `attempt` until it succeeds. After [`TIMEOUT`], it returns the last error.
fn eventually<T>(what: &str, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let mut error = anyhow::anyhow!("no attempt was made");
    let value = test_support::wait_for(TIMEOUT, || attempt().map_err(|last| error = last).ok());
    value
        .ok_or(error)
        .with_context(|| format!("timed out waiting for {what}"))
}

/// Reports a duration that may be at most `limit_ms` in the long form.
fn add_duration(report: &mut Report, name: &str, duration: Duration, limit_ms: u128) {
    report
        .metrics
        .add_at_most(name, duration.as_millis(), "ms", limit_ms);
}

/// Prepares nodes whose leader must not change by itself. The long form keeps the default timeouts.
fn with_stable_leader(cluster: Cluster, report: &Report) -> Cluster {
    cluster.configure(|_, node| {
        if report.is_quick {
            node.args(patient_flags());
        }
    })
}
