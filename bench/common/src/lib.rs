//! Code shared by `bench/load`, which measures raft-actor, and `bench/peers`, which compares it with other systems.
//!
//! - [`Workload`], [`Row`]: the parameters and the result of one measurement
//! - [`Puts`]: the keys and values of a key-value store
//! - [`tpcb`]: the size of the tables of TPC-B, and the check of their sums
//! - [`Responses`]: latencies and errors, as the clients record them
//! - [`UsageSample`]: CPU time and other resource usage, from /proc
//! - [`Rounds`]: runs groups of measurements in several rounds, and resumes an interrupted run
//! - [`RetryPolicy`]: repeats a measurement that other processes disturbed
//! - [`Series`], [`format_tables`], [`plot_svg`]: the report, with medians by number of clients
//! - [`plot_latency_svg`]: latency against offered load
//! - [`Machine`]: the hardware and build that a result applies to

mod machine;
mod plot;
mod puts;
mod repeat;
mod report;
mod responses;
mod rounds;
mod row;
pub mod tpcb;
mod usage;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::{env, fs};

use anyhow::{Context as _, Result};

pub use machine::Machine;
pub use plot::{LatencyAtRate, plot_latency_svg, plot_svg};
pub use puts::{KEY_BYTES, Puts, SQL_GET, SQL_PUT, SQL_SCHEMA, WrittenValues};
pub use repeat::RetryPolicy;
pub use report::{Medians, Series, format_tables};
pub use responses::{MeasurementWindow, Responses};
pub use rounds::{Rounds, Trial};
pub use row::{ClientLocation, Measurement, Operation, ProcessCost, Row, Workload};
pub use usage::{UsageSample, read_proc_field};

/// Returns the median, which for an even number of values is the mean of the middle two.
pub fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut values: Vec<_> = values.into_iter().collect();
    values.sort_unstable_by(f64::total_cmp);
    let upper = *values.get(values.len() / 2)?;
    Some(f64::midpoint(values[(values.len() - 1) / 2], upper))
}

/// Returns the path of the running executable.
pub fn current_executable() -> Result<PathBuf> {
    env::current_exe().context("cannot find the path of this program")
}

/// Returns the cargo target folder that contains the running executable.
pub fn target_folder() -> Result<PathBuf> {
    let program = current_executable()?;
    let folder = program.ancestors().nth(2).map(Path::to_path_buf);
    folder.context("this program is not in a cargo target folder")
}

/// Creates and returns the folder in which the benchmarked systems store their data. This is `chosen` if it is set, and
/// otherwise the cargo target folder.
pub fn create_data_folder(chosen: Option<&Path>) -> Result<PathBuf> {
    let folder = chosen.map_or_else(target_folder, |path| Ok(path.to_path_buf()))?;
    fs::create_dir_all(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
    Ok(folder)
}

/// Converts the result of a benchmark (`Ok(true)` if it passed) to an exit code, and prints any error to stderr.
pub fn exit_code(program: &str, passed: Result<bool>) -> ExitCode {
    let passed = passed.inspect_err(|error| eprintln!("{program}: {error:#}"));
    ExitCode::from(u8::from(!passed.unwrap_or(false)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_of_empty_odd_and_even_inputs() {
        assert_eq!(median([]), None);
        assert_eq!(median([3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median([4.0, 1.0, 2.0, 3.0]), Some(2.5));
    }
}
