//! Times what an operator does with `raftctl`, and how long a node is missing.
//!
//! Invariant: before each job, the state has changed and the nodes are at rest. So no job reuses the snapshot of an earlier
//! one, or runs beside the comparison that follows a snapshot.

use std::fs;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use processes::{Hosts, command};

use super::load::Load;
use super::nodes::{Example, Nodes};
use super::plain::PlainTool;
use super::table::{Round, Timing};
use super::{Run, output_of, time};

/// After this time, the nodes no longer count an earlier write as a client, or have noticed new clients.
const SETTLING_TIME: Duration = Duration::from_secs(1);
const QUERY: &str = "SELECT * FROM orders LIMIT 50000";
/// The file in the cluster's folder from which the jobs without a cluster read.
const BACKUP: &str = "backup";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Job {
    Compare,
    Backup,
    NewDisk,
    Restart,
    Restore,
    Extract,
    Csv,
}

impl Job {
    const IN_BACKGROUND: [Self; 3] = [Self::Compare, Self::Backup, Self::NewDisk];
    const OTHERS: [Self; 4] = [Self::Restart, Self::Restore, Self::Extract, Self::Csv];

    fn name(self) -> &'static str {
        match self {
            Self::Compare => "`raftctl compare`",
            Self::Backup => "`raftctl backup`",
            Self::NewDisk => "a node with a new disk",
            Self::Restart => "the restart of a follower",
            Self::Restore => "`raftctl restore`",
            Self::Extract => "`raftctl extract`",
            Self::Csv => "`raftctl sql --csv`, up to 50,000 rows",
        }
    }

    fn plain_tool(self, example: Example) -> PlainTool {
        match (self, example) {
            (Self::Csv, _) => PlainTool::SqliteCsv(QUERY),
            (Self::Compare, Example::Orders) => PlainTool::Sha3Sums,
            (Self::Compare, _) => PlainTool::Sha256Sums,
            (_, Example::Orders) => PlainTool::SqliteBackup,
            _ => PlainTool::Copy,
        }
    }

    /// Returns the seconds that the job takes. Its output is called `result`.
    fn time(self, nodes: &mut Nodes) -> Result<f64> {
        let leader = nodes.leader()?;
        let arguments: &[&str] = match self {
            Self::Compare => &["compare"],
            Self::Backup => &["backup", "result"],
            Self::Restore => &["restore", BACKUP, "result"],
            Self::Extract => &["extract", BACKUP, "result"],
            Self::Csv => &["sql", "--csv", QUERY],
            Self::NewDisk | Self::Restart => return self.time_start(nodes, (leader + 1) % 3),
        };
        time(|| output_of(&mut nodes.raftctl(leader, arguments)))
    }

    /// Stops a follower, and returns the seconds from its next start until it is ready.
    fn time_start(self, nodes: &mut Nodes, follower: usize) -> Result<f64> {
        nodes.stop_node(follower)?;
        if self == Self::NewDisk {
            nodes.delete_data(follower)?;
        }

        time(|| {
            nodes.start_node(follower)?;
            nodes.wait_until_ready(follower)
        })
    }
}

/// Times all jobs on idle nodes. With `adds_load`, it repeats those that run in the background while clients write.
pub(super) fn measure(run: &mut Run, example: Example, rows: u64, adds_load: bool) -> Result<()> {
    let mut clusters = Clusters::start(run, example, rows, None)?;
    let input = format!("{}, {rows} rows", example.state());

    for round in 0..run.rounds {
        clusters.is_baseline_first = round % 2 == 1;
        for job in Job::IN_BACKGROUND.into_iter().chain(Job::OTHERS) {
            if job != Job::Csv || example == Example::Orders {
                clusters.run_round(run, job, &input, |nodes| time_job(nodes, job, false))?;
            }
        }

        if adds_load {
            let input = format!("{input}, 200 writes/s");
            for job in Job::IN_BACKGROUND {
                clusters.run_round(run, job, &input, |nodes| time_job(nodes, job, true))?;
            }
        }
    }
    Ok(())
}

/// Times the transfers of a SQLite database, while clients write and the leader's uplink is limited.
pub(super) fn measure_narrow_uplinks(run: &mut Run, rows: u64) -> Result<()> {
    let hosts = Hosts::new(3).context("cannot create the network")?;
    // Unlike BBR, CUBIC fills the queue of a link.
    for host in 1..=3 {
        let network = format!("{}/24", hosts.address(0) & Ipv4Addr::new(255, 255, 255, 0));
        run_on(
            host,
            &format!("ip route replace {network} dev eth0 congctl cubic"),
        )?;
    }
    let mut clusters = Clusters::start(run, Example::Orders, rows, Some(&hosts))?;

    for round in 0..run.rounds {
        clusters.is_baseline_first = round % 2 == 1;
        for megabits in [100, 1000] {
            for (job, has_load) in [
                (Job::NewDisk, false),
                (Job::NewDisk, true),
                (Job::Backup, true),
            ] {
                let load = if has_load { ", 200 writes/s" } else { "" };
                let input = format!("SQLite, {rows} rows, {megabits} Mbit/s{load}");
                clusters.run_round(run, job, &input, |nodes| {
                    let host = nodes.leader()? as u8 + 1;
                    // The queue holds a second of traffic, as that of many routers does.
                    let limit = format!(
                        "tc qdisc add dev eth0 root tbf rate {megabits}mbit burst 256kb latency 1s"
                    );
                    run_on(host, &limit)?;
                    let timing = time_job(nodes, job, has_load);
                    run_on(host, "tc qdisc del dev eth0 root")?;
                    timing
                })?;
            }
        }
    }
    Ok(())
}

