//! Tests founding, joining and leaving a cluster of `demo-chat` processes.

use std::path::PathBuf;
use std::sync::Arc;
use std::thread;

use harness::chat::node::{Node, NodeArgs, run_until_exit};
use harness::chat::output::Members;
use harness::programs;
use processes::{Signal, patient_flags};
use test_support::free_ports;
use test_support::wait_for;

use crate::{TIMEOUT, demo_chat_path};

/// An address and a data folder for each test node that starts without a list of peers. The parameter `slot` selects
/// one of these nodes, counting from 0. The cluster assigns the node ids.
struct NodeLocations {
    folder: PathBuf,
    ports: Vec<u16>,
}

impl NodeLocations {
    fn new(name: &str, count: usize) -> Self {
        let name = format!("{name}-{}", std::process::id());
        let folder = programs::cargo_target_dir().join("harness").join(name);
        std::fs::create_dir_all(&folder).unwrap();
        let ports = free_ports(count).unwrap();
        Self { folder, ports }
    }

    fn address(&self, slot: usize) -> String {
        format!("127.0.0.1:{}", self.ports[slot])
    }

    /// Returns the settings for node number `slot`. The node joins through node number `joins`, or founds a cluster if
    /// `joins` is `None`.
    fn node_spec(&self, slot: usize, joins: Option<usize>) -> NodeArgs {
        let members = joins.map(|member| self.address(member));
        NodeArgs {
            program_path: demo_chat_path(),
            id: slot as u64,
            sender_name: format!("seat{slot}"),
            peers: String::new(),
            address_and_join_list: Some((self.address(slot), members)),
            data_folder: self.folder.join(slot.to_string()),
            extra_args: patient_flags().into(),
            log_path: self.folder.join(format!("{slot}.log")),
        }
    }

    fn start_node(&self, slot: usize, joins: Option<usize>) -> Arc<Node> {
        let spec = self.node_spec(slot, joins);
        Arc::new(Node::start(spec).unwrap())
    }
}

/// Removes the data after the nodes have ended: they are declared later, and so are dropped earlier. A failed test leaves
/// its data for debugging.
impl Drop for NodeLocations {
    fn drop(&mut self) {
        if !thread::panicking() {
            std::fs::remove_dir_all(&self.folder).unwrap();
        }
    }
}

/// Enters a slash command, and asserts that it succeeds with a result that starts with `result`.
fn assert_command_succeeds(node: &Node, command: &str, result: &str) {
    let output = node.run_command(command, TIMEOUT).unwrap();
    assert!(
        output.starts_with(&format!("done {command}: {result}")),
        "{output}"
    );
}

/// Waits until the node's member list satisfies `is_expected`, and returns it.
pub(crate) fn wait_for_members(
    node: &Node,
    what: &str,
    is_expected: impl Fn(&Members) -> bool,
) -> Members {
    let members = || node.query_members(TIMEOUT).unwrap();
    let found = wait_for(TIMEOUT, || Some(members()).filter(&is_expected));
    found.unwrap_or_else(|| panic!("not {what}: {:?}", members()))
}

pub(crate) fn voter_ids(members: &Members) -> Vec<u64> {
    members
        .members
        .iter()
        .filter(|member| member.role.as_deref() == Some("voter"))
        .map(|member| member.id)
        .collect()
}

/// Waits until node `id` is a learner that has caught up.
fn wait_for_learner(node: &Node, id: u64) {
    wait_for_members(node, &format!("node {id} is a learner"), |members| {
        members
            .members
            .iter()
            .any(|member| member.id == id && member.role.as_deref() == Some("learner"))
    });
}

fn wait_for_voters(node: &Node, ids: &[u64], tolerance: usize) -> Members {
    let what = format!("{ids:?} vote and {tolerance} may fail");
    wait_for_members(node, &what, |members| {
        let now = members.tolerance.as_ref().map(|known| known.now);
        voter_ids(members) == ids && now == Some(tolerance)
    })
}

/// Waits until the chat messages that the node has delivered are exactly those in `output`.
fn wait_for_messages(node: &Node, output: &[&str]) {
    node.wait(TIMEOUT, &format!("the messages {output:?}"), |printed| {
        let texts: Vec<_> = printed.deliveries.iter().map(|d| d.text.as_str()).collect();
        (texts == output).then_some(())
    })
    .unwrap();
}

