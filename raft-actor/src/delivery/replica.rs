//! The replicated state of this node: the state machine and the ledger of applied proposals, which always reflect the
//! same entry.
//!
//! Invariant: the state machine receives only commands of versions that the application supports. At a newer version,
//! the node stops applying until the application is upgraded, because its responses would differ from other nodes'.

mod conversion;
mod entries;
mod journal;
mod lost_fields;
mod outcomes;
mod recovery;
mod replay;
pub(crate) mod startup;
mod too_old;

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use raft_core::{ClusterId, LogId, LogIndex};
use raft_storage::{OpenedStore, Snapshots};

use crate::delivery::{TaskThread, TimerProblem};
use crate::ledger::{ApplyProgress, LIBRARY_VERSION, Ledger, Versions};
use crate::machine::disk::damage::Damage;
use crate::machine::snapshot_file::{self, CapturedMachine, CapturedState, SnapshotKind};
use crate::machine::stack::DropOnLargeStack;
use crate::machine::variants::Variants;
use crate::machine::{BytesStateMachine, Machine, codec, stack, with_versions};
use crate::machine::{TaskSpawner, call_catching_panic, without_task_budget};
use crate::{ApplyError, NodeFailure};

use crate::shared::integrity::Integrity;
use crate::shared::reads::ReadState;
pub(super) use journal::Batch;
use journal::Journal;
use outcomes::Outcomes;

/// This node's copy of the replicated state: the state machine and the ledger of applied proposals. See the
/// [module](self).
pub(crate) struct Replica {
    /// The state machine. While its database has an open transaction, this is `None`.
    machine: Option<Box<dyn Machine>>,
    /// Set if the state is in a database.
    pub(crate) journal: Option<Journal>,
    /// The cluster id from the restored snapshot, if the snapshot contained one.
    pub(crate) snapshot_cluster_id: Option<ClusterId>,
    pub(crate) ledger: Ledger,
    /// The highest versions that the application supports.
    pub(super) supported: Versions,
    variants: Option<Variants>,
    pub(super) upgrade_stall: Stall,
    pub(crate) integrity: Integrity,
    /// The setting [`compare_responses`](crate::Config::compare_responses). The ledger computes its digest in any case.
    pub(super) compares_responses: bool,
    /// The last entry of the log when this process started.
    pub(crate) last_at_start: LogId,
    /// See [`ApplyProgress::last_command`].
    last_command: LogIndex,
    /// The state machine's next deadline, as of the last call to the state machine.
    deadline_ms: Option<u64>,
    /// The refusal of the timer's last call.
    timer_error: Option<ApplyError>,
    /// The log time on this node's clock when the latest read was confirmed.
    pub(super) clock_ms: u64,
    /// The damage that a call to the database has reported, until the applier tells the node.
    found_damage: Option<Damage>,
    pub(crate) outcomes: Outcomes,
    /// The size of the entries that the start has applied. They count towards the next snapshot.
    pub(super) replayed_bytes: u64,
    /// The fields that the state machine writes but does not read, and that a restore has therefore emptied.
    pub(super) emptied_fields: Vec<codec::IgnoredField>,
    /// The entry that the start is applying or replaying, or 0. Another thread logs it.
    pub(crate) replayed_index: Arc<AtomicU64>,
    /// Whether a new cluster keeps the value of a [`SimpleStateMachine`](crate::SimpleStateMachine) instead of restoring it.
    pub(crate) keeps_first_value: bool,
    /// Set while a node runs a state machine. Its tasks end only after it, because its `Drop` may wait for them.
    pub(crate) task_thread: Option<TaskThread>,
}

/// Whether applying has stopped because the application is too old, and at which point.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Stall {
    NotStalled,
    /// The next entry switches to versions that the application does not support.
    BeforeSwitch,
    /// The application lacks the variant of the next command.
    BeforeVariant,
    /// The stored state has unsupported versions, so it was not restored into the state machine.
    StateNotRestored,
}

impl Replica {
    /// Creates a replica that has applied nothing. Without a state machine, commands only go to subscribers.
    pub(crate) fn new(mut machine: Option<Box<dyn Machine>>) -> Self {
        let has_database = machine
            .as_mut()
            .is_some_and(|machine| machine.disk_hook().is_some());
        Self {
            journal: has_database.then(Journal::default),
            supported: Versions {
                library: LIBRARY_VERSION,
                machine: machine
                    .as_ref()
                    .map_or(0, |m| without_task_budget(|| m.supported_version())),
            },
            variants: machine.as_ref().and_then(|m| m.variants()),
            machine,
            snapshot_cluster_id: None,
            ledger: Ledger::new(),
            upgrade_stall: Stall::NotStalled,
            integrity: Integrity::default(),
            compares_responses: true,
            last_at_start: LogId::ZERO,
            last_command: LogIndex::ZERO,
            deadline_ms: None,
            timer_error: None,
            clock_ms: 0,
            found_damage: None,
            outcomes: Outcomes::default(),
            replayed_bytes: 0,
            emptied_fields: Vec::new(),
            replayed_index: Arc::default(),
            keeps_first_value: false,
            task_thread: None,
        }
    }

