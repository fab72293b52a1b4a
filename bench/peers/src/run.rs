//! Measures each of the other systems back to back with raft-actor, in several rounds.
//!
//! - Each system starts in an empty folder and is stopped before the next one starts, so no idle system runs during a
//!   measurement.
//! - A lock prevents concurrent runs in the same folder.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bench_common::tpcb::ACCOUNTS_PER_BRANCH;
use bench_common::{
    KEY_BYTES, Machine, RetryPolicy, Rounds, Row, Trial, Workload, create_data_folder,
    current_executable, target_folder,
};
use processes::command;
use test_support::free_ports;

use crate::comparisons::{COMPARISONS, Group, Subject};
use crate::load::Job;
use crate::ours::{self, StoreKind};
use crate::peer::{self, START_TIMEOUT};
use crate::process::{InterruptFlag, Process};
use crate::report::Report;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The groups of comparisons to run.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "writes,reads,million,execute,query,stale,log,tpcb,balance"
    )]
    only: Vec<Group>,
    /// The limit on attempts for a measurement that other processes disturb.
    #[arg(long, default_value_t = 3)]
    attempts: usize,
    /// How many times each system is measured [default: 3, with --quick 1].
    #[arg(long)]
    rounds: Option<usize>,
    /// Seconds per measurement, after a warm-up of at most 2 s [default: 20, with --quick 1].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=3600))]
    secs: Option<u64>,
    /// The numbers of concurrent clients [default: 1,64,1024; 1024 for `million`; 1,64 for `tpcb` and `balance`; 64 for
    /// plain SQL].
    #[arg(long, value_delimiter = ',')]
    clients: Vec<usize>,
    /// The size of each command in bytes. In a key-value store, this includes the key.
    #[arg(long, default_value_t = 256)]
    payload: usize,
    /// The number of keys in the key-value stores.
    #[arg(long, default_value_t = 10_000)]
    keys: usize,
    /// The number of keys in the group `million` [default: 1000000, with --quick 20000].
    #[arg(long)]
    large_keys: Option<usize>,
    /// The scale of TPC-B, in units of 100,000 accounts [default: 64, with --quick 1].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=1000))]
    scale: Option<u64>,
    /// The log store of raft-actor.
    #[arg(long, default_value = "rocksdb")]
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
    /// Empty if each group uses its default.
    pub(crate) client_counts: Vec<usize>,
    pub(crate) store: StoreKind,
    pub(crate) payload_bytes: usize,
    pub(crate) keys: usize,
    pub(crate) large_keys: usize,
    pub(crate) scale: u64,
    pub(crate) groups: Vec<Group>,
}

impl RunPlan {
    fn new(options: &Options) -> Result<Self> {
        let (rounds, secs, large_keys, scale) = if options.quick {
            (1, 1, 20_000, 1)
        } else {
            (3, 20, 1_000_000, 64)
        };
        let default_bench = target_folder()?.join("../release/bench");
        let plan = Self {
            bench_path: ours::find_bench(options.bench.as_ref().unwrap_or(&default_bench))?,
            round_count: options.rounds.unwrap_or(rounds),
            secs: options.secs.unwrap_or(secs),
            client_counts: options.clients.clone(),
            store: options.store,
            payload_bytes: options.payload,
            keys: options.keys,
            large_keys: options.large_keys.unwrap_or(large_keys),
            scale: options.scale.unwrap_or(scale),
            groups: options.only.clone(),
        };

        ensure!(
            !plan.client_counts.contains(&0),
            "at least one client is required"
        );
        ensure!(plan.round_count > 0, "at least one round is required");
        ensure!(
            plan.keys > 0 && plan.large_keys > 0,
            "at least one key is required"
        );
        ensure!(
            plan.payload_bytes > KEY_BYTES,
            "the payload must be larger than a key of {KEY_BYTES} bytes"
        );
        ensure!(
            !plan.subjects().is_empty(),
            "the selected groups compare with none of the selected peers"
        );
        Ok(plan)
    }

    pub(crate) fn client_counts(&self, subject: Subject) -> Vec<usize> {
        let mut counts = match subject.group {
            _ if !self.client_counts.is_empty() => self.client_counts.clone(),
            Group::Execute | Group::Query | Group::Stale => vec![64],
            Group::Million => vec![1_024],
            Group::Tpcb | Group::Balance => vec![1, 64],
            _ => vec![1, 64, 1_024],
        };
        // A single client has no concurrent calls to merge.
        counts.retain(|count| *count > 1 || !subject.system.ends_with("_transactions"));
        // hiqlite answers many clients in bursts, and a short measurement can fall between two bursts.
        counts.retain(|count| *count <= 64 || self.secs >= 10 || subject.system != "hiqlite");
        counts
    }

    pub(crate) fn keys(&self, group: Group) -> usize {
        match group {
            Group::Million => self.large_keys,
            Group::Tpcb | Group::Balance => (self.scale * ACCOUNTS_PER_BRANCH) as usize,
            _ => self.keys,
        }
    }

    /// Returns the time limit for starting a system, filling it, and making one measurement.
    pub(crate) fn timeout(&self, group: Group) -> Duration {
        Duration::from_secs(90 + self.secs + self.keys(group) as u64 / 1_000)
    }

