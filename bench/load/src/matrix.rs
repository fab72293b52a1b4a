//! `bench matrix`: runs every group of benchmarks in several rounds, and computes summary metrics over all rounds.
//!
//! - [`plan`] the clusters and the measurements on each
//! - [`ratios`] computes the metrics that are reported
//!
//! Each group is measured once per round on a new cluster, so that all groups start with equally long logs.

mod plan;
mod ratios;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use bench_common::{
    ClientLocation, Machine, RetryPolicy, Rounds, Series, Trial, Workload, create_data_folder,
    format_tables, plot_latency_svg, plot_svg, target_folder,
};
use processes::{Outcome, write_measurements};
use raft_storage::StoreKind;

use crate::cluster::Setup;
use crate::clusters::ClusterCache;
use plan::{BenchmarkGroup, Experiment, WorkloadSpec};
use ratios::CATCH_UP_FIGURES;

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Measure for one second each, with a tenth of the keys in the large states.
    #[arg(long)]
    quick: bool,
    /// The stores to measure. The groups with a key-value state use only the last one.
    #[arg(long, value_delimiter = ',', default_value = "rocksdb,segments")]
    store: Vec<StoreKind>,
    /// The number of rounds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    rounds: u64,
    /// Seconds per measurement, after a warm-up [default: 2; 1 with --quick]. With a snapshot, a measurement takes five
    /// times as long.
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=600))]
    secs: Option<u64>,
    /// Measure only the groups whose name contains one of these strings. These groups run only on request:
    /// five nodes, clients outside, TLS and memory.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// The number of keys in the large states [default: 1000000; 100000 with --quick].
    #[arg(long, value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    large_keys: Option<u64>,
    /// Where to create the nodes' data folders, which are removed afterwards [default: the target folder].
    #[arg(long)]
    data: Option<PathBuf>,
}

/// Runs all benchmarks. Returns whether all requests succeeded, and no limit on resources was exceeded.
pub(crate) fn run_matrix(options: &Options) -> Result<bool> {
    let target = target_folder()?;
    let large_keys = options
        .large_keys
        .unwrap_or(if options.quick { 100_000 } else { 1_000_000 });
    let mut groups = plan::all_groups(&options.store, large_keys);
    let known: Vec<_> = groups.iter().map(|group| group.name.clone()).collect();
    groups.retain(|group| match &options.only[..] {
        [] => !group.on_request,
        only => only.iter().any(|part| group.name.contains(part)),
    });
    ensure!(
        !groups.is_empty(),
        "there is no such group; the groups are:\n{}",
        known.join("\n")
    );
    let mut matrix = MatrixRunner {
        window_ms: options.secs.unwrap_or(if options.quick { 1 } else { 2 }) * 1_000,
        data_folder: create_data_folder(options.data.as_deref())?,
        retry_policy: RetryPolicy {
            max_unrelated_cpu_share: 0.1,
            // The results of an unoptimized build are not worth repeating.
            max_attempts: if cfg!(debug_assertions) { 1 } else { 4 },
            pause_budget: Duration::from_secs(if options.quick { 20 } else { 600 }),
        },
    };
    let settings = format!(
        "{} {} {} {large_keys}",
        options.quick, options.rounds, matrix.window_ms
    );
    let mut rounds = Rounds::resume(&target.join("bench-matrix"), &settings, &[])?;
    let machine = Machine::detect(&matrix.data_folder)?;
    println!(
        "{machine}\nsmall states have {} keys, and large ones {large_keys}",
        plan::SMALL_KEYS
    );
    let names: Vec<_> = groups.iter().map(|group| group.name.clone()).collect();
    rounds.run(options.rounds as usize, &names, |_, index| {
        matrix.run_experiment(&groups[index].experiment)
    })?;

    let figures = ratios::compute_metrics(&rounds, &options.store);
    let mut series: Vec<_> = groups
        .iter()
        .flat_map(|group| series_of_group(group, &rounds))
        .collect();
    print!(
        "\nmedians of all rounds\n{}{}",
        format_tables(&series),
        figures.text()
    );
    write_measurements("bench.txt", figures.text(), &target)?;
    let json = serde_json::json!({ "machine": machine, "visits": rounds.trials });
    write_measurements("bench.json", &format!("{json:#}"), &target)?;
    let latencies = ratios::latency_by_load(&rounds, &options.store);
    if !latencies.is_empty() {
        let title = format!(
            "Three nodes with fsync, a map with 10,000 keys, commands of 256 bytes, {}",
            machine.date
        );
        write_measurements(
            "bench-latency.svg",
            &plot_latency_svg(&title, &latencies)?,
            &target,
        )?;
    }
    // Plot only the series with more than one point. Only proposals at the leader are measured with several numbers of
    // clients.
    series.retain(|line| line.cells.len() > 1);
    if !series.is_empty() {
        let date = machine.date;
        let title = format!("Proposals of 256 bytes, with fsync unless in memory, {date}");
        write_measurements("bench.svg", &plot_svg(&title, &series)?, &target)?;
    }
    rounds.delete_saved_trials()?;
    Ok(figures.overall_result() == Outcome::Ok)
}

