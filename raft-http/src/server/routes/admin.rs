//! The routes that change the members and the leader, take snapshots, and shorten the log.
//!
//! Invariants:
//! - Every change of the members begins with its dry run, so both have the same errors and the same prediction.
//! - A parameter or a body that a route does not know is rejected, so a misplaced `dry_run` changes nothing.
//! - Once a route has passed its request to the node, an error has the effect `none` only if that is certain.

mod prediction;

use std::collections::BTreeSet;

use raft_actor::errors::{ChangeError, ShortenLogError, SnapshotError};
use raft_actor::members::{ChangeMembership, Configuration, DryRun, Invite};
use raft_actor::{LogIndex, MembershipError, NodeFailure, NodeId, messages};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use utoipa_axum::routes;

use self::prediction::{Prediction, describe_transfer};
use super::Routes;
use crate::server::node::Node;
use crate::server::protocol::{Body, Id, Nothing, Query, Reply, invalid};
use crate::wire::{
    AddMember, ChangeMembers, Code, Effect, LeaderChanged, LogShortened, MembersChanged, Problem,
    ShortenLog, SnapshotTaken, TransferLeader, UpgradeAllowed,
};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(add_member, change_members))
        .routes(routes!(remove_member))
        .routes(routes!(transfer_leadership))
        .routes(routes!(take_snapshot))
        .routes(routes!(shorten_log))
        .routes(routes!(allow_upgrade))
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct ChangeParameters {
    /// Whether to return only what would happen.
    #[serde(default)]
    dry_run: bool,
    /// Whether to make the change even if it leaves no majority of healthy voters, so that nothing can be committed.
    #[serde(default)]
    force: bool,
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct DryRunParameter {
    /// Whether to return only what would happen.
    #[serde(default)]
    dry_run: bool,
}

pub(super) fn optional_json<T: Default + DeserializeOwned>(body: &Body) -> Result<T, Problem> {
    if body.bytes.is_empty() {
        Ok(T::default())
    } else {
        body.json()
    }
}

pub(super) fn parse_id(text: &str) -> Result<NodeId, Problem> {
    if let Ok(id) = text.parse::<u64>()
        && id.to_string() == text
    {
        return Ok(NodeId(id));
    }

    let detail = "a node id is a decimal number below 2^64, without a sign or leading zeros";
    Err(invalid(detail))
}

/// Returns the current members, which must include `ids`. The library would accept the removal of a former member.
async fn begin_dry_run(
    node: &Node,
    ids: impl IntoIterator<Item = NodeId>,
) -> Result<DryRun, Problem> {
    let now = node.raft.dry_run().await.map_err(|error| match error {
        MembershipError::TimedOut { .. } => Problem::new(
            Code::NotReady,
            "the leader does not answer, another change is in progress, or this node is behind: try again, or use \
             another node",
        ),
        MembershipError::NodeEnded => raft_actor::errors::NodeEnded::default().into(),
        MembershipError::Failed(failure) => failure.into(),
        error => error.into(),
    })?;

    for id in ids {
        if !now.configuration().contains(id) {
            return Err(MembershipError::NotAMember(id).into());
        }
    }
    Ok(now)
}

/// Add a node
///
/// First start the new node with `join` and without addresses, so that it waits. The response comes when it is a
/// member, or after a minute. A dry run does not contact the node.
#[utoipa::path(
    post,
    path = "/v1/members",
    params(ChangeParameters),
    request_body = AddMember,
    responses((status = 200, description = "The node is a member, or would be one", body = MembersChanged)),
)]
async fn add_member(
    node: Node,
    Query(ChangeParameters { dry_run, .. }): Query<ChangeParameters>,
    body: Body,
) -> Result<Reply<MembersChanged>, Problem> {
    let AddMember { address, learner } = body.json()?;
    if address.is_empty() {
        return Err(invalid("the address must be host:port"));
    }

    let invite = Invite::new(&address).learner(learner);
    let before = begin_dry_run(&node, []).await?;
    let mut after = before.invite(&invite)?;

    let mut added = None;
    if !dry_run {
        added = Some(node.raft.invite(invite.clone()).await?);

        // With TLS, the new node replaces the member that has the same certificate name. A dry run does not know that
        // name.
        if let Ok(status) = node.raft.status().await
            && let Some(replaced) = before
                .configuration()
                .members()
                .into_iter()
                .find(|id| !remains(&status.configuration, *id))
            && let Ok(replacement) = before.invite(&invite.replacing(replaced))
        {
            after = replacement;
        }
    }

    let named = before
        .members()
        .iter()
        .filter(|member| member.address == address)
        .map(|member| member.id)
        .chain(added)
        .collect();
    let prediction = Prediction {
        before,
        after,
        named,
        added,
        dry_run,
    };
    Ok(Reply(prediction.describe()))
}

