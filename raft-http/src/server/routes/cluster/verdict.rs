//! Sums a report up: who leads, how many voters can fail, and whether anything needs attention.
//!
//! Invariants:
//! - The words about a member are those of its [condition](raft_actor::monitoring::MemberCondition).
//! - The severity is `Ok` only if every member is known to have no warning.

use raft_actor::monitoring::{ConditionKind, MemberReport, Phase, Severity};
use raft_actor::{ClusterReport, comparison};

use super::replicas_differ;

/// The reason for a verdict names at most this many members in each of its parts.
const MAX_NAMED_MEMBERS: usize = 5;

/// The answer to the question whether the cluster is all right.
pub(super) struct Verdict {
    pub(super) severity: Severity,
    pub(super) text: String,
    pub(super) reason: String,
}

impl Verdict {
    pub(super) fn of(report: &ClusterReport) -> Self {
        let id = report.status.id;
        let out_of_service = |text, reason| Self {
            severity: Severity::Critical,
            text,
            reason,
        };

        if let Phase::Failed(why) = &report.status.phase {
            return out_of_service(format!("Node {id} has failed."), format!("Cause: {why}."));
        }
        if report.tolerance.voters == 0 && !is_forming(report) {
            let reason = "It is joining the cluster or shutting down.".to_owned();
            return out_of_service(format!("Node {id} knows no members."), reason);
        }

        Self {
            severity: severity(report),
            text: describe_leadership(report),
            reason: reason(report),
        }
    }
}

fn is_forming(report: &ClusterReport) -> bool {
    matches!(report.status.phase, Phase::Forming { .. })
}

fn severity(report: &ClusterReport) -> Severity {
    let is_fine =
        |it: &MemberReport| it.condition.severity == Severity::Ok && it.warnings.is_some();

    if report.tolerance.voters == 0 || report.healthy_voters < report.needed_voters {
        Severity::Critical
    } else if report.status.leader.is_some()
        && report.tolerance.now > 0
        && report.members.iter().all(is_fine)
    {
        Severity::Ok
    } else {
        Severity::Warning
    }
}

fn describe_leadership(report: &ClusterReport) -> String {
    let status = &report.status;
    if is_forming(report) {
        return "The cluster waits for all its nodes to start.".to_owned();
    }
    if report.members.iter().any(|it| it.is_outnumbered) {
        return format!("Node {} refuses requests.", status.id);
    }

    let needed = report.needed_voters;
    let reachable = report
        .members
        .iter()
        .filter(|it| status.configuration.votes(it.id) && it.unreachable_for.is_none())
        .count();
    if reachable < needed {
        return format!(
            "No majority: node {} reaches {reachable} of {} voters, and {needed} are needed.",
            status.id, report.tolerance.voters
        );
    }

    match (status.leader, report.tolerance.now) {
        (None, _) => "No leader. An election is in progress.".to_owned(),
        (Some(leader), 0) => format!("Node {leader} leads. The cluster stops if a voter fails."),
        (Some(leader), 1) => format!("Node {leader} leads. One more voter can fail."),
        (Some(leader), more) => format!("Node {leader} leads. {more} more voters can fail."),
    }
}

fn reason(report: &ClusterReport) -> String {
    let mut sentences: Vec<_> = report
        .members
        .iter()
        .map(|member| &member.condition)
        .filter(|it| it.kind != ConditionKind::Healthy || it.remedy.is_some())
        .map(ToString::to_string)
        .collect();
    if sentences.len() > MAX_NAMED_MEMBERS {
        let more = sentences.split_off(MAX_NAMED_MEMBERS - 1).len();
        sentences.push(format!("{more} more members are not healthy."));
    }

    if replicas_differ(report) {
        let is_tie = report
            .comparison
            .as_ref()
            .is_some_and(|it| it.verdict == comparison::Verdict::Tie);
        let tie = if is_tie {
            ", and no majority agrees"
        } else {
            ""
        };
        sentences.insert(0, format!("The replicas differ{tie}."));
    }

    if sentences.is_empty() {
        sentences.push(match report.tolerance.voters {
            1 => "There is only one voter.".to_owned(),
            voters => format!(
                "All {voters} voters are healthy, and {} are needed.",
                report.needed_voters
            ),
        });
    }

    sentences.extend(name_members_with_warnings(&report.members));
    sentences.join(" ")
}

fn name_members_with_warnings(members: &[MemberReport]) -> Option<String> {
    let count = |member: &MemberReport| member.warnings.as_ref().map_or(0, Vec::len);
    let ids: Vec<_> = members
        .iter()
        .filter(|member| count(member) > 0)
        .map(|member| member.id.to_string())
        .collect();
    let total: usize = members.iter().map(count).sum();

    match &ids[..] {
        [] => None,
        [id] if total == 1 => Some(format!("Node {id} has a warning.")),
        [id] => Some(format!("Node {id} has {total} warnings.")),
        _ if ids.len() > MAX_NAMED_MEMBERS => Some(format!("{} members have warnings.", ids.len())),
        [first @ .., last] => Some(format!(
            "Nodes {} and {last} have warnings.",
            first.join(", ")
        )),
    }
}
