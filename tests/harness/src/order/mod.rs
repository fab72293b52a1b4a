//! Tests that all nodes of demo-chat deliver the same messages in the same order, also beside the released commit.
//!
//! - [`kills`]: no node, the leader or all nodes are killed while they send messages.
//! - [`voter_down`]: the leader of a mixed cluster changes in every way while one voter stays down.
//! - [`secrets`]: a mixed cluster restarts with each way to save its secret.
//!
//! At the end, all nodes are shut down cleanly and restarted, so that every node's replay from its own log is compared
//! with what it delivered live.

mod kills;
mod secrets;
mod voter_down;

use std::path::Path;

use anyhow::Result;
use clap::ValueEnum;
use test_support::free_ports;

use crate::builds::{Build, Builds};
use crate::chat::cluster::Cluster;
use crate::report::{self, RunOptions};

/// A test scenario of `harness order`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Kills no node, the leader, and then all nodes. Only this part needs no released programs.
    Current,
    /// Does the same in mixed clusters, with a leader of each build.
    Mixed,
    /// Changes the leader of a mixed cluster while a voter stays down.
    VoterDown,
    /// Restarts a mixed cluster with each way to save its secret.
    Secrets,
}

pub(crate) fn run_order_tests(
    part: Option<Scenario>,
    released_dir: Option<&Path>,
    messages: u64,
    options: RunOptions,
) -> Result<bool> {
    let builds = released_dir.map(Builds::new).transpose()?;
    let parts = part.map_or(Scenario::value_variants().to_vec(), |part| vec![part]);

    report::run("order", options, |report| {
        let messages = report.full_or_quick(messages, messages.div_ceil(10));
        report.run_scenarios(&parts, |part, report, _| match (part, &builds) {
            (Scenario::Current, _) => kills::run_current(report, messages),
            (Scenario::Mixed, Some(builds)) => kills::run_mixed(report, builds, messages),
            (Scenario::VoterDown, Some(builds)) => voter_down::run(report, builds, messages),
            (Scenario::Secrets, Some(builds)) => secrets::run(report, builds),
            (_, None) => {
                report.record_skip("a mixed cluster needs --released");
                Ok(())
            }
        })
    })
}

/// Creates a cluster with one node for each element of `node_builds`, without starting it. The ids begin at 1.
fn mixed_cluster(builds: &Builds, folder: &Path, node_builds: &[Build]) -> Result<Cluster> {
    let ports = free_ports(node_builds.len())?;
    let mut cluster = Cluster::new(&builds.demo_chat(Build::Current), folder, &ports)?;
    for (id, build) in (1..).zip(node_builds) {
        cluster.node_args_mut(id)?.program_path = builds.demo_chat(*build);
    }
    Ok(cluster)
}
