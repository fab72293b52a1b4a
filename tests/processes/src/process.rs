//! A program that is killed when its parent exits for any reason.
//!
//! All such programs join the process group of a watchdog: a shell that reads from a pipe, and kills its group when the
//! pipe closes. This process holds the other end of the pipe until it exits.
//!
//! Invariant: no program starts too late to be killed. A new child holds a copy of that end until it has joined the
//! group and executes its program.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::{LazyLock, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use test_support::wait_for;

use crate::{Capture, lock, tail};

static WATCHDOG: LazyLock<CleanupProcess> = LazyLock::new(|| {
    let mut shell = Command::new("/bin/sh");
    // If a member of the group is paused when this process exits, the kernel sends SIGHUP to the whole group.
    shell.args(["-c", "trap '' HUP; read -r _; kill -s KILL 0"]);
    shell.stdout(Stdio::null()).stderr(Stdio::null());
    CleanupProcess::start(shell).expect("the watchdog starts")
});

/// Returns a command that runs `program`, and kills it and its children when this process exits. The standard input is
/// empty by default, because a process outside the terminal's foreground group is paused if it reads the terminal.
///
/// The program inherits no settings such as `RAFTCTL_NODE` and `RAFT_DATA`, which can name the user's own cluster.
#[must_use]
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new(program);
    command.process_group(WATCHDOG.0.id().cast_signed());
    command.stdin(Stdio::null());

    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(is_cluster_setting) {
            command.env_remove(name);
        }
    }
    command
}

fn is_cluster_setting(variable: &str) -> bool {
    let is_for_tests = matches!(variable, "RAFT_ACTOR_CACHE" | "RAFT_CHECK_SEED");
    !is_for_tests && (variable.starts_with("RAFT_") || variable.starts_with("RAFTCTL_"))
}

/// Returns whether a process with this id exists. One that has exited exists until its parent has waited for it.
#[must_use]
pub fn process_exists(pid: u32) -> bool {
    to_pid(pid).is_some_and(|pid| test_kill_process(pid) != Err(Errno::SRCH))
}

fn to_pid(pid: u32) -> Option<Pid> {
    Pid::from_raw(pid.try_into().ok()?)
}

/// A child process. Dropping it kills the process and waits for it to exit.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Mutex<Child>,
    log: Option<Capture>,
}

impl Process {
    /// Starts a command that was built with [`command`]. If `log` is given, it captures the standard error.
    pub fn start(name: &str, mut command: Command, log: Option<Capture>) -> Result<Self> {
        if let Some(log) = &log {
            command.stderr(log.stdio()?);
        }
        let child = command.spawn();
        let program = command.get_program().display();
        let child = child.with_context(|| format!("cannot start {name} ({program})"))?;
        Ok(Self {
            name: name.to_owned(),
            child: Mutex::new(child),
            log,
        })
    }

    /// Like [`start`](Self::start), but appends the standard error to the file `path`.
    pub fn logging_to(path: &Path, name: &str, command: Command) -> Result<Self> {
        Self::start(name, command, Some(Capture::in_file(path)?))
    }

    fn child(&self) -> MutexGuard<'_, Child> {
        lock(&self.child)
    }

    /// Returns the name that was passed to [`start`](Self::start).
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the id of the process in the operating system.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child().id()
    }

    /// Takes the pipe to the standard input. Fails if there is none, or if it was already taken.
    pub fn stdin(&self) -> Result<ChildStdin> {
        self.child().stdin.take().context("no standard input")
    }

    /// Takes the pipe from the standard output. Fails if there is none, or if it was already taken.
    pub fn stdout(&self) -> Result<ChildStdout> {
        self.child().stdout.take().context("no standard output")
    }

    /// Takes the pipe from the standard error. Fails if there is none, or if it was already taken.
    pub fn stderr(&self) -> Result<ChildStderr> {
        self.child().stderr.take().context("no standard error")
    }

    /// Sends a signal to the process. Does nothing if it has already exited.
    pub fn signal(&self, signal: Signal) {
        let mut child = self.child();
        // The child has not been reaped, so its id cannot belong to another process.
        if matches!(child.try_wait(), Ok(None))
            && let Some(pid) = to_pid(child.id())
        {
            let _ = kill_process(pid, signal);
        }
    }

    /// Returns the exit status, or `None` while the process is running.
    #[must_use]
    pub fn exit_status(&self) -> Option<ExitStatus> {
        // `try_wait` fails only if other code has already reaped the child.
        self.child().try_wait().ok().flatten()
    }

    /// Waits until the process exits. Fails after `timeout`.
    pub fn wait(&self, timeout: Duration) -> Result<ExitStatus> {
        let ended = wait_for(timeout, || self.exit_status());
        ended.with_context(|| self.error_with_log(&format!("has not ended within {timeout:?}")))
    }

    /// Returns the contents of the log, including the output of earlier processes that used the same file.
    #[must_use]
    pub fn read_log(&self) -> String {
        self.log.as_ref().map(Capture::text).unwrap_or_default()
    }

    /// Returns an error message about this process, with the last lines of its log.
    #[must_use]
    pub fn error_with_log(&self, what: &str) -> String {
        let log = self.log.as_ref().map(Capture::text);
        let tail = log.map(|log| format!("\n{}", tail(log.lines(), 10)));
        format!("{} {what}{}", self.name, tail.unwrap_or_default())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        // If waiting for the child fails, a zombie process remains until this process exits.
        let _ = self.child().wait();
    }
}

