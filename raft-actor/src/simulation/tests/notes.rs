//! Lets unit tests give a node any [notes](raft_storage::notes), and see what the node makes of them.

use raft_core::{InstallSnapshot, SnapshotMeta};

use super::*;
use crate::group::notes::StoredNotes;

impl Node {
    /// Replaces the notes in the group and in the applier, and the applier's own findings.
    pub(crate) fn reset_notes(
        &mut self,
        notes: &BTreeMap<String, LogIndex>,
        is_halted: bool,
        has_new_doubt: bool,
    ) {
        self.group.notes = StoredNotes(notes.clone());

        let mut replica = self.applier.replica_mut();
        replica.notes = self.group.notes.summary();
        replica.is_halted = is_halted;
        replica.outcomes.has_new_doubt = has_new_doubt;
        drop(replica);

        self.set_progress(|progress| {
            progress.is_halted = is_halted;
            progress.has_new_doubt = has_new_doubt;
        });
        self.group.view.serving.progress = self.group.ports.applied();
        self.group.update_own_status();

        self.group.ports.applier_inbox.clear();
        self.group.ports.pending_tasks.clear();
        self.outputs();
    }

    /// Returns the notes that the node has begun to store since the last call, in that order.
    pub(crate) fn take_stored_notes(&mut self) -> Vec<(String, Option<LogIndex>)> {
        let mut notes = Vec::new();
        for task in self.group.ports.pending_tasks.drain(..) {
            if let Task::Record { update, .. } = task {
                assert_eq!(update.cursors.len(), 1, "each note has a write of its own");
                notes.extend(update.cursors);
            }
        }
        notes
    }

    /// Returns the applier's conclusions, each with its question.
    pub(crate) fn applier_answers(&self) -> Vec<(&'static str, String)> {
        let replica = self.applier.replica();
        let notes = replica.notes;
        let answers = [
            ("applier delivers", !replica.progress().is_outvoted),
            ("applier answers reads", replica.has_current_state()),
            ("applier captures its state", replica.has_usable_state()),
            ("applier halts after a failure", replica.is_outvoted()),
            ("applier prepares a rebuild", replica.is_before_rebuild()),
            (
                "applier compares responses",
                !notes.is_rebuilding && !replica.is_halted,
            ),
            ("applier votes", !notes.is_copy && !replica.is_unconfirmed()),
            ("applier forgets its outcomes", notes.has_disputed_responses),
            (
                "applier splits its batches",
                notes.failed_batch > LogIndex::ZERO,
            ),
        ];
        answers
            .map(|(question, answer)| (question, answer.to_string()))
            .into()
    }

    /// Whether the node begins a transfer when Raft asks for one.
    pub(crate) fn sends_snapshot(&mut self, to: NodeId) -> bool {
        let raft = self.group.view.raft().unwrap();
        let message = InstallSnapshot {
            term: raft.term(),
            snapshot: SnapshotMeta {
                last: raft.last(),
                configuration: Arc::new(raft.configuration().clone()),
            },
        };

        self.group.send_snapshot(to, message);
        matches!(
            self.group.ports.pending_tasks.pop_back(),
            Some(Task::SendSnapshot {
                address: Some(_),
                ..
            })
        )
    }
}
