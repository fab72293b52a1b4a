//! Takes snapshots, and compacts the log after each one.
//!
//! To take a snapshot, the [`Applier`](crate::delivery::Applier) captures the state between two entries, and a separate
//! thread writes it to a file. The next log write then records the file and compacts the log, keeping a [`margin`] of
//! entries behind the snapshot. None of these steps blocks the node. If the state is in a database, most snapshots are
//! [`checkpoints`].
//!
//! Invariants:
//! - One snapshot is taken at a time. If a threshold is exceeded meanwhile, it is checked again afterwards.
//! - The bytes written to large snapshots are proportional to those written to the log.
//! - A file is removed only if no write records it or is about to record it.
//! - If a snapshot cannot be written or read back, the node logs this and tries again later. The log keeps its entries.

pub(crate) mod checkpoints;
pub(crate) mod damage;
mod due;
pub(crate) mod incoming;
pub(crate) mod margin;
pub(crate) mod pace;
pub(crate) mod progress;
pub(crate) mod rebuild;
pub(crate) mod retention;
pub(crate) mod shorten;
pub(crate) mod space;
mod taking;
mod transfer;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use raft_core::{LogId, LogIndex, NodeId, Persist, WriteId};

use self::checkpoints::Checkpoints;
use self::retention::Retention;
use self::shorten::ShortenRequest;
use crate::errors::SnapshotError;
use crate::group::Lifecycle;
use crate::machine::disk::damage::Damage;
use crate::machine::snapshot_file::SnapshotKind;
use crate::message::reply::Reply;
use crate::monitoring::HealthWarning;
use crate::shared::log_sizes::MIB;
use crate::shared::message::NewLogStart;

/// The delay before retrying a snapshot that could not be written. It doubles with each consecutive failure.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The maximum delay before a failed snapshot is retried. The delay is long because each attempt writes the whole
/// state, and may also read it back.
const MAX_RETRY_DELAY: Duration = Duration::from_mins(10);

/// After a snapshot of more than this size, the next one waits until the log has grown by that snapshot's size.
const LARGE_SNAPSHOT_BYTES: u64 = 16 * MIB;
/// A failed snapshot is reported until this long after its retry is due. The limit is needed because a snapshot that
/// was taken on demand may never be retried.
const WARNING_TIME: Duration = Duration::from_secs(60);

pub(crate) const STALLED: &str =
    "this node is outvoted, or its program does not support the version that the cluster uses";

/// The snapshot with which a node starts.
#[derive(Clone, Copy, Default)]
pub(crate) struct StoredSnapshot {
    pub(crate) last: LogId,
    pub(crate) bytes: u64,
    /// The kind of the snapshot if the state is in a database, and `None` otherwise.
    pub(crate) kind_on_disk: Option<SnapshotKind>,
}

/// Decides when to take snapshots, and tracks the one in progress. See the [module documentation](self).
#[derive(Default)]
pub(crate) struct SnapshotSchedule {
    interval_entries: u64,
    interval_bytes: u64,
    /// The size limit of the margin at the last compaction, if there was one since the start.
    last_margin_bytes: Option<u64>,
    /// The part of each threshold that applies on this node, in 1,024ths. It differs between nodes, so that they do not
    /// all need the time and the memory for a snapshot at once.
    threshold_share: u64,
    /// Set if the node has no state machine and keeps its log at a configured length.
    retention: Option<Retention>,
    checkpoints: Checkpoints,
    /// The last entry that the latest snapshot covers, its size, and how many bytes had been applied then.
    snapshot_index: LogIndex,
    snapshot_bytes: u64,
    applied_bytes_at_snapshot: u64,
    stage: SnapshotStage,
    /// The kind of the snapshot in progress.
    kind: SnapshotKind,
    /// For each kind, the earliest time of the next attempt, and the number of consecutive attempts that have failed.
    retries: [(Option<Instant>, u32); 2],
    /// The damage in the database because of which the last full snapshot has failed.
    failed_with: Option<Damage>,
    /// The callers that wait for a full snapshot.
    waiting_callers: Vec<Reply<Result<LogId, SnapshotError>>>,
    shorten_request: Option<ShortenRequest>,
    /// The pending writes that record a snapshot, each with the position at which the log will then begin.
    pending_writes: VecDeque<(WriteId, NewLogStart)>,
}

#[derive(Default)]
enum SnapshotStage {
    #[default]
    Idle,
    Capturing,
    Writing(LogId),
    /// The log write that stores the snapshot's metadata and compacts the log is in progress.
    Recording(LogId),
}

