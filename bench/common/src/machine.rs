//! Records the machine, its fsync latency and the date of a measurement.

use std::fs::{self, File};
use std::io::Write as _;
use std::path::Path;
use std::process::Command;
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result};
use serde::{Deserialize, Serialize};

/// A description of the hardware and the build with which a benchmark ran.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Machine {
    /// The model name of the processor.
    pub cpu: String,
    /// The number of hardware threads that this process may use.
    pub cores: usize,
    /// The date of the measurement, in UTC.
    pub date: String,
    /// The median time to append 256 bytes to a file on the data disk and sync them, in microseconds (200 samples).
    pub fsync_us: u64,
    /// The git commit, with a `+` if there are uncommitted changes; `None` if git fails.
    pub commit: Option<String>,
    /// Whether this executable was built with optimizations.
    pub release: bool,
    /// The libraries in `LD_PRELOAD`, such as another allocator.
    #[serde(default)]
    pub preloaded: Option<String>,
}

impl Machine {
    /// Collects the description of the current machine. The fsync latency is measured in `folder`.
    pub fn detect(folder: &Path) -> Result<Self> {
        Ok(Self {
            cpu: cpu_model(),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            date: format_date(SystemTime::now()),
            fsync_us: measure_fsync_us(folder).context("cannot measure fsync")?,
            commit: git_commit(),
            release: !cfg!(debug_assertions),
            preloaded: std::env::var("LD_PRELOAD")
                .ok()
                .as_deref()
                .and_then(library_names),
        })
    }
}

impl std::fmt::Display for Machine {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let cpu = &self.cpu;
        let cores = self.cores;
        let date = &self.date;
        let fsync_us = self.fsync_us;
        let commit = self.commit.as_deref().unwrap_or("unknown");
        let profile = if self.release {
            ""
        } else {
            ", NOT OPTIMIZED: build it with --release"
        };
        write!(
            f,
            "{cpu}, {cores} cores, {date}, fdatasync {fsync_us} µs, commit {commit}{profile}"
        )?;
        self.preloaded
            .iter()
            .try_for_each(|names| write!(f, ", with {names}"))
    }
}

/// Returns the file names in a value of `LD_PRELOAD`.
fn library_names(preloaded: &str) -> Option<String> {
    let paths = preloaded
        .split([':', ' '])
        .filter_map(|path| Path::new(path).file_name()?.to_str());
    let names = paths.collect::<Vec<_>>().join(" ");
    (!names.is_empty()).then_some(names)
}

fn cpu_model() -> String {
    let info = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = info.lines().find(|line| line.starts_with("model name"));
    let name = model
        .and_then(|line| line.split_once(':'))
        .map(|(_, name)| name.trim().to_owned());
    name.unwrap_or_else(|| std::env::consts::ARCH.to_owned())
}

fn measure_fsync_us(folder: &Path) -> Result<u64> {
    let path = folder.join("fsync");
    let mut file = File::create(&path)?;
    let mut times = Vec::new();
    for _ in 0..200 {
        let before = Instant::now();
        file.write_all(&[0x5a; 256])?;
        file.sync_data()?;
        times.push(before.elapsed().as_micros() as u64);
    }
    fs::remove_file(path)?;
    times.sort_unstable();
    Ok(times[times.len() / 2])
}

fn git_commit() -> Option<String> {
    let git = |args: &[&str]| {
        let output = Command::new("git")
            .args(args)
            .current_dir(env!("CARGO_MANIFEST_DIR"))
            .output()
            .ok()?;
        let text = String::from_utf8(output.stdout).ok()?;
        output.status.success().then(|| text.trim().to_owned())
    };
    let commit = git(&["rev-parse", "--short", "HEAD"])?;
    let changed =
        git(&["status", "--porcelain", "--untracked-files=no"]).is_some_and(|s| !s.is_empty());
    Some(if changed { commit + "+" } else { commit })
}

/// Formats a time as `YYYY-MM-DD` in UTC (Howard Hinnant's civil_from_days).
fn format_date(time: SystemTime) -> String {
    let days = time
        .duration_since(UNIX_EPOCH)
        .map_or(0, |d| d.as_secs() / 86_400)
        + 719_468;
    let era = days / 146_097;
    let day_of_era = days % 146_097;
    let year_of_era =
        (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    let month = if month_from_march < 10 {
        month_from_march + 3
    } else {
        month_from_march - 9
    };
    let year = era * 400 + year_of_era + u64::from(month <= 2);
    format!("{year:04}-{month:02}-{day:02}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn preloaded_libraries_are_listed_without_folders() {
        assert_eq!(library_names(""), None);
        assert_eq!(
            library_names("/usr/lib/liba.so.4:/lib/libb.so"),
            Some("liba.so.4 libb.so".to_owned())
        );
    }

    #[test]
    fn dates_include_leap_days_and_year_ends() {
        let day = |days: u64| format_date(UNIX_EPOCH + Duration::from_secs(days * 86_400 + 86_399));
        assert_eq!(day(0), "1970-01-01");
        assert_eq!(day(11_016), "2000-02-29");
        assert_eq!(day(20_453), "2025-12-31");
        assert_eq!(day(20_454), "2026-01-01");
    }
}
