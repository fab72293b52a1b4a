//! A program that is killed when its parent exits for any reason.
//!
//! `setpriv` from util-linux requests this from the kernel (`PR_SET_PDEATHSIG`) and then execs the program, keeping the
//! process id. The parent may have exited before the request, so a line of shell checks that it is still alive.
//!
//! To the kernel, the parent is the *thread* that started the process, so one thread that never exits starts them all.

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

/// A command that runs `program`, which is killed when this process ends.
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

/// Starts `command` from the thread that outlives all others.
fn spawn(command: Command) -> Result<Child> {
    type Order = (Command, mpsc::SyncSender<std::io::Result<Child>>);
    static SPAWNER: OnceLock<mpsc::Sender<Order>> = OnceLock::new();
    let spawner = SPAWNER.get_or_init(|| {
        let (orders, queue) = mpsc::channel::<Order>();
        thread::spawn(move || {
            for (mut command, answer) in queue {
                // If nobody waits any more, the child is of no use, and ends with this process.
                let _ = answer.send(command.spawn());
            }
        });
        orders
    });
    let (answer, spawned) = mpsc::sync_channel(1);
    let sent = spawner.send((command, answer)).ok();
    let spawned = sent.and_then(|()| spawned.recv().ok());
    let spawned = spawned.context("the thread that starts processes has ended")?;
    spawned.context("setpriv from util-linux")
}

/// A process that was started here. Dropped, it is killed and waited for.
#[derive(Debug)]
pub struct Process {
    name: String,
    child: Mutex<Child>,
    log: Option<Capture>,
}

impl Process {
    /// Starts a command, which [`command`] has made. `log` takes its standard error; without one, that goes where the command
    /// says.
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

    /// The same, with `path` as its log, to which it is added.
    pub fn logging_to(path: &Path, name: &str, command: Command) -> Result<Self> {
        Self::start(name, command, Some(Capture::in_file(path)?))
    }

    fn child(&self) -> MutexGuard<'_, Child> {
        lock(&self.child)
    }

    /// What it was called when it was started.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The process id.
    #[must_use]
    pub fn pid(&self) -> u32 {
        self.child().id()
    }

    /// Its standard input, if that is a pipe and was not taken before.
    pub fn stdin(&self) -> Result<ChildStdin> {
        self.child().stdin.take().context("no standard input")
    }

    /// Its standard output, if that is a pipe and was not taken before.
    pub fn stdout(&self) -> Result<ChildStdout> {
        self.child().stdout.take().context("no standard output")
    }

    /// Its standard error, if that is a pipe and was not taken before.
    pub fn stderr(&self) -> Result<ChildStderr> {
        self.child().stderr.take().context("no standard error")
    }

    /// Sends it a signal. A process that has ended already is not an error.
    pub fn signal(&self, signal: Signal) {
        let mut child = self.child();
        // Not yet waited for, so the id cannot belong to another process.
        if matches!(child.try_wait(), Ok(None))
            && let Some(pid) = i32::try_from(child.id()).ok().and_then(Pid::from_raw)
        {
            let _ = kill_process(pid, signal);
        }
    }

    /// How it has ended, if it has.
    #[must_use]
    pub fn ended(&self) -> Option<ExitStatus> {
        // It fails only for a process that somebody else has waited for.
        self.child().try_wait().ok().flatten()
    }

    /// Waits for its end.
    pub fn wait(&self, timeout: Duration) -> Result<ExitStatus> {
        let ended = wait_for(timeout, || self.ended());
        ended.with_context(|| self.complain(&format!("has not ended within {timeout:?}")))
    }

    /// What it has written to its log so far, and others before it.
    #[must_use]
    pub fn log(&self) -> String {
        self.log.as_ref().map(Capture::text).unwrap_or_default()
    }

    /// An error message about this process, with the last lines of its log.
    #[must_use]
    pub fn complain(&self, what: &str) -> String {
        let log = self.log.as_ref().map(Capture::text);
        let tail = log.map(|log| format!("\n{}", tail(log.lines(), 10)));
        format!("{} {what}{}", self.name, tail.unwrap_or_default())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.signal(Signal::KILL);
        // A killed process ends; a zombie is what is left if this fails, and only until this process ends.
        let _ = self.child().wait();
    }
}

/// A process that has ended, and what it wrote.
#[derive(Debug)]
pub struct Ended {
    /// How it ended.
    pub status: ExitStatus,
    /// Its standard output.
    pub output: String,
    /// Its standard error.
    pub errors: String,
}

/// Runs a command, which [`command`] has made, to its end, which must come within `timeout`.
pub fn run(name: &str, mut command: Command, timeout: Duration) -> Result<Ended> {
    let output = Capture::in_memory()?;
    command.stdin(Stdio::null()).stdout(output.stdio()?);
    let process = Process::start(name, command, Some(Capture::in_memory()?))?;
    Ok(Ended {
        status: process.wait(timeout)?,
        output: output.text(),
        errors: process.log(),
    })
}

/// A process that waits for the end of this one, and then cleans up what would outlive it. It has a process group of its own, so
/// that a ctrl-c does not end it too. Dropped, it cleans up at once.
#[derive(Debug)]
pub struct Watcher(Child);

impl Watcher {
    /// Starts a command that waits for the end of its standard input before it does anything.
    pub fn start(mut command: Command) -> Result<Self> {
        command.stdin(Stdio::piped()).process_group(0);
        let child = command.spawn();
        Ok(Self(child.with_context(|| format!("start {command:?}"))?))
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    const SOON: Duration = Duration::from_secs(10);

    #[test]
    fn a_program_runs_to_its_end_or_is_killed() {
        let mut script = command("sh");
        script.args(["-c", "echo out; echo err >&2; exit 3"]);
        let ended = run("script", script, SOON).unwrap();
        assert_eq!(ended.status.code(), Some(3));
        assert_eq!((&*ended.output, &*ended.errors), ("out\n", "err\n"));

        let started = Instant::now();
        let mut sleep = command("sleep");
        sleep.arg("60");
        let error = run("sleep", sleep, Duration::from_millis(100)).unwrap_err();
        assert!(error.to_string().contains("has not ended"), "{error}");
        assert!(started.elapsed() < SOON);
    }

    #[test]
    fn a_program_whose_parent_is_gone_does_not_start() {
        // As if this process had ended before the kernel was asked.
        let mut other = Command::new("setpriv");
        let args: Vec<_> = command("true").get_args().map(OsStr::to_owned).collect();
        let own = std::process::id().to_string();
        other.args(args.iter().map(|arg| match *arg == *own {
            true => OsStr::new("1"),
            false => arg,
        }));
        assert_eq!(run("other", other, SOON).unwrap().status.code(), Some(1));
        assert!(run("true", command("true"), SOON).unwrap().status.success());
    }

    #[test]
    fn a_process_outlives_the_thread_that_asked_for_it() {
        let start = || {
            let mut sleep = command("sleep");
            sleep.arg("60");
            Process::start("sleep", sleep, None).unwrap()
        };
        let process = thread::spawn(start).join().unwrap();
        assert!(process.wait(Duration::from_millis(300)).is_err());
        process.signal(Signal::TERM);
        assert!(!process.wait(SOON).unwrap().success());
    }
}
