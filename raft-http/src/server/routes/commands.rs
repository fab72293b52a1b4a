//! The routes for commands, sessions and proposals.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use axum::Extension;
use axum::extract::State;
use axum::response::{AppendHeaders, IntoResponse};
use http::StatusCode;
use http::header::CONNECTION;
use raft_actor::errors::UnknownCause;
use raft_actor::sessions::{Cancellation, ProposalId};
use raft_actor::{Committed, OpenSession, Propose, ProposeError, Raft};
use serde::Deserialize;
use utoipa_axum::routes;

use super::Routes;
use crate::server::node::{Cluster, Node, Shared};
use crate::server::protocol::{
    Activity, BYTES_PER_COMMAND, Body, Id, Nothing, Query, Reply, check_nesting, header, invalid,
    parse,
};
use crate::wire::{
    Applied, Batch, BatchCommand, BatchResult, BatchResults, Code, DONE_BELOW_HEADER, Json,
    NewSession, PROPOSAL_HEADER, Problem, ProposalState, ProposalStatus, closes_connection,
};

const MAX_BATCH_COMMANDS: usize = 1024;
/// The limit for the total size of the responses of one batch. A small batch can ask for the same large response many
/// times. The first response is always sent, so a client can get any response by repeating its command.
const MAX_BATCH_RESPONSE_BYTES: usize = 8 << 20;
/// Responses up to this size do not count towards [`MAX_BATCH_RESPONSE_BYTES`], so large ones cannot displace them.
const SMALL_RESPONSE_BYTES: usize = 4 << 10;

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(propose))
        .routes(routes!(propose_batch))
        .routes(routes!(open_session))
        .routes(routes!(close_session))
        .routes(routes!(resolve, cancel))
}

/// Says whether an outcome repeats an earlier one. Only proposals with an id have this flag.
type RepeatFlag = Option<Arc<AtomicBool>>;

/// Adds the client's id to a proposal.
fn prepare(
    node: &Node,
    cluster: &Cluster,
    command: Propose,
    id: Option<&str>,
    done_below: u64,
) -> Result<(Propose, RepeatFlag), Problem> {
    // The default timeout would not run while the cluster is forming.
    let command = command.timeout(node.raft.propose_timeout());
    let Some(id) = id else {
        return Ok((command, None));
    };

    let id = cluster.proposal(id)?;
    let flag = Arc::default();
    let proposal = command
        .with_id(id)
        .done_below(done_below)
        .report_repeat(Arc::clone(&flag));
    Ok((proposal, Some(flag)))
}

fn to_wire(
    node: &Node,
    cluster: &Cluster,
    outcome: Result<Committed, ProposeError>,
    flag: RepeatFlag,
) -> Result<Applied, Problem> {
    let repeated = flag.map(|flag| flag.load(Ordering::Acquire));
    match outcome {
        Ok(committed) => Ok(Applied {
            repeated,
            ..node.api.applied(committed)
        }),
        Err(error @ ProposeError::Unknown { id: Some(id), .. }) => {
            Err(Problem::from(error).of_proposal(cluster.qualify(id)))
        }
        Err(error) => Err(Problem {
            repeated: repeated == Some(true),
            ..error.into()
        }),
    }
}

/// Propose a command
///
/// The response comes when the command is committed and applied. A retry with the same proposal id, on any node, gets
/// the same response, with `repeated` set to `true`.
///
/// If a first attempt is `repeated`, another sender has used its id, for example a forked process. A session stores up
/// to 65,536 outcomes. Without a proposal id, a 504 has an id in its field `proposal`, with which you can retry,
/// unless the server is stopping.
///
/// With the content type `application/octet-stream`, the body is the command's raw bytes.
#[utoipa::path(
    post,
    path = "/v1/commands",
    params(
        ("Raft-Proposal" = Option<String>, Header, nullable = false,
         description = "`SESSION.SEQUENCE`, with sequence numbers from 1. A command is applied once for each id."),
        ("Raft-Done-Below" = Option<u64>, Header, nullable = false,
         description = "The cluster may forget the outcomes of the session's lower sequence numbers."),
    ),
    request_body(content((Json = "application/json"), ("application/octet-stream"))),
    responses((status = 200, description = "The command was applied", body = Applied)),
)]
async fn propose(
    node: Node,
    State(shared): State<Arc<Shared>>,
    _: Query<Nothing>,
    body: Body,
) -> Result<Reply<Applied>, Problem> {
    let id = header(&body.headers, PROPOSAL_HEADER)?;
    let done_below = match header(&body.headers, DONE_BELOW_HEADER)?.map(str::parse) {
        None => 0,
        Some(Ok(sequence)) if id.is_some() => sequence,
        Some(_) => return Err(invalid("Raft-Done-Below needs a number, and Raft-Proposal")),
    };

    let cluster = node.cluster().await?;
    let command = if body.is_json {
        node.api.encode(&body.json()?)?
    } else {
        node.api.accept_bytes(&body.bytes)?
    };

    let (proposal, flag) = prepare(&node, cluster, command, id, done_below)?;
    let _counted = body.replace_with(&shared.budget, proposal.command_bytes())?;

    let outcome = node.pacing.run(node.raft.propose(proposal)).await;
    to_wire(&node, cluster, outcome, flag).map(Reply)
}