impl SnapshotSchedule {
    pub(crate) fn new(
        id: NodeId,
        policy: &crate::SnapshotPolicy,
        retention: Option<Retention>,
        stored: StoredSnapshot,
        now: Instant,
    ) -> Self {
        let or_never = |threshold: u64| if threshold == 0 { u64::MAX } else { threshold };
        let index = stored.last.index;
        let mut checkpoints = Checkpoints::default();
        match stored.kind_on_disk {
            Some(SnapshotKind::Checkpoint) => checkpoints.newest = Some(index),
            _ if index > LogIndex::ZERO => checkpoints.last_used_at = Some(now),
            _ => {}
        }

        Self {
            interval_entries: or_never(policy.every_entries),
            interval_bytes: or_never(policy.every_bytes),
            // 158 is 256 divided by the golden ratio. This factor spreads the shares of consecutive ids evenly between
            // three quarters and the whole threshold.
            threshold_share: 1024 - id.0.wrapping_sub(1).wrapping_mul(158) % 256,
            retention,
            checkpoints,
            snapshot_index: index,
            snapshot_bytes: stored.bytes,
            ..Self::default()
        }
    }

    /// By how many bytes the log has grown since the snapshot.
    pub(crate) fn growth_bytes(&self, applied_bytes: u64) -> u64 {
        applied_bytes.saturating_sub(self.applied_bytes_at_snapshot)
    }

    /// By how many bytes the log must grow before another snapshot is worth its cost.
    fn min_growth_bytes(&self) -> u64 {
        match self.snapshot_bytes {
            ..=LARGE_SNAPSHOT_BYTES => 0,
            bytes => bytes,
        }
    }

    /// Whether the log has grown enough for a snapshot.
    fn is_due(&self, applied: LogIndex, applied_bytes: u64, now: Instant) -> bool {
        let entries = applied.0.saturating_sub(self.snapshot_index.0);
        if entries == 0 {
            return false;
        }

        let bytes = self.growth_bytes(applied_bytes);
        let reaches = |value: u64, threshold: u64| {
            u128::from(value) * 1024 >= u128::from(threshold) * u128::from(self.threshold_share)
        };
        let is_worth_cost = reaches(bytes, self.min_growth_bytes());
        let has_grown =
            reaches(entries, self.interval_entries) || reaches(bytes, self.interval_bytes);
        if is_worth_cost && has_grown {
            return true;
        }

        self.retention
            .as_ref()
            .is_some_and(|retention| retention.is_exceeded(entries, now))
    }

    /// Whether a full snapshot is being written or sent.
    pub(crate) fn uses_disk(&self) -> bool {
        let is_writing =
            matches!(self.stage, SnapshotStage::Writing(_)) && self.kind == SnapshotKind::Full;
        is_writing || !self.checkpoints.transfers.is_empty()
    }

    fn is_older_than(&self, index: LogIndex) -> bool {
        self.snapshot_index < index
    }

    /// Whether the snapshot that was started last is a checkpoint.
    fn is_taking_checkpoint(&self) -> bool {
        self.kind == SnapshotKind::Checkpoint
    }

    fn may_try(&self, kind: SnapshotKind, now: Instant) -> bool {
        let (retry_at, _) = self.retries[kind as usize];
        retry_at.is_none_or(|at| at <= now)
    }

    /// Allows the next attempt at once, but keeps the warning about the failed ones.
    fn end_retry_pauses(&mut self, now: Instant) {
        for (retry_at, _) in &mut self.retries {
            *retry_at = retry_at.map(|at| at.min(now));
        }
    }

    /// Ends the warning and the pause after a failure whose cause a new database has removed.
    fn forget_failures_from_damage(&mut self) {
        if self.failed_with.is_some() {
            self.failed_with = None;
            self.retries = Default::default();
        }
    }

    /// Returns a warning if the last attempt to take a snapshot has failed recently.
    pub(crate) fn warning(&self, now: Instant) -> Option<HealthWarning> {
        let attempts = self
            .retries
            .iter()
            .filter(|(at, _)| at.is_some_and(|at| now < at + WARNING_TIME))
            .map(|(_, failures)| *failures)
            .max()?;
        (attempts > 0).then_some(HealthWarning::SnapshotFailed { attempts })
    }

    /// Remembers a log write if it stores the metadata of a snapshot, so that the snapshot can be completed when the
    /// write is durable.
    pub(crate) fn track_write(&mut self, persist: &Persist, applied_bytes: u64) {
        if let Some(write) = &persist.snapshot {
            let last = write.snapshot.last;
            let begins = NewLogStart {
                first: write.log_start.index.next(),
                snapshot: last,
            };
            self.pending_writes.push_back((persist.write, begins));
            self.snapshot_index = self.snapshot_index.max(last.index);
            self.applied_bytes_at_snapshot = applied_bytes;
        }
    }

    /// Whether a log write that stores the metadata of a snapshot is in progress.
    pub(crate) fn has_pending_write(&self) -> bool {
        !self.pending_writes.is_empty()
    }