#[test]
fn a_cluster_grows_and_shrinks_and_removed_nodes_exit() {
    let slots = NodeLocations::new("grow", 4);
    let first = slots.start_node(0, None);
    first.send_and_wait("alone", TIMEOUT).unwrap();
    let second = slots.start_node(1, Some(0));
    // Two voters tolerate no failure, so the second node stays a learner until the third joins. Both are then promoted.
    wait_for_learner(&second, 2);
    wait_for_voters(&first, &[1], 0);
    let third = slots.start_node(2, Some(1));
    wait_for_voters(&third, &[1, 2, 3], 1);
    third.send_and_wait("three", TIMEOUT).unwrap();
    for (node, id) in [(&first, 1), (&second, 2), (&third, 3)] {
        assert_eq!(node.status(TIMEOUT).unwrap().id, id);
        wait_for_messages(node, &["alone", "three"]);
    }

    // Membership changes can be requested on any node. A repeated request changes nothing.
    let leads = wait_for_members(&first, "led", |members| members.tolerance.is_some()).leader;
    let next = leads % 3 + 1;
    let output = third
        .run_command(&format!("/transfer {next}"), TIMEOUT)
        .unwrap();
    assert!(
        output.contains(&format!("node {next} is the new leader")),
        "{output}"
    );
    wait_for_voters(&first, &[1, 2, 3], 1);
    assert_command_succeeds(&second, "/priority 2 7", "since entry");
    assert_command_succeeds(&first, "/priority 2 7", "nothing to change");
    let output = first.run_command("/remove 9", TIMEOUT).unwrap();
    assert!(
        output.starts_with("failed /remove 9: node 9 is not a member"),
        "{output}"
    );
    assert_command_succeeds(&first, "/demote 3", "");
    wait_for_voters(&first, &[1, 2], 0);
    assert_command_succeeds(&first, "/promote 3", "");
    wait_for_voters(&first, &[1, 2, 3], 1);

    // A removed node exits with code 3, and does so again after a restart.
    assert_command_succeeds(&first, "/remove 3", "");
    assert_eq!(third.wait_exit(TIMEOUT).unwrap().code(), Some(3));
    let again = slots.start_node(2, Some(0));
    assert_eq!(again.wait_exit(TIMEOUT).unwrap().code(), Some(3));

    // Ids are never reused, so the next node gets id 4.
    let fourth = slots.start_node(3, Some(0));
    wait_for_voters(&fourth, &[1, 2, 4], 1);

    // The leader transfers its leadership before it leaves.
    let leader = wait_for_members(&fourth, "led", |_| true).leader;
    let nodes = [(1, &first), (2, &second), (4, &fourth)];
    let (_, leaves) = nodes.iter().find(|(id, _)| *id == leader).unwrap();
    assert_command_succeeds(leaves, "/leave", "");
    assert_eq!(leaves.wait_exit(TIMEOUT).unwrap().code(), Some(0));
    let left: Vec<u64> = [1, 2, 4].into_iter().filter(|id| *id != leader).collect();
    let rest: Vec<_> = nodes.iter().filter(|(id, _)| *id != leader).collect();
    wait_for_voters(rest[0].1, &left, 0);
    rest[1].1.send_and_wait("two", TIMEOUT).unwrap();
    wait_for_messages(rest[1].1, &["alone", "three", "two"]);

    // One of two voters can leave, but the last one cannot.
    assert_command_succeeds(rest[0].1, "/leave", "");
    let output = rest[1].1.run_command("/leave", TIMEOUT).unwrap();
    assert!(
        output.starts_with("failed /leave: no voter would be left"),
        "{output}"
    );
    rest[1].1.send_and_wait("alone again", TIMEOUT).unwrap();
}

#[test]
fn a_node_that_lost_its_folder_replaces_itself_by_joining() {
    let slots = NodeLocations::new("lost", 3);
    let first = slots.start_node(0, None);
    let second = slots.start_node(1, Some(0));
    wait_for_learner(&first, 2);
    let third = slots.start_node(2, Some(0));
    wait_for_voters(&first, &[1, 2, 3], 1);
    first.send_and_wait("before", TIMEOUT).unwrap();
    third.kill();
    third.wait_exit(TIMEOUT).unwrap();
    std::fs::remove_dir_all(&third.args.data_folder).unwrap();
    let third = slots.start_node(2, Some(1));
    wait_for_voters(&second, &[1, 2, 4], 1);
    third.send_and_wait("after", TIMEOUT).unwrap();
    wait_for_messages(&third, &["before", "after"]);

    // A removal that would leave too few reachable voters is refused with an explanation.
    second.kill();
    second.wait_exit(TIMEOUT).unwrap();
    wait_for_voters(&first, &[1, 2, 4], 0);
    let output = first.run_command("/remove 4", TIMEOUT).unwrap();
    assert!(
        output.starts_with("failed /remove 4: ") && output.contains("--force"),
        "{output}"
    );
    wait_for_voters(&third, &[1, 2, 4], 0);
    assert_command_succeeds(&first, "/remove 2", "");
    wait_for_voters(&third, &[1, 4], 0);
}

