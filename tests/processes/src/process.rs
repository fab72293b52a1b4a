//! A program that is killed when its parent exits for any reason.
//!
//! `setpriv` from util-linux asks the kernel for this (`PR_SET_PDEATHSIG`) and then execs the program, keeping the
//! process id. The parent may have exited before that request, so a shell command checks that it is still alive.
//!
//! The kernel treats the *thread* that started a process as its parent, so all processes are started by one thread
//! that never exits.

use std::ffi::OsStr;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, ChildStderr, ChildStdin, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::{Mutex, MutexGuard, OnceLock, mpsc};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Signal, kill_process};

use crate::{Capture, lock, tail, wait_for};

/// Returns a command that runs `program` and kills it when this process exits.
#[must_use]
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("setpriv");
    command
        .args(["--pdeathsig", "KILL", "--", "sh", "-c"])
        .arg(r#"test "$PPID" = "$0" && exec "$@""#)
        .arg(std::process::id().to_string())
        .arg(program);
    command
}

/// Starts `command` from a dedicated thread that never exits, because the child is killed when the thread that started
/// it exits.
fn spawn(command: Command) -> Result<Child> {
    type SpawnRequest = (Command, mpsc::SyncSender<std::io::Result<Child>>);
    static SPAWNER: OnceLock<mpsc::Sender<SpawnRequest>> = OnceLock::new();
    let spawner = SPAWNER.get_or_init(|| {
        let (requests, queue) = mpsc::channel::<SpawnRequest>();
        thread::spawn(move || {
            for (mut command, answer) in queue {
                // If the caller has stopped waiting, the child is killed when this process exits.
                let _ = answer.send(command.spawn());
            }
        });
        requests
    });
    let (answer, spawned) = mpsc::sync_channel(1);
    let sent = spawner.send((command, answer)).ok();
    let spawned = sent.and_then(|()| spawned.recv().ok());
    let spawned = spawned.context("the thread that starts processes has ended")?;
    spawned.context("setpriv from util-linux")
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
        let child = spawn(command).with_context(|| format!("cannot start {name}"))?;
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
            && let Some(pid) = i32::try_from(child.id()).ok().and_then(Pid::from_raw)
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
    use std::time::Instant;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    #[test]
    fn running_a_program_returns_its_output_or_times_out() {
        let mut script = command("sh");
        script.args(["-c", "echo out; echo err >&2; exit 3"]);
        let ended = run("script", script, TIMEOUT).unwrap();
        assert_eq!(ended.status.code(), Some(3));
        assert_eq!((&*ended.stdout, &*ended.stderr), ("out\n", "err\n"));

        let started = Instant::now();
        let mut sleep = command("sleep");
        sleep.arg("60");
        let error = run("sleep", sleep, Duration::from_millis(100)).unwrap_err();
        assert!(error.to_string().contains("has not ended"), "{error}");
        assert!(started.elapsed() < TIMEOUT);
    }

    #[test]
    fn a_program_whose_parent_is_gone_does_not_start() {
        // A wrong parent id simulates a parent that exited before `setpriv` ran.
        let mut other = Command::new("setpriv");
        let args: Vec<_> = command("true").get_args().map(OsStr::to_owned).collect();
        let own = std::process::id().to_string();
        other.args(args.iter().map(|arg| match *arg == *own {
            true => OsStr::new("1"),
            false => arg,
        }));
        assert_eq!(run("other", other, TIMEOUT).unwrap().status.code(), Some(1));
        assert!(
            run("true", command("true"), TIMEOUT)
                .unwrap()
                .status
                .success()
        );
    }

    #[test]
    fn a_process_outlives_the_thread_that_started_it() {
        let start = || {
            let mut sleep = command("sleep");
            sleep.arg("60");
            Process::start("sleep", sleep, None).unwrap()
        };
        let process = thread::spawn(start).join().unwrap();
        assert!(process.wait(Duration::from_millis(300)).is_err());
        process.signal(Signal::TERM);
        assert!(!process.wait(TIMEOUT).unwrap().success());
    }
}
