//! [`Integrity`] decides how far this node's state can be trusted: whether the node serves it, leads, votes in comparisons
//! and gives snapshots.
//!
//! The detectors report each [`Finding`], and get back the [`notes`] to store. Everyone else only asks. The group has the
//! value that changes the notes. The applier has a second one, which adopts those notes, and in turn tells the group
//! whether it has halted or has a new doubt.
//!
//! Invariants:
//! - Nothing else reads or writes the notes of a running node.
//! - The value has no ports and no clock, so its answers depend only on the findings.

mod findings;
mod notes;
#[cfg(test)]
mod tests;

use raft_core::LogIndex;

pub(crate) use self::findings::Finding;
use self::notes::{Difference, Note, Outvoted};
pub(crate) use self::notes::{Notes, RepairStage};
use crate::machine::disk::damage::Damage;

/// What speaks against this node's state. See the [module documentation](self).
#[derive(Clone, Default)]
pub(crate) struct Integrity {
    notes: Notes,
    /// Whether the state can apply nothing more, and waits for a snapshot that replaces it.
    is_halted: bool,
    /// Whether the program could not read a part of the log, and the node has not noted that yet.
    has_new_doubt: bool,
    /// The damage that this process has found in the database. Only the group's value knows it.
    damage: Option<Damage>,
}

/// Why a replica does not serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Distrust {
    /// The public API and the wire format call both "outvoted".
    OutvotedOrHalted,
    InDoubt,
    InMinority,
}

impl Distrust {
    /// Returns the reason to deal with first. A replica in doubt can also be in the minority, but trusting another node
    /// would not correct its program.
    pub(crate) fn first(
        is_outvoted_or_halted: bool,
        is_in_doubt: bool,
        is_in_minority: bool,
    ) -> Option<Self> {
        if is_outvoted_or_halted {
            Some(Self::OutvotedOrHalted)
        } else if is_in_doubt {
            Some(Self::InDoubt)
        } else {
            is_in_minority.then_some(Self::InMinority)
        }
    }
}

/// What the replica may do.
impl Integrity {
    pub(crate) fn distrust(&self) -> Option<Distrust> {
        Distrust::first(
            self.is_outvoted_or_halted(),
            self.is_in_doubt(),
            self.is_in_minority(),
        )
    }

    /// Whether anything that depends on the state may reach a caller or a subscriber. A leader that does not serve hands
    /// over at once.
    pub(crate) fn serves(&self) -> bool {
        self.distrust().is_none()
    }

    /// Whether the node's priority counts. A leader must be able to send its followers the majority's state.
    pub(crate) fn is_fit_to_lead(&self) -> bool {
        !self.is_in_minority() && !self.has_damaged_database()
    }

    /// Whether the node takes and sends snapshots, and lets an operator read its state. A minority can be right.
    pub(crate) fn gives_snapshots(&self) -> bool {
        matches!(self.distrust(), None | Some(Distrust::InMinority))
    }

    /// An outvoted node keeps its state until an operator has decided.
    pub(crate) fn accepts_snapshots(&self) -> bool {
        self.outvoted().is_none() || self.is_rebuilding()
    }

    /// Whether the state may be the only one of its kind. It is then set aside before a snapshot replaces it.
    pub(crate) fn is_disputed(&self) -> bool {
        self.difference().is_some() || !self.gives_snapshots()
    }

    /// A copy only repeats its source, and new nodes in doubt must not outvote the only one that has the data.
    pub(crate) fn votes_with_fingerprint(&self) -> bool {
        self.copied_at().is_none() && !self.is_in_doubt()
    }

    pub(crate) fn votes_with_responses(&self) -> bool {
        self.votes_with_fingerprint() && !self.is_outvoted_or_halted()
    }

    /// The responses of a state that is about to be replaced mean nothing.
    pub(crate) fn compares_responses(&self) -> bool {
        !self.is_rebuilding() && !self.is_halted
    }

    /// Whether this node may have refused other commands than the other replicas. It then keeps no outcomes, so that a
    /// corrected program can start.
    pub(crate) fn has_disputed_responses(&self) -> bool {
        let confirmed_at = self.notes.get(Note::ResponsesConfirmed);
        let difference = self.difference();
        self.outvoted().is_some() || difference.is_some_and(|it| confirmed_at != Some(it.index))
    }

    /// Whether a rebuild stops applying after the entry `applied`, so that the leader's snapshot can be newer than the
    /// state.
    pub(crate) fn awaits_rebuild(&self, applied: LogIndex) -> bool {
        self.is_rebuilding() && self.outvoted().is_some_and(|it| it.index <= applied)
    }

    /// Whether a rebuild waits for the state to reach the entry at which it has differed.
    pub(crate) fn is_before_rebuild(&self, applied: LogIndex) -> bool {
        self.is_rebuilding() && !self.awaits_rebuild(applied) && !self.is_halted
    }

    /// Whether the entry at `index` needs a transaction of its own, so that a failure names the entry that has caused it.
    pub(crate) fn applies_alone(&self, index: LogIndex) -> bool {
        let failed_batch = self.notes.get(Note::FailedBatch);
        failed_batch.is_some_and(|last| index <= last)
    }
}

/// What is known.
impl Integrity {
    pub(crate) fn notes(&self) -> Notes {
        self.notes
    }

    pub(crate) fn difference(&self) -> Option<Difference> {
        self.notes.difference()
    }

    pub(crate) fn is_in_minority(&self) -> bool {
        self.difference().is_some_and(|it| it.is_in_minority)
    }

    pub(crate) fn outvoted(&self) -> Option<Outvoted> {
        self.notes.outvoted()
    }

    pub(crate) fn is_halted(&self) -> bool {
        self.is_halted
    }

    pub(crate) fn is_outvoted_or_halted(&self) -> bool {
        self.outvoted().is_some() || self.is_halted
    }

    /// During a rebuild, returns the index after which its snapshot must end.
    pub(crate) fn rebuilds_after(&self) -> Option<LogIndex> {
        match self.outvoted()?.stage {
            RepairStage::Rebuilding(after) => Some(after),
            RepairStage::Undecided | RepairStage::DeclaredWrong => None,
        }
    }

    pub(crate) fn is_rebuilding(&self) -> bool {
        self.rebuilds_after().is_some()
    }

    /// If the state came from another node's snapshot, and no comparison has confirmed it, returns that snapshot's index.
    pub(crate) fn copied_at(&self) -> Option<LogIndex> {
        self.notes.get(Note::Copy)
    }

    /// Whether the program could not read a part of the log, and no comparison has confirmed the state since.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.has_new_doubt || self.has_noted_doubt()
    }

    pub(crate) fn has_new_doubt(&self) -> bool {
        self.has_new_doubt
    }

    pub(crate) fn has_noted_doubt(&self) -> bool {
        self.notes.get(Note::Doubt).is_some()
    }

    pub(crate) fn damage(&self) -> Option<Damage> {
        self.damage
    }

    pub(crate) fn has_damaged_database(&self) -> bool {
        self.damage.is_some()
    }

    /// The log must then keep its entries, because a rebuild of the database may need them.
    pub(crate) fn has_damage_beyond_an_index(&self) -> bool {
        self.damage.is_some_and(|damage| damage > Damage::Index)
    }

    /// Whether this process or an earlier one has found damage, and the database has not passed a check since.
    pub(crate) fn needs_database_check(&self) -> bool {
        self.notes.get(Note::Damaged).is_some()
    }
}
