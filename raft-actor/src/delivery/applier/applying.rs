//! Applies committed entries in time slices, and restores snapshots.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

use raft_core::{Entry, LogId, LogIndex, SnapshotMeta};
use raft_storage::{ReadEntries, StorageError};

use super::converting::Conversion;
use crate::NodeFailure;
use crate::delivery::applier::{
    Applier, ApplierPorts, ENTRIES_PER_CLOCK_CHECK, MAX_READ_BYTES, SLOW_COMMAND_MEMORY,
    SLOW_TIME_SLICE,
};
use crate::delivery::replica::{Batch, Replica, Stall};
use crate::error::storage::is_unreadable;
use crate::errors::UnknownCause;
use crate::ledger::{EntryOutcome, Lookup};
use crate::machine::snapshot_file;
use crate::machine::stack;
use crate::shared::message::FromDelivery;
use crate::shared::proposal::Settled;

/// The applied entries, each with the outcome for its proposer.
type Outcomes = Vec<(LogId, Option<EntryOutcome>)>;

impl<P: ApplierPorts> Applier<P> {
    /// Applies entries for at most one time slice, and schedules the rest for later.
    pub(crate) fn apply_committed(&mut self) {
        if self.has_ended || self.replica.borrow().integrity.is_halted() {
            self.answer_reads();
            return;
        }

        let began = self.ports.now();
        let mut settled = Vec::new();
        if let Err(failure) = self.apply_batch(began, &mut settled) {
            self.on_batch_failed(failure);

            if self.is_on_disk {
                // The transaction was rolled back, so nothing of this batch may be published.
                self.answer_reads();
                return;
            }
        }

        let ended = self.ports.now();
        if ended >= began + SLOW_TIME_SLICE {
            self.expects_slow_commands_until = ended + SLOW_COMMAND_MEMORY;
        }

        if self.is_on_disk {
            self.convert_if_small();
        }

        let progress = self.replica.borrow().progress();
        let has_advanced = self.published_progress != progress;
        // A caller on another thread must see the new progress when it receives its answer. On the same thread, no
        // caller runs before this function returns, so the answers can go out first.
        if !self.shares_caller_thread {
            self.publish_if_changed(progress);
        }
        self.answer_reads();
        self.answer_proposals(settled);
        self.look_up_watched(ended);
        if self.shares_caller_thread {
            self.publish_if_changed(progress);
        }

        if has_advanced {
            let now = self.ports.now();
            self.metrics.applied(now.saturating_duration_since(began));
            self.compare_digests(now);
        }
    }

    /// Tells the node about the damage that the database has reported since the last call. Returns whether there is any.
    pub(super) fn report_damage(&mut self) -> bool {
        let damage = self.replica.borrow_mut().take_damage();
        if let Some(damage) = damage {
            self.ports
                .send_to_node(FromDelivery::DatabaseDamaged(damage));
        }
        damage.is_some()
    }

    /// Stops applying after a failure of the state machine.
    fn on_batch_failed(&mut self, failure: NodeFailure) {
        self.memory.clear_beginning_index();

        // If the failure names no single entry, the node notes this, so that a restart applies the entries one at a time.
        let last = self.applied_index();
        if matches!(failure, NodeFailure::StateMachine { index, .. } if index < last) {
            self.ports.send_to_node(FromDelivery::BatchFailed(last));
        }

        // The running node can rebuild a damaged or outvoted state, so it only halts. Any other failure ends the node.
        if self.report_damage() || self.replica.borrow().integrity.is_outvoted_or_halted() {
            tracing::error!(
                "this node applies nothing more until it is rebuilt or restarted: {failure}"
            );
            self.halt();
        } else {
            self.fail(failure);
        }
    }

    /// Applies the entries of one time slice, and takes a checkpoint before them if one is wanted.
    fn apply_batch(&mut self, began: Instant, settled: &mut Outcomes) -> Result<(), NodeFailure> {
        let replica = Rc::clone(&self.replica);
        let replica = &mut *replica.borrow_mut();
        let Some(run) = self.next_run(replica) else {
            return Ok(());
        };

        if replica.outcomes.history_end.is_none() {
            replica.outcomes.history_end = self.memory.history_end.get();
        }

        // The log is compacted up to the checkpoint, so the database must be durable beyond it. Syncing this batch
        // ensures that.
        let checkpoint = self
            .is_checkpoint_wanted
            .then(|| replica.capture_checkpoint());
        let sync = checkpoint.is_some();

        // Beginning a transaction blocks this thread while another program locks the database. The node's thread then
        // finds the index here, and warns.
        let first = replica.last_applied().index.next();
        self.memory.set_beginning_index(first);
        replica.apply_batch(sync, |replica, batch| {
            self.memory.clear_beginning_index();
            self.apply_runs(replica, batch, run, began, settled)
        })?;

        let was_at_marker = std::mem::take(&mut self.is_at_marker);
        if was_at_marker && replica.has_machine() {
            self.report_marker(replica);
        }

        if let Some(journal) = &mut replica.journal {
            self.memory
                .add_growth(std::mem::take(&mut journal.new_bytes));
        }

        // A batch without entries has synced nothing, so the checkpoint then waits for the next batch.
        if let Some(checkpoint) = checkpoint
            && checkpoint.last_index() < replica.last_applied().index
        {
            self.is_checkpoint_wanted = false;
            let checkpoint = replica.check_files(checkpoint);
            self.ports
                .send_to_node(FromDelivery::CapturedState(Box::new(checkpoint)));
        }
        Ok(())
    }

