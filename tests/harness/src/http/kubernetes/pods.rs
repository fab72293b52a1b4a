//! The parts of Kubernetes that run a StatefulSet: its controller, the kubelet and the name service.
//!
//! Each pod is a process in a network namespace. Its volumes are folders, whose paths replace the mount paths in the
//! arguments and variables. There is no image, and the security context and the network policy do not apply.
//!
//! Invariants:
//! - Each new pod has a new IP address. Packets to the address of a deleted pod get no answer.
//! - Pods look names up only in one hosts file, which shows the pods as they were `name_delay` ago.
//! - Nothing changes except in a method of [`StatefulSet`], so every wait must go through `run_until`.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use processes::{Hosts, Process, Signal, command, lock};
use test_support::http::{Response, send_on};

use super::manifest::{CLUSTER_SECRET, Manifest, NAMESPACE, Probe, TOKEN};
use crate::http::eventually;
use test_support::programs_dir;

/// Runs in the mount namespace that `ip netns exec` creates. `$0` is the folder of the test.
const START_SCRIPT: &str = r#"mount --bind "$0/hosts" /etc/hosts && mount --bind "$0/nsswitch.conf" /etc/nsswitch.conf &&
    { test ! -d /run/nscd || mount -t tmpfs none /run/nscd; } && exec "$@""#;

/// Sends a request to a pod's IP address.
pub(super) fn request(
    to: SocketAddr,
    timeout: Duration,
    line: &str,
    headers: &[&str],
    body: &str,
) -> Result<Response> {
    let stream = TcpStream::connect_timeout(&to, timeout)?;
    stream.set_read_timeout(Some(timeout))?;
    send_on(
        stream,
        line,
        &[headers, &[&format!("Host: {to}")]].concat(),
        body,
    )?
    .successful()
}

/// The state of one probe of one pod.
struct Prober {
    probe: Probe,
    due_at: Instant,
    failures: u32,
}

impl Prober {
    fn new(probe: &Probe) -> Self {
        Self {
            probe: probe.clone(),
            due_at: Instant::now() + probe.initial_delay,
            failures: 0,
        }
    }

    fn succeeds(&self, ip: Ipv4Addr) -> bool {
        let line = format!("GET {}", self.probe.path);
        request(
            (ip, self.probe.port).into(),
            self.probe.timeout,
            &line,
            &[],
            "",
        )
        .is_ok()
    }

    /// Probes if the period is over, and returns whether the failure threshold is reached.
    fn has_failed(&mut self, ip: Ipv4Addr) -> bool {
        if Instant::now() >= self.due_at {
            self.due_at = Instant::now() + self.probe.period;
            self.failures = if self.succeeds(ip) {
                0
            } else {
                self.failures + 1
            };
        }
        self.failures >= self.probe.failure_threshold
    }
}

struct Pod {
    ip: Ipv4Addr,
    process: Process,
    liveness: Prober,
    readiness: Prober,
    is_ready: bool,
    /// The end of the grace period, once the pod is being deleted.
    kill_at: Option<Instant>,
}

impl Pod {
    fn terminate(&mut self, grace_period: Duration) {
        self.process.signal(Signal::TERM);
        self.is_ready = false;
        self.kill_at.get_or_insert(Instant::now() + grace_period);
    }
}

pub(super) struct StatefulSet<'a> {
    pub(super) manifest: &'a Manifest,
    hosts: &'a Hosts,
    folder: PathBuf,
    pods: Vec<Option<Pod>>,
    created_count: u8,
    hosts_file: File,
    /// The contents of the hosts file that are not published yet, with the time at which each was current.
    pending_names: VecDeque<(Instant, String)>,
    /// How long the name service takes to notice a change.
    pub(super) name_delay: Duration,
    /// Whether missing pods are created.
    pub(super) can_schedule: bool,
    /// The HTTP address of each pod that is ready.
    pub(super) endpoints: Arc<Mutex<Vec<Option<SocketAddr>>>>,
    /// How often a ready pod has failed its readiness probe.
    pub(super) unready_count: u64,
    /// The pods that failed their liveness probe, or did not end cleanly within the grace period.
    pub(super) faults: Vec<String>,
}