/// Propose several commands
///
/// They are applied in the given order, and each has its own outcome. An error for the whole request means that this
/// request proposed nothing, and says nothing about earlier attempts.
#[utoipa::path(
    post,
    path = "/v1/batches",
    request_body = Batch,
    responses((status = 200, description = "One outcome for each command", body = BatchResults)),
)]
async fn propose_batch(
    node: Node,
    State(shared): State<Arc<Shared>>,
    _: Query<Nothing>,
    activity: Option<Extension<Activity>>,
    body: Body,
) -> Result<impl IntoResponse, Problem> {
    // This can wait, so it comes before the body is parsed into values that do not count yet.
    let cluster = node.cluster().await?;
    let Batch {
        done_below,
        after,
        commands,
    } = parse_batch(&body)?;
    let position = after
        .map(|after| BatchPosition::new(cluster, after, &commands))
        .transpose()?;

    let mut proposals = Vec::with_capacity(commands.len());
    let mut accept = |item: &BatchCommand| {
        let command = match (&item.command, &item.command_base64) {
            (Some(json), None) => {
                check_nesting(json.as_str())?;
                node.api.encode(json)?
            }
            (None, Some(bytes)) => node.api.accept_bytes(&bytes.0)?,
            _ => return Err(invalid("give either `command` or `command_base64`")),
        };

        let id = item.proposal.as_deref();
        let done_below = done_below.unwrap_or(0);
        let (proposal, flag) = prepare(&node, cluster, command, id, done_below)?;
        proposals.push(proposal);
        Ok(flag)
    };
    let accepted: Vec<_> = commands
        .into_iter()
        .map(|item| (accept(&item), item.proposal))
        .collect();

    let body_bytes = body.bytes.len();
    let _counted = body.replace_with(&shared.budget, waiting_bytes(&proposals, &accepted))?;

    let propose = async {
        match position {
            Some(position) => propose_at(&node, position, &proposals, body_bytes).await,
            None => Ok(propose_in_parts(&node.raft, &proposals).await),
        }
    };
    // An error for the whole request would mean that it has proposed nothing.
    let proposed = tokio::select! {
        biased;
        proposed = propose => proposed?,
        error = server_stopped(activity.as_deref()) => vec![Err(error); proposals.len()],
    };

    let mut response_bytes = 0;
    let mut outcomes = proposed.into_iter().enumerate().map(|(position, outcome)| {
        let committed = outcome?;
        let bytes = committed.response.len();
        if bytes > SMALL_RESPONSE_BYTES {
            if position > 0 && response_bytes + bytes > MAX_BATCH_RESPONSE_BYTES {
                return Err(ProposeError::ResponseForgotten {
                    index: committed.index,
                    term: committed.term,
                });
            }
            response_bytes += bytes;
        }
        Ok(committed)
    });

    let results: Vec<_> = accepted
        .into_iter()
        .filter_map(|(accepted, id)| {
            let outcome = match accepted {
                Ok(flag) => to_wire(&node, cluster, outcomes.next()?, flag),
                Err(problem) => Err(problem),
            };
            let (result, error) = match (outcome, id) {
                (Ok(applied), _) => (Some(applied), None),
                (Err(problem), Some(id)) => (None, Some(problem.of_proposal(id))),
                (Err(problem), None) => (None, Some(problem)),
            };
            Some(BatchResult { result, error })
        })
        .collect();

    let must_close = results
        .iter()
        .filter_map(|result| result.error.as_ref())
        .any(|error| closes_connection(error.status));
    let close = must_close.then_some((CONNECTION, "close"));
    Ok((AppendHeaders(close), Reply(BatchResults { results })))
}

/// Waits until the server stops, and returns the error of a command that still waits then. An application's own server
/// has no `activity`.
async fn server_stopped(activity: Option<&Activity>) -> ProposeError {
    match activity {
        Some(activity) => activity.overdue().await,
        None => std::future::pending().await,
    }
    ProposeError::Unknown {
        cause: UnknownCause::NodeEnded,
        id: None,
    }
}

