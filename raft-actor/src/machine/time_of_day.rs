//! Passes the time of day to a state machine.
//!
//! [`EntryContext`] cannot have a field for it, because programs construct that struct. So the applying thread holds it.

use std::cell::Cell;

use super::EntryContext;

thread_local! {
    static UNIX_TIME_MS: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Restores the earlier value, also after a panic.
struct Restore(Option<u64>);

impl Drop for Restore {
    fn drop(&mut self) {
        UNIX_TIME_MS.set(self.0);
    }
}

impl EntryContext {
    /// Returns the time of day of the entry that this thread is applying, in milliseconds since 1970. It comes from the
    /// leader's clock, and is the same on all nodes and in every replay. It decreases only after a leader whose clock was
    /// more than 10 s off, so use the [log time](Self::log_time_ms) for deadlines. If an actor or a task applies the
    /// command, call this method first, and pass the result along.
    ///
    /// Returns `None` outside of a call by the node, and before [library version](crate::VersionStatus::library) 3. A new
    /// cluster with [`automatic_upgrade`](crate::Config::automatic_upgrade) off stays at version 2 until an operator allows
    /// the switch. So refuse the command instead of calling `unwrap`, which would stop every node.
    ///
    /// The time is within a second of the leader's clock. A leader hands over if its clock is about 5 s or more from a time on
    /// which a majority of the voters agree. Until then, commands get the wrong time.
    #[must_use]
    #[inline]
    pub fn unix_time_ms(&self) -> Option<u64> {
        UNIX_TIME_MS.get()
    }

    /// Runs `call`, during which [`unix_time_ms`](Self::unix_time_ms) returns the given time. Use it when you call a
    /// state machine yourself: in a test, or to apply an [`Update`](crate::Update) to a second one.
    ///
    /// ```
    /// use raft_actor::{EntryContext, LogIndex, Term};
    ///
    /// let at = EntryContext::new(LogIndex(1), Term(1), 0);
    /// let seen = at.with_unix_time(Some(1_800_000_000_000), |at| at.unix_time_ms());
    /// assert_eq!(seen, Some(1_800_000_000_000));
    /// assert_eq!(at.unix_time_ms(), None);
    /// ```
    #[inline]
    pub fn with_unix_time<R>(self, unix_time_ms: Option<u64>, call: impl FnOnce(Self) -> R) -> R {
        with_unix_time(unix_time_ms, || call(self))
    }
}

#[inline]
pub(crate) fn with_unix_time<R>(unix_time_ms: Option<u64>, call: impl FnOnce() -> R) -> R {
    let _restore = Restore(UNIX_TIME_MS.replace(unix_time_ms));
    call()
}
