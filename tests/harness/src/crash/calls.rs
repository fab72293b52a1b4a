//! Interrupts the same short write sequence at each of its file system calls, on a disk where a file name is durable
//! only after its folder is synced. The sequence creates the folder, switches segments, takes snapshots, and reuses and
//! deletes segments.
//!
//! - The power fails at each call, and again at each call of the following restart. The folder must always open.
//! - Each sync fails, and leaves its data readable but not durable. A second writer acknowledges more, and then the
//!   power fails. Everything that the second writer found must still be there.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use anyhow::{Context as _, Result};
use processes::lock;

use super::check::inspect;
use super::disk::{Disk, Loss};
use super::fuse::Mounted;
use super::store::Store;
use super::verdict::evaluate;
use super::watch::{Expected, Writer};
use super::{TIMEOUT, check_consistent, mounts, record_verdict, reopens};
use crate::random::Random;
use crate::report::Report;

const WRITER_ARGS: [&str; 3] = ["--steps=16", "--batch=12", "--snapshot-every=6"];
/// Writer arguments for writes that span several pages. Otherwise a later write to the same page could hide a failed
/// sync.
const LARGE_WRITER_ARGS: [&str; 4] = ["--steps=16", "--batch=100", "--full", "--snapshot-every=6"];

pub(crate) fn run(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    if let Some(missing) = mounts::unavailable_reason(true) {
        report.skip(&format!("needs {missing}"));
        return Ok(());
    }
    // Opening RocksDB is slower and takes many more calls, so only some of the calls are interrupted.
    let (max_calls, max_start_calls) = match store.has_segments() {
        true => (report.rounds(1000, 12), report.full_or_quick(1000, 1)),
        false => (report.rounds(100, 4), 1),
    };
    let mount_point = report.dir().join("mnt");
    fs::create_dir_all(&mount_point)?;
    let new = Folder {
        store: store.with_segment_bytes(4096),
        disk: Disk::with_unordered_names(),
        expected: Expected::default(),
        mount_point,
    };
    let seed = random.number();
    let mut complete = new.clone();
    complete.write(seed, &WRITER_ARGS)?;
    let (calls, reused) = (complete.disk.calls(), complete.disk.logs_reused());
    report.print(&format!(
        "the run makes {calls} calls, and reuses {reused} log files"
    ));

    let (mut cuts, mut right) = (0, 0);
    for call in random.sample_evenly(calls, max_calls) {
        let mut crashed = new.clone();
        crashed.disk.power_off_after(call);
        crashed.write(seed, &WRITER_ARGS)?;
        let what = format!(
            "power lost at call {call}, {}",
            crashed.apply_power_loss(&mut random)
        );
        let mut started = crashed.clone();
        let mut is_right = started.reopens(report, &what)?;
        let start_calls = started.disk.calls() - crashed.disk.calls();
        for call in random.sample_evenly(start_calls, max_start_calls) {
            let mut crashed = crashed.clone();
            crashed.disk.power_off_after(call);
            crashed.write(seed, &["--steps=0"])?;
            let lost = crashed.apply_power_loss(&mut random);
            let what = format!("{what}, and at call {call} of the next start, {lost}");
            is_right &= crashed.reopens(report, &what)?;
        }
        is_right &= crashed.detects_missing_log(report, &what)?;
        cuts += 1;
        right += u64::from(is_right);
    }
    report
        .figures
        .add_exactly("calls_cut", right, "count", cuts);

    let (mut failed, mut right) = (0, 0);
    let store = store.with_segment_bytes(64 << 10);
    let new = Folder { store, ..new };
    let mut complete = new.clone();
    complete.write(seed, &LARGE_WRITER_ARGS)?;
    for sync in random.sample_evenly(complete.disk.syncs(), max_calls) {
        let mut folder = new.clone();
        folder.disk.fail_sync(Some(sync));
        folder.write(seed, &LARGE_WRITER_ARGS)?;
        folder.disk.fail_sync(None);
        let acks = folder.expected.acks;
        let stderr = folder.write(seed, &["--steps=1", "--batch=1", "--killed"])?;
        let what = format!("sync {sync} failed");
        if folder.expected.acks == acks {
            report.fault_of_kind("wrong_refusals", &format!("{what}: {stderr}"), None);
        }
        folder.disk.apply_power_loss(Loss::All, &mut random);
        failed += 1;
        right += u64::from(folder.reopens(report, &format!("{what}, then the power"))?);
    }
    let figures = &mut report.figures;
    figures.add_exactly("syncs_failed", right, "count", failed);
    Ok(())
}

/// A simulated disk with one data folder, and the folder's expected contents.
#[derive(Clone)]
struct Folder {
    store: Store,
    disk: Disk,
    expected: Expected,
    mount_point: PathBuf,
}

impl Folder {
    /// Mounts the disk, runs `work` on the data folder, and unmounts the disk.
    fn with_mounted_disk<T>(
        &mut self,
        work: impl FnOnce(&Path, &mut Expected) -> Result<T>,
    ) -> Result<T> {
        let disk = Arc::new(Mutex::new(std::mem::take(&mut self.disk)));
        let mounted = Mounted::mount(Arc::clone(&disk), &self.mount_point)?;
        let result = work(&self.mount_point.join("node"), &mut self.expected)?;
        mounted.unmount()?;
        self.disk = std::mem::take(&mut lock(&disk));
        Ok(result)
    }

    /// Runs a writer until it ends or fails. Returns its standard error.
    fn write(&mut self, seed: u64, arguments: &[&str]) -> Result<String> {
        let store = self.store;
        self.with_mounted_disk(|dir, expected| {
            let ended =
                Writer::start(store, dir, expected.clone(), seed, arguments)?.end(TIMEOUT)?;
            *expected = ended.expected;
            Ok(ended.stderr)
        })
    }

    fn apply_power_loss(&mut self, random: &mut Random) -> String {
        let loss = Loss::KINDS[random.below(5) as usize];
        self.disk.apply_power_loss(loss, random)
    }

    fn reopens(&mut self, report: &mut Report, what: &str) -> Result<bool> {
        let store = self.store;
        self.with_mounted_disk(|dir, expected| {
            let is_consistent = check_consistent(report, expected, what);
            Ok(reopens(report, inspect(store, dir, 1)?, expected, dir, what) && is_consistent)
        })
    }

    /// Deletes the newest segment. The folder may then open only if the segment had no acknowledged data.
    fn detects_missing_log(&mut self, report: &mut Report, what: &str) -> Result<bool> {
        let store = self.store;
        // With RocksDB, the mark file is not synced when a new log file is created.
        if !store.has_segments() || self.expected.acks == 0 {
            return Ok(true);
        }
        self.with_mounted_disk(|dir, expected| {
            fs::remove_file(store.log_files(dir)?.pop().context("no segment")?)?;
            let verdict = evaluate(inspect(store, dir, 1)?, expected, dir);
            let what = format!("{what}, newest segment deleted");
            Ok(record_verdict(report, &verdict, &what, dir))
        })
    }
}
