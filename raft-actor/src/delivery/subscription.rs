//! The task that reads the log for one subscriber.
//!
//! Each subscription is a task. The task waits until the next entry is applied, takes entries from memory or from the
//! log, sends the subscriber one batch, and continues once the batch is handled. So each subscriber uses at most one
//! batch of unshared memory, and a slow subscriber does not delay others. [`BatchMemory`] limits the total.
//!
//! The task checks that a batch was handled only when the next one is ready, because an extra wakeup would cost as much
//! as the batch itself. With a cursor, the task waits for the batch at once, because the position must be saved. It
//! also does so for a caller that waits until the subscriber has caught up.
//!
//! Invariants:
//! - Subscribers receive each applied command once, in log order. The ledger records for each entry in the log whether
//!   its command was suppressed or refused. Only subscribers of updates receive refused commands.
//! - If the log no longer contains the next entry, the subscriber is notified before it receives later entries.
//!   Entries that were committed since the subscription began can also come from memory, so a subscriber that keeps
//!   up misses nothing, however short the log is.

mod compacted;

use std::cell::{Cell, RefCell};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{Addr, Recipient};
use raft_core::{Entry, LogId, LogIndex};
use raft_storage::{LogReads, ReadEntries, Snapshots, StorageError};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep};

use crate::delivery::Replica;
use crate::delivery::batches::{BatchMemory, MAX_SUBSCRIPTIONS_WITHOUT_BUDGET, SMALL_BATCH_BYTES};
use crate::delivery::recent::RecentEntries;
use crate::delivery::records::{
    UpdateRecord, record_updates, to_command, to_delivered, track_version,
};
use crate::delivery::subscriber::SubscriberState;
use crate::error::storage::{READ_RETRY_DELAY, is_damage, is_unreadable};
use crate::ledger::ApplyProgress;
use crate::message::{Compacted, Destination, Subscriber, SubscriptionEnd};
use crate::shared::proposal::Permit;
use crate::{Delivered, NodeFailure};

/// The maximum number of unhandled events for a subscriber that receives events one by one.
const MAX_UNBATCHED_EVENTS: usize = 64;
/// The maximum number of events in a batch. It must be large enough for a subscriber on a busy thread to keep up: a
/// subscriber that falls behind the entries in memory has to read the log, and becomes even slower. With a quarter of
/// this limit, the subscribers of 4,096 clients in one process fell behind the beginning of the log.
pub(super) const MAX_BATCH_EVENTS: usize = 16_384;
/// The maximum number of events in a batch for a subscription with a cursor. The limit is low because the last batch is
/// delivered again after a crash.
const MAX_CURSOR_BATCH_EVENTS: usize = 512;
/// The maximum size of a batch, in bytes. The entry that reaches the limit is still included.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// The maximum size in bytes of a batch for a subscription with a cursor. It also limits the unhandled events of a
/// subscriber that receives events one by one.
const MAX_SHORT_BATCH_BYTES: usize = 256 << 10;
/// After this time without new entries, the subscription task checks whether the subscriber has handled the last batch.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// How many times a read of unreadable entries is tried before the reader gets an error. All attempts take a minute.
const MAX_READ_ATTEMPTS: u32 = 300;

/// The state that all subscriptions of a node share.
pub(crate) struct SubscriptionLog {
    pub(crate) recent: RefCell<RecentEntries>,
    pub(crate) replica: Rc<RefCell<Replica>>,
    pub(crate) snapshots: Arc<dyn Snapshots>,
    pub(crate) log_reader: Addr<LogReads>,
    /// The first index of the log, and the last entry of the snapshot that precedes it.
    pub(crate) log_start: Cell<(LogIndex, LogId)>,
    /// The last log index when the node started. Entries up to this index may have been delivered before the restart.
    pub(crate) last_index_at_start: LogIndex,
    pub(crate) subscription_count: Cell<usize>,
    /// Set while a subscriber waits for a full snapshot. The applier tells the node, and resets it.
    pub(crate) is_snapshot_wanted: Cell<bool>,
    pub(crate) shared_batches: RefCell<SharedBatches>,
    pub(crate) batch_memory: RefCell<BatchMemory>,
    pub(crate) log_read_permits: Semaphore,
}

