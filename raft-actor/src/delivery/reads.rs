//! Confirmed reads that wait until this node has applied enough of the log.

use std::time::Duration;

use raft_net::lock;

use super::Replica;
use super::applier::MAX_TIME_SLICE;
use crate::shared::reads::{ConfirmedReads, ReadJob};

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
        if self.0.is_empty() || !replica.has_usable_state() {
            return (Vec::new(), false);
        }

        let applied = replica.last_applied().index;
        let began = time_since_boot();
        let mut now = began;
        let mut again = Vec::new();
        let serves = replica.has_current_state();
        let is_due =
            |ready: &ConfirmedReads| ready.index <= applied && (serves || ready.is_for_operator);
        for ready in self.0.iter().filter(|ready| is_due(ready)) {
            // The clock is read after each read, because a read can take long, and the lease may end meanwhile.
            while now.saturating_sub(began) < MAX_TIME_SLICE
                && let Some(job) = ready.pop()
            {
                if ready.until.is_some_and(|until| now >= until) {
                    again.push(job);
                } else {
                    (job.callback)(Ok(Some(replica.read_state())));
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

    use std::sync::Arc;
    use std::time::Instant;

    use super::*;
    use crate::MemoryDisk;
    use crate::errors::ReadTimeoutReason;
    use crate::ledger::Versions;
    use crate::shared::proposal::Budget;
    use crate::{Consistency, LogIndex};

    #[test]
    fn reads_do_not_run_if_the_snapshot_version_is_unsupported() {
        let mut newer = Replica::new(None);
        let versions = Versions {
            library: 0,
            machine: 1,
        };
        let switch = versions.to_switch(0);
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
            is_direct: false,
            is_for_operator: false,
            callback: Box::new(|_| panic!("the state was not restored")),
            _permit: Budget::new(1, 0).try_reserve(0).unwrap(),
        };
        let mut reads = WaitingReads::default();
        reads.add(ConfirmedReads::new(last.index, None, vec![job]));
        let (again, has_more) = reads.run_ready_reads(&replica, Duration::default);
        assert!(again.is_empty() && !has_more);
    }
}
