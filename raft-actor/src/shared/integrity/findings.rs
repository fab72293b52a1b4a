//! How each [`Finding`] changes the notes.
//!
//! Invariants:
//! - The notes are stored one at a time, in the order of the changes here. Every state in between is safe to start from.
//! - A difference stays noted until a comparison no longer finds it, or an operator has decided it.
//! - A node leaves the minority when a majority has its state, when no other voter could serve, or by an operator's decision.
//!   A tie changes nothing, because one stopped node of the majority is enough for a tie.
//! - After a difference, only an equal comparison or an operator's decision ends a doubt.

use std::collections::BTreeMap;

use raft_core::LogIndex;

use super::Integrity;
use super::notes::{KEYS, Note, Notes, RepairStage};
use crate::machine::disk::damage::Damage;

/// What a detector has found. The index of a difference is that of an entry that this node has applied.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Finding {
    Started {
        applied: LogIndex,
        last_entry: LogIndex,
        compares_responses: bool,
    },

    /// All voters have this node's state.
    AllEqual,
    /// All voters that could serve have this node's state.
    OthersOutvoted,
    /// A majority has this node's state, and no replica is known to differ.
    MajorityEqual,
    /// A majority agrees, and other replicas differ.
    MinorityDiffers {
        index: LogIndex,
        is_in_minority: bool,
    },
    /// The replicas differ, and no majority agrees. Only a member with a vote can dispute this node's responses.
    Tie {
        index: LogIndex,
        is_disputed: bool,
    },

    /// This node differs from a majority's responses, or from a trusted node.
    Outvoted(LogIndex),
    /// A majority has this node's responses at this index.
    ResponsesAgree(LogIndex),

    /// An operator has decided that the outvoted state at `index` is wrong.
    DeclaredWrong {
        index: LogIndex,
        can_rebuild: bool,
    },
    /// An operator has trusted this node, or a node with the same state.
    Trusted,
    /// An operator has declared other nodes wrong, and this node was not compared.
    LeftUndecided(LogIndex),
    /// A peer's snapshot, which ends at `last`, is about to replace the state.
    SnapshotAccepted {
        last: LogIndex,
        has_fingerprints: bool,
    },
    /// The state machine cannot restore the snapshot for the rebuild.
    RebuildFailed,
    Rebuilt,

    /// The applier has a new doubt.
    DoubtRaised,
    /// A voter has the same state as this node, which is in doubt.
    WitnessAgrees,
    WitnessesDiffer(LogIndex),
    /// No voter can provide a fingerprint to compare with.
    NoWitness,

    /// The transaction up to this index has failed.
    BatchFailed(LogIndex),
    /// The log is applied up to this index.
    Applied(LogIndex),
    /// The database is damaged, or is intact again.
    Database {
        damage: Option<Damage>,
        applied: LogIndex,
    },
}

/// A note to store, or to delete if it has no index.
pub(crate) struct NoteChange {
    pub(crate) key: &'static str,
    pub(crate) index: Option<LogIndex>,
    /// All notes after this change.
    pub(crate) notes: Notes,
}

impl Integrity {
    /// Reads the notes from the cursors of a store.
    pub(crate) fn of(cursors: &BTreeMap<String, LogIndex>) -> Self {
        Self {
            notes: Notes::of(cursors),
            ..Self::default()
        }
    }

    pub(crate) fn set_halted(&mut self, is_halted: bool) {
        self.is_halted = is_halted;
    }

    pub(crate) fn set_new_doubt(&mut self, has_new_doubt: bool) {
        self.has_new_doubt = has_new_doubt;
    }

    /// Takes the notes from the disk or from the group.
    pub(crate) fn adopt(&mut self, notes: Notes) {
        self.notes = notes;
        if self.has_noted_doubt() {
            self.has_new_doubt = false;
        }
    }

    /// Returns the notes that the caller must store, in this order.
    #[must_use]
    pub(crate) fn record(&mut self, finding: Finding) -> Vec<NoteChange> {
        let mut update = Update {
            integrity: self,
            changes: Vec::new(),
        };
        update.record(finding);
        update.changes
    }
}

/// Changes the notes, and lists the changes.
struct Update<'a> {
    integrity: &'a mut Integrity,
    changes: Vec<NoteChange>,
}

