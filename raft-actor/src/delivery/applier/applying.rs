//! Applies committed entries in time slices, and restores snapshots.

use std::sync::Arc;
use std::time::Instant;

use raft_core::{Entry, LogId, LogIndex, SnapshotMeta};
use raft_storage::{ReadEntries, StorageError};

use crate::delivery::applier::{Applier, ApplierPorts, CLOCK_CHECK_STRIDE, MAX_READ_BYTES};
use crate::delivery::message::FromDelivery;
use crate::ledger::{Lookup, Settlement};
use crate::machine::stack;
use crate::proposals::Settled;
use crate::{NodeFailure, UnknownCause};

impl<P: ApplierPorts> Applier<P> {
    /// Applies entries for at most one time slice, and schedules the rest for later.
    pub(crate) fn apply_committed(&mut self) {
        let began = self.ports.now();
        let mut settled = Vec::new();
        while !self.ended && !self.waits_for_program() && self.applied() < self.target {
            if self.is_turn_over(began) {
                self.resume_later();
                break;
            }
            let next = self.applied().next();
            let Some(run) = self.committed_runs.front().cloned() else {
                self.read_log(next, self.target);
                break;
            };
            if let Some(first) = run.first().map(|entry| entry.id.index)
                && first > next
            {
                self.read_log(next, first.prev());
                break;
            }
            // If the commands need a larger stack, that stack is allocated once for the whole run of entries.
            let applied = stack::with_machine_stack(|| self.apply(&run, next, began, &mut settled));
            if let Err(failure) = applied {
                self.fail(failure);
                break;
            }
            if run
                .last()
                .is_none_or(|last| last.id.index <= self.applied())
            {
                self.committed_runs.pop_front();
                self.lag.applied(&run);
            }
        }
        let progress = self.replica.borrow().progress();
        let has_advanced = self.published != progress;
        // A caller on another thread must see the new progress when it receives its answer. On the same thread, no
        // caller runs before this function returns, so the answers can go out first.
        if !self.shares_caller_thread {
            self.publish_if_changed(progress);
        }
        self.answer_reads();
        self.answer(settled);
        if self.shares_caller_thread {
            self.publish_if_changed(progress);
        }
        if has_advanced {
            let now = self.ports.now();
            self.metrics.applied(now.saturating_duration_since(began));
            self.compare_digests(now);
        }
    }

    /// Applies the entries in `run`, starting at `next`, until the time slice ends. Adds the outcomes to `settled`.
    fn apply(
        &mut self,
        run: &Arc<[Entry]>,
        next: LogIndex,
        began: Instant,
        settled: &mut Vec<(LogId, Option<Settlement>)>,
    ) -> Result<(), NodeFailure> {
        let start = run.partition_point(|entry| entry.id.index < next);
        let mut end = start;
        let has_callers = !self.lag.proposals.lock().is_empty();
        if has_callers {
            settled.reserve(run.len() - start);
        }
        let mut replica = self.replica.borrow_mut();
        for entry in &run[start..] {
            // Reading the clock costs as much as applying a small command, so it is not read after every entry. But
            // it is read often at first, because one large command can exceed the time slice.
            let done = end - start;
            let checks_clock = done.is_power_of_two() || done.is_multiple_of(CLOCK_CHECK_STRIDE);
            if checks_clock && done > 0 && self.is_turn_over(began) || replica.stops_before(entry) {
                break;
            }
            end += 1;
            let settlement = replica.apply(entry)?;
            self.digests.push(entry.id.index, replica.ledger.digest());
            if has_callers {
                settled.push((entry.id, settlement));
            }
        }
        replica.persist()?;
        drop(replica);
        self.ports.log().recent.borrow_mut().extend(run, start..end);
        Ok(())
    }

    /// Requests entries from the log, unless a read is already in progress.
    fn read_log(&mut self, from: LogIndex, through: LogIndex) {
        if std::mem::replace(&mut self.reading, true) {
            return;
        }
        self.ports.read(ReadEntries {
            from,
            through,
            bytes_max: MAX_READ_BYTES,
        });
    }

    /// Receives the entries that [`ApplierPorts::read`] has requested.
    pub(crate) fn entries_read(&mut self, result: Result<Vec<Entry>, StorageError>) {
        self.reading = false;
        match result {
            Ok(entries) => {
                let run: Arc<[Entry]> = entries.into();
                self.lag.add_pending(&run);
                self.committed_runs.push_front(run);
                self.apply_committed();
            }
            // A snapshot has replaced this part of the log. The applier will receive that snapshot soon.
            Err(StorageError::Compacted { .. } | StorageError::Missing { .. }) => {
                self.ports.retry_later();
            }
            Err(StorageError::Closed) => {}
            Err(error) => self.fail(error.into()),
        }
    }

    /// Restores a snapshot, unless the current state already includes all entries that the snapshot covers.
    pub(super) fn restore(&mut self, meta: &SnapshotMeta) {
        let last = meta.last;
        if self.ended || self.applied() >= last.index {
            return;
        }
        for run in self.committed_runs.drain(..) {
            self.lag.applied(&run);
        }
        let began = self.ports.now();
        let restored = self
            .replica
            .borrow_mut()
            .restore(self.snapshots.as_ref(), last);
        if let Err(why) = restored {
            let index = last.index;
            let message = format!("cannot restore the snapshot: {why}");
            return self.fail(NodeFailure::StateMachine { index, message });
        }
        let took = self.ports.now().saturating_duration_since(began);
        tracing::info!(%last, "restored a snapshot in {took:?}");
        self.target = self.target.max(last.index);
        // The old log is gone, and the new ledger does not know which of the old commands were suppressed.
        self.ports.log().recent.borrow_mut().clear();
        self.set_log_start(last.index.next(), last);
        let cluster = self.replica.borrow().cluster;
        if let Some(cluster) = cluster {
            self.ports.send_to_node(FromDelivery::Cluster(cluster));
        }
        let mut answers = self.answers();
        let covered = self.lag.proposals.lock().take_through(last.index);
        for proposal in covered {
            let (at, replica) = (last, self.replica.borrow());
            match proposal.id().map(|id| replica.ledger.lookup(id)) {
                Some(Lookup::Settled(settlement)) => {
                    answers.settled(proposal, Settled { at, settlement })
                }
                _ => answers.may_be_applied(proposal, UnknownCause::Compacted),
            }
        }
        self.send_answers(answers);
    }

    /// Records that the log now begins at `first`. Subscribers can receive earlier entries only from memory.
    pub(super) fn set_log_start(&mut self, first: LogIndex, snapshot: LogId) {
        let known_from = self.ports.log().set_start(first, snapshot);
        self.replica.borrow_mut().log_begins_at(known_from);
    }
}
