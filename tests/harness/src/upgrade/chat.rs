//! Three demo-chat nodes, all under load, are upgraded one at a time, rolled back and upgraded again. They use TLS with
//! certificates created by the released build.
//!
//! While the builds are mixed, a node of each build leads for a while and is then killed. At the end every node
//! replays its log, which both builds have written.

use std::collections::BTreeMap;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use processes::command;
use test_support::{TIMEOUT, free_ports};

use super::Setup;
use crate::builds::Build;
use crate::chat::audit::AuditResult;
use crate::chat::cluster::Cluster;
use crate::chat::under_load::{LoadedCluster, check_replay};
use crate::random::Random;
use crate::report::Report;

/// How long a node leads a mixed cluster before it is killed.
const LEADERSHIP_DURATION: Duration = Duration::from_secs(3);
const QUICK_LEADERSHIP_DURATION: Duration = Duration::from_millis(500);

pub(super) fn run(setup: &Setup<'_>, report: &mut Report, random: Random) -> Result<()> {
    let released = setup.builds.demo_chat(Build::Released);
    let mut cluster = Cluster::new(&released, &setup.dir, &free_ports(3)?)?;
    let found = run_rolling_upgrade(setup, &mut cluster, random)
        .inspect_err(|_| cluster.write_statuses())?;
    found.add_to_report(report);
    report
        .metrics
        .add_without_limit("chat_acks", found.acks, "count");
    Ok(())
}

fn run_rolling_upgrade(
    setup: &Setup<'_>,
    cluster: &mut Cluster,
    random: Random,
) -> Result<AuditResult> {
    let ids = cluster.ids();
    make_certificates(setup, &cluster.folder, &ids)?;
    for id in &ids {
        let args = tls_args(&cluster.folder, *id);
        cluster.node_args_mut(*id)?.extra_args = args;
    }
    cluster.start_all()?;

    let mut rolling = RollingUpgrade {
        setup,
        builds: ids.iter().map(|id| (*id, Build::Released)).collect(),
        load: LoadedCluster::start(cluster, random)?,
        started_at: Instant::now(),
    };
    rolling.load.wait_recovered()?;
    let targets = [Build::Current, Build::Released, Build::Current];
    for to in &targets[..setup.full_or_quick(3, 2)] {
        rolling.change_all_builds(*to)?;
    }

    // Without acknowledged messages, the audit would prove nothing.
    rolling.load.wait_for_acks(1000)?;
    let mut audit = rolling.load.finish()?;

    for id in ids {
        // Start without `--automatic-upgrade off`, so that the cluster switches to the newest version.
        let args = tls_args(&cluster.folder, id);
        let spec = cluster.node_args_mut(id)?;
        spec.program_path = setup.builds.demo_chat(Build::Current);
        spec.extra_args = args;
    }
    check_replay(cluster, &mut audit)?;
    Ok(audit.finish())
}

fn make_certificates(setup: &Setup<'_>, folder: &Path, ids: &[u64]) -> Result<()> {
    let certs = folder.join("certs");
    let cert = |args: &[&str]| -> Result<()> {
        let mut raftctl = command(setup.builds.released("raftctl"));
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
    setup: &'a Setup<'a>,
    load: LoadedCluster<'a>,
    /// The build that each node runs.
    builds: BTreeMap<u64, Build>,
    started_at: Instant,
}

impl RollingUpgrade<'_> {
    /// Changes all nodes to build `to`, one at a time and the leader last.
    fn change_all_builds(&mut self, to: Build) -> Result<()> {
        for changed in 1..=self.builds.len() {
            let leader = self.load.cluster.wait_leader(TIMEOUT)?;
            let mut left = self.builds.iter().filter(|(_, build)| **build != to);
            let next = left.clone().find(|(id, _)| **id != leader);
            let (&id, _) = next.or_else(|| left.next()).context("a node")?;
            self.change_node_build(id, to)?;
            // While the builds are mixed, make a node of each build the leader. `--quick` does this only once.
            if changed < self.builds.len()
                && (!self.setup.is_quick || changed == 1 && to == Build::Current)
            {
                for build in [to, to.other()] {
                    self.kill_leader_with_build(build)?;
                }
            }
        }
        Ok(())
    }

    /// Kills or stops node `id`, and restarts it on the same folder with build `to`.
    fn change_node_build(&mut self, id: u64, to: Build) -> Result<()> {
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
        if to == Build::Current {
            // Disable the automatic version switch, so that a rollback stays possible.
            args.extend(["--automatic-upgrade", "off"].map(str::to_owned));
        }
        let spec = self.load.cluster.node_args_mut(id)?;
        spec.program_path = self.setup.builds.demo_chat(to);
        spec.extra_args = args;
        self.builds.insert(id, to);
        self.load.restart(id)?;
        self.load.wait_recovered()?;
        self.print_progress(&format!("node {id} {how}, started with the {to} build"));
        Ok(())
    }

    /// Makes a node of this build the leader for a while, and then kills it with SIGKILL.
    fn kill_leader_with_build(&mut self, build: Build) -> Result<()> {
        let (&leader, _) = self
            .builds
            .iter()
            .find(|(_, of)| **of == build)
            .context("a node")?;
        self.load.cluster.transfer_leadership(leader)?;
        thread::sleep(
            self.setup
                .full_or_quick(LEADERSHIP_DURATION, QUICK_LEADERSHIP_DURATION),
        );
        self.load.kill(&[leader])?;
        self.load.cluster.wait_leader(TIMEOUT)?;
        self.load.restart(leader)?;
        self.load.wait_recovered()?;
        self.print_progress(&format!("leader {leader} ({build} build) was killed"));
        Ok(())
    }

    fn print_progress(&self, what: &str) {
        println!(
            "upgrade chat: {:>5.1} s: {what}; {} sent",
            self.started_at.elapsed().as_secs_f64(),
            self.load.sent_count()
        );
    }
}
