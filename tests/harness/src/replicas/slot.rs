//! The harness's handle to one replica: its addresses, its folder, its process (if running) and a connection to that
//! process.

use std::ffi::OsString;
use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::{Context as _, Result, ensure};
use processes::{Capture, Hosts, Process, Signal, command, lock, tail};
use test_support::{free_ports, wait_for};

use super::client::Link;
use super::cluster::WAIT_TIMEOUT;
use super::protocol::Status;
use crate::programs;

/// The Raft port and the control port of a replica that has its own network namespace, where ports cannot collide.
const NAMESPACE_PORTS: [u16; 2] = [7001, 7002];
/// The replicas use these time zones in turn. In this notation, the zones need no time zone database.
const TIME_ZONES: [&str; 3] = ["UTC0", "WEST+8", "EAST-5:30"];

/// The addresses and the folder of one replica, which stay the same when its process restarts.
#[derive(Debug)]
pub struct Slot {
    /// The replica's number, starting at 1. If the cluster starts with a fixed list of nodes, this is also the node's
    /// id.
    pub number: u64,
    /// The address on which the replica listens for other nodes.
    pub address: SocketAddr,
    /// The client that sends control requests to the replica.
    pub link: Arc<Link>,
    /// The replica's data folder.
    pub data_dir: PathBuf,
    control_address: SocketAddr,
    log_file: PathBuf,
    /// The number of the replica's network namespace, if it has one.
    namespace_number: Option<u8>,
    /// The arguments that select the replica's cluster: `--peers`, `--lead` or `--join`.
    pub(super) cluster_args: Vec<String>,
    /// The released harness if the replica runs that program, or `None` if it runs the current one.
    released_harness: Mutex<Option<PathBuf>>,
    /// The command line that precedes the replica's own.
    launcher: Mutex<Vec<OsString>>,
    process: Mutex<Option<Process>>,
}

impl Slot {
    /// Assigns addresses and paths in `folder` to replica `number`, without starting it. The replica uses loopback, or
    /// its own network namespace if `hosts` is given.
    pub(super) fn new(folder: &Path, number: u64, hosts: Option<&Hosts>) -> Result<Self> {
        let host = hosts.map(|hosts| (number as u8, hosts.address(number as u8)));
        let (ip, ports) = match host {
            Some((_, ip)) => (ip, NAMESPACE_PORTS.to_vec()),
            None => (Ipv4Addr::LOCALHOST, free_ports(2)?),
        };
        let control_address = SocketAddr::from((ip, ports[1]));
        Ok(Self {
            number,
            address: SocketAddr::from((ip, ports[0])),
            link: Arc::new(Link::new(control_address)),
            data_dir: folder.join(format!("node{number}")),
            control_address,
            log_file: folder.join(format!("node{number}.log")),
            namespace_number: host.map(|(host, _)| host),
            cluster_args: Vec::new(),
            released_harness: Mutex::default(),
            launcher: Mutex::default(),
            process: Mutex::default(),
        })
    }

    /// Starts the replica's process. Fails if one is already running.
    pub(super) fn start<A: AsRef<str>>(&self, args: &[A]) -> Result<()> {
        let mut process = self.lock_process();
        ensure!(process.is_none(), "{self} is already running");
        let mut command = self.build_command()?;
        command
            .args(args.iter().map(AsRef::as_ref))
            .arg("--data")
            .arg(&self.data_dir)
            .args(["--control", &self.control_address.to_string()])
            .env("TZ", TIME_ZONES[self.number as usize % TIME_ZONES.len()])
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        *process = Some(Process::logging_to(
            &self.log_file,
            &self.to_string(),
            command,
        )?);
        Ok(())
    }

    fn build_command(&self) -> Result<Command> {
        let program = match lock(&self.released_harness).clone() {
            Some(program) => program,
            None => programs::harness_path(),
        };
        let mut line = lock(&self.launcher).clone();
        if let Some(host) = self.namespace_number {
            line.push("ip".into());
            line.extend(Hosts::netns_exec_args(host).into_iter().map(OsString::from));
        }
        line.push(program.into());
        let mut command = command(&line[0]);
        command.args(&line[1..]).arg("replica");
        Ok(command)
    }

    /// Makes later starts run this command line, followed by the replica's own. The launcher must `exec` the replica.
    pub fn set_launcher(&self, line: Vec<OsString>) {
        *lock(&self.launcher) = line;
    }

    /// Selects the harness for the next start, to upgrade or roll back the node. `None` selects the current one.
    pub fn set_harness(&self, program: Option<PathBuf>) {
        *lock(&self.released_harness) = program;
    }

    /// Whether a process was started and its exit has not been observed yet.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.lock_process().is_some()
    }

    /// The process id, or an error if the replica is not running.
    pub fn pid(&self) -> Result<u32> {
        let pid = self.lock_process().as_ref().map(Process::pid);
        pid.with_context(|| format!("{self} is not running"))
    }

    /// Sends a signal to the replica's process.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.lock_process()
            .as_ref()
            .with_context(|| format!("{self} is not running"))?
            .signal(signal);
        Ok(())
    }

    /// Sends SIGKILL, and waits for the process to exit.
    pub fn kill(&self) -> Result<()> {
        let process = self.lock_process().take();
        process
            .map(drop)
            .with_context(|| format!("{self} is not running"))
    }

    /// Waits until the process exits by itself.
    pub fn wait_exit(&self) -> Result<ExitStatus> {
        ensure!(self.is_running(), "{self} is not running");
        wait_for(WAIT_TIMEOUT, || self.poll_exit()).with_context(|| {
            format!(
                "{self} did not exit within {WAIT_TIMEOUT:?}:\n{}",
                self.log_tail()
            )
        })
    }

    /// Waits until the process exits, and checks its exit code and that the end of its log contains `text`.
    pub fn expect_exit(&self, code: i32, text: &str) -> Result<()> {
        let status = self.wait_exit()?;
        let tail = self.log_tail();
        ensure!(
            status.code() == Some(code) && tail.contains(text),
            "{self} exited with {status}; expected code {code} and {text:?} in:\n{tail}"
        );
        Ok(())
    }

    /// Returns the exit status if the process has exited. The replica can then be started again.
    pub fn poll_exit(&self) -> Option<ExitStatus> {
        let mut process = self.lock_process();
        let status = process.as_ref()?.exit_status();
        if status.is_some() {
            *process = None;
        }
        status
    }

    /// Requests the status of a node that must answer. An error includes the replica's number.
    pub fn status(&self) -> Result<Status> {
        let status = self.link.status_within(WAIT_TIMEOUT);
        status.with_context(|| format!("the status of {self}"))
    }

    /// Removes the data folder. The replica must not be running.
    pub fn delete_data_dir(&self) -> Result<()> {
        ensure!(!self.is_running(), "{self} is running");
        fs::remove_dir_all(&self.data_dir)
            .with_context(|| format!("remove {}", self.data_dir.display()))
    }

    /// Returns the standard error output of all runs of this replica.
    #[must_use]
    pub fn read_log(&self) -> String {
        let log = Capture::in_file(&self.log_file);
        log.map(|log| log.text()).unwrap_or_default()
    }

    /// The last lines of the log, indented for an error message.
    #[must_use]
    pub fn log_tail(&self) -> String {
        tail(self.read_log().lines(), 5)
    }

    fn lock_process(&self) -> MutexGuard<'_, Option<Process>> {
        lock(&self.process)
    }
}

impl std::fmt::Display for Slot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "slot {}", self.number)
    }
}
