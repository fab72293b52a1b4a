//! Confirmed reads that wait until this node has applied enough of the log.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use raft_core::LogIndex;
use raft_net::lock;

use super::Replica;
use super::applier::MAX_TURN_TIME;
use crate::ReadError;
use crate::error::ReadTimeoutReason;
use crate::message::Consistency;
use crate::proposals::Permit;

/// Runs the read, and answers the caller.
pub(crate) type RunRead = Box<dyn FnOnce(Result<&Replica, ReadError>) + Send>;

/// One read. If it is dropped, its caller receives `ReadError::NodeEnded`.
pub(crate) struct ReadJob {
    /// Whether the timeout starts only once a new cluster has formed. True if the caller has not set a timeout.
    pub(crate) timeout_starts_after_formation: bool,
    pub(crate) consistency: Consistency,
    pub(crate) since: Instant,
    pub(crate) deadline: Instant,
    /// What the read is currently waiting for, reported in the timeout error.
    pub(crate) timeout_reason: ReadTimeoutReason,
    pub(crate) run: RunRead,
    pub(crate) _permit: Permit,
}

impl ReadJob {
    /// Answers the caller with a timeout error.
    pub(crate) fn time_out(self, now: Instant) {
        let waited = now.saturating_duration_since(self.since);
        let why = self.timeout_reason;
        (self.run)(Err(ReadError::TimedOut { waited, why }));
    }

    pub(crate) fn refuse(self, error: ReadError) {
        (self.run)(Err(error));
    }
}

/// Reads that can run once the entry at `index` is applied.
pub(crate) struct ReadsReady {
    pub(crate) index: LogIndex,
    /// When the lease that the reads rely on expires, measured on the [`Now::boot`](crate::view::Now::boot) clock.
    pub(crate) until: Option<Duration>,
    jobs: Arc<Mutex<VecDeque<ReadJob>>>,
}

/// A handle to the pending reads of a [`ReadsReady`]. The node uses it to time them out even if the applier is blocked.
pub(crate) struct ReadTimeouts(Weak<Mutex<VecDeque<ReadJob>>>);

impl ReadsReady {
    pub(crate) fn new(index: LogIndex, until: Option<Duration>, jobs: Vec<ReadJob>) -> Self {
        let jobs = Arc::new(Mutex::new(jobs.into()));
        Self { index, until, jobs }
    }

    pub(crate) fn timeouts(&self) -> ReadTimeouts {
        ReadTimeouts(Arc::downgrade(&self.jobs))
    }

    fn pop(&self) -> Option<ReadJob> {
        lock(&self.jobs).pop_front()
    }
}

impl ReadTimeouts {
    /// Fails the reads whose deadline has passed. Returns whether any reads remain.
    pub(crate) fn expire(&self, now: Instant) -> bool {
        let Some(jobs) = self.0.upgrade() else {
            return false;
        };
        let mut jobs = lock(&jobs);
        for mut job in std::mem::take(&mut *jobs) {
            if job.deadline <= now {
                job.timeout_reason = ReadTimeoutReason::Behind;
                job.time_out(now);
            } else {
                jobs.push_back(job);
            }
        }
        !jobs.is_empty()
    }
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct WaitingReads(Vec<ReadsReady>);

impl WaitingReads {
    pub(crate) fn add(&mut self, ready: ReadsReady) {
        self.0.push(ready);
    }

    /// Runs the reads whose index `replica` has applied, for at most [`MAX_TURN_TIME`]. Returns the reads whose lease
    /// has expired, and whether any runnable reads remain.
    pub(crate) fn answer(
        &mut self,
        replica: &Replica,
        boot_time: impl Fn() -> Duration,
    ) -> (Vec<ReadJob>, bool) {
        self.0.retain(|ready| !lock(&ready.jobs).is_empty());
        // If the application is too old to restore the stored state, there is nothing to read, so the reads time out.
        if self.0.is_empty() || !replica.has_state() {
            return (Vec::new(), false);
        }
        let applied = replica.applied().index;
        let began = boot_time();
        let (mut now, mut again) = (began, Vec::new());
        let is_due = |ready: &ReadsReady| ready.index <= applied;
        for ready in self.0.iter().filter(|ready| is_due(ready)) {
            // The clock is read after each read, because a read can take long, and the lease may end meanwhile.
            while now.saturating_sub(began) < MAX_TURN_TIME
                && let Some(job) = ready.pop()
            {
                if ready.until.is_some_and(|until| now >= until) {
                    again.push(job);
                } else {
                    (job.run)(Ok(replica));
                    now = boot_time();
                }
            }
        }
        self.0.retain(|ready| !lock(&ready.jobs).is_empty());
        (again, self.0.iter().any(is_due))
    }
}

#[cfg(test)]
mod tests {
    use raft_core::membership::Configuration;
    use raft_core::{Entry, EntryKind, NodeId, SnapshotMeta, Term};

    use super::*;
    use crate::MemoryDisk;
    use crate::ledger::Versions;
    use crate::proposals::Budget;

    #[test]
    fn reads_do_not_run_if_the_snapshot_version_is_unsupported() {
        let mut newer = Replica::new(None);
        let (library, machine) = (0, 1);
        let switch = Versions { library, machine }.switch(0);
        let entry = Entry::new(Term(1), LogIndex(1), EntryKind::Command, switch);
        newer.apply(&entry).unwrap();
        let last = newer.applied();
        let meta = SnapshotMeta {
            last,
            configuration: Arc::new(Configuration::of([NodeId(1)])),
        };
        let opened = MemoryDisk::new().open(Some(NodeId(1))).unwrap();
        let snapshots = opened.store.snapshots();
        let captured = newer.capture().unwrap();
        captured.write(snapshots.as_ref(), &meta).unwrap();
        let mut replica = Replica::new(None);
        assert!(replica.recover(snapshots.as_ref(), Some(last)).is_ok());

        let now = Instant::now();
        let job = ReadJob {
            timeout_starts_after_formation: false,
            consistency: Consistency::Linearizable,
            since: now,
            deadline: now,
            timeout_reason: ReadTimeoutReason::Behind,
            run: Box::new(|_| panic!("the state was not restored")),
            _permit: Budget::new(1, 0).take(0).unwrap(),
        };
        let mut reads = WaitingReads::default();
        reads.add(ReadsReady::new(last.index, None, vec![job]));
        let (again, has_more) = reads.answer(&replica, Duration::default);
        assert!(again.is_empty() && !has_more);
    }
}
