//! Tests membership changes under load, membership changes with a process killed at each step, the refusal of nodes
//! that must not join, and the start from a list of addresses.

mod kills;
mod lifecycle;
mod refusals;
mod start;

use std::sync::Arc;

use anyhow::Result;
use clap::ValueEnum;

use crate::replicas::cluster::Replicas;
use crate::replicas::protocol::Membership;
use crate::replicas::slot::Slot;
use crate::report::{self, Report, RunOptions};

/// The test scenarios of `harness cluster`, which can be run separately.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Scenario {
    /// Nodes join, leave, are removed and replaced, and all restart, under load.
    Run,
    /// A process is killed at each step of a join and of a leave.
    Kills,
    /// Nodes that must not be admitted are refused for the right reason.
    Refusals,
    /// One command founds a cluster, restarts its nodes, and brings back nodes that lost their folders.
    Start,
}

pub(crate) fn run_membership_tests(
    part: Option<Scenario>,
    runs: Option<u64>,
    options: RunOptions,
) -> Result<bool> {
    report::run("cluster", options, |report| {
        let parts = part.map_or(Scenario::value_variants().to_vec(), |part| vec![part]);
        report.run_scenarios(&parts, |part, report, random| match part {
            Scenario::Run => {
                lifecycle::test_life_cycles(report, runs.unwrap_or(report.full_or_quick(3, 1)))
            }
            Scenario::Kills => kills::test_kills_at_each_step(report),
            Scenario::Refusals => refusals::test_refusals(report),
            Scenario::Start => start::test_start_command(report, random),
        })
    })
}

/// Creates a cluster without members in the subfolder `name`.
fn new_cluster(report: &Report, name: &str) -> Result<Replicas> {
    // Snapshot often, so that a node that joins late needs a snapshot.
    let mut args = vec!["--every-entries", "1000", "--margin", "100"];
    args.extend(report.stable_leader_args());
    Replicas::new(&report.dir().join(name), &args)
}

/// Joins two more nodes, and waits until both are voters.
fn join_two_voters(members: &Replicas) -> Result<[Arc<Slot>; 2]> {
    let slots = [members.join(&[])?, members.join(&[])?];
    for slot in &slots {
        members.wait_voter(slot)?;
    }
    Ok(slots)
}

/// Waits until the node in `slot` is a voter or learner that has caught up, and returns its id.
fn wait_healthy_member(members: &Replicas, slot: &Slot) -> Result<u64> {
    let id = members.wait_running(slot)?;
    let is_healthy = |all: &Membership| all.members.iter().any(|m| m.id == id && m.healthy);
    members.wait_stable_membership(&format!("node {id} to be a member"), is_healthy)?;
    Ok(id)
}

/// Waits until the node in `slot` learns that it was removed, and then kills it.
fn kill_when_removed(members: &Replicas, slot: &Slot) -> Result<()> {
    members.wait_status(slot, "to learn of its removal", |status| status.is_removed)?;
    slot.kill()
}
