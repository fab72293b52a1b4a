//! Takes snapshots, and compacts the log after each one.
//!
//! To take a snapshot, the [`Applier`](crate::delivery::Applier) captures the state between two entries, and a separate
//! thread writes it to a file. The next log write then records the file and compacts the log, keeping a margin of
//! entries behind the snapshot. None of these steps blocks the node.
//!
//! Invariants:
//! - One snapshot is taken at a time. If a threshold is exceeded meanwhile, it is checked again afterwards.
//! - A file is removed only if no write records it or is about to record it.
//! - If a snapshot cannot be written or read back, the node logs this and tries again later. The log keeps its entries.

pub(crate) mod file;
pub(crate) mod retention;
pub(crate) mod sizes;
mod transfer;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use raft_core::{Input, LogId, LogIndex, Persist, SnapshotMeta, WriteId};
use raft_storage::SnapshotInfo;

use crate::SnapshotError;
use crate::group::Group;
use crate::group::ports::{Ports, Task, ToDelivery};
use crate::message::reply::Reply;
use crate::metrics::SnapshotEvent;
use crate::snapshots::file::CapturedState;
use crate::snapshots::retention::Retention;
use crate::snapshots::sizes::MIB;
use crate::view::Lifecycle;

/// Reports that the log now begins at index `first_index`, and that `snapshot` covers the entries before it.
pub(crate) struct NewLogStart {
    pub(crate) first: LogIndex,
    pub(crate) snapshot: LogId,
}

/// The delay before retrying a snapshot that could not be written. It doubles with each consecutive failure.
const RETRY_DELAY: Duration = Duration::from_secs(10);
/// The maximum delay before a failed snapshot is retried. The delay is long because each attempt writes the whole
/// state, and may also read it back.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10 * 60);

/// The lowest byte limit for the entries that the log keeps after a snapshot has covered them. The limit is otherwise a
/// quarter of the bytes between two snapshots.
const MIN_MARGIN_BYTES: u64 = 64 * MIB;
/// For lagging followers, a leader keeps up to this many times the usual amount of log behind a snapshot, or up to the
/// size of the snapshot that the followers would otherwise need.
const MAX_MARGIN_FACTOR: u64 = 16;

const TOO_OLD: &str = "this program does not support the version that the cluster uses";

/// Decides when to take snapshots, and tracks the one in progress. See the [module documentation](self).
pub(crate) struct SnapshotSchedule {
    interval_entries: u64,
    interval_bytes: u64,
    margin_bytes: u64,
    /// Set if the node has no state machine and keeps its log at a configured length.
    retention: Option<Retention>,
    /// The last entry that the latest snapshot covers, and how many bytes had been applied then.
    snapshot_index: LogIndex,
    applied_bytes_at_snapshot: u64,
    stage: SnapshotStage,
    retry_at: Option<Instant>,
    /// The number of consecutive snapshot attempts that have failed.
    consecutive_failures: u32,
    waiting_callers: Vec<Reply<Result<LogId, SnapshotError>>>,
    /// The pending writes that record a snapshot, each with the position at which the log will then begin.
    pending_writes: VecDeque<(WriteId, NewLogStart)>,
}

enum SnapshotStage {
    Idle,
    Capturing,
    Writing(LogId),
    /// The log write that stores the snapshot's metadata and compacts the log is in progress.
    Recording(LogId),
}

impl SnapshotSchedule {
    pub(crate) fn new(
        policy: &crate::SnapshotPolicy,
        retention: Option<Retention>,
        snapshot_index: LogIndex,
    ) -> Self {
        let or_never = |threshold: u64| if threshold == 0 { u64::MAX } else { threshold };
        Self {
            interval_entries: or_never(policy.every_entries),
            interval_bytes: or_never(policy.every_bytes),
            margin_bytes: (policy.every_bytes / 4).max(MIN_MARGIN_BYTES),
            retention,
            snapshot_index,
            applied_bytes_at_snapshot: 0,
            stage: SnapshotStage::Idle,
            retry_at: None,
            consecutive_failures: 0,
            waiting_callers: Vec::new(),
            pending_writes: VecDeque::new(),
        }
    }

