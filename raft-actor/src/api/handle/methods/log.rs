//! The methods of [`Raft`] that follow the log.

use crate::{ForgetCursor, Position, Raft, SubscribeError, Updates};

/// # Follow the log
impl Raft {
    /// Subscribes to [`Updates`], starting at `from`. Unlike [`subscribe`](Self::subscribe), it also reports whether a
    /// command was refused, the log time, timers and version switches.
    ///
    /// # Errors
    /// The same errors as [`subscribe`](Self::subscribe).
    pub async fn updates(&self, from: Position) -> Result<Updates, SubscribeError> {
        Updates::subscribe(self, from, |update| update).await
    }

    /// Deletes a named cursor; see [`Position::Cursor`]. It is not an error if there is no cursor with this name.
    ///
    /// # Errors
    /// [`SubscribeError::CursorInUse`] if a subscription uses the cursor, [`SubscribeError::Cursor`] if the disk
    /// failed, and [`SubscribeError::NodeEnded`].
    pub async fn forget_cursor(&self, name: impl Into<String>) -> Result<(), SubscribeError> {
        self.addr()
            .send(ForgetCursor(name.into()))
            .await
            .unwrap_or(Err(SubscribeError::NodeEnded))
    }
}
