//! Checks that the programs keep their exit codes, and still find a data folder below a literal `~`.

use std::fs;
use std::process::Command;

use harness::chat::node::{Node, NodeArgs};
use processes::Signal;

use crate::archives::{archive_of_first_release, unpack};
use crate::{WAIT, program, run};

/// The exit code is 0 after a requested shutdown, and 2 after a failed start. [`folders`](crate::folders) tests code 3.
#[test]
fn demo_chat_exit_codes_are_unchanged() {
    let folder = tempfile::tempdir().unwrap();
    let port = test_support::free_ports(1).unwrap()[0];
    let spec = |data: &str| NodeArgs {
        program_path: program("demo-chat"),
        id: 1,
        sender_name: "one".into(),
        peers: String::new(),
        address_and_join_list: Some((format!("127.0.0.1:{port}"), None)),
        data_folder: folder.path().join(data),
        extra_args: Vec::new(),
        log_path: folder.path().join("log"),
    };
    let node = Node::start(spec("data")).unwrap();
    node.send_and_wait("first", WAIT).unwrap();
    // The folder is in use.
    let second = Node::start(spec("data")).unwrap();
    assert_eq!(second.wait_exit(WAIT).unwrap().code(), Some(2));
    node.send_command("/quit");
    assert_eq!(node.wait_exit(WAIT).unwrap().code(), Some(0));
    let node = Node::start(spec("data")).unwrap();
    node.wait(WAIT, "its first message", |printed| {
        (printed.deliveries.len() == 1).then_some(())
    })
    .unwrap();
    node.signal(Signal::TERM);
    assert_eq!(node.wait_exit(WAIT).unwrap().code(), Some(0));
}

/// The exit code is 0 on success, 1 for a damaged folder, and 2 for invalid arguments or a missing `--yes`.
#[test]
fn raftctl_exit_codes_are_unchanged() {
    let folder = unpack(&archive_of_first_release("lead"));
    let exit_code = |arguments: &[&str]| {
        let mut command = Command::new(program("raftctl"));
        run(command.args(arguments).current_dir(&folder)).0
    };
    assert_eq!(exit_code(&["log", "status", "node1"]), Some(0));
    assert_eq!(exit_code(&["log", "status", "no-folder"]), Some(2));
    assert_eq!(
        exit_code(&["log", "status", "--no-such-flag", "node1"]),
        Some(2)
    );
    assert_eq!(exit_code(&["recover", "node1", "--voters=1"]), Some(2));
    assert_eq!(exit_code(&["cert", "ca", "--out=certs"]), Some(0));
    assert_eq!(exit_code(&["cert", "ca", "--out=certs"]), Some(2));
    fs::write(folder.path().join("node1/mark"), [0; 8192]).unwrap();
    assert_eq!(exit_code(&["log", "status", "node1"]), Some(1));
}

/// The first programs did not expand `~`, so stored data can be in a folder that is literally named `~`.
#[test]
fn a_data_folder_below_a_literal_tilde_is_still_used() {
    let (folder, home) = (
        unpack(&archive_of_first_release("lead")),
        tempfile::tempdir().unwrap(),
    );
    let path = |name: &str| folder.path().join(name);
    fs::create_dir(path("~")).unwrap();
    fs::rename(path("node1"), path("~/chat")).unwrap();
    fs::write(path("input"), "/quit\n").unwrap();
    let at = format!("--at=127.0.0.1:{}", test_support::free_ports(1).unwrap()[0]);
    let mut command = Command::new(program("demo-chat"));
    command.args(["lead", "--plain", "--data=~/chat", &at]);
    command.current_dir(&folder).env("HOME", home.path());
    let (code, _, error) = run(command.stdin(fs::File::open(path("input")).unwrap()));
    assert_eq!(code, Some(0), "{error}");
    assert!(!home.path().join("chat").exists());
}
