//! Tests three real processes under load against non-members, faulty members and connection floods. Each input is
//! refused for the right reason and counted, none reaches the protocol, and the leader does not change.
//!
//! The figures cover the whole run unless stated otherwise:
//! - `hostile_refused`: how much of the input was counted under the expected reason.
//! - `hostile_in_core`: messages that the protocol accepted from the impersonated node.
//! - `hostile_elections`: leaders that any node saw after the first, and new terms that any node entered.
//! - `hostile_connection_memory`: process memory per connection in mid-handshake, as reported by the kernel.
//! - `hostile_crowd_latency`: median commit latency while ten thousand non-members connect, relative to when none do.
//! - `hostile_slow_cut`: the longest time that a connection sending one byte per second stayed open.
//! - `hostile_hung_memory`: the leader's extra memory when a peer reads nothing.
//!
//! The `hostile_tls` figures come from three nodes with mutual TLS (`tls.rs`).

mod cases;
mod crowd;
#[allow(
    missing_docs,
    reason = "names of the protocol, for the integration tests"
)]
pub mod forge;
mod hung;
mod impostor;
mod members;
mod strangers;
mod tls;

use std::time::Duration;

use anyhow::{Result, bail, ensure};

use crate::replicas::cluster::{Network, Replicas};
use crate::replicas::load::{Workload, with_load};
use crate::report::{self, Report, RunOptions};
use crowd::Flood;
use forge::{frame, kind};
use impostor::{IMPERSONATED, Impostor, sum_metric};

/// The background load while invalid input is sent.
const WORKLOAD: Workload = Workload::new(4, Duration::from_millis(2)).bytes(256);
/// How often each input is sent.
const REPEATS: u64 = 100;
/// How often a `--quick` run sends each input in the tests without TLS.
const QUICK_REPEATS: u64 = 20;
/// How many clusters may be started until one elects a leader other than the node to be impersonated.
const MAX_CLUSTER_STARTS: usize = 20;

pub(crate) fn run(options: RunOptions) -> Result<bool> {
    report::run("wire hostile", options, attack)
}

fn attack(report: &mut Report) -> Result<()> {
    let (replicas, leader) = start_cluster(report)?;
    let leadership = Leadership::of(&replicas)?;
    let half = frame(0, kind::HELLO, 4_072, &[0xc0; 4_000]);
    let crowd = Flood {
        name: "hostile",
        held: &half,
        attempts: &|number| &b"rAFt"[number % 4..][..1],
    };
    crowd.memory(report, &replicas, leader)?;
    crowd::slow(report, &replicas)?;
    crowd.flood(report, &replicas)?;
    leadership.check(report, &replicas, "hostile_crowd_elections")?;

    let impostor = Impostor::replace_node(&replicas)?;
    for node in impostor.nodes() {
        // After this handshake, the node accepts the harness as the current process of the impersonated member.
        drop(impostor.handshake(node, forge::kind::HELLO)?);
    }
    let leadership = Leadership::of(&replicas)?;
    let nodes = impostor.nodes();
    let (tried, seen) = with_load(&replicas, &nodes, &WORKLOAD, || {
        run_cases(report, &impostor)
    });
    let (refused, sent) = tried?;
    report.print(&format!(
        "{} proposals were committed meanwhile",
        seen.committed.len()
    ));
    report
        .figures
        .add_exactly("hostile_failed_proposals", seen.failed, "count", 0);
    report
        .figures
        .add_exactly("hostile_refused", refused, "count", sent);
    leadership.check(report, &replicas, "hostile_elections")?;

    let leadership = Leadership::of(&replicas)?;
    hung::run(report, &impostor)?;
    leadership.check(report, &replicas, "hostile_hung_elections")?;
    check_health(report, &replicas, &nodes, "hostile_hurt")?;
    drop(impostor);
    drop(replicas);
    tls::run(report)
}

