//! Tests membership changes under load and with a kill at every step, and nodes that must not be admitted.

mod kills;
mod life;
mod refusals;

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use clap::ValueEnum;

use crate::replicas::cluster::Replicas;
use crate::replicas::place::Place;
use crate::replicas::protocol::Membership;
use crate::report::{self, Form, Report};

/// A part of the test.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Nodes join, leave, are removed and replaced, and all restart, under load.
    Run,
    /// A process is killed at each step of a join and of a leave.
    Kills,
    /// Nodes that must not be admitted are refused for the right reason.
    Refusals,
}

pub(crate) fn run(part: Option<Part>, runs: Option<u64>, form: Form) -> Result<bool> {
    report::run("cluster", form, |report| {
        let parts = part.map_or(Part::value_variants().to_vec(), |part| vec![part]);
        report.parts(&parts, |part, report, _| match part {
            Part::Run => life::run(report, runs.unwrap_or(report.form(3, 1))),
            Part::Kills => kills::run(report),
            Part::Refusals => refusals::run(report),
        })
    })
}

/// A cluster without members in a folder of this name.
fn new_cluster(report: &Report, name: &str) -> Result<Replicas> {
    // So that a node that joins late is sent a snapshot.
    let args = ["--every-entries", "1000", "--margin", "100"];
    Replicas::new(&report.dir().join(name), &args)
}

/// Two more, which vote when this ends.
fn two_come(members: &Replicas) -> Result<[Arc<Place>; 2]> {
    let places = [members.join(&[])?, members.join(&[])?];
    for place in &places {
        members.wait_voter(place)?;
    }
    Ok(places)
}

/// Waits until the node in `place` is a member that has caught up, whether it votes or not; gives its id.
fn wait_member(members: &Replicas, place: &Place) -> Result<u64> {
    let id = members.wait_running(place)?;
    members.wait(&format!("node {id} to be a member"), || {
        let all = members.membership().ok()?;
        let is_in = all.members.iter().any(|m| m.id == id && m.healthy);
        (is_in && all.settled).then_some(id)
    })
}

/// Waits until exactly these belong to the cluster, an odd number of them votes, at most one does not, and no change is
/// under way.
fn wait_members(members: &Replicas, ids: &BTreeSet<u64>) -> Result<Membership> {
    let voters = (ids.len() - 1) / 2 * 2 + 1;
    let found = members.wait(&format!("{voters} of {ids:?} to vote"), || {
        let all = members.membership().ok()?;
        let are: BTreeSet<u64> = all.members.iter().map(|member| member.id).collect();
        let vote = all.members.iter().filter(|member| member.votes).count();
        // When a voter has left, an even number of them may remain.
        let enough = vote == voters || vote == ids.len();
        (enough && all.settled && are == *ids).then_some(all)
    });
    found.context("the members")
}
