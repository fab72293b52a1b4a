//! Founding, joining and leaving a cluster with `demo-chat`.

use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use harness::chat::node::{Node, Spec, run_to_end};
use harness::chat::output::Members;
use harness::programs;
use processes::{Signal, free_ports};

use crate::{WAIT, demo_chat};

/// Addresses and data folders for nodes that start without a list of peers. Slots are numbered from 0, and the cluster
/// assigns the node ids.
struct Slots {
    folder: PathBuf,
    ports: Vec<u16>,
}

impl Slots {
    fn new(name: &str, count: usize) -> Self {
        let name = format!("{name}-{}", std::process::id());
        let folder = programs::target().unwrap().join("harness").join(name);
        std::fs::create_dir_all(&folder).unwrap();
        let ports = free_ports(count).unwrap();
        Self { folder, ports }
    }

    fn address(&self, slot: usize) -> String {
        format!("127.0.0.1:{}", self.ports[slot])
    }

    /// The settings for the node in `slot`. It joins through slot `joins`, or founds a cluster if `joins` is `None`.
    fn spec(&self, slot: usize, joins: Option<usize>) -> Spec {
        let members = joins.map(|member| self.address(member));
        Spec {
            demo_chat: demo_chat(),
            id: slot as u64,
            name: format!("seat{slot}"),
            peers: String::new(),
            at: Some((self.address(slot), members)),
            data: self.folder.join(slot.to_string()),
            args: Vec::new(),
            log: self.folder.join(format!("{slot}.log")),
        }
    }

    fn start(&self, slot: usize, joins: Option<usize>) -> Arc<Node> {
        let spec = self.spec(slot, joins);
        Arc::new(Node::start(spec).unwrap())
    }

    /// Removes all data. Call it only at the end of a test, so that a failure leaves the data for debugging.
    fn end(self) {
        std::fs::remove_dir_all(self.folder).unwrap();
    }
}

/// Enters a slash command, and asserts that it succeeds with a result that starts with `result`.
fn assert_done(node: &Node, command: &str, result: &str) {
    let output = node.run_command(command, WAIT).unwrap();
    assert!(
        output.starts_with(&format!("done {command}: {result}")),
        "{output}"
    );
}

/// Waits until the node's member list satisfies `is_expected`, and returns it.
fn members(node: &Node, what: &str, is_expected: impl Fn(&Members) -> bool) -> Members {
    let deadline = Instant::now() + WAIT;
    loop {
        let members = node.members(WAIT).unwrap();
        if is_expected(&members) {
            return members;
        }
        assert!(Instant::now() < deadline, "not {what}: {members:?}");
        thread::sleep(Duration::from_millis(50));
    }
}

fn voters(members: &Members) -> Vec<u64> {
    let voters = members.members.iter();
    let voters = voters.filter(|member| member.role.as_deref() == Some("voter"));
    voters.map(|member| member.id).collect()
}

/// Waits until node `id` is a learner that has caught up.
fn wait_learner(node: &Node, id: u64) {
    members(node, &format!("node {id} is a learner"), |members| {
        let mut members = members.members.iter();
        members.any(|member| member.id == id && member.role.as_deref() == Some("learner"))
    });
}

fn wait_voters(node: &Node, ids: &[u64], tolerance: usize) -> Members {
    let what = format!("{ids:?} vote and {tolerance} may fail");
    members(node, &what, |members| {
        let now = members.tolerance.as_ref().map(|known| known.now);
        voters(members) == ids && now == Some(tolerance)
    })
}

/// Waits until the node has delivered exactly these texts.
fn wait_texts(node: &Node, output: &[&str]) {
    node.wait(WAIT, &format!("the messages {output:?}"), |printed| {
        let texts: Vec<_> = printed.deliveries.iter().map(|d| d.text.as_str()).collect();
        (texts == output).then_some(())
    })
    .unwrap();
}

