//! The methods of [`Raft`] that follow the log.

use crate::errors::NodeEnded;
use crate::messages::GetCursors;
use crate::subscriptions::CursorStatus;
use crate::{ForgetCursor, Position, Raft, SubscribeError, Updates};

/// # Follow the log
impl Raft {
    /// Subscribes to the log, starting at `from`. [`Updates`] returns the committed commands in log order, each with
    /// its log time and whether it was refused. It also reports timers and version switches.
    ///
    /// The commands arrive as bytes. To receive them in your own type, use
    /// [`TypedRaft::updates`](crate::TypedRaft::updates).
    ///
    /// # Errors
    /// [`SubscribeError::IndexZero`], [`SubscribeError::CursorInUse`] or [`SubscribeError::Cursor`] if the position is
    /// invalid, and [`SubscribeError::NodeEnded`].
    pub async fn updates(&self, from: Position) -> Result<Updates, SubscribeError> {
        Updates::subscribe(self, from, |update| update).await
    }

    /// Returns the named cursors of this node, including those without a subscriber; see [`GetCursors`].
    ///
    /// # Errors
    /// [`NodeEnded`] after a shutdown.
    pub async fn cursors(&self) -> Result<Vec<CursorStatus>, NodeEnded> {
        self.request(GetCursors, NodeEnded).await
    }

    /// Deletes a named cursor; see [`Position::Cursor`]. It is not an error if there is no cursor with this name.
    ///
    /// # Errors
    /// [`SubscribeError::CursorInUse`] if a subscription uses the cursor, [`SubscribeError::Cursor`] if the disk
    /// failed, and [`SubscribeError::NodeEnded`].
    pub async fn forget_cursor(&self, name: impl Into<String>) -> Result<(), SubscribeError> {
        self.request(ForgetCursor(name.into()), SubscribeError::NodeEnded)
            .await
    }
}
