//! Runs a test in a process of its own, because it changes or measures the whole process.

use std::process::Command;

const IS_CHILD: &str = "RAFT_TEST_IS_CHILD";

/// Whether this process was started by [`child_command`].
pub(crate) fn is_child() -> bool {
    std::env::var_os(IS_CHILD).is_some()
}

/// Returns a command that runs only the calling test.
pub(crate) fn child_command() -> Command {
    let thread = std::thread::current();
    let test_name = thread.name().unwrap();

    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "--nocapture", test_name]);
    command.env(IS_CHILD, "1");
    command
}

/// Runs a [`child_command`], and checks that its test has passed and that its exit code is 0.
pub(crate) fn assert_passes(command: &mut Command) {
    let output = command.output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);

    assert!(output.status.success(), "{}: {stderr}", output.status);
    assert!(stdout.contains(" 1 passed"), "{stdout}");
}

/// Runs the body of the calling test in an actix system in a new process.
pub(crate) fn in_own_process(body: impl Future<Output = ()>) {
    if is_child() {
        actix::System::new().block_on(body);
    } else {
        assert_passes(&mut child_command());
    }
}