    /// Restores the state from the state machine's own storage if that is at least as new as the snapshot. Otherwise
    /// restores the snapshot, or applies the log if the snapshot is damaged and the log begins at entry 1.
    ///
    /// # Errors
    /// The snapshot or the state machine's own storage is damaged, or belongs to another application.
    pub(crate) fn recover(&mut self, store: &OpenedStore) -> Result<(), RecoverError> {
        let snapshot = store.recovered.snapshot.as_ref().map(|it| it.last);
        let mut is_initial = true;
        if let Some(machine) = &mut self.machine
            && without_task_budget(|| machine.is_persistent())
        {
            let persisted = call_catching_panic(|| machine.load_persisted())
                .map_err(RecoverError::MachineStorage)?
                .map_err(|error| RecoverError::MachineStorage(error.to_string()))?;
            if let Some(persisted) = persisted {
                is_initial = false;
                let ledger = Ledger::decode(&persisted)
                    .map_err(|error| RecoverError::MachineStorage(error.to_string()))?;
                if snapshot.is_none_or(|last| ledger.last_applied() >= last) {
                    self.ledger = ledger;
                    if !self.supported.supports(self.ledger.versions()) {
                        self.stall_until_upgrade(Stall::StateNotRestored, self.ledger.versions());
                        return Ok(());
                    }
                    return self.notify_version().map_err(RecoverError::MachineStorage);
                }
            }
        }

        match snapshot {
            Some(last) if is_initial && startup::can_replace_damaged_snapshot(store, last) => {
                self.rebuild(store, last)
            }
            Some(last) => self
                .restore(store.store.snapshots().as_ref(), last)
                .map_err(|reason| RecoverError::Snapshot { last, reason }),
            None => self.notify_version().map_err(RecoverError::MachineStorage),
        }
    }

    /// Tells the state machine which of its versions the cluster currently uses.
    fn notify_version(&mut self) -> Result<(), String> {
        let version = self.ledger.versions().machine;
        self.call_machine(|machine| machine.version_changed(version, version))?;
        Ok(())
    }

    /// Calls the state machine, if there is one, with the current versions. A panic becomes an error.
    pub(super) fn call_machine<T>(
        &mut self,
        call: impl FnOnce(&mut dyn BytesStateMachine) -> T,
    ) -> Result<Option<T>, String> {
        let versions = self.ledger.versions();
        let Some(machine) = self.machine.as_deref_mut() else {
            return Ok(None);
        };

        let call = || (call(machine), machine.next_deadline());
        let (result, deadline_ms) = call_catching_panic(|| with_versions(versions, call))?;

        // A database reports its deadline in a transaction.
        if self.journal.is_none() {
            self.deadline_ms = deadline_ms;
        }
        Ok(Some(result))
    }

    /// Replaces the whole state with the contents of a snapshot.
    ///
    /// # Errors
    /// Returns the reason why the snapshot cannot be restored. In that case, the state may be incomplete.
    pub(crate) fn restore(&mut self, snapshots: &dyn Snapshots, last: LogId) -> Result<(), String> {
        self.retrying_restore(|replica| replica.try_restore(snapshots, last))
    }

    /// Calls `restore`, and calls it again if its failure has made the codec change how it reads snapshots. The tasks that
    /// the state machine spawns meanwhile run on the [`TaskThread`].
    pub(super) fn retrying_restore<T>(
        &mut self,
        restore: impl Fn(&mut Self) -> Result<T, String>,
    ) -> Result<T, String> {
        let kept_snapshots = codec::retains_whole_snapshots();
        self.task_spawner().run(|| {
            stack::with_large_stack(|| match restore(self) {
                Err(_) if codec::retains_whole_snapshots() != kept_snapshots => restore(self),
                restored => restored,
            })
        })
    }

    pub(super) fn task_spawner(&self) -> TaskSpawner {
        self.task_thread
            .as_ref()
            .map(TaskThread::spawner)
            .unwrap_or_default()
    }