impl SubscriptionLog {
    fn has_many_subscriptions(&self) -> bool {
        self.subscription_count.get() > MAX_SUBSCRIPTIONS_WITHOUT_BUDGET
    }

    /// Reads entries from the log. If they are damaged, waits for a while for the snapshot that replaces them. If they
    /// stay [unreadable](is_unreadable), the reader must turn to another node.
    pub(super) async fn read(&self, read: ReadEntries) -> Result<Vec<Entry>, StorageError> {
        let mut attempts = 0;
        loop {
            let response = self.log_reader.send(read).await;
            attempts += 1;

            match response.unwrap_or(Err(StorageError::Closed)) {
                Err(error) if is_damage(&error) && !self.replica.borrow().has_machine() => {
                    return Err(error);
                }
                Err(error) if is_unreadable(&error) && attempts < MAX_READ_ATTEMPTS => {
                    sleep(READ_RETRY_DELAY).await
                }
                result => return result,
            }
        }
    }

    /// Records that the log now begins at `first`, after `snapshot`. Returns the lowest index for which the node must
    /// still remember whether the command was skipped, for example as a duplicate.
    pub(crate) fn set_start(&self, first: LogIndex, snapshot: LogId) -> LogIndex {
        self.log_start.set((first, snapshot));
        let in_memory = self.recent.borrow().first();
        in_memory.map_or(first, |in_memory| in_memory.min(first))
    }
}

/// The most recently built batch of each kind, which other subscribers at the same position reuse. It never contains
/// events that are marked as replays.
#[derive(Default)]
pub(crate) struct SharedBatches {
    of_commands: Option<Batch>,
    of_updates: Option<Batch>,
}

/// The events for the log entries from `first_index` to `last_index`.
#[derive(Clone)]
struct Batch {
    first_index: LogIndex,
    last_index: LogIndex,
    events: Arc<Vec<Delivered>>,
    /// Present only if the batch was built for a subscriber of updates.
    records: Option<Arc<[UpdateRecord]>>,
    memory_permit: Option<Rc<Permit>>,
}

pub(crate) struct Subscription {
    subscriber: Rc<SubscriberState>,
    compaction_recipient: Option<Recipient<Compacted>>,
    next_index: LogIndex,
    /// The state machine's version before `next_index`, if the updates so far have shown it.
    machine_version: Option<u32>,
    /// Entries up to this index are marked as replays: they were applied or stored before the subscription began.
    replays_through: LogIndex,
    progress: watch::Receiver<ApplyProgress>,
    log: Rc<SubscriptionLog>,
    /// The memory permit of the batch in flight, if it needs one.
    memory_permit: Option<Rc<Permit>>,
    /// Whether the subscriber has handled a batch yet. Until it has, it receives only small batches.
    has_handled_batch: bool,
    /// Signals that the subscriber has asked for its first event; see
    /// [`Subscribe::first_request_signal`](crate::Subscribe::first_request_signal).
    pub(crate) first_request_signal: Option<oneshot::Receiver<()>>,
    /// Set if the subscription must skip the [history](crate::shared::history_end), whose end is not known yet.
    pub(crate) history_end: Option<watch::Receiver<Option<LogIndex>>>,
}

/// Dropping the task ends the subscription.
impl Drop for Subscription {
    fn drop(&mut self) {
        let subscriptions = &self.log.subscription_count;
        subscriptions.set(subscriptions.get() - 1);
        if subscriptions.get() < 2 {
            self.log.shared_batches.take();
        }

        self.subscriber.end(SubscriptionEnd::NodeEnded);
    }
}

