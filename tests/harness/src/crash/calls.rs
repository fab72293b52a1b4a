//! Interrupts the same short run of a writer at each of its calls, on a disk where only a sync of the folder makes a
//! name durable. The run creates its folder, changes segments, takes snapshots, and reuses and deletes segments.
//!
//! - The power fails at each call, and again at each call of the start that follows. The folder must always open.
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

const RUN: [&str; 3] = ["--steps=16", "--batch=12", "--snapshot-every=6"];
/// A run whose writes span several pages. A later write to the same page would repair a failed sync by chance.
const LARGE_RUN: [&str; 4] = ["--steps=16", "--batch=100", "--full", "--snapshot-every=6"];

pub(crate) fn run(report: &mut Report, mut random: Random, store: Store) -> Result<()> {
    if let Some(missing) = mounts::missing(true) {
        report.skip(&format!("needs {missing}"));
        return Ok(());
    }
    // A start of RocksDB is slower and makes many more calls, so only some of them are interrupted.
    let (max_calls, max_start_calls) = match store.has_segments() {
        true => (report.rounds(1000, 12), report.form(1000, 1)),
        false => (report.rounds(100, 4), 1),
    };
    let point = report.dir().join("mnt");
    fs::create_dir_all(&point)?;
    let new = Folder {
        store: store.small(4096),
        disk: Disk::with_unordered_names(),
        expected: Expected::default(),
        point,
    };
    let seed = random.number();
    let mut complete = new.clone();
    complete.write(seed, &RUN)?;
    let (calls, reused) = (complete.disk.calls(), complete.disk.logs_reused());
    report.print(&format!(
        "the run makes {calls} calls, and reuses {reused} log files"
    ));

    let (mut cuts, mut right) = (0, 0);
    for call in random.spread(calls, max_calls) {
        let mut cut = new.clone();
        cut.disk.cut_after(call);
        cut.write(seed, &RUN)?;
        let what = format!("power lost at call {call}, {}", cut.lose(&mut random));
        let mut started = cut.clone();
        let mut is_right = started.reopens(report, &what)?;
        let start_calls = started.disk.calls() - cut.disk.calls();
        for call in random.spread(start_calls, max_start_calls) {
            let mut cut = cut.clone();
            cut.disk.cut_after(call);
            cut.write(seed, &["--steps=0"])?;
            let lost = cut.lose(&mut random);
            let what = format!("{what}, and at call {call} of the next start, {lost}");
            is_right &= cut.reopens(report, &what)?;
        }
        is_right &= cut.notices_missing_log(report, &what)?;
        cuts += 1;
        right += u64::from(is_right);
    }
    report.figures.exactly("calls_cut", right, "count", cuts);

    let (mut failed, mut right) = (0, 0);
    let store = store.small(64 << 10);
    let new = Folder { store, ..new };
    let mut complete = new.clone();
    complete.write(seed, &LARGE_RUN)?;
    for sync in random.spread(complete.disk.syncs(), max_calls) {
        let mut folder = new.clone();
        folder.disk.fail_sync(Some(sync));
        folder.write(seed, &LARGE_RUN)?;
        folder.disk.fail_sync(None);
        let acks = folder.expected.acks;
        let stderr = folder.write(seed, &["--steps=1", "--batch=1", "--killed"])?;
        let what = format!("sync {sync} failed");
        if folder.expected.acks == acks {
            report.fault_of("wrong_refusals", &format!("{what}: {stderr}"), None);
        }
        folder.disk.lose(Loss::All, &mut random);
        failed += 1;
        right += u64::from(folder.reopens(report, &format!("{what}, then the power"))?);
    }
    let figures = &mut report.figures;
    figures.exactly("syncs_failed", right, "count", failed);
    Ok(())
}

/// A simulated disk with one data folder, and the folder's expected contents.
#[derive(Clone)]
struct Folder {
    store: Store,
    disk: Disk,
    expected: Expected,
    point: PathBuf,
}

impl Folder {
    /// Mounts the disk while `work` uses the data folder.
    fn mounted<T>(&mut self, work: impl FnOnce(&Path, &mut Expected) -> Result<T>) -> Result<T> {
        let disk = Arc::new(Mutex::new(std::mem::take(&mut self.disk)));
        let mounted = Mounted::mount(Arc::clone(&disk), &self.point)?;
        let result = work(&self.point.join("node"), &mut self.expected)?;
        mounted.unmount()?;
        self.disk = std::mem::take(&mut lock(&disk));
        Ok(result)
    }

    /// Runs a writer until it ends or fails. Returns its standard error.
    fn write(&mut self, seed: u64, arguments: &[&str]) -> Result<String> {
        let store = self.store;
        self.mounted(|dir, expected| {
            let ended =
                Writer::start(store, dir, expected.clone(), seed, arguments)?.end(TIMEOUT)?;
            *expected = ended.expected;
            Ok(ended.stderr)
        })
    }

    fn lose(&mut self, random: &mut Random) -> String {
        let loss = Loss::KINDS[random.below(5) as usize];
        self.disk.lose(loss, random)
    }

    fn reopens(&mut self, report: &mut Report, what: &str) -> Result<bool> {
        let store = self.store;
        self.mounted(|dir, expected| {
            let is_consistent = check_consistent(report, expected, what);
            Ok(reopens(report, inspect(store, dir, 1)?, expected, dir, what) && is_consistent)
        })
    }

    /// Deletes the newest segment. The folder may then open only if the segment had no acknowledged data.
    fn notices_missing_log(&mut self, report: &mut Report, what: &str) -> Result<bool> {
        let store = self.store;
        // With RocksDB, the mark is not synced when a new log file starts.
        if !store.has_segments() || self.expected.acks == 0 {
            return Ok(true);
        }
        self.mounted(|dir, expected| {
            fs::remove_file(store.logs(dir)?.pop().context("no segment")?)?;
            let verdict = evaluate(inspect(store, dir, 1)?, expected, dir);
            let what = format!("{what}, newest segment deleted");
            Ok(record_verdict(report, &verdict, &what, dir))
        })
    }
}
