//! Applies log entries: to the ledger, and then to the state machine with its due timers, its commands and its versions.

use bytes::Bytes;
use raft_core::{Entry, LogIndex, Violation};

use super::outcomes::AppliedCommand;
use super::{Batch, Replica};
use crate::ledger::time_of_day::ClockReading;
use crate::ledger::{ApplyStep, EntryOutcome, OutOfOrder, ROUND_TRIP_VERSION, Versions};
use crate::machine::disk::hook::MachineCall;
use crate::machine::disk::prefix::is_migration_check;
use crate::machine::{EntryContext, call_catching_panic, codec, encoding_failure};
use crate::{ApplyError, NodeFailure};

impl Replica {
    /// Calls `apply`, which applies entries, and then stores their effects. A database does both in one transaction,
    /// which is synced if `sync` is set.
    ///
    /// # Errors
    /// The state machine has failed. With a database, the ledger is then ahead of the state.
    pub(crate) fn apply_batch(
        &mut self,
        sync: bool,
        apply: impl FnOnce(&mut Self, &mut Batch<'_>) -> Result<(), NodeFailure>,
    ) -> Result<(), NodeFailure> {
        if self.journal.is_some() {
            return self.apply_in_transaction(sync, apply);
        }
        apply(self, &mut Batch::InMemory)?;
        self.persist()
    }

    /// Applies the next entry of the log. If the entry is a proposal, returns the outcome for the proposer.
    ///
    /// # Errors
    /// The state machine has panicked or failed.
    pub(crate) fn apply(
        &mut self,
        entry: &Entry,
        batch: &mut Batch<'_>,
    ) -> Result<Option<EntryOutcome>, NodeFailure> {
        let bug =
            |error: OutOfOrder| NodeFailure::Violation(Violation::Invariant(error.to_string()));
        let index = entry.id.index;
        let previous_time_ms = self.ledger.unix_time_ms();
        let previous_log_time_ms = self.ledger.log_time_ms();
        let step = self.ledger.begin_entry(entry).map_err(bug)?;
        if !matches!(step, ApplyStep::Run { .. }) && entry.id > self.last_at_start {
            self.warn_if_time_stepped_back(entry, previous_time_ms);
        }

        let at = EntryContext::new(index, entry.id.term, self.ledger.log_time_ms())
            .with_unix_time(self.ledger.unix_time_ms())
            .with_version(self.ledger.versions().machine);
        while let Some(deadline_ms) = self.deadline_ms
            && step.is_request()
            && self.ledger.is_timer_due(deadline_ms)
        {
            self.timer_error = self.call(batch, index, MachineCall::Deadline(at))?.err();
            let is_refused = self.timer_error.is_some();
            self.ledger
                .record_timer(index, deadline_ms, self.deadline_ms, is_refused);
        }

        match step {
            ApplyStep::InternalEntry => Ok(None),
            ApplyStep::ReportOutcome(settlement) => Ok(Some(settlement)),
            ApplyStep::VersionSwitched { previous } => {
                let to = self.ledger.versions();

                // A new cluster selects its versions with a switch before its first command.
                let is_new_cluster = previous == Versions::default() && previous_log_time_ms == 0;
                if is_new_cluster || matches!(batch, Batch::Replaying(_)) {
                    tracing::debug!(%index, "the cluster has switched to {to}");
                } else {
                    tracing::info!(%index, "the cluster has switched to {to}");
                }

                // From version 3 on, the library's rules can change what a database reports as its next deadline.
                let needs_deadline =
                    self.journal.is_some() && previous.library != to.library && to.library >= 3;
                if previous.machine != to.machine || needs_deadline {
                    let switch = MachineCall::VersionChanged {
                        at,
                        from: previous.machine,
                        to: to.machine,
                        is_new_cluster,
                    };
                    drop(self.call(batch, index, switch)?);
                }

                if is_new_cluster && to.library >= ROUND_TRIP_VERSION {
                    self.restore_first_value(index)?;
                }
                Ok(None)
            }
            ApplyStep::Run { .. } if self.machine.is_none() && self.journal.is_none() => self
                .ledger
                .record_response(Ok(Bytes::new()))
                .map(Some)
                .map_err(bug),
            ApplyStep::Run { command } => {
                let command = entry.data.slice_ref(command);
                let answer = self.apply_command(batch, at, &command)?;
                let answer = answer.map_err(Into::into);
                self.ledger.record_response(answer).map(Some).map_err(bug)
            }
        }
    }

    /// Passes the value of a [`SimpleStateMachine`](crate::SimpleStateMachine) through a snapshot. What a restore loses, such
    /// as a shared `Arc` or a skipped field, is then missing from the first command on, and not only months later.
    #[cold]
    fn restore_first_value(&mut self, index: LogIndex) -> Result<(), NodeFailure> {
        let is_simple = self.machine.as_ref().is_some_and(|it| it.is_simple());
        if !is_simple || self.keeps_first_value {
            return Ok(());
        }

        let mut state = Vec::new();
        self.write_state(&mut state)
            .map_err(|error| error.to_string())
            .and_then(|()| self.put_back(&state))
            .map_err(|why| NodeFailure::StateMachine {
                index,
                message: format!("it cannot restore a snapshot of its first state, so correct its serde attributes: {why}"),
            })?;
        self.ledger.track_deadline(self.deadline_ms);
        Ok(())
    }

    /// Passes a command to the state machine, and records its outcome.
    #[inline]
    fn apply_command(
        &mut self,
        batch: &mut Batch<'_>,
        at: EntryContext,
        command: &Bytes,
    ) -> Result<Result<Bytes, ApplyError>, NodeFailure> {
        let call = MachineCall::Apply(at, command);
        let (answer, findings) = codec::find_ignored_fields(|| self.call(batch, at.index, call));
        let answer = answer?;

        let is_refused = answer
            .as_ref()
            .is_err_and(|error| encoding_failure(error.reason()).is_none());
        if is_refused {
            self.ledger.record_refusal(at.index);
        } else if !is_migration_check(command) {
            self.last_command = at.index;
        }

        // A database's record repeats the earlier outcome, whatever this program would do.
        if !matches!(batch, Batch::Replaying(_)) {
            let command = AppliedCommand {
                index: at.index,
                version: self.ledger.versions().machine,
                is_refused,
                findings: &findings,
            };
            self.outcomes.check(&command, &mut self.integrity)?;
        }
        Ok(answer)
    }

    #[cold]
    fn warn_if_time_stepped_back(&self, entry: &Entry, previous_ms: Option<u64>) {
        let Some(reading) = ClockReading::parse(&entry.data) else {
            return;
        };

        let log_time_ms = self.ledger.log_time_ms().max(reading.log_time_ms);
        if let Some(previous_ms) = previous_ms
            && let Some(now_ms) = self.ledger.unix_time_at(entry.id.index, log_time_ms)
            && now_ms < previous_ms
        {
            tracing::warn!(
                index = %entry.id.index,
                "the time of day steps back by {} s, because the clock of this leader or of an earlier one is wrong",
                (previous_ms - now_ms) / 1000
            );
        }
    }

    /// Lets the entry at `index` change the state, and updates the deadline. Returns the response or the refusal.
    #[inline]
    fn call(
        &mut self,
        batch: &mut Batch<'_>,
        index: LogIndex,
        call: MachineCall<'_>,
    ) -> Result<Result<Bytes, ApplyError>, NodeFailure> {
        let library = self.ledger.versions().library;
        let result = call_catching_panic(|| {
            codec::with_library_version(library, || {
                batch.call(self.machine.as_deref_mut(), call, &mut self.deadline_ms)
            })
        });
        self.ledger.track_deadline(self.deadline_ms);

        match result {
            Err(message) => Err(NodeFailure::StateMachinePanicked { index, message }),
            Ok(Err(error)) if error.is_fatal => {
                self.found_damage = error.damage;
                let message = error.to_string();
                Err(NodeFailure::StateMachine { index, message })
            }
            Ok(answer) => Ok(answer),
        }
    }
}
