//! What a subscriber receives in place of entries that were removed from the log.
//!
//! Invariant: the subscriber's position moves past the removed entries only when it has handled the snapshot or gap.

use std::time::Duration;

use raft_core::LogIndex;
use tokio::time::sleep;

use super::{MAX_READ_ATTEMPTS, StopReason, Subscription};
use crate::error::storage::READ_RETRY_DELAY;
use crate::machine::snapshot_file::{self, SnapshotKind};
use crate::message::Destination;
use crate::subscriptions::SnapshotReader;
use crate::{Compacted, SubscriptionEnd, UpdateBatch};

impl Subscription {
    /// Delivers the snapshot that replaces the removed entries, or reports the gap if there is no state machine.
    pub(super) async fn skip_compacted(&mut self) -> Result<(), StopReason> {
        let (first, last) = self.log.log_start.get();
        if self.compaction_recipient.is_none() && !self.wants_updates() {
            return Err(SubscriptionEnd::Compacted { first }.into());
        }

        let from = self.next_index;
        if !self.log.replica.borrow().has_machine() {
            self.send_compacted(Compacted::Gap { from, first }, first.prev());
            return Ok(());
        }

        if last.index.next() < first || last.index < from {
            // `LogReads` has reported that the log begins later, but this actor has not received the id of the snapshot
            // that covers the removed entries yet. An older snapshot would repeat entries, or leave a gap.
            sleep(Duration::from_millis(10)).await;
            return Ok(());
        }

        // Opening the file is quick. The subscriber then reads the file on its own thread.
        let (reading, versions) = match snapshot_file::open(self.log.snapshots.as_ref(), last) {
            Ok(opened) if opened.kind == SnapshotKind::Checkpoint => {
                drop(opened);
                while self.log.log_start.get().1 == last {
                    self.log.is_snapshot_wanted.set(true);
                    sleep(Duration::from_millis(10)).await;
                }
                return Ok(());
            }
            Ok(opened) => (opened.machine_reader, opened.ledger.versions()),
            // A newer snapshot has just replaced this one, or is about to because this one is damaged.
            Err(why) => {
                tracing::debug!(%last, "a subscriber waits for a readable snapshot: {why}");
                for _ in 0..MAX_READ_ATTEMPTS {
                    sleep(READ_RETRY_DELAY).await;
                    let is_replaced = self.log.log_start.get().1 != last;
                    if is_replaced || snapshot_file::open(self.log.snapshots.as_ref(), last).is_ok()
                    {
                        return Ok(());
                    }
                }
                return Err(SubscriptionEnd::Damaged { next: from }.into());
            }
        };
        let Some(reading) = reading else {
            return Err(SubscriptionEnd::Compacted { first }.into());
        };

        let snapshot = SnapshotReader {
            last,
            versions,
            reading,
            tasks: self.log.replica.borrow().task_spawner(),
        };
        self.send_compacted(Compacted::Snapshot(snapshot), last.index);
        Ok(())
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
