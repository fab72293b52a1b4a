//! Reports the size and the cost of a run in which no invariant was violated.

use std::time::Duration;

use anyhow::Result;
use processes::{Measurements, Outcome, write_measurements};

use crate::check::Report;
use crate::models;

/// The minimum number of states that the largest scenario must reach in a run without `--quick`.
const MIN_STATES: u64 = 1_000_000;
/// The time limit for checking all scenarios with their full bounds.
const MAX_RUN_SECONDS: u64 = 30 * 60;
/// The limit for the peak memory of a run.
const MAX_MEMORY_MIB: u64 = 12 << 10;

/// Prints and saves the measurements of a completed run. Returns whether all of them are within their limits.
pub(crate) fn report_measurements(reports: &[Report], time: Duration) -> Result<bool> {
    let is_quick = reports.iter().any(|report| report.is_quick_run);
    let mut figures = if is_quick {
        Measurements::without_time_limits("model")
    } else {
        Measurements::new("model")
    };

    for model in models::MODEL_NAMES {
        let of = reports.iter().filter(|report| report.model_name == model);
        let states: u64 = of.map(|report| report.unique_state_count).sum();
        if states > 0 {
            figures.add_without_limit(&format!("{model}_states"), states, "states");
        }
    }
    // The minimum number of states is required only if all scenarios ran with their full bounds.
    let whole = reports.len() == models::all_scenarios(false).len();
    if whole && !is_quick {
        let largest = reports.iter().map(|report| report.unique_state_count).max();
        figures.add_at_least("largest_states", largest.unwrap_or(0), "states", MIN_STATES);
    }
    let missed = reports
        .iter()
        .flat_map(|r| &r.properties)
        .filter(|v| !v.passed)
        .count() as u64;
    figures.add_at_most("unreached", missed, "count", 0);
    figures.add_at_most("seconds", time.as_secs(), "s", MAX_RUN_SECONDS);
    if let Some(peak) = peak_memory_mib() {
        figures.add_at_most("memory", peak, "MiB", MAX_MEMORY_MIB);
    }
    print!("{}", figures.text());
    write_measurements("model.txt", figures.text(), "target".as_ref())?;
    Ok(figures.overall_result() == Outcome::Ok)
}

/// Returns the peak resident memory of this process, on systems with `/proc`.
fn peak_memory_mib() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status
        .lines()
        .find_map(|line| line.strip_prefix("VmHWM:"))?;
    let kib: u64 = line.trim().trim_end_matches("kB").trim().parse().ok()?;
    Some(kib >> 10)
}
