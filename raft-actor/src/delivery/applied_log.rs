//! Reads of the applied log without a subscription.
//!
//! Invariants:
//! - A read returns the same updates as a subscription does for these entries.
//! - Between two reads, the node keeps nothing for the reader.

use std::rc::Rc;
use std::sync::Arc;

use actix::prelude::*;
use raft_core::{Entry, LogIndex};
use raft_storage::{ReadEntries, StorageError};
use tokio::sync::watch;

use super::Delivery;
use super::records::{record_updates, to_command, to_update_batch};
use super::subscription::{MAX_BATCH_EVENTS, SubscriptionLog};
use crate::error::storage::is_unreadable;
use crate::errors::NodeEnded;
use crate::ledger::ApplyProgress;
use crate::{SubscriptionEnd, UpdateBatch};

/// Reads the entries that a node has applied, from any position. [`Raft::applied_log`](crate::Raft::applied_log) and [`GetAppliedLog`] return it.
///
/// Use it instead of a subscription to serve many readers that can stall: nothing is read ahead, so you decide when
/// memory is used, and how much. This value does not keep the node running.
///
/// ```
/// # use raft_actor::{LogIndex, Raft, Update};
/// # async fn example(raft: Raft) -> anyhow::Result<()> {
/// let log = raft.applied_log().await?;
/// let mut position = LogIndex::ZERO;
/// loop {
///     log.wait_for_entry_after(position).await?;
///     let (updates, last) = log.read_after(position, 64 << 10).await?;
///     updates.for_each(|update| println!("{update:?}"));
///     position = last;
/// }
/// # }
/// ```
#[derive(Clone, Debug)]
pub struct AppliedLog {
    delivery: Addr<Delivery>,
    progress: watch::Receiver<ApplyProgress>,
}

/// Asks for the [`AppliedLog`] of this node.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "Result<AppliedLog, NodeEnded>")]
pub struct GetAppliedLog;

impl AppliedLog {
    /// Returns the index of the last entry that the node has applied.
    #[must_use]
    pub fn last_index(&self) -> LogIndex {
        self.progress.borrow().index
    }

    /// Waits until the node has applied an entry after `index`.
    ///
    /// # Errors
    /// [`NodeEnded`] if the node ends first.
    pub async fn wait_for_entry_after(&self, index: LogIndex) -> Result<(), NodeEnded> {
        let mut progress = self.progress.clone();
        progress
            .wait_for(|applied| applied.deliverable() > index)
            .await
            .map_err(|_| NodeEnded)?;
        Ok(())
    }

    /// Returns the updates of the next entries after `index`, and the index after which the next read continues. There
    /// are no updates if the entries are internal ones, or are not applied yet. All updates are marked as replays.
    ///
    /// The read stops after 16,384 entries, or after the entry that reaches `max_bytes`.
    ///
    /// # Errors
    /// [`SubscriptionEnd::Compacted`] if the next entry is neither in the log nor in memory,
    /// [`SubscriptionEnd::Damaged`] and [`SubscriptionEnd::NodeEnded`].
    pub async fn read_after(&self, index: LogIndex, max_bytes: usize) -> ReadResult {
        self.delivery
            .send(ReadAfter(index, max_bytes.max(1)))
            .await
            .unwrap_or(Err(SubscriptionEnd::NodeEnded))
    }
}

type ReadResult = Result<(UpdateBatch, LogIndex), SubscriptionEnd>;

#[derive(Message)]
#[rtype(result = "ReadResult")]
struct ReadAfter(LogIndex, usize);

impl Handler<GetAppliedLog> for Delivery {
    type Result = Result<AppliedLog, NodeEnded>;

    fn handle(&mut self, _: GetAppliedLog, ctx: &mut Self::Context) -> Self::Result {
        Ok(AppliedLog {
            delivery: ctx.address(),
            progress: self.applier.ports.progress.subscribe(),
        })
    }
}

impl Handler<ReadAfter> for Delivery {
    type Result = ResponseActFuture<Self, ReadResult>;

    fn handle(
        &mut self,
        ReadAfter(after, bytes): ReadAfter,
        _: &mut Self::Context,
    ) -> Self::Result {
        let applied = self.applier.ports.progress.borrow().deliverable();
        let read = read_after(Rc::clone(self.log()), after, applied, bytes).into_actor(self);
        Box::pin(read.map(move |read, delivery, _| {
            read.map_err(|error| match error {
                StorageError::Compacted { first } => SubscriptionEnd::Compacted { first },
                StorageError::Closed => SubscriptionEnd::NodeEnded,
                error if is_unreadable(&error) => SubscriptionEnd::Damaged { next: after.next() },
                error => {
                    delivery.applier.fail(error.into());
                    SubscriptionEnd::NodeEnded
                }
            })
        }))
    }
}

async fn read_after(
    log: Rc<SubscriptionLog>,
    after: LogIndex,
    applied: LogIndex,
    bytes_max: usize,
) -> Result<(UpdateBatch, LogIndex), StorageError> {
    let mut entries = Vec::new();
    if after < applied {
        let from = after.next();
        let through = applied.min(LogIndex(after.0 + MAX_BATCH_EVENTS as u64));
        let keep = |entry: &Entry| entries.push(entry.clone());
        log.recent
            .borrow()
            .read(from, through, usize::MAX, bytes_max, keep);

        if entries.is_empty() {
            let _reading = log.log_read_permits.acquire().await;
            let read = ReadEntries {
                from,
                through,
                bytes_max,
            };
            entries = log.read(read).await?;

            // The ledger knows which commands were skipped only from the start of the log on.
            let (first, _) = log.log_start.get();
            if from < first {
                return Err(StorageError::Compacted { first });
            }
        }
    }

    let replica = log.replica.borrow();
    let mut records = Vec::new();
    let mut commands = Vec::new();
    for entry in &entries {
        let command = to_command(&replica, entry, true);
        record_updates(&mut records, &replica, entry, command.is_some(), true);
        commands.extend(command);
    }

    let last = entries.last().map_or(after, |entry| entry.id.index);
    Ok((to_update_batch(records.into(), Arc::new(commands)), last))
}