    /// Applies `run` and the runs after it, until no committed entry is in memory or the batch must end.
    fn apply_runs(
        &mut self,
        replica: &mut Replica,
        batch: &mut Batch<'_>,
        mut run: Arc<[Entry]>,
        began: Instant,
        settled: &mut Outcomes,
    ) -> Result<(), NodeFailure> {
        let first = replica.last_applied().index.next();
        loop {
            // If the state machine needs a larger stack, that stack is allocated once for the whole run.
            stack::with_machine_stack(|| self.apply(replica, batch, &run, began, settled))?;
            let applied = replica.last_applied().index;
            if run.last().is_none_or(|last| last.id.index <= applied) {
                self.committed_batches.pop_front();
                self.memory.record_applied(&run);
            }

            let Some(next) = self.next_run(replica) else {
                return Ok(());
            };

            // A comparison needs the state exactly at its marker. And each entry of a batch that has failed before gets
            // its own transaction, so that the next failure names the entry.
            let must_commit = self.is_at_marker || replica.integrity.applies_alone(first);
            if must_commit || batch.is_full() || self.is_time_up(began) {
                self.resume_later();
                return Ok(());
            }
            run = next;
        }
    }

    /// Tells the node that the last applied entry is the marker of a comparison, and pins the state for it.
    fn report_marker(&mut self, replica: &mut Replica) {
        // Pinning can hash the whole state, and no comparison waits for a marker from before this start.
        let message = if replica.last_applied() <= replica.last_at_start {
            FromDelivery::OldMarker(replica.ledger.log_time_ms())
        } else {
            FromDelivery::Pinned(Box::new(replica.pin()))
        };
        self.ports.send_to_node(message);
    }

    /// Returns the committed entries that come next, if they are in memory. Otherwise requests them from the log.
    fn next_run(&mut self, replica: &Replica) -> Option<Arc<[Entry]>> {
        let next = replica.last_applied().index.next();
        let awaits_rebuild = replica.integrity.awaits_rebuild(next.prev());
        if replica.is_waiting_for_upgrade() || awaits_rebuild || next > self.commit_index {
            return None;
        }

        let through = match self.committed_batches.front() {
            Some(run) => match run.first() {
                Some(first) if first.id.index > next => first.id.index.prev(),
                _ => return Some(Arc::clone(run)),
            },
            None => self.commit_index,
        };
        self.read_log(next, through);
        None
    }

    /// Applies the entries in `run` until the time slice ends. Adds the outcomes to `settled`.
    fn apply(
        &mut self,
        replica: &mut Replica,
        batch: &mut Batch<'_>,
        run: &Arc<[Entry]>,
        began: Instant,
        settled: &mut Outcomes,
    ) -> Result<(), NodeFailure> {
        let start = run.partition_point(|entry| entry.id.index <= replica.last_applied().index);
        let has_callers = !self.memory.proposals.lock().is_empty();
        if has_callers {
            settled.reserve(run.len() - start);
        }

        let is_slow = began < self.expects_slow_commands_until;
        let mut end = start;
        for entry in &run[start..] {
            // Reading the clock costs as much as applying a small command, so it is not read after every entry. But
            // it is read often at first, because one large command can exceed the time slice.
            let done = end - start;
            let checks_clock =
                is_slow || done.is_power_of_two() || done.is_multiple_of(ENTRIES_PER_CLOCK_CHECK);
            let is_time_up = checks_clock && done > 0 && self.is_time_up(began);
            if is_time_up || batch.is_full() || replica.check_stall(entry) {
                break;
            }

            end += 1;
            self.memory.set_applying_index(Some(entry.id.index));
            let settlement = replica.apply(entry, batch);
            self.memory.set_applying_index(None);

            let settlement = settlement?;
            self.digests.push(entry.id.index, replica.ledger.digest());
            if has_callers {
                settled.push((entry.id, settlement));
            }

            self.is_at_marker = crate::ledger::empty::is_marker(entry);
            if self.is_at_marker || replica.integrity.applies_alone(entry.id.index) {
                break;
            }
        }

        self.ports.log().recent.borrow_mut().extend(run, start..end);
        Ok(())
    }