fn run_on(host: u8, command_line: &str) -> Result<()> {
    let mut ip = command("ip");
    ip.args(Hosts::netns_exec_args(host));
    output_of(ip.args(command_line.split(' '))).map(drop)
}

/// Runs a job once. It is an error if that causes an election.
fn time_job(nodes: &mut Nodes, job: Job, has_load: bool) -> Result<Timing> {
    nodes.add_rows(1)?;
    let leader = nodes.leader()?;
    let term = nodes.report(leader)?["term"].clone();

    thread::sleep(SETTLING_TIME);
    let load = has_load.then(|| Load::start(nodes)).transpose()?;
    if has_load {
        thread::sleep(SETTLING_TIME / 4);
    }
    let (seconds, growth_mib) = nodes.measure_growth(|nodes| job.time(nodes))?;
    let p99_ms = load.map(|load| load.stop(nodes)).transpose()?;

    ensure!(
        nodes.report(leader)?["term"] == term,
        "{} has caused an election",
        job.name()
    );
    clean_up(nodes, job)?;
    Ok(Timing {
        seconds,
        p99_ms,
        growth_mib: Some(growth_mib),
    })
}

fn clean_up(nodes: &Nodes, job: Job) -> Result<()> {
    let result = nodes.folder.path().join("result");
    if result.is_dir() {
        fs::remove_dir_all(result)?;
    } else if result.exists() {
        fs::remove_file(result)?;
    }

    nodes.wait_until_healthy()?;
    if job == Job::NewDisk {
        // This replaces the comparison that the snapshot has caused, and checks the new node's state.
        output_of(&mut nodes.raftctl(0, &["compare"]))?;
    }
    Ok(())
}

/// The clusters of this commit and of the baseline, with equally many rows.
struct Clusters {
    ours: Nodes,
    baseline: Option<Nodes>,
    /// The order alternates, because a job can gain from the memory that the one before it has freed.
    is_baseline_first: bool,
    /// The state as a plain file.
    state: PathBuf,
}

impl Clusters {
    fn start(run: &Run, example: Example, rows: u64, hosts: Option<&Hosts>) -> Result<Self> {
        let start = |programs: &Path| {
            let nodes = Nodes::start(programs, example, run.create_folder()?, hosts)?;
            nodes.add_rows(rows)?;
            nodes.wait_until_healthy()?;

            // Otherwise, a new node would receive the log instead of a snapshot.
            let urls = [0, 1, 2].map(|node| nodes.client(node).url()).join(",");
            let mut shorten = nodes.raftctl(0, &["snapshot", "--shorten-log", "--yes"]);
            output_of(shorten.args(["--node", &urls]))?;
            output_of(&mut nodes.raftctl(0, &["backup", BACKUP]))?;
            anyhow::Ok(nodes)
        };

        let ours = start(&run.programs)?;
        output_of(&mut ours.raftctl(0, &["extract", BACKUP, "state"]))?;
        let state = ours.folder.path().join("state");
        let mib = fs::metadata(&state)?.len() >> 20;
        println!("{rows} rows in {} have {mib} MiB", example.state());

        Ok(Self {
            ours,
            baseline: run.baseline.as_deref().map(start).transpose()?,
            is_baseline_first: false,
            state,
        })
    }

    fn run_round(
        &mut self,
        run: &mut Run,
        job: Job,
        input: &str,
        time: impl Fn(&mut Nodes) -> Result<Timing>,
    ) -> Result<()> {
        let plain_tool = job.plain_tool(self.ours.example);
        let plain_seconds = plain_tool.time(&self.state)?;

        let mut time_baseline = || self.baseline.as_mut().map(&time).transpose();
        let (ours, baseline) = if self.is_baseline_first {
            let baseline = time_baseline()?;
            (time(&mut self.ours)?, baseline)
        } else {
            (time(&mut self.ours)?, time_baseline()?)
        };
        let round = Round {
            ours,
            plain_seconds,
            baseline,
        };

        let name = format!("{input}: {}", job.name());
        run.table.add(name, plain_tool.name(), round);
        Ok(())
    }
}
