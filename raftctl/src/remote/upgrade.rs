//! `upgrade`: allows the switch to newer versions, and waits for it.
//!
//! Invariants:
//! - A switch cannot be undone, so the nodes get the permission only while their reports show no obstacle.
//! - A node keeps the permission only in memory, so the permission never applies to the next release.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use raft_http::wire::NodeReport;
use raft_http::{Client, ClientError, Method};
use serde_json::Value;

use super::nodes::{self, Candidates};
use super::{Failure, on_each_node, printable};
use crate::out::{Exit, Out};

const PATH: &str = "/v1/node/allow-upgrade";
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

const NO_LEADER: &str = "none of these nodes leads, so the cluster cannot switch: repeat the command with the URLs of all \
                         voters";
const LEADER_IS_BUSY: &str = "the cluster has not switched, because the leader's migrations or a change of the members have \
                              not finished: repeat the command later";

/// The versions of the state machine and of the library.
type Versions = (u32, u32);

pub(super) async fn run(nodes: &[Client], out: &mut Out) -> anyhow::Result<Exit> {
    Candidates::find(nodes).await.map_err(Failure::of_change)?;
    wait_until_possible(nodes).await?;

    let answers = on_each_node(nodes, PATH, out).await?;
    let (machine, library) = wait_for_switch(nodes, answers).await?;
    out.line(format!(
        "The cluster uses version {machine} of the state machine and {library} of the library."
    ))?;
    Ok(Exit::Good)
}

async fn wait_until_possible(nodes: &[Client]) -> Result<(), Failure> {
    let began = Instant::now();
    loop {
        let survey = Survey::of(nodes).await;
        if let Some(refusal) = survey.errors.iter().find(|it| nodes::is_refusal(it)) {
            return Err(Failure::from(refusal.clone()).of_change());
        }

        let Some(obstacle) = survey.obstacle() else {
            return Ok(());
        };
        if began.elapsed() >= TIMEOUT {
            let failure = Failure::new(Exit::Bad, obstacle);
            return Err(failure.with_outcome("This command has not allowed the switch."));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns the new versions. `answers` are the nodes' responses to the permission.
async fn wait_for_switch(nodes: &[Client], mut answers: Vec<Value>) -> anyhow::Result<Versions> {
    let began = Instant::now();
    loop {
        let survey = Survey::of(nodes).await;
        if let Some(used) = survey.used()
            && survey.has_switched()
        {
            return Ok(used);
        }

        let obstacle = survey.obstacle();
        if began.elapsed() >= TIMEOUT {
            let has_reached_leader = answers.iter().any(|answer| answer["is_leader"] == true);
            let otherwise = if has_reached_leader {
                LEADER_IS_BUSY
            } else {
                NO_LEADER
            };
            anyhow::bail!(
                "{}. The listed nodes keep the permission until they restart, so the cluster can still switch by itself",
                printable(obstacle.as_deref().unwrap_or(otherwise))
            );
        }

        // A node that has restarted meanwhile has forgotten the permission.
        if obstacle.is_none() && survey.reports.iter().any(|it| !it.versions.automatic) {
            for (node, answer) in nodes.iter().zip(&mut answers) {
                *answer = node
                    .call(Method::POST, PATH, None)
                    .await
                    .unwrap_or_default();
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// What the listed nodes report at one moment.
#[derive(Default)]
struct Survey {
    reports: Vec<NodeReport>,
    errors: Vec<ClientError>,
}

impl Survey {
    async fn of(nodes: &[Client]) -> Self {
        let ask = async |node: &Client| {
            nodes::node_report(&node.with_timeout(nodes::ANSWER_TIMEOUT)).await
        };

        let mut survey = Self::default();
        for answer in join_all(nodes.iter().map(ask)).await {
            match answer {
                Ok(report) => survey.reports.push(report),
                Err(error) => survey.errors.push(error),
            }
        }
        survey
    }

    fn used(&self) -> Option<Versions> {
        let versions = self.reports.iter().map(|report| &report.versions);
        versions.map(|it| (it.machine, it.library)).max()
    }

    fn wanted(&self) -> Option<Versions> {
        self.reports.iter().map(supported_by).max()
    }

    fn has_switched(&self) -> bool {
        self.used()
            .zip(self.wanted())
            .is_some_and(|(used, wanted)| used >= wanted)
    }

    /// Returns why the command would fail if the nodes had the permission now.
    fn obstacle(&self) -> Option<String> {
        let missing = self.missing_members();
        if !missing.is_empty() && !self.has_switched() {
            return Some(format!(
                "the cluster has not switched, because these members are not connected or run an older program: {}. Start \
                 them with the new program, and repeat the command",
                missing.join(", ")
            ));
        }

        if let Some(error) = self.errors.first() {
            return Some(format!("{error}. Start that node, or leave out its URL"));
        }

        if !self.reports.iter().any(leads) && !self.has_switched() {
            return Some(NO_LEADER.to_owned());
        }

        let unlisted = self.unlisted_holding_voters();
        if !unlisted.is_empty() && !self.has_switched() {
            return Some(format!(
                "the cluster has not switched, because these voters hold the switch: {}. Repeat the command with their \
                 URLs too",
                unlisted.join(", ")
            ));
        }
        None
    }

    fn unlisted_holding_voters(&self) -> Vec<&str> {
        let leader = self.reports.iter().find(|report| leads(report));
        let holding = leader
            .into_iter()
            .flat_map(|leader| &leader.versions.held_by);
        holding
            .filter(|id| self.reports.iter().all(|report| report.id != **id))
            .map(String::as_str)
            .collect()
    }

    /// Returns the members that prevent the switch. The leader makes the switch, so its list counts if it runs the newest
    /// program.
    fn missing_members(&self) -> &[String] {
        self.reports
            .iter()
            .filter(|report| Some(supported_by(report)) == self.wanted())
            .min_by_key(|report| (!leads(report), report.versions.missing.len()))
            .map_or(&[], |report| &report.versions.missing)
    }
}

fn supported_by(report: &NodeReport) -> Versions {
    let versions = &report.versions;
    (versions.supported_machine, versions.supported_library)
}

fn leads(report: &NodeReport) -> bool {
    report.leader.as_ref() == Some(&report.id)
}
