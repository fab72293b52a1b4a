//! Power losses: some or all unsynced data is lost, on one node or on three at once.
//!
//! The writers use a disk that this process serves. It loses power at a chosen call: during a write, between a write
//! and its sync, while the folder is being created, or during recovery from the previous power loss. On every
//! second disk, only a sync of the folder makes a name durable.

use std::fs;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use processes::lock;

use super::check::look;
use super::disk::{Disk, Loss};
use super::forgetful::Mounted;
use super::mounts;
use super::store::Store;
use super::watch::{Known, Writer};
use super::{PATIENCE, consistent, reopens};
use crate::random::Random;
use crate::report::Report;

/// A disk is used so often; then the next is an empty one.
const LIVES: u64 = 5;
/// A power that has not failed by then is switched off.
const ON_MAX: Duration = Duration::from_secs(4);

/// With `lie` the disk confirms syncs that it did not do: what this part would say if they were missing.
pub(crate) fn run(report: &mut Report, random: Random, store: Store, lie: bool) -> Result<()> {
    let rounds = report.rounds(if lie { 10 } else { 50 }, 10);
    if let Some(missing) = mounts::missing(true) {
        report.skip(&format!("needs {missing}"));
        return Ok(());
    }
    let opened = Losses::new(report, random, store, lie)?.rounds(rounds)?;
    report
        .figures
        .exactly("unsynced_opened", opened, "count", rounds);
    Ok(())
}

struct Losses<'r> {
    report: &'r mut Report,
    random: Random,
    store: Store,
    lies: bool,
    disk: Arc<Mutex<Disk>>,
    /// Whether much is written to this disk.
    is_heavy: bool,
    nodes: Vec<Known>,
}

impl<'r> Losses<'r> {
    fn new(report: &'r mut Report, random: Random, store: Store, lies: bool) -> Result<Self> {
        let point = report.dir().join("mnt");
        fs::create_dir_all(&point).with_context(|| format!("create {}", point.display()))?;
        Ok(Self {
            report,
            random,
            store,
            lies,
            disk: Arc::default(),
            is_heavy: false,
            nodes: Vec::new(),
        })
    }

    fn rounds(&mut self, rounds: u64) -> Result<u64> {
        let point = self.report.dir().join("mnt");
        let (mut opened, mut reused) = (0, 0);
        let mut is_good = false;
        for round in 1..=rounds {
            if !is_good || round % LIVES == 1 {
                reused += lock(&self.disk).logs_reused();
                *lock(&self.disk) = match self.random.below(2) {
                    0 => Disk::default(),
                    _ => Disk::with_unordered_names(),
                };
                self.store = self.store.varied(&mut self.random);
                self.is_heavy = (round / LIVES) % 3 == 1;
                let count = if (round / LIVES).is_multiple_of(2) {
                    1
                } else {
                    3
                };
                self.nodes = vec![Known::default(); count];
            }
            let mounted = Mounted::mount(Arc::clone(&self.disk), &point)?;
            let calls = self.write(&point, &mounted)?;
            mounted.unmount()?;
            let loss = Loss::KINDS[self.random.below(5) as usize];
            let lost = lock(&self.disk).lose(loss, &mut self.random);
            let mounted = Mounted::mount(Arc::clone(&self.disk), &point)?;
            is_good = self.judge(&point, round, &lost)?;
            mounted.unmount()?;
            opened += u64::from(is_good);
            let ends: Vec<_> = self.nodes.iter().map(|known| known.acked.last()).collect();
            self.report.say(&format!(
                "{round} of {rounds}: power lost at call {calls} of {} nodes; {lost}; {}, ending at {ends:?}",
                self.nodes.len(),
                if is_good { "opened" } else { "FAILED THE CHECK" },
            ));
        }
        reused += lock(&self.disk).logs_reused();
        self.report
            .say(&format!("{reused} log files were written over old ones"));
        Ok(opened)
    }

    /// Lets all write until the power fails; says after how many calls.
    fn write(&mut self, point: &Path, mounted: &Mounted) -> Result<u64> {
        // Some early, in the making or the recovery of a folder.
        let within = match self.random.below(3) {
            0 => 60,
            1 => 500,
            // Until log files are written over old ones.
            _ if self.is_heavy => 20_000,
            _ => 5000,
        };
        let calls = 1 + self.random.below(within * self.nodes.len() as u64);
        {
            let mut disk = mounted.disk();
            disk.cut_after(calls);
            if self.lies {
                disk.lie();
            }
        }
        let mut writers = Vec::new();
        for (node, known) in (1..).zip(&self.nodes) {
            let seed = self.random.number();
            let own = format!("--node={node}");
            let mut arguments = vec![own.as_str()];
            arguments.extend(self.is_heavy.then_some("--full"));
            let dir = point.join(node.to_string());
            let writer = Writer::start(self.store, &dir, known.clone(), seed, &arguments)?;
            writers.push(writer);
        }
        let started = Instant::now();
        while !mounted.disk().is_off() {
            if started.elapsed() > ON_MAX {
                mounted.disk().cut();
            }
            thread::sleep(Duration::from_millis(1));
        }
        // What fails now may not be acknowledged any more; a little time to do it wrong.
        thread::sleep(Duration::from_millis(20));
        writers.iter().for_each(Writer::kill);
        for (writer, known) in writers.into_iter().zip(&mut self.nodes) {
            *known = writer.end(PATIENCE)?.known;
        }
        Ok(calls)
    }

    fn judge(&mut self, point: &Path, round: u64, lost: &str) -> Result<bool> {
        let mut all = true;
        for (node, known) in (1..).zip(&mut self.nodes) {
            let dir = point.join(node.to_string());
            let what = format!("round {round}, node {node}, {lost}");
            all &= consistent(self.report, known, &what);
            let found = look(self.store, &dir, node)?;
            all &= reopens(self.report, found, known, &dir, &what);
        }
        Ok(all)
    }
}
