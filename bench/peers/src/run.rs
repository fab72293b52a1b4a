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
    Machine, RetryPolicy, Rounds, Row, Trial, Workload, create_data_folder, current_executable,
    target_folder,
};
use processes::{command, free_ports};

use crate::load::Job;
use crate::ours::{self, RunMode, StoreKind};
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
    store: Vec<StoreKind>,
    /// Run one round of short measurements.
    #[arg(long)]
    quick: bool,
    /// Measure only these systems [default: all that are available].
    #[arg(long, value_delimiter = ',')]
    peers: Vec<String>,
    /// Measure only what the ratios for HTTP need: etcd and NATS, with 1,024 clients.
    #[arg(long)]
    only_http: bool,
    /// The path of an optimized build of the main workspace's bench program [default: release/bench next to this
    /// program's target folder].
    #[arg(long)]
    bench: Option<PathBuf>,
    /// Where all systems store their data [default: the target folder].
    #[arg(long)]
    folder: Option<PathBuf>,
}

/// The command-line options with their defaults filled in. An interrupted run can be resumed only with the same plan.
#[derive(Debug)]
pub(crate) struct RunPlan {
    pub(crate) bench_path: PathBuf,
    pub(crate) round_count: usize,
    pub(crate) secs: u64,
    pub(crate) client_counts: Vec<usize>,
    pub(crate) stores: Vec<StoreKind>,
    pub(crate) payload_bytes: usize,
    pub(crate) use_compressible_commands: bool,
    pub(crate) only_http: bool,
}

impl RunPlan {
    fn new(options: &Options) -> Result<Self> {
        let (rounds, secs, clients) = match options.quick {
            true => (1, 1, vec![1, 64, 1_024]),
            false => (3, 3, vec![1, 16, 64, 256, 1_024]),
        };
        let clients = if options.only_http {
            vec![1_024]
        } else {
            clients
        };
        let default_bench = target_folder()?.join("../release/bench");
        let plan = Self {
            bench_path: ours::find_bench(options.bench.as_ref().unwrap_or(&default_bench))?,
            round_count: options.rounds.unwrap_or(rounds),
            secs: options.secs.unwrap_or(secs),
            client_counts: options.clients.clone().unwrap_or(clients),
            stores: options.store.clone(),
            payload_bytes: options.payload,
            use_compressible_commands: options.compressible,
            only_http: options.only_http,
        };
        ensure!(
            plan.client_counts.iter().min() > Some(&0),
            "at least one client is required"
        );
        ensure!(plan.round_count > 0, "at least one round is required");
        Ok(plan)
    }
}

/// Returns the name under which the measurements of `system` are saved. If `mode` is set, returns the name for the
/// measurements of raft-actor that are compared with `system`. The first word of the name identifies what is measured.
pub(crate) fn group_name(system: &str, mode: Option<RunMode>) -> String {
    mode.map_or(system.to_owned(), |mode| {
        format!("{} beside {system}", mode.name())
    })
}

/// Returns the order of the measurements for one comparison. `Some` is a mode of raft-actor. `None` stands for `system`
/// itself, which is measured in the middle.
fn measurement_order(system: &str, stores: &[StoreKind], only_http: bool) -> Vec<Option<RunMode>> {
    let mut modes: Vec<_> = verdict::compared_modes(system, stores, only_http)
        .into_iter()
        .map(Some)
        .collect();
    modes.insert(modes.len().div_ceil(2), None);
    modes
}

/// Runs the comparison. Returns whether every reported metric is within its required limit.
pub(crate) fn run_comparison(options: &Options) -> Result<bool> {
    let plan = RunPlan::new(options)?;
    let folder = create_data_folder(options.folder.as_deref())?;
    let interrupted = InterruptFlag::install_handlers()?;
    let path = folder.join("peers.lock");
    let lock = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    lock.try_lock()
        .with_context(|| format!("another run is in progress in {}", folder.display()))?;
    let (systems, skipped) = match options.only_http && options.peers.is_empty() {
        true => select_systems(&["etcd", "nats"].map(String::from))?,
        false => select_systems(&options.peers)?,
    };
    for (name, why) in &skipped {
        println!("skipped {name}: {why}");
    }
    ensure!(!systems.is_empty(), "no peer is available to compare with");

    let (mut groups, mut names) = (Vec::new(), Vec::new());
    for system in &systems {
        for mode in measurement_order(system.name(), &plan.stores, plan.only_http) {
            groups.push((*system, mode));
            names.push(group_name(system.name(), mode));
        }
    }
    let mut runner = SystemRunner {
        plan: &plan,
        data_folder: folder.join("peers-data"),
        interrupted,
        machine: Machine::detect(&folder)?,
    };
    let mut repeater = RetryPolicy {
        max_unrelated_cpu_share: 0.15,
        max_attempts: 3,
        pause_budget: Duration::ZERO,
    };
    let mut rounds = Rounds::resume(
        &folder.join("peers-state"),
        &format!("{plan:?}"),
        &[&plan.bench_path],
    )?;
    rounds.run(plan.round_count, &names, |_, index| {
        let (system, mode) = groups[index];
        let trial = repeater.measure_trial(|| runner.measure(system, mode))?;
        trial.rows.iter().for_each(|row| println!("{row}"));
        trial
            .failure
            .iter()
            .for_each(|why| println!("    failed: {why}"));
        Ok(trial)
    })?;

    let passed = Report::new(runner.machine, &plan, &systems, skipped, &rounds).write(&rounds)?;
    rounds.delete_saved_trials()?;
    Ok(passed)
}