/// Whether `id` is still a member when `configuration` is no longer joint.
fn remains(configuration: &Configuration, id: NodeId) -> bool {
    let Configuration {
        voters,
        learners,
        learners_next,
        ..
    } = configuration;
    voters.contains(&id) || learners.contains(&id) || learners_next.contains(&id)
}

/// Promote, demote or remove members, or set their priorities
///
/// All changes take effect together. A leader that loses its vote transfers the leadership first.
#[utoipa::path(
    patch,
    path = "/v1/members",
    params(ChangeParameters),
    request_body = ChangeMembers,
    responses((status = 200, description = "The change is committed, or would be accepted", body = MembersChanged)),
)]
async fn change_members(
    node: Node,
    Query(parameters): Query<ChangeParameters>,
    body: Body,
) -> Result<Reply<MembersChanged>, Problem> {
    change(&node, &body.json()?, parameters).await
}

/// Remove a member
///
/// The node stops, and its id is never used again. A repeated request is a 404.
#[utoipa::path(
    delete,
    path = "/v1/members/{id}",
    params(("id" = String, Path, description = "The id of the member"), ChangeParameters),
    responses((status = 200, description = "The removal is committed, or would be accepted", body = MembersChanged)),
)]
async fn remove_member(
    node: Node,
    Id(id): Id,
    Query(parameters): Query<ChangeParameters>,
    body: Body,
) -> Result<Reply<MembersChanged>, Problem> {
    let Nothing {} = optional_json(&body)?;
    let request = ChangeMembers {
        remove: vec![id],
        ..ChangeMembers::default()
    };
    change(&node, &request, parameters).await
}

async fn change(
    node: &Node,
    request: &ChangeMembers,
    ChangeParameters { dry_run, force }: ChangeParameters,
) -> Result<Reply<MembersChanged>, Problem> {
    let mut change = ChangeMembership::new();

    // The priorities come first, because a removed node cannot have one.
    let priorities = request
        .priority
        .iter()
        .map(|(id, priority)| Ok((parse_id(id)?, *priority)))
        .collect::<Result<Vec<_>, Problem>>()?;
    for (id, priority) in &priorities {
        change = change.priority(*id, *priority);
    }

    let mut ids = BTreeSet::new();
    for (list, add_step) in [
        (&request.promote, ChangeMembership::promote as fn(_, _) -> _),
        (&request.demote, ChangeMembership::demote),
        (&request.remove, ChangeMembership::remove),
    ] {
        for id in list {
            let id = parse_id(id)?;
            if !ids.insert(id) {
                let detail = format_args!("node {id} appears twice in promote, demote and remove");
                return Err(invalid(detail));
            }
            change = add_step(change, id);
        }
    }

    if force {
        change = change.forced();
    } else if !request.remove.is_empty()
        && super::cluster::replicas_differ(&node.raft.local_report().await?)
    {
        let detail = "the replicas differ, and this member may have the only right state: run `raftctl compare` and trust \
                      a node first, or force the change";
        return Err(Problem::new(Code::Conflict, detail));
    }

    ids.extend(priorities.iter().map(|(id, _)| *id));
    let before = begin_dry_run(node, ids.clone()).await?;
    let after = before.change(&change)?;
    let removes_this_node = !after.configuration().contains(node.id);
    let mut result = Prediction {
        before,
        after,
        named: ids,
        added: None,
        dry_run,
    }
    .describe();

    if !dry_run {
        result.index = match node.raft.change(change).await {
            Ok(changed) => changed.index.map(|index| index.0),
            // This node can learn of its own removal, and stop, before the leader's answer arrives.
            Err(MembershipError::Failed(NodeFailure::Removed { .. })) if removes_this_node => None,
            Err(error) => return Err(error.into()),
        };
    }
    Ok(Reply(result))
}

