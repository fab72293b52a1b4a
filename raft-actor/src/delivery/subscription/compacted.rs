//! What a subscriber receives in place of entries that were removed from the log.
//!
//! Invariant: the subscriber's position moves past the removed entries only when it has handled the snapshot or gap.

use std::time::Duration;

use raft_core::{LogId, LogIndex};
use tokio::time::sleep;

use super::{MAX_READ_ATTEMPTS, StopReason, Subscription};
use crate::error::storage::READ_RETRY_DELAY;
use crate::machine::snapshot_file::{self, SnapshotKind};
use crate::message::Destination;
use crate::subscriptions::SnapshotReader;
use crate::{Compacted, SubscriptionEnd, UpdateBatch};

/// How often a subscription checks whether the snapshot that it waits for exists.
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// What can take the place of the removed entries at the moment.
enum Replacement {
    /// The subscriber receives `compacted` in place of the entries up to `last`.
    Ready {
        compacted: Compacted,
        last: LogIndex,
    },
    /// The subscriber accepts no replacement, or the snapshot has no state.
    Impossible,
    /// `LogReads` has reported that the log begins later, but this actor has not received the id of the snapshot that
    /// covers the removed entries yet. An older snapshot would repeat entries, or leave a gap.
    SnapshotUnknown,
    /// The snapshot is only a checkpoint, so the node must take a full one.
    OnlyCheckpoint,
    /// A newer snapshot has just replaced this one, or is about to because this one is damaged.
    SnapshotUnreadable { why: String },
}

impl Subscription {
    /// Delivers the snapshot that replaces the removed entries, or reports the gap if there is no state machine. If this
    /// has to wait for a snapshot, it delivers nothing, and the caller tries again.
    pub(super) async fn skip_compacted(&mut self) -> Result<(), StopReason> {
        let (first, snapshot) = self.log.log_start.get();

        match self.find_replacement(first, snapshot) {
            Replacement::Ready { compacted, last } => self.send_compacted(compacted, last),
            Replacement::Impossible => return Err(SubscriptionEnd::Compacted { first }.into()),
            Replacement::SnapshotUnknown => sleep(SNAPSHOT_POLL_INTERVAL).await,
            Replacement::OnlyCheckpoint => self.wait_for_full_snapshot(snapshot).await,
            Replacement::SnapshotUnreadable { why } => {
                tracing::debug!(last = %snapshot, "a subscriber waits for a readable snapshot: {why}");
                self.wait_for_readable_snapshot(snapshot).await?;
            }
        }
        Ok(())
    }

    /// Decides what replaces the entries before `first`. The node's snapshot ends at the entry `snapshot`.
    fn find_replacement(&self, first: LogIndex, snapshot: LogId) -> Replacement {
        if self.compaction_recipient.is_none() && !self.wants_updates() {
            return Replacement::Impossible;
        }

        let from = self.next_index;
        if !self.log.replica.borrow().has_machine() {
            return Replacement::Ready {
                compacted: Compacted::Gap { from, first },
                last: first.prev(),
            };
        }
        if snapshot.index.next() < first || snapshot.index < from {
            return Replacement::SnapshotUnknown;
        }

        // Opening the file is quick. The subscriber then reads the file on its own thread.
        let opened = match snapshot_file::open(self.log.snapshots.as_ref(), snapshot) {
            Ok(opened) => opened,
            Err(why) => return Replacement::SnapshotUnreadable { why },
        };
        if opened.kind == SnapshotKind::Checkpoint {
            return Replacement::OnlyCheckpoint;
        }
        let Some(reading) = opened.machine_reader else {
            return Replacement::Impossible;
        };

        let reader = SnapshotReader {
            last: snapshot,
            versions: opened.ledger.versions(),
            reading,
            tasks: self.log.replica.borrow().task_spawner(),
        };
        Replacement::Ready {
            compacted: Compacted::Snapshot(reader),
            last: snapshot.index,
        }
    }

    /// Asks the node for a full snapshot, until another snapshot has replaced `checkpoint`.
    async fn wait_for_full_snapshot(&self, checkpoint: LogId) {
        while !self.is_replaced(checkpoint) {
            self.log.is_snapshot_wanted.set(true);
            sleep(SNAPSHOT_POLL_INTERVAL).await;
        }
    }

    /// Waits until `snapshot` is replaced or can be opened, for at most [`MAX_READ_ATTEMPTS`].
    async fn wait_for_readable_snapshot(&self, snapshot: LogId) -> Result<(), SubscriptionEnd> {
        let snapshots = self.log.snapshots.as_ref();
        for _ in 0..MAX_READ_ATTEMPTS {
            sleep(READ_RETRY_DELAY).await;
            if self.is_replaced(snapshot) || snapshot_file::open(snapshots, snapshot).is_ok() {
                return Ok(());
            }
        }

        Err(SubscriptionEnd::Damaged {
            next: self.next_index,
        })
    }

    fn is_replaced(&self, snapshot: LogId) -> bool {
        let (_, newest) = self.log.log_start.get();
        newest != snapshot
    }

    /// Sends `compacted` in place of the entries up to `last`.
    fn send_compacted(&mut self, compacted: Compacted, last: LogIndex) {
        let first = self.next_index;
        self.next_index = last.next();
        self.machine_version = match &compacted {
            Compacted::Snapshot(snapshot) => Some(snapshot.machine_version()),
            Compacted::Gap { .. } => None,
        };

        let subscriber = &self.subscriber;
        match (&self.compaction_recipient, &subscriber.destination) {
            (Some(to), _) => subscriber.send(to, compacted, first, last),
            (None, Destination::Updates(to)) => {
                subscriber.send(to, UpdateBatch::from_compacted(compacted), first, last)
            }
            (None, Destination::Commands(_)) => {
                unreachable!("`skip_compacted` ends such a subscription")
            }
        }
    }
}
