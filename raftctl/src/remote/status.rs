//! `status`, `members` and `watch`: the report of a cluster, with the verdict first.

use std::collections::BTreeSet;
use std::io::{IsTerminal as _, stdout};
use std::time::{Duration, UNIX_EPOCH};

use raft_http::Client;
use raft_http::wire::{MemberReport, describe_secrets};
use serde_json::{Value, json};

use super::args::Urgency;
use super::nodes::{self, Cluster};
use super::printable;
use super::warnings::{Warnings, describe_missing_leaders};
use crate::out::{Exit, Out};
use crate::text::{self, duration, table};

/// The maximum number of events in the text output. `--json` has all of them.
const SHOWN_EVENTS: usize = 8;
/// Values at least this old are shown with their age. Nodes reuse a report for up to a second.
const OLD_AFTER_MS: u64 = 2000;
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
const CLEAR_SCREEN: &str = "\x1b[H\x1b[2J";

pub(super) async fn status(
    nodes: &[Client],
    fail_on: Option<Urgency>,
    out: &mut Out,
) -> anyhow::Result<Exit> {
    let clusters = nodes::clusters(nodes).await?;
    let (text, value) = describe_all(&clusters);
    out.json(|| value)?;
    out.line(text)?;

    let [cluster] = &clusters[..] else {
        return Ok(Exit::Unavailable);
    };
    let report = cluster.report();
    let is_healthy = |member: &MemberReport| {
        let condition = member.condition.as_ref();
        condition.is_some_and(|condition| condition.kind == "healthy")
    };
    let differs = cluster
        .0
        .iter()
        .any(|(_, it)| it.node.replicas_differ == Some(true));

    let has_warning = fail_on.is_some_and(|threshold| Warnings::of(cluster).reach(threshold));

    let unasked = if fail_on.is_some() {
        nodes
            .iter()
            .map(Client::url)
            .find(|url| !cluster.urls().contains(url))
    } else {
        None
    };
    if let Some(url) = unasked {
        eprintln!("raftctl: {url} does not answer, or refuses the request");
    }

    let needs_attention = differs || has_warning || unasked.is_some();
    if report.node.leader.is_none() || report.tolerance.healthy < report.tolerance.needed {
        Ok(Exit::Unavailable)
    } else if report.members.iter().all(is_healthy) && !needs_attention {
        Ok(Exit::Good)
    } else {
        Ok(Exit::Degraded)
    }
}

pub(super) async fn members(nodes: &[Client], out: &mut Out) -> anyhow::Result<Exit> {
    let clusters = nodes::clusters(nodes).await?;
    nodes::check_same(&clusters)?;
    let report = clusters[0].report();
    out.json(|| json!({ "verdict": report.verdict, "members": report.members }))?;

    let rows = report.members.iter().map(|member| {
        let versions = match (member.machine_version, member.library_version) {
            (Some(machine), Some(library)) => Some(format!("machine {machine}, library {library}")),
            _ => None,
        };
        [
            member.id.clone(),
            member.role.clone(),
            state(member),
            member.priority.to_string(),
            member.address.clone(),
            or_dash(member.url.as_ref()),
            or_dash(versions),
        ]
    });
    let table = table(
        [
            "ID", "ROLE", "STATE", "PRIORITY", "ADDRESS", "URL", "SUPPORTS",
        ],
        rows,
    );
    out.line(format!("{}\n\n{table}", printable(&report.verdict)))?;
    Ok(Exit::Good)
}