/// Why a subscription cannot continue.
enum StopReason {
    End(SubscriptionEnd),
    Failure(NodeFailure),
}

impl From<SubscriptionEnd> for StopReason {
    fn from(end: SubscriptionEnd) -> Self {
        Self::End(end)
    }
}

/// The result of reading a subscription's next batch.
enum NextBatch {
    /// The next batch, or `None` if no entry was found.
    Entries(Option<Batch>),
    /// The log begins after the position of the subscriber.
    Compacted,
}

impl Subscription {
    /// Creates a subscription that starts after the position of `subscriber`.
    pub(crate) fn new(
        log: &Rc<SubscriptionLog>,
        progress: watch::Receiver<ApplyProgress>,
        subscriber: &Rc<SubscriberState>,
        compacted: Option<Recipient<Compacted>>,
    ) -> Self {
        log.subscription_count.update(|count| count + 1);

        let applied = log.replica.borrow().last_applied().index;
        Self {
            subscriber: Rc::clone(subscriber),
            compaction_recipient: compacted,
            next_index: subscriber.position().next(),
            machine_version: (subscriber.position() == LogIndex::ZERO).then_some(0),
            replays_through: applied.max(log.last_index_at_start),
            progress,
            log: Rc::clone(log),
            memory_permit: None,
            has_handled_batch: false,
            first_request_signal: None,
            history_end: None,
        }
    }

    fn wants_updates(&self) -> bool {
        matches!(self.subscriber.destination, Destination::Updates(_))
    }

    /// Serves the subscriber until it stops or cancels the subscription, or until the node ends.
    ///
    /// # Errors
    /// The log cannot be read. The caller must then end the node.
    pub(crate) async fn run(mut self) -> Result<SubscriptionEnd, NodeFailure> {
        let cancelled = self.subscriber.control.cancellation.clone();
        let stop = tokio::select! {
            stop = self.deliver_until_stopped() => stop,
            () = cancelled.cancelled() => StopReason::End(SubscriptionEnd::Cancelled),
        };

        match stop {
            StopReason::End(end) => {
                self.subscriber.end(end);
                Ok(end)
            }
            StopReason::Failure(failure) => Err(failure),
        }
    }

    async fn deliver_until_stopped(&mut self) -> StopReason {
        if let Err(end) = self.skip_history().await {
            return end.into();
        }

        // One timer serves all batches, because creating a timer each time would wake the timer thread.
        let mut idle_check = pin!(sleep(IDLE_CHECK_INTERVAL));
        loop {
            if let Err(stop) = self.deliver_next_batch(idle_check.as_mut()).await {
                return stop;
            }
        }
    }

    async fn skip_history(&mut self) -> Result<(), SubscriptionEnd> {
        let Some(mut end) = self.history_end.take() else {
            return Ok(());
        };

        let end = *end
            .wait_for(Option::is_some)
            .await
            .map_err(|_| SubscriptionEnd::NodeEnded)?;
        if let Some(end) = end
            && end >= self.next_index
        {
            self.next_index = end.next();
            self.machine_version = None;
            self.subscriber.set_position(end);
        }
        Ok(())
    }

