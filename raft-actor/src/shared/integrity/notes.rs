//! The stored form of [`Integrity`](super::Integrity): ten [notes](raft_storage::notes), and what they mean together.
//!
//! A crash can fall between two notes, and older releases and the offline tools change some notes without those that depend
//! on them. So each note is kept as it is stored, even while it does not count.

use std::collections::BTreeMap;

use raft_core::LogIndex;
use raft_storage::notes as keys;

#[derive(Clone, Copy)]
pub(super) enum Note {
    Copy,
    Difference,
    Minority,
    ResponsesConfirmed,
    Outvoted,
    Rebuild,
    DeclaredWrong,
    Doubt,
    FailedBatch,
    Damaged,
}

/// The keys of the [`Note`]s, in the same order.
pub(super) const KEYS: [&str; 10] = [
    keys::COPY,
    keys::TIE,
    keys::MINORITY,
    keys::RESPONSES_CONFIRMED,
    keys::OUTVOTED,
    keys::REBUILD,
    keys::DECLARED_WRONG,
    keys::DOUBT,
    keys::FAILED_BATCH,
    keys::DAMAGED,
];

/// All notes of a node. The group owns them, and sends the applier a copy after each change.
#[derive(Clone, Copy, Default)]
pub(crate) struct Notes(pub(super) [Option<LogIndex>; KEYS.len()]);

/// The replicas have differed, and no comparison or decision has settled that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Difference {
    /// The last entry at which this node has seen them differ.
    pub(crate) index: LogIndex,
    /// Whether a majority has agreed on another state than this node's.
    pub(crate) is_in_minority: bool,
}

/// This node's responses differ from a majority's, or its state differs from a trusted node's.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outvoted {
    pub(crate) index: LogIndex,
    pub(crate) stage: RepairStage,
}

/// What an operator has decided about an outvoted state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RepairStage {
    Undecided,
    /// The state is wrong, but the node cannot rebuild it.
    DeclaredWrong,
    /// A snapshot that ends after this index replaces the state.
    Rebuilding(LogIndex),
}

impl Notes {
    pub(crate) fn of(cursors: &BTreeMap<String, LogIndex>) -> Self {
        Self(KEYS.map(|key| cursors.get(key).copied()))
    }

    pub(super) fn get(&self, note: Note) -> Option<LogIndex> {
        self.0[note as usize]
    }

    pub(super) fn difference(&self) -> Option<Difference> {
        Some(Difference {
            index: self.get(Note::Difference)?,
            is_in_minority: self.get(Note::Minority).is_some(),
        })
    }

    pub(super) fn outvoted(&self) -> Option<Outvoted> {
        let index = self.get(Note::Outvoted)?;

        // A decision with a lower index is about an earlier state.
        let decision = |note| self.get(note).filter(|decided| *decided >= index);
        let stage = match (decision(Note::Rebuild), decision(Note::DeclaredWrong)) {
            (Some(after), _) => RepairStage::Rebuilding(after),
            (None, Some(_)) => RepairStage::DeclaredWrong,
            (None, None) => RepairStage::Undecided,
        };
        Some(Outvoted { index, stage })
    }
}
