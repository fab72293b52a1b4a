//! Reads on their way from the node to the applier.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use raft_core::LogIndex;
use raft_net::lock;

use super::proposal::Permit;
use crate::ReadError;
use crate::error::ReadTimeoutReason;
use crate::ledger::Ledger;
use crate::machine::Machine;
use crate::message::Consistency;

/// The state that a read sees.
#[derive(Clone, Copy)]
pub(crate) struct ReadState<'a> {
    pub(crate) machine: Option<&'a dyn Machine>,
    pub(crate) ledger: &'a Ledger,
    /// The log time. It stays before the next deadline until that timer has fired, so that it agrees with the state.
    pub(crate) time_ms: u64,
}

impl<'a> ReadState<'a> {
    /// Returns the state machine, or the database inside it, if one of them has the type `S`.
    pub(crate) fn machine<S: 'static>(self) -> Option<&'a S> {
        let machine = self.machine?;
        (machine as &dyn std::any::Any)
            .downcast_ref()
            .or_else(|| machine.disk_machine()?.downcast_ref())
    }
}

/// A closure that runs a read against the replica, or handles the read's error, and answers the caller. A
/// direct read receives no state.
pub(crate) type ReadCallback = Box<dyn FnOnce(Result<Option<ReadState<'_>>, ReadError>) + Send>;

/// A pending read request. If it is dropped, its caller receives `ReadError::NodeEnded`.
pub(crate) struct ReadJob {
    /// Whether the timeout starts only once a new cluster has formed. True if the caller has not set a timeout.
    pub(crate) timeout_starts_after_formation: bool,
    pub(crate) consistency: Consistency,
    /// Whether this is a [direct read](super::direct_reads).
    pub(crate) is_direct: bool,
    /// Whether this is a backup or an operator's query. It works even if most listed nodes belong to another cluster, and
    /// it sees a state that is in the minority.
    pub(crate) is_for_operator: bool,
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
        (self.callback)(Err(ReadError::TimedOut {
            waited: now.saturating_duration_since(self.requested_at),
            why: self.timeout_reason,
        }));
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
    /// Whether all reads are an operator's.
    pub(crate) is_for_operator: bool,
    pub(crate) jobs: Arc<Mutex<VecDeque<ReadJob>>>,
}

/// A handle to the pending reads in [`ConfirmedReads`]. The node uses it to time them out even if the applier is
/// blocked.
pub(crate) struct ReadTimeoutHandle(Weak<Mutex<VecDeque<ReadJob>>>);

impl ConfirmedReads {
    pub(crate) fn new(index: LogIndex, until: Option<Duration>, jobs: Vec<ReadJob>) -> Self {
        Self {
            index,
            log_time_ms: 0,
            until,
            is_for_operator: jobs.iter().all(|job| job.is_for_operator),
            jobs: Arc::new(Mutex::new(jobs.into())),
        }
    }

    pub(crate) fn timeout_handle(&self) -> ReadTimeoutHandle {
        ReadTimeoutHandle(Arc::downgrade(&self.jobs))
    }

    pub(crate) fn pop(&self) -> Option<ReadJob> {
        lock(&self.jobs).pop_front()
    }
}

impl ReadTimeoutHandle {
    /// Fails the reads whose deadline has passed. Returns whether any reads remain.
    ///
    /// A node whose state may be wrong also lets its reads wait until then, because it often serves again soon after a restart.
    pub(crate) fn expire(&self, now: Instant, may_be_wrong: bool) -> bool {
        let Some(jobs) = self.0.upgrade() else {
            return false;
        };

        let mut jobs = lock(&jobs);
        for mut job in std::mem::take(&mut *jobs) {
            if now < job.deadline {
                jobs.push_back(job);
            } else if may_be_wrong {
                job.refuse(ReadError::Outvoted);
            } else {
                job.timeout_reason = ReadTimeoutReason::Behind;
                job.time_out(now);
            }
        }
        !jobs.is_empty()
    }
}
