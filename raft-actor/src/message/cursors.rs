//! The request that lists the named cursors of a node, and its response.

use actix::Message;
use raft_core::LogIndex;

use crate::errors::NodeEnded;

/// Lists the [cursors](crate::Position::Cursor) of this node in the order of their names, including those without a
/// subscriber. [`ForgetCursor`](crate::ForgetCursor) deletes a cursor.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Result<Vec<CursorStatus>, NodeEnded>")]
pub struct GetCursors;

/// A named cursor of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CursorStatus {
    /// The name that the program has passed in [`Position::Cursor`](crate::Position::Cursor).
    pub name: String,
    /// The last entry that the cursor's subscriber has handled, or 0.
    pub position: LogIndex,
    /// Whether a subscription uses the cursor. Such a cursor cannot be deleted.
    pub is_in_use: bool,
}
