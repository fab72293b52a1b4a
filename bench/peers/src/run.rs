//! Measures each of the other systems back to back with raft-actor, in several rounds.
//!
//! - Each system starts in an empty folder and is stopped before the next one starts, so no idle system runs during a
//!   measurement.
//! - A lock prevents concurrent runs in the same folder.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bench_common::{
    Machine, Repeater, Rounds, Row, Trial, Workload, current_executable, data_folder, target_folder,
};
use processes::{command, free_ports, wait_for};

use crate::load::Job;
use crate::ours::{self, Mode, Store};
use crate::peer::{self, START_TIMEOUT, System};
use crate::process::{InterruptFlag, Process};
use crate::report::Report;
use crate::verdict;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// How many times each system is measured [default: 3, with --quick 1].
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
    /// Measure only these systems [default: all that are available].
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

/// Returns the name of the group that measures `system`. With a `mode`, the group instead measures raft-actor for
/// comparison with `system`. The first word of the name identifies what is measured.
pub(crate) fn group_name(system: &str, mode: Option<Mode>) -> String {
    mode.map_or(system.to_owned(), |mode| {
        format!("{} beside {system}", mode.name())
    })
}

/// Returns the order in which to measure the modes of raft-actor and `system`. `None`, in the middle, is `system`.
fn measurement_order(system: &str, stores: &[Store]) -> Vec<Option<Mode>> {
    let mut modes: Vec<_> = verdict::modes(system, stores)
        .into_iter()
        .map(Some)
        .collect();
    modes.insert(modes.len().div_ceil(2), None);
    modes
}

/// Runs the comparison. Returns whether every figure is within its required limit.
pub(crate) fn run(options: &Options) -> Result<bool> {
    let plan = Plan::new(options)?;
    let folder = data_folder(options.folder.as_deref())?;
    let interrupted = InterruptFlag::install_handlers()?;
    let path = folder.join("peers.lock");
    let lock = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    lock.try_lock()
        .with_context(|| format!("another run is in progress in {}", folder.display()))?;
    let (systems, skipped) = select_systems(&options.peers)?;
    for (name, why) in &skipped {
        println!("skipped {name}: {why}");
    }
    ensure!(!systems.is_empty(), "no peer is available to compare with");

    let (mut groups, mut names) = (Vec::new(), Vec::new());
    for system in &systems {
        for mode in measurement_order(system.name(), &plan.stores) {
            groups.push((*system, mode));
            names.push(group_name(system.name(), mode));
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
        let (system, mode) = groups[index];
        let trial = repeater.trial(|| runner.measure(system, mode))?;
        trial.rows.iter().for_each(|row| println!("{row}"));
        trial
            .failure
            .iter()
            .for_each(|why| println!("    failed: {why}"));
        Ok(trial)
    })?;

    let passed = Report::new(runner.machine, &plan, &systems, skipped, &rounds).write(&rounds)?;
    rounds.finish()?;
    Ok(passed)
}

/// The names of unavailable systems, each with the reason.
pub(crate) type SkippedSystems = Vec<(&'static str, String)>;

/// Splits the `wanted` systems into available and unavailable ones. An empty list selects all systems.
fn select_systems(wanted: &[String]) -> Result<(Vec<&'static dyn System>, SkippedSystems)> {
    for name in wanted {
        ensure!(
            peer::NAMES.contains(&name.as_str()),
            "unknown peer {name}; the peers are {}",
            peer::NAMES.join(", ")
        );
    }
    let (mut systems, mut skipped) = (Vec::new(), Vec::new());
    for name in peer::NAMES {
        if !wanted.is_empty() && !wanted.iter().any(|wanted| wanted == name) {
            continue;
        }
        let Ok(system) = peer::by_name(name) else {
            skipped.push((name, "this program was built without it".to_owned()));
            continue;
        };
        match system
            .program()
            .filter(|name| peer::version(name).is_none())
        {
            Some(program) => skipped.push((name, format!("{program} is not installed"))),
            None => systems.push(system),
        }
    }
    Ok((systems, skipped))
}

/// Starts, measures and stops one system at a time.
struct SystemRunner<'a> {
    plan: &'a Plan,
    /// The data folder of the running system. It is removed after each measurement.
    data: PathBuf,
    interrupted: InterruptFlag,
    /// The machine description. It is replaced by the one from `bench`, which states whether `bench` is optimized.
    machine: Machine,
}

