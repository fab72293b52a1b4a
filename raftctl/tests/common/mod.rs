//! Runs raftctl as its users do, and configures the nodes that it talks to.

use std::time::Duration;

use processes::{ProcessOutput, command};
use raft_actor::Config;
use test_support::TIMEOUT;

/// Runs raftctl in a shell, after the shell command `line`, which may be empty.
pub(crate) fn run(line: &str, args: &[&str]) -> ProcessOutput {
    let mut shell = command("sh");
    shell
        .args(["-c", &format!("{line}\nexec \"$0\" \"$@\"")])
        .arg(env!("CARGO_BIN_EXE_raftctl"))
        .args(args);
    processes::run("raftctl", shell, TIMEOUT).unwrap()
}

/// Runs raftctl. Returns its exit code, standard output and standard error.
pub(crate) fn told(args: &[&str]) -> (i32, String, String) {
    let ended = run("", args);
    (ended.status.code().unwrap(), ended.stdout, ended.stderr)
}

/// Keeps a busy machine from failing a call, and from changing the leader or the health of a member.
pub(crate) fn patient(config: Config) -> Config {
    config
        .election_timeout(Duration::from_secs(3), Duration::from_secs(4))
        .propose_timeout(TIMEOUT)
}
