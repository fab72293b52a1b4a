//! Tests three real processes under load against non-members, faulty members and connection floods. Each input is
//! refused for the right reason and counted, none reaches the protocol, and the leader does not change.
//!
//! The measurements cover the whole run unless stated otherwise:
//! - `hostile_refused`: how much of the input was counted under the expected reason.
//! - `hostile_in_core`: messages that the protocol accepted from the impersonated node.
//! - `hostile_elections`: leaders that any node saw after the first, and new terms that any node entered.
//! - `hostile_connection_memory`: process memory per connection in mid-handshake, as reported by the kernel.
//! - `hostile_crowd_latency`: median commit latency while thousands of non-members connect, relative to when none do.
//! - `hostile_slow_cut`: the longest time that a connection sending one byte per second stayed open.
//! - `hostile_hung_memory`: the leader's extra memory when a peer reads nothing.
//!
//! The `hostile_tls` measurements come from three nodes with mutual TLS (`tls.rs`), and the `hostile_secret`
//! measurements from three nodes with a cluster secret (`secret.rs`).

mod cases;
mod floods;
#[allow(
    missing_docs,
    reason = "names of the protocol, for the integration tests"
)]
pub mod forge;
mod hung;
mod impostor;
mod members;
mod secret;
mod strangers;
mod tls;

use std::time::Duration;

use anyhow::{Result, bail};
use test_support::TIMEOUT;

use crate::replicas::cluster::{Network, Replicas};
use crate::replicas::load::{Workload, with_load};
use crate::report::{self, Report, RunOptions};
use floods::ConnectionFlood;
use forge::{encode, kind};
use impostor::{IMPERSONATED_ID, Impostor, sum_metric};

/// How many times each invalid input is sent.
const REPEATS: u64 = 100;
/// How many times a `--quick` run sends each invalid input in the tests without TLS.
const QUICK_SENDS_PER_CASE: u64 = 20;
/// How many clusters may be started until one elects a leader other than the node to be impersonated.
const MAX_CLUSTER_STARTS: usize = 20;

pub(crate) fn run_hostile_tests(options: RunOptions) -> Result<bool> {
    report::run("wire hostile", options, |report| {
        tls::run_tls_attacks(report)?;
        secret::run_secret_attacks(report)?;
        run_attacks(report)
    })
}

fn run_attacks(report: &mut Report) -> Result<()> {
    let (replicas, leader) = start_cluster(report)?;
    let leadership = ElectionBaseline::capture(&replicas)?;
    let half = encode(0, kind::HELLO, 4_072, &[0xc0; 4_000]);
    let crowd = ConnectionFlood {
        measurement_prefix: "hostile",
        memory_test_bytes: &half,
        latency_test_bytes: &|number| &b"rAFt"[number % 4..][..1],
        max_latency_percent: 200,
    };
    crowd.measure_memory(report, &replicas, leader)?;
    floods::test_slow_handshakes(report, &replicas)?;
    crowd.measure_latency(report, &replicas)?;
    leadership.check(report, &replicas, "hostile_crowd_elections")?;

    let impostor = Impostor::replace_node(&replicas)?;
    for node in impostor.target_ids() {
        // After this handshake, the node accepts the harness as the current process of the impersonated member.
        drop(impostor.connect_and_handshake(node, forge::kind::HELLO)?);
    }
    let leadership = ElectionBaseline::capture(&replicas)?;
    let nodes = impostor.target_ids();
    let (tried, seen) = with_load(&replicas, &nodes, &workload(report), || {
        run_cases(report, &impostor)
    });
    let (refused, sent) = tried?;
    report.print_progress(&format!(
        "{} proposals were committed meanwhile",
        seen.committed.len()
    ));
    report
        .metrics
        .add_exactly("hostile_failed_proposals", seen.failed_count, "count", 0);
    report
        .metrics
        .add_exactly("hostile_refused", refused, "count", sent);
    leadership.check(report, &replicas, "hostile_elections")?;

    let leadership = ElectionBaseline::capture(&replicas)?;
    hung::test_hung_peer(report, &impostor)?;
    leadership.check(report, &replicas, "hostile_hung_elections")?;
    check_health(report, &replicas, &nodes, "hostile_hurt")
}

