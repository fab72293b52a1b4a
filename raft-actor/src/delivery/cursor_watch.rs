//! Notices a cursor whose subscriber has failed, and warns when events wait for it.
//!
//! A panic looks like a stop of the actor, and a supervisor or the program may start a successor. So the warning comes
//! only after [`MAX_WAIT`].
//!
//! Invariant: a cancelled subscription causes no warning. That includes every stream, because dropping one cancels it.

use std::time::{Duration, Instant};

use raft_core::{LogIndex, NodeId};
use tokio_util::sync::CancellationToken;

use super::records::{record_updates, to_command, to_delivered};
use super::subscription::SubscriptionLog;
use crate::message::shell::shell_word;

/// How long an event can wait for a new subscriber before the node warns.
const MAX_WAIT: Duration = Duration::from_secs(30);

/// The end of a cursor's latest subscription, if the application has not asked for that end.
pub(super) struct LostSubscriber {
    /// The application can still cancel the subscription, for example after it has seen the end.
    cancellation: CancellationToken,
    /// Whether refused commands, timers and version switches count as events.
    wants_updates: bool,
    state: State,
}

#[derive(Clone, Copy)]
enum State {
    /// No event is known to wait before the entry `next`.
    Searching {
        next: LogIndex,
    },
    Waiting {
        event: LogIndex,
        since: Instant,
    },
    Reported {
        event: LogIndex,
    },
}

impl LostSubscriber {
    /// `next` is the first entry that can have an unhandled event.
    pub(super) fn new(
        cancellation: CancellationToken,
        wants_updates: bool,
        next: LogIndex,
    ) -> Self {
        Self {
            cancellation,
            wants_updates,
            state: State::Searching { next },
        }
    }

    /// Returns the first unhandled event, if it has waited too long. The first such call logs the cursor's `name`.
    pub(super) fn check(
        &mut self,
        node: NodeId,
        name: &str,
        log: &SubscriptionLog,
        now: Instant,
    ) -> Option<LogIndex> {
        if self.cancellation.is_cancelled() {
            return None;
        }

        match self.state {
            State::Searching { next } => {
                self.state = self.search(next, log, now);
                None
            }
            State::Waiting { since, .. } if now < since + MAX_WAIT => None,
            State::Waiting { event, .. } => {
                tracing::warn!(
                    %node,
                    "the cursor {name:?} has no subscriber, and the event of entry {event} has waited for {} s. If its \
                     handler has panicked, correct it, and restart the program. If you no longer need the cursor, run \
                     `raftctl cursors --forget {}`, or send `ForgetCursor`",
                    MAX_WAIT.as_secs(),
                    shell_word(name)
                );
                self.state = State::Reported { event };
                Some(event)
            }
            State::Reported { event } => Some(event),
        }
    }

    /// Looks for an event in the applied entries from `from` on. An idle cluster also applies entries without events.
    fn search(&self, from: LogIndex, log: &SubscriptionLog, now: Instant) -> State {
        let replica = log.replica.borrow();
        let through = replica.progress().deliverable();
        let mut next = from;
        let mut has_found_event = false;

        let recent = log.recent.borrow();
        recent.read(from, through, usize::MAX, usize::MAX, |entry| {
            if has_found_event {
                return;
            }

            has_found_event = if self.wants_updates {
                let mut updates = Vec::new();
                let has_command = to_command(&replica, entry, false).is_some();
                record_updates(&mut updates, &replica, entry, has_command, false);
                !updates.is_empty()
            } else {
                to_delivered(&replica, entry, false).is_some()
            };
            if !has_found_event {
                next = entry.id.index.next();
            }
        });

        // If the entry `next` is no longer in memory, the subscriber was far behind, or a snapshot has replaced it.
        if next <= through {
            State::Waiting {
                event: next,
                since: now,
            }
        } else {
            State::Searching { next }
        }
    }
}

#[cfg(test)]
mod tests;
