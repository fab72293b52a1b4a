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
use processes::{command, free_ports};

use super::{Run, Version};
use crate::chat::audit::Findings;
use crate::chat::cluster::{Cluster, RECOVERY_TIMEOUT};
use crate::chat::under_load::{UnderLoad, replay};
use crate::random::Random;
use crate::replicas::cluster::WAIT_TIMEOUT;
use crate::report::Report;

/// How long a node leads a mixed-version cluster before it is killed.
const LEAD_TIME: Duration = Duration::from_secs(3);
const QUICK_LEAD_TIME: Duration = Duration::from_millis(500);

pub(super) fn run(run: &Run, report: &mut Report) -> Result<()> {
    let released = run.demo_chat(Version::Released);
    let mut cluster = Cluster::new(&released, &run.dir.join("chat"), &free_ports(3)?)?;
    let found = rolling_upgrade(run, &mut cluster).inspect_err(|_| cluster.write_statuses())?;
    found.report(report);
    // Without enough acknowledged messages, the audit would prove nothing.
    report
        .figures
        .add_at_least("acks", found.acks, "count", 1000);
    Ok(())
}

fn rolling_upgrade(run: &Run, cluster: &mut Cluster) -> Result<Findings> {
    let ids = cluster.ids();
    make_certificates(run, &cluster.folder, &ids)?;
    for id in &ids {
        let args = tls_args(&cluster.folder, *id);
        cluster.spec(*id)?.args = args;
    }
    cluster.start_all()?;
    let mut rolling = RollingUpgrade {
        run,
        versions: ids.iter().map(|id| (*id, Version::Released)).collect(),
        load: UnderLoad::start(cluster, Random::new(run.seed))?,
        started: Instant::now(),
    };
    rolling.load.wait_recovered()?;
    let targets = [Version::Current, Version::Released, Version::Current];
    for to in &targets[..run.full_or_quick(3, 2)] {
        rolling.change_all(*to)?;
    }
    let mut audit = rolling.load.end()?;
    for id in ids {
        // Start without `--automatic-upgrade off`, so that the cluster switches to the new version.
        let args = tls_args(&cluster.folder, id);
        let spec = cluster.spec(id)?;
        (spec.demo_chat, spec.args) = (run.demo_chat(Version::Current), args);
    }
    replay(cluster, &mut audit)?;
    Ok(audit.finish())
}

fn make_certificates(run: &Run, folder: &Path, ids: &[u64]) -> Result<()> {
    let certs = folder.join("certs");
    let cert = |args: &[&str]| -> Result<()> {
        let mut raftctl = command(run.released.join("raftctl"));
        raftctl.arg("cert").args(args).arg("--out").arg(&certs);
        let ended = processes::run("raftctl", raftctl, WAIT_TIMEOUT)?;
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
    run: &'a Run,
    load: UnderLoad<'a>,
    /// The version that each node runs.
    versions: BTreeMap<u64, Version>,
    started: Instant,
}

impl RollingUpgrade<'_> {
    /// Changes all nodes to version `to`, one at a time and the leader last.
    fn change_all(&mut self, to: Version) -> Result<()> {
        for changed in 1..=self.versions.len() {
            let leader = self.load.cluster.wait_leader(RECOVERY_TIMEOUT)?;
            let mut left = self.versions.iter().filter(|(_, version)| **version != to);
            let next = left.clone().find(|(id, _)| **id != leader);
            let (&id, _) = next.or_else(|| left.next()).context("a node")?;
            self.change(id, to)?;
            // While the versions are mixed, make a node of each version the leader. `--quick` does this only once.
            if changed < self.versions.len()
                && (!self.run.quick || changed == 1 && to == Version::Current)
            {
                for version in [to, to.other()] {
                    self.kill_leader_of(version)?;
                }
            }
        }
        Ok(())
    }

    /// Kills or stops node `id`, and restarts it on the same folder with version `to`.
    fn change(&mut self, id: u64, to: Version) -> Result<()> {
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
        let spec = self.load.cluster.spec(id)?;
        (spec.demo_chat, spec.args) = (self.run.demo_chat(to), args);
        self.versions.insert(id, to);
        self.load.restart(id)?;
        self.load.wait_recovered()?;
        self.print(&format!("node {id} {how}, started with the {to} version"));
        Ok(())
    }

    /// Makes a node of this version the leader for a while, and then kills it with SIGKILL.
    fn kill_leader_of(&mut self, version: Version) -> Result<()> {
        let leader = self.transfer_to_version(version)?;
        thread::sleep(self.run.full_or_quick(LEAD_TIME, QUICK_LEAD_TIME));
        self.load.kill(&[leader])?;
        self.load.cluster.wait_leader(RECOVERY_TIMEOUT)?;
        self.load.restart(leader)?;
        self.load.wait_recovered()?;
        self.print(&format!("leader {leader} ({version} version) was killed"));
        Ok(())
    }

    /// Transfers the leadership to a node of this version, and returns its id.
    fn transfer_to_version(&self, version: Version) -> Result<u64> {
        let deadline = Instant::now() + RECOVERY_TIMEOUT;
        loop {
            let leader = self.load.cluster.wait_leader(RECOVERY_TIMEOUT)?;
            if self.versions[&leader] == version {
                return Ok(leader);
            }
            let node = self.load.cluster.node(leader)?;
            ensure!(
                Instant::now() < deadline,
                "timed out after {RECOVERY_TIMEOUT:?} waiting for a leader of the {version} version\n{}",
                node.tail(15)
            );
            let target = self.versions.iter().find(|(_, of)| **of == version);
            // A transfer may fail under load; the loop then retries it.
            node.command(&format!("/transfer {}", target.context("a node")?.0));
            thread::sleep(Duration::from_millis(200));
        }
    }

    fn print(&self, what: &str) {
        println!(
            "upgrade: {:>5.1} s: {what}; {} sent",
            self.started.elapsed().as_secs_f64(),
            self.load.sent()
        );
    }
}
