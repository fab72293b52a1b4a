//! Keeps the node's [notes](raft_storage::notes) on disk, and passes them to the applier.

use std::collections::BTreeMap;

use raft_core::LogIndex;
use raft_storage::MetadataUpdate;
use raft_storage::notes::{COPY, FAILED_BATCH, OUTVOTED, TIE};

use crate::group::Group;
use crate::group::ports::{AfterMetadataWrite, Ports, Task, ToDelivery};

/// What the applier needs to know of the [notes](raft_storage::notes).
#[derive(Clone, Copy, Default)]
pub(crate) struct Notes {
    pub(crate) is_copy: bool,
    pub(crate) is_tied: bool,
    pub(crate) is_outvoted: bool,
    /// Up to this index, each entry has its own transaction, so that a failure names the entry that has caused it.
    pub(crate) failed_batch: LogIndex,
}

impl Notes {
    pub(crate) fn of(notes: &BTreeMap<String, LogIndex>) -> Self {
        Self {
            is_copy: notes.contains_key(COPY),
            is_tied: notes.contains_key(TIE),
            is_outvoted: notes.contains_key(OUTVOTED),
            failed_batch: notes.get(FAILED_BATCH).copied().unwrap_or_default(),
        }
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

    /// Tells the applier, the peers and the metrics what the notes say.
    pub(crate) fn publish_notes(&mut self) {
        let is_outvoted = self.comparer.note(OUTVOTED).is_some();
        (self.view.serving.is_outvoted, self.comparer.own.is_outvoted) = (is_outvoted, is_outvoted);
        self.comparer.outvoted_gauge.set_count(is_outvoted.into());
        if self.incoming_snapshots.has_machine {
            self.ports
                .deliver(ToDelivery::Notes(Notes::of(&self.comparer.notes)));
        }
    }
}