/// Transfer the leadership
///
/// A voter with a higher priority takes the leadership back. The response names that voter.
#[utoipa::path(
    post,
    path = "/v1/leader",
    params(DryRunParameter),
    request_body(content = Option<TransferLeader>),
    responses((status = 200, description = "The node leads, or would lead", body = LeaderChanged)),
)]
async fn transfer_leadership(
    node: Node,
    Query(DryRunParameter { dry_run }): Query<DryRunParameter>,
    body: Body,
) -> Result<Reply<LeaderChanged>, Problem> {
    let request: Option<TransferLeader> = optional_json(&body)?;
    let to = request
        .and_then(|request| request.to)
        .as_deref()
        .map(parse_id)
        .transpose()?;
    let before = begin_dry_run(&node, to).await?;

    let is_connected = |id| {
        before
            .members()
            .iter()
            .any(|member| member.id == id && member.connected)
    };
    let leader = match before.transfer_leadership(to) {
        // The leader gives a connected node some time to catch up. For a node that is not connected, an immediate error
        // is better than an unknown outcome.
        Err(MembershipError::NotTransferred { to }) if dry_run || !is_connected(to) => {
            let detail = format_args!("node {to} is not healthy, so it would not take over");
            return Err(Problem::new(Code::NoCandidate, detail));
        }
        leader if dry_run => leader?,
        _ => node.raft.transfer_leadership(to).await?,
    };
    Ok(Reply(describe_transfer(&before, leader, dry_run)))
}

/// Take a snapshot on this node
///
/// The response comes when the snapshot is on disk. The log keeps all entries that the node's settings require.
#[utoipa::path(
    post,
    path = "/v1/node/snapshot",
    responses((status = 200, description = "The node has an up-to-date snapshot", body = SnapshotTaken)),
)]
async fn take_snapshot(
    node: Node,
    _: Query<Nothing>,
    body: Body,
) -> Result<Reply<SnapshotTaken>, Problem> {
    let Nothing {} = optional_json(&body)?;

    let (index, is_new) = match node.raft.take_snapshot().await {
        Ok(last) => (last.index.0, true),
        Err(SnapshotError::NothingNew) => (node.raft.status().await?.snapshot.0, false),
        Err(error) => return Err(Problem::new(snapshot_code(&error), error)),
    };

    let has = if is_new { "has taken" } else { "already has" };
    let summary = format!("Node {} {has} a snapshot through entry {index}.", node.id);
    Ok(Reply(SnapshotTaken {
        index,
        is_new,
        summary,
    }))
}

fn snapshot_code(error: &SnapshotError) -> Code {
    match error {
        SnapshotError::InProgress => Code::Busy,
        SnapshotError::NodeEnded | SnapshotError::NotFormed => Code::OutcomeUnknown,
        _ => Code::Internal,
    }
}

