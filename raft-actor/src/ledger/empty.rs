//! Entries without effect, which mark a position or a time in the log.
//!
//! Such an entry closes a session that never exists, so every release applies it and changes nothing.

use raft_core::{Entry, EntryKind};

use super::{Request, SessionId};

/// The session of an entry that carries the log time for a timer.
pub(crate) const TIMER_SESSION: SessionId = SessionId(0);
/// The session of a *marker*, the entry at which the replicas are compared.
pub(crate) const MARKER_SESSION: SessionId = SessionId(u64::MAX);

#[inline]
pub(crate) fn is_marker(entry: &Entry) -> bool {
    entry.data.ends_with(&MARKER_SESSION.0.to_be_bytes())
        && entry.kind == EntryKind::Command
        && matches!(
            Request::decode_borrowed(&entry.data),
            Ok((_, Request::Close { .. }))
        )
}
