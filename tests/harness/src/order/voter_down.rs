//! One voter of a mixed cluster stays down, while the leader changes by transfers, clean stops and kills.
//!
//! At first, the other nodes remember what that voter has announced. Then they are all killed, and their new processes
//! have never been connected to it. After each change, all running nodes must commit messages and be ready. At the end,
//! the voter returns and delivers all messages.

use std::collections::BTreeMap;
use std::fs;

use anyhow::{Context as _, Result, bail};
use test_support::http::get;
use test_support::{TIMEOUT, free_ports, wait_for};

use super::mixed_cluster;
use crate::builds::Build::{self, Current, Released};
use crate::builds::Builds;
use crate::chat::audit::AuditResult;
use crate::chat::cluster::Cluster;
use crate::chat::under_load::{LoadedCluster, SendLimits, check_replay};
use crate::random::Random;
use crate::report::{MAX_EXTRA_ROUNDS, Report};

/// The builds of the nodes in each cluster. With three voters, every commit needs both builds. With five, so does the
/// election after the leader has gone.
const CLUSTERS: [&[Build]; 2] = [
    &[Released, Released, Current],
    &[Current, Released, Current, Released, Current],
];
/// The voter that stays down. A leader prefers the lowest id among equally suitable successors.
const ABSENT_VOTER: u64 = 1;
/// One node of each build, in both clusters.
const LEADERS: [(Build, u64); 2] = [(Released, 2), (Current, 3)];

/// A moderate load, because each restart replays the whole log.
const SEND_LIMITS: SendLimits = SendLimits {
    max_in_flight: 100,
    max_per_second: 100,
};

pub(super) fn run(report: &mut Report, builds: &Builds, messages: u64) -> Result<()> {
    for node_builds in CLUSTERS {
        let voters = node_builds.len();
        report.print_progress(&format!("one of {voters} voters stays down"));
        let folder = report.dir().join(format!("{voters}-voters"));
        let mut cluster = mixed_cluster(builds, &folder, node_builds)?;

        let found = test_cluster(&mut cluster, messages)
            .inspect_err(|_| cluster.write_statuses())
            .with_context(|| format!("{voters} voters"))?;
        found.add_to_report(report);
    }
    Ok(())
}

fn test_cluster(cluster: &mut Cluster, messages: u64) -> Result<AuditResult> {
    cluster.use_patient_flags();
    let http_ports = serve_http(cluster)?;
    cluster.start_all()?;
    let load =
        LoadedCluster::start_with_limits(cluster, Random::new(0), u64::MAX / 2, Some(SEND_LIMITS))?;
    let mut test = Test { load, http_ports };
    test.wait_serving()?;

    test.load.kill(&[ABSENT_VOTER])?;
    for (build, id) in LEADERS {
        test.transfer_to(id)
            .with_context(|| format!("a {build} leader that has seen the voter"))?;
    }

    test.restart_running_nodes()
        .context("a restart without the voter")?;
    for (build, id) in LEADERS {
        test.stop_leader(id)
            .with_context(|| format!("a clean stop of the {build} leader"))?;
        test.kill_leader(id)
            .with_context(|| format!("a kill of the {build} leader"))?;
    }
    test.load.wait_for_acks(messages as usize)?;

    test.load.restart(ABSENT_VOTER)?;
    test.wait_serving().context("the return of the voter")?;

    let mut audit = test.load.finish()?;
    check_replay(cluster, &mut audit)?;
    Ok(audit.finish())
}

/// Gives each node an HTTP server, and returns the ports by node id.
fn serve_http(cluster: &mut Cluster) -> Result<BTreeMap<u64, u16>> {
    let ids = cluster.ids();
    let ports = free_ports(ids.len())?;
    for (id, port) in ids.iter().zip(&ports) {
        let flag = format!("--http=127.0.0.1:{port}");
        cluster.node_args_mut(*id)?.extra_args.push(flag);
    }
    Ok(ids.into_iter().zip(ports).collect())
}

struct Test<'a> {
    load: LoadedCluster<'a>,
    http_ports: BTreeMap<u64, u16>,
}

impl Test<'_> {
    /// Waits until every running node has committed a new message, and is ready.
    fn wait_serving(&self) -> Result<()> {
        self.load.wait_recovered()?;
        for node in self.load.cluster.running_nodes() {
            let id = node.args.id;
            wait_for(TIMEOUT, || get(self.http_ports[&id], "/readyz").ok())
                .with_context(|| format!("node {id} is not ready:\n{}", node.log_tail(15)))?;
        }
        Ok(())
    }

    fn transfer_to(&self, id: u64) -> Result<()> {
        self.load.cluster.transfer_leadership(id)?;
        self.wait_serving()
    }

    /// Kills all running nodes at once, and starts them again.
    fn restart_running_nodes(&mut self) -> Result<()> {
        let mut ids = self.load.cluster.ids();
        ids.retain(|id| *id != ABSENT_VOTER);

        self.load.kill(&ids)?;
        for id in ids {
            self.load.restart(id)?;
        }
        self.wait_serving()
    }

    /// Makes node `id` the leader, and stops it with SIGTERM. It must hand over before it exits.
    fn stop_leader(&mut self, id: u64) -> Result<()> {
        // A leader waits only briefly for its successor, so a handover can fail on a busy machine.
        for _ in 0..=MAX_EXTRA_ROUNDS {
            self.transfer_to(id)?;
            self.load.stop(id)?;
            let has_handed_over = self.has_handed_over(id)?;
            self.restart_former_leader(id)?;

            if has_handed_over {
                return Ok(());
            }
        }
        bail!("node {id} never handed over the leadership before it exited")
    }

    /// Whether the stopped node `id` has followed another leader since it last led.
    fn has_handed_over(&mut self, id: u64) -> Result<bool> {
        let log = fs::read_to_string(&self.load.cluster.node_args_mut(id)?.log_path)?;
        let (_, since_election) = log
            .rsplit_once("this node leads")
            .with_context(|| format!("node {id} has not logged its election"))?;
        Ok(since_election.contains("following node"))
    }

    /// Makes node `id` the leader, and kills it with SIGKILL.
    fn kill_leader(&mut self, id: u64) -> Result<()> {
        self.transfer_to(id)?;
        self.load.kill(&[id])?;
        self.restart_former_leader(id)
    }

    /// Restarts node `id`. If the other running nodes are a majority, they must first serve without it.
    fn restart_former_leader(&mut self, id: u64) -> Result<()> {
        let cluster = &self.load.cluster;
        if 2 * cluster.running_nodes().len() > cluster.ids().len() {
            self.wait_serving()?;
        }

        self.load.restart(id)?;
        self.wait_serving()
    }
}