/// The background load while invalid input is sent. No proposal may fail, so its timeout is a limit on time.
fn workload(report: &Report) -> Workload {
    let mut workload = Workload::new(4, Duration::from_millis(2)).with_payload(256);
    if report.is_quick {
        workload.timeout = TIMEOUT;
    }
    workload
}

/// Runs all cases. Returns how many inputs were refused for the expected reason, and how many were sent.
fn run_cases(report: &mut Report, impostor: &Impostor<'_>) -> Result<(u64, u64)> {
    let name = format!("raft_peer_messages_total{{peer=\"{IMPERSONATED_ID}\"}}");
    let mut refused = 0;
    let mut sent = 0;
    let before = sum_metric(impostor.replicas, &name)?;
    let times = report.full_or_quick(REPEATS, QUICK_SENDS_PER_CASE);
    for case in strangers::NON_MEMBER_CASES
        .iter()
        .chain(members::FAULTY_MEMBER_CASES)
    {
        refused += case.send_and_count_refusals(impostor, report, times)?;
        sent += times;
    }
    let in_core = sum_metric(impostor.replicas, &name)? - before;
    report
        .metrics
        .add_exactly("hostile_in_core", in_core, "count", 0);
    Ok((refused, sent))
}

/// Starts a cluster whose leader is not the node to be impersonated. The leader must be the cluster's first, because
/// the cases assume that the first entry has the current term.
fn start_cluster(report: &Report) -> Result<(Replicas, u64)> {
    let dir = report.dir().join("cluster");
    for _ in 0..MAX_CLUSTER_STARTS {
        let replicas =
            Replicas::with_three_nodes(&dir, report.stable_leader_args(), Network::Loopback)?;
        let leader = replicas.start_all()?;
        if leader != IMPERSONATED_ID {
            wait_all_follow(&replicas, leader)?;
            return Ok((replicas, leader));
        }
    }
    bail!("node {IMPERSONATED_ID} leads every new cluster")
}

fn wait_all_follow(replicas: &Replicas, leader: u64) -> Result<()> {
    for slot in replicas.running() {
        replicas.wait_status(&slot, "to follow the leader", |status| {
            status.leader == Some(leader)
        })?;
    }
    Ok(())
}

/// The nodes' terms and their count of leader changes at the start of a test.
struct ElectionBaseline {
    term_per_node: Vec<(u64, u64)>,
    leader_change_count: u64,
}

impl ElectionBaseline {
    fn capture(replicas: &Replicas) -> Result<Self> {
        let mut term_per_node = Vec::new();
        for id in replicas
            .ids()
            .filter(|id| replicas.replica(*id).pid().is_ok())
        {
            term_per_node.push((id, replicas.replica(id).status()?.term));
        }
        Ok(Self {
            term_per_node,
            leader_change_count: sum_metric(replicas, "raft_leader_changes_total")?,
        })
    }

    /// Reports the number of elections since this baseline was captured as the measurement `name`, which must be zero.
    fn check(self, report: &mut Report, replicas: &Replicas, name: &str) -> Result<()> {
        // The sum of the leader changes decreases if a node has exited. That is also a fault, so use the absolute
        // difference.
        let changes = sum_metric(replicas, "raft_leader_changes_total")?;
        let mut elections = changes.abs_diff(self.leader_change_count);
        for (id, term) in self.term_per_node {
            elections += replicas.replica(id).status()?.term.abs_diff(term);
        }
        report.metrics.add_exactly(name, elections, "count", 0);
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
        let status = replicas.replica(*id).status()?;
        if let Some(failure) = status.failure {
            report.record_fault(&format!("node {id} has failed: {failure}"));
            hurt += 1;
        }
        let log = replicas.replica(*id).read_log();
        let panics = log.lines().filter(|line| line.contains("panicked")).count();
        if panics > 0 {
            report.record_fault(&format!("node {id}'s log shows {panics} panics"));
            hurt += 1;
        }
    }
    replicas.wait_leader()?;
    report.metrics.add_exactly(figure, hurt, "count", 0);
    Ok(())
}
