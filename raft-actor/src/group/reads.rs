//! Gets reads confirmed by the protocol, and passes them on to be answered.

use std::time::Duration;

use raft_core::{Input, LogIndex, ReadReady};

use super::{Group, Lifecycle};
use crate::ReadError;
use crate::config::TICK;
use crate::delivery::{ReadJob, ReadsReady};
use crate::group::ports::{Ports, ToDelivery, Wake};
use crate::message::Consistency;

impl<P: Ports> Group<P> {
    /// Queues a read. Reads that arrive together are confirmed together, so this is not an event of its own.
    pub(crate) fn read(&mut self, job: ReadJob) {
        if self.pending_reads.add(job) {
            self.ports.wake(Wake::Reads);
        }
    }

    /// Asks the protocol for the index that the gathered reads need. They share one round of heartbeats.
    pub(super) fn confirm_reads(&mut self) {
        let mut jobs = self.pending_reads.take_gathered();
        if self.queue.is_open() {
            let is_stale = |job: &mut ReadJob| job.consistency == Consistency::Stale;
            let stale: Vec<_> = jobs.extract_if(.., is_stale).collect();
            if !stale.is_empty() {
                self.run_reads(ReadsReady::new(LogIndex::ZERO, None, stale));
            }
        }
        if jobs.is_empty() {
            return;
        }
        let error = match &self.view.life {
            Lifecycle::Running(_) => {
                let read = self.pending_reads.ask(jobs);
                self.step(Input::ReadIndex(read));
                return;
            }
            Lifecycle::Forming { .. } => return self.pending_reads.wait(jobs),
            Lifecycle::Draining { .. } | Lifecycle::Closing => ReadError::NodeEnded,
            Lifecycle::Failed { why, .. } => ReadError::Failed(why.clone()),
        };
        for job in jobs {
            job.refuse(error.clone());
        }
    }

    /// The protocol has confirmed reads.
    pub(super) fn read_ready(&mut self, ready: ReadReady) {
        let jobs = self.pending_reads.confirmed(ready.reads);
        if jobs.is_empty() {
            return; // Their time was up.
        }
        let lease = |ticks| self.clock.began().saturating_add(duration_of(ticks));
        let until = ready.lease_until_ticks.map(lease);
        self.run_reads(ReadsReady::new(ready.index, until, jobs));
    }

    fn run_reads(&mut self, ready: ReadsReady) {
        self.pending_reads.applying.push(ready.timeouts());
        self.ports.deliver(ToDelivery::Reads(ready));
    }

    /// The lease on which these reads relied has ended.
    pub(super) fn confirm_again(&mut self, jobs: Vec<ReadJob>) {
        self.pending_reads.wait(jobs);
        self.check_reads();
    }

    /// Answers the reads whose time is up, and asks again about the others.
    pub(super) fn check_reads(&mut self) {
        let is_forming = matches!(self.view.life, Lifecycle::Forming { .. });
        let now = self.view.now.instant;
        for job in self.pending_reads.expire(now, is_forming) {
            self.read(job);
        }
    }
}

/// Converts ticks to a duration, even if the node has run for years.
fn duration_of(ticks: u64) -> Duration {
    Duration::from_millis(ticks.saturating_mul(TICK.as_millis() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_end_on_time_after_years() {
        let years = 20 * 365 * 24 * 60 * 60;
        assert_eq!(duration_of(years * 100), Duration::from_secs(years));
    }
}