#[test]
fn a_cluster_grows_and_shrinks_and_removed_nodes_exit() {
    let slots = Slots::new("grow", 4);
    let first = slots.start(0, None);
    first.send_and_wait("alone", WAIT).unwrap();
    let second = slots.start(1, Some(0));
    // Two voters tolerate no failure, so the second node stays a learner until the third joins. Both are then promoted.
    wait_learner(&second, 2);
    wait_voters(&first, &[1], 0);
    let third = slots.start(2, Some(1));
    wait_voters(&third, &[1, 2, 3], 1);
    third.send_and_wait("three", WAIT).unwrap();
    for (node, id) in [(&first, 1), (&second, 2), (&third, 3)] {
        assert_eq!(node.status(WAIT).unwrap().id, id);
        wait_texts(node, &["alone", "three"]);
    }

    // Changes can be requested on any node. A repeated request changes nothing.
    let leads = members(&first, "led", |members| members.tolerance.is_some()).leader;
    let next = leads % 3 + 1;
    let output = third
        .run_command(&format!("/transfer {next}"), WAIT)
        .unwrap();
    assert!(
        output.contains(&format!("node {next} is the new leader")),
        "{output}"
    );
    wait_voters(&first, &[1, 2, 3], 1);
    assert_done(&second, "/priority 2 7", "since entry");
    assert_done(&first, "/priority 2 7", "nothing to change");
    let output = first.run_command("/remove 9", WAIT).unwrap();
    assert!(
        output.starts_with("failed /remove 9: node 9 is not a member"),
        "{output}"
    );
    assert_done(&first, "/demote 3", "");
    wait_voters(&first, &[1, 2], 0);
    assert_done(&first, "/promote 3", "");
    wait_voters(&first, &[1, 2, 3], 1);

    // A removed node exits with code 3, and does so again after a restart.
    assert_done(&first, "/remove 3", "");
    assert_eq!(third.wait_exit(WAIT).unwrap().code(), Some(3));
    let again = slots.start(2, Some(0));
    assert_eq!(again.wait_exit(WAIT).unwrap().code(), Some(3));

    // Ids are never reused, so the next node gets id 4.
    let fourth = slots.start(3, Some(0));
    wait_voters(&fourth, &[1, 2, 4], 1);

    // The leader transfers its leadership before it leaves.
    let leader = members(&fourth, "led", |_| true).leader;
    let nodes = [(1, &first), (2, &second), (4, &fourth)];
    let (_, leaves) = nodes.iter().find(|(id, _)| *id == leader).unwrap();
    assert_done(leaves, "/leave", "");
    assert_eq!(leaves.wait_exit(WAIT).unwrap().code(), Some(0));
    let left: Vec<u64> = [1, 2, 4].into_iter().filter(|id| *id != leader).collect();
    let rest: Vec<_> = nodes.iter().filter(|(id, _)| *id != leader).collect();
    wait_voters(rest[0].1, &left, 0);
    rest[1].1.send_and_wait("two", WAIT).unwrap();
    wait_texts(rest[1].1, &["alone", "three", "two"]);

    // One of two voters can leave, but the last one cannot.
    assert_done(rest[0].1, "/leave", "");
    let output = rest[1].1.run_command("/leave", WAIT).unwrap();
    assert!(
        output.starts_with("failed /leave: no voter would be left"),
        "{output}"
    );
    rest[1].1.send_and_wait("alone again", WAIT).unwrap();
    slots.end();
}

#[test]
fn a_node_that_lost_its_folder_replaces_itself_by_joining() {
    let slots = Slots::new("lost", 3);
    let first = slots.start(0, None);
    let second = slots.start(1, Some(0));
    wait_learner(&first, 2);
    let third = slots.start(2, Some(0));
    wait_voters(&first, &[1, 2, 3], 1);
    first.send_and_wait("before", WAIT).unwrap();
    third.kill();
    third.wait_exit(WAIT).unwrap();
    std::fs::remove_dir_all(&third.spec.data).unwrap();
    let third = slots.start(2, Some(1));
    wait_voters(&second, &[1, 2, 4], 1);
    third.send_and_wait("after", WAIT).unwrap();
    wait_texts(&third, &["before", "after"]);

    // A removal that would leave too few reachable voters is refused with an explanation.
    second.kill();
    second.wait_exit(WAIT).unwrap();
    wait_voters(&first, &[1, 2, 4], 0);
    let output = first.run_command("/remove 4", WAIT).unwrap();
    assert!(
        output.starts_with("failed /remove 4: ") && output.contains("--force"),
        "{output}"
    );
    wait_voters(&third, &[1, 2, 4], 0);
    assert_done(&first, "/remove 2", "");
    wait_voters(&third, &[1, 4], 0);
    slots.end();
}

