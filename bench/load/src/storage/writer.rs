//! The two writers of synced batches: the store, and a plain file for comparison.
//!
//! Entries are created before timing starts, because in a real node they also exist before they reach the store.

use std::fs::File;
use std::io::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use processes::CommandGenerator;
use raft_core::membership::Configuration;
use raft_core::{
    Entry, EntryKind, HardState, LogId, LogIndex, NodeId, SnapshotMeta, SnapshotWrite, Term,
};
use raft_storage::{Batch, LogReader, LogStore, Snapshots, open_folder};

use super::{Folder, PAYLOAD_BYTES, median};

pub(crate) const NODE_ID: NodeId = NodeId(1);
/// The term changes after this many batches, which is far more often than in production.
const BATCHES_PER_TERM: u64 = 256;

/// A destination for synced batches.
pub(crate) trait BatchWriter {
    /// Writes and syncs one batch of `entries` entries, and returns how long that took.
    fn write(&mut self, entries: usize) -> Result<Duration>;

    /// Writes `batches` batches of `entries` entries, and returns how long each took.
    fn write_batches(&mut self, entries: usize, batches: usize) -> Result<Vec<Duration>> {
        (0..batches).map(|_| self.write(entries)).collect()
    }
}

/// Writes a snapshot of `bytes` bytes in pieces of a megabyte.
pub(crate) fn write_snapshot(snapshots: &dyn Snapshots, last: LogId, bytes: usize) -> Result<()> {
    let pieces = CommandGenerator::new(1 << 20, false);
    let mut sink = snapshots.create(&snapshot_meta(last))?;
    for written in (0..bytes).step_by(1 << 20) {
        let piece = pieces.next();
        sink.write(&piece[..piece.len().min(bytes - written)])?;
    }
    sink.finish()?;
    Ok(())
}

fn snapshot_meta(last: LogId) -> SnapshotMeta {
    SnapshotMeta {
        last,
        configuration: Configuration::of([NODE_ID]).into(),
    }
}

/// Writes batches to a log store.
pub(crate) struct StoreWriter {
    store: Box<dyn LogStore>,
    term: Term,
    last_index: LogIndex,
    batch_count: u64,
    commands: CommandGenerator,
}

impl StoreWriter {
    /// Opens the store in `folder`, and creates it if it is missing.
    pub(crate) fn open(folder: &Folder) -> Result<Self> {
        let opened = open_folder(&folder.path, Some(NODE_ID), folder.store)?;
        Ok(Self {
            store: opened.store,
            term: opened.recovered.hard_state.term,
            last_index: opened.recovered.last.index,
            batch_count: 0,
            commands: CommandGenerator::new(PAYLOAD_BYTES, false),
        })
    }

    /// Writes `entries` entries in batches of `batch`.
    pub(crate) fn fill(&mut self, entries: u64, batch: u64) -> Result<()> {
        let mut left = entries;
        while left > 0 {
            let count = left.min(batch);
            self.write(count as usize)?;
            left -= count;
        }
        Ok(())
    }

    /// Returns the id of the last entry.
    pub(crate) fn last_log_id(&self) -> LogId {
        LogId::new(self.term, self.last_index)
    }

    /// Removes the entries up to `start`. The snapshot must already be written, and must cover them.
    pub(crate) fn compact(&mut self, snapshot: LogId, start: LogId) -> Result<()> {
        let mut batch = Batch::new();
        batch.push_snapshot(SnapshotWrite {
            snapshot: snapshot_meta(snapshot),
            log_start: start,
            replaces_log: false,
        });
        Ok(self.store.write(&batch)?)
    }

    pub(crate) fn snapshots(&self) -> Arc<dyn Snapshots> {
        self.store.snapshots()
    }

    pub(crate) fn reader(&self) -> Arc<dyn LogReader> {
        self.store.reader()
    }

    pub(crate) fn close(mut self) -> Result<()> {
        Ok(self.store.close()?)
    }
}

impl BatchWriter for StoreWriter {
    fn write(&mut self, entries: usize) -> Result<Duration> {
        let mut hard_state = None;
        if self.batch_count.is_multiple_of(BATCHES_PER_TERM) {
            self.term = Term(self.term.0 + 1);
            hard_state = Some(HardState {
                term: self.term,
                voted_for: Some(NODE_ID),
            });
        }
        self.batch_count += 1;
        let indexes = (self.last_index.0 + 1..).take(entries).map(LogIndex);
        let new_entries: Arc<[Entry]> = indexes
            .map(|index| Entry::new(self.term, index, EntryKind::Command, self.commands.next()))
            .collect();
        self.last_index = LogIndex(self.last_index.0 + entries as u64);
        let mut batch = Batch::new();
        batch.push(hard_state, None, new_entries);
        let before = Instant::now();
        self.store.write(&batch)?;
        Ok(before.elapsed())
    }
}

/// A plain file to which each batch is appended with one write, as a baseline for the log store.
#[derive(Debug)]
pub(crate) struct PlainFile {
    file: File,
    commands: CommandGenerator,
    buffer: Vec<u8>,
}

impl PlainFile {
    pub(crate) fn create(path: &Path) -> Result<Self> {
        let file = File::create_new(path);
        Ok(Self {
            file: file.with_context(|| format!("cannot create {}", path.display()))?,
            commands: CommandGenerator::new(PAYLOAD_BYTES, false),
            buffer: Vec::new(),
        })
    }
}

impl BatchWriter for PlainFile {
    fn write(&mut self, entries: usize) -> Result<Duration> {
        self.buffer.clear();
        for _ in 0..entries {
            self.buffer.extend_from_slice(&self.commands.next());
        }
        let before = Instant::now();
        self.file.write_all(&self.buffer)?;
        self.file.sync_data()?;
        Ok(before.elapsed())
    }
}

/// Prints the median results of a writer running alone, and running during the activity described by `label`.
pub(crate) fn print_comparison(
    batch: usize,
    alone: &[WriteStats],
    label: &str,
    contended: &[WriteStats],
) {
    println!("\n  writer, batches of {batch}    entries/s   median µs      p99 µs");
    for (label, rounds) in [("alone", alone), (label, contended)] {
        let stats = WriteStats::median(rounds);
        println!(
            "  {label:<24}{:>12.0} {:>11.1} {:>11.1}",
            stats.entries_per_s, stats.median_us, stats.p99_us
        );
    }
}

/// The throughput and latency of one writer in one round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct WriteStats {
    pub(crate) entries_per_s: f64,
    pub(crate) median_us: f64,
    pub(crate) p99_us: f64,
}

impl WriteStats {
    /// Computes the statistics from the durations of batches of `entries` entries each.
    pub(crate) fn new(entries: usize, mut times: Vec<Duration>) -> Self {
        let all: Duration = times.iter().sum();
        let entries_per_s = (entries * times.len()) as f64 / all.as_secs_f64();
        times.sort_unstable();
        let us = |time: Duration| time.as_nanos() as f64 / 1_000.0;
        Self {
            entries_per_s,
            median_us: us(times[times.len() / 2]),
            p99_us: us(times[times.len() * 99 / 100]),
        }
    }

    /// Returns the median of each value over several rounds.
    pub(crate) fn median(rounds: &[Self]) -> Self {
        let of = |number: fn(&Self) -> f64| median(rounds.iter().map(number));
        Self {
            entries_per_s: of(|round| round.entries_per_s),
            median_us: of(|round| round.median_us),
            p99_us: of(|round| round.p99_us),
        }
    }
}