/// Remove old entries from this node's log
///
/// This deletes history: subscribers cannot receive the removed commands any more. The node takes a snapshot, and
/// responds when its shorter log is on disk. It refuses with 409 if it has no state machine, if it knows that the replicas
/// differ, if it has not reached the entry, or if one of its cursors lacks a command. The entries after the last removed
/// command stay, so a client that has every command can continue.
///
/// First check that all members are healthy, and take `through` from a comparison that has found the replicas equal. Then
/// send the request to every member. `raftctl snapshot --shorten-log` does all of that.
#[utoipa::path(
    post,
    path = "/v1/node/shorten-log",
    params(DryRunParameter),
    request_body = ShortenLog,
    responses((status = 200, description = "The commands are gone, or a dry run has found no obstacle", body = LogShortened)),
)]
async fn shorten_log(
    node: Node,
    Query(DryRunParameter { dry_run }): Query<DryRunParameter>,
    body: Body,
) -> Result<Reply<LogShortened>, Problem> {
    let ShortenLog { through } = body.json()?;

    let mut request = messages::ShortenLog::through(LogIndex(through));
    if dry_run {
        request = request.dry_run();
    }
    node.raft.shorten_log(request).await?;

    // A node that has stopped meanwhile has still done what was asked.
    let status = node.raft.status().await;
    let log_start = status.map_or(through, |status| status.log_start.0);
    let last_removed = if dry_run {
        log_start.max(through)
    } else {
        log_start
    };
    let first = last_removed.saturating_add(1);

    let begins = if dry_run {
        "would begin at or before"
    } else {
        "begins at"
    };
    let summary = format!("The log of node {} {begins} entry {first}.", node.id);
    Ok(Reply(LogShortened {
        dry_run,
        first,
        summary,
    }))
}

impl From<ShortenLogError> for Problem {
    fn from(error: ShortenLogError) -> Self {
        let code = match &error {
            ShortenLogError::TimedOut => Code::NotReady,
            ShortenLogError::Snapshot(cause) => snapshot_code(cause),
            _ => Code::Conflict,
        };
        Self::new(code, error)
    }
}

/// Allow this node to switch the cluster to newer versions
///
/// This is needed only if automatic upgrades are off, and lasts until the node restarts. Send it to all voters, because
/// each of them can hold the switch.
#[utoipa::path(
    post,
    path = "/v1/node/allow-upgrade",
    responses((status = 200, description = "The node may switch the cluster", body = UpgradeAllowed)),
)]
async fn allow_upgrade(
    node: Node,
    _: Query<Nothing>,
    body: Body,
) -> Result<Reply<UpgradeAllowed>, Problem> {
    let Nothing {} = optional_json(&body)?;
    node.raft.allow_upgrade().await?;

    let is_leader = node.raft.status().await.map_err(unknown_outcome)?.leader == Some(node.id);
    let missing = node.raft.versions().await.map_err(unknown_outcome)?.missing;
    let missing: Vec<String> = missing.iter().map(NodeId::to_string).collect();

    let condition = match (is_leader, missing.is_empty()) {
        (false, _) => " once it is the leader".to_owned(),
        (true, false) => format!(
            " once these nodes are connected and support them: {}",
            missing.join(", ")
        ),
        (true, true) => String::new(),
    };
    let summary = format!(
        "Node {} may switch the cluster to newer versions{condition}.",
        node.id
    );
    Ok(Reply(UpgradeAllowed {
        is_leader,
        missing,
        summary,
    }))
}

/// The error for a node that has stopped after it may have begun to carry out the request.
fn unknown_outcome(error: impl std::fmt::Display) -> Problem {
    Problem::new(Code::OutcomeUnknown, error)
}

impl From<MembershipError> for Problem {
    fn from(error: MembershipError) -> Self {
        #[warn(clippy::wildcard_enum_match_arm)]
        let code = match error {
            MembershipError::NotAMember(_) | MembershipError::IdUsed(_) => Code::NotAMember,
            MembershipError::NoHealthyQuorum { .. } => Code::NoHealthyQuorum,
            MembershipError::LastVoter => Code::LastVoter,
            MembershipError::NoCandidate => Code::NoCandidate,
            MembershipError::NoLeader { .. } | MembershipError::NotFormed => Code::NoLeader,
            MembershipError::Busy => Code::Busy,
            MembershipError::Change(ChangeError::NodeIdZero | ChangeError::BadAddress(_)) => {
                Code::Invalid
            }
            MembershipError::Unreachable { .. }
            | MembershipError::Malformed
            | MembershipError::Change(_) => Code::Conflict,
            MembershipError::TimedOut { .. }
            | MembershipError::NotTransferred { .. }
            | MembershipError::NodeEnded
            | MembershipError::Failed(_) => Code::OutcomeUnknown,
            _ => Code::Internal,
        };

        let mut problem = Self::new(code, &error);
        if error.may_take_effect() {
            problem.effect = Effect::Unknown;
        }
        problem
    }
}
