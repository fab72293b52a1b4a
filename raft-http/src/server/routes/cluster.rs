//! The routes that report on this node and on the cluster.
//!
//! Invariants:
//! - They answer without a leader, and also for a node that has failed.
//! - A stream makes its next report when the client has taken the previous one, so nothing is queued for it.

mod verdict;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::extract::{Request, State};
use axum::response::{IntoResponse as _, Response};
use futures_util::{Stream, stream};
use raft_actor::members::{MemberRole, Role};
use raft_actor::monitoring::{
    HealthWarning, HistoryEvent, MemberCondition, MemberReport, MemberWarning, UnhealthyReason,
};
use raft_actor::{ClusterReport, NodeId};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use utoipa_axum::routes;

use self::verdict::Verdict;
use super::{Routes, compare};
use crate::server::access::Credentials;
use crate::server::node::{Node, Shared};
use crate::server::protocol::{Reply, events, wants_events};
use crate::wire::{self, Code, MemberState, Problem};

/// How often a stream sends a report if nothing changes.
const STREAM_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two reports of a stream, so that an unstable connection cannot flood it.
const MIN_STREAM_INTERVAL: Duration = Duration::from_millis(50);
/// A node waits 400 ms for its peers, so its thread is stuck if a report takes this long.
const REPORT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_SUBSCRIBERS: usize = 32;

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(node)).routes(routes!(cluster))
}

pub(super) fn admin_routes() -> Routes {
    Routes::new().routes(routes!(node_for_admin))
}

/// The state of this node, for administrators
///
/// The same as `/v1/node`. With this route, a client without the permission `read` can check which cluster it changes
/// or backs up.
#[utoipa::path(get, path = "/v1/admin/node", responses((status = 200, description = "The report", body = wire::NodeReport)))]
async fn node_for_admin(attached: Node) -> Result<Reply<wire::NodeReport>, Problem> {
    node(attached).await
}

/// The state of this node
///
/// The node does not ask the others.
#[utoipa::path(get, path = "/v1/node", responses((status = 200, description = "The report", body = wire::NodeReport)))]
async fn node(node: Node) -> Result<Reply<wire::NodeReport>, Problem> {
    let report = unless_stuck(node.raft.local_report()).await??;
    Ok(Reply(node_report(&node, &report)))
}

/// The state and the recent history of the whole cluster
///
/// Answers within a second, also without a leader. With `Accept: text/event-stream`, sends the report as the event
/// `cluster` every second, and at once when the leader, the members or the connections change. The last event is `end`.
#[utoipa::path(
    get,
    path = "/v1/cluster",
    responses((
        status = 200,
        description = "The report",
        content((wire::ClusterReport = "application/json"), (String = "text/event-stream")),
    )),
)]
async fn cluster(
    node: Result<Node, Problem>,
    State(shared): State<Arc<Shared>>,
    request: Request,
) -> Result<Response, Problem> {
    if wants_events(request.headers()) {
        return Ok(match node {
            Ok(node) => events::response(reports(node)),
            Err(problem) => events::refuse(problem),
        });
    }

    let credentials = Credentials::of(&request);
    let mut report = cluster_report(&node?).await?;
    let rights = shared.access.rights(&credentials);
    report.permissions = Some(rights.map(|right| right.to_string()).collect());
    Ok(Reply(report).into_response())
}

async fn unless_stuck<T>(request: impl Future<Output = T>) -> Result<T, Problem> {
    let stuck = |_| Problem::new(Code::Failed, "the node's thread does not answer");
    timeout(REPORT_TIMEOUT, request).await.map_err(stuck)
}

fn reports(node: Node) -> impl Stream<Item = Result<bytes::Bytes, Problem>> {
    stream::unfold((node, None), async |(node, mut last)| {
        let next = async {
            let mut views = match last.take() {
                None => unless_stuck(node.raft.watch()).await??,
                Some((at, mut views)) => {
                    sleep_until(at + MIN_STREAM_INTERVAL).await;
                    let changed = tokio::sync::watch::Receiver::changed(&mut views);
                    let _ = timeout_at(at + STREAM_INTERVAL, changed).await;
                    views
                }
            };
            views.mark_unchanged();
            last = Some((Instant::now(), views));

            let report = cluster_report(&node).await?;
            Ok(events::event("cluster", None, &report))
        };

        let chunk = tokio::select! {
            biased;
            problem = node.stopped() => Err(problem),
            chunk = next => chunk,
        };
        Some((chunk, (node, last)))
    })
}

