//! Tests the input and output of `demo-chat --plain`, on which scripts rely. [`terminal`] tests the interactive screen.

mod terminal;

use std::time::{Duration, Instant};

use harness::chat::node::Node;
use harness::chat::output::Outcome;
use processes::Signal;

use crate::{
    TIMEOUT, assert_all_deliver, delivered_texts, new_cluster, start_cluster, wait_delivery,
};

#[test]
fn sigterm_and_quit_exit_with_code_0() {
    let (cluster, _) = start_cluster("end", 3);
    let nodes = cluster.running_nodes();
    nodes[0].signal(Signal::TERM);
    nodes[1].send_command("/quit");
    nodes[2].signal(Signal::INT);
    for node in nodes {
        let status = node.wait_exit(TIMEOUT).unwrap();
        assert_eq!(
            status.code(),
            Some(0),
            "node {}: {}",
            node.args.id,
            node.log_tail(10)
        );
    }
}

#[test]
fn repeated_signals_do_not_interrupt_the_shutdown() {
    let (mut cluster, leader) = start_cluster("twice", 3);
    assert_all_deliver(&cluster, "said");
    let node = cluster.node(leader).unwrap();
    // Repeated signals are common: the `timeout` command signals the program and then its process group, and a terminal
    // and a wrapper script may each send a signal.
    for signal in [Signal::TERM, Signal::INT, Signal::TERM] {
        node.signal(signal);
    }
    let status = node.wait_exit(TIMEOUT).unwrap();
    assert_eq!(status.code(), Some(0), "{}", node.log_tail(10));
    cluster.stop_all().unwrap();
}

#[test]
fn a_membership_change_without_a_quorum_reports_the_missing_nodes() {
    let (mut cluster, leader) = start_cluster("no-quorum", 3);
    let node = cluster.node(leader).unwrap();
    let others: Vec<_> = cluster
        .ids()
        .into_iter()
        .filter(|id| *id != leader)
        .collect();
    cluster.kill(&others).unwrap();
    // Until it has stepped down, the leader would begin the change, or reject it for another reason.
    let has_no_leader = || node.status(TIMEOUT).unwrap().leader.is_none().then_some(());
    test_support::wait_for(TIMEOUT, has_no_leader).unwrap();

    let remove = format!("/remove {}", others[0]);
    node.send_command(&remove);
    let failed = format!("failed {remove}: ");
    let why = node.wait(TIMEOUT, "the outcome of the change", |printed| {
        let mut lines = printed.log_lines.iter();
        lines.find_map(|line| line.strip_prefix(&failed).map(str::to_owned))
    });
    let why = why.unwrap();

    for id in others {
        assert!(why.contains(&format!("node {id} at ")), "{why}");
    }
    let recover = format!("--voters {leader}`");
    assert!(
        why.contains("raftctl recover ") && why.ends_with(&recover),
        "{why}"
    );
}

/// The index of the first entry in the node's log.
fn first_index(node: &Node) -> u64 {
    node.status(TIMEOUT).unwrap();
    let printed = node.output.lock();
    let (_, line) = printed.recent_statuses.back().unwrap();
    let status: serde_json::Value = serde_json::from_str(line).unwrap();
    status["first"].as_u64().unwrap()
}

#[test]
fn a_restart_replays_the_log_and_reports_compacted_messages() {
    let mut cluster = new_cluster("retention", 1);
    let args = [
        "--retention-entries",
        "10",
        "--snapshot-every-entries",
        "100",
    ];
    cluster.node_args_mut(1).unwrap().extra_args = args.map(str::to_owned).into();
    cluster.start_all().unwrap();
    let node = cluster.node(1).unwrap();
    let deadline = Instant::now() + TIMEOUT;
    let mut sent = 0;
    while first_index(&node) == 1 {
        assert!(Instant::now() < deadline, "the log keeps everything");
        for _ in 0..100 {
            sent += 1;
            node.send(&format!("before {sent}"));
        }
        node.wait_for_outcome(sent, TIMEOUT).unwrap();
    }
    cluster.stop_all().unwrap();

    cluster.start_all().unwrap();
    let node = cluster.node(1).unwrap();
    let last = format!("before {sent}");
    wait_delivery(&node, |delivery| delivery.text == last);
    let first = node.output.lock().deliveries[0].index;
    let missing = node.wait(TIMEOUT, "what is missing", |printed| {
        let mut log = printed.log_lines.iter();
        log.find_map(|line| {
            line.strip_prefix("demo-chat: entries 1 to ")?
                .split(' ')
                .next()?
                .parse()
                .ok()
        })
    });
    let missing: u64 = missing.unwrap();
    assert!(1 < missing && missing < first, "{missing}, {first}");
    assert!(!delivered_texts(&node).contains(&"before 1".to_owned()));
    assert_all_deliver(&cluster, "after");
}

