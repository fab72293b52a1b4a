//! Tests what the screen says about the cluster while its nodes come and go.

use raft_actor::{Configuration, MemberStatus, NodeId, NodeStatus, Phase, Term};

use super::app::App;
use super::view_tests::{app, draw, say};
use crate::chat::Message;

/// Returns the status of node 1 in a cluster of `voters` nodes, of which those in `offline` are not connected.
fn status(voters: u64, offline: &[u64], leader: Option<u64>, term: u64) -> NodeStatus {
    let example = crate::status::example();
    let member = |id| MemberStatus {
        id: NodeId(id),
        connected: !offline.contains(&id),
        ..example.members[0].clone()
    };

    NodeStatus {
        configuration: Configuration::of((1..=voters).map(NodeId)),
        members: (1..=voters).map(member).collect(),
        leader: leader.map(NodeId),
        term: Term(term),
        ..example
    }
}

/// Returns the rows of the history that are not empty.
fn history(app: &mut App) -> Vec<String> {
    let rows = draw(app, 80, 24);
    rows[2..]
        .iter()
        .take_while(|row| !row.starts_with('─'))
        .map(|row| row.trim().to_owned())
        .filter(|row| !row.is_empty())
        .collect()
}

#[test]
fn each_change_of_the_cluster_has_a_line() {
    let mut app = app();
    app.names.set(NodeId(2), "bob");

    app.set_status(status(3, &[3], Some(2), 3));
    say(&mut app, 5, "bob", "hello");
    app.set_status(status(3, &[2], Some(3), 4));
    app.set_status(status(3, &[], Some(3), 4));

    let mut with_learner = status(4, &[4], Some(3), 4);
    with_learner.configuration.voters.remove(&NodeId(4));
    with_learner.configuration.learners.insert(NodeId(4));
    app.set_status(with_learner.clone());
    app.set_status(status(4, &[4], Some(3), 4));
    app.set_status(with_learner);
    app.set_status(status(3, &[], Some(3), 4));

    let mut shutting_down = status(3, &[2, 3], None, 4);
    shutting_down.phase = Phase::ShuttingDown;
    app.set_status(shutting_down);

    assert_eq!(
        history(&mut app),
        [
            "bob (node 2) became the leader",
            "bob (node 2) is online",
            "5  bob  hello",
            "bob (node 2) went offline",
            "node 3 is online",
            "node 3 became the leader",
            "bob (node 2) is back",
            "node 4 joined",
            "node 4 became a voter",
            "node 4 became a learner",
            "node 4 left the cluster",
        ]
    );
}

#[test]
fn old_messages_precede_the_leader_that_a_restarted_node_finds() {
    let mut app = app();
    app.set_status(status(1, &[], Some(1), 4));

    say(&mut app, 5, "bob", "old");
    let new = Message {
        from: "bob".into(),
        text: "new".into(),
    };
    app.history.push(7, Term(4), &new);

    assert_eq!(
        history(&mut app),
        ["5  bob  old", "node 1 became the leader", "7  bob  new"]
    );
}

#[test]
fn a_line_that_is_inserted_above_does_not_move_the_scrolled_history() {
    let mut app = app();
    for index in 1..50 {
        say(&mut app, index, "bob", "hello");
    }
    app.history.scroll_up(5, 60, 19);
    let before = history(&mut app);

    app.set_status(status(1, &[], Some(1), 3));
    assert_eq!(history(&mut app).last(), before.last());
    assert_eq!(app.history.unseen(), Some(0));
}