    /// Returns what the selected comparisons with the systems of this build need, each once, in the order of a round.
    pub(crate) fn subjects(&self) -> Vec<Subject> {
        let selected = COMPARISONS.iter().filter(|comparison| {
            let Subject { group, system } = comparison.peer;
            self.groups.contains(&group) && describe(system).is_some()
        });
        let mut order = Vec::new();
        for subject in selected.flat_map(|comparison| [comparison.peer, comparison.ours]) {
            if !order.contains(&subject) {
                order.push(subject);
            }
        }
        order
    }
}

/// Returns one line on how a system is run, or `None` if this build lacks the system.
pub(crate) fn describe(system: &str) -> Option<String> {
    match ours::find_mode(system) {
        Some(mode) => Some(mode.description.to_owned()),
        None => Some(peer::find_system(system).ok()?.description()),
    }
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

    let subjects = plan.subjects();
    let names: Vec<_> = subjects.iter().map(|subject| subject.name()).collect();
    let mut runner = SystemRunner {
        plan: &plan,
        data_folder: folder.join("peers-data"),
        interrupted,
        machine: Machine::detect(&folder)?,
    };
    let mut repeater = RetryPolicy {
        max_unrelated_cpu_share: 0.15,
        max_attempts: options.attempts,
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

    let passed = Report::new(runner.machine, &plan, &rounds).write(&rounds)?;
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
        let outcome = match ours::find_mode(subject.system) {
            Some(mode) => {
                ours::run_bench(self.plan, mode, subject, &data, &self.interrupted).map(|report| {
                    trial.rows = report.rows;
                    self.machine = report.machine;
                })
            }
            None => self.measure_other_system(subject, &mut trial.rows),
        };
        remove_folder(&data)?;

        // An interruption by a signal must not be saved as a failure of the measured system.
        self.interrupted.fail_if_set()?;
        trial.failure = outcome.err().map(|error| format!("{error:#}"));
        Ok(trial)
    }

    /// Starts the system's servers and measures each number of clients, even if an earlier measurement has failed.
    fn measure_other_system(&self, subject: Subject, rows: &mut Vec<Row>) -> Result<()> {
        let system = peer::find_system(subject.system)?;
        let mut job = Job {
            peer: system.name().to_owned(),
            folder: self.data_folder.clone(),
            ports: free_ports(system.ports())?,
            keys: self.plan.keys(subject.group),
            ..Job::default()
        };

        let mut servers = Vec::new();
        for command in system.server_commands(&job.folder, &job.ports)? {
            let name = format!("{}{}", job.peer, servers.len());
            let mut server = Process::start(&name, command, &job.folder)?;
            server.stop_signal = system.stop_signal();
            servers.push(server);
        }
        for (server, port) in servers.iter().zip(&job.ports) {
            server.wait_for_port(*port, START_TIMEOUT, &self.interrupted)?;
        }
        job.server_pids = servers.iter().map(Process::pid).collect();

        let mut outcome = Ok(());
        for clients in self.plan.client_counts(subject) {
            self.interrupted.fail_if_set()?;
            job.load =
                Workload::proposals(clients, self.plan.payload_bytes, self.plan.secs * 1_000);
            job.load.operation = subject.group.operation();
            job.filled = !rows.is_empty();
            match self.run_job(&job, self.plan.timeout(subject.group)) {
                Ok(row) => rows.push(row),
                Err(error) => outcome = Err(error.context(format!("{clients} clients"))),
            }
        }
        outcome
    }

    /// Runs the client process, and returns its result.
    fn run_job(&self, job: &Job, timeout: Duration) -> Result<Row> {
        let mut command = command(current_executable()?);
        command.args(["load", &serde_json::to_string(job)?]);
        let load = Process::start("load", command, &job.folder)?;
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
pub(crate) mod tests {
    use clap::ValueEnum as _;

    use super::*;

    pub(crate) fn plan(groups: &[Group]) -> RunPlan {
        RunPlan {
            bench_path: "bench".into(),
            round_count: 3,
            secs: 1,
            client_counts: vec![64],
            store: StoreKind::Rocksdb,
            payload_bytes: 256,
            keys: 10,
            large_keys: 100,
            scale: 1,
            groups: groups.to_vec(),
        }
    }

    #[test]
    fn every_system_is_measured() {
        let subjects = plan(Group::value_variants()).subjects();
        for name in peer::all().iter().map(|system| system.name()) {
            assert!(
                subjects.iter().any(|subject| subject.system == name),
                "{name}"
            );
        }
    }

    #[cfg(feature = "etcd")]
    #[test]
    fn each_system_of_a_selected_group_is_measured_once() {
        let subjects = plan(&[Group::Reads]).subjects();
        let names: Vec<_> = subjects.into_iter().map(Subject::name).collect();
        assert_eq!(
            names,
            [
                "reads.etcd",
                "reads.ours_rocksdb",
                "reads.ours_sqlite",
                "reads.ours_rocksdb_single",
                "reads.ours_sqlite_single"
            ]
        );
    }
}
