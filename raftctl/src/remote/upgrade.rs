//! `upgrade`: allows the switch to newer versions, and waits for it.
//!
//! Invariant: a node keeps the permission only in memory, so the permission never applies to the next release.

use std::time::{Duration, Instant};

use raft_http::{Client, Method};
use serde_json::Value;

use super::{nodes, on_each_node, printable};
use crate::out::{Exit, Out};

const PATH: &str = "/v1/node/allow-upgrade";
const TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

pub(super) async fn run(nodes: &[Client], out: &mut Out) -> anyhow::Result<Exit> {
    let mut answers = on_each_node(nodes, PATH, out).await?;

    let began = Instant::now();
    loop {
        // This route needs only the permission `admin`.
        let mut reports = Vec::new();
        let mut is_any_silent = false;
        for node in nodes {
            match nodes::node_report(&node.with_timeout(nodes::ANSWER_TIMEOUT)).await {
                Ok(report) => reports.push(report),
                Err(error) if error.problem().is_none() => is_any_silent = true,
                Err(_) => {}
            }
        }

        let versions = reports.iter().map(|it| &it.versions);
        let wanted = versions
            .clone()
            .map(|it| (it.supported_machine, it.supported_library))
            .max();
        let used = versions.clone().map(|it| (it.machine, it.library)).max();

        // Nodes of early releases refuse to give a report to an administrator.
        if used.is_none() && !is_any_silent && answers.iter().any(|it| it["is_leader"] == true) {
            return Ok(Exit::Good);
        }
        if let Some((machine, library)) = used
            && wanted.is_none_or(|wanted| (machine, library) >= wanted)
        {
            out.line(format!("The cluster uses version {machine} of the state machine and {library} of the library."))?;
            return Ok(Exit::Good);
        }

        if began.elapsed() >= TIMEOUT {
            let missing: &[String] = versions
                .filter(|node| Some((node.supported_machine, node.supported_library)) == wanted)
                .map(|node| node.missing.as_slice())
                .min_by_key(|missing| missing.len())
                .unwrap_or_default();
            anyhow::bail!(
                "{}. The listed nodes keep the permission until they restart, so the cluster can still switch by itself",
                printable(&explain(missing, &answers))
            );
        }

        tokio::time::sleep(POLL_INTERVAL).await;
        // A node that has restarted meanwhile has forgotten the permission.
        if reports.iter().any(|report| !report.versions.automatic) {
            for (node, answer) in nodes.iter().zip(&mut answers) {
                *answer = node
                    .call(Method::POST, PATH, None)
                    .await
                    .unwrap_or_default();
            }
        }
    }
}

fn explain(missing: &[String], answers: &[Value]) -> String {
    if !missing.is_empty() {
        format!(
            "the cluster has not switched, because these members are not connected or run an older program: {}. Start them \
             with the new program, and repeat the command",
            missing.join(", ")
        )
    } else if answers.iter().all(|answer| answer["is_leader"] != true) {
        "none of these nodes leads, so the cluster does not switch yet: repeat the command with the URLs of all voters".to_owned()
    } else {
        "the cluster has not switched, because the leader's migrations or a change of the members have not finished: repeat \
         the command later"
            .to_owned()
    }
}