    /// Whether it is time for a snapshot.
    fn is_due(&self, applied: LogIndex, applied_bytes: u64, now: Instant) -> bool {
        let entries = applied.0.saturating_sub(self.snapshot_index.0);
        let is_log_too_long = |retention: &Retention| retention.is_exceeded(entries, now);
        matches!(self.stage, SnapshotStage::Idle)
            && self.retry_at.is_none_or(|at| now >= at)
            && (entries >= self.interval_entries
                || applied_bytes.saturating_sub(self.applied_bytes_at_snapshot)
                    >= self.interval_bytes
                || self.retention.as_ref().is_some_and(is_log_too_long))
            && applied > self.snapshot_index
    }

    /// Remembers a log write if it stores the metadata of a snapshot, so that the snapshot can be completed when the
    /// write is durable.
    pub(crate) fn track_write(&mut self, persist: &Persist, applied_bytes: u64) {
        if let Some(write) = &persist.snapshot {
            let (last, first) = (write.snapshot.last, write.log_start.index.next());
            let begins = NewLogStart {
                first,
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
        let mut writes = self.pending_writes.iter();
        writes.any(|(_, begins)| begins.snapshot == last)
    }

    /// Fails the current snapshot because the cluster uses a version that this node does not support.
    pub(crate) fn on_capture_unsupported(&mut self) {
        self.finish(&Err(SnapshotError::Write(TOO_OLD.into())));
    }

    /// Handles a snapshot that could not be written, and schedules a retry.
    fn on_write_failed(&mut self, why: String, now: Instant) {
        let pause = RETRY_DELAY * (1 << self.consecutive_failures.min(6));
        let pause = pause.min(MAX_RETRY_DELAY);
        self.consecutive_failures += 1;
        tracing::error!("cannot take a snapshot, trying again after {pause:?}: {why}");
        self.retry_at = Some(now + pause);
        self.finish(&Err(SnapshotError::Write(why)));
    }

    fn finish(&mut self, result: &Result<LogId, SnapshotError>) {
        self.stage = SnapshotStage::Idle;
        for answer in self.waiting_callers.drain(..) {
            answer.send(result.clone());
        }
    }

    /// Answers all waiting callers, because the node is stopping.
    pub(crate) fn on_shutdown(&mut self) {
        self.finish(&Err(SnapshotError::NodeEnded));
    }
}

impl<P: Ports> Group<P> {
    /// Takes a snapshot if one is due.
    pub(crate) fn take_due_snapshot(&mut self) {
        let (progress, bytes) = (self.ports.applied(), self.backlog.applied_bytes());
        if self.view.life.running().is_some()
            && !progress.is_waiting_for_upgrade
            && self
                .snapshots
                .is_due(progress.index, bytes, self.view.now.instant)
        {
            self.capture_state();
        }
    }

    /// Takes a snapshot at a caller's request, and sends the result to `answer`.
    pub(crate) fn take_snapshot(&mut self, answer: Reply<Result<LogId, SnapshotError>>) {
        let progress = self.ports.applied();
        let error = if self.view.life.running().is_none() {
            SnapshotError::NodeEnded
        } else if progress.is_waiting_for_upgrade {
            SnapshotError::Write(TOO_OLD.into())
        } else if !matches!(self.snapshots.stage, SnapshotStage::Idle) {
            SnapshotError::UnderWay
        } else if progress.index <= self.snapshots.snapshot_index {
            SnapshotError::NothingNew
        } else {
            self.snapshots.waiting_callers.push(answer);
            return self.capture_state();
        };
        answer.send(Err(error));
    }

    fn capture_state(&mut self) {
        self.snapshots.stage = SnapshotStage::Capturing;
        self.ports.deliver(ToDelivery::CaptureState);
    }

    /// Starts a thread that writes the captured state to a file.
    pub(crate) fn on_state_captured(&mut self, mut captured: Box<CapturedState>) {
        let Some(raft) = self.view.life.running() else {
            return self.snapshots.on_shutdown();
        };
        let Some(meta) = raft.snapshot_at(captured.last_index()) else {
            // Either a snapshot from another node covers more entries, or Raft cannot provide the metadata for the
            // captured index yet.
            self.snapshots.retry_at = Some(self.view.now.instant + RETRY_DELAY);
            return self.snapshots.finish(&Err(SnapshotError::NothingNew));
        };
        self.snapshots.stage = SnapshotStage::Writing(meta.last);
        captured.cluster = self.view.cluster;
        self.ports.start(Task::WriteSnapshot { captured, meta });
    }

    /// Handles the end of writing a snapshot file: reports the snapshot to Raft, or schedules another attempt if the
    /// write failed.
    pub(crate) fn on_snapshot_written(
        &mut self,
        meta: SnapshotMeta,
        result: Result<SnapshotInfo, String>,
        took: Duration,
    ) {
        let (last, now) = (meta.last, self.view.now.instant);
        let bytes = match result {
            Ok(info) => info.bytes,
            Err(why) => {
                self.observer.snapshot(SnapshotEvent::CreationFailed);
                return self.snapshots.on_write_failed(why, now);
            }
        };
        self.observer.on_snapshot_taken(took);
        if let Some(retention) = &mut self.snapshots.retention {
            retention.on_snapshot_taken(took, now);
            tracing::debug!(%last, "compacted the log after a snapshot in {took:?}");
        } else {
            tracing::info!(%last, bytes, "took a snapshot in {took:?}");
        }
        self.snapshots.consecutive_failures = 0;
        self.snapshots.stage = SnapshotStage::Recording(last);
        self.limit_log(last.index, bytes);
        self.step(Input::SnapshotTaken(meta));
        if !self.snapshots.is_recording(last) {
            self.snapshots.finish(&Err(SnapshotError::NothingNew));
            self.remove_if_unused(last);
        }
    }

    /// Converts the byte limits for the log that is kept behind a new snapshot into entry counts, and passes the counts
    /// to Raft.
    fn limit_log(&mut self, last: LogIndex, snapshot_bytes: u64) {
        let (sizes, margin_bytes) = (self.backlog.log_sizes(), self.snapshots.margin_bytes);
        let mut margin = self.view.core_config.compaction_margin_entries;
        // Without a state machine, the log is the application's only data, so the log keeps the configured length.
        if self.snapshots.retention.is_none() && margin != u64::MAX {
            margin = margin.min(sizes.entries_within(last, margin_bytes));
        }
        let held_bytes = snapshot_bytes.max(margin_bytes.saturating_mul(MAX_MARGIN_FACTOR));
        let held = self.view.core_config.compaction_hold_entries_max;
        if let Lifecycle::Running(raft) = &mut self.view.life {
            raft.set_compaction_limits(margin, held.min(sizes.entries_within(last, held_bytes)));
        }
    }

    /// Removes a snapshot's file, unless a log write refers to the snapshot or is about to. If Raft has stopped, the
    /// file is removed at the next restart instead.
    pub(crate) fn remove_if_unused(&mut self, last: LogId) {
        let Some(raft) = self.view.raft() else { return };
        let is_used = raft.snapshot().is_some_and(|latest| latest.last == last)
            || matches!(self.snapshots.stage, SnapshotStage::Writing(at) | SnapshotStage::Recording(at) if at == last)
            || self.snapshots.is_recording(last);
        if !is_used {
            self.ports.start(Task::RemoveSnapshot(last));
        }
    }

    /// Completes the snapshots whose metadata was stored by the log writes up to `through`, which are now durable.
    pub(crate) fn on_snapshots_recorded(&mut self, through: WriteId) {
        let schedule = &mut self.snapshots;
        while schedule
            .pending_writes
            .front()
            .is_some_and(|(write, _)| *write <= through)
            && let Some((_, begins)) = schedule.pending_writes.pop_front()
        {
            if matches!(schedule.stage, SnapshotStage::Recording(at) if at == begins.snapshot) {
                schedule.finish(&Ok(begins.snapshot));
            }
            self.backlog.log_sizes().remove_through(begins.first.prev());
            self.ports.deliver(ToDelivery::NewLogStart(begins));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn a_failed_state_capture_is_reported_to_the_caller() {
        let policy = crate::SnapshotPolicy::default();
        let mut schedule = SnapshotSchedule::new(&policy, None, LogIndex(1));
        let (caller, mut answer) = oneshot::channel();
        schedule
            .waiting_callers
            .push(Reply::for_caller(Some(caller), || {
                Err(SnapshotError::NodeEnded)
            }));
        schedule.stage = SnapshotStage::Capturing;
        schedule.on_capture_unsupported();
        let expected = Err(SnapshotError::Write(TOO_OLD.into()));
        assert_eq!(answer.try_recv().unwrap(), expected);
        assert!(matches!(schedule.stage, SnapshotStage::Idle));
    }
}