    pub(super) fn restore_machine(&mut self, from: &mut dyn std::io::Read) -> Result<(), String> {
        // Set the state machine's version both before and after restoring: it may be needed to decode the state, and
        // restoring may overwrite it.
        self.notify_version()?;
        if let Some(Err(error)) = self.call_machine(|machine| machine.restore(from))? {
            return Err(error.to_string());
        }
        self.notify_version()
    }

    fn try_restore(&mut self, snapshots: &dyn Snapshots, last: LogId) -> Result<(), String> {
        let opened = snapshot_file::open(snapshots, last)?;
        if opened.kind == SnapshotKind::Checkpoint {
            return Err("the state is in a database, but this program has no `DiskStateMachine`. To return to a \
                        state in memory, start the previous program, run `raftctl snapshot`, and stop the node within \
                        five minutes"
                .to_owned());
        }
        match (&self.machine, &opened.machine_reader) {
            (None, None) | (Some(_), Some(_)) => {}
            (None, Some(_)) => {
                return Err(
                    "it comes from a program with a state machine, but this program has none"
                        .to_owned(),
                );
            }
            (Some(_), None) => {
                return Err(
                    "it comes from a program without a state machine, but this program has one"
                        .to_owned(),
                );
            }
        }

        self.ledger = opened.ledger;
        self.snapshot_cluster_id = opened.cluster.or(self.snapshot_cluster_id);
        let versions = self.ledger.versions();
        if !self.supported.supports(versions) {
            self.stall_until_upgrade(Stall::StateNotRestored, versions);
            return Ok(());
        }

        // Only an operator's decision lets a running program get past a command that it lacks.
        if self.integrity.is_rebuilding() && self.upgrade_stall == Stall::BeforeVariant {
            self.upgrade_stall = Stall::NotStalled;
        }

        if let Some(mut reading) = opened.machine_reader {
            self.restore_without_loss(&mut reading)?;
        }
        if self.journal.is_some() {
            return self.adopt_restored_database();
        }
        self.persist().map_err(|failure| failure.to_string())
    }

    /// The last applied entry.
    pub(crate) fn last_applied(&self) -> LogId {
        self.ledger.last_applied()
    }

    /// Returns how far the log has been applied, in the form that is published to the node's other components.
    pub(crate) fn progress(&self) -> ApplyProgress {
        ApplyProgress {
            index: self.last_applied().index,
            term: self.last_applied().term,
            log_time_ms: self.ledger.log_time_ms(),
            versions: self.ledger.versions(),
            last_command: self.last_command,
            timer_due_ms: self.timer_due_ms(),
            supported: self.supported,
            is_waiting_for_upgrade: self.is_waiting_for_upgrade(),
            waits_at_variant: self.upgrade_stall == Stall::BeforeVariant,
            may_be_wrong: !self.integrity.serves(),
            has_new_doubt: self.integrity.has_new_doubt(),
            is_halted: self.integrity.is_halted(),
        }
    }

    fn timer_due_ms(&self) -> Option<u64> {
        self.deadline_ms.map(|ms| self.ledger.timer_due_ms(ms))
    }

    /// Returns why the state machine's deadlines are not being handled.
    pub(crate) fn timer_problem(&mut self) -> Option<TimerProblem> {
        let Some(deadline_ms) = self.deadline_ms else {
            let error = self.machine.as_mut()?.disk_hook()?.deadline_error();
            return error.map(TimerProblem::NoDeadline);
        };

        if !self.ledger.is_timer_overdue(deadline_ms) {
            return None;
        }
        match &self.timer_error {
            Some(refusal) => Some(TimerProblem::Refused(refusal.clone())),
            None => Some(TimerProblem::StaysDue),
        }
    }

    pub(crate) fn database_warning(&mut self) -> Option<crate::monitoring::HealthWarning> {
        self.machine.as_mut()?.disk_hook()?.warning()
    }

