//! Runs three processes of `bank` on top of an existing database.

use std::io::Write as _;
use std::path::Path;
use std::process::{ChildStdin, Stdio};

use processes::{Capture, Process, command};
use raft_sqlite::Connection;
use test_support::{TIMEOUT, wait_for};

use crate::patient_command;

const BANK: &str = env!("CARGO_BIN_EXE_bank");

/// A process of `bank`, which is killed when this value is dropped.
struct Node {
    process: Process,
    input: ChildStdin,
    output: Capture,
}

impl Node {
    fn start(folder: &Path, port: u16, flags: &[&str]) -> Self {
        let mut command = patient_command(BANK);
        command.current_dir(folder).args(flags);
        command.args([format!("--at=127.0.0.1:{port}"), format!("--data={port}")]);
        let output = Capture::in_memory().unwrap();
        command
            .stdin(Stdio::piped())
            .stdout(output.stdio().unwrap());
        let process = Process::start("bank", command, Capture::in_memory().ok()).unwrap();
        let mut node = Self {
            input: process.stdin().unwrap(),
            process,
            output,
        };
        assert!(node.next_line().starts_with("commands: "));
        node
    }

    fn next_line(&mut self) -> String {
        let line = wait_for(TIMEOUT, || self.output.take_new_lines().pop());
        line.unwrap_or_else(|| panic!("{}", self.process.error_with_log("does not answer")))
    }

    fn ask(&mut self, line: &str) -> String {
        writeln!(self.input, "{line}").unwrap();
        self.next_line()
    }

    /// Repeats a query, which can time out while the node catches up, until it has this answer.
    #[track_caller]
    fn expect(&mut self, query: &str, expected: &str) {
        let answer = || Some(self.ask(query)).filter(|answer| !answer.starts_with("error: "));
        assert_eq!(wait_for(TIMEOUT, answer).as_deref(), Some(expected));
    }
}

#[test]
fn imported_rows_and_transfers_reach_all_nodes_and_survive_kills() {
    let temp = tempfile::tempdir().unwrap();
    let folder = temp.path();
    // The connection stays open, so the row is only in the WAL.
    let existing = Connection::open(folder.join("old.db")).unwrap();
    let sql = "PRAGMA journal_mode = WAL;
        CREATE TABLE accounts (name TEXT PRIMARY KEY, balance INTEGER CHECK (balance >= 0));
        INSERT INTO accounts VALUES ('ann', 100)";
    existing.execute_batch(sql).unwrap();
    let write_first_state = |database| {
        let mut command = command(BANK);
        command.current_dir(folder);
        command.args(["--write-first-state", database, "first"]);
        processes::run("bank", command, TIMEOUT).unwrap()
    };
    assert!(!write_first_state("missing.db").status.success());
    assert_eq!(write_first_state("old.db").stderr, "");
    assert!(!write_first_state("old.db").status.success());

    let port = test_support::free_ports(3).unwrap()[0];
    let lead = ["--cluster-start=lead", "--first-state=first"];
    let join = format!("--cluster-start=join=127.0.0.1:{port}");
    let start = |n: u16| match n {
        0 => Node::start(folder, port, &lead),
        _ => Node::start(folder, port + n, &[&join]),
    };
    let mut nodes = [0, 1, 2].map(start);
    for node in &mut nodes {
        node.expect("balance ann", "ann has 100");
    }
    assert_eq!(nodes[1].ask("transfer ann bob 30"), "bob has 30");
    assert_eq!(nodes[2].ask("deposit bob 5"), "bob has 35");
    for (line, reason) in [
        ("transfer ann bob 71", "a balance would be out of range"),
        ("transfer eve bob 1", "the sender has no account"),
        ("deposit bob -1", "invalid digit"),
    ] {
        let answer = nodes[0].ask(line);
        assert!(answer.contains(reason), "{answer}");
    }

    drop(nodes);
    for node in &mut [0, 1, 2].map(start) {
        node.expect("balance ann", "ann has 70");
        // The refused commands have left no rows.
        node.expect("report", "accounts: 2, total: 105, transfers: 2");
    }
}