/// Returns the memory that a batch occupies while it waits. `accepted` has the result and the id of each command.
fn waiting_bytes(
    proposals: &[Propose],
    accepted: &[(Result<RepeatFlag, Problem>, Option<String>)],
) -> usize {
    let mut bytes = proposals.iter().map(Propose::command_bytes).sum();
    for (result, id) in accepted {
        bytes += BYTES_PER_COMMAND;
        bytes += id.as_ref().map_or(0, String::len);
        bytes += result
            .as_ref()
            .err()
            .map_or(0, |problem| problem.detail.len());
    }
    bytes
}

/// The position of a batch with the field `after` among the batches of its session.
struct BatchPosition {
    predecessor: Option<ProposalId>,
    /// The predecessor of the next batch.
    last: ProposalId,
}

impl BatchPosition {
    fn new(cluster: &Cluster, after: u64, commands: &[BatchCommand]) -> Result<Self, Problem> {
        let all_have_ids = commands.iter().all(|command| command.proposal.is_some());
        let last = match commands.last().and_then(|last| last.proposal.as_deref()) {
            Some(last) if all_have_ids => cluster.proposal(last)?,
            _ => {
                return Err(invalid(
                    "with `after`, a batch needs commands, and each command needs `proposal`",
                ));
            }
        };

        let predecessor = (after > 0).then_some(ProposalId {
            session: last.session,
            sequence: after,
        });
        Ok(Self { predecessor, last })
    }
}

/// Proposes a batch of `bytes` bytes after its predecessor, and lets the next batch follow.
async fn propose_at(
    node: &Node,
    position: BatchPosition,
    proposals: &[Propose],
    bytes: usize,
) -> Result<Vec<Result<Committed, ProposeError>>, Problem> {
    if let Some(predecessor) = position.predecessor {
        node.predecessors
            .wait_for(&node.raft, predecessor, bytes)
            .await?;
    }

    let outcomes = match node.raft.queue_batch(proposals.to_vec()).await {
        Ok(outcomes) => {
            node.predecessors.record_accepted(position.last);
            outcomes.await
        }
        // The next batch could get between two parts, so it stays held until the last part is applied.
        Err(ProposeError::Busy) => propose_in_parts(&node.raft, proposals).await,
        Err(error) => vec![Err(error); proposals.len()],
    };
    Ok(outcomes)
}

/// Proposes a batch. If the node has no room for the whole batch, it is proposed in consecutive parts, because a batch
/// beyond the limits of pending proposals would never be accepted. The remaining commands fail as busy if the node has
/// no room for a single command, or after `propose_timeout`.
async fn propose_in_parts(
    raft: &Raft,
    proposals: &[Propose],
) -> Vec<Result<Committed, ProposeError>> {
    let is_busy = |outcome: &Result<_, _>| matches!(outcome, Err(ProposeError::Busy));
    let mut outcomes = Vec::new();
    let mut size = proposals.len();
    let started = Instant::now();

    while outcomes.len() < proposals.len() && started.elapsed() < raft.propose_timeout() {
        let part = match &proposals[outcomes.len()..][..size] {
            // In a batch, a command beyond the limit of pending bytes would fail as busy, although the correct error is
            // "too large".
            [single] => vec![raft.propose(single.clone()).await],
            part => raft.propose_batch(part.to_vec()).await,
        };
        if size > 1 && part.iter().all(is_busy) {
            size /= 2;
            continue;
        }

        let is_full = part.iter().any(is_busy);
        outcomes.extend(part);
        if is_full {
            break;
        }
        size = (size + 1).min(proposals.len() - outcomes.len());
    }

    outcomes.resize(proposals.len(), Err(ProposeError::Busy));
    outcomes
}

