//! Child processes that run the same program as their parent. Parent and children exchange lines of text over pipes.
//!
//! A child should end when its standard input is closed. The operating system closes it when the parent ends, even
//! after a crash, so no child is left behind.

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::sync::mpsc;

/// The number of unread lines that the parent stores. Above that, the children have to wait when they print.
const MAX_PENDING_LINES: usize = 64;
/// How long [`Processes::wait_for`] waits for the next line.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Child processes that run this program, one for each node id.
#[derive(Debug)]
pub struct Processes {
    running: BTreeMap<u64, Child>,
    sender: SyncSender<(u64, String)>,
    lines: Receiver<(u64, String)>,
}

impl Default for Processes {
    fn default() -> Self {
        let (sender, lines) = sync_channel(MAX_PENDING_LINES);
        Self {
            running: BTreeMap::new(),
            sender,
            lines,
        }
    }
}

impl Processes {
    /// Starts the process of node `id` with these arguments.
    ///
    /// # Errors
    /// The error of the operating system if the process cannot be started.
    pub fn start<A: AsRef<OsStr>>(&mut self, id: u64, arguments: &[A]) -> Result<()> {
        let mut process = Command::new(env::current_exe()?)
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;

        let output = process.stdout.take().context("no standard output")?;
        let sender = self.sender.clone();
        thread::spawn(move || {
            for line in BufReader::new(output).lines().map_while(Result::ok) {
                if sender.send((id, line)).is_err() {
                    break;
                }
            }
        });

        self.running.insert(id, process);
        Ok(())
    }

    /// Kills a process, which leaves it no time to react, and waits until it has ended.
    ///
    /// # Errors
    /// There is no process for this node.
    pub fn kill(&mut self, id: u64) -> Result<()> {
        let mut process = self.running.remove(&id).context("no such process")?;
        process.kill()?;
        process.wait()?;
        Ok(())
    }

    /// Sends a line to a process, which receives it from [`stdin_lines`].
    ///
    /// # Errors
    /// There is no process for this node, or it has ended.
    pub fn send(&mut self, id: u64, line: &str) -> Result<()> {
        let process = self.running.get_mut(&id).context("no such process")?;
        let input = process.stdin.as_mut().context("no standard input")?;
        writeln!(input, "{line}").with_context(|| format!("the process of node {id} has ended"))
    }

    /// Waits until any process prints a line that starts with `prefix`. Returns the node id of this process and the
    /// rest of the line. Other lines are printed to the standard output of the parent.
    ///
    /// # Errors
    /// No process has printed anything for a minute.
    pub fn wait_for(&self, prefix: &str) -> Result<(u64, String)> {
        loop {
            let (id, line) = self
                .lines
                .recv_timeout(TIMEOUT)
                .with_context(|| format!("no process prints {prefix:?}"))?;
            match line.strip_prefix(prefix) {
                Some(rest) => return Ok((id, rest.trim().to_owned())),
                None => println!("node {id} {line}"),
            }
        }
    }

    /// Closes the standard input of all processes, and waits until they have ended.
    ///
    /// # Errors
    /// A process has ended with an error.
    pub fn finish(mut self) -> Result<()> {
        for process in self.running.values_mut() {
            drop(process.stdin.take());
        }

        for (id, mut process) in self.running {
            let status = process.wait()?;
            ensure!(
                status.success(),
                "the process of node {id} ended with {status}"
            );
        }
        Ok(())
    }
}

/// In a child process: returns the lines that the parent sends. The channel closes when the standard input is closed.
#[must_use]
pub fn stdin_lines() -> mpsc::Receiver<String> {
    let (sender, lines) = mpsc::channel(1);
    thread::spawn(move || {
        for line in io::stdin().lines().map_while(Result::ok) {
            if sender.blocking_send(line).is_err() {
                break;
            }
        }
    });
    lines
}