fn wait_until_listening(node: &Node, address: &str) {
    let stream = wait_for(TIMEOUT, || std::net::TcpStream::connect(address).ok());
    assert!(stream.is_some(), "{}", node.log_tail(15));
}

#[test]
fn a_member_can_add_a_waiting_node() {
    let slots = NodeLocations::new("added", 2);
    let first = slots.start_node(0, None);
    first.send_and_wait("here", TIMEOUT).unwrap();
    let mut spec = slots.node_spec(1, None);
    // An empty member address is equivalent to running `join` without an address.
    spec.address_and_join_list = Some((slots.address(1), Some(String::new())));
    let second = Node::start(spec).unwrap();
    wait_until_listening(&second, &slots.address(1));
    let output = first
        .run_command(&format!("/add {}", slots.address(1)), TIMEOUT)
        .unwrap();
    assert!(output.ends_with("the new node has the id 2"), "{output}");
    wait_for_learner(&first, 2);
    second.send_and_wait("and here", TIMEOUT).unwrap();
}

#[test]
fn failing_to_join_or_found_a_cluster_reports_the_reason() {
    let slots = NodeLocations::new("told", 3);
    // Joining fails, because no node runs at the given address.
    let mut spec = slots.node_spec(1, Some(0));
    spec.extra_args
        .extend(["--join-timeout".into(), "1s".into()]);
    let (code, output) = run_until_exit(spec, TIMEOUT).unwrap();
    assert_eq!(code, Some(2), "{output}");
    assert!(
        output.contains("could not join a cluster within"),
        "{output}"
    );

    // The node that founded the cluster must not start a second cluster after losing its data folder.
    let first = slots.start_node(0, None);
    let second = slots.start_node(1, Some(0));
    wait_for_learner(&first, 2);
    let third = slots.start_node(2, Some(0));
    wait_for_voters(&first, &[1, 2, 3], 1);
    first.send_and_wait("before", TIMEOUT).unwrap();
    first.kill();
    first.wait_exit(TIMEOUT).unwrap();
    std::fs::remove_dir_all(&first.args.data_folder).unwrap();
    let (code, output) = run_until_exit(slots.node_spec(0, None), TIMEOUT).unwrap();
    assert_eq!(code, Some(2), "{output}");
    assert!(
        output.contains("expects node 1 at this address"),
        "{output}"
    );
    let first = slots.start_node(0, Some(2));
    wait_for_voters(&second, &[2, 3, 4], 1);
    first.send_and_wait("after", TIMEOUT).unwrap();
    wait_for_messages(&first, &["before", "after"]);

    // A malformed command prints its usage, and has no effect.
    third.send_command("/remove");
    third
        .wait_log(&["usage: /remove ID [--force]"], TIMEOUT)
        .unwrap();
    wait_for_voters(&third, &[2, 3, 4], 1);
}

#[test]
fn a_single_voter_stays_available_when_joiners_crash() {
    let slots = NodeLocations::new("spares", 2);
    let first = slots.start_node(0, None);
    for (id, text) in [(2, "one"), (3, "two"), (4, "three")] {
        let second = slots.start_node(1, Some(0));
        wait_for_learner(&first, id);
        second.send_and_wait(text, TIMEOUT).unwrap();
        second.kill();
        second.wait_exit(TIMEOUT).unwrap();
        first.send_and_wait("still here", TIMEOUT).unwrap();
        std::fs::remove_dir_all(&second.args.data_folder).unwrap();
    }
}

#[test]
fn three_voters_stay_available_when_joiners_crash_at_changing_addresses() {
    let slots = NodeLocations::new("pods", 6);
    let first = slots.start_node(0, None);
    let others = [slots.start_node(1, Some(0)), slots.start_node(2, Some(0))];
    wait_for_voters(&first, &[1, 2, 3], 1);
    for (slot, id) in [(3, 4), (4, 5), (5, 6)] {
        let fourth = slots.start_node(slot, Some(0));
        wait_for_learner(&first, id);
        fourth.kill();
        fourth.wait_exit(TIMEOUT).unwrap();
        wait_for_voters(&first, &[1, 2, 3], 1);
    }
    others[0].send_and_wait("as before", TIMEOUT).unwrap();
}

