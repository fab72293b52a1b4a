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
mod members;
mod scene;
mod strangers;
mod tls;

use std::time::Duration;

use anyhow::{Result, bail, ensure};

use crate::replicas::cluster::{Network, Replicas};
use crate::replicas::load::{Pace, proposing};
use crate::report::{self, Form, Report};
use crowd::Crowd;
use forge::{frame, kind};
use scene::{BORROWED, Scene, counted};

/// What goes on while strangers and members are tried.
const PACE: Pace = Pace::new(4, Duration::from_millis(2)).bytes(256);
/// How often each input is sent.
const TIMES: u64 = 100;
/// The same in the short form, for the many cases without TLS.
const TIMES_QUICK: u64 = 20;
/// How many clusters are started to have one that another node leads.
const ATTEMPTS: usize = 20;

pub(crate) fn run(form: Form) -> Result<bool> {
    report::run("wire hostile", form, attack)
}

fn attack(report: &mut Report) -> Result<()> {
    let (replicas, leader) = led_by_other(report)?;
    let leadership = Leadership::of(&replicas)?;
    let half = frame(0, kind::HELLO, 4_072, &[0xc0; 4_000]);
    let crowd = Crowd {
        name: "hostile",
        held: &half,
        attempts: &|number| &b"rAFt"[number % 4..][..1],
    };
    crowd.memory(report, &replicas, leader)?;
    crowd::slow(report, &replicas)?;
    crowd.flood(report, &replicas)?;
    leadership.judge(report, &replicas, "hostile_crowd_elections")?;

    let scene = Scene::borrow(&replicas)?;
    for node in scene.nodes() {
        // From now on this program is that node, to all of them.
        drop(scene.established(node, forge::kind::HELLO)?);
    }
    let leadership = Leadership::of(&replicas)?;
    let nodes = scene.nodes();
    let (tried, seen) = proposing(&replicas, &nodes, &PACE, || try_all(report, &scene));
    let (refused, sent) = tried?;
    report.say(&format!(
        "{} proposals were committed meanwhile",
        seen.committed.len()
    ));
    report
        .figures
        .exactly("hostile_failed_proposals", seen.failed, "count", 0);
    report
        .figures
        .exactly("hostile_refused", refused, "count", sent);
    leadership.judge(report, &replicas, "hostile_elections")?;

    let leadership = Leadership::of(&replicas)?;
    hung::run(report, &scene)?;
    leadership.judge(report, &replicas, "hostile_hung_elections")?;
    survivors(report, &replicas, &nodes, "hostile_hurt")?;
    drop(scene);
    drop(replicas);
    tls::run(report)
}

/// How the nodes are started. The short form runs on machines that are busy with something else, which is to depose nobody
/// either: a message that does so does it at any timeout.
fn patience(report: &Report) -> &'static [&'static str] {
    report.form(&[], &["--election-timeout-ms", "2000"])
}

/// Sends everything; says how much of it was refused by its name, and how much was sent.
fn try_all(report: &mut Report, scene: &Scene<'_>) -> Result<(u64, u64)> {
    let name = format!("raft_peer_messages_total{{peer=\"{BORROWED}\"}}");
    let (mut refused, mut sent) = (0, 0);
    let before = counted(scene.replicas, &name)?;
    let times = report.form(TIMES, TIMES_QUICK);
    for case in strangers::CASES.iter().chain(members::CASES) {
        refused += case.run(scene, report, times)?;
        sent += times;
    }
    let in_core = counted(scene.replicas, &name)? - before;
    report
        .figures
        .exactly("hostile_in_core", in_core, "count", 0);
    Ok((refused, sent))
}

/// A new cluster in which all follow another node than the one whose identity will be borrowed. It has had no other leader: the
/// cases take the term of its first entry for the present one.
fn led_by_other(report: &Report) -> Result<(Replicas, u64)> {
    let dir = report.dir().join("cluster");
    for _ in 0..ATTEMPTS {
        let replicas = Replicas::three(&dir, patience(report), Network::Loopback)?;
        let leader = replicas.start_all()?;
        if leader != BORROWED {
            replicas.wait("all to follow the leader", || {
                let status = |id| replicas.link(id).status().ok();
                let follows = |id| status(id).is_some_and(|status| status.leader == Some(leader));
                replicas.ids().all(follows).then_some(())
            })?;
            return Ok((replicas, leader));
        }
    }
    bail!("node {BORROWED} leads every new cluster")
}

/// Who led, before something was tried.
struct Leadership {
    terms: Vec<(u64, u64)>,
    changes: u64,
}

impl Leadership {
    fn of(replicas: &Replicas) -> Result<Self> {
        let mut terms = Vec::new();
        for id in replicas
            .ids()
            .filter(|id| replicas.place(*id).pid().is_ok())
        {
            terms.push((id, replicas.place(id).status()?.term));
        }
        Ok(Self {
            terms,
            changes: counted(replicas, "raft_leader_changes_total")?,
        })
    }

    /// Whether all is as it was.
    fn judge(self, report: &mut Report, replicas: &Replicas, name: &str) -> Result<()> {
        // Fewer than before are those of a node that has ended, which is as wrong.
        let changes = counted(replicas, "raft_leader_changes_total")?;
        let mut elections = changes.abs_diff(self.changes);
        for (id, term) in self.terms {
            elections += replicas.place(id).status()?.term.abs_diff(term);
        }
        report.figures.exactly(name, elections, "count", 0);
        Ok(())
    }
}

/// The nodes are what they were: no process has ended, none has failed, nothing has panicked.
fn survivors(report: &mut Report, replicas: &Replicas, nodes: &[u64], figure: &str) -> Result<()> {
    let mut hurt = 0;
    for id in nodes {
        let status = replicas.place(*id).status()?;
        if let Some(failure) = status.failure {
            report.fault(&format!("node {id} has failed: {failure}"));
            hurt += 1;
        }
        let log = replicas.place(*id).log();
        let panics = log.lines().filter(|line| line.contains("panicked")).count();
        if panics > 0 {
            report.fault(&format!("node {id}'s log shows {panics} panics"));
            hurt += 1;
        }
    }
    let stopped = replicas.ids().find(|id| !nodes.contains(id));
    ensure!(replicas.leader(stopped).is_some(), "no leader");
    report.figures.exactly(figure, hurt, "count", 0);
    Ok(())
}
