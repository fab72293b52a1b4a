//! The replicated state of this node: the state machine and the ledger, which always reflect the same entry.
//!
//! Invariant: the state machine receives only commands of versions that the program supports. For later ones, the node
//! waits for a newer program, because this one would return other responses than the other nodes.

use std::any::Any;

use bytes::Bytes;
use raft_core::{ClusterId, Entry, LogId, LogIndex, Violation};
use raft_storage::Snapshots;

use crate::NodeFailure;
use crate::ledger::ApplyProgress;
use crate::ledger::{ApplyStep, LIBRARY_VERSION, Ledger, OutOfOrder, Settlement, Versions};
use crate::machine::guarded;
use crate::machine::stack::DropOnLargeStack;
use crate::machine::{BytesStateMachine, EntryContext, Machine, codec, snapshot_check_of, stack};
use crate::snapshots::file::{self, Captured, CapturedMachine};

/// See the [module](self).
pub(crate) struct Replica {
    machine: Option<Box<dyn Machine>>,
    /// The id of the cluster to which the state belongs, if a restored snapshot has contained it.
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) ledger: Ledger,
    /// The versions that the program supports.
    supported: Versions,
    stall: Stall,
}

/// Whether the program is too old to continue.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Stall {
    No,
    /// The next entry switches to versions that the program does not support.
    BeforeSwitch,
    /// The stored state has such versions, so it was not restored into the state machine.
    WithoutState,
}

impl Replica {
    /// A replica that has applied nothing. Without a state machine, commands are only delivered to subscribers.
    pub(crate) fn new(machine: Option<Box<dyn Machine>>) -> Self {
        Self {
            supported: Versions {
                library: LIBRARY_VERSION,
                machine: machine.as_ref().map_or(0, |m| m.supported_version()),
            },
            machine,
            cluster: None,
            ledger: Ledger::new(),
            stall: Stall::No,
        }
    }

    /// Restores the state: from the storage of the state machine if that is at least as new as the snapshot, and
    /// otherwise from the snapshot.
    ///
    /// # Errors
    /// The snapshot or the state machine's own storage is damaged, or belongs to another program.
    pub(crate) fn recover(
        &mut self,
        snapshots: &dyn Snapshots,
        snapshot: Option<LogId>,
    ) -> Result<(), RecoverError> {
        if let Some(machine) = &mut self.machine
            && machine.is_persistent()
        {
            let persisted = guarded(|| machine.load_persisted()).map_err(RecoverError::OwnDisk)?;
            let persisted = persisted.map_err(|error| RecoverError::OwnDisk(error.to_string()))?;
            if let Some(persisted) = persisted {
                let ledger = Ledger::decode(&persisted)
                    .map_err(|error| RecoverError::OwnDisk(error.to_string()))?;
                if snapshot.is_none_or(|last| ledger.applied() >= last) {
                    self.ledger = ledger;
                    if !self.supported.supports(self.ledger.versions()) {
                        self.wait(Stall::WithoutState, self.ledger.versions());
                        return Ok(());
                    }
                    return self.notify_version().map_err(RecoverError::OwnDisk);
                }
            }
        }
        match snapshot {
            Some(last) => self
                .restore(snapshots, last)
                .map_err(|why| RecoverError::Snapshot { last, why }),
            None => self.notify_version().map_err(RecoverError::OwnDisk),
        }
    }

    /// Passes the current version to the state machine.
    fn notify_version(&mut self) -> Result<(), String> {
        let version = self.ledger.versions().machine;
        self.call(|machine| machine.version_changed(version, version))
            .map(drop)
    }

    /// Calls the state machine, if there is one, with the current versions. A panic becomes an error.
    fn call<T>(
        &mut self,
        call: impl FnOnce(&mut dyn BytesStateMachine) -> T,
    ) -> Result<Option<T>, String> {
        let library = self.ledger.versions().library;
        let machine = self.machine.as_mut();
        machine
            .map(|machine| {
                guarded(|| codec::with_library_version(library, || call(machine.as_mut())))
            })
            .transpose()
    }

    /// Replaces the whole state with that of a snapshot.
    ///
    /// # Errors
    /// The reason why the snapshot cannot be restored. The state may be incomplete then.
    pub(crate) fn restore(&mut self, snapshots: &dyn Snapshots, last: LogId) -> Result<(), String> {
        let kept_snapshots = codec::keeps_snapshots();
        stack::large(|| match self.try_restore(snapshots, last) {
            Err(_) if codec::keeps_snapshots() != kept_snapshots => {
                self.try_restore(snapshots, last)
            }
            restored => restored,
        })
    }

