//! Opens the recorded folders of the examples `bank` (SQLite) and `documents` (RocksDB). Both nodes were killed. Their
//! logs start after a checkpoint, so only their databases contain the effects of the first commands.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use processes::Node;
use serde_json::{Value, json};
use test_support::http;

use crate::archives::{archives, unpack};
use crate::folders::check_before_start;
use crate::{program, run};

/// The command that restarts the recorded node in `folder`.
fn node(name: &str, folder: &Path) -> Command {
    let at = format!("--at=127.0.0.1:{}", test_support::free_ports(1).unwrap()[0]);
    let mut command = Command::new(program(name));
    command.args([&at, "--data=node1", "--cluster-start=lead"]);
    command.current_dir(folder).env("RUST_LOG", "error");
    command
}

/// The folder has deposits of 1 to 50 for ann, and a transfer of 30 from ann to bob.
#[test]
fn bank_opens_its_folder() {
    for archive in archives("bank") {
        let folder = unpack(&archive);
        check_before_start(folder.path(), 1);
        let input = folder.path().join("input");
        fs::write(&input, "balance ann\ntransfer ann bob 5\nreport\n").unwrap();
        let mut bank = node("bank", folder.path());
        let (code, output, error) = run(bank.stdin(File::open(input).unwrap()));
        assert_eq!(code, Some(0), "{archive:?}: {error}");
        assert_eq!(
            output.lines().skip(1).collect::<Vec<_>>(),
            [
                "ann has 1245",
                "bob has 35",
                "accounts: 2, total: 1275, transfers: 52"
            ],
            "{archive:?}"
        );
    }
}

/// The folder has the documents "1" to "50". Each was written once, and contains its number.
#[test]
fn documents_opens_its_folder() {
    for archive in archives("documents") {
        let folder = unpack(&archive);
        check_before_start(folder.path(), 1);
        let command = node("documents", folder.path());
        let mut documents = Node::from_command(&command, folder.path(), "documents").unwrap();
        documents.args(["--http=127.0.0.1:0"]).start().unwrap();
        let line = documents.next_line().unwrap();
        assert!(
            line.starts_with("serving http://") && line.ends_with("/v1/"),
            "{line}"
        );

        let post = |path: &str, body: Value| {
            let port = http::port_in(&line).unwrap();
            let (status, answer) =
                http::exchange(port, &format!("POST {path}"), &[], body.to_string()).unwrap();
            assert_eq!(status, 200, "{archive:?}: {answer}");
            serde_json::from_str::<Value>(&answer).unwrap()
        };
        for number in 1..=50 {
            let answer = post("/v1/queries", json!({"Get": {"id": number.to_string()}}));
            assert_eq!(
                answer["value"]["document"],
                json!({"number": number}),
                "{answer}"
            );
            assert_eq!(answer["value"]["revision"], 1, "{answer}");
        }
        let answer = post("/v1/commands", json!({"Put": {"id": "1", "document": {}}}));
        assert_eq!(answer["response"], 2, "{answer}");
    }
}
