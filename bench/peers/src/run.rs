//! Measures each peer and raft-actor back to back, in several rounds.
//!
//! - Each system starts in an empty folder and is stopped before the next one starts, so no idle system runs during a
//!   measurement.
//! - A lock prevents concurrent runs in the same folder.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bench_common::{
    Load, Machine, Repeater, Rounds, Row, Trial, data_folder, target_folder, this_program,
};
use processes::{command, free_ports, wait_for};

use crate::load::Job;
use crate::ours::{self, Mode, Store};
use crate::peer::{self, Peer, START_TIMEOUT};
use crate::process::{Interrupted, Process};
use crate::report::Report;
use crate::verdict;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// How many times each peer is measured [default: 3, with --quick 1].
    #[arg(long)]
    rounds: Option<usize>,
    /// Seconds per measurement, after a warm-up that is a third as long [default: 3, with --quick 1].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=3600))]
    secs: Option<u64>,
    /// The numbers of concurrent clients [default: 1,16,64,256,1024, with --quick 1,64,1024].
    #[arg(long, value_delimiter = ',')]
    clients: Option<Vec<usize>>,
    /// The size of each command in bytes.
    #[arg(long, default_value_t = 256)]
    payload: usize,
    /// Send commands that repeat one letter, instead of random bytes.
    #[arg(long)]
    compressible: bool,
    /// The stores of raft-actor.
    #[arg(long, value_delimiter = ',', default_value = "rocksdb,segments")]
    store: Vec<Store>,
    /// Run one round of short measurements.
    #[arg(long)]
    quick: bool,
    /// Measure only these peers [default: all that are available].
    #[arg(long, value_delimiter = ',')]
    peers: Vec<String>,
    /// The path of an optimized build of the main workspace's bench program [default: release/bench next to this
    /// program's target folder].
    #[arg(long)]
    bench: Option<PathBuf>,
    /// Where all systems store their data [default: the target folder].
    #[arg(long)]
    folder: Option<PathBuf>,
}

/// The options with their defaults filled in. An interrupted run resumes only with the same plan.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) bench: PathBuf,
    pub(crate) rounds: usize,
    pub(crate) secs: u64,
    pub(crate) clients: Vec<usize>,
    pub(crate) stores: Vec<Store>,
    pub(crate) payload: usize,
    pub(crate) compressible: bool,
}

impl Plan {
    fn new(options: &Options) -> Result<Self> {
        let (rounds, secs, clients) = match options.quick {
            true => (1, 1, vec![1, 64, 1_024]),
            false => (3, 3, vec![1, 16, 64, 256, 1_024]),
        };
        let default_bench = target_folder()?.join("../release/bench");
        let plan = Self {
            bench: ours::find_bench(options.bench.as_ref().unwrap_or(&default_bench))?,
            rounds: options.rounds.unwrap_or(rounds),
            secs: options.secs.unwrap_or(secs),
            clients: options.clients.clone().unwrap_or(clients),
            stores: options.store.clone(),
            payload: options.payload,
            compressible: options.compressible,
        };
        ensure!(
            plan.clients.iter().min() > Some(&0),
            "at least one client is required"
        );
        ensure!(plan.rounds > 0, "at least one round is required");
        Ok(plan)
    }
}

/// Returns the name of the group that measures `peer` or, with a `mode`, raft-actor next to it. The first word is the
/// name of the measured system.
pub(crate) fn group_name(peer: &str, mode: Option<Mode>) -> String {
    mode.map_or(peer.to_owned(), |mode| {
        format!("{} beside {peer}", mode.name())
    })
}

/// Returns the modes of raft-actor to measure next to `peer`, with `None` for the peer itself in the middle.
fn measurement_order(peer: &str, stores: &[Store]) -> Vec<Option<Mode>> {
    let mut modes: Vec<_> = verdict::modes(peer, stores).into_iter().map(Some).collect();
    modes.insert(modes.len().div_ceil(2), None);
    modes
}

