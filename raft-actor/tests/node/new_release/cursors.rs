//! A cursor skips no command that only a faulty release has refused.

use raft_actor::{LogIndex, Position, ProposeError};

use super::releases::*;
use super::*;
use crate::support::in_time;

fn cursor() -> Position {
    Position::Cursor("worker".into())
}

/// Returns the index of the command.
async fn write(node: &Raft, text: &str) -> LogIndex {
    let command = First::new(text, None);
    let proposal = raft_actor::Propose::of(&command).unwrap();

    match node.propose(proposal).await {
        Ok(committed) => committed.index,
        // The leader answers, and the faulty node can be elected.
        Err(ProposeError::Refused { index, .. }) => index,
        Err(error) => panic!("{error}"),
    }
}

#[tokio::test]
async fn after_a_rollback_a_cursor_receives_the_command_that_its_node_has_wrongly_refused() {
    let cluster = new_cluster(3);
    let mut nodes = start_all::<First>(&cluster).await;

    // The cursor passes a refusal that all nodes share, and does not return to it.
    nodes[0].propose("junk").await.unwrap_err();
    let handled = write(&nodes[0], "one").await;
    let mut updates = nodes[2].updates(cursor()).await.unwrap();
    assert_eq!(
        in_time(updates.recv_applied()).await.unwrap().0.index,
        handled
    );
    updates.finish().await;
    stop_all(nodes.split_off(1)).await;

    // With one node down, no majority agrees, so the faulty node has time to save its cursor.
    nodes.push(
        cluster
            .handle_with(3, Notebook::<RefusesBoom>::default())
            .await,
    );
    let mut updates = nodes[1].updates(cursor()).await.unwrap();
    let refused = write(&nodes[0], "boom").await;
    let last = write(&nodes[0], "two").await;
    assert_eq!(in_time(updates.recv_applied()).await.unwrap().0.index, last);
    updates.finish().await;

    nodes.push(cluster.handle_with(2, Notebook::<First>::default()).await);
    in_time(nodes[1].ended()).await.unwrap_err();
    nodes[1].shutdown().await.unwrap_err();

    let node = cluster.handle_with(3, Notebook::<First>::default()).await;
    let mut updates = node.updates(cursor()).await.unwrap();
    assert_eq!(
        in_time(updates.recv_applied()).await.unwrap().0.index,
        refused
    );
}