    async fn deliver_next_batch(
        &mut self,
        mut idle_check: Pin<&mut Sleep>,
    ) -> Result<(), StopReason> {
        let next = self.next_index;
        if self.subscriber.has_unfinished() {
            if !self.subscriber.has_cursor() {
                if idle_check.is_elapsed() {
                    idle_check
                        .as_mut()
                        .reset(Instant::now() + IDLE_CHECK_INTERVAL);
                }
                // In each case, the code below waits until the subscriber has handled the last batch.
                tokio::select! {
                    biased;
                    _ = self.progress.wait_for(|progress| progress.deliverable() >= next) => {}
                    () = &mut idle_check => {}
                    () = self.subscriber.control.new_waiter.notified() => {}
                }
            }
            self.finish_batch().await?;
        }

        self.progress
            .wait_for(|progress| progress.deliverable() >= next)
            .await
            .map_err(|_| SubscriptionEnd::NodeEnded)?;

        if let Some(request) = self.first_request_signal.take()
            && self.log.has_many_subscriptions()
        {
            let _ = request.await;
        }
        if !self.has_handled_batch {
            self.subscriber.pace_first_batch().await;
        }

        // The callers of the applied proposals were just answered, and may propose again at once. The task yields
        // to give those proposals priority. But the runtime may run dozens of other tasks first, and each can apply
        // many entries, so this task also resumes as soon as more entries are applied. If the node has ended, the
        // applied entries are still delivered.
        tokio::select! {
            () = yield_now() => {}
            _ = self.progress.changed() => {}
        }
        let through = self.progress.borrow().deliverable();
        if through < next {
            return Ok(()); // The node was outvoted in the meantime.
        }

        match self.read_batch(through).await? {
            NextBatch::Entries(batch) => {
                let mut batch = batch.ok_or(SubscriptionEnd::NodeEnded)?;
                let last = batch.last_index;
                self.memory_permit = batch.memory_permit;
                self.next_index = last.next();
                if let Some(records) = &mut batch.records {
                    track_version(records, &mut self.machine_version);
                }

                self.subscriber
                    .send_batch(batch.events, batch.records, last);
                if !self.subscriber.has_unfinished() {
                    self.finish_batch().await?;
                }
                Ok(())
            }
            NextBatch::Compacted => self.skip_compacted().await,
        }
    }

    /// Waits until the subscriber has handled everything that was sent to it.
    async fn finish_batch(&mut self) -> Result<(), SubscriptionEnd> {
        self.subscriber.wait_until_handled().await?;
        self.memory_permit = None;
        self.has_handled_batch = true;
        Ok(())
    }

    /// Returns the maximum number of events and bytes for the next batch, and the batch's memory permit.
    fn batch_limits(&self) -> (usize, usize, Option<Permit>) {
        let (max_count, bytes_max) = match self.subscriber.destination {
            Destination::Commands(Subscriber::Single(_)) => {
                (MAX_UNBATCHED_EVENTS, MAX_SHORT_BATCH_BYTES)
            }
            _ if self.subscriber.has_cursor() => (MAX_CURSOR_BATCH_EVENTS, MAX_SHORT_BATCH_BYTES),
            _ => (MAX_BATCH_EVENTS, MAX_BATCH_BYTES),
        };

        if !self.log.has_many_subscriptions() {
            return (max_count, bytes_max, None);
        }
        match self.log.batch_memory.borrow().reserve(bytes_max) {
            Some(reserved) if self.has_handled_batch => (max_count, bytes_max, Some(reserved)),
            _ => (max_count, SMALL_BATCH_BYTES, None),
        }
    }

    /// Reads the next batch, from memory or from the log.
    async fn read_batch(&self, through: LogIndex) -> Result<NextBatch, StopReason> {
        let (first, _) = self.log.log_start.get();
        let is_compacted = self.next_index < first;
        if (!is_compacted || self.next_index > self.replays_through)
            && let Some(batch) = self.read_recent(through)
        {
            return Ok(NextBatch::Entries(Some(batch)));
        }
        if is_compacted {
            return Ok(NextBatch::Compacted);
        }

        let _reading = self.log.log_read_permits.acquire().await;
        let (max_count, bytes_max, reserved) = self.batch_limits();
        let through = through.min(LogIndex(self.next_index.0 + max_count as u64 - 1));
        let read = ReadEntries {
            from: self.next_index,
            through,
            bytes_max,
        };

        match self.log.read(read).await {
            // The log may have been compacted during the read. The node then no longer knows which commands before the
            // new start of the log were skipped, for example as duplicates.
            Ok(_) if self.next_index < self.log.log_start.get().0 => Ok(NextBatch::Compacted),
            Ok(entries) => {
                let count = entries.len() as u64;
                let batch =
                    self.build_batch(count, reserved, |consume| entries.iter().for_each(consume));
                Ok(NextBatch::Entries(batch))
            }
            Err(StorageError::Compacted { first }) => {
                // The log reader (`LogReads`) can learn about a compaction slightly earlier than the `Delivery` actor
                // does.
                let (begins, snapshot) = self.log.log_start.get();
                self.log.log_start.set((begins.max(first), snapshot));
                Ok(NextBatch::Compacted)
            }
            Err(StorageError::Closed) => Err(SubscriptionEnd::NodeEnded.into()),
            Err(error) if is_unreadable(&error) => {
                Err(SubscriptionEnd::Damaged { next: read.from }.into())
            }
            Err(error) => Err(StopReason::Failure(error.into())),
        }
    }