fn node_report(node: &Node, report: &ClusterReport) -> wire::NodeReport {
    let status = &report.status;
    let versions = &report.versions;
    let resources = report.resources.clone().unwrap_or_default();
    let warnings = resources
        .warnings
        .iter()
        .map(|it| warning_details(&it.into()));

    let subscribers = resources
        .subscribers
        .into_iter()
        .map(|subscriber| wire::SubscriberReport {
            name: subscriber.name,
            position: subscriber.position.0,
            lag: subscriber.lag,
        });
    let mut streams = node.streams.positions();
    streams.sort_unstable();
    let subscriber_count = (resources.subscriber_count + streams.len()) as u64;
    let streams = streams.into_iter().map(|position| wire::SubscriberReport {
        name: Some("HTTP stream".to_owned()),
        position,
        lag: status.applied.0.saturating_sub(position),
    });

    let role = match status.role {
        Role::Leader => "leader",
        Role::Follower => "follower",
        Role::PreCandidate | Role::Candidate => "candidate",
    };
    let own = report.members.iter().find(|it| it.id == status.id);

    wire::NodeReport {
        id: status.id.to_string(),
        cluster: status.cluster.map(|id| id.to_string()),
        cluster_name: report.cluster_name.clone(),
        role: role.to_owned(),
        not_ready: report.health.why.as_ref().map(ToString::to_string),
        leader: status.leader.map(|id| id.to_string()),
        missing_leader: report
            .health
            .missing_leader
            .as_ref()
            .map(ToString::to_string),
        term: status.term.0,
        commit: status.commit.0,
        applied: status.applied.0,
        first: status.log_start.0 + 1,
        last: status.last.index.0,
        last_term: Some(status.last.term.0),
        snapshot: status.snapshot.0,
        versions: wire::Versions {
            machine: versions.machine,
            library: versions.library,
            supported_machine: versions.supported_machine,
            supported_library: versions.supported_library,
            missing: versions.missing.iter().map(NodeId::to_string).collect(),
            held_by: versions.held_by.iter().map(NodeId::to_string).collect(),
            automatic: versions.automatic,
            waits_for_program: versions.waits_for_program,
        },
        warnings: warnings.clone().map(|it| it.text).collect(),
        warning_details: warnings.collect(),
        replicas_differ: Some(replicas_differ(report)),
        in_minority: Some(own.is_some_and(|it| it.is_in_minority)),
        damaged: Some(own.is_some_and(|it| it.is_damaged)),
        log_bytes: resources.log_bytes,
        database_bytes: resources.database_bytes,
        snapshot_bytes: resources.snapshot_bytes,
        is_checkpoint: Some(resources.is_checkpoint),
        log_age_ms: resources.log_age.map(whole_ms),
        free_bytes: resources.free_bytes,
        checked_ago_ms: resources.checked_ago.map(whole_ms),
        subscriber_count,
        subscribers: subscribers.chain(streams).take(MAX_SUBSCRIBERS).collect(),
        age_ms: report.resources.as_ref().map(|it| whole_ms(it.age)),
    }
}

async fn cluster_report(node: &Node) -> Result<wire::ClusterReport, Problem> {
    let report = &unless_stuck(node.raft.report()).await??;
    let members: Vec<_> = report
        .members
        .iter()
        .map(|member| member_report(member, report))
        .collect();
    let verdict = Verdict::of(report);

    let own = report.members.iter().find(|it| it.id == report.status.id);
    let latency_limits_ms = match own.and_then(|own| own.details.as_ref()) {
        Some(details) => details
            .latency
            .iter()
            .map(|(limit, _)| *limit)
            .filter(|limit| *limit < Duration::MAX)
            .map(ms)
            .collect(),
        None => Vec::new(),
    };

    let mut history: Vec<_> = report.history.iter().map(history_event).collect();
    history.sort_by_key(|event| event.time_ms);

    Ok(wire::ClusterReport {
        permissions: None,
        verdict: verdict.text,
        reason: verdict.reason,
        severity: Some(verdict.severity.as_str().to_owned()),
        secrets: wire::describe_secrets(&members),
        time_ms: unix_ms(report.time),
        node: node_report(node, report),
        commit: report.commit.0,
        tolerance: wire::ToleranceReport {
            voters: report.tolerance.voters as u64,
            healthy: report.healthy_voters as u64,
            needed: report.needed_voters as u64,
            can_fail: report.tolerance.now as u64,
        },
        members,
        comparison: report.comparison.as_ref().map(compare::describe),
        comparison_age_ms: report.comparison_age.map(whole_ms),
        latency_limits_ms,
        history,
    })
}