impl SystemRunner<'_> {
    /// Measures raft-actor if `mode` is set, and otherwise `system`. A failed measurement is recorded in the trial.
    fn measure(&mut self, system: &dyn System, mode: Option<Mode>) -> Result<Trial> {
        // A killed run may have left the folder behind.
        remove_folder(&self.data)?;
        let data = data_folder(Some(&self.data))?;
        let mut trial = Trial::new(Vec::new());
        let outcome = match mode {
            Some(mode) => ours::measure(self.plan, mode, &data, &self.interrupted)
                .map(|report| (trial.rows, self.machine) = (report.rows, report.machine)),
            None => self.measure_other_system(system, &mut trial.rows),
        };
        remove_folder(&data)?;
        // An interruption must not be saved as a failure of the system.
        self.interrupted.check()?;
        trial.failure = outcome.err().map(|error| format!("{error:#}"));
        Ok(trial)
    }

    /// Starts the system's servers and measures each number of clients, even if an earlier measurement has failed.
    fn measure_other_system(&self, system: &dyn System, rows: &mut Vec<Row>) -> Result<()> {
        let mut job = Job {
            peer: system.name().to_owned(),
            folder: self.data.clone(),
            ports: free_ports(system.ports())?,
            embedded: system.program().is_none(),
            pids_file: self.data.join("pids"),
            ..Job::default()
        };
        let mut servers = Vec::new();
        for command in system.server_commands(&job.folder, &job.ports)? {
            let name = format!("{}{}", job.peer, servers.len());
            servers.push(Process::start(&name, command, &job.folder)?);
        }
        for (server, port) in servers.iter().zip(&job.ports) {
            server.wait_for_port(*port, START_TIMEOUT, &self.interrupted)?;
        }
        let mut outcome = Ok(());
        for clients in &self.plan.clients {
            self.interrupted.check()?;
            job.load = Workload::proposals(*clients, self.plan.payload, self.plan.secs * 1_000);
            job.load.compressible = self.plan.compressible;
            match self.run_job(&mut job, system.members(), &servers) {
                Ok(row) => rows.push(row),
                Err(error) => outcome = Err(error.context(format!("{clients} clients"))),
            }
        }
        outcome
    }

    /// Starts one client process per member, and waits until one of them exits with the result.
    fn run_job(&self, job: &mut Job, members: usize, servers: &[Process]) -> Result<Row> {
        let mut client_processes = Vec::new();
        for member in 0..members {
            job.member = member;
            let mut command = command(current_executable()?);
            command.args(["load", &serde_json::to_string(job)?]);
            client_processes.push(Process::start(
                &format!("load{member}"),
                command,
                &job.folder,
            )?);
        }
        let system = if job.embedded {
            &client_processes[..]
        } else {
            servers
        };
        let pids: Vec<_> = system.iter().map(|one| one.pid().to_string()).collect();
        fs::write(&job.pids_file, pids.join("\n")).context("cannot write the process ids")?;

        let timeout = job.load.duration() + Duration::from_secs(60);
        let exited = wait_for(timeout, || {
            let exited = client_processes
                .iter()
                .find_map(|load| Some((load, load.ended()?)));
            self.interrupted.check().map(|()| exited).transpose()
        });
        let timed_out =
            || client_processes[0].error(&format!("reported no measurement within {timeout:?}"));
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

/// Finds the result in the output of a client process. An embedded system may print other lines around it.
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
    fn the_other_system_is_measured_between_raft_actor_modes() {
        let [leader, outside] =
            [Mode::Leader, Mode::Outside].map(|mode| Some(mode(Store::Segments)));
        assert_eq!(
            measurement_order("etcd", &[Store::Segments]),
            [leader, None, outside]
        );
    }
}
