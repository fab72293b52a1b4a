//! Runs raftctl as its users do.

use std::sync::LazyLock;

use processes::{ProcessOutput, command, run_raftctl};
pub(crate) use test_cluster::patient;
use tokio::runtime::Runtime;

const RAFTCTL: &str = env!("CARGO_BIN_EXE_raftctl");

/// Runs raftctl in a shell, after the shell command `line`, which may be empty.
pub(crate) fn run(line: &str, args: &[&str]) -> ProcessOutput {
    let mut shell = command("sh");
    shell
        .args(["-c", &format!("{line}\nexec \"$0\" \"$@\"")])
        .arg(RAFTCTL)
        .args(args);
    run_raftctl(shell).unwrap()
}

/// Runs raftctl. Returns its exit code, standard output and standard error.
pub(crate) fn told(args: &[&str]) -> (i32, String, String) {
    let ended = run("", args);
    (ended.status.code().unwrap(), ended.stdout, ended.stderr)
}

/// Awaits a future in a test that blocks its thread while raftctl runs.
pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Runtime::new().unwrap());
    RUNTIME.block_on(future)
}