fn member_report(member: &MemberReport, report: &ClusterReport) -> wire::MemberReport {
    let role = match member.role {
        _ if report.status.leader == Some(member.id) => "leader",
        MemberRole::Voter => "voter",
        MemberRole::Learner => "learner",
        MemberRole::Joining { .. } => "joining",
        MemberRole::Leaving => "leaving",
        _ => "unknown",
    };

    let details = member.details.as_ref();
    let progress = details.and_then(|it| it.snapshot_progress);
    let latency = details.into_iter().flat_map(|it| &it.latency);

    wire::MemberReport {
        id: member.id.to_string(),
        address: member.address.clone(),
        role: role.to_owned(),
        votes: report.status.configuration.votes(member.id),
        priority: member.priority,
        state: match member.unhealthy {
            None => MemberState::Healthy,
            Some(UnhealthyReason::Snapshot) => MemberState::Snapshot,
            Some(
                UnhealthyReason::Behind(_)
                | UnhealthyReason::NotReady
                | UnhealthyReason::ProgramTooOld
                | UnhealthyReason::Outvoted
                | UnhealthyReason::Outnumbered,
            ) => MemberState::CatchingUp,
            Some(_) => MemberState::Unreachable,
        },
        reason: member
            .unhealthy
            .is_some()
            .then(|| member.condition.to_string()),
        condition: Some(member_condition(&member.condition)),
        warnings: member
            .warnings
            .as_ref()
            .map(|all| all.iter().map(warning_details).collect()),
        damaged: Some(member.is_damaged),
        database_damaged: Some(member.has_damaged_database),
        too_old: Some(member.is_too_old),
        missing_variants: member.missing_variants.clone(),
        waits_at_removed_variant: Some(member.waits_at_removed_variant),
        outvoted: Some(member.is_outvoted),
        in_minority: Some(member.is_in_minority),
        outnumbered: Some(member.is_outnumbered),
        labels: member.labels.clone(),
        unreachable_ms: member.unreachable_for.map(whole_ms),
        lag: member.lag,
        round_trip_ms: member.round_trip.map(ms),
        library_version: member.library_version,
        machine_version: member.machine_version,
        url: details.and_then(|it| it.url.clone()),
        applied: details.map(|it| it.applied.0),
        disk_sync_ms: details.and_then(|it| it.disk_sync).map(ms),
        snapshot_received_bytes: progress.map(|(received, _)| received),
        snapshot_total_bytes: progress.map(|(_, total)| total),
        missing_disk_bytes: details.and_then(|it| it.missing_disk_bytes),
        secret_fingerprints: details
            .map(|it| it.secret_fingerprints.clone())
            .unwrap_or_default(),
        latency_counts: latency.map(|(_, count)| *count).collect(),
        age_ms: details.map(|it| whole_ms(it.age)),
    }
}

fn member_condition(condition: &MemberCondition) -> wire::MemberCondition {
    wire::MemberCondition {
        kind: variant_name(condition.kind),
        severity: condition.severity.as_str().to_owned(),
        label: condition.label.clone(),
        text: condition.text.clone(),
        remedy: condition.remedy.clone(),
    }
}

fn warning_details(warning: &MemberWarning) -> wire::WarningDetails {
    wire::WarningDetails {
        kind: warning.kind.clone(),
        urgency: warning.urgency.as_str().to_owned(),
        text: warning.text.clone(),
    }
}

/// Returns the name with which a variant without fields is serialized.
fn variant_name(variant: impl serde::Serialize) -> String {
    let name = serde_json::to_value(variant).unwrap_or_default();
    name.as_str().unwrap_or_default().to_owned()
}

fn history_event(event: &HistoryEvent) -> wire::HistoryEvent {
    wire::HistoryEvent {
        sequence: event.sequence,
        time_ms: unix_ms(event.time),
        kind: variant_name(event.kind),
        node: event.node.to_string(),
        term: event.term.0,
        cause: event.cause.clone(),
        duration_ms: event.duration.map(whole_ms),
    }
}

pub(super) fn replicas_differ(report: &ClusterReport) -> bool {
    let Some(resources) = &report.resources else {
        return false;
    };

    resources.warnings.iter().any(|warning| {
        matches!(
            warning,
            HealthWarning::ReplicasDiffer { .. } | HealthWarning::Outvoted { .. }
        )
    })
}

/// Converts to milliseconds with three decimals.
fn ms(duration: Duration) -> f64 {
    duration.as_micros() as f64 / 1000.0
}

fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn unix_ms(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH)
        .map_or(0, whole_ms)
}
