//! Lets unit tests give a node any [notes](raft_storage::notes), and see what the node makes of them.

use raft_core::{InstallSnapshot, SnapshotMeta};

use super::*;
use crate::shared::integrity::Integrity;

impl Group<SimPorts> {
    /// Changes one note, as another release or a tool may have done.
    pub(crate) fn set_note(&mut self, key: &str, index: Option<LogIndex>) {
        self.view.integrity.set_note(key, index);
        self.publish_notes(self.view.integrity.notes());
    }
}

impl Node {
    /// Replaces the notes in the group and in the applier, and the applier's own findings.
    pub(crate) fn reset_notes(
        &mut self,
        notes: &BTreeMap<String, LogIndex>,
        is_halted: bool,
        has_new_doubt: bool,
    ) {
        let mut integrity = Integrity::of(notes);
        self.group.view.integrity = integrity.clone();

        integrity.set_halted(is_halted);
        integrity.set_new_doubt(has_new_doubt);
        self.applier.replica_mut().integrity = integrity;

        self.set_progress(|progress| {
            progress.is_halted = is_halted;
            progress.has_new_doubt = has_new_doubt;
        });
        self.group.view.set_progress(self.group.ports.applied());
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
        let integrity = &replica.integrity;
        let applied = replica.last_applied().index;
        let answers = [
            ("applier delivers", !replica.progress().may_be_wrong),
            ("applier answers reads", replica.has_current_state()),
            ("applier captures its state", replica.has_usable_state()),
            (
                "applier halts after a failure",
                integrity.is_outvoted_or_halted(),
            ),
            (
                "applier prepares a rebuild",
                integrity.is_before_rebuild(applied),
            ),
            ("applier compares responses", integrity.compares_responses()),
            ("applier votes", integrity.votes_with_responses()),
            (
                "applier forgets its outcomes",
                integrity.has_disputed_responses(),
            ),
            (
                "applier splits its batches",
                integrity.applies_alone(applied.next()),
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