/// Runs the comparison. Returns whether every figure met its floor.
pub(crate) fn run(options: &Options) -> Result<bool> {
    let plan = Plan::new(options)?;
    let folder = data_folder(options.folder.as_deref())?;
    let interrupted = Interrupted::install()?;
    let path = folder.join("peers.lock");
    let lock = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    lock.try_lock()
        .with_context(|| format!("another run is in progress in {}", folder.display()))?;
    let (peers, skipped) = select_peers(&options.peers)?;
    for (name, why) in &skipped {
        println!("skipped {name}: {why}");
    }
    ensure!(!peers.is_empty(), "no peer is available to compare with");

    let (mut groups, mut names) = (Vec::new(), Vec::new());
    for peer in &peers {
        for mode in measurement_order(peer.name(), &plan.stores) {
            groups.push((*peer, mode));
            names.push(group_name(peer.name(), mode));
        }
    }
    let mut runner = SystemRunner {
        plan: &plan,
        data: folder.join("peers-data"),
        interrupted,
        machine: Machine::detect(&folder)?,
    };
    let mut repeater = Repeater {
        max_foreign_share: 0.15,
        max_attempts: 3,
        pause_budget: Duration::ZERO,
    };
    let mut rounds = Rounds::resume(
        &folder.join("peers-state"),
        &format!("{plan:?}"),
        &[&plan.bench],
    )?;
    rounds.run(plan.rounds, &names, |_, index| {
        let (peer, mode) = groups[index];
        let trial = repeater.trial(|| runner.measure(peer, mode))?;
        trial.rows.iter().for_each(|row| println!("{row}"));
        trial
            .failure
            .iter()
            .for_each(|why| println!("    failed: {why}"));
        Ok(trial)
    })?;

    let passed = Report::new(runner.machine, &plan, &peers, skipped, &rounds).write(&rounds)?;
    rounds.finish()?;
    Ok(passed)
}

/// The names of unavailable peers, each with the reason.
pub(crate) type Skipped = Vec<(&'static str, String)>;

/// Splits the `wanted` peers, or all peers if it is empty, into the available and the unavailable ones.
fn select_peers(wanted: &[String]) -> Result<(Vec<&'static dyn Peer>, Skipped)> {
    for name in wanted {
        ensure!(
            peer::NAMES.contains(&name.as_str()),
            "unknown peer {name}; the peers are {}",
            peer::NAMES.join(", ")
        );
    }
    let (mut peers, mut skipped) = (Vec::new(), Vec::new());
    for name in peer::NAMES {
        if !wanted.is_empty() && !wanted.iter().any(|wanted| wanted == name) {
            continue;
        }
        let Ok(peer) = peer::by_name(name) else {
            skipped.push((name, "this program was built without it".to_owned()));
            continue;
        };
        match peer.program().filter(|name| peer::version(name).is_none()) {
            Some(program) => skipped.push((name, format!("{program} is not installed"))),
            None => peers.push(peer),
        }
    }
    Ok((peers, skipped))
}

/// Starts, measures and stops one system at a time.
struct SystemRunner<'a> {
    plan: &'a Plan,
    /// The data folder of the running system. It is removed after each measurement.
    data: PathBuf,
    interrupted: Interrupted,
    /// Replaced by the description from `bench`, which also states whether `bench` is optimized.
    machine: Machine,
}