    /// Whether a log write is in progress that stores the metadata of the snapshot that ends at `last`.
    fn is_recording(&self, last: LogId) -> bool {
        self.pending_writes
            .iter()
            .any(|(_, begins)| begins.snapshot == last)
    }

    /// Fails the current snapshot because this node has no usable state.
    pub(crate) fn on_capture_unsupported(&mut self) {
        self.finish(&Err(SnapshotError::Write(STALLED.into())));
    }

    /// Records that the file of the current snapshot, which ends at `index`, is complete.
    fn on_written(&mut self, index: LogIndex, took: Duration, now: Instant) {
        if let Some(retention) = &mut self.retention {
            retention.on_snapshot_taken(took, now);
        } else if self.is_taking_checkpoint() {
            self.checkpoints.newest = Some(index);
        } else {
            self.checkpoints.last_used_at = Some(now);
        }
    }

    /// Handles a snapshot that could not be written, and schedules a retry.
    fn on_write_failed(&mut self, why: String, now: Instant) {
        let (retry_at, failures) = &mut self.retries[self.kind as usize];
        let pause = (RETRY_DELAY * (1 << (*failures).min(6))).min(MAX_RETRY_DELAY);
        tracing::error!("cannot take a snapshot, trying again after {pause:?}: {why}");

        *retry_at = Some(now + pause);
        *failures += 1;
        self.finish(&Err(SnapshotError::Write(why)));
    }

    fn finish(&mut self, result: &Result<LogId, SnapshotError>) {
        self.stage = SnapshotStage::Idle;

        if let Err(error @ (SnapshotError::Write(_) | SnapshotError::NodeEnded)) = result {
            self.answer_shorten_request(Err(error.clone().into()));
        }

        // If a backup has asked for later entries in the meantime, all callers wait for the next snapshot.
        let is_outdated = match (result, self.checkpoints.wanted_index) {
            (Ok(last), Some(wanted)) => last.index < wanted,
            _ => false,
        };
        if self.kind == SnapshotKind::Full && !is_outdated {
            self.checkpoints.wanted_index = None;
            for answer in self.waiting_callers.drain(..) {
                answer.send(result.clone());
            }
        }
    }

    /// Answers all waiting callers, because the node is stopping.
    pub(crate) fn on_shutdown(&mut self) {
        self.kind = SnapshotKind::Full;
        self.finish(&Err(SnapshotError::NodeEnded));
    }
}

/// Returns why a node that does not run takes no snapshot.
fn not_running_error(life: &Lifecycle) -> SnapshotError {
    match life {
        Lifecycle::Forming { .. } => SnapshotError::NotFormed,
        _ => SnapshotError::NodeEnded,
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    impl SnapshotSchedule {
        pub(crate) fn set_index(&mut self, index: LogIndex) {
            self.snapshot_index = index;
        }
    }

    impl rebuild::Rebuild {
        pub(crate) fn has_planned_transfer(&self) -> bool {
            !self.next_transfers.is_empty()
        }
    }

    fn new_schedule(id: u64, bytes: u64) -> SnapshotSchedule {
        let policy = crate::SnapshotPolicy::default();
        let stored = StoredSnapshot {
            bytes,
            ..StoredSnapshot::default()
        };
        SnapshotSchedule::new(NodeId(id), &policy, None, stored, Instant::now())
    }

    #[test]
    fn nodes_take_snapshots_at_different_entries() {
        let due_at = |id| {
            let schedule = new_schedule(id, 0);
            let now = Instant::now();
            (0..=100_000).find(|at| schedule.is_due(LogIndex(*at), 0, now))
        };
        let expected = [100_000, 84_571, 94_141, 78_711, 88_282];
        assert_eq!([1, 2, 3, 4, 5].map(due_at), expected.map(Some));
    }

    #[test]
    fn a_large_snapshot_is_replaced_only_after_as_many_bytes_of_log() {
        let is_due = |snapshot, log| {
            new_schedule(1, snapshot).is_due(LogIndex(1 << 20), log, Instant::now())
        };
        assert!(is_due(16 * MIB, 0));
        assert!(!is_due(1000 * MIB, 999 * MIB));
        assert!(is_due(1000 * MIB, 1000 * MIB));
    }

    #[test]
    fn a_failed_state_capture_is_reported_to_the_caller() {
        let mut schedule = new_schedule(1, 0);
        let (caller, mut answer) = oneshot::channel();
        schedule
            .waiting_callers
            .push(Reply::for_caller(caller, || Err(SnapshotError::NodeEnded)));
        schedule.stage = SnapshotStage::Capturing;

        schedule.on_capture_unsupported();
        let expected = Err(SnapshotError::Write(STALLED.into()));
        assert_eq!(answer.try_recv().unwrap(), expected);
        assert!(matches!(schedule.stage, SnapshotStage::Idle));
    }
}