    /// Requests entries from the log, unless a read is already in progress.
    fn read_log(&mut self, from: LogIndex, through: LogIndex) {
        if self.is_reading_log {
            return;
        }

        self.is_reading_log = true;
        self.ports.read(ReadEntries {
            from,
            through,
            bytes_max: MAX_READ_BYTES,
        });
    }

    /// Receives the entries that [`ApplierPorts::read`] has requested.
    pub(crate) fn on_entries_read(&mut self, result: Result<Vec<Entry>, StorageError>) {
        self.is_reading_log = false;
        match result {
            Ok(entries) => {
                let run: Arc<[Entry]> = entries.into();
                self.memory.add_pending(&run);
                self.committed_batches.push_front(run);
                self.apply_committed();
            }
            // A snapshot has replaced this part of the log. The applier will receive that snapshot soon.
            Err(StorageError::Compacted { .. } | StorageError::Missing { .. }) => {
                self.ports.retry_later();
            }
            // The node reports the damage, and keeps voting.
            Err(error) if is_unreadable(&error) => self.ports.retry_later(),
            Err(StorageError::Closed) => {}
            Err(error) => self.fail(error.into()),
        }
    }

    /// Restores a snapshot, unless the current state already includes all entries that the snapshot covers.
    pub(super) fn restore(&mut self, meta: &SnapshotMeta) {
        let last = meta.last;
        if self.has_ended || self.applied_index() >= last.index {
            return;
        }

        for run in self.committed_batches.drain(..) {
            self.memory.record_applied(&run);
        }

        let began = self.ports.now();
        self.memory.direct_reads.publish(None, None);
        self.memory.set_restoring(true);
        let restored = self
            .replica
            .borrow_mut()
            .restore(self.snapshots.as_ref(), last);
        // Otherwise, the time of the restore would look like a stuck state machine.
        self.memory.record_activity();
        self.memory.set_restoring(false);

        match restored {
            Ok(()) => {}
            Err(why) if self.replica.borrow().upgrade_stall == Stall::StateNotRestored => {
                tracing::error!(
                    %last,
                    "stopped applying commands: {why}. Until then, this node stores the log and votes, but answers no reads"
                );
            }
            Err(why) => {
                return self.fail(NodeFailure::StateMachine {
                    index: last.index,
                    message: format!("cannot restore the snapshot: {why}"),
                });
            }
        }

        self.replica.borrow_mut().integrity.set_halted(false);
        self.conversion = Conversion::default();
        self.publish_database();
        let took = self.ports.now().saturating_duration_since(began);
        tracing::info!(%last, "restored a snapshot in {took:?}");

        self.digests.forget_reports();
        self.commit_index = self.commit_index.max(last.index);
        // Clear the cached entries: the snapshot has replaced the old log, and does not record which of the old
        // commands were skipped, for example as duplicates.
        self.ports.log().recent.borrow_mut().clear();

        // A rebuild has already recorded the snapshot, and may have kept some entries before it.
        let first = match self.ports.log().log_start.get() {
            (first, snapshot) if snapshot == last => first,
            _ => last.index.next(),
        };
        self.set_log_start(first, last);

        let cluster = self.replica.borrow().snapshot_cluster_id;
        let bytes = snapshot_file::size_bytes(self.snapshots.as_ref(), last);
        self.ports
            .send_to_node(FromDelivery::Restored { cluster, bytes });

        let mut answers = self.new_answers();
        let covered = self.memory.proposals.lock().take_through(last.index);
        for proposal in covered {
            let replica = self.replica.borrow();
            match proposal.id().map(|id| replica.ledger.lookup(id)) {
                Some(Lookup::Found(outcome)) => {
                    answers.resolve(proposal, Settled { at: last, outcome })
                }
                _ => answers.on_unknown(proposal, UnknownCause::Compacted),
            }
        }
        self.send_answers(answers);
    }

    /// Records that the log now begins at `first`. Subscribers can receive earlier entries only from memory.
    pub(super) fn set_log_start(&mut self, first: LogIndex, snapshot: LogId) {
        let known_from = self.ports.log().set_start(first, snapshot);
        let mut replica = self.replica.borrow_mut();
        replica.set_log_start(known_from);
        if let Some(journal) = &mut replica.journal {
            journal.snapshot_index = snapshot.index;
        }
    }
}