/// Shows the status repeatedly. Keeps trying while no node answers, but fails if the first request is rejected.
pub(super) async fn watch(nodes: &[Client], out: &mut Out) -> anyhow::Result<Exit> {
    let is_terminal = stdout().is_terminal();
    let mut printed = None;
    loop {
        let (state, text, value) = match nodes::clusters(nodes).await {
            Ok(clusters) => {
                let (text, value) = describe_all(&clusters);
                (clusters.iter().map(watched_state).collect(), text, value)
            }
            Err(failure) if printed.is_none() && failure.is_rejection() => {
                return Err(failure.into());
            }
            Err(failure) => (
                json!(null),
                format!("No node answers: {failure}"),
                failure.json(),
            ),
        };

        if is_terminal || printed.as_ref() != Some(&state) {
            out.json(|| value)?;
            if is_terminal {
                out.line(format!("{CLEAR_SCREEN}{text}"))?;
            } else if printed.is_none() {
                out.line(text)?;
            } else {
                out.line(format!("\n\n{text}"))?;
            }
            out.finish()?;
        }

        printed = Some(state);
        tokio::time::sleep(WATCH_INTERVAL).await;
    }
}

/// Returns the values that `watch` compares when it writes to a pipe. It prints the status again if one changes.
fn watched_state(cluster: &Cluster<'_>) -> Value {
    let report = cluster.report();
    let members: Vec<_> = report
        .members
        .iter()
        .map(|member| {
            let kind = member.condition.as_ref().map(|it| &it.kind);
            (
                &member.id,
                &member.role,
                member.state,
                kind,
                member.priority,
            )
        })
        .collect();
    let last_event = report
        .history
        .last()
        .map(|event| (&event.kind, &event.node, event.term));

    json!([
        report.verdict,
        members,
        last_event,
        report.comparison.as_ref().map(|it| &it.verdict),
        Warnings::of(cluster).kinds(),
        describe_secrets(&cluster.own_member_reports())
    ])
}

