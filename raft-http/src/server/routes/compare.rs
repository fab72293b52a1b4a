//! The route that compares the replicas, and the description of a comparison.

use raft_actor::comparison::{CompareError, ComparedMember, Comparison, PartHash, Verdict};
use serde::de::IgnoredAny;
use utoipa_axum::routes;

use super::Routes;
use super::admin::{optional_json, parse_id};
use crate::server::node::Node;
use crate::server::protocol::{Body, Nothing, Query, Reply, invalid};
use crate::wire::{self, Code, CompareReplicas, Problem};

/// A summary names at most this many parts.
const MAX_NAMED_PARTS: usize = 5;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(compare_replicas))
}

/// Compare the replicas
///
/// The response comes when each node has read its whole state, which can take minutes. If the client disconnects, the
/// comparison continues, and `/v1/cluster` has the result. With `trust`, the response describes the states before their
/// rebuilds.
#[utoipa::path(
    post,
    path = "/v1/compare",
    request_body(content = Option<CompareReplicas>),
    responses((status = 200, description = "The result, also if the replicas differ", body = wire::Comparison)),
)]
async fn compare_replicas(
    node: Node,
    _: Query<Nothing>,
    body: Body,
) -> Result<Reply<wire::Comparison>, Problem> {
    // serde would read `["2"]` as `{"trust": "2"}`, which rebuilds the other nodes.
    if body
        .json()
        .is_ok_and(|items: Vec<IgnoredAny>| !items.is_empty())
    {
        return Err(invalid(
            "the body is an array, but must be empty or an object. A comparison covers all nodes",
        ));
    }

    let request: Option<CompareReplicas> = optional_json(&body)?;
    let trusted = request.and_then(|request| request.trust);

    let (found, was_outvoted) = match trusted.as_deref().map(parse_id).transpose()? {
        None => (node.raft.compare().await, false),
        Some(id) => {
            let members = node.raft.local_report().await?.members;
            let was_outvoted = members
                .iter()
                .any(|member| member.id == id && member.is_outvoted);
            (node.raft.trust(id).await, was_outvoted)
        }
    };

    let code = |error: &CompareError| match error {
        CompareError::Busy => Code::Busy,
        // Trusting a node that is being rebuilt takes effect before the comparison, so the request may have had an effect.
        _ if was_outvoted => Code::OutcomeUnknown,
        CompareError::NoLeader | CompareError::NodeEnded if trusted.is_some() => {
            Code::OutcomeUnknown
        }
        CompareError::NoLeader => Code::NoLeader,
        CompareError::NodeEnded => Code::ShuttingDown,
        _ => Code::Conflict,
    };
    let comparison = found.map_err(|error| Problem::new(code(&error), error))?;
    Ok(Reply(describe(&comparison)))
}

pub(super) fn describe(found: &Comparison) -> wire::Comparison {
    let (verdict, text) = match found.verdict {
        Verdict::Equal => ("equal", "the replicas are equal".to_owned()),
        Verdict::MinorityDiffers => (
            "minority_differs",
            format!("a minority differs in {}", differences(found)),
        ),
        Verdict::Tie => (
            "tie",
            format!(
                "the replicas differ in {}. No majority agrees",
                differences(found)
            ),
        ),
        _ => (
            "incomplete",
            "no difference was found, but not all voters were compared".to_owned(),
        ),
    };

    let hash = |part: &PartHash| wire::PartHash {
        rows: part.rows,
        hash: format!("{:032x}", part.hash),
    };
    let part = |(name, part): (&String, &PartHash)| (name.clone(), hash(part));
    let members = found.members.iter().map(|it| wire::ComparedMember {
        id: it.id.to_string(),
        missing: it.missing.clone(),
        is_copy: it.is_copy,
        is_in_minority: it.is_in_minority,
        parts: it.parts.iter().map(part).collect(),
        ignored_responses: it.ignored_responses.as_ref().map(hash),
    });

    wire::Comparison {
        index: found.index.0,
        verdict: verdict.to_owned(),
        covers_state: found.covers_state,
        members: members.collect(),
        summary: summarize(found, &text),
    }
}

/// Says what the comparison has found, and what it has left out. `verdict` describes the verdict.
fn summarize(found: &Comparison, verdict: &str) -> String {
    let index = found.index;
    let compared = || found.members.iter().filter(|it| it.missing.is_none());
    let Some(first) = compared().next() else {
        return format!("At entry {index}, {verdict}.");
    };

    let ignoring: Vec<_> = found
        .members
        .iter()
        .filter(|member| !member.compares_responses)
        .map(|member| member.id.to_string())
        .collect();
    let plural = if ignoring.len() == 1 { "" } else { "s" };
    let setting = format!(
        "`compare_responses` is off on node{plural} {}",
        ignoring.join(", ")
    );

    let mut summary = match (found.covers_state, found.covers_responses) {
        (true, true) => format!("At entry {index}, {verdict}."),
        (false, true) => format!(
            "At entry {index}, {verdict}. Only the responses were compared, because the state machine has no fingerprint."
        ),
        (true, false) => format!(
            "At entry {index}, {verdict}. Only the states were compared, because {setting}."
        ),
        (false, false) => format!(
            "At entry {index}, nothing was compared, because the state machine has no fingerprint, and {setting}."
        ),
    };

    let responses_differ = compared().any(|it| it.ignored_responses != first.ignored_responses);
    if responses_differ && found.verdict == Verdict::Equal {
        summary +=
            " The responses have differed, so trust a node before you turn the setting on again.";
    }
    summary
}

/// Names the parts that differ, and the groups of members that agree with each other. A minority comes first.
fn differences(found: &Comparison) -> String {
    let mut groups: Vec<Vec<&ComparedMember>> = Vec::new();
    for member in found.members.iter().filter(|it| it.missing.is_none()) {
        match groups.iter_mut().find(|it| it[0].parts == member.parts) {
            Some(group) => group.push(member),
            None => groups.push(vec![member]),
        }
    }
    groups.sort_by_key(|group| !group[0].is_in_minority);

    let mut parts = match groups.first() {
        Some(group) => group[0]
            .parts
            .keys()
            .map(|name| format!("`{name}`"))
            .collect(),
        None => Vec::new(),
    };
    if parts.len() > MAX_NAMED_PARTS {
        let more = parts.split_off(MAX_NAMED_PARTS - 1).len();
        parts.push(format!("and {more} more parts"));
    }

    let name = |member: &&ComparedMember| {
        let note = if member.is_copy { " (unconfirmed)" } else { "" };
        format!("{}{note}", member.id)
    };
    let sides: Vec<_> = groups
        .iter()
        .map(|group| {
            let plural = if group.len() == 1 { "" } else { "s" };
            let names: Vec<_> = group.iter().map(name).collect();
            format!("node{plural} {}", names.join(", "))
        })
        .collect();

    format!("{}: {}", parts.join(", "), sides.join(" against "))
}
