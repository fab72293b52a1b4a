//! Checks that the released flags, environment variables and exit codes still work.

use std::collections::BTreeSet;
use std::fs;
use std::process::{Command, Stdio};

use harness::chat::node::{Node, NodeArgs};
use harness::releases::Release;
use processes::Signal;

use crate::archives::{archive_of_first_release, folder_of, unpack};
use crate::{WAIT, program, run};

/// The recorded lines of all releases: each is a command with all its flags, or the name of a variable.
fn lines() -> impl Iterator<Item = String> {
    let read = |release| fs::read_to_string(folder_of(release).join("commands.txt")).unwrap();
    let text = String::from_iter(Release::all().map(read));
    BTreeSet::from_iter(text.lines().map(str::to_owned)).into_iter()
}

#[test]
fn every_released_flag_is_accepted() {
    for line in lines().filter(|line| line.contains(' ')) {
        let (name, arguments) = line.split_once(' ').unwrap();
        let mut command = Command::new(program(name));
        // The flags before `--help` are parsed first, so an unknown one causes an error.
        let (code, _, error) = run(command.args(arguments.split(' ')).arg("--help"));
        assert_eq!(code, Some(0), "{line}: {error}");
    }
}

#[test]
fn every_variable_is_read() {
    let refused = |variable: Option<&str>| {
        let mut command = Command::new(program("demo-chat"));
        command.args(["node", "--plain"]).stdin(Stdio::null());
        // The data folder cannot be created, so the node never starts.
        let all = [
            ("RAFT_ID", "1"),
            ("RAFT_PEERS", "1=127.0.0.1:1"),
            ("RAFT_DATA", "/dev/null/1"),
        ];
        command.envs(all).envs(variable.map(|name| (name, "?")));
        let (code, _, error) = run(&mut command);
        assert_eq!(code, Some(2), "{variable:?}: {error}");
        error.lines().last().unwrap().to_owned()
    };
    let without = refused(None);
    assert!(without.contains("/dev/null"), "{without}");
    for variable in lines().filter(|line| !line.contains(' ')) {
        // These variables do not change the error: the data folder itself, the cluster name, whose value is valid, and
        // two variables that are checked later.
        let unnoticed = [
            "RAFT_DATA",
            "RAFT_CLUSTER_NAME",
            "RAFT_LISTEN",
            "RAFT_FIRST_STATE",
        ];
        if !unnoticed.contains(&variable.as_str()) {
            assert_ne!(refused(Some(&variable)), without, "{variable}");
        }
    }
}

/// Every variable also exists as a key in the settings file.
#[test]
fn every_setting_is_accepted_in_a_file() {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("raft.toml");
    let refused = |setting: &str| {
        fs::write(&file, format!("{setting} = \"?\"\n")).unwrap();
        let mut command = Command::new(program("demo-chat"));
        command.args(["node", "--plain", "--data=/dev/null/1", "--config"]);
        let (code, _, error) = run(command.arg(&file).stdin(Stdio::null()));
        assert_eq!(code, Some(2), "{setting}: {error}");
        error.lines().last().unwrap().replace(setting, "")
    };
    let unknown = refused("unknown");
    for variable in lines().filter(|line| !line.contains(' ')) {
        let setting = variable.strip_prefix("RAFT_").unwrap().to_lowercase();
        // A settings file cannot include another one.
        if setting != "config" {
            assert_ne!(refused(&setting), unknown, "{setting}");
        }
    }
}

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

/// The released programs did not expand `~`, so their data can be in a folder that is literally named `~`.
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
