//! The memory that the node and the applier share, so that the node never waits for an answer from the applier.
//!
//! Invariant: no lock in here is held while the state machine runs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};

use raft_core::{Commit, Entry, LogIndex};
use raft_net::TransferRate;

use super::direct_reads::DirectReads;
use super::history_end::HistoryEnd;
use super::stop_failures::StopFailures;
use super::waiting::SharedProposals;
use crate::machine::pace::Pace;
use crate::monitoring::HealthWarning;
use crate::shared::log_sizes::{LogSizes, MIB};
use crate::shared::proposal::local_outcome::Watches;

/// The current warnings of a part that runs outside the group. They end when that part drops this value.
pub(crate) type WarningSource = Arc<Mutex<Vec<HealthWarning>>>;

/// The proposals and reads that wait for the [`Applier`](crate::delivery::Applier), and the counters of its work.
#[derive(Default)]
pub(crate) struct SharedMemory {
    pub(crate) proposals: SharedProposals,
    pub(crate) watches: Watches,
    pub(crate) direct_reads: DirectReads,
    pub(crate) history_end: HistoryEnd,
    /// The number of calls to [`Raft::wait_for`](crate::Raft::wait_for) that have not ended.
    pub(crate) waiter_count: AtomicUsize,
    /// The size of the committed entries in memory that wait to be applied.
    unapplied_bytes: AtomicUsize,
    /// Committed entries up to this index were not kept in memory, and must be read from the log.
    on_disk_through: AtomicU64,
    max_unapplied_bytes: usize,
    /// The total size of the entries applied since the node started, in bytes.
    applied_bytes: AtomicU64,
    /// Further bytes that count towards the next snapshot: the records in a database, and the entries after the
    /// snapshot that were applied before this process started.
    other_growth_bytes: AtomicU64,
    /// How often the applier has begun a piece of work. If this stops growing, the applier's thread is blocked.
    activity: AtomicU64,
    /// The index of the entry for which the applier is beginning a transaction, or 0.
    beginning_index: AtomicU64,
    /// The index of the entry that the applier is applying, or 0.
    applying_index: AtomicU64,
    is_restoring: AtomicBool,
    pub(crate) log_sizes: LogSizes,
    /// The positions of the named cursors. They are updated whenever the cursors are saved.
    pub(crate) cursors: Mutex<BTreeMap<String, LogIndex>>,
    pub(crate) stop_failures: StopFailures,
    /// Whether this node is the only member, and most of the listed nodes belong to another cluster.
    is_outnumbered: AtomicBool,
    /// Whether the database lacks checksums, and its [conversion](crate::group::integrity::conversion) could begin.
    wants_conversion: AtomicBool,
    pub(crate) comparison_pace: Pace,
    /// The limit for snapshots and backups together.
    pub(crate) transfer_rate: TransferRate,
    /// Whether a client has asked for a read since the node last looked.
    has_client_reads: AtomicBool,
    warning_sources: Mutex<Vec<Weak<Mutex<Vec<HealthWarning>>>>>,
}

fn total_bytes(entries: &[Entry]) -> usize {
    entries.iter().map(Entry::size_bytes).sum()
}

impl SharedMemory {
    pub(crate) fn new(max_bytes: usize) -> Self {
        Self {
            max_unapplied_bytes: max_bytes,
            ..Self::default()
        }
    }

    /// Whether the memory limit is reached. If so, further entries must be read from the log when they are applied.
    pub(crate) fn is_full(&self) -> bool {
        self.unapplied_bytes.load(Ordering::Acquire) >= self.max_unapplied_bytes
    }

    /// Drops all waiting and later proposals and direct reads, whose callers then learn that the node has ended.
    pub(crate) fn drop_waiting_callers(&self) {
        self.proposals.end();
        self.direct_reads.end();
    }

    pub(crate) fn add_warning_source(&self, source: &WarningSource) {
        let mut sources = raft_net::lock(&self.warning_sources);
        sources.retain(|it| it.strong_count() > 0);
        sources.push(Arc::downgrade(source));
    }

    /// Returns the warnings of all sources.
    pub(crate) fn warnings(&self) -> Vec<HealthWarning> {
        raft_net::lock(&self.warning_sources)
            .iter()
            .filter_map(Weak::upgrade)
            .flat_map(|source| raft_net::lock(&source).clone())
            .collect()
    }

    pub(crate) fn set_outnumbered(&self, is_outnumbered: bool) {
        self.is_outnumbered.store(is_outnumbered, Ordering::Relaxed);
    }

    pub(crate) fn is_outnumbered(&self) -> bool {
        self.is_outnumbered.load(Ordering::Relaxed)
    }

