//! Passes findings to [`Integrity`](crate::shared::integrity::Integrity), and stores and publishes the notes that it returns.

use raft_storage::MetadataUpdate;

use crate::group::{AfterMetadataWrite, Group, Ports};
use crate::shared::integrity::{Finding, Notes};
use crate::shared::message::ToDelivery;

impl<P: Ports> Group<P> {
    /// Returns whether the finding has changed a note.
    pub(crate) fn record_finding(&mut self, finding: Finding) -> bool {
        let changes = self.view.integrity.record(finding);
        for change in &changes {
            let update = MetadataUpdate {
                cursors: [(change.key.to_owned(), change.index)].into(),
                ..MetadataUpdate::default()
            };
            self.ports.record(update, AfterMetadataWrite::DoNothing);
            self.publish_notes(change.notes);
        }
        !changes.is_empty()
    }

    /// Tells the applier, the peers and the metrics what the notes say.
    pub(crate) fn publish_notes(&mut self, notes: Notes) {
        self.update_own_status();
        if self.view.has_machine {
            self.ports.deliver(ToDelivery::Notes(Box::new(notes)));
        }
    }
}