#[test]
fn status_is_one_line_of_json() {
    let (cluster, leader) = start_cluster("status", 3);
    assert_all_deliver(&cluster, "said");
    for node in cluster.running_nodes() {
        let status = node.status(TIMEOUT).unwrap();
        assert_eq!(status.id, node.args.id);
        assert_eq!(status.role == "leader", status.id == leader, "{status:?}");
        assert_eq!(status.leader, Some(leader));
        assert!(
            status.term >= 1 && status.commit >= 3 && status.applied >= 3,
            "{status:?}"
        );
        assert_eq!(status.phase, "running");
        let members: Vec<_> = status
            .members
            .iter()
            .map(|member| format!("{}={}", member.id, member.address))
            .collect();
        assert_eq!(members.join(","), node.args.peers);
        assert!(
            status.members.iter().all(|member| member.connected),
            "{status:?}"
        );
    }
}

#[test]
fn the_end_of_input_leaves_the_node_running() {
    let (cluster, _) = start_cluster("eof", 3);
    let nodes = cluster.running_nodes();
    nodes[0]
        .send_and_wait("the last from here", TIMEOUT)
        .unwrap();
    nodes[0].close_input();
    std::thread::sleep(Duration::from_millis(500));
    nodes[1].send_and_wait("still there?", TIMEOUT).unwrap();
    wait_delivery(&nodes[0], |delivery| delivery.text == "still there?");
    assert!(nodes[0].is_running());
    nodes[0].signal(Signal::TERM);
    assert_eq!(nodes[0].wait_exit(TIMEOUT).unwrap().code(), Some(0));
}

#[test]
fn control_characters_are_escaped_and_text_is_not() {
    let (cluster, _) = start_cluster("escape", 3);
    let nodes = cluster.running_nodes();
    nodes[0]
        .send_and_wait("a\tb\u{1b}[31mc\u{7}d\re", TIMEOUT)
        .unwrap();
    nodes[0].send_and_wait("grüße, 世界 🦀", TIMEOUT).unwrap();
    nodes[0].send_and_wait("/not a command", TIMEOUT).unwrap();
    for node in &nodes {
        node.wait(TIMEOUT, "three deliveries", |printed| {
            (printed.deliveries.len() == 3).then_some(())
        })
        .unwrap();
        let texts = delivered_texts(node);
        assert!(!texts[0].chars().any(char::is_control), "{:?}", texts[0]);
        for visible in ["a", "b", "[31mc", "d", "e"] {
            assert!(texts[0].contains(visible), "{:?}", texts[0]);
        }
        assert_eq!(texts[1..], ["grüße, 世界 🦀", "/not a command"]);
        assert!(node.output.lock().malformed_lines.is_empty());
    }
    let from = nodes[2].output.lock().deliveries[0].from.clone();
    assert_eq!(from, nodes[0].args.sender_name);
}

#[test]
fn an_oversized_message_is_refused_and_the_next_is_accepted() {
    let (cluster, leader) = start_cluster("large", 3);
    for id in [leader, leader % 3 + 1] {
        let node = cluster.node(id).unwrap();
        let large = node.send(&"x".repeat((1 << 20) + 1));
        let next = node.send("after the large one");
        match node.wait_for_outcome(large, TIMEOUT).unwrap() {
            Outcome::Err(reason) => assert!(reason.contains("bytes"), "{reason}"),
            other => panic!("{other:?}"),
        }
        assert!(matches!(
            node.wait_for_outcome(next, TIMEOUT).unwrap(),
            Outcome::Ack(_)
        ));
        // A message just below the limit is accepted.
        node.send_and_wait(&format!("{id}{}", "y".repeat((1 << 20) - 1000)), TIMEOUT)
            .unwrap();
    }
    assert_all_deliver(&cluster, "after");
    assert!(
        !delivered_texts(&cluster.running_nodes()[0])
            .iter()
            .any(|text| text.starts_with('x'))
    );
}

#[test]
fn every_line_of_a_burst_is_answered() {
    let (cluster, leader) = start_cluster("burst", 3);
    let node = cluster.node(leader % 3 + 1).unwrap();
    for number in 1..=2000 {
        node.send(&format!("burst {number}"));
    }
    node.wait(TIMEOUT, "2000 outcomes", |printed| {
        (printed.outcomes.len() == 2000).then_some(())
    })
    .unwrap();
    let printed = node.output.lock();
    assert!(printed.duplicate_outcomes.is_empty());
    assert!(
        printed
            .outcomes
            .values()
            .all(|o| matches!(o, Outcome::Ack(_))),
        "{:?}",
        printed.outcomes
    );
}
