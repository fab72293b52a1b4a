//! Tests `demo-chat start`, the one command for a first start, a restart and a lost data folder.
//!
//! Every node always gets the same command line, and no other step is taken. All nodes send messages throughout, and
//! the audit checks that none is lost. A node's number in the [`Cluster`] stays the same when its node id changes.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use processes::Signal;
use test_support::{free_ports, wait_for};

use crate::chat::cluster::Cluster;
use crate::chat::output::{Member, Status};
use crate::chat::under_load::{LoadedCluster, SendLimits};
use crate::programs;
use crate::random::Random;
use crate::replicas::cluster::WAIT_TIMEOUT;
use crate::report::Report;

const SEND_LIMITS: SendLimits = SendLimits {
    max_in_flight: 20,
    max_per_second: 100,
};

/// The state of the other two nodes while a node starts with an empty folder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Peers {
    Running,
    /// Their addresses refuse connections.
    Killed,
    /// Their addresses accept connections, but do not answer.
    Paused,
}

pub(crate) fn test_start_command(report: &mut Report, mut random: Random) -> Result<()> {
    let (starts, deletions) = report.full_or_quick((50, 9), (1, 2));
    let mut acks = 0;
    for round in 1..=starts {
        let mut cluster = start_simultaneously(&report.dir().join(round.to_string()))?;
        let random = Random::new(random.next_u64());
        let mut load =
            LoadedCluster::start_with_limits(&mut cluster, random, u64::MAX, Some(SEND_LIMITS))?;
        let mut before = wait_three_voters(&load)?;
        let mut used_ids: BTreeSet<_> = before.iter().map(|status| status.id).collect();

        // The last cluster loses its folders. Nine deletions combine each node with each state of its peers.
        let deletions = if round == starts { deletions } else { 0 };
        for deletion in 0..deletions {
            let position = deletion % 3;
            let peers =
                [Peers::Running, Peers::Killed, Peers::Paused][(position + deletion / 3) % 3];
            let what = format!("folder {} is deleted, peers: {peers:?}", position + 1);
            report.print_progress(&what);
            let outage = Duration::from_secs(report.full_or_quick(12, 2));
            restart_empty(&mut load, position as u64 + 1, peers, outage).context(what.clone())?;

            let after = wait_three_voters(&load).context(what)?;
            let is_new_id = used_ids.insert(after[position].id);
            let has_expected_id = |at: usize| {
                if at == position {
                    is_new_id
                } else {
                    after[at].id == before[at].id
                }
            };
            ensure!(
                after[0].cluster == before[0].cluster && (0..3).all(has_expected_id),
                "only the emptied node must get a new id, in the same cluster: {before:?} became {after:?}"
            );
            before = after;
        }

        let found = load.finish()?.finish();
        found.add_to_report(report);
        acks += found.acks;
    }

    let figures = &mut report.metrics;
    figures.add_at_least("start_acks", acks, "count", 3 * starts);
    Ok(())
}

/// Starts three nodes with empty folders at the same moment.
fn start_simultaneously(folder: &Path) -> Result<Cluster> {
    let ports = free_ports(3)?;
    let mut cluster = Cluster::new(&programs::demo_chat_path()?, folder, &ports)?;
    let addresses: Vec<_> = ports
        .iter()
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();
    for (number, address) in (1..).zip(&addresses) {
        let args = cluster.node_args_mut(number)?;
        args.peers = addresses.join(",");
        args.address_and_join_list = Some((address.clone(), None));
        // Creating a process takes a while, so each one is paused until all exist.
        cluster.start(number)?.signal(Signal::STOP);
    }
    for node in cluster.running_nodes() {
        node.signal(Signal::CONT);
    }
    Ok(cluster)
}

/// Kills node `number`, deletes its folder and restarts it. Peers that are unreachable return after `outage`.
fn restart_empty(
    load: &mut LoadedCluster<'_>,
    number: u64,
    peers: Peers,
    outage: Duration,
) -> Result<()> {
    load.kill(&[number])?;
    fs::remove_dir_all(&load.cluster.node_args_mut(number)?.data_folder)?;

    let others = load.cluster.running_nodes();
    for other in &others {
        match peers {
            Peers::Running => return load.restart(number),
            Peers::Killed => load.kill(&[other.args.id])?,
            Peers::Paused => other.signal(Signal::STOP),
        }
    }

    load.restart(number)?;
    let node = load.cluster.node(number)?;
    let delivery = node
        .output
        .wait(outage, |printed| printed.deliveries.first().cloned());
    ensure!(
        delivery.is_none(),
        "an empty node committed {delivery:?} on its own"
    );

    for other in &others {
        match peers {
            Peers::Killed => load.restart(other.args.id)?,
            _ => other.signal(Signal::CONT),
        }
    }
    Ok(())
}

/// Waits until the three nodes are voters and the only members, and each has committed a message. Returns their
/// statuses. Fails if they ever report different cluster ids.
fn wait_three_voters(load: &LoadedCluster<'_>) -> Result<Vec<Status>> {
    let nodes = load.cluster.running_nodes();
    let mut statuses = Vec::new();
    let mut poll = || -> Result<Option<()>> {
        let answers = nodes.iter().map(|node| node.status(WAIT_TIMEOUT));
        statuses = answers.collect::<Result<_>>()?;
        let clusters: BTreeSet<_> = statuses.iter().flat_map(|status| &status.cluster).collect();
        ensure!(clusters.len() <= 1, "a second cluster: {statuses:?}");
        let is_voter = |member: &Member| {
            member.role.as_deref() == Some("voter") && statuses.iter().any(|s| s.id == member.id)
        };
        let is_complete = |status: &Status| {
            status.cluster.is_some()
                && status.members.len() == 3
                && status.members.iter().all(is_voter)
        };
        Ok(statuses.iter().all(is_complete).then_some(()))
    };
    wait_for(WAIT_TIMEOUT, || poll().transpose())
        .with_context(|| format!("timed out waiting for three voters: {statuses:?}"))??;
    load.wait_recovered()?;
    Ok(statuses)
}
