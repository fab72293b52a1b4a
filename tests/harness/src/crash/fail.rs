//! Makes the k-th system call of a running node fail, or stall for ten seconds.
//!
//! After a failed write or sync, the node must exit within a second, report the cause and acknowledge nothing more. Its
//! folder must contain everything it acknowledged. While a sync stalls, the node must acknowledge nothing, and it must
//! resume afterwards. A node that cannot preallocate spare segments continues without them.

use std::collections::BTreeSet;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use test_support::free_ports;

use super::TIMEOUT;
use super::check::run_and_parse_json;
use super::node::{Command, EXIT_FAILED, EXIT_NOT_STARTED};
use super::store::Store;
use super::strace::{Injection, StoppedNode, TargetFiles, TracedNode, unavailable_reason};
use crate::random::Random;
use crate::report::Report;

/// The system call faults that are injected into a node that uses RocksDB. For each, the k-th call fails, for k up to
/// [`MAX_FAILING_CALL_NUMBER`].
const ROCKSDB_FAULTS: &[Injection] = &[
    injection("fdatasync", "error=EIO", TargetFiles::AllButSpares),
    injection("write", "error=ENOSPC", TargetFiles::LogFiles),
    injection("pwrite64", "error=EIO", TargetFiles::AllButSpares),
];
/// The faults that are injected with the segment store, which calls `fsync` on its folder when it switches segments.
const SEGMENT_FAULTS: &[Injection] = &[
    injection("fdatasync", "error=EIO", TargetFiles::AllButSpares),
    injection("pwrite64", "error=ENOSPC", TargetFiles::LogFiles),
    injection("pwrite64", "error=EIO", TargetFiles::AllButSpares),
    injection("fsync", "error=EIO", TargetFiles::AllButSpares),
];
/// An I/O error in `fsync`, which a node calls mostly at startup.
const STARTUP_FSYNC_FAULT: Injection = injection("fsync", "error=EIO", TargetFiles::AllButSpares);
/// The minimum number of `fsync` calls that a new node makes at startup.
const STARTUP_FSYNC_COUNT: u64 = 8;
/// Delays an `fdatasync` call by ten seconds. The call number is high enough that the node has finished starting.
const SYNC_STALL: Injection = Injection {
    call_number: 60,
    ..injection("fdatasync", "delay_enter=10s", TargetFiles::AllButSpares)
};

const MAX_FAILING_CALL_NUMBER: u64 = 50;
/// After this many runs, the next node starts with an empty folder.
const RUNS_PER_FOLDER: u64 = 5;
/// The maximum time from a failed call to the exit of the node.
const MAX_EXIT_MS: u64 = 1000;

const fn injection(
    syscall: &'static str,
    strace_fault: &'static str,
    target_files: TargetFiles,
) -> Injection {
    Injection {
        syscall,
        strace_fault,
        call_number: 1,
        target_files,
    }
}

pub(crate) fn run(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    if let Some(missing) = unavailable_reason() {
        report.record_skip(&format!("needs {missing}"));
        return Ok(());
    }

    // A `--quick` run fails only a few of the system calls, beginning with those that the node makes at startup.
    let each = report.round_count(MAX_FAILING_CALL_NUMBER, 5);
    let mut failed = 0;
    let mut stalled = 0;
    let mut slowest_exit_ms = 0;

    let kinds = if store.has_segments() {
        SEGMENT_FAULTS
    } else {
        ROCKSDB_FAULTS
    };
    for &kind in kinds {
        // With the smallest segment size, almost every command starts a new segment.
        let small_store =
            store.with_segment_bytes(if kind.syscall == "fsync" { 1024 } else { 8192 });
        let name = format!("{}-{:?}", kind.syscall, kind.target_files);
        let mut node = Node::new(report, small_store, &name)?;

        let mut starts = 0;
        for nth in 1..=each {
            let call_number = if each == MAX_FAILING_CALL_NUMBER {
                nth
            } else {
                nth * nth * 2 - 1
            };
            if nth % RUNS_PER_FOLDER == 0 {
                node = Node::new(report, small_store, &format!("{name}-{nth}"))?;
            }
            match node.test_failed_call(
                report,
                Injection {
                    call_number,
                    ..kind
                },
            )? {
                Some(exit) => {
                    slowest_exit_ms = slowest_exit_ms.max(exit.delay_ms);
                    failed += 1;
                    starts += u64::from(exit.code == EXIT_NOT_STARTED);
                }
                None => node = Node::new(report, small_store, &format!("{name}-{nth}-next"))?,
            }
        }
        report.print_progress(&format!(
            "{}: {each} calls failed, {starts} of them at startup",
            kind.syscall
        ));
    }

    let mut extra = 0;
    for call_number in 1..=if report.is_quick {
        2
    } else {
        STARTUP_FSYNC_COUNT
    } {
        let mut node = Node::new(
            report,
            store.with_segment_bytes(1024),
            &format!("start-{call_number}"),
        )?;
        let injection = Injection {
            call_number,
            ..STARTUP_FSYNC_FAULT
        };
        if let Some(exit) = node.test_failed_call(report, injection)? {
            slowest_exit_ms = slowest_exit_ms.max(exit.delay_ms);
            extra += 1;
        }
    }
    report.print_progress(&format!("fsync: {extra} calls failed"));

    // A stall takes ten seconds, and both stores share the code that waits for a sync, so `--quick` stalls only
    // RocksDB.
    let stalls = report.full_or_quick(5, u64::from(!store.has_segments()));
    for nth in 0..stalls {
        let mut node = Node::new(report, store, &format!("stall-{nth}"))?;
        let call_number = SYNC_STALL.call_number + random.below(100);
        stalled += u64::from(node.test_stalled_call(
            report,
            Injection {
                call_number,
                ..SYNC_STALL
            },
        )?);
    }

    if store.has_segments() {
        Node::new(report, store.with_segment_bytes(64 << 10), "spares")?
            .test_failing_spare_writes(report)?;
    }

    report
        .metrics
        .add_at_most("exit_worst_ms", slowest_exit_ms, "ms", MAX_EXIT_MS);
    let kinds = kinds.len() as u64;
    report
        .metrics
        .add_exactly("failed_calls", failed, "count", each * kinds);
    report
        .metrics
        .add_exactly("stalled_calls", stalled, "count", stalls);
    Ok(())
}