#[test]
fn a_learner_takes_over_when_the_only_voter_leaves() {
    let slots = NodeLocations::new("heir", 2);
    let first = slots.start_node(0, None);
    first.send_and_wait("before", TIMEOUT).unwrap();
    let second = slots.start_node(1, Some(0));
    wait_for_learner(&first, 2);
    assert_command_succeeds(&first, "/leave", "");
    assert_eq!(first.wait_exit(TIMEOUT).unwrap().code(), Some(0));
    wait_for_voters(&second, &[2], 0);
    second.send_and_wait("after", TIMEOUT).unwrap();
    wait_for_messages(&second, &["before", "after"]);
}

#[test]
fn a_node_without_a_majority_logs_the_missing_voters_and_a_recovery_command() {
    let slots = NodeLocations::new("alone", 3);
    let first = slots.start_node(0, None);
    let others = [slots.start_node(1, Some(0)), slots.start_node(2, Some(0))];
    wait_for_voters(&first, &[1, 2, 3], 1);
    first.send_and_wait("before", TIMEOUT).unwrap();
    wait_for_messages(&first, &["before"]);
    for other in &others {
        other.kill();
        other.wait_exit(TIMEOUT).unwrap();
    }
    let output = first
        .wait_log(&["no leader has been known"], TIMEOUT)
        .unwrap();
    for other in [1, 2] {
        // Look for the addresses in the log line, because the node ids depend on the order of joining.
        let named = format!(" at {} for ", slots.address(other));
        assert!(output.contains(&named), "{output}");
    }
    let (_, command) = output
        .split_once("run this on the data folder of each: `")
        .unwrap();
    let (command, _) = command.split_once('`').unwrap();
    first.kill();
    first.wait_exit(TIMEOUT).unwrap();

    // Run the recovery command exactly as logged. Without `--yes`, the command only explains the consequences.
    let programs = test_support::programs_dir();
    let path =
        std::env::join_paths([programs.as_path(), "/usr/bin".as_ref(), "/bin".as_ref()]).unwrap();
    for (more, code) in [("", 2), (" --yes", 0)] {
        let mut shell = processes::command("sh");
        shell.args(["-c", &format!("{command}{more}")]);
        shell.env("PATH", &path);
        let done = processes::run("the logged command", shell, TIMEOUT).unwrap();
        assert_eq!(done.status.code(), Some(code), "{command}{more}: {done:?}");
    }
    let first = slots.start_node(0, None);
    wait_for_voters(&first, &[1], 0);
    first.send_and_wait("after", TIMEOUT).unwrap();
    wait_for_messages(&first, &["before", "after"]);
}

#[test]
fn if_all_nodes_join_the_error_advises_starting_one_with_lead() {
    let slots = NodeLocations::new("nobody", 2);
    let second = slots.start_node(1, Some(0));
    wait_until_listening(&second, &slots.address(1));
    let mut spec = slots.node_spec(0, Some(1));
    spec.extra_args
        .extend(["--join-timeout".into(), "5s".into()]);
    let (code, output) = run_until_exit(spec, TIMEOUT).unwrap();
    assert_eq!(code, Some(2), "{output}");
    assert!(
        output.contains("start one of them with `lead` instead of `join`"),
        "{output}"
    );
    // The data folder that the failed join left behind can be used to found the cluster.
    let first = slots.start_node(0, None);
    wait_for_learner(&first, 2);
    second.send_and_wait("led", TIMEOUT).unwrap();
}

#[test]
fn the_lead_subcommand_warns_about_join_only_settings() {
    let slots = NodeLocations::new("ignored", 1);
    let mut spec = slots.node_spec(0, None);
    spec.extra_args = ["--learner", "--replacing", "3"].map(Into::into).into();
    let node = Node::start(spec).unwrap();
    for setting in ["`learner`", "`replacing`"] {
        node.wait_log(&["WARN", "ignoring", setting], TIMEOUT)
            .unwrap();
    }
}

#[test]
fn hung_voters_are_reported_while_still_connected() {
    let slots = NodeLocations::new("hanging", 3);
    let first = slots.start_node(0, None);
    let others = [slots.start_node(1, Some(0)), slots.start_node(2, Some(0))];
    wait_for_voters(&first, &[1, 2, 3], 1);
    for other in &others {
        other.signal(Signal::STOP);
    }
    let line = first
        .wait_log(&["no leader has been known"], TIMEOUT)
        .unwrap();
    assert_eq!(line.matches("does not answer pings").count(), 2, "{line}");
    for other in &others {
        other.signal(Signal::CONT);
    }
    first.send_and_wait("after", TIMEOUT).unwrap();
}
