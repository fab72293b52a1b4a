//! Reads the resource usage of the measured processes and of the whole machine from /proc.
//!
//! The CPU time of a process is exact, but the kernel samples the machine's total only at each clock tick. The CPU time
//! of unrelated ("foreign") processes is therefore accurate to a few hundredths of a CPU core. It includes the work
//! that kernel threads do for the benchmark's writes.

use std::fs;
use std::time::Instant;

use anyhow::{Context as _, Result};

use crate::{ClientLocation, Measurement, ProcessCost, Row, Workload};

/// The cumulative resource usage of the measured processes and of the machine, at one moment.
#[derive(Debug)]
pub struct UsageSample {
    taken_at: Instant,
    /// The total CPU time that all processes on the machine have used, in microseconds.
    busy_us: u64,
    /// The CPU time that the hypervisor gave to other virtual machines, in microseconds.
    steal_time_us: u64,
    /// The CPU time of the process that takes the sample, or 0 if that process is itself one of the measured processes.
    sampler_cpu_us: u64,
    processes: Vec<ProcessUsage>,
}

impl UsageSample {
    /// Reads the usage of the processes `pids`. The calling process is never counted as an unrelated process.
    pub fn take(pids: &[u32]) -> Result<Self> {
        let taken_at = Instant::now();
        let machine = parse_machine_cpu(&read_proc_file("/proc/stat")?);
        let (busy_us, steal_time_us) = machine.context("/proc/stat has an unexpected format")?;
        let own = std::process::id();
        let processes = pids.iter().map(|pid| ProcessUsage::read(*pid));
        Ok(Self {
            taken_at,
            busy_us,
            steal_time_us,
            sampler_cpu_us: if pids.contains(&own) {
                0
            } else {
                process_cpu_us(own)?
            },
            processes: processes.collect::<Result<_>>()?,
        })
    }

    /// Computes the result of a measurement that ran from this sample to the sample `end`. The processes are listed in
    /// the order passed to [`take`](Self::take). The caller fills in their names, roles and log writes.
    pub fn build_row(
        &self,
        end: &Self,
        at: ClientLocation,
        workload: Workload,
        measured: Measurement,
    ) -> Row {
        let commits = measured.commits.max(1) as f64;
        // The context switches of a thread are no longer counted after it exits, so a count can decrease.
        let growth = |before: u64, after: u64| after.saturating_sub(before) as f64;
        let cost = |(before, after): (&ProcessUsage, &ProcessUsage)| ProcessCost {
            cpu_us_per_commit: growth(before.cpu_us, after.cpu_us) / commits,
            voluntary_switches_per_commit: growth(
                before.voluntary_switches,
                after.voluntary_switches,
            ) / commits,
            involuntary_switches_per_commit: growth(
                before.involuntary_switches,
                after.involuntary_switches,
            ) / commits,
            disk_bytes_per_commit: growth(before.disk_bytes_written, after.disk_bytes_written)
                / commits,
            ..ProcessCost::default()
        };

        let processes: Vec<_> = self
            .processes
            .iter()
            .zip(&end.processes)
            .map(cost)
            .collect();

        let cpu_us_per_commit: f64 = processes.iter().map(|cost| cost.cpu_us_per_commit).sum();
        let own_us = cpu_us_per_commit * commits + growth(self.sampler_cpu_us, end.sampler_cpu_us);
        let elapsed_us = (end.taken_at - self.taken_at).as_secs_f64() * 1e6;
        Row {
            operation: workload.operation,
            at,
            clients: workload.clients,
            in_flight: workload.in_flight,
            rate: workload.rate,
            payload: workload.payload,
            commits_per_s: (measured.commits as f64 / measured.seconds) as u64,
            cpu_us_per_commit,
            foreign_cores: (growth(self.busy_us, end.busy_us) - own_us).max(0.0) / elapsed_us,
            stolen_cores: growth(self.steal_time_us, end.steal_time_us) / elapsed_us,
            processes,
            measured,
        }
    }
}

/// The resources that a process has used since it started.
#[derive(Debug, Default)]
struct ProcessUsage {
    /// User and system time of all threads.
    cpu_us: u64,
    /// Context switches because a thread blocked.
    voluntary_switches: u64,
    /// Context switches because a thread was preempted.
    involuntary_switches: u64,
    /// Bytes written to disk, in whole pages.
    disk_bytes_written: u64,
}

impl ProcessUsage {
    fn read(pid: u32) -> Result<Self> {
        let mut usage = Self {
            cpu_us: process_cpu_us(pid)?,
            disk_bytes_written: read_proc_field(&format!("/proc/{pid}/io"), "write_bytes:")?,
            ..Self::default()
        };
        // The status file of the process counts only the context switches of the main thread.
        let tasks = format!("/proc/{pid}/task");
        for task in fs::read_dir(&tasks).context(tasks)?.flatten() {
            // The thread may have exited since the folder was listed.
            let status = fs::read_to_string(task.path().join("status")).unwrap_or_default();
            usage.voluntary_switches +=
                parse_field(&status, "voluntary_ctxt_switches:").unwrap_or(0);
            usage.involuntary_switches +=
                parse_field(&status, "nonvoluntary_ctxt_switches:").unwrap_or(0);
        }
        Ok(usage)
    }
}

