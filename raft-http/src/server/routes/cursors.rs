//! The routes that list and delete the named cursors of this node.
//!
//! A name can be any text, such as `..`, so it travels in the body and not in the path.

use raft_actor::SubscribeError;
use utoipa_axum::routes;

use super::Routes;
use crate::server::node::Node;
use crate::server::protocol::{Body, Nothing, Query, Reply};
use crate::wire::{Code, CursorForgotten, CursorList, CursorStatus, ForgetCursor, Problem};

pub(super) fn routes() -> Routes {
    Routes::new()
        .routes(routes!(list_cursors))
        .routes(routes!(forget_cursor))
}

/// List the cursors of this node
///
/// A cursor is the stored position of a subscriber inside the program. Clients of `/v1/log` have none.
#[utoipa::path(
    get,
    path = "/v1/node/cursors",
    responses((status = 200, description = "The cursors, including those without a subscriber", body = CursorList)),
)]
async fn list_cursors(node: Node, _: Query<Nothing>) -> Result<Reply<CursorList>, Problem> {
    let cursors = node.raft.cursors().await?;
    let cursors = cursors.into_iter().map(|cursor| CursorStatus {
        name: cursor.name,
        index: cursor.position.0,
        is_in_use: cursor.is_in_use,
    });

    Ok(Reply(CursorList {
        node: node.id.to_string(),
        cursors: cursors.collect(),
    }))
}

/// Delete a cursor of this node
///
/// A later subscriber with this name starts at the beginning of the log. The node refuses with 409 if a subscriber uses
/// the cursor. A repeated request is a 404.
#[utoipa::path(
    post,
    path = "/v1/node/forget-cursor",
    request_body = ForgetCursor,
    responses((status = 200, description = "The cursor is deleted", body = CursorForgotten)),
)]
async fn forget_cursor(
    node: Node,
    _: Query<Nothing>,
    body: Body,
) -> Result<Reply<CursorForgotten>, Problem> {
    let ForgetCursor { name } = body.json()?;

    // The library would accept a misspelt name.
    let cursors = node.raft.cursors().await?;
    if !cursors.iter().any(|cursor| cursor.name == name) {
        let detail = "this node has no cursor with this name: /v1/node/cursors lists its cursors";
        return Err(Problem::new(Code::NotFound, detail));
    }

    let summary = format!("Node {} has forgotten the cursor {name:?}.", node.id);
    match node.raft.forget_cursor(name).await {
        Ok(()) => Ok(Reply(CursorForgotten { summary })),
        Err(SubscribeError::CursorInUse(name)) => {
            let detail = format_args!("a subscriber uses the cursor {name:?}: stop it first");
            Err(Problem::new(Code::Conflict, detail))
        }
        Err(error) => Err(Problem::new(Code::OutcomeUnknown, error)),
    }
}
