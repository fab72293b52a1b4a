//! `cursors`: lists the named cursors of the listed nodes, or deletes one.
//!
//! Invariants:
//! - Without `--yes`, nothing changes.
//! - No node deletes the cursor unless all listed nodes have answered, and none of them has a subscriber for it.

use futures_util::future::join_all;
use raft_http::wire::{Code, CursorList, CursorStatus, Effect, Json};
use raft_http::{Client, Method};
use serde_json::{Value, json};

use super::args::CursorsArgs;
use super::nodes::{ANSWER_TIMEOUT, Candidates};
use super::{CHANGE_TIMEOUT, Failure, print_answer, printable};
use crate::out::{Exit, Out};
use crate::text;

/// A listed node, and its cursors.
struct NodeCursors<'a> {
    client: &'a Client,
    list: CursorList,
}

/// The cursors of the nodes that have answered, and the error of the first one that has not.
#[derive(Default)]
struct Answers<'a> {
    nodes: Vec<NodeCursors<'a>>,
    failure: Option<Failure>,
}

/// A cursor, and the node that has it.
struct FoundCursor<'a> {
    client: &'a Client,
    node_id: &'a str,
    cursor: &'a CursorStatus,
}

pub(super) async fn run(
    nodes: &[Client],
    args: &CursorsArgs,
    out: &mut Out,
) -> anyhow::Result<Exit> {
    let Some(name) = &args.forget else {
        return list(ask_all(nodes).await?, out);
    };

    let Answers { nodes, failure } = ask_all(nodes).await.map_err(Failure::of_change)?;
    if let Some(failure) = failure {
        return Err(failure.of_change().into());
    }

    let found = find_unused(&nodes, name).map_err(Failure::of_change)?;
    if !args.yes {
        preview(&found, out)?;
        return Ok(Exit::NotDone);
    }

    for FoundCursor { client, .. } in found {
        let answer = forget(client, name).await?;
        print_answer(&answer, out)?;
    }
    Ok(Exit::Good)
}

/// Prints the cursors of the nodes that have answered. The exit code shows whether any node has not.
fn list(Answers { nodes, failure }: Answers<'_>, out: &mut Out) -> anyhow::Result<Exit> {
    let exit = match failure {
        None => Exit::Good,
        Some(failure) if nodes.is_empty() => return Err(failure.into()),
        Some(failure) => {
            eprintln!("raftctl: the list is incomplete: {failure}");
            failure.exit
        }
    };

    print_cursors(&nodes, out)?;
    Ok(exit)
}

async fn forget(client: &Client, name: &str) -> Result<Value, Failure> {
    let body = Json::new(&json!({ "name": name })).map_err(Failure::usage)?;
    let answer = client
        .with_timeout(CHANGE_TIMEOUT)
        .call(Method::POST, "/v1/node/forget-cursor", Some(&body))
        .await;

    answer.map_err(|error| {
        let mut failure = Failure::from(error);
        // Other nodes can have deleted their cursors already.
        failure.effect = Effect::Unknown;
        failure.with_outcome("`raftctl cursors` shows which nodes still have the cursor.")
    })
}

/// Asks each listed node for its cursors. Fails if the nodes belong to different clusters.
async fn ask_all(clients: &[Client]) -> Result<Answers<'_>, Failure> {
    // Other failures are reported for each node.
    if clients.len() > 1
        && let Err(failure) = Candidates::find(clients).await
        && failure.code == Some(Code::OtherCluster)
    {
        return Err(failure);
    }

    let mut answers = Answers::default();
    for answer in join_all(clients.iter().map(ask)).await {
        match answer {
            // Two URLs can lead to the same node.
            Ok(node)
                if answers
                    .nodes
                    .iter()
                    .any(|it| it.list.node == node.list.node) => {}
            Ok(node) => answers.nodes.push(node),
            Err(failure) => {
                answers.failure.get_or_insert(failure);
            }
        }
    }
    Ok(answers)
}

async fn ask(client: &Client) -> Result<NodeCursors<'_>, Failure> {
    let list = client
        .with_timeout(ANSWER_TIMEOUT)
        .call(Method::GET, "/v1/node/cursors", None)
        .await?;
    Ok(NodeCursors { client, list })
}

fn all_cursors<'a>(nodes: &'a [NodeCursors<'a>]) -> impl Iterator<Item = FoundCursor<'a>> {
    nodes.iter().flat_map(|node| {
        node.list.cursors.iter().map(|cursor| FoundCursor {
            client: node.client,
            node_id: &node.list.node,
            cursor,
        })
    })
}

fn print_cursors(nodes: &[NodeCursors<'_>], out: &mut Out) -> anyhow::Result<()> {
    let lists: Vec<_> = nodes.iter().map(|node| &node.list).collect();
    out.json(|| json!({ "nodes": lists }))?;

    if all_cursors(nodes).next().is_none() {
        return out.line("The nodes that have answered have no cursors.");
    }

    let rows = all_cursors(nodes).map(|found| {
        let subscriber = if found.cursor.is_in_use {
            "running"
        } else {
            "none"
        };
        [
            found.node_id.to_owned(),
            found.cursor.name.clone(),
            found.cursor.index.to_string(),
            subscriber.to_owned(),
        ]
    });
    out.line(text::table(
        ["NODE", "CURSOR", "AT ENTRY", "SUBSCRIBER"],
        rows,
    ))
}

/// Returns the cursors with this name, of which there is at least one. Fails if one of them has a subscriber.
fn find_unused<'a>(
    nodes: &'a [NodeCursors<'a>],
    name: &str,
) -> Result<Vec<FoundCursor<'a>>, Failure> {
    let found: Vec<_> = all_cursors(nodes)
        .filter(|found| found.cursor.name == name)
        .collect();
    if found.is_empty() {
        let message =
            format!("no listed node has the cursor {name:?}: `raftctl cursors` lists the names");
        return Err(Failure::new(Exit::Bad, message));
    }

    if let Some(used) = found.iter().find(|found| found.cursor.is_in_use) {
        let message = format!(
            "a subscriber on node {} uses the cursor {name:?}: stop it first, or leave {} out of --node",
            used.node_id,
            used.client.url()
        );
        return Err(Failure::new(Exit::Bad, message));
    }
    Ok(found)
}

fn preview(found: &[FoundCursor<'_>], out: &mut Out) -> anyhow::Result<()> {
    let ids: Vec<_> = found.iter().map(|found| found.node_id).collect();
    out.json(|| json!({ "dry_run": true, "members": ids }))?;

    for FoundCursor {
        node_id, cursor, ..
    } in found
    {
        out.line(printable(&format!(
            "Node {node_id} would forget the cursor {:?}, which is at entry {}.",
            cursor.name, cursor.index
        )))?;
    }
    out.line(
        "A later subscriber with this name would start at the beginning of the log, and repeat what it has handled.\n\
         Nothing was changed. To do this, add --yes.",
    )
}
