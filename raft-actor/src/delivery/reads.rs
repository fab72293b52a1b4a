//! Confirmed reads that wait until this node has applied enough of the log.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use raft_core::LogIndex;
use raft_net::lock;

use super::Replica;
use super::applier::MAX_TIME_SLICE;
use crate::ReadError;
use crate::error::ReadTimeoutReason;
use crate::message::Consistency;
use crate::shared::proposal::Permit;

/// A closure that runs a read against the replica, or handles the read's error, and answers the caller.
pub(crate) type ReadCallback = Box<dyn FnOnce(Result<&Replica, ReadError>) + Send>;

/// A pending read request. If it is dropped, its caller receives `ReadError::NodeEnded`.
pub(crate) struct ReadJob {
    /// Whether the timeout starts only once a new cluster has formed. True if the caller has not set a timeout.
    pub(crate) timeout_starts_after_formation: bool,
    pub(crate) consistency: Consistency,
    pub(crate) requested_at: Instant,
    pub(crate) deadline: Instant,
    /// What the read is currently waiting for, reported in the timeout error.
    pub(crate) timeout_reason: ReadTimeoutReason,
    pub(crate) callback: ReadCallback,
    pub(crate) _permit: Permit,
}

impl ReadJob {
    /// Answers the caller with a timeout error.
    pub(crate) fn time_out(self, now: Instant) {
        let waited = now.saturating_duration_since(self.requested_at);
        let why = self.timeout_reason;
        (self.callback)(Err(ReadError::TimedOut { waited, why }));
    }

    pub(crate) fn refuse(self, error: ReadError) {
        (self.callback)(Err(error));
    }
}

/// Reads that can run once the entry at `index` is applied.
pub(crate) struct ConfirmedReads {
    pub(crate) index: LogIndex,
    /// The log time on this node's clock when the reads were confirmed.
    pub(crate) log_time_ms: u64,
    /// When the lease that the reads rely on expires, on the clock of [`Now::since_boot`](crate::group::view::Now::since_boot).
    pub(crate) until: Option<Duration>,
    jobs: Arc<Mutex<VecDeque<ReadJob>>>,
}

/// A handle to the pending reads in [`ConfirmedReads`]. The node uses it to time them out even if the applier is
/// blocked.
pub(crate) struct ReadTimeoutHandle(Weak<Mutex<VecDeque<ReadJob>>>);

impl ConfirmedReads {
    pub(crate) fn new(index: LogIndex, until: Option<Duration>, jobs: Vec<ReadJob>) -> Self {
        let jobs = Arc::new(Mutex::new(jobs.into()));
        Self {
            index,
            log_time_ms: 0,
            until,
            jobs,
        }
    }

    pub(crate) fn timeout_handle(&self) -> ReadTimeoutHandle {
        ReadTimeoutHandle(Arc::downgrade(&self.jobs))
    }

    fn pop(&self) -> Option<ReadJob> {
        lock(&self.jobs).pop_front()
    }
}

impl ReadTimeoutHandle {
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

/// The confirmed reads that wait until this node has applied their read index.
#[derive(Default)]
pub(crate) struct WaitingReads(Vec<ConfirmedReads>);

impl WaitingReads {
    pub(crate) fn add(&mut self, ready: ConfirmedReads) {
        self.0.push(ready);
    }

    /// Runs the reads whose index `replica` has applied, for at most [`MAX_TIME_SLICE`]. Returns the reads whose lease
    /// has expired, and whether any runnable reads remain.
    pub(crate) fn run_ready_reads(
        &mut self,
        replica: &Replica,
        time_since_boot: impl Fn() -> Duration,
    ) -> (Vec<ReadJob>, bool) {
        self.0.retain(|ready| !lock(&ready.jobs).is_empty());
        // If the application is too old to restore the stored state, there is nothing to read, so the reads time out.
        if self.0.is_empty() || !replica.has_current_state() {
            return (Vec::new(), false);
        }
        let applied = replica.last_applied().index;
        let began = time_since_boot();
        let (mut now, mut again) = (began, Vec::new());
        let is_due = |ready: &ConfirmedReads| ready.index <= applied;
        for ready in self.0.iter().filter(|ready| is_due(ready)) {
            // The clock is read after each read, because a read can take long, and the lease may end meanwhile.
            while now.saturating_sub(began) < MAX_TIME_SLICE
                && let Some(job) = ready.pop()
            {
                if ready.until.is_some_and(|until| now >= until) {
                    again.push(job);
                } else {
                    (job.callback)(Ok(replica));
                    now = time_since_boot();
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
    use crate::shared::proposal::Budget;

    #[test]
    fn reads_do_not_run_if_the_snapshot_version_is_unsupported() {
        let mut newer = Replica::new(None);
        let (library, machine) = (0, 1);
        let switch = Versions { library, machine }.to_switch(0);
        let entry = Entry::new(Term(1), LogIndex(1), EntryKind::Command, switch);
        newer
            .apply(&entry, &mut crate::delivery::replica::Batch::InMemory)
            .unwrap();
        let last = newer.last_applied();
        let meta = SnapshotMeta {
            last,
            configuration: Arc::new(Configuration::of([NodeId(1)])),
        };
        let opened = MemoryDisk::new().open(Some(NodeId(1))).unwrap();
        let snapshots = opened.store.snapshots();
        let captured = newer.capture_state().unwrap();
        captured.write(snapshots.as_ref(), &meta).unwrap();
        let mut replica = Replica::new(None);
        assert!(replica.restore(snapshots.as_ref(), last).is_ok());

        let now = Instant::now();
        let job = ReadJob {
            timeout_starts_after_formation: false,
            consistency: Consistency::Linearizable,
            requested_at: now,
            deadline: now,
            timeout_reason: ReadTimeoutReason::Behind,
            callback: Box::new(|_| panic!("the state was not restored")),
            _permit: Budget::new(1, 0).try_reserve(0).unwrap(),
        };
        let mut reads = WaitingReads::default();
        reads.add(ConfirmedReads::new(last.index, None, vec![job]));
        let (again, has_more) = reads.run_ready_reads(&replica, Duration::default);
        assert!(again.is_empty() && !has_more);
    }
}
