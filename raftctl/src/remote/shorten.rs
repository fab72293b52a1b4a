//! `snapshot --shorten-log`: removes the old log entries on all members.
//!
//! Invariants:
//! - Without `--yes`, nothing changes.
//! - Entries are removed only up to an index at which the replicas of all members were equal.
//! - No node removes anything before all members have accepted a dry run.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use raft_http::wire::{ClusterReport, Code, Comparison, Effect, Json, MemberState};
use raft_http::{Client, ClientError, Method};
use serde_json::{Value, json};

use super::{Failure, SNAPSHOT_TIMEOUT, nodes, print_answer, printable};
use crate::out::{Exit, Out};

const PATH: &str = "/v1/node/shorten-log";
/// How long the nodes get to reach the entry of the comparison, and their cursors the last command before it.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A member of the cluster, and the listed URL at which it answers.
struct Member {
    id: String,
    node: Client,
}

pub(super) async fn run(nodes: &[Client], yes: bool, out: &mut Out) -> anyhow::Result<Exit> {
    // A comparison can take minutes, so the obstacles that need none are reported first.
    let members = find_members(nodes).await.map_err(unchanged)?;
    for member in &members {
        let checked = dry_run(member, 0).await;
        checked.map_err(|error| unchanged(refusal(member, error)))?;
    }
    if !yes {
        return preview(&members, out);
    }

    let found = compare(&members[0].node).await.map_err(unchanged)?;
    let through = found.index;
    out.line(printable(&found.summary))?;
    out.finish()?;

    // The cluster can have changed during the comparison.
    let members = find_members(nodes).await.map_err(unchanged)?;
    wait_for_cursors(&members, through)
        .await
        .map_err(unchanged)?;

    out.line("Each member now takes a snapshot, which can take minutes. If you interrupt this, repeat the command.")?;
    out.finish()?;
    for member in &members {
        shorten(member, through, out).await?;
    }
    out.line("Make a new backup now, because the earlier ones no longer connect to the log.")?;
    Ok(Exit::Good)
}

fn unchanged(mut failure: Failure) -> Failure {
    failure.effect = Effect::None;
    failure.with_outcome("This command has shortened no log.")
}

fn preview(members: &[Member], out: &mut Out) -> anyhow::Result<Exit> {
    let ids: Vec<_> = members.iter().map(|member| member.id.as_str()).collect();
    out.json(|| json!({ "dry_run": true, "members": ids }))?;
    out.line(printable(&format!(
        "These members would remove all applied commands from their logs: {}.",
        ids.join(", ")
    )))?;
    out.line(
        "First, the replicas would be compared, and the cursors would have to catch up.\n\
         Afterwards, subscribers cannot receive the removed commands, and only a backup that has them can undo them.\n\
         Nothing was changed. To do this, make a backup, and add --yes.",
    )?;
    Ok(Exit::NotDone)
}

/// Returns all members, of which there is at least one. Fails unless each of them is healthy and has a listed URL.
async fn find_members(nodes: &[Client]) -> Result<Vec<Member>, Failure> {
    let clusters = nodes::clusters(nodes).await?;
    nodes::check_same(&clusters)?;
    let report = clusters[0].report();
    check_health(report)?;

    // `clusters` waits only briefly for the slower nodes, but here every member counts.
    let ask =
        async |node: &Client| nodes::node_report(&node.with_timeout(nodes::ANSWER_TIMEOUT)).await;
    let answers = join_all(nodes.iter().map(ask)).await;

    let mut members = Vec::new();
    for member in &report.members {
        let id = member.id.clone();
        let position = answers.iter().position(|answer| {
            answer
                .as_ref()
                .is_ok_and(|node| node.id == id && node.cluster == report.node.cluster)
        });
        let Some(position) = position else {
            let message = format!(
                "node {id} answers at none of these URLs. Check that it runs, and list all members, because any of them can \
                 send its log to a new node"
            );
            return Err(Failure::new(Exit::Bad, message));
        };

        let node = nodes[position].clone();
        members.push(Member { id, node });
    }
    Ok(members)
}