    fn try_restore(&mut self, snapshots: &dyn Snapshots, last: LogId) -> Result<(), String> {
        let opened = file::open(snapshots, last)?;
        match (&self.machine, &opened.machine) {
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
        self.cluster = opened.cluster.or(self.cluster);
        let versions = self.ledger.versions();
        if !self.supported.supports(versions) {
            self.wait(Stall::WithoutState, versions);
            return Ok(());
        }
        if let Some(mut reading) = opened.machine {
            // The state machine may need the version to read the state, which may then replace the version.
            self.notify_version()?;
            let restored = self.call(|machine| machine.restore(&mut reading))?;
            restored.transpose().map_err(|error| error.to_string())?;
            self.notify_version()?;
        }
        self.persist().map_err(|failure| failure.to_string())
    }

    /// The last applied entry.
    pub(crate) fn applied(&self) -> LogId {
        self.ledger.applied()
    }

    /// The progress that other parts of the node can see.
    pub(crate) fn progress(&self) -> ApplyProgress {
        ApplyProgress {
            index: self.applied().index,
            term: self.applied().term,
            time_ms: self.ledger.time_ms(),
            versions: self.ledger.versions(),
            supported: self.supported,
            waits_for_program: self.waits_for_program(),
        }
    }

    /// Whether there is a state machine, so that a snapshot can replace earlier commands.
    pub(crate) fn has_machine(&self) -> bool {
        self.machine.is_some()
    }

    /// Whether the state machine has the state that belongs to the ledger, so that it can be read.
    pub(crate) fn has_state(&self) -> bool {
        self.stall != Stall::WithoutState
    }

    /// Whether nothing is applied until a newer program is started.
    pub(crate) fn waits_for_program(&self) -> bool {
        self.stall != Stall::No
    }

    /// Whether `entry` switches to versions that the program does not support. If so, applying stops before it.
    pub(crate) fn stops_before(&mut self, entry: &Entry) -> bool {
        match Versions::switched_by(entry) {
            Some((_, versions)) if !self.supported.supports(versions) => {
                self.wait(Stall::BeforeSwitch, versions);
                true
            }
            _ => false,
        }
    }

    fn wait(&mut self, stall: Stall, needed: Versions) {
        if self.stall == Stall::No {
            let (index, supported) = (self.applied().index, self.supported);
            tracing::error!(
                %index,
                "stopped applying commands: the cluster uses {needed}, but this program supports only {supported}. Start \
                 this node with the newer program. Until then, it stores the log and votes, but answers no reads"
            );
        }
        self.stall = stall;
    }

    /// The state machine, for a read that downcasts it to its type.
    pub(crate) fn machine(&self) -> Option<&dyn Any> {
        Some(self.machine.as_deref()?)
    }

    /// Applies the next entry of the log. Returns the outcome for its proposer, if it is a proposal.
    ///
    /// # Errors
    /// The machine panicked.
    pub(crate) fn apply(&mut self, entry: &Entry) -> Result<Option<Settlement>, NodeFailure> {
        let bug =
            |error: OutOfOrder| NodeFailure::Violation(Violation::Invariant(error.to_string()));
        let index = entry.id.index;
        let panicked = |message| NodeFailure::StateMachinePanicked { index, message };
        match self.ledger.begin(entry).map_err(bug)? {
            ApplyStep::Nothing => Ok(None),
            ApplyStep::Settled(settlement) => Ok(Some(settlement)),
            ApplyStep::Switched { from } => {
                let to = self.ledger.versions();
                tracing::info!(%index, "the cluster has switched to {to}");
                if from.machine != to.machine {
                    self.call(|machine| machine.version_changed(from.machine, to.machine))
                        .map_err(panicked)?;
                }
                Ok(None)
            }
            ApplyStep::Run { .. } if self.machine.is_none() => self
                .ledger
                .record_response(Ok(Bytes::new()))
                .map(Some)
                .map_err(bug),
            ApplyStep::Run { command } => {
                let command = entry.data.slice_ref(command);
                let at = EntryContext {
                    index,
                    term: entry.id.term,
                    log_time_ms: self.ledger.time_ms(),
                };
                let answer = self.call(|machine| machine.apply(at, &command));
                let answer = answer.map_err(panicked)?;
                let answer = answer.unwrap_or_else(|| Ok(Bytes::new()));
                let answer = answer.map_err(Into::into);
                self.ledger.record_response(answer).map(Some).map_err(bug)
            }
        }
    }

    /// Lets a state machine with its own storage save what it has applied.
    ///
    /// # Errors
    /// The state machine could not save it.
    pub(crate) fn persist(&mut self) -> Result<(), NodeFailure> {
        let index = self.applied().index;
        if !self.machine.as_ref().is_some_and(|m| m.is_persistent()) {
            return Ok(());
        }
        let ledger = self.ledger.encode();
        let persisted = self.call(|machine| machine.persist(index, &ledger));
        let persisted = persisted
            .and_then(|persisted| persisted.transpose().map_err(|error| error.to_string()));
        persisted
            .map(drop)
            .map_err(|message| NodeFailure::StateMachine { index, message })
    }

    /// Captures the current state for a snapshot.
    ///
    /// # Errors
    /// The machine panicked.
    pub(crate) fn capture(&mut self) -> Result<Captured, NodeFailure> {
        let index = self.applied().index;
        let version = self.ledger.versions().machine;
        let machine = self.call(|machine| CapturedMachine {
            // Many small commands can build a deeper state than any that was decoded.
            state: DropOnLargeStack(Some(stack::large(|| machine.snapshot()))),
            check: snapshot_check_of(machine, version),
        });
        Ok(Captured {
            cluster: self.cluster,
            ledger: self.ledger.clone(),
            machine: machine.map_err(|message| NodeFailure::StateMachine { index, message })?,
        })
    }

    /// The log now begins at `first`, so the ledger forgets which earlier commands were suppressed.
    pub(crate) fn log_begins_at(&mut self, first: LogIndex) {
        self.ledger.forget_before(first);
    }
}

impl Drop for Replica {
    /// Dropping a deeply nested state is recursive.
    fn drop(&mut self) {
        drop(DropOnLargeStack(self.machine.take()));
    }
}

/// Why the state could not be restored at the start.
pub(crate) enum RecoverError {
    OwnDisk(String),
    Snapshot { last: LogId, why: String },
}