#[test]
fn a_member_can_add_a_waiting_node() {
    let slots = Slots::new("added", 2);
    let first = slots.start(0, None);
    first.send_and_wait("here", WAIT).unwrap();
    let mut spec = slots.spec(1, None);
    // This is equivalent to `join` without an address.
    spec.at = Some((slots.address(1), Some(String::new())));
    let second = Node::start(spec).unwrap();
    // Wait until the new node listens.
    let deadline = Instant::now() + WAIT;
    while std::net::TcpStream::connect(slots.address(1)).is_err() {
        assert!(Instant::now() < deadline, "{}", second.tail(15));
        thread::sleep(Duration::from_millis(20));
    }
    let output = first
        .run_command(&format!("/add {}", slots.address(1)), WAIT)
        .unwrap();
    assert!(output.ends_with("the new node has the id 2"), "{output}");
    wait_learner(&first, 2);
    second.send_and_wait("and here", WAIT).unwrap();
    slots.end();
}

#[test]
fn a_failed_join_and_a_refused_lead_report_the_reason() {
    let slots = Slots::new("told", 3);
    // No node runs at the address to join.
    let mut spec = slots.spec(1, Some(0));
    spec.args = vec!["--join-timeout".into(), "1s".into()];
    let (code, output) = run_to_end(spec, WAIT).unwrap();
    assert_eq!(code, Some(2), "{output}");
    assert!(
        output.contains("could not join a cluster within"),
        "{output}"
    );

    // A founder that has lost its folder must not start a second cluster.
    let first = slots.start(0, None);
    let second = slots.start(1, Some(0));
    wait_learner(&first, 2);
    let third = slots.start(2, Some(0));
    wait_voters(&first, &[1, 2, 3], 1);
    first.send_and_wait("before", WAIT).unwrap();
    first.kill();
    first.wait_exit(WAIT).unwrap();
    std::fs::remove_dir_all(&first.spec.data).unwrap();
    let (code, output) = run_to_end(slots.spec(0, None), WAIT).unwrap();
    assert_eq!(code, Some(2), "{output}");
    assert!(
        output.contains("expects node 1 at this address"),
        "{output}"
    );
    let first = slots.start(0, Some(2));
    wait_voters(&second, &[2, 3, 4], 1);
    first.send_and_wait("after", WAIT).unwrap();
    wait_texts(&first, &["before", "after"]);

    // A malformed command prints its usage, and has no effect.
    third.command("/remove");
    third
        .logged(&["usage: /remove ID [--force]"], WAIT)
        .unwrap();
    wait_voters(&third, &[2, 3, 4], 1);
    slots.end();
}

#[test]
fn a_single_voter_stays_available_when_joiners_crash() {
    let slots = Slots::new("spares", 2);
    let first = slots.start(0, None);
    for (id, text) in [(2, "one"), (3, "two"), (4, "three")] {
        let second = slots.start(1, Some(0));
        wait_learner(&first, id);
        second.send_and_wait(text, WAIT).unwrap();
        second.kill();
        second.wait_exit(WAIT).unwrap();
        first.send_and_wait("still here", WAIT).unwrap();
        std::fs::remove_dir_all(&second.spec.data).unwrap();
    }
    slots.end();
}

#[test]
fn three_voters_stay_available_when_joiners_crash_at_changing_addresses() {
    let slots = Slots::new("pods", 6);
    let first = slots.start(0, None);
    let others = [slots.start(1, Some(0)), slots.start(2, Some(0))];
    wait_voters(&first, &[1, 2, 3], 1);
    for (slot, id) in [(3, 4), (4, 5), (5, 6)] {
        let fourth = slots.start(slot, Some(0));
        wait_learner(&first, id);
        fourth.kill();
        fourth.wait_exit(WAIT).unwrap();
        wait_voters(&first, &[1, 2, 3], 1);
    }
    others[0].send_and_wait("as before", WAIT).unwrap();
    slots.end();
}

