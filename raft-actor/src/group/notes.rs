//! Keeps the node's [notes](raft_storage::notes) on disk, and passes them to the applier.

use std::collections::BTreeMap;

use raft_core::LogIndex;
use raft_storage::MetadataUpdate;
use raft_storage::notes::FAILED_BATCH;

use crate::group::Group;
use crate::group::event_loop::ports::{AfterMetadataWrite, Ports, Task, ToDelivery};
use crate::shared::notes::Notes;

/// The notes of this node, by name.
pub(crate) struct StoredNotes(pub(crate) BTreeMap<String, LogIndex>);

impl StoredNotes {
    pub(crate) fn get(&self, name: &str) -> Option<LogIndex> {
        self.0.get(name).copied()
    }

    pub(crate) fn summary(&self) -> Notes {
        Notes::of(&self.0)
    }
}

impl<P: Ports> Group<P> {
    /// Stores or deletes a [note](raft_storage::notes).
    pub(crate) fn set_note(&mut self, name: &str, index: Option<LogIndex>) {
        let before = match index {
            Some(index) => self.notes.0.insert(name.to_owned(), index),
            None => self.notes.0.remove(name),
        };
        if before == index {
            return;
        }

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

    /// Notes that the transaction up to `last` has failed, so that the next start applies its entries one by one.
    pub(crate) fn note_failed_batch(&mut self, last: LogIndex) {
        self.set_note(FAILED_BATCH, Some(last));
    }

    /// Deletes the note about a failed transaction once its entries are applied. Called on every tick.
    pub(crate) fn clear_failed_batch(&mut self) {
        if let Some(last) = self.notes.get(FAILED_BATCH)
            && last <= self.ports.applied().index
        {
            self.set_note(FAILED_BATCH, None);
        }
    }

    /// Tells the applier, the peers and the metrics what the notes say.
    pub(super) fn publish_notes(&mut self) {
        self.update_own_status();
        if self.view.has_machine {
            self.ports.deliver(ToDelivery::Notes(self.notes.summary()));
        }
    }
}