/// The exit status and output of a process that has exited.
#[derive(Debug)]
pub struct ProcessOutput {
    /// The exit code or the terminating signal.
    pub status: ExitStatus,
    /// Everything that the process wrote to standard output.
    pub stdout: String,
    /// Everything that the process wrote to standard error.
    pub stderr: String,
}

impl ProcessOutput {
    /// Returns the standard output, followed by the standard error.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }

    /// Returns the standard output if the process has succeeded, and otherwise an error with all that it has printed.
    pub fn successful(self) -> Result<String> {
        ensure!(self.status.success(), "{}: {}", self.status, self.text());
        Ok(self.stdout)
    }
}

/// Runs a command that was built with [`command`], and waits for it to exit. Kills it and fails after `timeout`.
pub fn run(name: &str, mut command: Command, timeout: Duration) -> Result<ProcessOutput> {
    let output = Capture::in_memory()?;
    command.stdin(Stdio::null()).stdout(output.stdio()?);
    let process = Process::start(name, command, Some(Capture::in_memory()?))?;
    Ok(ProcessOutput {
        status: process.wait(timeout)?,
        stdout: output.text(),
        stderr: process.read_log(),
    })
}

/// A helper process that cleans up after this process exits, or when this handle is dropped. The helper has its own
/// process group, so that ctrl-c does not kill it.
#[derive(Debug)]
pub struct CleanupProcess(Child);

impl CleanupProcess {
    /// Starts the clean-up command, which must wait until its standard input closes.
    pub fn start(mut command: Command) -> Result<Self> {
        command.stdin(Stdio::piped()).process_group(0);
        let child = command.spawn();
        Ok(Self(child.with_context(|| format!("start {command:?}"))?))
    }
}

impl Drop for CleanupProcess {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read as _;
    use std::thread;

    use test_support::{TIMEOUT, wait_until};

    use super::*;

    #[test]
    fn running_a_program_returns_its_output_or_times_out() {
        let mut script = command("sh");
        script.args(["-c", "echo out; echo err >&2; exit 3"]);
        let ended = run("script", script, TIMEOUT).unwrap();
        assert_eq!(ended.status.code(), Some(3));
        assert_eq!((&*ended.stdout, &*ended.stderr), ("out\n", "err\n"));

        let mut sleep = command("sleep");
        sleep.arg("600");
        let runner = thread::spawn(|| run("sleep", sleep, Duration::from_millis(100)));
        wait_until("the timeout", || runner.is_finished());
        let error = runner.join().unwrap().unwrap_err();
        assert!(error.to_string().contains("has not ended"), "{error}");
    }

    /// The parent is a second run of this test, because a test cannot safely change its own environment.
    #[test]
    fn a_program_inherits_no_settings_for_a_cluster() {
        const IS_PARENT: &str = "PROCESSES_TEST_IS_PARENT";
        if std::env::var_os(IS_PARENT).is_some() {
            let mut shell = command("sh");
            shell.args(["-c", "echo $RAFTCTL_NODE,$RAFT_DATA,$RAFT_ACTOR_CACHE"]);
            assert_eq!(run("a shell", shell, TIMEOUT).unwrap().stdout, ",,cache\n");
            return;
        }

        let mut parent = command(std::env::current_exe().unwrap());
        parent
            .arg("a_program_inherits_no_settings_for_a_cluster")
            .env(IS_PARENT, "1")
            .env("RAFTCTL_NODE", "node")
            .env("RAFT_DATA", "data")
            .env("RAFT_ACTOR_CACHE", "cache");

        let output = run("the parent", parent, TIMEOUT).unwrap().stdout;
        assert!(output.contains(" 1 passed"), "{output}");
    }

    /// The parent is a second run of this test. Its descendants inherit a pipe, which closes when all have exited.
    #[test]
    fn running_and_paused_programs_and_their_children_die_with_a_killed_parent() {
        const IS_PARENT: &str = "PROCESSES_TEST_IS_PARENT";
        if std::env::var_os(IS_PARENT).is_some() {
            let scripts = [
                "trap '' HUP; kill -s STOP $$; sleep 600",
                "sleep 600 & wait",
            ];
            let _children = scripts.map(|script| {
                let mut shell = command("sh");
                shell.args(["-c", script]);
                Process::start("a shell", shell, None).unwrap()
            });
            thread::sleep(Duration::from_millis(300));
            kill_process(rustix::process::getpid(), Signal::KILL).unwrap();
            thread::sleep(TIMEOUT);
        }

        let mut parent = command(std::env::current_exe().unwrap());
        parent.arg("die_with_a_killed_parent").env(IS_PARENT, "1");
        parent.stdout(Stdio::piped());
        let parent = Process::start("the parent", parent, None).unwrap();
        assert!(process_exists(parent.pid()));

        let mut output = parent.stdout().unwrap();
        let reader = thread::spawn(move || output.read_to_end(&mut Vec::new()));
        wait_until("the end of all children", || reader.is_finished());
        reader.join().unwrap().unwrap();
        assert_eq!(parent.wait(TIMEOUT).unwrap().code(), None);
        assert!(!process_exists(parent.pid()));
    }

    #[test]
    fn a_process_outlives_the_thread_that_started_it() {
        let start = || {
            let mut sleep = command("sleep");
            sleep.arg("600");
            Process::start("sleep", sleep, None).unwrap()
        };
        let process = thread::spawn(start).join().unwrap();
        assert!(process.wait(Duration::from_millis(300)).is_err());
        process.signal(Signal::TERM);
        assert!(!process.wait(TIMEOUT).unwrap().success());
    }
}