impl Update<'_> {
    fn record(&mut self, finding: Finding) {
        match finding {
            Finding::Started {
                applied,
                last_entry,
                compares_responses,
            } => self.start(applied, last_entry, compares_responses),

            Finding::AllEqual => {
                self.set(Note::Copy, None);
                self.clear_difference();
            }
            Finding::OthersOutvoted => self.clear_difference(),
            Finding::MajorityEqual => self.set(Note::Minority, None),
            Finding::MinorityDiffers {
                index,
                is_in_minority,
            } => {
                self.note_difference_and_dispute(index, is_in_minority);
                self.set(Note::Minority, is_in_minority.then_some(index));
            }
            Finding::Tie { index, is_disputed } => {
                self.note_difference_and_dispute(index, is_disputed);
            }

            Finding::Outvoted(index) => self.begin_outvoting(index),
            Finding::ResponsesAgree(index) => {
                let outvoted = self.integrity.outvoted();
                if outvoted.is_some_and(|it| it.index <= index) && !self.integrity.is_rebuilding() {
                    self.set(Note::Outvoted, None);
                }
            }

            Finding::DeclaredWrong { index, can_rebuild } => {
                let decided_at = self.get(Note::Outvoted).max(Some(index));
                self.set(Note::DeclaredWrong, decided_at);
                if can_rebuild {
                    self.set(Note::Rebuild, decided_at);
                }
            }
            Finding::Trusted => {
                self.set(Note::Doubt, None);
                self.end_outvoting();
            }
            // This node may differ too, so as the leader it must not pass its state on before the next comparison.
            Finding::LeftUndecided(index) => self.note_difference(index),
            Finding::SnapshotAccepted {
                last,
                has_fingerprints,
            } => self.become_copy(last, has_fingerprints),
            Finding::RebuildFailed => self.set(Note::Rebuild, None),
            Finding::Rebuilt => self.end_outvoting(),

            Finding::DoubtRaised => self.set(Note::Doubt, Some(LogIndex::ZERO)),
            Finding::WitnessAgrees => self.set(Note::Doubt, None),
            // The noted difference makes the node compare again from time to time.
            Finding::WitnessesDiffer(index) => {
                if self.get(Note::Doubt).is_none_or(|noted| noted < index) {
                    self.note_difference(index);
                    self.set(Note::Doubt, Some(index));
                }
            }
            Finding::NoWitness => {
                let has_differed = self.get(Note::Doubt).is_some_and(|at| at > LogIndex::ZERO);
                if !has_differed || self.integrity.difference().is_none() {
                    self.set(Note::Doubt, None);
                }
            }

            Finding::BatchFailed(last) => self.set(Note::FailedBatch, Some(last)),
            Finding::Applied(index) => {
                if !self.integrity.applies_alone(index.next()) {
                    self.set(Note::FailedBatch, None);
                }
            }
            Finding::Database { damage, applied } => {
                self.integrity.damage = damage;
                let since = self.get(Note::Damaged).unwrap_or(applied);
                self.set(Note::Damaged, damage.map(|_| since));
            }
        }
    }

    fn get(&self, note: Note) -> Option<LogIndex> {
        self.integrity.notes.get(note)
    }

    fn set(&mut self, note: Note, index: Option<LogIndex>) {
        if self.get(note) != index {
            self.integrity.notes.0[note as usize] = index;
            self.changes.push(NoteChange {
                key: KEYS[note as usize],
                index,
                notes: self.integrity.notes,
            });
        }
    }

    fn start(&mut self, applied: LogIndex, last_entry: LogIndex, compares_responses: bool) {
        let outvoted = self.integrity.outvoted();

        // A start treats the entries up to a difference as committed, but a repair may have shortened the log.
        if self.get(Note::Difference).is_some_and(|at| at > last_entry) {
            self.set(Note::Difference, Some(applied));
        } else if outvoted.is_some() {
            // In a folder that an older release has written, an outvoted node has noted no difference.
            self.note_difference(applied);
        }

        // The difference stays noted, so the next comparison shows whether the state differs too.
        if !compares_responses && outvoted.is_some_and(|it| it.stage == RepairStage::Undecided) {
            self.set(Note::Outvoted, None);
        }
    }

    fn note_difference(&mut self, index: LogIndex) {
        let latest = self.get(Note::Difference).max(Some(index));
        self.set(Note::Difference, latest);
    }

    /// Notes a difference at `index`, and whether this node's responses are disputed there. A later dispute stays.
    fn note_difference_and_dispute(&mut self, index: LogIndex, is_disputed: bool) {
        let noted = self.get(Note::Difference);
        let has_later_dispute =
            self.integrity.has_disputed_responses() && noted.is_some_and(|at| at > index);
        let confirmed_at = if is_disputed || has_later_dispute {
            None
        } else {
            noted.max(Some(index))
        };

        self.set(Note::ResponsesConfirmed, confirmed_at);
        self.note_difference(index);
    }

    /// Forgets the difference, unless this node is outvoted: a restart must still bring back the state that differed.
    fn clear_difference(&mut self) {
        if self.integrity.outvoted().is_none() {
            self.set(Note::Minority, None);
            self.set(Note::Difference, None);
            self.set(Note::ResponsesConfirmed, None);
        }
    }

    fn begin_outvoting(&mut self, index: LogIndex) {
        if self.integrity.outvoted().is_none() {
            // An older release may have left these notes in the folder after a rebuild.
            self.set(Note::Rebuild, None);
            self.set(Note::DeclaredWrong, None);
            self.note_difference(index);
            self.set(Note::Outvoted, Some(index));
        }
    }

    /// Returns this node to service with the state that it has now.
    fn end_outvoting(&mut self) {
        self.set(Note::Outvoted, None);
        self.set(Note::Rebuild, None);
        self.set(Note::DeclaredWrong, None);
        self.clear_difference();
    }

    fn become_copy(&mut self, last: LogIndex, has_fingerprints: bool) {
        let is_copy = has_fingerprints || self.integrity.is_disputed();

        if self.integrity.is_rebuilding() {
            // A node that is far behind also accepts a snapshot from before the decision.
            self.set(Note::Rebuild, Some(last.prev()));
        }
        if is_copy {
            self.set(Note::Copy, Some(last));
        }
    }
}