    pub(crate) fn set_wants_conversion(&self, wants: bool) {
        self.wants_conversion.store(wants, Ordering::Relaxed);
    }

    pub(crate) fn wants_conversion(&self) -> bool {
        self.wants_conversion.load(Ordering::Relaxed)
    }

    pub(crate) fn record_client_read(&self) {
        // Many threads read at once, and a store by each of them would pass the cache line around.
        if !self.has_client_reads.load(Ordering::Relaxed) {
            self.has_client_reads.store(true, Ordering::Relaxed);
        }
    }

    /// Whether a client has asked for a read since the last call.
    pub(crate) fn take_client_reads(&self) -> bool {
        self.has_client_reads.swap(false, Ordering::Relaxed)
    }

    pub(crate) fn record_activity(&self) {
        self.activity.fetch_add(1, Ordering::Relaxed);
    }

    pub(crate) fn set_beginning_index(&self, index: LogIndex) {
        self.beginning_index.store(index.0, Ordering::Relaxed);
    }

    pub(crate) fn clear_beginning_index(&self) {
        self.set_beginning_index(LogIndex::ZERO);
    }

    pub(crate) fn set_applying_index(&self, index: Option<LogIndex>) {
        let index = index.unwrap_or_default();
        self.applying_index.store(index.0, Ordering::Relaxed);
    }

    /// The entry that the applier is applying.
    pub(crate) fn applying_index(&self) -> Option<LogIndex> {
        let index = self.applying_index.load(Ordering::Relaxed);
        (index > 0).then_some(LogIndex(index))
    }

    pub(crate) fn set_restoring(&self, is_restoring: bool) {
        self.is_restoring.store(is_restoring, Ordering::Release);
    }

    /// Whether the applier is restoring a snapshot.
    pub(crate) fn is_restoring(&self) -> bool {
        self.is_restoring.load(Ordering::Acquire)
    }

    pub(crate) fn add_growth(&self, bytes: u64) {
        self.other_growth_bytes.fetch_add(bytes, Ordering::AcqRel);
    }

    pub(crate) fn add_pending(&self, entries: &[Entry]) {
        self.unapplied_bytes
            .fetch_add(total_bytes(entries), Ordering::AcqRel);
    }

    pub(crate) fn record_applied(&self, entries: &[Entry]) {
        let bytes = total_bytes(entries);
        self.unapplied_bytes.fetch_sub(bytes, Ordering::AcqRel);
        let before = self.applied_bytes.fetch_add(bytes as u64, Ordering::AcqRel);
        if before % MIB + bytes as u64 >= MIB {
            self.log_sizes.add_entries(before, entries);
        }
    }

    /// Adds the entries of `commit` to the backlog. If the memory limit is reached, removes them from `commit` instead.
    pub(crate) fn add_commit(&self, commit: &mut Commit) {
        self.stop_failures.clear_if_running();

        if self.is_full() {
            commit.entries = [].into();
            self.on_disk_through
                .store(commit.through.0, Ordering::Relaxed);
        } else {
            self.add_pending(&commit.entries);
        }
    }

    /// Whether too many committed entries wait to be applied.
    pub(crate) fn is_lagging(&self, applied: LogIndex) -> bool {
        self.is_full() || self.on_disk_through.load(Ordering::Relaxed) > applied.0
    }

    /// A number that keeps growing while the applier's thread is not blocked, even if there is nothing to apply.
    pub(crate) fn applier_activity(&self) -> u64 {
        self.activity.load(Ordering::Relaxed)
    }

    /// The index of the entry for which the applier is beginning a transaction, or 0.
    pub(crate) fn beginning_index(&self) -> u64 {
        self.beginning_index.load(Ordering::Relaxed)
    }

    /// The name and the position of the oldest cursor that can continue in a log that begins after `log_start`.
    pub(crate) fn oldest_cursor(&self, log_start: LogIndex) -> Option<(String, LogIndex)> {
        let cursors = raft_net::lock(&self.cursors);
        let (name, position) = cursors
            .iter()
            .filter(|(_, position)| **position >= log_start)
            .min_by_key(|(_, position)| **position)?;
        Some((name.clone(), *position))
    }

    /// The total size of the unapplied committed entries in memory, in bytes.
    pub(crate) fn unapplied_bytes(&self) -> usize {
        self.unapplied_bytes.load(Ordering::Acquire)
    }

    /// The total size of the entries applied since the node started, plus [`SharedMemory::other_growth_bytes`].
    pub(crate) fn applied_bytes(&self) -> u64 {
        self.applied_bytes.load(Ordering::Acquire) + self.other_growth_bytes.load(Ordering::Acquire)
    }
}
