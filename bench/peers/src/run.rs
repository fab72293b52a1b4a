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

use crate::load::{Job, KEY_BYTES};
use crate::ours::{self, RunMode, StoreKind};
use crate::peer::{self, START_TIMEOUT, System};
use crate::process::{InterruptFlag, Process};
use crate::ratios::COMPARISONS;
use crate::report::Report;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// How many times each system is measured [default: 3, with --quick 1].
    #[arg(long)]
    rounds: Option<usize>,
    /// Seconds per measurement, after a warm-up that is a third as long [default: 3, with --quick 1].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=3600))]
    secs: Option<u64>,
    /// The numbers of concurrent clients.
    #[arg(long, value_delimiter = ',', default_value = "1,64,1024")]
    clients: Vec<usize>,
    /// The size of each command in bytes. In a key-value store, this includes the key.
    #[arg(long, default_value_t = 256)]
    payload: usize,
    /// The number of keys in the key-value stores.
    #[arg(long, default_value_t = 10_000)]
    keys: usize,
    /// The log store of raft-actor.
    #[arg(long, default_value = "segments")]
    store: StoreKind,
    /// Run one round of short measurements.
    #[arg(long)]
    quick: bool,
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
    pub(crate) store: StoreKind,
    pub(crate) payload_bytes: usize,
    pub(crate) keys: usize,
}

impl RunPlan {
    fn new(options: &Options) -> Result<Self> {
        let (rounds, secs) = if options.quick { (1, 1) } else { (3, 3) };
        let default_bench = target_folder()?.join("../release/bench");
        let plan = Self {
            bench_path: ours::find_bench(options.bench.as_ref().unwrap_or(&default_bench))?,
            round_count: options.rounds.unwrap_or(rounds),
            secs: options.secs.unwrap_or(secs),
            client_counts: options.clients.clone(),
            store: options.store,
            payload_bytes: options.payload,
            keys: options.keys,
        };
        ensure!(
            plan.client_counts.iter().min() > Some(&0),
            "at least one client is required"
        );
        ensure!(plan.round_count > 0, "at least one round is required");
        ensure!(plan.keys > 0, "at least one key is required");
        ensure!(
            plan.payload_bytes > KEY_BYTES,
            "the payload must be larger than a key of {KEY_BYTES} bytes"
        );
        Ok(plan)
    }
}

/// What one group of measurements runs.
#[derive(Clone, Copy)]
enum Subject {
    Ours(RunMode),
    Peer(&'static dyn System),
}

impl Subject {
    fn name(self) -> &'static str {
        match self {
            Self::Ours(mode) => mode.name(),
            Self::Peer(system) => system.name(),
        }
    }
}

/// Returns what the comparisons with the systems of this build need, each once.
fn measurement_order() -> Vec<Subject> {
    let mut order: Vec<Subject> = Vec::new();
    for (mode, peer) in COMPARISONS {
        let Ok(system) = peer::find_system(peer) else {
            continue;
        };
        for subject in [Subject::Peer(system), Subject::Ours(mode)] {
            if order.iter().all(|earlier| earlier.name() != subject.name()) {
                order.push(subject);
            }
        }
    }
    order
}

/// Runs the comparison. Returns whether every measurement was made and no request to raft-actor failed.
pub(crate) fn run_comparison(options: &Options) -> Result<bool> {
    let plan = RunPlan::new(options)?;
    let folder = create_data_folder(options.folder.as_deref())?;
    let interrupted = InterruptFlag::install_handlers()?;
    let path = folder.join("peers.lock");
    let lock = File::create(&path).with_context(|| format!("cannot write {}", path.display()))?;
    lock.try_lock()
        .with_context(|| format!("another run is in progress in {}", folder.display()))?;
    let systems = peer::all();
    for program in systems.iter().filter_map(|system| system.program()) {
        peer::program_version(program).with_context(|| format!("{program} is not installed"))?;
    }

    let subjects = measurement_order();
    let names = Vec::from_iter(subjects.iter().map(|subject| subject.name().to_owned()));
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
        let trial = repeater.measure_trial(|| runner.measure(subjects[index]))?;
        trial.rows.iter().for_each(|row| println!("{row}"));
        trial
            .failure
            .iter()
            .for_each(|why| println!("    failed: {why}"));
        Ok(trial)
    })?;

    let passed = Report::new(runner.machine, &plan, &systems, &rounds).write(&rounds)?;
    rounds.delete_saved_trials()?;
    Ok(passed)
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
    /// Measures `subject` with each number of clients. A failed measurement is recorded in the trial.
    fn measure(&mut self, subject: Subject) -> Result<Trial> {
        // A killed run may have left the folder behind.
        remove_folder(&self.data_folder)?;
        let data = create_data_folder(Some(&self.data_folder))?;
        let mut trial = Trial::new(Vec::new());
        let outcome = match subject {
            Subject::Ours(mode) => ours::run_bench(self.plan, mode, &data, &self.interrupted)
                .map(|report| (trial.rows, self.machine) = (report.rows, report.machine)),
            Subject::Peer(system) => self.measure_other_system(system, &mut trial.rows),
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
            keys: self.plan.keys,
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
            job.filled = !rows.is_empty();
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
    fn every_system_is_measured_once() {
        let order = measurement_order();
        for system in peer::all() {
            let name = system.name();
            let count = order
                .iter()
                .filter(|subject| subject.name() == name)
                .count();
            assert_eq!(count, 1, "{name}");
        }
    }
}
