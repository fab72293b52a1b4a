//! Three demo-chat nodes, all under load, are upgraded one at a time, rolled back and upgraded again. They use TLS with
//! certificates created by the released version.
//!
//! While the versions are mixed, a node of each version leads for a while and is then killed. At the end every node
//! replays its log, which both versions have written.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use processes::command;
use test_support::{TIMEOUT, free_ports};

use super::{Setup, Version};
use crate::chat::audit::AuditResult;
use crate::chat::cluster::Cluster;
use crate::chat::under_load::{LoadedCluster, check_replay};
use crate::random::Random;
use crate::report::Report;

/// How long a node leads a mixed-version cluster before it is killed.
const LEADERSHIP_DURATION: Duration = Duration::from_secs(3);
const QUICK_LEADERSHIP_DURATION: Duration = Duration::from_millis(500);

pub(super) fn test_chat_upgrade(run: &Setup, report: &mut Report) -> Result<()> {
    let released = run.demo_chat_path(Version::Released);
    let mut cluster = Cluster::new(&released, &run.dir.join("chat"), &free_ports(3)?)?;
    let found = run_rolling_upgrade(run, &mut cluster).inspect_err(|_| cluster.write_statuses())?;
    found.add_to_report(report);
    report
        .metrics
        .add_without_limit("acks", found.acks, "count");
    Ok(())
}

fn run_rolling_upgrade(settings: &Setup, cluster: &mut Cluster) -> Result<AuditResult> {
    let ids = cluster.ids();
    make_certificates(settings, &cluster.folder, &ids)?;
    for id in &ids {
        let args = tls_args(&cluster.folder, *id);
        cluster.node_args_mut(*id)?.extra_args = args;
    }
    cluster.start_all()?;

    let mut rolling = RollingUpgrade {
        settings,
        versions: ids.iter().map(|id| (*id, Version::Released)).collect(),
        load: LoadedCluster::start(cluster, Random::new(settings.seed))?,
        started_at: Instant::now(),
    };
    rolling.load.wait_recovered()?;
    let targets = [Version::Current, Version::Released, Version::Current];
    for to in &targets[..settings.full_or_quick(3, 2)] {
        rolling.change_all_versions(*to)?;
    }

    // Without acknowledged messages, the audit would prove nothing.
    rolling.load.wait_for_acks(1000)?;
    let mut audit = rolling.load.finish()?;

    for id in ids {
        // Start without `--automatic-upgrade off`, so that the cluster switches to the new version.
        let args = tls_args(&cluster.folder, id);
        let spec = cluster.node_args_mut(id)?;
        spec.program_path = settings.demo_chat_path(Version::Current);
        spec.extra_args = args;
    }
    check_replay(cluster, &mut audit)?;
    Ok(audit.finish())
}

fn make_certificates(run: &Setup, folder: &Path, ids: &[u64]) -> Result<()> {
    let certs = folder.join("certs");
    let cert = |args: &[&str]| -> Result<()> {
        let mut raftctl = command(run.released_programs_dir.join("raftctl"));
        raftctl.arg("cert").args(args).arg("--out").arg(&certs);
        let ended = processes::run("raftctl", raftctl, TIMEOUT)?;
        ensure!(ended.status.success(), "raftctl cert {args:?}: {ended:?}");
        Ok(())
    };
    cert(&["ca"])?;
    let ca = certs.to_str().context("a folder's name in UTF-8")?;
    ids.iter()
        .try_for_each(|id| cert(&["node", "--ca", ca, "--id", &id.to_string()]))
}

/// The arguments that make node `id` use its certificate.
fn tls_args(folder: &Path, id: u64) -> Vec<String> {
    let certs = folder.join("certs");
    let files = [
        ("--tls-ca", "ca.pem".to_owned()),
        ("--tls-cert", format!("node-{id}.pem")),
        ("--tls-key", format!("node-{id}.key")),
    ];
    let args = files.map(|(flag, file)| [flag.to_owned(), certs.join(file).display().to_string()]);
    args.concat()
}

struct RollingUpgrade<'a> {
    settings: &'a Setup,
    load: LoadedCluster<'a>,
    /// The version that each node runs.
    versions: BTreeMap<u64, Version>,
    started_at: Instant,
}

impl RollingUpgrade<'_> {
    /// Changes all nodes to version `to`, one at a time and the leader last.
    fn change_all_versions(&mut self, to: Version) -> Result<()> {
        for changed in 1..=self.versions.len() {
            let leader = self.load.cluster.wait_leader(TIMEOUT)?;
            let mut left = self.versions.iter().filter(|(_, version)| **version != to);
            let next = left.clone().find(|(id, _)| **id != leader);
            let (&id, _) = next.or_else(|| left.next()).context("a node")?;
            self.change_node_version(id, to)?;
            // While the versions are mixed, make a node of each version the leader. `--quick` does this only once.
            if changed < self.versions.len()
                && (!self.settings.is_quick || changed == 1 && to == Version::Current)
            {
                for version in [to, to.opposite_version()] {
                    self.kill_leader_with_version(version)?;
                }
            }
        }
        Ok(())
    }

    /// Kills or stops node `id`, and restarts it on the same folder with version `to`.
    fn change_node_version(&mut self, id: u64, to: Version) -> Result<()> {
        let how = match self.load.random.below(3) {
            0 => {
                self.load.kill(&[id])?;
                "killed"
            }
            _ => {
                self.load.stop(id)?;
                "stopped"
            }
        };
        let mut args = tls_args(&self.load.cluster.folder, id);
        if to == Version::Current {
            // Disable the automatic version switch, so that a rollback stays possible.
            args.extend(["--automatic-upgrade", "off"].map(str::to_owned));
        }
        let spec = self.load.cluster.node_args_mut(id)?;
        spec.program_path = self.settings.demo_chat_path(to);
        spec.extra_args = args;
        self.versions.insert(id, to);
        self.load.restart(id)?;
        self.load.wait_recovered()?;
        self.print_progress(&format!("node {id} {how}, started with the {to} version"));
        Ok(())
    }

    /// Makes a node of this version the leader for a while, and then kills it with SIGKILL.
    fn kill_leader_with_version(&mut self, version: Version) -> Result<()> {
        let leader = self.transfer_to_version(version)?;
        thread::sleep(
            self.settings
                .full_or_quick(LEADERSHIP_DURATION, QUICK_LEADERSHIP_DURATION),
        );
        self.load.kill(&[leader])?;
        self.load.cluster.wait_leader(TIMEOUT)?;
        self.load.restart(leader)?;
        self.load.wait_recovered()?;
        self.print_progress(&format!("leader {leader} ({version} version) was killed"));
        Ok(())
    }

    /// Transfers the leadership to a node of this version, and returns its id.
    fn transfer_to_version(&self, version: Version) -> Result<u64> {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let leader = self.load.cluster.wait_leader(TIMEOUT)?;
            if self.versions[&leader] == version {
                return Ok(leader);
            }
            let node = self.load.cluster.node(leader)?;
            ensure!(
                Instant::now() < deadline,
                "timed out after {TIMEOUT:?} waiting for a leader of the {version} version\n{}",
                node.log_tail(15)
            );
            let target = self.versions.iter().find(|(_, of)| **of == version);
            // A transfer may fail under load; the loop then retries it.
            node.send_command(&format!("/transfer {}", target.context("a node")?.0));
            thread::sleep(Duration::from_millis(200));
        }
    }

    fn print_progress(&self, what: &str) {
        println!(
            "upgrade: {:>5.1} s: {what}; {} sent",
            self.started_at.elapsed().as_secs_f64(),
            self.load.sent_count()
        );
    }
}
