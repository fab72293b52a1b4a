//! How far a node has applied the log.

use raft_core::{LogIndex, Term};

use crate::ledger::Versions;

/// How far the log is applied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ApplyProgress {
    pub(crate) index: LogIndex,
    /// The term of that entry.
    pub(crate) term: Term,
    /// The log time of that entry.
    pub(crate) time_ms: u64,
    /// The versions that the cluster uses after that entry.
    pub(crate) versions: Versions,
    /// The versions that this program supports.
    pub(crate) supported: Versions,
    /// Whether this program is too old for these versions, or for the next entry. Then it applies nothing more.
    pub(crate) waits_for_program: bool,
}