impl SystemRunner<'_> {
    /// Measures `peer` or, with a `mode`, raft-actor. A failure of the system is recorded in the trial.
    fn measure(&mut self, peer: &dyn Peer, mode: Option<Mode>) -> Result<Trial> {
        // A killed run may have left the folder behind.
        remove_folder(&self.data)?;
        let data = data_folder(Some(&self.data))?;
        let mut trial = Trial::new(Vec::new());
        let outcome = match mode {
            Some(mode) => ours::measure(self.plan, mode, &data, &self.interrupted)
                .map(|report| (trial.rows, self.machine) = (report.rows, report.machine)),
            None => self.measure_peer(peer, &mut trial.rows),
        };
        remove_folder(&data)?;
        // An interruption must not be saved as a failure of the system.
        self.interrupted.check()?;
        trial.failure = outcome.err().map(|error| format!("{error:#}"));
        Ok(trial)
    }

    /// Starts the peer's servers and measures each number of clients, even if an earlier one has failed.
    fn measure_peer(&self, peer: &dyn Peer, rows: &mut Vec<Row>) -> Result<()> {
        let mut job = Job {
            peer: peer.name().to_owned(),
            folder: self.data.clone(),
            ports: free_ports(peer.ports())?,
            embedded: peer.program().is_none(),
            pids_file: self.data.join("pids"),
            ..Job::default()
        };
        let mut servers = Vec::new();
        for command in peer.server_commands(&job.folder, &job.ports)? {
            let name = format!("{}{}", job.peer, servers.len());
            servers.push(Process::start(&name, command, &job.folder)?);
        }
        for (server, port) in servers.iter().zip(&job.ports) {
            server.wait_for_port(*port, START_TIMEOUT, &self.interrupted)?;
        }
        let mut outcome = Ok(());
        for clients in &self.plan.clients {
            self.interrupted.check()?;
            job.load = Load::proposals(*clients, self.plan.payload, self.plan.secs * 1_000);
            job.load.compressible = self.plan.compressible;
            match self.run_job(&mut job, peer.members(), &servers) {
                Ok(row) => rows.push(row),
                Err(error) => outcome = Err(error.context(format!("{clients} clients"))),
            }
        }
        outcome
    }

    /// Starts one load process per member, and waits until one of them exits with the result.
    fn run_job(&self, job: &mut Job, members: usize, servers: &[Process]) -> Result<Row> {
        let mut loads = Vec::new();
        for member in 0..members {
            job.member = member;
            let mut command = command(this_program()?);
            command.args(["load", &serde_json::to_string(job)?]);
            loads.push(Process::start(
                &format!("load{member}"),
                command,
                &job.folder,
            )?);
        }
        let system = if job.embedded { &loads[..] } else { servers };
        let pids: Vec<_> = system.iter().map(|one| one.pid().to_string()).collect();
        fs::write(&job.pids_file, pids.join("\n")).context("cannot write the process ids")?;

        let timeout = job.load.duration() + Duration::from_secs(60);
        let exited = wait_for(timeout, || {
            let exited = loads.iter().find_map(|load| Some((load, load.ended()?)));
            self.interrupted.check().map(|()| exited).transpose()
        });
        let timed_out = || loads[0].error(&format!("reported no measurement within {timeout:?}"));
        let (load, status) = exited.ok_or_else(timed_out)??;
        ensure!(
            status.success(),
            load.error(&format!("has exited ({status})"))
        );
        parse_row(&load.output())
    }
}

fn remove_folder(path: &Path) -> Result<()> {
    if path.exists() {
        fs::remove_dir_all(path).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    Ok(())
}

/// Finds the result in the output of a load process. An embedded system may print other lines around it.
fn parse_row(output: &str) -> Result<Row> {
    let row = output
        .lines()
        .rev()
        .find_map(|line| serde_json::from_str(line).ok());
    row.with_context(|| format!("no measurement in {output:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_result_is_found_among_log_lines() {
        let line = serde_json::to_string(&Row::default()).unwrap();
        for output in [line.clone(), format!("[WARN] slow\n{line}\n[INFO] bye\n")] {
            assert_eq!(parse_row(&output).unwrap(), Row::default());
        }
        assert!(parse_row("[WARN] slow\n").is_err());
    }

    #[test]
    fn the_peer_is_measured_between_our_modes() {
        let [leader, outside] =
            [Mode::Leader, Mode::Outside].map(|mode| Some(mode(Store::Segments)));
        assert_eq!(
            measurement_order("etcd", &[Store::Segments]),
            [leader, None, outside]
        );
    }
}