fn check_health(report: &ClusterReport) -> Result<(), Failure> {
    if report.node.leader.is_none() || report.members.is_empty() {
        let message = "the cluster has no leader: see `raftctl status`";
        return Err(Failure::new(Exit::Bad, message));
    }

    let unhealthy = report
        .members
        .iter()
        .find(|member| member.state != MemberState::Healthy || member.damaged == Some(true));
    match unhealthy {
        Some(member) => {
            let id = &member.id;
            let message = format!("node {id} is not healthy: see `raftctl status`");
            Err(Failure::new(Exit::Bad, message))
        }
        None => Ok(()),
    }
}

/// Compares the replicas, and fails unless all of them are known to be equal.
async fn compare(node: &Client) -> Result<Comparison, Failure> {
    let found: Comparison = node
        .with_timeout(SNAPSHOT_TIMEOUT)
        .call(Method::POST, "/v1/compare", None)
        .await?;

    match doubt(&found) {
        Some(doubt) => Err(Failure::new(Exit::Bad, doubt)),
        None => Ok(found),
    }
}

/// Returns why a comparison does not show that all replicas are equal.
fn doubt(found: &Comparison) -> Option<String> {
    if found.verdict != "equal" {
        return Some(format!(
            "{} `raftctl compare` says what to do",
            found.summary
        ));
    }

    // The verdict needs only the voters.
    for member in &found.members {
        if let Some(why) = &member.missing {
            return Some(format!("node {} was not compared: {why}", member.id));
        }
    }

    // The verdict ignores the responses while `compare_responses` is off. Without a fingerprint, they are all there is.
    let responses: Vec<_> = found
        .members
        .iter()
        .map(|member| &member.ignored_responses)
        .collect();
    let responses_differ = responses.windows(2).any(|pair| pair[0] != pair[1]);
    if !found.covers_state && responses_differ {
        let doubt = "the state machine has no fingerprint, and the nodes' responses have differed: follow \
                     docs/compare.md#turn-the-comparison-on-again";
        return Some(doubt.to_owned());
    }
    None
}

/// Waits until every member would accept the request.
async fn wait_for_cursors(members: &[Member], through: u64) -> Result<(), Failure> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    for member in members {
        while let Err(error) = dry_run(member, through).await {
            if error.code() != Some(Code::Conflict) || Instant::now() >= deadline {
                return Err(refusal(member, error));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

async fn dry_run(member: &Member, through: u64) -> Result<Value, ClientError> {
    let body = Json::new(&json!({ "through": through })).ok();
    member
        .node
        .with_timeout(nodes::ANSWER_TIMEOUT)
        .call(Method::POST, &format!("{PATH}?dry_run=true"), body.as_ref())
        .await
}

async fn shorten(member: &Member, through: u64, out: &mut Out) -> anyhow::Result<()> {
    let body = Json::new(&json!({ "through": through }))?;
    let node = member.node.with_timeout(SNAPSHOT_TIMEOUT);

    match node.call::<Value>(Method::POST, PATH, Some(&body)).await {
        Ok(mut answer) => {
            if let Some(fields) = answer.as_object_mut() {
                fields.insert("url".to_owned(), node.url().into());
            }
            print_answer(&answer, out)
        }
        Err(error) => {
            let mut failure = refusal(member, error);
            // Other members can have shortened their logs already.
            failure.effect = Effect::Unknown;
            let outcome = "Some members may still have their old entries, so correct the cause, and repeat the command. Then make a new backup.";
            Err(failure.with_outcome(outcome).into())
        }
    }
}

/// Describes why `member` has not accepted a request.
fn refusal(member: &Member, error: ClientError) -> Failure {
    let id = &member.id;
    if error.code() == Some(Code::Busy) {
        let message = format!(
            "node {id} is busy, and may still be shortening its log for an earlier command: try again later"
        );
        return Failure::new(Exit::Bad, message);
    }

    let mut failure = Failure::from(error);
    failure.message = printable(&format!("node {id}: ")) + &failure.message;
    failure
}

#[cfg(test)]
mod tests {
    use raft_http::wire::ComparedMember;

    use super::*;

    #[test]
    fn a_learner_that_was_not_compared_is_a_doubt() {
        let mut found = Comparison::default();
        found.verdict = "equal".to_owned();
        found.members = vec![ComparedMember::default(); 2];
        assert_eq!(doubt(&found), None);

        found.members[1].id = "4".to_owned();
        found.members[1].missing = Some("it is behind".to_owned());
        assert_eq!(
            doubt(&found).unwrap(),
            "node 4 was not compared: it is behind"
        );
    }
}
