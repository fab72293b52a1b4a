//! The benchmark's handle to a child process that runs nodes. It sends requests to the child, and waits for each
//! response with a timeout.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Result, anyhow, bail};
use bench_common::current_executable;
use processes::{Process, Signal, command};

use crate::protocol::{NodeState, Request, Response, WriteCounts};

/// A child process that runs nodes. It is killed when this handle is dropped.
#[derive(Debug)]
pub(crate) struct Child {
    pub(crate) name: String,
    arguments: Vec<String>,
    log_folder: PathBuf,
    process: Process,
    stdin: ChildStdin,
    responses: mpsc::Receiver<Response>,
}

impl Child {
    /// Starts this executable with `arguments`. The child logs to `NAME.log` in `folder`.
    pub(crate) fn start(name: &str, arguments: &[String], folder: &Path) -> Result<Self> {
        let mut command = command(current_executable()?);
        command.args(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let log = folder.join(format!("{name}.log"));
        let process = Process::logging_to(&log, name, command)?;
        let stdin = process.stdin()?;
        let output = process.stdout()?;

        let (sender, responses) = mpsc::channel();
        thread::spawn(move || {
            // A line that is not a response is treated as the end of the output.
            let lines = BufReader::new(output).lines().map_while(Result::ok);
            for parsed in lines.map_while(|line| serde_json::from_str(&line).ok()) {
                if sender.send(parsed).is_err() {
                    break;
                }
            }
        });

        Ok(Self {
            name: name.to_owned(),
            arguments: arguments.to_vec(),
            log_folder: folder.to_path_buf(),
            process,
            stdin,
            responses,
        })
    }

    pub(crate) fn kill(&mut self) -> Result<()> {
        self.process.signal(Signal::KILL);
        self.process.wait(Duration::from_secs(10))?;
        Ok(())
    }

    /// Starts a killed process with the same arguments.
    pub(crate) fn start_again(&mut self) -> Result<()> {
        *self = Self::start(&self.name, &self.arguments, &self.log_folder)?;
        Ok(())
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.pid()
    }

    pub(crate) fn send(&mut self, request: Request) -> Result<()> {
        let line = serde_json::to_string(&request)? + "\n";
        self.stdin
            .write_all(line.as_bytes())
            .map_err(|error| self.error_with_log(&format!("does not accept requests: {error}")))
    }

    /// Sends a request, and waits for its response.
    pub(crate) fn call(&mut self, request: Request, timeout: Duration) -> Result<Response> {
        self.send(request)?;
        self.receive(timeout)
    }

    /// Waits for the next response. [`Response::Failed`] is returned as an error.
    pub(crate) fn receive(&self, timeout: Duration) -> Result<Response> {
        match self.responses.recv_timeout(timeout) {
            Ok(Response::Failed(why)) => bail!("{}: {why}", self.name),
            Ok(response) => Ok(response),
            Err(mpsc::RecvTimeoutError::Timeout) => {
                Err(self.error_with_log(&format!("did not answer in {timeout:?}")))
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => Err(self.error_with_log("has exited")),
        }
    }

    /// Returns the state of each node in the process.
    pub(crate) fn node_states(&mut self) -> Result<Vec<NodeState>> {
        self.send(Request::States)?;
        // A child that has just started responds only after it has opened its log.
        match self.receive(Duration::from_secs(60))? {
            Response::States(states) => Ok(states),
            other => bail!("{} answered a state request with {other:?}", self.name),
        }
    }

    pub(crate) fn receive_write_counts(&self) -> Result<WriteCounts> {
        match self.receive(Duration::from_secs(60))? {
            Response::WriteCounts(counts) => Ok(counts),
            other => bail!("expected the write counts of {}, got {other:?}", self.name),
        }
    }

    /// Shuts the nodes down cleanly, and waits until they have stopped.
    pub(crate) fn stop(mut self) -> Result<()> {
        self.send(Request::Stop)?;
        match self.receive(Duration::from_secs(30))? {
            Response::Stopped => Ok(()),
            other => bail!("{} answered a stop request with {other:?}", self.name),
        }
    }

    /// Returns an error that includes the last lines of the child's log.
    fn error_with_log(&self, why: &str) -> anyhow::Error {
        anyhow!(self.process.error_with_log(why))
    }
}
