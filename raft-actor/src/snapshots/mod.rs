//! When snapshots are taken, sent and received, and when the log can begin after them.
//!
//! To take one, the [`Applier`](crate::delivery::Applier) captures the state between two entries, and a thread of its
//! own writes it to a file. The next write to the log then records the file, and lets the log begin after it, except
//! for a margin. Nothing waits for any of this.
//!
//! Invariants:
//! - One snapshot is taken at a time. If a threshold is exceeded meanwhile, it is checked again afterwards.
//! - A file is removed only if no write records it or is about to record it.
//! - If a snapshot cannot be written or read back, the node logs this and tries again later. The log keeps its entries.

pub(crate) mod file;
pub(crate) mod retention;
pub(crate) mod sizes;

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use raft_core::{LogId, LogIndex, Persist, SnapshotMeta, WriteId};

use crate::SnapshotError;
use crate::ledger::ApplyProgress;
use crate::message::reply::Reply;
use crate::snapshots::retention::Retention;
use crate::snapshots::sizes::{LogSizes, MIB};
use crate::view::{GroupView, Lifecycle};
use actix::Message;

/// The log now begins at the entry `first`, after this snapshot.
#[derive(Message)]
#[rtype(result = "()")]
pub(crate) struct LogBegins {
    pub(crate) first: LogIndex,
    pub(crate) snapshot: LogId,
}

/// The pause after a snapshot could not be written. It doubles with each failure in a row.
const AGAIN_AFTER: Duration = Duration::from_secs(10);
/// The longest such pause. It is long because each attempt writes the whole state, and some read it back.
const AGAIN_AFTER_MAX: Duration = Duration::from_secs(10 * 60);

/// The margin is limited to a quarter of the bytes between two snapshots, but to no less than this.
const MARGIN_BYTES_MIN: u64 = 64 * MIB;
/// A leader keeps up to this many times as much for its followers, or as much as the snapshot that they would need.
const HELD_MARGINS_MAX: u64 = 16;

const TOO_OLD: &str = "this program does not support the version that the cluster uses";

/// See the [module](self).
pub(crate) struct SnapshotSchedule {
    every_entries: u64,
    every_bytes: u64,
    margin_bytes: u64,
    /// Set on a node without a state machine, whose log is kept short.
    retention: Option<Retention>,
    /// The last entry that the latest snapshot covers, and how many bytes had been applied then.
    newest: LogIndex,
    newest_bytes: u64,
    taking: Taking,
    not_before: Option<Instant>,
    /// The number of failures in a row.
    failures: u32,
    asked: Vec<Reply<Result<LogId, SnapshotError>>>,
    /// The writes under way that record a snapshot, and where the log begins after them.
    naming: VecDeque<(WriteId, LogBegins)>,
}

enum Taking {
    Nothing,
    Capturing,
    Writing(LogId),
    /// The write that records it is under way.
    Naming(LogId),
}

impl SnapshotSchedule {
    pub(crate) fn new(
        policy: &crate::SnapshotPolicy,
        retention: Option<Retention>,
        newest: LogIndex,
    ) -> Self {
        let or_never = |threshold: u64| if threshold == 0 { u64::MAX } else { threshold };
        Self {
            every_entries: or_never(policy.every_entries),
            every_bytes: or_never(policy.every_bytes),
            margin_bytes: (policy.every_bytes / 4).max(MARGIN_BYTES_MIN),
            retention,
            newest,
            newest_bytes: 0,
            taking: Taking::Nothing,
            not_before: None,
            failures: 0,
            asked: Vec::new(),
            naming: VecDeque::new(),
        }
    }

    /// Whether it is time for a snapshot.
    fn is_due(&self, applied: LogIndex, applied_bytes: u64, now: Instant) -> bool {
        let entries = applied.0.saturating_sub(self.newest.0);
        let is_log_too_long = |retention: &Retention| retention.is_exceeded(entries, now);
        matches!(self.taking, Taking::Nothing)
            && self.not_before.is_none_or(|at| now >= at)
            && (entries >= self.every_entries
                || applied_bytes.saturating_sub(self.newest_bytes) >= self.every_bytes
                || self.retention.as_ref().is_some_and(is_log_too_long))
            && applied > self.newest
    }

    /// The protocol makes a write. If it records a snapshot, notes this.
    pub(crate) fn is_named_by(&mut self, persist: &Persist, applied_bytes: u64) {
        if let Some(write) = &persist.snapshot {
            let (last, first) = (write.snapshot.last, write.log_start.index.next());
            let begins = LogBegins {
                first,
                snapshot: last,
            };
            self.naming.push_back((persist.write, begins));
            self.newest = self.newest.max(last.index);
            self.newest_bytes = applied_bytes;
        }
    }

    /// Whether a write records this snapshot, or is about to.
    fn is_needed(&self, last: LogId) -> bool {
        matches!(self.taking, Taking::Writing(at) | Taking::Naming(at) if at == last)
            || self.is_recording(last)
    }

    /// Whether a write that records a snapshot is under way.
    pub(crate) fn is_naming(&self) -> bool {
        !self.naming.is_empty()
    }

    /// Whether a write that records this snapshot is under way.
    pub(crate) fn is_recording(&self, last: LogId) -> bool {
        let mut naming = self.naming.iter();
        naming.any(|(_, begins)| begins.snapshot == last)
    }

    /// Returns whether a snapshot is due, and notes that its state is about to be captured.
    pub(crate) fn begin_if_due<L>(
        &mut self,
        view: &GroupView<L>,
        progress: &ApplyProgress,
        applied_bytes: u64,
    ) -> bool {
        let is_due = matches!(view.life, Lifecycle::Running(_))
            && !progress.waits_for_program
            && self.is_due(progress.index, applied_bytes, view.now.instant);
        if is_due {
            self.taking = Taking::Capturing;
        }
        is_due
    }

