//! Runs `board` as three processes.

use std::fs;
use std::io::Write as _;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Stdio};
use std::time::Duration;

use processes::{Capture, Process, Signal};
use test_support::{free_ports, wait_for};

use crate::patient_command;

const TIMEOUT: Duration = Duration::from_secs(120);

/// A running `board`. Dropping it kills the process.
struct Node {
    process: Process,
    input: ChildStdin,
    output: Capture,
    archive: PathBuf,
}

impl Node {
    fn start(folder: &Path, addresses: &[String], number: usize) -> Self {
        let output = Capture::in_memory().unwrap();
        let archive = folder.join(format!("archive{number}"));

        let mut board = patient_command(env!("CARGO_BIN_EXE_board"));
        board
            .args(["--author", "ann", "--at", &addresses[number]])
            .args([
                "--cluster-start",
                &addresses.join(","),
                "--propose-timeout",
                "2m",
            ])
            .args([
                "--snapshot-every-entries",
                "20",
                "--keep-log=0s",
                "--snapshot-margin-entries",
                "0",
            ])
            .arg("--data")
            .arg(folder.join(number.to_string()))
            .arg("--archive")
            .arg(&archive)
            .stdin(Stdio::piped())
            .stdout(output.stdio().unwrap());

        let process = Process::start("board", board, Capture::in_memory().ok()).unwrap();
        Self {
            input: process.stdin().unwrap(),
            process,
            output,
            archive,
        }
    }

    fn post(&self, numbers: Range<usize>) {
        numbers.for_each(|number| writeln!(&self.input, "post {number}").unwrap());
    }

    fn wait_until(&self, what: &str, condition: impl Fn() -> bool) {
        let is_met = wait_for(TIMEOUT, || condition().then_some(())).is_some();
        assert!(
            is_met,
            "{}\n{}",
            self.process.error_with_log(what),
            self.output.text()
        );
    }

    fn last_term_as_leader(&self) -> Option<u64> {
        let text = self.output.text();
        text.rsplit_once("leads term ")?
            .1
            .lines()
            .next()?
            .parse()
            .ok()
    }

    /// Waits until `count` posts are printed in order and archived, and returns them with their indexes.
    fn posts(&self, count: usize) -> Vec<(u64, String)> {
        let last = format!("post {}\n", count - 1);
        self.wait_until("lacks the last post", || self.output.text().contains(&last));
        let text = self.output.text();
        let posts: Vec<_> = text
            .lines()
            .filter_map(|line| line.strip_prefix('#')?.split_once(' '))
            .map(|(index, post)| (index.parse().unwrap(), format!("{post}\n")))
            .collect();
        assert!(
            posts
                .iter()
                .map(|(_, post)| post)
                .cloned()
                .eq((0..count).map(|n| format!("ann: post {n}\n"))),
            "{text}"
        );
        for (index, post) in &posts {
            let file = self.archive.join(format!("{index}.txt"));
            self.wait_until("lacks a file", || {
                fs::read_to_string(&file).is_ok_and(|it| it == *post)
            });
        }
        posts
    }
}

#[test]
fn all_nodes_have_the_same_posts_after_the_leader_is_killed() {
    let folder = tempfile::tempdir().unwrap();
    let ports = free_ports(3).unwrap();
    let addresses: Vec<_> = ports
        .iter()
        .map(|port| format!("127.0.0.1:{port}"))
        .collect();
    let start = |number| Node::start(folder.path(), &addresses, number);
    let mut nodes: Vec<_> = (0..3).map(start).collect();
    nodes[0].post(0..5);
    nodes.iter().for_each(|node| drop(node.posts(5)));

    nodes[0].wait_until("has no leader", || {
        nodes.iter().any(|it| it.last_term_as_leader().is_some())
    });
    let leader = (0..3)
        .max_by_key(|at| nodes[*at].last_term_as_leader())
        .unwrap();
    // The leader notes twice a second what it has applied, and delivers that at its next start.
    std::thread::sleep(Duration::from_secs(2));
    drop(nodes.remove(leader));

    // Meanwhile, one archiver cannot write, so its supervisor restarts it.
    let moved = folder.path().join("moved");
    fs::rename(&nodes[1].archive, &moved).unwrap();
    nodes[0].post(5..90);
    let posts = nodes[0].posts(90);
    nodes[1].wait_until("does not retry", || {
        nodes[1]
            .process
            .read_log()
            .matches("cannot archive")
            .count()
            > 1
    });
    fs::rename(&moved, &nodes[1].archive).unwrap();

    // The restarted node prints its own posts first, and then receives a snapshot that has them too.
    for node in &nodes {
        node.process.signal(Signal::STOP);
    }
    let restarted = start(leader);
    restarted.wait_until("lacks its own posts", || {
        restarted.output.text().contains("post 0\n")
    });
    for node in &nodes {
        node.process.signal(Signal::CONT);
    }

    nodes.push(restarted);
    for node in &nodes {
        assert_eq!(node.posts(90), posts);
    }
    assert!(
        nodes
            .iter()
            .any(|node| node.process.read_log().contains("the log was compacted"))
    );
    for node in &nodes {
        node.process.signal(Signal::TERM);
        assert!(node.process.wait(TIMEOUT).unwrap().success());
    }
}