/// Parses /proc/stat, and returns the machine's busy CPU time and its steal time, in microseconds.
fn parse_machine_cpu(stat: &str) -> Option<(u64, u64)> {
    let fields = stat
        .lines()
        .next()?
        .strip_prefix("cpu ")?
        .split_whitespace();
    let ticks: Vec<u64> = fields.map_while(|field| field.parse().ok()).collect();
    let [user, nice, system, _idle, _iowait, irq, softirq, stolen, ..] = ticks[..] else {
        return None;
    };
    Some((
        ticks_to_us(user + nice + system + irq + softirq),
        ticks_to_us(stolen),
    ))
}

/// Returns the user and system time that a process has used so far.
fn process_cpu_us(pid: u32) -> Result<u64> {
    let path = format!("/proc/{pid}/stat");
    let ticks = parse_process_ticks(&read_proc_file(&path)?);
    ticks
        .map(ticks_to_us)
        .with_context(|| format!("{path} has an unexpected format"))
}

fn parse_process_ticks(stat: &str) -> Option<u64> {
    // The process name, in parentheses, can contain any character. utime and stime are fields 14 and 15.
    let (_, rest) = stat.rsplit_once(") ")?;
    let mut fields = rest.split(' ').skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    Some(user + system)
}

fn ticks_to_us(ticks: u64) -> u64 {
    ticks * 1_000_000 / rustix::param::clock_ticks_per_second()
}

/// Returns the number on the line that starts with `name` in a file such as /proc/self/status.
pub fn read_proc_field(path: &str, name: &str) -> Result<u64> {
    parse_field(&read_proc_file(path)?, name)
        .with_context(|| format!("{path} does not contain {name}"))
}

fn parse_field(text: &str, name: &str) -> Option<u64> {
    let value = text.lines().find_map(|line| line.strip_prefix(name))?;
    value.split_whitespace().next()?.parse().ok()
}

fn read_proc_file(path: &str) -> Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {path}"))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn proc_files_are_parsed() {
        let stat = "7 (a) b) c) S 1 7 7 0 -1 4194560 5 0 0 0 30 12 900 800 20 0 9 0 5 1 2";
        assert_eq!(parse_process_ticks(stat), Some(42));
        assert_eq!(parse_process_ticks("7 (short) S 1"), None);
        let status = "Name:\tx\nvoluntary_ctxt_switches:\t31\nnonvoluntary_ctxt_switches:\t4\n";
        assert_eq!(parse_field(status, "voluntary_ctxt_switches:"), Some(31));
        assert_eq!(parse_field(status, "nonvoluntary_ctxt_switches:"), Some(4));
        let machine = "cpu  100 20 30 999 999 4 6 40 7 7\ncpu0 1 1 1 1 1 1 1 1 1 1\n";
        let expected = (ticks_to_us(160), ticks_to_us(40));
        assert_eq!(parse_machine_cpu(machine), Some(expected));
        assert_eq!(parse_machine_cpu("cpu  1 2\n"), None);
    }

    #[test]
    #[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: /proc")]
    fn cpu_time_is_measured_and_divided_by_the_commits() {
        let pids = [std::process::id()];
        let start = UsageSample::take(&pids).unwrap();
        // Other processes may get most of the CPU, so the loop is limited by CPU time, not by elapsed time.
        let used_us = || process_cpu_us(pids[0]).unwrap() - start.processes[0].cpu_us;
        while used_us() < 100_000 && start.taken_at.elapsed() < Duration::from_secs(60) {}
        std::thread::sleep(Duration::from_millis(5));
        let mut end = UsageSample::take(&pids).unwrap();
        assert!(end.busy_us > start.busy_us && end.processes[0].voluntary_switches >= 1);
        assert!(end.processes[0].cpu_us >= start.processes[0].cpu_us + 100_000);

        end.taken_at = start.taken_at + Duration::from_millis(500);
        end.busy_us = start.busy_us + 750_000;
        end.processes[0].cpu_us = start.processes[0].cpu_us + 500_000;
        let measured = Measurement {
            commits: 1_000,
            seconds: 0.5,
            ..Measurement::default()
        };
        let row = start.build_row(&end, ClientLocation::Leader, Workload::default(), measured);
        assert_eq!((row.commits_per_s, row.cpu_us_per_commit), (2_000, 500.0));
        assert_eq!(row.foreign_cores, 0.5);
    }
}