/// The names of unavailable systems, each with the reason.
pub(crate) type SkippedSystems = Vec<(&'static str, String)>;

/// Splits the `wanted` systems into available and unavailable ones. An empty list selects all systems.
fn select_systems(wanted: &[String]) -> Result<(Vec<&'static dyn System>, SkippedSystems)> {
    for name in wanted {
        ensure!(
            peer::SYSTEM_NAMES.contains(&name.as_str()),
            "unknown peer {name}; the peers are {}",
            peer::SYSTEM_NAMES.join(", ")
        );
    }
    let (mut systems, mut skipped) = (Vec::new(), Vec::new());
    for name in peer::SYSTEM_NAMES {
        if !wanted.is_empty() && !wanted.iter().any(|wanted| wanted == name) {
            continue;
        }
        let Ok(system) = peer::find_system(name) else {
            skipped.push((name, "this program was built without it".to_owned()));
            continue;
        };
        match system
            .program()
            .filter(|name| peer::program_version(name).is_none())
        {
            Some(program) => skipped.push((name, format!("{program} is not installed"))),
            None => systems.push(system),
        }
    }
    Ok((systems, skipped))
}

/// Starts, measures and stops one system at a time.
struct SystemRunner<'a> {
    plan: &'a RunPlan,
    /// The data folder of the running system. It is removed after each measurement.
    data_folder: PathBuf,
    interrupted: InterruptFlag,
    /// The description of the machine. It is replaced by the description that the `bench` program reports, which states
    /// whether `bench` is an optimized build.
    machine: Machine,
}

impl SystemRunner<'_> {
    /// Measures raft-actor if `mode` is set, and otherwise `system`. A failed measurement is recorded in the trial.
    fn measure(&mut self, system: &dyn System, mode: Option<RunMode>) -> Result<Trial> {
        // A killed run may have left the folder behind.
        remove_folder(&self.data_folder)?;
        let data = create_data_folder(Some(&self.data_folder))?;
        let mut trial = Trial::new(Vec::new());
        let outcome = match mode {
            Some(mode) => ours::run_bench(self.plan, mode, &data, &self.interrupted)
                .map(|report| (trial.rows, self.machine) = (report.rows, report.machine)),
            None => self.measure_other_system(system, &mut trial.rows),
        };
        remove_folder(&data)?;
        // An interruption by a signal must not be saved as a failure of the measured system.
        self.interrupted.fail_if_set()?;
        trial.failure = outcome.err().map(|error| format!("{error:#}"));
        Ok(trial)
    }

    /// Starts the system's servers and measures each number of clients, even if an earlier measurement has failed.
    fn measure_other_system(&self, system: &dyn System, rows: &mut Vec<Row>) -> Result<()> {
        let mut job = Job {
            peer: system.name().to_owned(),
            folder: self.data_folder.clone(),
            ports: free_ports(system.ports())?,
            embedded: system.program().is_none(),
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
        job.server_pids = servers.iter().map(Process::pid).collect();
        let mut outcome = Ok(());
        for clients in &self.plan.client_counts {
            self.interrupted.fail_if_set()?;
            job.load =
                Workload::proposals(*clients, self.plan.payload_bytes, self.plan.secs * 1_000);
            job.load.compressible = self.plan.use_compressible_commands;
            match self.run_job(&job) {
                Ok(row) => rows.push(row),
                Err(error) => outcome = Err(error.context(format!("{clients} clients"))),
            }
        }
        outcome
    }

    /// Runs the client process, and returns its result.
    fn run_job(&self, job: &Job) -> Result<Row> {
        let mut command = command(current_executable()?);
        command.args(["load", &serde_json::to_string(job)?]);
        let load = Process::start("load", command, &job.folder)?;
        let timeout = job.load.duration() + Duration::from_secs(60);
        let status = load.wait(timeout, &self.interrupted)?;
        ensure!(
            status.success(),
            load.error(&format!("has exited ({status})"))
        );
        let output = load.output();
        serde_json::from_str(&output).with_context(|| format!("no measurement in {output:?}"))
    }
}

fn remove_folder(path: &Path) -> Result<()> {
    if path.exists() {
        fs::remove_dir_all(path).with_context(|| format!("cannot remove {}", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_other_system_is_measured_between_raft_actor_modes() {
        let [leader, outside, http] = [RunMode::Leader, RunMode::Outside, RunMode::Http]
            .map(|mode| Some(mode(StoreKind::Segments)));
        assert_eq!(
            measurement_order("etcd", &[StoreKind::Segments], false),
            [leader, outside, None, http]
        );
    }
}
