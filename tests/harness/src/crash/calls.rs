//! Interrupts the same short write sequence at each of its file system calls, on a disk where a file name is durable
//! only after its folder is synced. The sequence creates the folder, switches segments, takes snapshots, and reuses and
//! deletes segments.
//!
//! - The power fails at each call, and again at each call of the following restart. The folder must always open.
//! - Each sync fails, and leaves its data readable but not durable. A second writer acknowledges more entries, and then
//!   the power fails. Everything that the second writer found must still be there.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, Result};
use processes::lock;

use super::check::inspect;
use super::disk::{DataLoss, Disk};
use super::fuse::MountedDisk;
use super::store::Store;
use super::verdict::evaluate;
use super::watch::{Expected, Writer};
use super::{TIMEOUT, check_no_mismatch, check_open, mounts, record_if_faulty};
use crate::random::Random;
use crate::report::Report;

const WRITER_ARGS: [&str; 3] = ["--steps=16", "--batch=12", "--snapshot-every=6"];
/// The arguments that make the writer process write batches that span several pages. With smaller batches, a later
/// write to the same page could hide a failed sync.
const LARGE_WRITER_ARGS: [&str; 4] = ["--steps=16", "--batch=100", "--full", "--snapshot-every=6"];

pub(crate) fn run(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    if let Some(missing) = mounts::unavailable_reason(true) {
        report.record_skip(&format!("needs {missing}"));
        return Ok(());
    }
    // Opening RocksDB is slower and takes many more file system calls, so with RocksDB only some of the calls are
    // interrupted.
    let (max_calls, max_start_calls) = if store.has_segments() {
        (report.round_count(1000, 12), report.full_or_quick(1000, 1))
    } else {
        (report.round_count(100, 4), 1)
    };
    let mount_point = report.dir().join("mnt");
    fs::create_dir_all(&mount_point)?;
    let new = SimulatedFolder {
        store: store.with_segment_bytes(4096),
        disk: Disk::with_unordered_names(),
        expected_contents: Expected::default(),
        mount_point,
    };
    let seed = random.next_u64();
    let mut complete = new.clone();
    complete.run_writer(seed, &WRITER_ARGS)?;
    let calls = complete.disk.call_count();
    let reused = complete.disk.reused_log_count();
    report.print_progress(&format!(
        "the run makes {calls} calls, and reuses {reused} log files"
    ));

    let mut cuts = 0_u64;
    let mut right = 0;
    for call in random.sample_evenly(calls, max_calls) {
        let mut crashed = new.clone();
        crashed.disk.power_off_after_calls(call);
        crashed.run_writer(seed, &WRITER_ARGS)?;
        let what = format!(
            "power lost at call {call}, {}",
            crashed.apply_power_loss(&mut random)
        );
        let mut started = crashed.clone();
        let mut is_right = started.check_reopen(report, &what)?;
        let start_calls = started.disk.call_count() - crashed.disk.call_count();
        for call in random.sample_evenly(start_calls, max_start_calls) {
            let mut crashed = crashed.clone();
            crashed.disk.power_off_after_calls(call);
            crashed.run_writer(seed, &["--steps=0"])?;
            let lost = crashed.apply_power_loss(&mut random);
            let what = format!("{what}, and at call {call} of the next start, {lost}");
            is_right &= crashed.check_reopen(report, &what)?;
        }
        is_right &= crashed.check_missing_segment(report, &what)?;
        cuts += 1;
        right += u64::from(is_right);
    }
    report
        .metrics
        .add_exactly("calls_cut", right, "count", cuts.max(1));

    let mut failed = 0_u64;
    let mut right = 0;
    let store = store.with_segment_bytes(64 << 10);
    let new = SimulatedFolder { store, ..new };
    let mut complete = new.clone();
    complete.run_writer(seed, &LARGE_WRITER_ARGS)?;
    for sync in random.sample_evenly(complete.disk.sync_count(), max_calls) {
        let mut folder = new.clone();
        folder.disk.set_failing_sync(Some(sync));
        folder.run_writer(seed, &LARGE_WRITER_ARGS)?;
        folder.disk.set_failing_sync(None);
        let acks = folder.expected_contents.acks;
        let stderr = folder.run_writer(seed, &["--steps=1", "--batch=1", "--killed"])?;
        let what = format!("sync {sync} failed");
        if folder.expected_contents.acks == acks {
            report.record_fault_of_kind("wrong_refusals", &format!("{what}: {stderr}"), None);
        }
        folder.disk.apply_power_loss(DataLoss::All, &mut random);
        failed += 1;
        right += u64::from(folder.check_reopen(report, &format!("{what}, then the power"))?);
    }
    let figures = &mut report.metrics;
    figures.add_exactly("syncs_failed", right, "count", failed.max(1));
    Ok(())
}

/// A simulated disk with one data folder, and the folder's expected contents.
#[derive(Clone)]
struct SimulatedFolder {
    store: Store,
    disk: Disk,
    expected_contents: Expected,
    mount_point: PathBuf,
}

impl SimulatedFolder {
    /// Mounts the disk, runs `work` on the data folder, and unmounts the disk.
    fn with_mounted_disk<T>(
        &mut self,
        work: impl FnOnce(&Path, &mut Expected) -> Result<T>,
    ) -> Result<T> {
        let disk = Arc::new(Mutex::new(std::mem::take(&mut self.disk)));
        let mounted = MountedDisk::mount(Arc::clone(&disk), &self.mount_point)?;
        let result = work(&self.mount_point.join("node"), &mut self.expected_contents)?;
        mounted.unmount()?;
        self.disk = std::mem::take(&mut lock(&disk));
        Ok(result)
    }

    /// Runs a process that writes to the store until the process exits or fails. Returns its standard error.
    fn run_writer(&mut self, seed: u64, arguments: &[&str]) -> Result<String> {
        let store = self.store;
        self.with_mounted_disk(|dir, expected| {
            let ended = Writer::start(store, dir, expected.clone(), seed, arguments)?
                .wait_for_exit(TIMEOUT)?;
            *expected = ended.expected;
            Ok(ended.stderr)
        })
    }

    fn apply_power_loss(&mut self, random: &mut Random) -> String {
        let loss = DataLoss::KINDS[random.below(5) as usize];
        self.disk.apply_power_loss(loss, random)
    }

    fn check_reopen(&mut self, report: &mut Report, what: &str) -> Result<bool> {
        let store = self.store;
        self.with_mounted_disk(|dir, expected| {
            let is_consistent = check_no_mismatch(report, expected, what);
            Ok(check_open(report, inspect(store, dir, 1)?, expected, dir, what) && is_consistent)
        })
    }

    /// Deletes the newest log segment, and checks that the store detects the loss. The store may open only if the
    /// segment held no acknowledged data.
    fn check_missing_segment(&mut self, report: &mut Report, what: &str) -> Result<bool> {
        let store = self.store;
        // With RocksDB, the durability mark (the file that records how much of the log is synced) is not synced when a
        // new log file is created.
        if !store.has_segments() || self.expected_contents.acks == 0 {
            return Ok(true);
        }
        self.with_mounted_disk(|dir, expected| {
            fs::remove_file(store.log_files(dir)?.pop().context("no segment")?)?;
            let verdict = evaluate(inspect(store, dir, 1)?, expected, dir);
            let what = format!("{what}, newest segment deleted");
            Ok(record_if_faulty(report, &verdict, &what, dir))
        })
    }
}
