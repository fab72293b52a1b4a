//! `compare`: compares the replicas, and lets an operator trust one of them.
//!
//! Invariant: `--trust` without `--yes` changes nothing.

use std::time::{Duration, Instant};

use raft_http::wire::{ClusterReport, Comparison, MemberReport, MemberState};
use raft_http::{Client, Method};
use serde_json::json;

use super::args::CompareArgs;
use super::nodes::{self, Candidates};
use super::{Failure, printable, resolve, send};
use crate::out::{Exit, Out};
use crate::text;

const PATH: &str = "/v1/compare";
/// The time between two checks of the rebuilds. The first check also waits this long, so that the nodes can learn of
/// the decision.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long raftctl waits for the rebuild of an unreachable member, which may be restarting.
const RESTART_MS: u64 = 30_000;

pub(super) async fn run(
    nodes: &[Client],
    args: &CompareArgs,
    out: &mut Out,
) -> anyhow::Result<Exit> {
    let mut node = Candidates::find(nodes).await?.ready();
    if let Some(member) = &args.trust {
        let trusted = resolve(node, member).await?;
        let before = report(nodes).await.map_err(Failure::of_change)?;
        if !args.yes {
            return preview(&before, &trusted, out);
        }

        let body = Some(json!({ "trust": trusted }));
        let answer = send(node, Method::POST, PATH, body, args.timeout).await?;
        let found = serde_json::from_value(answer)?;

        // The comparison may have found damage.
        let after = report(nodes).await.unwrap_or(before);
        let wrong = members_to_rebuild(&after, Some(&found), &trusted);
        out.line(printable(&format!(
            "Node {trusted} is trusted. Nodes that rebuild their states: {}.",
            list(&wrong)
        )))?;
        out.finish()?;

        if !wait_for_rebuilds(nodes, &wrong, args.timeout).await {
            out.line("The rebuilds have not finished within --timeout. They continue.")?;
        }

        // A `Failure` would say that the command had no effect.
        let candidates = Candidates::find(nodes).await.map_err(not_confirmed)?;
        node = candidates.ready();
    }

    let found = node
        .with_timeout(args.timeout)
        .call::<Comparison>(Method::POST, PATH, None)
        .await
        .map_err(|error| match args.trust {
            Some(_) => not_confirmed(error.into()),
            None => Failure::from(error).into(),
        })?;
    out.json(|| json!(found))?;
    print(&found, out)?;

    let has_pending_rebuild = |report: ClusterReport| report.members.iter().any(needs_rebuild);
    let is_healthy = |report: ClusterReport| {
        report
            .members
            .iter()
            .all(|member| member.state == MemberState::Healthy)
    };
    let advice = match found.verdict.as_str() {
        "equal" => return Ok(Exit::Good),
        "tie" | "minority_differs" if args.trust.is_some() => {
            "\nThe replicas still differ. A node that cannot restore the trusted state keeps its own, and its log says why.\n\
             A state machine that is not deterministic also causes a new difference."
        }
        "tie" | "minority_differs" => {
            "\nNo state was changed, and the nodes' answers can differ. Do not replace a node: it may have the only right state.\n\
             Find out which node is right, and run `raftctl compare --trust NODE`."
        }
        _ if report(nodes).await.is_ok_and(has_pending_rebuild) => {
            "\nA node that is outvoted or has a damaged database waits for a decision. See `raftctl status`, find out which\n\
             node is right, and run `raftctl compare --trust NODE`."
        }
        _ if report(nodes).await.is_ok_and(is_healthy) => {
            "\nAll nodes serve. If they run different releases, compare again when the upgrade is complete."
        }
        _ => "\nCheck these nodes with `raftctl status`, and compare again when they serve.",
    };
    out.line(advice)?;
    Ok(Exit::Degraded)
}

fn not_confirmed(failure: Failure) -> anyhow::Error {
    anyhow::anyhow!(
        "the node is trusted, but the result is not confirmed, so run `raftctl compare` later: {failure}"
    )
}

async fn report(nodes: &[Client]) -> Result<ClusterReport, Failure> {
    Ok(nodes::clusters(nodes).await?[0].report().clone())
}