/// How a node has ended after a failed system call.
struct Exit {
    code: i32,
    /// The time from the failed call to the exit.
    delay_ms: u64,
}

/// A node's folder, and the commands that were acknowledged in it.
struct Node {
    store: Store,
    dir: PathBuf,
    port: u16,
    acked_commands: Vec<Command>,
    next: u64,
}

impl Node {
    fn new(report: &Report, store: Store, name: &str) -> Result<Self> {
        let port = free_ports(1)?;
        Ok(Self {
            store,
            dir: report.dir().join(name),
            port: *port.first().context("a port")?,
            acked_commands: Vec::new(),
            next: 1,
        })
    }

    fn start(&self, injection: Injection) -> Result<TracedNode> {
        TracedNode::start(self.store, &self.dir, self.port, self.next, injection)
    }

    /// If `is_ok` is false, records a fault of `kind` and keeps the node's folder for debugging. Returns `is_ok`.
    fn check(&self, report: &mut Report, is_ok: bool, kind: &'static str, what: &str) -> bool {
        if !is_ok {
            report.record_fault_of_kind(kind, what, Some(&self.dir));
        }
        is_ok
    }

    /// Makes every write to a spare (preallocated) segment fail, and checks that the node keeps acknowledging commands.
    fn test_failing_spare_writes(&mut self, report: &mut Report) -> Result<()> {
        let mut traced = self.start(injection(
            "write,pwrite64",
            "error=ENOSPC",
            TargetFiles::SpareSegments,
        ))?;
        let is_done = |traced: &mut TracedNode| {
            traced.acks().len() >= 300 && matches!(traced.first_injected_call(), Ok(Some(_)))
        };
        traced.wait_until(TIMEOUT, is_done);
        let has_continued = is_done(&mut traced);
        let ended = traced.stop()?;
        let what = "no space for spare segments";
        self.check_acks(report, &ended, what)?;
        if !has_continued || ended.injected_call.is_none() {
            let message = format!("{what}: {:?}: {}", ended.injected_call, ended.stderr);
            report.record_fault_of_kind("other_faults", &message, Some(&self.dir));
        }
        Ok(())
    }

