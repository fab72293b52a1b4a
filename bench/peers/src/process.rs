//! Manages the server and client processes of a measurement, and handles the signals that interrupt a measurement.
//!
//! The processes are not in the runner's process group, so a ctrl-c in the terminal reaches only the runner, which then
//! stops them in order.

use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, ensure};
use processes::{Capture, Signal};
use signal_hook::consts::{SIGHUP, SIGINT, SIGTERM};
use test_support::wait_for;

const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// A flag that SIGINT, SIGTERM and SIGHUP set. Every waiting loop checks it.
#[derive(Clone, Debug, Default)]
pub(crate) struct InterruptFlag(Arc<AtomicBool>);

impl InterruptFlag {
    /// Installs signal handlers that set the flag instead of terminating this process.
    pub(crate) fn install_handlers() -> Result<Self> {
        let flag = Self::default();
        for signal in [SIGINT, SIGTERM, SIGHUP] {
            signal_hook::flag::register(signal, Arc::clone(&flag.0))
                .with_context(|| format!("cannot watch for signal {signal}"))?;
        }
        Ok(flag)
    }

    /// Returns an error if a signal has arrived.
    pub(crate) fn fail_if_set(&self) -> Result<()> {
        ensure!(!self.0.load(Ordering::Relaxed), "interrupted");
        Ok(())
    }
}

/// A child process whose standard output is captured. It is stopped when dropped.
#[derive(Debug)]
pub(crate) struct Process {
    process: processes::Process,
    output: Capture,
    /// The signal that a drop sends. If the process still runs after [`STOP_TIMEOUT`], it is killed.
    pub(crate) stop_signal: Signal,
}

impl Drop for Process {
    fn drop(&mut self) {
        self.process.signal(self.stop_signal);
        let _ = self.process.wait(STOP_TIMEOUT);
    }
}

impl Process {
    /// Starts `command` under `name`; its log is `NAME.log` in `folder`.
    pub(crate) fn start(name: &str, mut command: Command, folder: &Path) -> Result<Self> {
        let output = Capture::in_memory()?;
        command.stdin(Stdio::null()).stdout(output.stdio()?);
        // All traffic is local, so no HTTP client may use a proxy from the environment.
        command.env("NO_PROXY", "127.0.0.1");
        let log = folder.join(format!("{name}.log"));
        let process = processes::Process::logging_to(&log, name, command)?;
        Ok(Self {
            process,
            output,
            stop_signal: Signal::KILL,
        })
    }

    pub(crate) fn pid(&self) -> u32 {
        self.process.pid()
    }

    /// Returns the standard output so far.
    pub(crate) fn output(&self) -> String {
        self.output.text()
    }

    /// Returns the exit status, or `None` while the process is running.
    pub(crate) fn exit_status(&self) -> Option<ExitStatus> {
        self.process.exit_status()
    }

    /// Waits until the process exits.
    pub(crate) fn wait(
        &self,
        timeout: Duration,
        interrupted: &InterruptFlag,
    ) -> Result<ExitStatus> {
        let ended = wait_for(timeout, || {
            interrupted
                .fail_if_set()
                .map(|()| self.exit_status())
                .transpose()
        });
        ended.unwrap_or_else(|| Err(self.error(&format!("did not exit within {timeout:?}"))))
    }

    /// Waits until the process accepts connections at `port`.
    pub(crate) fn wait_for_port(
        &self,
        port: u16,
        timeout: Duration,
        interrupted: &InterruptFlag,
    ) -> Result<()> {
        let listens = wait_for(timeout, || {
            if let Err(error) = interrupted.fail_if_set() {
                return Some(Err(error));
            }
            if TcpStream::connect(("127.0.0.1", port)).is_ok() {
                return Some(Ok(()));
            }
            let status = self.exit_status()?;
            Some(Err(self.error(&format!("has exited ({status})"))))
        });
        let timed_out = || self.error(&format!("did not listen on port {port} within {timeout:?}"));
        listens.unwrap_or_else(|| Err(timed_out()))
    }

    /// Returns an error that includes the last lines of the log.
    pub(crate) fn error(&self, why: &str) -> anyhow::Error {
        anyhow!(self.process.error_with_log(why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_flag_returns_an_error_after_an_interruption() {
        let interrupted = InterruptFlag::default();
        interrupted.fail_if_set().unwrap();
        interrupted.0.store(true, Ordering::Relaxed);
        assert!(interrupted.fail_if_set().is_err());
    }
}
