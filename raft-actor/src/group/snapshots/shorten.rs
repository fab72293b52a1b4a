//! Shortens the log at an operator's request ([`ShortenLog`]).
//!
//! A waiting request makes the next snapshot [urgent](super::due), and reduces its [margin](super::margin).
//!
//! Invariants:
//! - A request removes no entry after its index that the usual margin would keep.
//! - A request is answered with `Ok` only when the shorter log is durable.
//! - A request that has failed has no later effect.

use raft_core::LogIndex;

use super::{STALLED, SnapshotStage};
use crate::group::Group;
use crate::group::event_loop::ports::Ports;
use crate::message::reply::Reply;
use crate::{ShortenLog, ShortenLogError, SnapshotError};

pub(crate) type ShortenReply = Reply<Result<(), ShortenLogError>>;

/// The requests that wait for a snapshot.
#[derive(Default)]
pub(super) struct ShortenRequests {
    waiting: Vec<ShortenRequest>,
}

struct ShortenRequest {
    through: LogIndex,
    reply: ShortenReply,
}

impl ShortenRequests {
    /// Returns the last entry that a waiting request wants removed.
    pub(super) fn target(&self) -> Option<LogIndex> {
        self.waiting.iter().map(|request| request.through).max()
    }

    /// Answers the requests that a durable log fulfils if its first entry is `first`.
    pub(super) fn on_log_start(&mut self, first: LogIndex) {
        let is_done = |request: &mut ShortenRequest| request.through < first;
        for request in self.waiting.extract_if(.., is_done) {
            request.reply.send(Ok(()));
        }
    }

    pub(super) fn fail(&mut self, error: &ShortenLogError) {
        for request in self.waiting.drain(..) {
            request.reply.send(Err(error.clone()));
        }
    }
}

impl<P: Ports> Group<P> {
    pub(crate) fn shorten_log(&mut self, request: ShortenLog, reply: ShortenReply) {
        let through = request.through;
        let checked = self.check_shortening(through);
        if checked.is_err() || request.is_dry_run {
            reply.send(checked);
            return;
        }

        // An operator who has freed disk space should not have to wait for the pause after a failed snapshot.
        self.snapshots.end_retry_pauses(self.view.now.instant);

        let request = ShortenRequest { through, reply };
        self.snapshots.shorten_requests.waiting.push(request);
        self.review_shorten_requests();
    }

    /// Checks that nothing needs the entries up to `through` any more.
    fn check_shortening(&self, through: LogIndex) -> Result<(), ShortenLogError> {
        let Some(raft) = self.view.life.running() else {
            return Err(SnapshotError::NodeEnded.into());
        };
        if !self.view.has_machine {
            return Err(ShortenLogError::NoStateMachine);
        }
        if self.is_state_disputed() {
            return Err(ShortenLogError::ReplicasDiffer);
        }

        let applied = self.ports.applied();
        if applied.is_waiting_for_upgrade {
            return Err(SnapshotError::Write(STALLED.into()).into());
        }
        if applied.index < through {
            return Err(ShortenLogError::NotApplied {
                applied: applied.index,
            });
        }

        match self.memory.oldest_cursor(raft.log_start().index) {
            Some((name, position)) if position < through => {
                Err(ShortenLogError::CursorBehind { name, position })
            }
            _ => Ok(()),
        }
    }

    /// Answers the requests that are fulfilled, or that can no longer be fulfilled. Called on every tick, because a
    /// snapshot can take minutes.
    pub(super) fn review_shorten_requests(&mut self) {
        let Some(raft) = self.view.life.running() else {
            return;
        };

        // Raft's log begins later than the one on disk until the write is done, and then that write answers.
        let schedule = &mut self.snapshots;
        if schedule.has_pending_write() {
            return;
        }
        let first = raft.log_start().index.next();
        schedule.shorten_requests.on_log_start(first);

        let Some(through) = schedule.shorten_requests.target() else {
            return;
        };
        if let Err(error) = self.check_shortening(through) {
            self.snapshots.shorten_requests.fail(&error);
        } else if self.view.leader().is_none() && self.may_need_further_entry() {
            self.snapshots
                .shorten_requests
                .fail(&ShortenLogError::NoLeader);
        }
    }

    /// Whether the next snapshot may have to wait for another entry. A snapshot must be newer than the current one, and a
    /// checkpoint needs a further batch for its sync.
    fn may_need_further_entry(&self) -> bool {
        let schedule = &self.snapshots;
        if matches!(schedule.stage, SnapshotStage::Writing(_)) {
            return false;
        }
        schedule.is_on_disk || self.ports.applied().index <= schedule.snapshot_index
    }
}