    /// Runs the node with one failing system call. Returns how the node has ended, if all checks pass.
    fn test_failed_call(
        &mut self,
        report: &mut Report,
        injection: Injection,
    ) -> Result<Option<Exit>> {
        let mut traced = self.start(injection)?;
        traced.wait_until(TIMEOUT, |_| false);
        let ended = traced.stop()?;

        let what = format!(
            "{} {} {}",
            injection.syscall, injection.strace_fault, injection.call_number
        );
        let code = ended.status.and_then(|status| status.code());
        let mut right = self.check_acks(report, &ended, &what)?;
        let Some(injected) = &ended.injected_call else {
            let message = format!("{what}: never happened: {}", ended.stderr);
            report.record_fault_of_kind("other_faults", &message, Some(&self.dir));
            return Ok(None);
        };

        let what = format!("{what}: {}", injected.trace_line);
        let late = ended.exited_at_micros.saturating_sub(injected.start_us);
        let message = format!("{what}: still running after {late} µs");
        right &= self.check(report, ended.status.is_some(), "ended_late", &message);

        // Only one command is in flight. It may be acknowledged after the failed call only if it was already durable,
        // which is impossible if the failed call was part of writing that command. The first command is an exception,
        // because the node writes its cluster metadata at the same time.
        let is_first = !ended.acks.iter().any(|(_, at)| *at < injected.start_us);
        let in_flight = usize::from(!injected.is_entry_write() || is_first);
        let after: Vec<_> = ended
            .acks
            .iter()
            .filter(|(_, at)| *at > injected.start_us)
            .skip(in_flight)
            .collect();
        let count = after.len();
        let first = &after[..after.len().min(3)];
        let message = format!("{what}: {count} acknowledged, the first ones {first:?}");
        right &= self.check(report, count == 0, "acks_after_failure", &message);

        // A node's first `fsync` is on the parent of its data folder, so the error message may name the parent.
        let above = self.dir.parent().unwrap_or(&self.dir);
        let by_name = ended.stderr.contains(&*above.to_string_lossy())
            && ["Input/output error", "No space left"]
                .iter()
                .any(|why| ended.stderr.contains(why))
            && !ended.stderr.contains("panicked");
        // RocksDB's background threads may still run when the program exits, and abort because its globals are gone.
        let aborted = ended.stderr.contains("pthread lock: Invalid argument");
        if aborted {
            // RocksDB rarely aborts at exit, so a `--quick` run prints the abort but does not fail.
            report.print_progress(&format!("ABORTED on exit, {what}: {:?}", ended.stderr));
            report.add_fault_count("aborted_exits", u64::from(!report.is_quick));
        }
        let is_reported =
            by_name && (aborted || matches!(code, Some(EXIT_FAILED | EXIT_NOT_STARTED)));
        let message = format!("{what}: {:?}: {:?}", ended.status, ended.stderr);
        right &= self.check(report, is_reported, "nameless_refusals", &message);

        if !right {
            return Ok(None);
        }
        let code = code.or(aborted.then_some(EXIT_FAILED));
        let delay_ms = late.div_ceil(1000);
        Ok(code.map(|code| Exit { code, delay_ms }))
    }

    /// Runs the node with one stalled system call. Returns whether all checks pass.
    fn test_stalled_call(&mut self, report: &mut Report, injection: Injection) -> Result<bool> {
        let mut traced = self.start(injection)?;
        let length = 10_000_000;
        let has_resumed = |traced: &mut TracedNode| {
            let injected = traced.first_injected_call().ok().flatten();
            let last = traced.acks().last().map_or(0, |(_, at)| *at);
            injected.is_some_and(|injected| last > injected.start_us + length)
        };
        traced.wait_until(2 * TIMEOUT, has_resumed);
        let resumed = has_resumed(&mut traced);
        let ended = traced.stop()?;

        let what = format!("a stall at fdatasync {}", injection.call_number);
        let mut right = self.check_acks(report, &ended, &what)?;

        let injected = ended.injected_call.as_ref();
        let from = injected.map_or(0, |injected| injected.start_us);
        let in_flight = usize::from(injected.is_some_and(|call| !call.is_entry_write()));
        // The timestamps of strace and of the node come from the same clock. The last 100 ms of the stall are excluded,
        // to allow for the duration of the system call itself.
        let during = ended
            .acks
            .iter()
            .filter(|(_, at)| (from..from + length - 100_000).contains(at))
            .count()
            .saturating_sub(in_flight);
        let message = format!("{what}: {during} acks during it");
        right &= self.check(report, during == 0, "acks_after_failure", &message);

        let message = format!("{what}: did not resume: {injected:?} {}", ended.stderr);
        right &= self.check(report, resumed, "other_faults", &message);

        report.print_progress(&format!(
            "{what}: {} acknowledged, none during the stall",
            ended.acks.len()
        ));
        Ok(right)
    }

    /// Records the acknowledgements of a run, and checks that the folder contains all acknowledged commands.
    fn check_acks(&mut self, report: &mut Report, ended: &StoppedNode, what: &str) -> Result<bool> {
        self.acked_commands
            .extend(ended.acks.iter().map(|(command, _)| *command));
        // Skip the numbers of commands that were in flight, so that no number is used twice.
        self.next = self
            .acked_commands
            .last()
            .map_or(self.next, |last| last.n + 1)
            + 1000;
        let (kind, why) =
            match run_and_parse_json(self.store.command(&[], "commands", &self.dir)?)? {
                Err(died) => ("died", died),
                Ok(Err(why)) => ("wrong_refusals", why),
                Ok(Ok::<BTreeSet<Command>, String>(found)) => {
                    let is_lost = |command: &&Command| !found.contains(command);
                    let lost: Vec<_> = self.acked_commands.iter().filter(is_lost).collect();
                    if lost.is_empty() {
                        return Ok(true);
                    }
                    ("lost_acks", format!("{lost:?}"))
                }
            };
        report.record_fault_of_kind(kind, &format!("{what}: {why}"), Some(&self.dir));
        Ok(false)
    }
}