/// Returns one series for each set of workloads in `group` that differ only in the number of clients.
fn series_of_group(group: &BenchmarkGroup, rounds: &Rounds) -> Vec<Series> {
    let mut all: Vec<Series> = Vec::new();
    for spec in group.workloads().iter().filter(|spec| spec.rate.is_none()) {
        let name = format!("{}{}", group.name, spec.label());
        if all.iter().all(|line| line.name != name) {
            let rows = rounds.rows(|name| name == group.name);
            all.push(Series::new(
                &name,
                rows.filter(|row| spec.matches_ignoring_clients(row)),
            ));
        }
    }
    all
}

/// The settings that all experiments of a run share.
struct MatrixRunner {
    window_ms: u64,
    /// The folder in which the clusters store their data.
    data_folder: PathBuf,
    retry_policy: RetryPolicy,
}

impl MatrixRunner {
    fn run_experiment(&mut self, experiment: &Experiment) -> Result<Trial> {
        let (setup, workloads) = experiment.parts();
        self.measure_workloads(
            setup,
            workloads,
            matches!(experiment, Experiment::CatchUp(..)),
        )
    }

    fn measure_workloads(
        &mut self,
        setup: &Setup,
        workloads: &[WorkloadSpec],
        follower_returns: bool,
    ) -> Result<Trial> {
        let mut all = Trial::new(Vec::new());
        let mut clusters = ClusterCache::default();
        for spec in workloads {
            // Writing and checking a large snapshot takes several seconds.
            let workload = spec.workload(self.window_ms);
            let window_ms = workload.window_ms * if setup.snapshot { 5 } else { 1 };
            let workload = Workload {
                window_ms,
                ..workload
            };

            let cluster =
                clusters.get_or_start(setup.for_workload(&workload), &self.data_folder)?;
            let trial = self.retry_policy.measure_trial(|| {
                Ok(Trial::new(vec![
                    cluster.measure(spec.client_location, workload)?,
                ]))
            })?;
            println!("{}", trial.rows[0]);

            if follower_returns && Some(spec) == workloads.last() {
                let rate = (trial.rows[0].commits_per_s / 2).max(1);
                let steady = WorkloadSpec::at_rate(ClientLocation::Leader, rate);
                let catch_up = cluster.measure_catch_up(steady.workload(self.window_ms))?;
                println!("{catch_up}");
                let values = [
                    catch_up.snapshots,
                    catch_up.seconds,
                    f64::from(catch_up.caught_up),
                    rate as f64,
                ];
                all.numbers.extend(
                    CATCH_UP_FIGURES
                        .map(|(name, _)| name.to_owned())
                        .into_iter()
                        .zip(values),
                );
            }

            all.rows.extend(trial.rows);
            // In a list of rising rates, the remaining rates would not be sustained either.
            let only_rates = workloads.iter().all(|spec| spec.rate.is_some());
            if only_rates && all.rows.iter().any(|row| !row.measured.held) {
                break;
            }
        }

        all.delivered = clusters.stop()?;
        Ok(all)
    }
}
