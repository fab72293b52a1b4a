//! Reports the measurements that decide whether a run passes, as `FIGURE model.name value unit limit ok|missed`.
//! The lines go to standard output and to `model.txt` in the folder that `FIGURES_DIR` names.

use std::time::Duration;

use anyhow::Result;
use sim::Metrics;

use crate::check::Report;
use crate::models;

/// The minimum number of states that the largest scenario must reach in a run without `--quick`.
const MIN_STATES: u64 = 1_000_000;
/// The time limit for checking all scenarios with their full bounds.
const MAX_RUN_SECONDS: u64 = 30 * 60;
/// The limit for the peak memory of a run.
const MAX_MEMORY_MIB: u64 = 12 << 10;

/// Prints the violation count, which is the only measurement reported after a violation.
pub(crate) fn print_violation() {
    println!("FIGURE model.violations 1 count 0 missed");
}

/// Prints and saves the measurements of a completed run. Returns whether all of them are within their limits.
pub(crate) fn report_measurements(reports: &[Report], time: Duration) -> Result<bool> {
    let mut figures = Metrics::new("model");
    for model in models::MODEL_NAMES {
        let of = reports.iter().filter(|report| report.model_name == model);
        let states: u64 = of.map(|report| report.unique_state_count).sum();
        if states > 0 {
            figures.add_at_least(&format!("{model}_states"), states, "states", 0);
        }
    }
    // The minimum number of states is required only if all scenarios ran with their full bounds.
    let whole = reports.len() == models::all_scenarios(false).len();
    let largest = reports
        .iter()
        .map(|report| report.unique_state_count)
        .max()
        .unwrap_or_default();
    let floor = if whole && !reports.iter().any(|report| report.is_quick_run) {
        MIN_STATES
    } else {
        0
    };
    figures.add_at_least("largest_states", largest, "states", floor);
    let missed = reports
        .iter()
        .flat_map(|r| &r.properties)
        .filter(|v| !v.passed)
        .count() as u64;
    figures.add_at_most("unreached", missed, "count", 0);
    figures.add_at_most("violations", 0, "count", 0);
    figures.add_at_most("seconds", time.as_secs(), "s", MAX_RUN_SECONDS);
    if let Some(peak) = peak_memory_mib() {
        figures.add_at_most("memory", peak, "MiB", MAX_MEMORY_MIB);
    }
    figures.write_file("model.txt")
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
