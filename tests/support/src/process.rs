//! Runs a test in a process of its own, because it changes or measures the whole process.

use std::process::Command;

const IS_CHILD: &str = "RAFT_TEST_IS_CHILD";

/// Whether this process was started by [`child_command`].
pub fn is_child() -> bool {
    std::env::var_os(IS_CHILD).is_some()
}

/// Returns a command that runs only the calling test.
pub fn child_command() -> Command {
    child_command_in(&[])
}

/// Like [`child_command`], but passes the command to the program and the arguments in `wrapper`.
pub fn child_command_in(wrapper: &[&str]) -> Command {
    let thread = std::thread::current();
    let test_name = thread.name().expect("the thread of a test has its name");

    let tests = std::env::current_exe().expect("the path of the tests");

    let mut command = match wrapper {
        [] => Command::new(tests),
        [program, arguments @ ..] => {
            let mut command = Command::new(program);
            command.args(arguments).arg(tests);
            command
        }
    };
    command.args(["--include-ignored", "--exact", "--nocapture", test_name]);
    command.env(IS_CHILD, "1");
    command
}

/// Runs a [`child_command`], and checks that its test has passed and that its exit code is 0.
pub fn assert_passes(command: &mut Command) {
    let output = command.output().expect("cannot run the test");
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);

    assert!(output.status.success(), "{}: {stderr}", output.status);
    assert!(stdout.contains(" 1 passed"), "{stdout}");
}