/// Returns the status as text and as JSON. The JSON is the report of the first cluster, with additional fields.
fn describe_all(clusters: &[Cluster<'_>]) -> (String, Value) {
    let mut value = json!(clusters[0].report());
    Warnings::of(&clusters[0]).add_to(&mut value);

    let Err(failure) = nodes::check_same(clusters) else {
        return (describe(&clusters[0]), value);
    };

    let mut text = format!("Error: {failure}.");
    for cluster in clusters {
        let urls = cluster.urls().join(",");
        text += &format!("\n\n== The cluster at {urls}\n\n{}", describe(cluster));
    }

    let to_json =
        |cluster: &Cluster<'_>| json!({ "urls": cluster.urls(), "report": cluster.report() });
    value["error"] = failure.to_string().into();
    value["clusters"] = clusters.iter().map(to_json).collect();
    (text, value)
}

/// Describes the versions, the missing variants, the labels, the secrets and the last comparison. For each listed node,
/// also describes the size of its database, how far its log reaches back, and when its background check last
/// finished.
fn describe_details(cluster: &Cluster<'_>) -> String {
    let report = cluster.report();
    let nodes = cluster.0.iter().map(|(_, report)| &report.node);

    // A node whose program is too old has not applied the latest switch.
    let (machine, library) = nodes
        .clone()
        .map(|node| (node.versions.machine, node.versions.library))
        .max()
        .unwrap_or_default();
    let mut lines = vec![format!(
        "Version in use: machine {machine}, library {library}"
    )];

    let mut add = |title: &str, items: Vec<String>| {
        if !items.is_empty() {
            lines.push(printable(&format!("{title}: {}", items.join(", "))));
        }
    };

    let holding = report.node.versions.held_by.iter();
    add(
        "Switch held by",
        holding.map(|id| format!("node {id}")).collect(),
    );

    for member in &report.members {
        // Only a node that has a variant knows who lacks it.
        let missing: BTreeSet<_> = cluster
            .0
            .iter()
            .flat_map(|(_, report)| &report.members)
            .filter(|view| view.id == member.id)
            .flat_map(|view| view.missing_variants.clone())
            .collect();
        add(
            &format!("Commands that node {} lacks", member.id),
            missing.into_iter().collect(),
        );

        let labels = member
            .labels
            .iter()
            .filter(|(name, _)| *name != "url")
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        add(&format!("Labels of node {}", member.id), labels);
    }

    let secrets = describe_secrets(&cluster.own_member_reports());
    add("Secret", secrets.into_iter().collect());

    let sizes = nodes.clone().filter_map(|node| {
        let size = text::size(node.database_bytes?);
        Some(format!("{size} on node {}", node.id))
    });
    add("Database", sizes.collect());

    let logs = nodes.clone().filter_map(|node| {
        let age = duration(node.log_age_ms?);
        Some(format!("{age} on node {}", node.id))
    });
    add("The log reaches back", logs.collect());

    let checks = nodes.map(|node| match node.checked_ago_ms {
        Some(age) => format!("{} ago on node {}", duration(age), node.id),
        None => format!("not yet on node {}", node.id),
    });
    add("Checked for damage", checks.collect());

    if let Some(comparison) = &report.comparison {
        let age = report
            .comparison_age_ms
            .map(|age| format!(", {} ago", duration(age)))
            .unwrap_or_default();
        add(
            &format!("Last comparison{age}"),
            vec![comparison.summary.clone()],
        );
    }

    lines.join("\n")
}

fn describe(cluster: &Cluster<'_>) -> String {
    let report = cluster.report();
    let node = &report.node;

    let rows = report.members.iter().map(|member| {
        let milliseconds =
            |value: Option<f64>| or_dash(value.map(|value| format!("{value:.1} ms")));
        let age = match member.age_ms {
            Some(age) if age >= OLD_AFTER_MS => format!("({} ago)", duration(age)),
            _ => String::new(),
        };
        [
            member.id.clone(),
            member.role.clone(),
            state(member),
            or_dash(member.lag),
            milliseconds(member.round_trip_ms),
            or_dash(member.applied),
            milliseconds(member.disk_sync_ms),
            member.address.clone(),
            age,
        ]
    });

    let mut lines = vec![printable(&report.verdict), printable(&report.reason)];
    let warnings = Warnings::of(cluster).lines();
    let advice = describe_missing_leaders(cluster);
    lines.extend(warnings.iter().chain(&advice).map(|line| printable(line)));
    lines.retain(|line| !line.is_empty());

    let mut parts = vec![
        lines.join("\n"),
        table(
            [
                "ID",
                "ROLE",
                "STATE",
                "LAG",
                "PING",
                "APPLIED",
                "DISK SYNC",
                "ADDRESS",
                "",
            ],
            rows,
        ),
        describe_details(cluster),
    ];

    let events = &report.history[report.history.len().saturating_sub(SHOWN_EVENTS)..];
    let rows = events.iter().map(|event| {
        let length = event
            .duration_ms
            .map(|length| format!(" ({})", duration(length)))
            .unwrap_or_default();
        let age = duration(report.time_ms.saturating_sub(event.time_ms));
        [
            age,
            event.kind.replace('_', " "),
            event.node.clone(),
            format!("{}{length}", event.cause),
        ]
    });
    if !events.is_empty() {
        parts.push(table(["AGO", "EVENT", "NODE", "CAUSE"], rows));
    }

    // humantime cannot print a time after the year 9999.
    let time = UNIX_EPOCH + Duration::from_millis(report.time_ms.min(250_000_000_000_000));
    let name = node
        .cluster_name
        .as_ref()
        .map(|name| format!(" ({name})"))
        .unwrap_or_default();
    parts.push(printable(&format!(
        "Cluster {:.8}{name}, term {}, commit {}, as seen by node {} at {}",
        or_dash(node.cluster.as_ref()),
        node.term,
        report.commit,
        node.id,
        humantime::format_rfc3339_seconds(time),
    )));
    parts.join("\n\n")
}

/// Returns the label of a member's condition, which every supported server reports.
fn state(member: &MemberReport) -> String {
    match &member.condition {
        Some(condition) => condition.label.clone(),
        None => "unknown: the server is too old".to_owned(),
    }
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}
