//! What the node's notes tell the applier.

use std::collections::BTreeMap;

use raft_core::LogIndex;
use raft_storage::notes::{
    COPY, DECLARED_WRONG, DOUBT, FAILED_BATCH, MINORITY, OUTVOTED, REBUILD, RESPONSES_CONFIRMED,
    TIE,
};

/// What the [notes](raft_storage::notes) mean together.
#[derive(Clone, Copy, Default)]
pub(crate) struct Notes {
    pub(crate) is_copy: bool,
    /// The last entry at which this node has seen the replicas differ.
    pub(crate) differs_at: Option<LogIndex>,
    pub(crate) is_in_minority: bool,
    pub(crate) is_in_doubt: bool,
    /// Whether this node may have refused other commands than the other replicas.
    pub(crate) has_disputed_responses: bool,
    pub(crate) outvoted_at: Option<LogIndex>,
    /// Whether an operator has decided that this node's state is to be replaced.
    pub(crate) is_rebuilding: bool,
    /// Whether the node is outvoted because of an operator's decision, and not only because of its responses.
    pub(crate) is_declared_wrong: bool,
    /// Up to this index, each entry has its own transaction, so that a failure names the entry that has caused it.
    pub(crate) failed_batch: LogIndex,
}

impl Notes {
    pub(crate) fn of(notes: &BTreeMap<String, LogIndex>) -> Self {
        let note = |name| notes.get(name).copied();
        let differs_at = note(TIE);
        let outvoted_at = note(OUTVOTED);

        // Older releases and the offline tools change `TIE` and `OUTVOTED` without the notes that depend on them.
        let is_in_minority = differs_at.is_some() && note(MINORITY).is_some();
        let applies = |name| match (outvoted_at, note(name)) {
            (Some(outvoted_at), Some(decided_at)) => decided_at >= outvoted_at,
            _ => false,
        };
        let is_rebuilding = applies(REBUILD);

        Self {
            is_copy: note(COPY).is_some(),
            differs_at,
            is_in_minority,
            has_disputed_responses: outvoted_at.is_some()
                || (differs_at.is_some() && differs_at != note(RESPONSES_CONFIRMED)),
            is_in_doubt: note(DOUBT).is_some(),
            outvoted_at,
            is_rebuilding,
            is_declared_wrong: is_rebuilding || applies(DECLARED_WRONG),
            failed_batch: note(FAILED_BATCH).unwrap_or_default(),
        }
    }
}