/// Says what trusting a node would do, according to the last comparison.
fn preview(report: &ClusterReport, trusted: &str, out: &mut Out) -> anyhow::Result<Exit> {
    let can_be_trusted =
        |it: &MemberReport| it.id == trusted && it.votes && it.state != MemberState::Unreachable;
    anyhow::ensure!(
        report.members.iter().any(can_be_trusted),
        "cannot trust node {trusted}, because it is not a running voter"
    );

    let is_damaged = |it: &MemberReport| it.id == trusted && it.database_damaged == Some(true);
    anyhow::ensure!(
        !report.members.iter().any(is_damaged),
        "cannot trust node {trusted}, because its database is damaged"
    );

    let waits = |member: &MemberReport| {
        member.id == trusted
            && (member.too_old == Some(true) || member.waits_at_removed_variant == Some(true))
    };
    anyhow::ensure!(
        !report.members.iter().any(waits),
        "cannot trust node {trusted}, because it cannot apply its log"
    );

    let last = report.comparison.as_ref();
    let wrong = members_to_rebuild(report, last, trusted);
    out.json(
        || json!({ "dry_run": true, "trust": trusted, "rebuild": wrong, "comparison": last }),
    )?;
    out.line(printable(&format!(
        "Nodes that are known to differ from node {trusted}: {}.",
        list(&wrong)
    )))?;
    out.line(
        "After a new comparison, each node that differs would stop serving, set its state aside, and receive the trusted one.\n\
         If that node's state differs, a rebuild drops its log, and ends its cursors that are behind.\n\
         Nothing was changed. To do this, add --yes.",
    )?;
    Ok(Exit::NotDone)
}

/// Whether a member is rebuilt after a decision even if it cannot be compared.
fn needs_rebuild(member: &MemberReport) -> bool {
    member.outvoted == Some(true) || member.damaged == Some(true)
}

fn members_to_rebuild<'a>(
    report: &'a ClusterReport,
    found: Option<&Comparison>,
    trusted: &str,
) -> Vec<&'a str> {
    let compared = |id: &str| {
        found?
            .members
            .iter()
            .find(|member| member.id == id && member.missing.is_none())
    };

    let program =
        |it: &'a MemberReport| (it.machine_version, it.library_version, &it.missing_variants);
    let trusted_program = report
        .members
        .iter()
        .find(|it| it.id == trusted)
        .map(program);
    let waits = |it: &'a MemberReport| {
        it.waits_at_removed_variant == Some(true) && Some(program(it)) == trusted_program
    };

    let awaits_rebuild = |member: &'a MemberReport| {
        member.state != MemberState::Unreachable && (needs_rebuild(member) || waits(member))
    };
    let is_trusted_outvoted = report
        .members
        .iter()
        .any(|member| member.id == trusted && member.outvoted == Some(true));

    // Ignored responses cause a rebuild only if there is nothing to repair.
    let has_damage = report
        .members
        .iter()
        .any(|member| member.database_damaged == Some(true));
    let counts_responses = found.is_some_and(|it| it.verdict == "equal") && !has_damage;

    let is_wrong = |member: &&'a MemberReport| match (compared(&member.id), compared(trusted)) {
        (Some(own), Some(right)) if counts_responses => {
            own.ignored_responses != right.ignored_responses
        }
        (Some(own), Some(right)) => own.parts != right.parts,
        (None, _) if awaits_rebuild(member) => true,
        // A node that waits for a rebuild is trusted without a comparison.
        _ => is_trusted_outvoted,
    };

    report
        .members
        .iter()
        .filter(is_wrong)
        .map(|member| member.id.as_str())
        .filter(|id| *id != trusted)
        .collect()
}

/// Waits until the members `ids` serve requests again or are gone. Returns `false` after `timeout`.
async fn wait_for_rebuilds(nodes: &[Client], ids: &[&str], timeout: Duration) -> bool {
    let is_done = |member: &MemberReport| {
        let serves = member.state == MemberState::Healthy && member.outvoted != Some(true);
        let is_gone = member.unreachable_ms.is_some_and(|ms| ms > RESTART_MS);
        serves || is_gone || !ids.contains(&member.id.as_str())
    };

    let started = Instant::now();
    while started.elapsed() < timeout {
        tokio::time::sleep(POLL_INTERVAL).await;
        if let Ok(report) = report(nodes).await
            && report.members.iter().all(is_done)
        {
            return true;
        }
    }
    false
}

fn list(ids: &[&str]) -> String {
    if ids.is_empty() {
        "none".to_owned()
    } else {
        ids.join(", ")
    }
}

fn print(found: &Comparison, out: &mut Out) -> anyhow::Result<()> {
    out.line(printable(&found.summary))?;

    let mut rows = Vec::new();
    for member in &found.members {
        let id = &member.id;
        if let Some(why) = &member.missing {
            out.line(printable(&format!("Node {id} was not compared: {why}.")))?;
        } else if member.is_copy && found.verdict != "equal" {
            out.line(printable(&format!(
                "Node {id} does not count, because it has received its state from another node, or could not read a part of the log."
            )))?;
        }
        for (name, part) in &member.parts {
            rows.push([
                name.clone(),
                id.clone(),
                part.rows.to_string(),
                format!("{:.8}", part.hash),
            ]);
        }
    }

    rows.sort_by(|a, b| a[0].cmp(&b[0]));
    if !rows.is_empty() {
        let table = text::table(["PART", "NODE", "ROWS", "HASH"], rows.into_iter());
        out.line(format!("\n{table}"))?;
    }
    Ok(())
}