    /// Returns the next batch if its entries are still in memory.
    fn read_recent(&self, through: LogIndex) -> Option<Batch> {
        let is_unbatched = matches!(
            self.subscriber.destination,
            Destination::Commands(Subscriber::Single(_))
        );
        let shares = !is_unbatched
            && !self.subscriber.has_cursor()
            && self.next_index > self.replays_through
            && self.log.subscription_count.get() > 1;

        let mut batches = self.log.shared_batches.borrow_mut();
        let shared = if self.wants_updates() {
            &mut batches.of_updates
        } else {
            &mut batches.of_commands
        };
        if shares
            && let Some(ready) = shared.as_ref()
            && ready.first_index == self.next_index
        {
            // The shared batch starts at the same index and was built earlier, so it cannot end after `through`.
            debug_assert!(ready.last_index <= through);
            return Some(ready.clone());
        }

        let (max_count, bytes_max, reserved) = self.batch_limits();
        let count = (through.0 + 1 - self.next_index.0).min(max_count as u64);
        let batch = self.build_batch(count, reserved, |consume| {
            let recent = self.log.recent.borrow();
            recent.read(self.next_index, through, max_count, bytes_max, consume);
        })?;
        if shares {
            *shared = Some(batch.clone());
        }
        Some(batch)
    }

    /// Builds a batch from the applied commands in the entries that `each` yields. `count` is the estimated number of
    /// commands.
    fn build_batch(
        &self,
        count: u64,
        reserved: Option<Permit>,
        each: impl FnOnce(&mut dyn FnMut(&Entry)),
    ) -> Option<Batch> {
        let replica = self.log.replica.borrow();
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let mut events = Vec::new();
        let mut last_index = None;
        let mut records = self.wants_updates().then(Vec::new);
        each(&mut |entry| {
            if last_index.is_none() {
                events.reserve(count.min(MAX_BATCH_EVENTS));
            }
            last_index = Some(entry.id.index);

            let replay = entry.id.index <= self.replays_through;
            let event = match &mut records {
                Some(records) => {
                    let command = to_command(&replica, entry, replay);
                    record_updates(records, &replica, entry, command.is_some(), replay);
                    command
                }
                None => to_delivered(&replica, entry, replay),
            };
            if let Some(event) = event {
                events.push(event);
            }
        });
        let mut last_index = last_index?;

        let mut memory_permit = None;
        if self.log.has_many_subscriptions() {
            let mut memory = self.log.batch_memory.borrow_mut();
            let record_bytes = records.as_deref().map_or(0, size_of_val);
            memory_permit = memory
                .prepare_batch(&mut events, &mut last_index, record_bytes, reserved)
                .map(Rc::new);
        }

        // If a long command was left for the next batch, a timer at the same entry is left, too.
        let records = records.map(|records| {
            let end = records.partition_point(|record| record.at.index <= last_index);
            records[..end].into()
        });
        Some(Batch {
            first_index: self.next_index,
            last_index,
            events: Arc::new(events),
            records,
            memory_permit,
        })
    }
}
