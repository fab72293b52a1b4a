//! The parent's handle to a child process: sends requests and waits for each response with a timeout.

use std::ffi::OsString;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Stdio};
use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail};
use processes::{Signal, command};

use crate::protocol::{Answer, Request, State};

/// A process of a cluster. Dropped, it is killed.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) name: String,
    arguments: Vec<OsString>,
    folder: PathBuf,
    process: processes::Process,
    input: ChildStdin,
    answers: mpsc::Receiver<Answer>,
}

impl Process {
    /// Starts this program with `arguments`; its log is `name` with `.log`, in `folder`.
    pub(crate) fn start(name: &str, arguments: &[OsString], folder: &Path) -> Result<Self> {
        let mut command =
            command(std::env::current_exe().context("cannot find the path of this program")?);
        command.args(arguments);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let log = folder.join(format!("{name}.log"));
        let process = processes::Process::logging_to(&log, name, command)?;
        let (input, output) = (process.stdin()?, process.stdout()?);
        let (answer, answers) = mpsc::channel();
        thread::spawn(move || {
            // Anything but an answer is as good as the end.
            let lines = BufReader::new(output).lines().map_while(Result::ok);
            for parsed in lines.map_while(|line| serde_json::from_str(&line).ok()) {
                if answer.send(parsed).is_err() {
                    break;
                }
            }
        });
        Ok(Self {
            name: name.to_owned(),
            arguments: arguments.to_vec(),
            folder: folder.to_path_buf(),
            process,
            input,
            answers,
        })
    }

    /// Kills it, and starts it again.
    pub(crate) fn restart(&mut self) -> Result<()> {
        self.process.signal(Signal::KILL);
        self.process.wait(Duration::from_secs(10))?;
        *self = Self::start(&self.name, &self.arguments, &self.folder)?;
        Ok(())
    }

    /// The process id.
    pub(crate) fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Sends a request.
    pub(crate) fn ask(&mut self, request: Request) -> Result<()> {
        let line = serde_json::to_string(&request)? + "\n";
        self.input
            .write_all(line.as_bytes())
            .map_err(|error| self.gone(&format!("does not accept requests: {error}")))
    }

    /// Waits for the next answer.
    pub(crate) fn answer(&self, timeout: Duration) -> Result<Answer> {
        match self.answers.recv_timeout(timeout) {
            Ok(Answer::Failed(why)) => bail!("{}: {why}", self.name),
            Ok(answer) => Ok(answer),
            Err(mpsc::RecvTimeoutError::Timeout) => {
                Err(self.gone(&format!("did not answer in {timeout:?}")))
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => Err(self.gone("has exited")),
        }
    }

    /// Its nodes as they see themselves.
    pub(crate) fn states(&mut self) -> Result<Vec<State>> {
        self.ask(Request::State)?;
        // It answers when it has opened its log.
        match self.answer(Duration::from_secs(60))? {
            Answer::States(states) => Ok(states),
            other => bail!("{} answered a state request with {other:?}", self.name),
        }
    }

    /// Asks it to end, and waits until it has.
    pub(crate) fn end(mut self) -> Result<()> {
        self.ask(Request::End)?;
        match self.answer(Duration::from_secs(30))? {
            Answer::Ended => Ok(()),
            other => bail!("{} answered a stop request with {other:?}", self.name),
        }
    }

    fn gone(&self, why: &str) -> anyhow::Error {
        anyhow!(self.process.complain(why))
    }
}
