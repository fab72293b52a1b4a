//! Tests a leader whose disk is slower than those of its followers.
//!
//! The leader loses power before it has synced some entries that its followers have already committed and applied.
//! Frequent snapshots must not get ahead of the leader's log, and the peers must accept the node after its restart.

use std::time::Duration;

use anyhow::{Result, ensure};
use processes::lock;

use super::mounts;
use super::replica::MountedReplica;
use super::store::Store;
use crate::random::Random;
use crate::replicas::cluster::{Network, Replicas};
use crate::replicas::marks::with_exactly_once_load;
use crate::replicas::slot::Slot;
use crate::report::Report;

const SLOW_SYNC: Duration = Duration::from_millis(100);
const FREQUENT_SNAPSHOTS: &str = "--every-entries 20 --margin 0";

pub(crate) fn run(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    let rounds = report.round_count(20, 2);
    if let Some(missing) = mounts::unavailable_reason(true) {
        report.record_skip(&format!("needs {missing}"));
        return Ok(());
    }

    let args = format!("--store {} {FREQUENT_SNAPSHOTS}", store.kind);
    let folder = report.dir().join("nodes");
    let args: Vec<_> = args.split(' ').collect();
    let replicas = Replicas::with_three_nodes(&folder, &args, Network::Loopback)?;
    let mut nodes = replicas
        .ids()
        .map(|id| replicas.replica(id))
        .map(MountedReplica::mount)
        .collect::<Result<Vec<_>>>()?;
    replicas.start_all()?;

    let stats = with_exactly_once_load(&replicas, &mut random, |timeline, random| {
        for round in 1..=rounds {
            let (node, commit) = cut_power_of_slow_leader(&replicas, &mut nodes)?;
            node.slot.kill()?;
            let lost = node.lose_unsynced_data(random)?;
            replicas.start(&node.slot, &[])?;
            replicas.wait_status(&node.slot, "to catch up", |status| status.applied > commit)?;
            report.print_progress(&format!("{round} of {rounds}: {} ({lost})", node.slot));
        }
        timeline.wait_for_responses(&replicas, rounds)
    })?;
    for node in &nodes {
        node.slot.kill()?;
    }

    let figures = &mut report.metrics;
    figures.add_without_limit("slow_leader_commands", stats.proposed_count, "count");
    figures.add_exactly("slow_leader_lost", stats.lost_count, "count", 0);
    figures.add_exactly("slow_leader_twice", stats.twice, "count", 0);
    Ok(())
}

/// Slows down the leader's disk, and cuts its power when it has not synced all committed entries. Returns the leader
/// and its commit index.
fn cut_power_of_slow_leader<'a>(
    replicas: &Replicas,
    nodes: &'a mut [MountedReplica],
) -> Result<(&'a mut MountedReplica, u64)> {
    let (position, commit) = replicas.wait_until("a leader with unsynced entries", || {
        let leader = replicas.leader(None)?;
        for node in &*nodes {
            let is_slow = node.slot.number == leader.number;
            lock(&node.disk).sync_delay = if is_slow { SLOW_SYNC } else { Duration::ZERO };
        }
        let commit = unsynced_commit(&leader).transpose()?;
        Some(commit.map(|commit| (leader.number as usize - 1, commit)))
    })??;
    let mut disk = lock(&nodes[position].disk);
    disk.power_off();
    disk.sync_delay = Duration::ZERO;
    drop(disk);
    Ok((&mut nodes[position], commit))
}

/// Returns the node's commit index if the node has not synced its log up to that index.
fn unsynced_commit(slot: &Slot) -> Result<Option<u64>> {
    let metrics = slot.link.metrics()?;
    let [commit, durable, snapshot] =
        ["commit", "durable", "snapshot"].map(|name| metrics[&format!("raft_{name}_index")]);
    ensure!(
        snapshot <= durable,
        "the snapshot of {slot} ends at {snapshot}, but its log is synced only up to {durable}"
    );
    Ok((durable < commit).then_some(commit))
}