impl<'a> StatefulSet<'a> {
    pub(super) fn new(manifest: &'a Manifest, hosts: &'a Hosts, folder: PathBuf) -> Result<Self> {
        fs::write(folder.join("nsswitch.conf"), "hosts: files\n")?;
        Ok(Self {
            manifest,
            hosts,
            pods: (0..manifest.replicas).map(|_| None).collect(),
            created_count: 0,
            hosts_file: File::create(folder.join("hosts"))?,
            folder,
            pending_names: VecDeque::new(),
            name_delay: Duration::from_secs(1),
            can_schedule: true,
            endpoints: Arc::new(Mutex::new(vec![None; manifest.replicas])),
            unready_count: 0,
            faults: Vec::new(),
        })
    }

    /// Runs Kubernetes until `attempt` succeeds.
    pub(super) fn run_until<T>(
        &mut self,
        what: &str,
        mut attempt: impl FnMut(&Self) -> Result<T>,
    ) -> Result<T> {
        let result = eventually(what, || match self.step() {
            Ok(()) => attempt(self).map(Ok),
            Err(fatal) => Ok(Err(fatal)),
        });
        result.with_context(|| {
            let pods = self.pods.iter().flatten();
            pods.map(|pod| pod.process.error_with_log("has logged:"))
                .collect::<String>()
        })?
    }

    pub(super) fn exists(&self, ordinal: usize) -> bool {
        self.pods[ordinal].is_some()
    }

    /// Returns the HTTP address of a pod that is ready.
    pub(super) fn endpoint(&self, ordinal: usize) -> Result<SocketAddr> {
        let pod = self.pods[ordinal]
            .as_ref()
            .filter(|pod| pod.is_ready)
            .with_context(|| format!("pod {ordinal} is not ready"))?;
        Ok((pod.ip, self.manifest.readiness.port).into())
    }

    /// Begins to delete a pod. Its volumes stay.
    pub(super) fn delete(&mut self, ordinal: usize) {
        if let Some(pod) = &mut self.pods[ordinal] {
            pod.terminate(self.manifest.grace_period);
        }
    }

    /// Removes a pod with its volumes, as if its machine had failed: not even its connections are closed.
    pub(super) fn lose(&mut self, ordinal: usize) -> Result<()> {
        self.remove(ordinal)?;
        Ok(fs::remove_dir_all(
            self.folder.join(self.manifest.pod_name(ordinal)),
        )?)
    }

    fn remove(&mut self, ordinal: usize) -> Result<()> {
        self.hosts.set_address(ordinal as u8 + 1, None)?;
        self.pods[ordinal] = None;
        Ok(())
    }

    fn step(&mut self) -> Result<()> {
        for ordinal in 0..self.pods.len() {
            let is_next = self.manifest.is_parallel
                || (0..ordinal).all(|before| self.endpoint(before).is_ok());
            if !self.exists(ordinal) && self.can_schedule && is_next {
                self.pods[ordinal] = Some(self.create(ordinal)?);
            }
            self.supervise(ordinal)?;
        }
        *lock(&self.endpoints) = (0..self.pods.len())
            .map(|ordinal| self.endpoint(ordinal).ok())
            .collect();
        self.publish_names()
    }

