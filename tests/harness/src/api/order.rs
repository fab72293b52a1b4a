//! Tests that commands are applied in the order in which their node accepted them, while the leader keeps changing.
//!
//! Each of three chat nodes has a sender that does not wait for outcomes. The order is checked for each process
//! separately, because it is not guaranteed across a restart. The audit also checks that every acknowledged command is
//! applied once.

use anyhow::{Context as _, Result};
use test_support::{free_ports, wait_for};

use crate::chat::cluster::Cluster;
use crate::chat::output::Status;
use crate::chat::under_load::{LoadedCluster, SendLimits};
use crate::programs;
use crate::random::Random;
use crate::replicas::cluster::WAIT_TIMEOUT;
use crate::report::Report;

const SEND_LIMITS: SendLimits = SendLimits {
    max_in_flight: 1_000,
    max_per_second: 0,
};
/// A leader change begins only while all nodes together have this many commands in flight.
const MIN_IN_FLIGHT: usize = 300;
/// A chat node replays its whole log when it restarts, so a new cluster takes over after this many leader changes.
const CHANGES_PER_CLUSTER: usize = 4;

/// A way to make another node the leader.
#[derive(Clone, Copy, Debug)]
enum LeaderChange {
    Transfer,
    Sigterm,
    Sigkill,
}

pub(crate) fn test_sender_order(report: &mut Report, mut random: Random) -> Result<()> {
    use LeaderChange::{Sigkill, Sigterm, Transfer};
    let count = report.full_or_quick(200, 3);
    let changes: Vec<_> = [Transfer, Sigterm, Sigkill]
        .into_iter()
        .cycle()
        .take(count)
        .collect();
    let demo_chat = programs::demo_chat_path()?;

    let mut acks = 0;
    let mut in_flight = Vec::new();
    for (number, changes) in changes.chunks(CHANGES_PER_CLUSTER).enumerate() {
        let folder = report.dir().join(number.to_string());
        let mut cluster = Cluster::new(&demo_chat, &folder, &free_ports(3)?)?;
        cluster.start_all()?;
        let random = Random::new(random.next_u64());
        let mut load =
            LoadedCluster::start_with_limits(&mut cluster, random, u64::MAX, Some(SEND_LIMITS))?;

        for change in changes {
            load.wait_recovered()?;
            let (leader, statuses) = wait_for_commands_in_flight(load.cluster)?;
            in_flight.extend(statuses.iter().map(|status| status.proposals_waiting));
            // A node that is still replaying its log after a restart does not accept a transfer.
            let followers = statuses.iter().filter(|status| status.id != leader);
            let successor = followers
                .max_by_key(|status| status.applied)
                .context("no follower")?
                .id;
            change_leader(&mut load, leader, successor, *change)
                .with_context(|| format!("{change:?}"))?;
        }

        load.wait_recovered()?;
        let found = load.finish()?.finish();
        found.add_to_report(report);
        acks += found.acks;
    }

    let mean_in_flight = in_flight.iter().sum::<usize>() / in_flight.len();
    let figures = &mut report.metrics;
    figures.add_without_limit("order_in_flight_mean", mean_in_flight, "count");
    figures.add_without_limit("order_acks", acks, "count");
    Ok(())
}

/// Waits until there is a leader, and every node has commands in flight. Returns the leader and the nodes' statuses.
fn wait_for_commands_in_flight(cluster: &Cluster) -> Result<(u64, Vec<Status>)> {
    let poll = || {
        let leader = cluster.wait_leader(WAIT_TIMEOUT)?;
        // The statuses that named the leader also tell how many commands each node is working on.
        let mut statuses = Vec::new();
        for node in cluster.running_nodes() {
            let latest = node.output.lock().recent_statuses.pop_back();
            statuses.extend(latest.map(|(status, _)| status));
        }

        // A node can be idle for a moment, when it has just answered a whole batch.
        let counts: Vec<_> = statuses.iter().map(|it| it.proposals_waiting).collect();
        let is_loaded = !counts.contains(&0) && counts.iter().sum::<usize>() >= MIN_IN_FLIGHT;
        Ok(is_loaded.then_some((leader, statuses)))
    };
    wait_for(WAIT_TIMEOUT, || poll().transpose()).context("too few commands are in flight")?
}

/// Replaces `leader`, in a transfer with `successor`. Afterwards, all nodes are running again.
fn change_leader(
    load: &mut LoadedCluster<'_>,
    leader: u64,
    successor: u64,
    change: LeaderChange,
) -> Result<()> {
    match change {
        LeaderChange::Transfer => {
            let node = load.cluster.node(1 + load.random.below(3))?;
            // A transfer can time out on a busy machine, so the request is repeated.
            let transferred = wait_for(WAIT_TIMEOUT, || {
                node.send_command(&format!("/transfer {successor}"));
                let current = load.cluster.wait_leader(WAIT_TIMEOUT).ok();
                current.filter(|current| *current != leader)
            });
            return transferred.map(drop).context("the leader did not change");
        }
        LeaderChange::Sigterm => load.stop(leader)?,
        LeaderChange::Sigkill => load.kill(&[leader])?,
    }
    load.cluster.wait_leader(WAIT_TIMEOUT)?;
    load.restart(leader)
}
