//! Health checks for supervisors and load balancers, and metrics.
//!
//! The health checks need no credentials and accept any `Host`, because probes can send neither. So their answers
//! contain no text from the program.

use std::sync::Arc;

use axum::extract::State;
use axum::response::IntoResponse;
use http::header::CONTENT_TYPE;
use raft_actor::monitoring::{Health, NotReady};
use utoipa_axum::routes;

use super::Routes;
use crate::server::node::{HEALTH_TIMEOUT, Node, Shared};
use crate::wire::{Code, Problem};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(livez))
        .routes(routes!(readyz))
        .routes(routes!(leader))
}

pub(super) fn metrics_routes() -> Routes {
    Routes::new().routes(routes!(metrics))
}

/// Returns the health of a node that is ready, and otherwise the reason.
async fn check_ready(node: &Node) -> Result<Health, Problem> {
    let stuck = |_| {
        Problem::new(
            Code::Failed,
            "the node's thread has not answered for a second",
        )
    };
    let health = tokio::time::timeout(HEALTH_TIMEOUT, node.raft.health())
        .await
        .map_err(stuck)??;
    let Some(why) = &health.why else {
        return Ok(health);
    };

    #[warn(clippy::wildcard_enum_match_arm)]
    let code = match why {
        NotReady::Forming { .. } | NotReady::Outnumbered => Code::Starting,
        NotReady::NoLeader => Code::NoLeader,
        NotReady::Lagging { .. }
        | NotReady::Blocked
        | NotReady::Converting
        | NotReady::LeaderSilent
        | NotReady::ProgramTooOld
        | NotReady::Outvoted => Code::NotReady,
        NotReady::Leaving | NotReady::ShuttingDown => Code::ShuttingDown,
        // The cause can quote a command or a row.
        NotReady::Failed(_) => {
            let detail = "the node has failed: its log and `raftctl status` name the cause";
            return Err(Problem::new(Code::Failed, detail));
        }
        _ => Code::NotReady,
    };
    Err(Problem::new(code, why))
}

/// Whether the process should keep running
///
/// Fails only if the node has failed or is stuck. A restart would not help a node that starts, is behind or has no
/// leader.
#[utoipa::path(get, path = "/livez", responses((status = 200, description = "The node is live", body = String)))]
async fn livez(State(shared): State<Arc<Shared>>) -> Result<&'static str, Problem> {
    if let Ok(node) = shared.node()
        && let Err(problem) = check_ready(node).await
        && problem.code == Code::Failed
    {
        return Err(problem);
    }
    Ok("live\n")
}

/// Whether the node knows a leader and has recent data
#[utoipa::path(get, path = "/readyz", responses((status = 200, description = "The node is ready", body = String)))]
async fn readyz(State(shared): State<Arc<Shared>>, node: Node) -> Result<&'static str, Problem> {
    let Err(mut problem) = check_ready(&node).await else {
        shared.check_prepared().await?;
        return Ok("ready\n");
    };

    if problem.code == Code::NotReady
        && let Some(cause) = node.why_not_applying().await
    {
        problem.detail += &format!(": {cause}");
    }
    Err(problem)
}

/// Whether the node is the leader, and ready
#[utoipa::path(get, path = "/leader", responses((status = 200, description = "The node leads", body = String)))]
async fn leader(State(shared): State<Arc<Shared>>, node: Node) -> Result<&'static str, Problem> {
    if let Some(leader) = check_ready(&node).await?.leader
        && leader != node.id
    {
        return Err(Problem::new(
            Code::NotLeader,
            format_args!("node {leader} leads"),
        ));
    }

    shared.check_prepared().await?;
    Ok("leader\n")
}

/// The metrics of this node, for Prometheus
#[utoipa::path(get, path = "/metrics", responses((status = 200, description = "The text format", body = String)))]
async fn metrics(node: Node) -> impl IntoResponse {
    (
        [(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")],
        node.raft.metrics(),
    )
}