#[test]
fn a_learner_takes_over_when_the_only_voter_leaves() {
    let slots = Slots::new("heir", 2);
    let first = slots.start(0, None);
    first.send_and_wait("before", WAIT).unwrap();
    let second = slots.start(1, Some(0));
    wait_learner(&first, 2);
    assert_done(&first, "/leave", "");
    assert_eq!(first.wait_exit(WAIT).unwrap().code(), Some(0));
    wait_voters(&second, &[2], 0);
    second.send_and_wait("after", WAIT).unwrap();
    wait_texts(&second, &["before", "after"]);
    slots.end();
}

#[test]
fn a_node_without_a_majority_logs_the_missing_voters_and_a_recovery_command() {
    let slots = Slots::new("alone", 3);
    let first = slots.start(0, None);
    let others = [slots.start(1, Some(0)), slots.start(2, Some(0))];
    wait_voters(&first, &[1, 2, 3], 1);
    first.send_and_wait("before", WAIT).unwrap();
    wait_texts(&first, &["before"]);
    for other in &others {
        other.kill();
        other.wait_exit(WAIT).unwrap();
    }
    let output = first.logged(&["no leader has been known"], WAIT).unwrap();
    for other in [1, 2] {
        // Match the addresses, because the ids depend on the order of joining.
        let named = format!(" at {} for ", slots.address(other));
        assert!(output.contains(&named), "{output}");
    }
    let (_, command) = output
        .split_once("run this on the data folder of each: `")
        .unwrap();
    let (command, _) = command.split_once('`').unwrap();
    first.kill();
    first.wait_exit(WAIT).unwrap();

    // Run the command exactly as logged. Without `--yes`, it only explains the consequences.
    let programs = programs::folder().unwrap();
    let path =
        std::env::join_paths([programs.as_path(), "/usr/bin".as_ref(), "/bin".as_ref()]).unwrap();
    for (more, code) in [("", 2), (" --yes", 0)] {
        let mut shell = std::process::Command::new("sh");
        shell.args(["-c", &format!("{command}{more}")]);
        let done = shell.env("PATH", &path).output().unwrap();
        assert_eq!(done.status.code(), Some(code), "{command}{more}: {done:?}");
    }
    let first = slots.start(0, None);
    wait_voters(&first, &[1], 0);
    first.send_and_wait("after", WAIT).unwrap();
    wait_texts(&first, &["before", "after"]);
    slots.end();
}

#[test]
fn if_all_nodes_join_the_error_advises_starting_one_with_lead() {
    let slots = Slots::new("nobody", 2);
    let second = slots.start(1, Some(0));
    let mut spec = slots.spec(0, Some(1));
    spec.args = vec!["--join-timeout".into(), "2s".into()];
    let (code, output) = run_to_end(spec, WAIT).unwrap();
    assert_eq!(code, Some(2), "{output}");
    assert!(
        output.contains("start one of them with `lead` instead of `join`"),
        "{output}"
    );
    // The folder of the failed join can be used to found the cluster.
    let first = slots.start(0, None);
    wait_learner(&first, 2);
    second.send_and_wait("led", WAIT).unwrap();
    slots.end();
}

#[test]
fn lead_warns_of_settings_that_apply_only_to_join() {
    let slots = Slots::new("ignored", 1);
    let mut spec = slots.spec(0, None);
    spec.args = ["--learner", "--replacing", "3"].map(Into::into).into();
    let node = Node::start(spec).unwrap();
    for setting in ["`learner`", "`replacing`"] {
        node.logged(&["WARN", "ignoring", setting], WAIT).unwrap();
    }
    drop(node);
    slots.end();
}

#[test]
fn hung_voters_are_reported_while_still_connected() {
    let slots = Slots::new("hanging", 3);
    let first = slots.start(0, None);
    let others = [slots.start(1, Some(0)), slots.start(2, Some(0))];
    wait_voters(&first, &[1, 2, 3], 1);
    for other in &others {
        other.signal(Signal::STOP);
    }
    let line = first.logged(&["no leader has been known"], WAIT).unwrap();
    assert_eq!(line.matches("does not answer pings").count(), 2, "{line}");
    for other in &others {
        other.signal(Signal::CONT);
    }
    first.send_and_wait("after", WAIT).unwrap();
    slots.end();
}