fn parse_batch(body: &Body) -> Result<Batch, Problem> {
    #[derive(Deserialize)]
    struct Length {
        commands: Vec<serde::de::IgnoredAny>,
    }

    let check_length = |length: usize| {
        if length > MAX_BATCH_COMMANDS {
            let detail =
                format!("the batch has {length} commands, but the limit is {MAX_BATCH_COMMANDS}");
            return Err(Problem::new(Code::TooLarge, detail));
        }
        Ok(())
    };

    if body.headers.contains_key(PROPOSAL_HEADER) || body.headers.contains_key(DONE_BELOW_HEADER) {
        return Err(invalid(
            "a batch has `proposal` and `done_below` in its body, not in headers",
        ));
    }

    // The nesting limit applies to each command, not to the batch. serde_json skips the text of the commands without
    // recursion.
    let text = body.text()?;
    // Millions of empty commands would take 30 times the memory of their body, so they are counted first. Each command
    // needs a comma, and counting commas is much faster than parsing twice.
    if text.len() > 256 << 10 && text.matches(',').nth(64 * MAX_BATCH_COMMANDS).is_some() {
        check_length(parse::<Length>(text)?.commands.len())?;
    }
    let batch: Batch = parse(text)?;
    check_length(batch.commands.len())?;

    // A number that is right for one session would make the cluster forget outcomes that another one still needs, or
    // would name the wrong predecessor.
    let mut sessions = batch
        .commands
        .iter()
        .filter_map(|command| command.proposal.as_ref())
        .map(|id| id.split('.').next());
    if (batch.done_below.is_some() || batch.after.is_some())
        && let Some(first) = sessions.next()
        && sessions.any(|other| other != first)
    {
        return Err(invalid(
            "with done_below or after, all proposals must be of one session",
        ));
    }
    Ok(batch)
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct SessionOptions {
    /// How many seconds the session can be unused before it expires. The default is the node's `session_timeout`.
    #[param(nullable = false)]
    expires_after: Option<u32>,
}

/// Open a session
///
/// If the response is lost, open another session. The unused one expires.
#[utoipa::path(
    post,
    path = "/v1/sessions",
    params(SessionOptions),
    responses((status = 201, description = "The session is open", body = NewSession)),
)]
async fn open_session(
    node: Node,
    Query(options): Query<SessionOptions>,
) -> Result<(StatusCode, Reply<NewSession>), Problem> {
    let mut open = OpenSession::new();
    if let Some(seconds) = options.expires_after {
        open = open.expires_after(Duration::from_secs(seconds.into()));
    }

    let cluster = node.cluster().await?;
    let id = node.raft.open_session(open).await?.id();
    let session = cluster.qualify(id);
    Ok((StatusCode::CREATED, Reply(NewSession { session })))
}

/// Close a session
///
/// The cluster forgets the outcomes of its proposals. Sessions have no owner, so every writer can close any of them.
#[utoipa::path(
    delete,
    path = "/v1/sessions/{id}",
    params(("id" = String, Path, description = "The id of the session")),
    responses((status = 204, description = "The session is closed, or did not exist")),
)]
async fn close_session(node: Node, Id(id): Id) -> Result<StatusCode, Problem> {
    let session = node.cluster().await?.session(&id)?;
    node.raft.close_session(session).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Look up a proposal
#[utoipa::path(
    get,
    path = "/v1/proposals/{id}",
    params(("id" = String, Path, description = "`SESSION.SEQUENCE`")),
    responses((status = 200, description = "The state of the proposal", body = ProposalStatus)),
)]
async fn resolve(node: Node, Id(id): Id) -> Result<Reply<ProposalStatus>, Problem> {
    let proposal = node.cluster().await?.proposal(&id)?;
    let outcome = node.raft.resolve(proposal).await;
    proposal_status(&node, outcome)
}

/// Cancel a proposal, unless it was applied
///
/// The state in the response is final.
#[utoipa::path(
    delete,
    path = "/v1/proposals/{id}",
    params(("id" = String, Path, description = "`SESSION.SEQUENCE`")),
    responses((status = 200, description = "The final state of the proposal", body = ProposalStatus)),
)]
async fn cancel(node: Node, Id(id): Id) -> Result<Reply<ProposalStatus>, Problem> {
    let proposal = node.cluster().await?.proposal(&id)?;
    let outcome = match node.raft.cancel(proposal).await {
        Ok(Cancellation::Applied(committed)) => Ok(Some(committed)),
        Ok(Cancellation::Cancelled) => Err(ProposeError::Cancelled),
        Err(error) => Err(error),
    };
    proposal_status(&node, outcome)
}

fn proposal_status(
    node: &Node,
    outcome: Result<Option<Committed>, ProposeError>,
) -> Result<Reply<ProposalStatus>, Problem> {
    let mut status = ProposalStatus::default();
    match outcome {
        Ok(None) => {}
        Ok(Some(committed)) => {
            let applied = node.api.applied(committed);
            status.state = ProposalState::Applied;
            status.index = Some(applied.index);
            status.term = Some(applied.term);
            status.response = Some(applied.response);
            status.response_base64 = applied.response_base64;
        }
        Err(ProposeError::Refused {
            index,
            term,
            reason,
        }) => {
            status.state = ProposalState::Refused;
            status.index = Some(index.0);
            status.term = Some(term.0);
            status.reason = Some(reason.reason().to_owned());
        }
        Err(ProposeError::Cancelled) => status.state = ProposalState::Cancelled,
        Err(error) => return Err(error.into()),
    }
    Ok(Reply(status))
}
