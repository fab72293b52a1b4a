//! Runs raftctl as its users do.

use std::time::Duration;

use processes::{ProcessOutput, command};

/// Runs raftctl in a shell, after the shell command `line`, which may be empty.
pub(crate) fn run(line: &str, args: &[&str]) -> ProcessOutput {
    let mut shell = command("sh");
    shell
        .args(["-c", &format!("{line}\nexec \"$0\" \"$@\"")])
        .arg(env!("CARGO_BIN_EXE_raftctl"))
        .args(args);
    processes::run("raftctl", shell, Duration::from_secs(60)).unwrap()
}

/// Runs raftctl. Returns its exit code, standard output and standard error.
pub(crate) fn told(args: &[&str]) -> (i32, String, String) {
    let ended = run("", args);
    (ended.status.code().unwrap(), ended.stdout, ended.stderr)
}
