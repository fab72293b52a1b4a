//! `bench jobs`: times the work that is not a client's write or read, each job beside a plain tool that does the same work.
//!
//! - [`maintenance`] what an operator does with `raftctl`, on idle nodes, under load, and behind a narrow link
//! - [`history`] reading all commands or rows, through each interface
//! - [`python`] commands from the Python client
//! - [`nodes`] the processes of an example
//! - [`load`] clients that write during a job
//! - [`plain`] the plain tools
//! - [`table`] the results
//!
//! Invariant: a job, its plain tool and its baseline run directly after each other, so their ratios are within one round.

mod history;
mod load;
mod maintenance;
mod nodes;
mod plain;
mod python;
mod table;

use std::path::PathBuf;
use std::process::Command;
use std::time::Instant;

use anyhow::{Context as _, Result, ensure};
use bench_common::{Machine, create_data_folder, current_executable, target_folder};
use processes::write_measurements;
use tempfile::TempDir;

use self::nodes::Example;
use self::table::Table;

const SMALL_ROWS: u64 = 10_000;
/// With its key, a row has about 256 bytes.
const VALUE_BYTES: usize = 240;

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Part {
    /// Maintenance of a state in SQLite.
    Sqlite,
    /// Maintenance of a state in RocksDB.
    Rocksdb,
    /// Maintenance of a state in memory.
    Memory,
    /// Reading all commands or rows.
    History,
    /// Commands from the Python client.
    Python,
    /// Transfers over an uplink of 100 Mbit/s and 1 Gbit/s. This needs root, iproute2 and nftables.
    Uplink,
}

#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// Run one round, with a twentieth of the rows in the large inputs.
    #[arg(long)]
    quick: bool,
    /// The parts to run.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "sqlite,rocksdb,memory,history,python"
    )]
    only: Vec<Part>,
    /// The numbers of rows, each of about 256 bytes [default: 10000,1000000].
    #[arg(long, value_delimiter = ',', value_parser = clap::value_parser!(u64).range(1..=100_000_000))]
    rows: Vec<u64>,
    /// The number of rounds.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..=100))]
    rounds: u64,
    /// Leave out the maintenance under load.
    #[arg(long)]
    idle: bool,
    /// A folder with `raftctl`, `orders`, `documents` and `kv` of another commit, which then do the maintenance too.
    #[arg(long)]
    baseline: Option<PathBuf>,
    /// Where to create the nodes' data folders, which are removed afterwards [default: the target folder].
    #[arg(long)]
    data: Option<PathBuf>,
}

/// What all parts of a run share.
struct Run {
    /// The folder with this commit's programs.
    programs: PathBuf,
    baseline: Option<PathBuf>,
    rounds: u64,
    data: PathBuf,
    table: Table,
}

impl Run {
    fn create_folder(&self) -> Result<TempDir> {
        TempDir::with_prefix_in("bench-", &self.data)
            .with_context(|| format!("cannot create a folder in {}", self.data.display()))
    }
}

/// Runs the chosen parts, and prints their table.
pub(crate) fn run(options: &Options) -> Result<()> {
    let sizes = match &options.rows[..] {
        [] if options.quick => vec![SMALL_ROWS, 50_000],
        [] => vec![SMALL_ROWS, 1_000_000],
        rows => rows.to_vec(),
    };
    let largest = sizes.iter().copied().max().unwrap_or(SMALL_ROWS);

    let mut programs = current_executable()?;
    programs.pop();
    let baseline = options.baseline.as_deref().map(std::path::absolute);
    let mut run = Run {
        programs,
        baseline: baseline.transpose()?,
        rounds: if options.quick { 1 } else { options.rounds },
        data: std::path::absolute(create_data_folder(options.data.as_deref())?)?,
        table: Table::default(),
    };
    println!("{}", Machine::detect(&run.data)?);

    let maintain = |run: &mut Run, example| {
        sizes.iter().try_for_each(|&rows| {
            let adds_load = rows == largest && !options.idle;
            maintenance::measure(run, example, rows, adds_load)
        })
    };
    for part in &options.only {
        match part {
            Part::Sqlite => maintain(&mut run, Example::Orders)?,
            Part::Rocksdb => maintain(&mut run, Example::Documents)?,
            Part::Memory => maintain(&mut run, Example::Kv)?,
            Part::History => sizes
                .iter()
                .try_for_each(|&rows| history::measure(&mut run, rows))?,
            Part::Python => python::measure(&mut run)?,
            Part::Uplink => maintenance::measure_narrow_uplinks(&mut run, largest)?,
        }
    }

    let table = run.table.to_string();
    println!("\nmedians of all rounds\n\n{table}");
    write_measurements("bench-jobs.md", &table, &target_folder()?)?;
    Ok(())
}

/// Returns the seconds that `job` takes.
fn time<T>(job: impl FnOnce() -> Result<T>) -> Result<f64> {
    let began = Instant::now();
    job()?;
    Ok(began.elapsed().as_secs_f64())
}

/// Runs a program that must succeed, and returns its output.
fn output_of(command: &mut Command) -> Result<Vec<u8>> {
    let output = command
        .output()
        .with_context(|| format!("cannot run {command:?}"))?;
    ensure!(
        output.status.success(),
        "{command:?} has failed: {}{}",
        String::from_utf8_lossy(&output.stdout),
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(output.stdout)
}

/// Returns a text that does not compress well.
fn random_value() -> String {
    std::iter::repeat_with(fastrand::alphanumeric)
        .take(VALUE_BYTES)
        .collect()
}