    /// The same for a caller that wants a snapshot now.
    pub(crate) fn begin_for<L>(
        &mut self,
        answer: Reply<Result<LogId, SnapshotError>>,
        view: &GroupView<L>,
        progress: &ApplyProgress,
    ) -> bool {
        let error = if !matches!(view.life, Lifecycle::Running(_)) {
            SnapshotError::NodeEnded
        } else if progress.waits_for_program {
            SnapshotError::Write(TOO_OLD.into())
        } else if !matches!(self.taking, Taking::Nothing) {
            SnapshotError::UnderWay
        } else if progress.index <= self.newest {
            SnapshotError::NothingNew
        } else {
            self.asked.push(answer);
            self.taking = Taking::Capturing;
            return true;
        };
        answer.give(Err(error));
        false
    }

    /// The state is captured. Returns the description of the snapshot that is to be written.
    pub(crate) fn captured<L>(
        &mut self,
        index: LogIndex,
        view: &GroupView<L>,
    ) -> Option<SnapshotMeta> {
        let Lifecycle::Running(raft) = &view.life else {
            self.finish(&Err(SnapshotError::NodeEnded));
            return None;
        };
        let Some(meta) = raft.snapshot_at(index) else {
            // A snapshot from another node covers more, or the protocol does not know enough yet.
            self.not_before = Some(view.now.instant + AGAIN_AFTER);
            self.finish(&Err(SnapshotError::NothingNew));
            return None;
        };
        self.taking = Taking::Writing(meta.last);
        Some(meta)
    }

    /// The state belongs to a version that this program does not support.
    pub(crate) fn not_captured(&mut self) {
        self.finish(&Err(SnapshotError::Write(TOO_OLD.into())));
    }

    /// The snapshot could not be written.
    pub(crate) fn failed(&mut self, why: String, now: Instant) {
        let pause = AGAIN_AFTER * (1 << self.failures.min(6));
        let pause = pause.min(AGAIN_AFTER_MAX);
        self.failures += 1;
        tracing::error!("cannot take a snapshot, trying again after {pause:?}: {why}");
        self.not_before = Some(now + pause);
        self.finish(&Err(SnapshotError::Write(why)));
    }

    /// The snapshot is written, and the protocol is about to record it.
    pub(crate) fn written(&mut self, last: LogId, bytes: u64, took: Duration, now: Instant) {
        if let Some(retention) = &mut self.retention {
            retention.snapshot_taken(took, now);
            tracing::debug!(%last, "compacted the log after a snapshot in {took:?}");
        } else {
            tracing::info!(%last, bytes, "took a snapshot in {took:?}");
        }
        self.failures = 0;
        self.taking = Taking::Naming(last);
    }

    /// Converts the limits in bytes for the log behind a new snapshot into entries, and passes them to the protocol.
    pub(crate) fn limit_log<L>(
        &self,
        last: LogIndex,
        bytes: u64,
        sizes: &LogSizes,
        view: &mut GroupView<L>,
    ) {
        let mut margin = view.core_config.compaction_margin_entries;
        // Without a state machine, the log is the data, and its length is what the program has requested.
        if self.retention.is_none() && margin != u64::MAX {
            margin = margin.min(sizes.entries_within(last, self.margin_bytes));
        }
        let held_bytes = bytes.max(self.margin_bytes.saturating_mul(HELD_MARGINS_MAX));
        let held = view.core_config.compaction_hold_entries_max;
        if let Lifecycle::Running(raft) = &mut view.life {
            raft.set_compaction_limits(margin, held.min(sizes.entries_within(last, held_bytes)));
        }
    }

    /// The protocol does not record the snapshot.
    pub(crate) fn not_recorded(&mut self) {
        self.finish(&Err(SnapshotError::NothingNew));
    }

    /// All writes up to `through` are durable. Returns where the log begins after the next of them that records a
    /// snapshot.
    pub(crate) fn next_recorded(&mut self, through: WriteId) -> Option<LogBegins> {
        self.naming.front().filter(|(write, _)| *write <= through)?;
        let (_, begins) = self.naming.pop_front()?;
        if matches!(self.taking, Taking::Naming(at) if at == begins.snapshot) {
            self.finish(&Ok(begins.snapshot));
        }
        Some(begins)
    }

    /// Whether the file of a snapshot is no longer needed.
    pub(crate) fn is_useless<L>(&self, last: LogId, view: &GroupView<L>) -> bool {
        let is_latest = match view.raft() {
            Some(raft) => raft.snapshot().is_some_and(|latest| latest.last == last),
            None => true, // The next start removes it.
        };
        !is_latest && !self.is_needed(last)
    }

    fn finish(&mut self, result: &Result<LogId, SnapshotError>) {
        self.taking = Taking::Nothing;
        for answer in self.asked.drain(..) {
            answer.give(result.clone());
        }
    }

    /// Answers all callers, because the node ends.
    pub(crate) fn end(&mut self) {
        self.finish(&Err(SnapshotError::NodeEnded));
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[test]
    fn a_caller_learns_that_the_state_cannot_be_captured() {
        let policy = crate::SnapshotPolicy::default();
        let mut schedule = SnapshotSchedule::new(&policy, None, LogIndex(1));
        let (caller, mut answer) = oneshot::channel();
        schedule
            .asked
            .push(Reply::to(Some(caller), || Err(SnapshotError::NodeEnded)));
        schedule.taking = Taking::Capturing;
        schedule.not_captured();
        let expected = Err(SnapshotError::Write(TOO_OLD.into()));
        assert_eq!(answer.try_recv().unwrap(), expected);
        assert!(matches!(schedule.taking, Taking::Nothing));
    }
}
