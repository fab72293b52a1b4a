//! Tests power losses that discard some or all unsynced data, on one node or on three at once.
//!
//! The writers use a simulated disk, which loses power at a chosen call: during a write, between a write and its sync,
//! while the folder is being created, or during recovery from the previous power loss. On every other disk, a
//! directory entry is durable only after its folder is synced.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use processes::lock;

use super::check::inspect;
use super::disk::{DataLoss, Disk};
use super::fuse::MountedDisk;
use super::mounts;
use super::store::Store;
use super::watch::{Expected, Writer};
use super::{TIMEOUT, check_no_mismatch, check_open};
use crate::random::Random;
use crate::report::Report;

/// After this many power losses, the next round starts with an empty disk.
const RUNS_PER_FOLDER: u64 = 5;
/// How long the writers may run. If the file system call chosen for the power loss has not happened by then, the power
/// is cut anyway.
const MAX_TIME_TO_POWER_LOSS: Duration = Duration::from_secs(4);

/// If `lie` is true, the disk ignores syncs. This shows that the test detects a store that does not sync.
pub(crate) fn run(report: &mut Report, random: Random, store: Store, lie: bool) -> Result<()> {
    let rounds = report.round_count(if lie { 10 } else { 50 }, 10);
    if let Some(missing) = mounts::unavailable_reason(true) {
        report.record_skip(&format!("needs {missing}"));
        return Ok(());
    }
    let opened = PowerLossTest::new(report, random, store, lie)?.run_rounds(rounds)?;
    report
        .metrics
        .add_exactly("unsynced_opened", opened, "count", rounds);
    Ok(())
}

struct PowerLossTest<'r> {
    report: &'r mut Report,
    random: Random,
    store: Store,
    ignores_syncs: bool,
    disk: Arc<Mutex<Disk>>,
    /// Whether the writers use batches of the maximum size, so that log files are reused.
    uses_full_batches: bool,
    expected_per_node: Vec<Expected>,
}

impl<'r> PowerLossTest<'r> {
    fn new(
        report: &'r mut Report,
        random: Random,
        store: Store,
        ignores_syncs: bool,
    ) -> Result<Self> {
        let mount_point = report.dir().join("mnt");
        fs::create_dir_all(&mount_point)
            .with_context(|| format!("create {}", mount_point.display()))?;
        Ok(Self {
            report,
            random,
            store,
            ignores_syncs,
            disk: Arc::default(),
            uses_full_batches: false,
            expected_per_node: Vec::new(),
        })
    }

    fn run_rounds(&mut self, rounds: u64) -> Result<u64> {
        let mount_point = self.report.dir().join("mnt");
        let mut opened = 0;
        let mut reused = 0;
        let mut is_intact = false;
        for round in 1..=rounds {
            if !is_intact || round % RUNS_PER_FOLDER == 1 {
                reused += lock(&self.disk).reused_log_count();
                *lock(&self.disk) = match self.random.below(2) {
                    0 => Disk::default(),
                    _ => Disk::with_unordered_names(),
                };
                self.store = self.store.with_random_segment_size(&mut self.random);
                self.uses_full_batches = (round / RUNS_PER_FOLDER) % 3 == 1;
                let count = if (round / RUNS_PER_FOLDER).is_multiple_of(2) {
                    1
                } else {
                    3
                };
                self.expected_per_node = vec![Expected::default(); count];
            }

            let mounted = MountedDisk::mount(Arc::clone(&self.disk), &mount_point)?;
            let calls = self.write_until_power_loss(&mount_point, &mounted)?;
            mounted.unmount()?;
            let loss = DataLoss::KINDS[self.random.below(5) as usize];
            let lost = lock(&self.disk).apply_power_loss(loss, &mut self.random);

            let mounted = MountedDisk::mount(Arc::clone(&self.disk), &mount_point)?;
            is_intact = self.check_all_folders(&mount_point, round, &lost)?;
            mounted.unmount()?;
            opened += u64::from(is_intact);

            let ends: Vec<_> = self
                .expected_per_node
                .iter()
                .map(|expected| expected.acked.last_index())
                .collect();
            self.report.print_progress(&format!(
                "{round} of {rounds}: power lost at call {calls} of {} nodes; {lost}; {}, ending at {ends:?}",
                self.expected_per_node.len(),
                if is_intact { "opened" } else { "FAILED THE CHECK" },
            ));
        }

        reused += lock(&self.disk).reused_log_count();
        self.report
            .print_progress(&format!("{reused} log files were written over old ones"));
        Ok(opened)
    }

    /// Runs all writer processes until the simulated power loss. Returns the number of file system calls after which
    /// the power loss was scheduled.
    fn write_until_power_loss(&mut self, mount_point: &Path, mounted: &MountedDisk) -> Result<u64> {
        // Some power losses come early, while a folder is created or recovered.
        let within = match self.random.below(3) {
            0 => 60,
            1 => 500,
            // Allow more calls before the power loss, so that the large writes make the store reuse old log files.
            _ if self.uses_full_batches => 20_000,
            _ => 5000,
        };
        let calls = 1 + self
            .random
            .below(within * self.expected_per_node.len() as u64);
        {
            let mut disk = mounted.lock_disk();
            disk.power_off_after_calls(calls);
            if self.ignores_syncs {
                disk.ignore_syncs();
            }
        }

        let mut writers = Vec::new();
        for (node, expected) in (1..).zip(&self.expected_per_node) {
            let seed = self.random.next_u64();
            let own = format!("--node={node}");
            let mut arguments = vec![own.as_str()];
            if self.uses_full_batches {
                arguments.push("--full");
            }
            let dir = mount_point.join(node.to_string());
            let writer = Writer::start(self.store, &dir, expected.clone(), seed, &arguments)?;
            writers.push(writer);
        }

        let started = Instant::now();
        while !mounted.lock_disk().is_powered_off() {
            if started.elapsed() > MAX_TIME_TO_POWER_LOSS {
                mounted.lock_disk().power_off();
            }
            thread::sleep(Duration::from_millis(1));
        }

        // Give a faulty store time to acknowledge a write that has just failed.
        thread::sleep(Duration::from_millis(20));
        writers.iter().for_each(Writer::kill);
        for (writer, expected) in writers.into_iter().zip(&mut self.expected_per_node) {
            *expected = writer.wait_for_exit(TIMEOUT)?.expected;
        }
        Ok(calls)
    }

    fn check_all_folders(&mut self, mount_point: &Path, round: u64, lost: &str) -> Result<bool> {
        let mut all = true;
        for (node, expected) in (1..).zip(&mut self.expected_per_node) {
            let dir = mount_point.join(node.to_string());
            let what = format!("round {round}, node {node}, {lost}");
            all &= check_no_mismatch(self.report, expected, &what);
            let found = inspect(self.store, &dir, node)?;
            all &= check_open(self.report, found, expected, &dir, &what);
        }
        Ok(all)
    }
}
