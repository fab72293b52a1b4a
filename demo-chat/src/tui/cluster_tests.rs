//! Tests what the screen says about the cluster while its nodes come and go.

use raft_actor::members::Configuration;
use raft_actor::monitoring::{ConditionKind, MemberCondition, NodeStatus, Phase, Severity};
use raft_actor::{LogIndex, NodeId, Term};

use super::app::App;
use super::conditions::Conditions;
use super::view_tests::{app, draw, say, send};
use crate::chat::Message;
use crate::remote::Connection;

/// Returns the status of node 1 in a cluster of `voters` nodes, of which those in `offline` are not connected.
fn status(voters: u64, offline: &[u64], leader: Option<u64>, term: u64) -> NodeStatus {
    let mut status = crate::status::example();
    let member = |id| {
        let mut member = status.members[0].clone();
        member.id = NodeId(id);
        member.connected = !offline.contains(&id);
        member
    };

    status.members = (1..=voters).map(member).collect();
    status.configuration = Configuration::of((1..=voters).map(NodeId));
    status.leader = leader.map(NodeId);
    status.term = Term(term);
    status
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
    say(&mut app, 43, "bob", "hello");
    let mut without_bob = status(3, &[2], Some(3), 4);
    without_bob.commit = LogIndex(43);
    app.set_status(without_bob);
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
            "43  bob  hello",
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
fn old_messages_precede_the_changes_that_a_restarted_node_finds() {
    let mut app = app();
    app.set_status(status(2, &[], Some(1), 4));

    say(&mut app, 5, "bob", "old");
    let new = Message {
        from: "bob".into(),
        text: "new".into(),
    };
    app.history.push(7, Term(4), &new);

    assert_eq!(
        history(&mut app),
        [
            "5  bob  old",
            "node 1 became the leader",
            "7  bob  new",
            "node 2 is online"
        ]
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

/// Returns the words on the screen, so that it does not matter where the rows end.
pub(super) fn words(app: &mut App, width: u16, height: u16) -> String {
    let screen = draw(app, width, height).join(" ");
    screen.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn without_a_majority_the_screen_says_what_to_do_and_when_a_message_is_sent() {
    let cases: [(u64, &[u64], &str, &str, &str); 5] = [
        (
            2,
            &[2],
            "1 of 2 voters, and 2",
            "bob (node 2)",
            "a node returns",
        ),
        (
            3,
            &[2, 3],
            "1 of 3 voters, and 2",
            "bob (node 2) or node 3",
            "a node returns",
        ),
        (
            4,
            &[3, 4],
            "2 of 4 voters, and 3",
            "node 3 or node 4",
            "a node returns",
        ),
        (
            4,
            &[2, 3, 4],
            "1 of 4 voters, and 3",
            "2 of bob (node 2), node 3 and node 4",
            "2 nodes return",
        ),
        (
            5,
            &[3, 4, 5],
            "2 of 5 voters, and 3",
            "node 3, node 4 or node 5",
            "a node returns",
        ),
    ];

    for (voters, offline, count, nodes, event) in cases {
        // A leader keeps its role for a moment after it has lost the majority.
        for leader in [None, Some(1)] {
            let mut app = app();
            app.names.set(NodeId(2), "bob");
            app.set_status(status(voters, offline, leader, 3));
            send(&mut app, "hello");

            let expected = format!(
                "No majority: node 1 reaches {count} are needed. \
                 Restart {nodes} with the same command as before. … hello will be sent when {event}"
            );
            for (width, height) in [(80, 24), (40, 12)] {
                let screen = words(&mut app, width, height);
                assert!(screen.starts_with("ada no majority"), "{screen}");
                assert!(screen.contains(&expected), "{screen}");
            }
            assert_eq!(app.release_messages(), []);

            app.set_status(status(voters, &[], Some(2), 4));
            assert_eq!(app.release_messages(), [(1, "hello".into())]);
        }
    }
}

#[test]
fn with_a_majority_the_screen_says_how_many_voters_can_fail() {
    let cases: [(u64, &[u64], &str); 3] = [
        (
            3,
            &[3],
            "2 of 3 voters. It stops if one more fails. Restart node 3 with",
        ),
        (
            5,
            &[3],
            "4 of 5 voters. 1 more can fail. Restart node 3 with",
        ),
        (
            5,
            &[3, 4],
            "3 of 5 voters. It stops if one more fails. Restart node 3 and node 4 with",
        ),
    ];

    for (voters, offline, expected) in cases {
        let mut app = app();
        app.set_status(status(voters, offline, Some(2), 3));
        let screen = words(&mut app, 80, 24);
        assert!(
            screen.contains(&format!("The chat works with {expected}")),
            "{screen}"
        );
    }
}

#[test]
fn a_node_that_reaches_only_its_leader_can_send() {
    let mut app = app();
    app.set_status(status(5, &[3, 4, 5], Some(2), 3));
    assert_eq!(app.obstacle(), None);
}

#[test]
fn the_demo_names_its_own_command_for_a_restart() {
    let mut app = app();
    app.demo_url = Some("http://127.0.0.1:8001".into());
    app.set_status(status(3, &[2, 3], None, 3));

    let screen = words(&mut app, 80, 24);
    assert!(
        screen.contains("Type /restart 2 or /restart 3."),
        "{screen}"
    );
}

#[test]
fn a_client_holds_its_messages_until_it_is_connected() {
    let mut app = app();
    app.status = None;
    app.connection = Some(Connection::Connecting);
    send(&mut app, "hello");
    assert_eq!(app.release_messages(), []);

    app.connection = Some(Connection::Connected { url: String::new() });
    assert_eq!(app.release_messages(), [(1, "hello".into())]);
}

#[test]
fn another_secret_is_shown_with_its_own_remedy() {
    let mut condition = MemberCondition::default();
    condition.kind = ConditionKind::OtherSecret;
    condition.severity = Severity::Critical;
    condition.label = "another secret".to_owned();
    condition.text = "Node 3 has another secret".to_owned();
    condition.remedy = Some("correct it".to_owned());

    let mut app = app();
    app.set_status(status(3, &[3], Some(2), 3));
    app.conditions = Conditions::new([(NodeId(3), condition)]);

    let rows = draw(&mut app, 80, 24);
    assert!(rows[1].contains(" another secret"), "{rows:#?}");
    let screen = rows.concat();
    assert!(
        screen.contains("Node 3 has another secret: correct it."),
        "{rows:#?}"
    );
    assert!(!screen.contains("Restart"), "{rows:#?}");
}