    pub(crate) fn read_state(&self) -> ReadState<'_> {
        let limit = self.deadline_ms.map_or(u64::MAX, |ms| ms.saturating_sub(1));
        ReadState {
            machine: self.machine.as_deref(),
            ledger: &self.ledger,
            time_ms: self.clock_ms.min(limit).max(self.ledger.log_time_ms()),
        }
    }

    /// Whether the node has a state machine. Only then can a snapshot replace earlier commands.
    pub(crate) fn has_machine(&self) -> bool {
        self.machine.is_some()
    }

    /// If the state is in a database, returns the function that computes how much disk space a snapshot needs.
    pub(crate) fn snapshot_space(
        &mut self,
    ) -> Option<crate::machine::disk::space::SnapshotSpaceFn> {
        Some(self.machine.as_mut()?.disk_hook()?.snapshot_space())
    }

    pub(crate) fn read_handle(
        &mut self,
    ) -> Option<std::sync::Weak<crate::shared::direct_reads::ReadHandle>> {
        self.machine.as_mut()?.disk_hook()?.read_handle()
    }

    pub(crate) fn sql_hook(&mut self) -> Option<crate::machine::disk::hook::AnySqlHook> {
        self.machine.as_mut()?.disk_hook()?.sql_hook()
    }

    pub(crate) fn has_typed_commands(&self) -> bool {
        self.machine
            .as_ref()
            .is_some_and(|machine| machine.machine_type().is_some())
    }

    /// Whether the state machine reflects all applied entries, which is not the case if its state could not be
    /// restored or may be wrong. Reads are allowed only if it does.
    pub(crate) fn has_current_state(&self) -> bool {
        self.has_usable_state() && self.integrity.serves()
    }

    /// Like [`has_current_state`](Self::has_current_state), but also true in the minority. Such a state can be right, so it
    /// gets snapshots, and an operator can read it.
    pub(crate) fn has_usable_state(&self) -> bool {
        self.upgrade_stall != Stall::StateNotRestored && self.integrity.gives_snapshots()
    }

    /// Returns the [`outcomes`] to store, if they have changed. The log begins at `log_start`, and has a snapshot at
    /// `snapshot`.
    pub(super) fn changed_outcomes(
        &mut self,
        log_start: LogIndex,
        snapshot: LogIndex,
    ) -> Option<Vec<u8>> {
        if self.integrity.has_disputed_responses() {
            return self.outcomes.erase();
        }
        // After a failure, the ledger can be ahead of the state.
        if !self.has_machine() || self.integrity.is_halted() {
            return None;
        }
        self.outcomes
            .encode_if_changed(&self.ledger, &self.integrity, log_start, snapshot)
    }

    /// Lets a state machine with its own storage save what it has applied.
    ///
    /// # Errors
    /// The state machine could not save its state.
    fn persist(&mut self) -> Result<(), NodeFailure> {
        if !self
            .machine
            .as_ref()
            .is_some_and(|m| without_task_budget(|| m.is_persistent()))
        {
            return Ok(());
        }

        let index = self.last_applied().index;
        let ledger = self.ledger.encode();
        let message = match self.call_machine(|machine| machine.persist(index, &ledger)) {
            Ok(None | Some(Ok(()))) => return Ok(()),
            Ok(Some(Err(error))) => error.to_string(),
            Err(panic) => panic,
        };
        Err(NodeFailure::StateMachine { index, message })
    }

    /// Captures the current state for a snapshot.
    ///
    /// # Errors
    /// The state machine panicked.
    pub(crate) fn capture_state(&mut self) -> Result<CapturedState, NodeFailure> {
        let index = self.last_applied().index;
        let machine = self.call_machine(|machine| CapturedMachine {
            // Use a large stack, because many small commands can build a state that is nested more deeply than any
            // decoded value.
            writer: DropOnLargeStack(Some(stack::with_large_stack(|| machine.snapshot()))),
            check: machine.snapshot_check(),
        });

        Ok(CapturedState {
            kind: SnapshotKind::Full,
            machine: machine.map_err(|message| NodeFailure::StateMachine { index, message })?,
            ..self.capture_checkpoint()
        })
    }

    /// Captures a checkpoint, which has only the ledger. The checkpoint must not be stored until a later transaction is
    /// synced.
    pub(super) fn capture_checkpoint(&self) -> CapturedState {
        CapturedState {
            kind: SnapshotKind::Checkpoint,
            tasks: self.task_spawner(),
            cluster: self.snapshot_cluster_id,
            ledger: self.ledger.clone(),
            machine: None,
            tolerated_damage: None,
        }
    }

    /// Closes the state machine's database, if it has one.
    pub(super) fn close(&mut self) {
        // The node is ending, so a panic changes nothing.
        let _ = self.call_machine(|machine| machine.disk_hook().map(|disk| disk.close()));
    }

    /// Records that the log now begins at `first`, and forgets which earlier commands were skipped, for example as
    /// duplicates.
    pub(crate) fn set_log_start(&mut self, first: LogIndex) {
        self.ledger.forget_before(first);
    }
}

impl Drop for Replica {
    /// Drops the state machine on a large stack, because dropping a deeply nested state is recursive.
    fn drop(&mut self) {
        drop(DropOnLargeStack(self.machine.take()));
    }
}

/// Why the state could not be restored when the node started.
pub(crate) enum RecoverError {
    MachineStorage(String),
    Snapshot { last: LogId, reason: String },
}
