//! The route for queries. `merged.rs` answers a request with several queries.

mod merged;

use std::sync::Arc;

use axum::Extension;
use axum::extract::{FromRequest as _, Request, State};
use axum::response::{IntoResponse as _, Response};
use raft_actor::{Consistency, ReadValue};
use serde::Deserialize;
use tokio::sync::oneshot;
use utoipa_axum::routes;

use super::Routes;
use crate::server::api::queries::{Call, Outcome, RunQueries};
use crate::server::node::{Cluster, Node, Shared};
use crate::server::protocol::{Activity, Body, Counted, Query, Reply, media_type};
use crate::wire::{Answer, Code, JSON_LINES, Json, Problem};

pub(super) fn routes() -> Routes {
    Routes::new().routes(routes!(query))
}

#[derive(Deserialize, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
struct QueryOptions {
    /// Answer from this node's state without asking the leader. The answer can be out of date.
    #[serde(default)]
    stale: bool,
}

/// Query the state machine
///
/// The answer reflects every command that was acknowledged before, on any node. The program defines the queries.
///
/// With the content type `application/x-ndjson`, the body has up to 256 queries, one in each line. The response then has
/// a line for each query, in any order: `query` is its number from 0, and `result` or `error` is its outcome.
///
/// Blank lines are not counted. The queries are independent, and can see different positions of the log. For the metrics
/// and the limits, they count like concurrent requests. If the connection breaks, discard an incomplete last line, and
/// repeat the unanswered queries. After a line with the status 503, use a new connection.
#[utoipa::path(
    post,
    path = "/v1/queries",
    params(QueryOptions),
    request_body = Json,
    responses((status = 200, description = "The answer", body = Answer)),
)]
async fn query(
    node: Node,
    State(shared): State<Arc<Shared>>,
    Query(options): Query<QueryOptions>,
    activity: Option<Extension<Activity>>,
    request: Request,
) -> Result<Response, Problem> {
    let consistency = if options.stale {
        Consistency::Stale
    } else {
        Consistency::Linearizable
    };
    let activity = activity.map(|Extension(activity)| activity);

    if media_type(request.headers()).eq_ignore_ascii_case(JSON_LINES) {
        return merged::answer(node, &shared.budget, consistency, activity, request).await;
    }

    let mut body = Body::from_request(request, &shared)
        .await
        .map_err(name_content_types)?;
    // The query is a copy of the body.
    body.count_also(&shared.budget, body.bytes.len())?;

    tokio::select! {
        biased;
        answer = answer_single(&node, shared, consistency, &body) => Ok(Reply(answer?).into_response()),
        problem = client_gone(activity.as_ref()) => Err(problem),
    }
}

async fn answer_single(
    node: &Node,
    shared: Arc<Shared>,
    consistency: Consistency,
    body: &Body,
) -> Result<Answer, Problem> {
    let runner = runner(node)?;
    let query = body.json()?;
    let cluster = node.cluster().await?;

    let (sender, outcome) = oneshot::channel();
    let reply = Box::new(move |outcome| drop(sender.send(count_answer(&shared, outcome))));
    let calls = vec![Call { query, reply }];
    let _guard = runner
        .submit(&node.raft, calls, consistency, node.api.is_strict, None)
        .await;

    let (read, _counted) = outcome
        .await
        .map_err(|_| raft_actor::errors::NodeEnded::default())??;
    Ok(to_answer(cluster, read))
}

/// Counts an answer towards the limit on memory until the task of its request makes a response of it.
fn count_answer(shared: &Shared, outcome: Outcome) -> Result<(ReadValue<Json>, Counted), Problem> {
    let read = outcome?;
    let mut counted = Counted::default();
    counted.grow_to(&shared.budget, read.value.as_str().len())?;
    Ok((read, counted))
}

/// Replaces the general advice on content types, which is wrong for queries.
fn name_content_types(mut problem: Problem) -> Problem {
    if problem.code == Code::UnsupportedMediaType {
        problem.detail = format!(
            "the body must not be compressed, and its Content-Type must be application/json (curl --json), or \
             {JSON_LINES} for several queries"
        );
    }
    problem
}

fn runner(node: &Node) -> Result<Arc<dyn RunQueries>, Problem> {
    node.api.queries.clone().ok_or_else(|| {
        Problem::new(
            Code::NoQueries,
            "this program does not answer queries: read /v1/log instead",
        )
    })
}

/// Waits until the client has closed its connection. An application's own server has no `activity`, and drops the
/// request instead.
pub(super) async fn client_gone(activity: Option<&Activity>) -> Problem {
    match activity {
        Some(activity) => activity.client_gone().await,
        None => std::future::pending().await,
    }
    Problem::new(
        Code::Busy,
        "the query was cancelled, because its client has closed the connection",
    )
}

fn to_answer(cluster: &Cluster, read: ReadValue<Json>) -> Answer {
    Answer {
        index: read.index.0,
        position: cluster.qualify(read.index),
        value: read.value,
    }
}
