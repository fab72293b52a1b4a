//! Keeps the node's [notes](raft_storage::notes) on disk, and passes them to the applier.

use std::collections::BTreeMap;

use raft_core::LogIndex;
use raft_storage::MetadataUpdate;
use raft_storage::notes::{COPY, FAILED_BATCH, MINORITY, OUTVOTED, REBUILD, TIE};

use crate::group::Group;
use crate::group::compare::Comparer;
use crate::group::event_loop::ports::{AfterMetadataWrite, Ports, Task, ToDelivery};

/// What the [notes](raft_storage::notes) mean together.
#[derive(Clone, Copy, Default)]
pub(crate) struct Notes {
    pub(crate) is_copy: bool,
    /// The last entry at which this node has seen the replicas differ.
    pub(crate) differs_at: Option<LogIndex>,
    pub(crate) is_in_minority: bool,
    pub(crate) outvoted_at: Option<LogIndex>,
    /// Whether an operator has decided that this node's state is to be replaced.
    pub(crate) is_rebuilding: bool,
    /// Up to this index, each entry has its own transaction, so that a failure names the entry that has caused it.
    pub(crate) failed_batch: LogIndex,
}

impl Notes {
    pub(crate) fn of(notes: &BTreeMap<String, LogIndex>) -> Self {
        let note = |name| notes.get(name).copied();
        let (differs_at, outvoted_at) = (note(TIE), note(OUTVOTED));
        // Older releases and the offline tools change `TIE` and `OUTVOTED` without the notes that depend on them.
        Self {
            is_copy: note(COPY).is_some(),
            differs_at,
            is_in_minority: differs_at.and(note(MINORITY)).is_some(),
            outvoted_at,
            is_rebuilding: outvoted_at.is_some() && note(REBUILD) >= outvoted_at,
            failed_batch: note(FAILED_BATCH).unwrap_or_default(),
        }
    }
}

impl Comparer {
    pub(crate) fn note(&self, name: &str) -> Option<LogIndex> {
        self.notes.get(name).copied()
    }

    pub(crate) fn notes(&self) -> Notes {
        Notes::of(&self.notes)
    }
}

impl<P: Ports> Group<P> {
    /// Stores or deletes a [note](raft_storage::notes).
    pub(crate) fn set_note(&mut self, name: &str, index: Option<LogIndex>) {
        let before = match index {
            Some(index) => self.comparer.notes.insert(name.to_owned(), index),
            None => self.comparer.notes.remove(name),
        };
        if before != index {
            let update = MetadataUpdate {
                cursors: [(name.to_owned(), index)].into(),
                ..MetadataUpdate::default()
            };
            self.ports.start(Task::Record {
                update,
                then: AfterMetadataWrite::DoNothing,
            });
            self.publish_notes();
        }
    }

    /// Publishes the notes with which this node has started.
    pub(crate) fn adopt_notes(&mut self) {
        let (notes, serving) = (self.comparer.notes(), &self.view.serving);
        // A start treats the entries up to a difference as committed, but a repair may have shortened the log.
        if notes.differs_at > Some(serving.last_at_start) {
            self.set_note(TIE, Some(serving.progress.index));
        } else if notes.outvoted_at.is_some() {
            // An older release notes no difference when it is outvoted.
            self.note_difference(serving.progress.index);
        }
        self.publish_notes();
    }

    /// Tells the applier, the peers and the metrics what the notes say.
    fn publish_notes(&mut self) {
        self.update_own_status();
        if self.incoming_snapshots.has_machine {
            self.ports.deliver(ToDelivery::Notes(self.comparer.notes()));
        }
    }
}
