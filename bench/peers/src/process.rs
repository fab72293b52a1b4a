//! The servers and load processes of a turn, and the signals that interrupt it.
//!
//! Each process is in its own process group, so that a ctrl-c in the terminal reaches only the runner, which then stops
//! the processes in order.

use std::net::TcpStream;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use processes::{Capture, wait_for};

/// Set by SIGINT, SIGTERM and SIGHUP. Whoever waits looks at it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Interrupted(Arc<AtomicBool>);

impl Interrupted {
    /// From now on signals do not end this process, but are seen.
    pub(crate) fn watch() -> Result<Self> {
        let flag = Self::default();
        for signal in [
            signal_hook::consts::SIGINT,
            signal_hook::consts::SIGTERM,
            signal_hook::consts::SIGHUP,
        ] {
            signal_hook::flag::register(signal, Arc::clone(&flag.0))
                .with_context(|| format!("cannot watch for signal {signal}"))?;
        }
        Ok(flag)
    }

    /// An error once a signal has come.
    pub(crate) fn check(&self) -> Result<()> {
        ensure!(!self.0.load(Ordering::Relaxed), "interrupted");
        Ok(())
    }
}

/// A process that was started here. Dropped, it is killed.
#[derive(Debug)]
pub(crate) struct Process {
    process: processes::Process,
    output: Capture,
}

impl Process {
    /// Starts `command` under `name`; its log is `NAME.log` in `folder`.
    pub(crate) fn start(name: &str, mut command: Command, folder: &Path) -> Result<Self> {
        let output = Capture::in_memory()?;
        command
            .stdin(Stdio::null())
            .stdout(output.stdio()?)
            .process_group(0);
        let log = folder.join(format!("{name}.log"));
        let process = processes::Process::logging_to(&log, name, command)?;
        Ok(Self { process, output })
    }

    /// The process id.
    pub(crate) fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// What it has said on its standard output so far.
    pub(crate) fn said(&self) -> String {
        self.output.text()
    }

    /// How it has ended, if it has.
    pub(crate) fn ended(&self) -> Option<ExitStatus> {
        self.process.ended()
    }

    /// Waits until it has ended.
    pub(crate) fn wait(&self, timeout: Duration, interrupted: &Interrupted) -> Result<ExitStatus> {
        let ended = wait_for(timeout, || {
            interrupted.check().map(|()| self.ended()).transpose()
        });
        ended.unwrap_or_else(|| Err(self.complain(&format!("did not exit within {timeout:?}"))))
    }

    /// Waits until it accepts connections at `port`.
    pub(crate) fn listens(
        &self,
        port: u16,
        timeout: Duration,
        interrupted: &Interrupted,
    ) -> Result<()> {
        let listens = wait_for(timeout, || {
            if let Err(error) = interrupted.check() {
                return Some(Err(error));
            }
            if TcpStream::connect(("127.0.0.1", port)).is_ok() {
                return Some(Ok(()));
            }
            let status = self.ended()?;
            Some(Err(self.complain(&format!("has exited ({status})"))))
        });
        let not = || self.complain(&format!("did not listen on port {port} within {timeout:?}"));
        listens.unwrap_or_else(|| Err(not()))
    }

    /// An error with the end of what the process has logged.
    pub(crate) fn complain(&self, why: &str) -> anyhow::Error {
        anyhow!(self.process.complain(why))
    }
}

/// Where this program lies.
pub(crate) fn this_program() -> Result<PathBuf> {
    std::env::current_exe().context("cannot find the path of this program")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_interruption_is_seen() {
        let interrupted = Interrupted::default();
        interrupted.check().unwrap();
        interrupted.0.store(true, Ordering::Relaxed);
        assert!(interrupted.check().is_err());
    }
}
