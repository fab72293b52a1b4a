//! The routes with which an operator runs SQL on a program with raft-actor-sqlite.

use std::sync::Arc;
use std::time::Duration;

use axum::Extension;
use axum::extract::State;
use axum::response::Response;
use raft_actor::messages::ReadIndex;
use raft_actor::sql::{SqlError, SqlHook, Table, Value};
use raft_actor::{Consistency, Raft, ReadError};
use serde::Serializer as _;
use serde_json::json;
use tokio::time::timeout;
use utoipa_axum::routes;

use super::Routes;
use super::queries::client_gone;
use crate::server::node::{Node, Shared};
use crate::server::protocol::{Activity, Body, Nothing, Query, Reply, invalid, json_response};
use crate::wire::{Base64, Code, Problem, SqlQuery, SqlRows, SqlWrite, SqlWritten};

const DEFAULT_TIMEOUT_MS: u32 = 30_000;
const MAX_TIMEOUT_MS: u32 = 600_000;

pub(super) fn query_routes() -> Routes {
    Routes::new().routes(routes!(query_sql))
}

pub(super) fn write_routes() -> Routes {
    Routes::new().routes(routes!(write_sql))
}

fn hook(node: &Node, shared: &Shared) -> Result<SqlHook, Problem> {
    let why = match node.raft.sql_hook() {
        None => "this program does not use raft-actor-sqlite",
        Some(_) if !node.api.has_sql => "this program has turned SQL off",
        Some(hook) if shared.access.needs_credentials() || shared.access.allows_sql => {
            return Ok(hook);
        }
        Some(_) => {
            "this server has no tokens, so SQL is off: start it with --http-tokens or --http-sql"
        }
    };
    Err(Problem::new(Code::NoQueries, why))
}

/// Run a SQL query
///
/// At most two queries run at a time. A server without credentials offers this route only with `--http-sql`.
#[utoipa::path(
    post,
    path = "/v1/sql/query",
    request_body = SqlQuery,
    responses((status = 200, description = "All rows", body = SqlRows)),
)]
async fn query_sql(
    node: Node,
    State(shared): State<Arc<Shared>>,
    _: Query<Nothing>,
    activity: Option<Extension<Activity>>,
    body: Body,
) -> Result<Response, Problem> {
    let hook = hook(&node, &shared)?;
    let request = body.json::<SqlQuery>()?;
    let timeout_ms = request.timeout_ms.unwrap_or(DEFAULT_TIMEOUT_MS);
    if timeout_ms > MAX_TIMEOUT_MS {
        return Err(invalid("the timeout can be at most 10 minutes"));
    }

    let limit = Duration::from_millis(timeout_ms.into());
    let too_slow = |_| {
        Problem::new(
            Code::ReadTimeout,
            format_args!("the query was interrupted after {limit:?}"),
        )
    };
    let table = tokio::select! {
        biased;
        table = timeout(limit, run_query(&node, &hook, request)) => table.map_err(too_slow)??,
        problem = client_gone(activity.as_deref()) => return Err(problem),
    };

    let start = format!(r#"{{"columns":{},"rows":["#, json!(table.columns));
    let mut json = table.rows;
    json.splice(..0, start.into_bytes());
    json.extend(b"]}");
    Ok(json_response(json))
}

async fn run_query(node: &Node, hook: &SqlHook, query: SqlQuery) -> Result<Table, Problem> {
    // Queries that wait for the leader must leave the permits to stale queries.
    if !query.stale {
        let confirmed = node.raft.addr().send(ReadIndex::for_operator()).await;
        confirmed.unwrap_or(Err(ReadError::NodeEnded))?;
    }

    let Ok(_permit) = node.sql_queries.try_acquire() else {
        let detail = "two SQL queries are already running: try again later";
        return Err(Problem::new(Code::Busy, detail));
    };

    // The state is now at least as new as the query requires.
    (hook.query)(
        Raft::clone(&node.raft),
        query.sql,
        Consistency::Stale,
        append_row,
    )
    .await
    .map_err(problem)
}

/// Run SQL statements as one transaction
///
/// This needs the permissions `admin` and `write`. Do not repeat a request whose effect is unknown.
#[utoipa::path(
    post,
    path = "/v1/sql/write",
    request_body = SqlWrite,
    responses((status = 200, description = "The transaction is committed", body = SqlWritten)),
)]
async fn write_sql(
    node: Node,
    State(shared): State<Arc<Shared>>,
    _: Query<Nothing>,
    body: Body,
) -> Result<Reply<SqlWritten>, Problem> {
    let hook = hook(&node, &shared)?;
    let request = body.json::<SqlWrite>()?;

    let written = (hook.write)(Raft::clone(&node.raft), request.sql, request.expect)
        .await
        .map_err(problem)?;
    Ok(Reply(SqlWritten {
        changes: written.changes,
        discarded_rows: written.discarded_rows,
    }))
}

/// Appends a row to the items of the array `rows` in [`SqlRows`].
fn append_row(row: &[Value], json: &mut Vec<u8>) {
    if !json.is_empty() {
        json.push(b',');
    }
    // Writing JSON values to memory cannot fail.
    let _ = serde_json::Serializer::new(json).collect_seq(row.iter().map(to_json));
}

fn to_json(value: &Value) -> serde_json::Value {
    match value {
        Value::Null => json!(null),
        Value::Integer(number) => json!(number),
        Value::Real(f64::INFINITY) => json!("Inf"),
        Value::Real(f64::NEG_INFINITY) => json!("-Inf"),
        Value::Real(number) => json!(number),
        Value::Text(text) => json!(text),
        Value::Blob(bytes) => json!({ "base64": Base64(bytes.to_vec().into()) }),
    }
}

fn problem(error: SqlError) -> Problem {
    match error {
        SqlError::Rejected(why) => Problem::new(Code::Refused, why),
        SqlError::Propose(error) => error.into(),
        SqlError::Read(error) => error.into(),
    }
}