    fn create(&mut self, ordinal: usize) -> Result<Pod> {
        let host = ordinal as u8 + 1;
        let name = self.manifest.pod_name(ordinal);
        self.created_count += 1;
        let ip = self.hosts.address(10 + self.created_count);
        self.hosts.set_address(host, Some(ip))?;

        let mut invocation = self.manifest.invocation(ordinal, &ip.to_string())?;
        for (volume, mount_path) in &self.manifest.mounts {
            let folder = self.folder.join(&name).join(volume);
            fs::create_dir_all(&folder)?;
            if self.manifest.secret_volumes.contains(volume) {
                test_support::write_private(
                    folder.join("tokens"),
                    format!("read,write,admin {TOKEN}\n"),
                );
                test_support::write_private(folder.join("cluster.secret"), CLUSTER_SECRET);
            }
            let values = invocation.environment.iter_mut().map(|(_, value)| value);
            for word in invocation.words[1..].iter_mut().chain(values) {
                let start = word.find('=').map_or(0, |equals| equals + 1);
                if std::path::Path::new(&word[start..]).starts_with(mount_path) {
                    word.replace_range(start..start + mount_path.len(), &folder.to_string_lossy());
                }
            }
        }

        let program = invocation.words[0].rsplit('/').next().unwrap_or_default();
        let mut command = command("ip");
        command
            .args(Hosts::netns_exec_args(host))
            .args(["sh", "-c", START_SCRIPT])
            .arg(&self.folder);
        command
            .arg(programs_dir().join(program))
            .args(&invocation.words[1..]);
        command
            .env("RUST_BACKTRACE", "0")
            .envs(invocation.environment)
            .stdin(Stdio::null())
            .stdout(Stdio::null());

        Ok(Pod {
            ip,
            process: Process::logging_to(&self.folder.join(format!("{name}.log")), &name, command)?,
            liveness: Prober::new(&self.manifest.liveness),
            readiness: Prober::new(&self.manifest.readiness),
            is_ready: false,
            kill_at: None,
        })
    }

    fn supervise(&mut self, ordinal: usize) -> Result<()> {
        let Some(pod) = &mut self.pods[ordinal] else {
            return Ok(());
        };

        match (pod.process.exit_status(), pod.kill_at) {
            (Some(status), None) => bail!(
                pod.process
                    .error_with_log(&format!("ended by itself with {status}"))
            ),
            (Some(status), Some(_)) => {
                if !status.success() {
                    self.faults
                        .push(pod.process.error_with_log(&format!("ended with {status}")));
                }
                self.remove(ordinal)?;
            }
            (None, Some(kill_at)) if Instant::now() >= kill_at => pod.process.signal(Signal::KILL),
            (None, Some(_)) => {}
            (None, None) if pod.liveness.has_failed(pod.ip) => {
                self.faults
                    .push(pod.process.error_with_log("failed its liveness probe"));
                pod.terminate(self.manifest.grace_period);
            }
            (None, None) if pod.is_ready => {
                pod.is_ready = !pod.readiness.has_failed(pod.ip);
                self.unready_count += u64::from(!pod.is_ready);
            }
            // A probe can come at any time, and the earliest success is the worst case for a rolling restart.
            (None, None) => {
                pod.is_ready = pod.readiness.succeeds(pod.ip);
                pod.readiness.failures = 0;
            }
        }
        Ok(())
    }

    fn publish_names(&mut self) -> Result<()> {
        /// One write of a constant size replaces the file, so that no lookup finds it empty.
        const FILE_BYTES: usize = 2048;

        let mut names = "127.0.0.1 localhost\n".to_owned();
        for (ordinal, pod) in self.pods.iter().enumerate() {
            if let Some(pod) = pod
                && (pod.is_ready || self.manifest.publishes_not_ready_addresses)
            {
                // These are the forms that the search domains of a pod complete.
                let short = format!(
                    "{}.{}",
                    self.manifest.pod_name(ordinal),
                    self.manifest.service
                );
                let long = format!("{short}.{NAMESPACE}");
                names += &format!(
                    "{} {long}.svc.cluster.local {long}.svc {long} {short}\n",
                    pod.ip
                );
            }
        }
        ensure!(
            names.len() < FILE_BYTES,
            "the names of the pods are too long"
        );

        self.pending_names.push_back((Instant::now(), names));
        let due = self
            .pending_names
            .partition_point(|(at, _)| at.elapsed() >= self.name_delay);
        if let Some((_, names)) = self.pending_names.drain(..due).next_back() {
            self.hosts_file
                .write_all_at(format!("{names:FILE_BYTES$}\n").as_bytes(), 0)?;
        }
        Ok(())
    }
}
