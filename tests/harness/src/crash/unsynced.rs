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
use super::disk::{Disk, Loss};
use super::fuse::Mounted;
use super::mounts;
use super::store::Store;
use super::watch::{Expected, Writer};
use super::{TIMEOUT, check_consistent, reopens};
use crate::random::Random;
use crate::report::Report;

/// After this many power losses, the next round starts with an empty disk.
const RUNS_PER_FOLDER: u64 = 5;
/// The power is cut after this time if the chosen call has not been reached.
const MAX_UPTIME: Duration = Duration::from_secs(4);

/// If `lie` is true, the disk ignores syncs. This shows that the test detects a store that does not sync.
pub(crate) fn run(report: &mut Report, random: Random, store: Store, lie: bool) -> Result<()> {
    let rounds = report.rounds(if lie { 10 } else { 50 }, 10);
    if let Some(missing) = mounts::unavailable_reason(true) {
        report.skip(&format!("needs {missing}"));
        return Ok(());
    }
    let opened = PowerLossTest::new(report, random, store, lie)?.rounds(rounds)?;
    report
        .figures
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
    is_heavy: bool,
    nodes: Vec<Expected>,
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
            is_heavy: false,
            nodes: Vec::new(),
        })
    }

    fn rounds(&mut self, rounds: u64) -> Result<u64> {
        let mount_point = self.report.dir().join("mnt");
        let (mut opened, mut reused) = (0, 0);
        let mut is_intact = false;
        for round in 1..=rounds {
            if !is_intact || round % RUNS_PER_FOLDER == 1 {
                reused += lock(&self.disk).logs_reused();
                *lock(&self.disk) = match self.random.below(2) {
                    0 => Disk::default(),
                    _ => Disk::with_unordered_names(),
                };
                self.store = self.store.with_random_segments(&mut self.random);
                self.is_heavy = (round / RUNS_PER_FOLDER) % 3 == 1;
                let count = if (round / RUNS_PER_FOLDER).is_multiple_of(2) {
                    1
                } else {
                    3
                };
                self.nodes = vec![Expected::default(); count];
            }
            let mounted = Mounted::mount(Arc::clone(&self.disk), &mount_point)?;
            let calls = self.write(&mount_point, &mounted)?;
            mounted.unmount()?;
            let loss = Loss::KINDS[self.random.below(5) as usize];
            let lost = lock(&self.disk).apply_power_loss(loss, &mut self.random);
            let mounted = Mounted::mount(Arc::clone(&self.disk), &mount_point)?;
            is_intact = self.evaluate(&mount_point, round, &lost)?;
            mounted.unmount()?;
            opened += u64::from(is_intact);
            let ends: Vec<_> = self
                .nodes
                .iter()
                .map(|expected| expected.acked.last())
                .collect();
            self.report.print(&format!(
                "{round} of {rounds}: power lost at call {calls} of {} nodes; {lost}; {}, ending at {ends:?}",
                self.nodes.len(),
                if is_intact { "opened" } else { "FAILED THE CHECK" },
            ));
        }
        reused += lock(&self.disk).logs_reused();
        self.report
            .print(&format!("{reused} log files were written over old ones"));
        Ok(opened)
    }

    /// Runs all writers until the power fails. Returns the number of the call that was chosen for the failure.
    fn write(&mut self, mount_point: &Path, mounted: &Mounted) -> Result<u64> {
        // Some power losses come early, while a folder is created or recovered.
        let within = match self.random.below(3) {
            0 => 60,
            1 => 500,
            // Fail late enough that log files have been reused.
            _ if self.is_heavy => 20_000,
            _ => 5000,
        };
        let calls = 1 + self.random.below(within * self.nodes.len() as u64);
        {
            let mut disk = mounted.disk();
            disk.power_off_after(calls);
            if self.ignores_syncs {
                disk.ignore_syncs();
            }
        }
        let mut writers = Vec::new();
        for (node, expected) in (1..).zip(&self.nodes) {
            let seed = self.random.number();
            let own = format!("--node={node}");
            let mut arguments = vec![own.as_str()];
            arguments.extend(self.is_heavy.then_some("--full"));
            let dir = mount_point.join(node.to_string());
            let writer = Writer::start(self.store, &dir, expected.clone(), seed, &arguments)?;
            writers.push(writer);
        }
        let started = Instant::now();
        while !mounted.disk().is_off() {
            if started.elapsed() > MAX_UPTIME {
                mounted.disk().power_off();
            }
            thread::sleep(Duration::from_millis(1));
        }
        // Give a faulty store time to acknowledge a write that has just failed.
        thread::sleep(Duration::from_millis(20));
        writers.iter().for_each(Writer::kill);
        for (writer, expected) in writers.into_iter().zip(&mut self.nodes) {
            *expected = writer.end(TIMEOUT)?.expected;
        }
        Ok(calls)
    }

    fn evaluate(&mut self, mount_point: &Path, round: u64, lost: &str) -> Result<bool> {
        let mut all = true;
        for (node, expected) in (1..).zip(&mut self.nodes) {
            let dir = mount_point.join(node.to_string());
            let what = format!("round {round}, node {node}, {lost}");
            all &= check_consistent(self.report, expected, &what);
            let found = inspect(self.store, &dir, node)?;
            all &= reopens(self.report, found, expected, &dir, &what);
        }
        Ok(all)
    }
}
