//! Shortens the log at an operator's request ([`ShortenLog`]).
//!
//! A waiting request makes the next snapshot [urgent](super::due), and decides its [margin](super::margin).
//!
//! Invariants:
//! - At most one request waits.
//! - A request takes effect in a single write, and its conditions are checked right before that write.
//! - A request is answered with `Ok` only when the shorter log, and a snapshot that covers its index, are durable.

use std::time::Instant;

use raft_core::LogIndex;

use super::{STALLED, SnapshotSchedule, SnapshotStage};
use crate::errors::{ShortenLogError, SnapshotError};
use crate::group::{Group, Ports};
use crate::message::reply::Reply;
use crate::messages::ShortenLog;

pub(crate) type ShortenReply = Reply<Result<(), ShortenLogError>>;

/// What a request wants to achieve.
#[derive(Clone, Copy)]
pub(super) struct ShortenTarget {
    /// The entry that the snapshot must cover.
    pub(super) through: LogIndex,
    /// The entry after which the log must begin.
    pub(super) last_removed: LogIndex,
}

/// A request that waits for a snapshot.
pub(super) struct ShortenRequest {
    target: ShortenTarget,
    /// When the request has arrived, or when the node was last seen working on a snapshot.
    progress_at: Instant,
    reply: ShortenReply,
}

impl SnapshotSchedule {
    /// Returns the target of the waiting request.
    pub(super) fn shorten_target(&self) -> Option<ShortenTarget> {
        self.shorten_request.as_ref().map(|request| request.target)
    }

    pub(super) fn answer_shorten_request(&mut self, result: Result<(), ShortenLogError>) {
        if let Some(request) = self.shorten_request.take() {
            request.reply.send(result);
        }
    }

    /// Answers the waiting request if it is fulfilled. The log on disk begins at the entry `first`, and its snapshot ends at
    /// the entry `snapshot`.
    pub(super) fn on_durable_log_start(&mut self, first: LogIndex, snapshot: LogIndex) {
        if let Some(target) = self.shorten_target()
            && target.last_removed < first
            && target.through <= snapshot
        {
            self.answer_shorten_request(Ok(()));
        }
    }

    /// Whether a snapshot is on its way without a further entry. A checkpoint is captured only with the next batch.
    fn is_making_progress(&self) -> bool {
        match self.stage {
            SnapshotStage::Idle => false,
            SnapshotStage::Capturing => !self.is_taking_checkpoint(),
            SnapshotStage::Writing(_) | SnapshotStage::Recording(_) => true,
        }
    }
}

impl<P: Ports> Group<P> {
    pub(crate) fn shorten_log(&mut self, request: ShortenLog, reply: ShortenReply) {
        let now = self.view.now.instant;
        let target = ShortenTarget {
            through: request.through,
            last_removed: request.last_removed,
        };

        if self.snapshots.shorten_request.is_some() {
            reply.send(Err(SnapshotError::InProgress.into()));
            return;
        }
        let checked = self.check_shortening(target);
        if checked.is_err() || request.is_dry_run {
            reply.send(checked);
            return;
        }

        self.snapshots.shorten_request = Some(ShortenRequest {
            target,
            progress_at: now,
            reply,
        });
        self.review_shorten_request();

        // An operator who has freed disk space should not have to wait for the pause after a failed snapshot.
        self.snapshots.end_retry_pauses(now);
    }

    /// Checks that nothing needs the entries that `target` removes.
    fn check_shortening(&self, target: ShortenTarget) -> Result<(), ShortenLogError> {
        let Some(raft) = self.view.life.running() else {
            return Err(super::not_running_error(&self.view.life).into());
        };
        if !self.view.has_machine {
            return Err(ShortenLogError::NoStateMachine);
        }
        if self.view.integrity.is_disputed() {
            return Err(ShortenLogError::ReplicasDiffer);
        }

        let applied = self.ports.applied();
        if applied.is_waiting_for_upgrade {
            return Err(SnapshotError::Write(STALLED.into()).into());
        }
        if applied.index < target.through {
            return Err(ShortenLogError::NotApplied {
                applied: applied.index,
            });
        }

        match self.memory.oldest_cursor(raft.log_start().index) {
            Some((name, position)) if position < target.last_removed => {
                Err(ShortenLogError::CursorBehind { name, position })
            }
            _ => Ok(()),
        }
    }

    /// Fails the waiting request if a cursor or a difference has appeared since it was accepted.
    pub(super) fn recheck_shorten_request(&mut self) {
        if let Some(target) = self.snapshots.shorten_target()
            && let Err(error) = self.check_shortening(target)
        {
            self.snapshots.answer_shorten_request(Err(error));
        }
    }

    /// Answers the waiting request if it is fulfilled, or can no longer be fulfilled. Called on every tick.
    pub(super) fn review_shorten_request(&mut self) {
        let now = self.view.now.instant;
        let Some(raft) = self.view.life.running() else {
            return;
        };

        let schedule = &mut self.snapshots;
        let is_making_progress = schedule.is_making_progress();
        let Some(request) = &mut schedule.shorten_request else {
            return;
        };
        if is_making_progress {
            request.progress_at = now;
        }
        let deadline = request.progress_at + self.view.config.propose_timeout;

        // During a write, the entries that Raft has removed are still on the disk. The end of the write answers then.
        if schedule.has_pending_write() {
            return;
        }
        schedule.on_durable_log_start(raft.log_start().index.next(), schedule.snapshot_index);

        // A snapshot can take minutes, so only the wait for a further entry has a timeout.
        if now >= deadline {
            schedule.answer_shorten_request(Err(ShortenLogError::TimedOut));
        }
        self.recheck_shorten_request();
    }
}