/// The nodes' timeout arguments. `--quick` runs on busy machines, so it uses a longer election timeout. This does not
/// weaken the test: a message that deposes the leader does so regardless of the timeout.
fn timeout_args(report: &Report) -> &'static [&'static str] {
    report.full_or_quick(&[], &["--election-timeout-ms", "2000"])
}

/// Runs all cases. Returns how many inputs were refused for the expected reason, and how many were sent.
fn run_cases(report: &mut Report, impostor: &Impostor<'_>) -> Result<(u64, u64)> {
    let name = format!("raft_peer_messages_total{{peer=\"{IMPERSONATED}\"}}");
    let (mut refused, mut sent) = (0, 0);
    let before = sum_metric(impostor.replicas, &name)?;
    let times = report.full_or_quick(REPEATS, QUICK_REPEATS);
    for case in strangers::CASES.iter().chain(members::CASES) {
        refused += case.run(impostor, report, times)?;
        sent += times;
    }
    let in_core = sum_metric(impostor.replicas, &name)? - before;
    report
        .figures
        .add_exactly("hostile_in_core", in_core, "count", 0);
    Ok((refused, sent))
}

/// Starts a cluster whose leader is not the node to be impersonated. The leader must be the cluster's first, because
/// the cases assume that the first entry has the current term.
fn start_cluster(report: &Report) -> Result<(Replicas, u64)> {
    let dir = report.dir().join("cluster");
    for _ in 0..MAX_CLUSTER_STARTS {
        let replicas = Replicas::with_three_nodes(&dir, timeout_args(report), Network::Loopback)?;
        let leader = replicas.start_all()?;
        if leader != IMPERSONATED {
            replicas.wait("all to follow the leader", || {
                let status = |id| replicas.link(id).status().ok();
                let follows = |id| status(id).is_some_and(|status| status.leader == Some(leader));
                replicas.ids().all(follows).then_some(())
            })?;
            return Ok((replicas, leader));
        }
    }
    bail!("node {IMPERSONATED} leads every new cluster")
}

/// The nodes' terms and their count of leader changes at the start of a test.
struct Leadership {
    terms: Vec<(u64, u64)>,
    changes: u64,
}

impl Leadership {
    fn of(replicas: &Replicas) -> Result<Self> {
        let mut terms = Vec::new();
        for id in replicas.ids().filter(|id| replicas.slot(*id).pid().is_ok()) {
            terms.push((id, replicas.slot(id).status()?.term));
        }
        Ok(Self {
            terms,
            changes: sum_metric(replicas, "raft_leader_changes_total")?,
        })
    }

    /// Reports the number of elections since the start as the figure `name`, which must be zero.
    fn check(self, report: &mut Report, replicas: &Replicas, name: &str) -> Result<()> {
        // The sum decreases if a node has exited, which is also a fault.
        let changes = sum_metric(replicas, "raft_leader_changes_total")?;
        let mut elections = changes.abs_diff(self.changes);
        for (id, term) in self.terms {
            elections += replicas.slot(id).status()?.term.abs_diff(term);
        }
        report.figures.add_exactly(name, elections, "count", 0);
        Ok(())
    }
}

/// Checks that none of `nodes` has exited, failed or panicked, and that there is a leader.
fn check_health(
    report: &mut Report,
    replicas: &Replicas,
    nodes: &[u64],
    figure: &str,
) -> Result<()> {
    let mut hurt = 0;
    for id in nodes {
        let status = replicas.slot(*id).status()?;
        if let Some(failure) = status.failure {
            report.fault(&format!("node {id} has failed: {failure}"));
            hurt += 1;
        }
        let log = replicas.slot(*id).log();
        let panics = log.lines().filter(|line| line.contains("panicked")).count();
        if panics > 0 {
            report.fault(&format!("node {id}'s log shows {panics} panics"));
            hurt += 1;
        }
    }
    let stopped = replicas.ids().find(|id| !nodes.contains(id));
    ensure!(replicas.leader(stopped).is_some(), "no leader");
    report.figures.add_exactly(figure, hurt, "count", 0);
    Ok(())
}
