//! A slot for one replica: its addresses, its folder, its process (if running) and a connection to that process.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};

use anyhow::{Context as _, Result, ensure};
use processes::{Capture, Hosts, Process, Signal, command, free_ports, lock, tail, wait_for};

use super::client::Link;
use super::cluster::WAIT_TIMEOUT;
use super::protocol::Status;
use crate::programs;

/// The Raft port and the control port of a replica that has its own network namespace, where ports cannot collide.
const PORTS: [u16; 2] = [7001, 7002];

/// The addresses and the folder of one replica, which stay the same when its process restarts.
#[derive(Debug)]
pub struct Slot {
    /// The slot's number, starting at 1. If the cluster starts with a fixed list of nodes, this is also the node's id.
    pub number: u64,
    /// The address on which the replica listens for other nodes.
    pub address: SocketAddr,
    /// The control connection to the replica.
    pub link: Arc<Link>,
    /// The replica's data folder.
    pub data: PathBuf,
    control: SocketAddr,
    log: PathBuf,
    /// The number of the replica's network namespace, if it has one.
    host: Option<u8>,
    /// The arguments that select the replica's cluster: `--peers`, `--lead` or `--join`.
    pub(super) cluster_args: Vec<String>,
    /// The binary of a released version, or `None` for the current version.
    program: Mutex<Option<PathBuf>>,
    process: Mutex<Option<Process>>,
}

impl Slot {
    /// Creates a slot in `folder`, on loopback or in its own network namespace.
    pub(super) fn new(folder: &Path, number: u64, hosts: Option<&Hosts>) -> Result<Self> {
        let host = hosts.map(|hosts| (number as u8, hosts.address(number as u8)));
        let (ip, ports) = match host {
            Some((_, ip)) => (ip, PORTS.to_vec()),
            None => (Ipv4Addr::LOCALHOST, free_ports(2)?),
        };
        let control = SocketAddr::from((ip, ports[1]));
        Ok(Self {
            number,
            address: SocketAddr::from((ip, ports[0])),
            link: Arc::new(Link::new(control)),
            data: folder.join(format!("node{number}")),
            control,
            log: folder.join(format!("node{number}.log")),
            host: host.map(|(host, _)| host),
            cluster_args: Vec::new(),
            program: Mutex::default(),
            process: Mutex::default(),
        })
    }

    /// Starts the replica's process. Fails if one is already running.
    pub(super) fn start<A: AsRef<str>>(&self, args: &[A]) -> Result<()> {
        let mut process = self.process();
        ensure!(process.is_none(), "{self} is already running");
        let mut command = self.command()?;
        command
            .args(args.iter().map(AsRef::as_ref))
            .arg("--data")
            .arg(&self.data)
            .args(["--control", &self.control.to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::null());
        *process = Some(Process::logging_to(&self.log, &self.to_string(), command)?);
        Ok(())
    }

    fn command(&self) -> Result<Command> {
        let installed = lock(&self.program).clone();
        let (program, subcommand) = match installed {
            Some(program) => (program, None),
            None => (programs::harness()?, Some("replica")),
        };
        let mut command = match self.host {
            None => command(program),
            Some(host) => {
                let mut command = command("ip");
                command.args(Hosts::enter(host)).arg(program);
                command
            }
        };
        command.args(subcommand);
        Ok(command)
    }

    /// Selects the binary for the next start, to upgrade or roll back the node. `None` selects the current version.
    pub fn install(&self, program: Option<PathBuf>) {
        *lock(&self.program) = program;
    }

    /// Whether a process was started and its exit has not been observed yet.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.process().is_some()
    }

    /// The process id, or an error if the replica is not running.
    pub fn pid(&self) -> Result<u32> {
        let pid = self.process().as_ref().map(Process::pid);
        pid.with_context(|| format!("{self} is not running"))
    }

    /// Sends a signal to the replica's process.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        let process = self.process();
        let process = process.as_ref();
        process
            .with_context(|| format!("{self} is not running"))?
            .signal(signal);
        Ok(())
    }

    /// Sends SIGKILL, and waits for the process to exit.
    pub fn kill(&self) -> Result<()> {
        let process = self.process().take();
        process
            .map(drop)
            .with_context(|| format!("{self} is not running"))
    }

    /// Waits until the process exits by itself.
    pub fn wait_exit(&self) -> Result<ExitStatus> {
        ensure!(self.is_running(), "{self} is not running");
        wait_for(WAIT_TIMEOUT, || self.ended()).with_context(|| {
            format!(
                "{self} did not exit within {WAIT_TIMEOUT:?}:\n{}",
                self.tail()
            )
        })
    }

    /// Waits until the process exits, and checks its exit code and that the end of its log contains `text`.
    pub fn expect_exit(&self, code: i32, text: &str) -> Result<()> {
        let (status, tail) = (self.wait_exit()?, self.tail());
        ensure!(
            status.code() == Some(code) && tail.contains(text),
            "{self} exited with {status}; expected code {code} and {text:?} in:\n{tail}"
        );
        Ok(())
    }

    /// The exit status, if the process has exited. The slot can then be started again.
    pub fn ended(&self) -> Option<ExitStatus> {
        let mut process = self.process();
        let status = process.as_ref()?.ended();
        process.take_if(|_| status.is_some());
        status
    }

    /// Requests the node's status. An error names this slot.
    pub fn status(&self) -> Result<Status> {
        let status = self.link.status();
        status.with_context(|| format!("the status of {self}"))
    }

    /// Removes the data folder. The replica must not be running.
    pub fn wipe(&self) -> Result<()> {
        ensure!(!self.is_running(), "{self} is running");
        fs::remove_dir_all(&self.data).with_context(|| format!("remove {}", self.data.display()))
    }

    /// The standard error of all processes that have run in this slot.
    #[must_use]
    pub fn log(&self) -> String {
        let log = Capture::in_file(&self.log);
        log.map(|log| log.text()).unwrap_or_default()
    }

    /// The last lines of the log, indented for an error message.
    #[must_use]
    pub fn tail(&self) -> String {
        tail(self.log().lines(), 5)
    }

    fn process(&self) -> MutexGuard<'_, Option<Process>> {
        lock(&self.process)
    }
}

impl std::fmt::Display for Slot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "slot {}", self.number)
    }
}
