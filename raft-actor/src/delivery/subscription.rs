//! One subscriber and its position.
//!
//! Each subscription is a task. It waits until its next entry is applied, takes entries from memory or from the log,
//! passes one batch to the subscriber, and continues when that is handled. So each subscriber needs at most one batch
//! of memory in addition to what all share, and a slow one does not delay others. [`BatchMemory`] limits the sum.
//!
//! The task checks that a batch was handled only when the next one is ready, because an extra wakeup would cost as much
//! as the batch itself. With a cursor, the task waits for the batch at once, because the position must be saved.
//!
//! Invariants:
//! - Subscribers receive each applied command once, in log order. The ledger records for each entry in the log whether
//!   its command was suppressed.
//! - If the log no longer contains the next entry, the subscriber is notified before it receives later ones. But
//!   entries that were committed since the subscription began can also come from memory, so a subscriber that keeps up
//!   misses nothing, however short the log is.

use std::cell::{Cell, RefCell};
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{Addr, MailboxError, Recipient};
use futures_util::FutureExt;
use futures_util::future::{LocalBoxFuture, MaybeDone, maybe_done};
use raft_core::{Entry, EntryKind, LogId, LogIndex};
use raft_storage::{LogReads, ReadEntries, Snapshots, StorageError};
use tokio::sync::{Semaphore, oneshot, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep};

use crate::delivery::Replica;
use crate::delivery::batches::{BatchMemory, MAX_SUBSCRIPTIONS_WITHOUT_BUDGET, SMALL_BATCH_BYTES};
use crate::delivery::recent::Recent;
use crate::ledger::{ApplyProgress, Request};
use crate::message::ending::Ending;
use crate::message::{Compacted, SnapshotReader, Subscriber, SubscriptionEnd};
use crate::proposals::Permit;
use crate::snapshots::file;
use crate::{Delivered, DeliveredBatch, NodeFailure};

/// The limit for unhandled events, if a subscriber receives them one by one.
const MAX_SINGLE_EVENTS: usize = 64;
/// The limit for events in a batch. It must be large enough that a subscriber keeps up on a busy thread: if it falls
/// behind the entries in memory, it has to read the log and becomes even slower. With a quarter of this, the
/// subscribers of 4,096 clients in one process fell behind the beginning of the log.
const MAX_BATCH_EVENTS: usize = 16_384;
/// The limit for events in a batch with a cursor. It is low because the last batch is delivered again after a crash.
const MAX_CURSOR_BATCH_EVENTS: usize = 512;
/// The limit for the bytes of a batch. The entry that reaches it is still included.
const MAX_BATCH_BYTES: usize = 4 << 20;
/// The limit for the bytes of a batch with a cursor, or of unhandled single events.
const MAX_SHORT_BATCH_BYTES: usize = 256 << 10;
/// After this time without new entries, the task checks whether the last batch is handled.
const IDLE_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// What all subscriptions of a node share.
pub(crate) struct Log {
    pub(crate) recent: RefCell<Recent>,
    pub(crate) replica: Rc<RefCell<Replica>>,
    pub(crate) snapshots: Arc<dyn Snapshots>,
    pub(crate) reads: Addr<LogReads>,
    /// The first index of the log, and the last entry of the snapshot that precedes it.
    pub(crate) begins: Cell<(LogIndex, LogId)>,
    /// The last entry of the log when the node was started. Entries up to it may have been delivered before.
    pub(crate) at_start: LogIndex,
    pub(crate) subscriptions: Cell<usize>,
    /// The last batch that was built, for reuse by other subscribers at the same position. It has no replayed entries.
    pub(crate) shared: RefCell<Option<Batch>>,
    pub(crate) memory: RefCell<BatchMemory>,
    pub(crate) log_reads: Semaphore,
}

impl Log {
    fn has_many_subscriptions(&self) -> bool {
        self.subscriptions.get() > MAX_SUBSCRIPTIONS_WITHOUT_BUDGET
    }

    /// The log now begins at `first`, after this snapshot. Returns the first entry for which the ledger must still know
    /// whether its command was suppressed.
    pub(crate) fn begin_at(&self, first: LogIndex, snapshot: LogId) -> LogIndex {
        self.begins.set((first, snapshot));
        let in_memory = self.recent.borrow().first();
        in_memory.map_or(first, |in_memory| in_memory.min(first))
    }
}

/// The events for the log entries from `from` to `last`. Only applied commands become events.
#[derive(Clone)]
pub(crate) struct Batch {
    from: LogIndex,
    last: LogIndex,
    events: Arc<Vec<Delivered>>,
    permit: Option<Rc<Permit>>,
}

pub(crate) struct Subscription {
    to: Subscriber,
    compacted: Option<Recipient<Compacted>>,
    next: LogIndex,
    /// Entries up to this index are marked as replays: they were applied or stored before the subscription began.
    replays_through: LogIndex,
    pub(crate) cursor: Option<Cursor>,
    progress: watch::Receiver<ApplyProgress>,
    log: Rc<Log>,
    pub(crate) ending: Ending,
    /// The batch that was sent last, and the index of its last entry.
    in_flight: Option<(BatchHandled, LogIndex)>,
    /// The memory permit of the batch in flight, if it needs one.
    permit: Option<Rc<Permit>>,
    /// Whether the subscriber has handled a batch. Until then, it gets only small batches.
    has_handled: bool,
    /// See [`Subscribe::first_request`](crate::Subscribe::first_request).
    pub(crate) first_request: Option<oneshot::Receiver<()>>,
    /// The last handled index, for the metric of how far the subscriber is behind.
    pub(crate) position: Rc<Cell<LogIndex>>,
}

/// The position of a named subscriber. While it exists, the name cannot be used again.
#[derive(Debug)]
pub(crate) struct Cursor(pub(crate) Rc<Cell<LogIndex>>);

impl Cursor {
    /// The first entry that the subscriber has not handled.
    pub(crate) fn next(&self) -> LogIndex {
        self.0.get().next()
    }
}

/// Dropping the task ends the subscription.
impl Drop for Subscription {
    fn drop(&mut self) {
        let subscriptions = &self.log.subscriptions;
        subscriptions.set(subscriptions.get() - 1);
        if subscriptions.get() < 2 {
            self.log.shared.take();
        }
        self.ending.set(SubscriptionEnd::NodeEnded);
    }
}

/// Why a subscription cannot continue.
enum Stop {
    End(SubscriptionEnd),
    Failure(NodeFailure),
}

impl From<SubscriptionEnd> for Stop {
    fn from(end: SubscriptionEnd) -> Self {
        Self::End(end)
    }
}

/// What to deliver next.
enum NextBatch {
    /// `None` if there was no entry.
    Entries(Option<Batch>),
    /// The log begins after the position of the subscriber.
    Compacted,
}

impl Subscription {
    /// A subscription without a cursor, whose first entry is `next`.
    pub(crate) fn new(
        log: &Rc<Log>,
        progress: watch::Receiver<ApplyProgress>,
        next: LogIndex,
        to: Subscriber,
        compacted: Option<Recipient<Compacted>>,
    ) -> Self {
        log.subscriptions.update(|count| count + 1);
        Self {
            to,
            compacted,
            next,
            replays_through: log.replica.borrow().applied().index.max(log.at_start),
            cursor: None,
            progress,
            log: Rc::clone(log),
            ending: Ending::default(),
            in_flight: None,
            permit: None,
            has_handled: false,
            first_request: None,
            position: Rc::new(Cell::new(next.prev())),
        }
    }
    /// Serves the subscriber until it is gone, cancels the subscription, or the node ends.
    ///
    /// # Errors
    /// The log cannot be read, which must end the node.
    pub(crate) async fn run(mut self) -> Result<(), NodeFailure> {
        let cancelled = self.ending.cancelled.clone();
        let stop = tokio::select! {
            stop = self.serve() => stop,
            () = cancelled.cancelled() => Stop::End(SubscriptionEnd::Cancelled),
        };
        match stop {
            Stop::End(end) => {
                if let SubscriptionEnd::Compacted { .. } = end {
                    tracing::warn!("a subscription has ended: {end}");
                }
                self.ending.set(end);
                Ok(())
            }
            Stop::Failure(failure) => Err(failure),
        }
    }

    async fn serve(&mut self) -> Stop {
        // One timer serves all batches, because creating a timer each time would wake the timer thread.
        let mut idle_check = pin!(sleep(IDLE_CHECK_INTERVAL));
        loop {
            if let Err(stop) = self.deliver_next_batch(idle_check.as_mut()).await {
                return stop;
            }
        }
    }

    async fn deliver_next_batch(&mut self, mut idle_check: Pin<&mut Sleep>) -> Result<(), Stop> {
        let next = self.next;
        if let Some((mut in_flight, last)) = self.in_flight.take() {
            if self.cursor.is_none() {
                if idle_check.is_elapsed() {
                    idle_check
                        .as_mut()
                        .reset(Instant::now() + IDLE_CHECK_INTERVAL);
                }
                // After new entries or the timer, the task waits below until the last batch is handled.
                tokio::select! {
                    biased;
                    _ = self.progress.wait_for(|progress| progress.index >= next) => {}
                    () = &mut idle_check => {}
                }
            }
            (&mut in_flight).await;
            if !matches!(Pin::new(&mut in_flight).take_output(), Some(Ok(()))) {
                return Err(SubscriptionEnd::SubscriberGone.into());
            }
            self.handled(last);
        }
        let more = self.progress.wait_for(|progress| progress.index >= next);
        more.await.map_err(|_| SubscriptionEnd::NodeEnded)?;
        if let Some(request) = self.first_request.take()
            && self.log.has_many_subscriptions()
        {
            let _ = request.await;
        }
        // The callers of the applied proposals were just answered, and may propose again at once. The task yields,
        // because their proposals come first. But the runtime may run dozens of other tasks before this one, and each
        // can apply many entries. So the task also continues as soon as there are more. When the node has ended, the
        // applied entries are still delivered.
        tokio::select! {
            () = yield_now() => {}
            _ = self.progress.changed() => {}
        }
        let through = self.progress.borrow().index;
        match self.read(through).await? {
            NextBatch::Entries(batch) => {
                let batch = batch.ok_or(SubscriptionEnd::NodeEnded)?;
                let (events, last) = (batch.events, batch.last);
                self.permit = batch.permit;
                match self.send_batch(events) {
                    Some(in_flight) => {
                        self.in_flight = Some((in_flight, last));
                        self.next = last.next();
                    }
                    None => self.handled(last),
                }
                Ok(())
            }
            NextBatch::Compacted => self.skip_compacted().await,
        }
    }

    fn handled(&mut self, through: LogIndex) {
        (self.next, self.permit, self.has_handled) = (through.next(), None, true);
        self.position.set(through);
        if let Some(cursor) = &self.cursor {
            cursor.0.set(through);
        }
    }

    /// Returns the limits for the events and bytes of the next batch, and the memory permit for it.
    fn limits(&self) -> (usize, usize, Option<Permit>) {
        let (count_max, bytes_max) = match self.to {
            Subscriber::Single(_) => (MAX_SINGLE_EVENTS, MAX_SHORT_BATCH_BYTES),
            Subscriber::Batched(_) if self.cursor.is_some() => {
                (MAX_CURSOR_BATCH_EVENTS, MAX_SHORT_BATCH_BYTES)
            }
            Subscriber::Batched(_) => (MAX_BATCH_EVENTS, MAX_BATCH_BYTES),
        };
        if !self.log.has_many_subscriptions() {
            return (count_max, bytes_max, None);
        }
        match self.log.memory.borrow().reserve(bytes_max) {
            Some(reserved) if self.has_handled => (count_max, bytes_max, Some(reserved)),
            _ => (count_max, SMALL_BATCH_BYTES, None),
        }
    }

    /// Reads the next batch, from memory or from the log.
    async fn read(&self, through: LogIndex) -> Result<NextBatch, Stop> {
        let is_compacted = self.next < self.log.begins.get().0;
        if (!is_compacted || self.next > self.replays_through)
            && let Some(batch) = self.recent(through)
        {
            return Ok(NextBatch::Entries(Some(batch)));
        }
        if is_compacted {
            return Ok(NextBatch::Compacted);
        }
        let _reading = self.log.log_reads.acquire().await;
        let (count_max, bytes_max, reserved) = self.limits();
        let through = through.min(LogIndex(self.next.0 + count_max as u64 - 1));
        let read = ReadEntries {
            from: self.next,
            through,
            bytes_max,
        };
        match self.log.reads.send(read).await {
            // The ledger does not know the suppressed commands before the beginning of the log, which may have moved
            // meanwhile.
            Ok(Ok(_)) if self.next < self.log.begins.get().0 => Ok(NextBatch::Compacted),
            Ok(Ok(entries)) => {
                let count = entries.len() as u64;
                let batch = self.batch(count, reserved, |consume| entries.iter().for_each(consume));
                Ok(NextBatch::Entries(batch))
            }
            Ok(Err(StorageError::Compacted { first })) => {
                // `LogReads` can notice the new beginning of the log a moment before this actor.
                let (begins, snapshot) = self.log.begins.get();
                self.log.begins.set((begins.max(first), snapshot));
                Ok(NextBatch::Compacted)
            }
            Ok(Err(StorageError::Closed)) | Err(_) => Err(SubscriptionEnd::NodeEnded.into()),
            Ok(Err(error)) => Err(Stop::Failure(error.into())),
        }
    }

    /// The next entries, if they are still in memory.
    fn recent(&self, through: LogIndex) -> Option<Batch> {
        let shares = matches!(self.to, Subscriber::Batched(_))
            && self.cursor.is_none()
            && self.next > self.replays_through
            && self.log.subscriptions.get() > 1;
        let mut shared = self.log.shared.borrow_mut();
        if let Some(ready) = shared.as_ref().filter(|ready| ready.from == self.next)
            && shares
        {
            // The shared batch starts at the same index, and was built earlier, so it cannot be ahead.
            debug_assert!(ready.last <= through);
            return Some(ready.clone());
        }
        let (count_max, bytes_max, reserved) = self.limits();
        let count = (through.0 + 1 - self.next.0).min(count_max as u64);
        let batch = self.batch(count, reserved, |consume| {
            let recent = self.log.recent.borrow();
            recent.read(self.next, through, count_max, bytes_max, consume);
        })?;
        if shares {
            *shared = Some(batch.clone());
        }
        Some(batch)
    }

    /// Builds a batch from the applied commands among the entries that `each` yields. `count` estimates their number.
    fn batch(
        &self,
        count: u64,
        reserved: Option<Permit>,
        each: impl FnOnce(&mut dyn FnMut(&Entry)),
    ) -> Option<Batch> {
        let replica = self.log.replica.borrow();
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let (mut events, mut last) = (Vec::new(), None);
        let event = |entry: &Entry| {
            let index = entry.id.index;
            if entry.kind != EntryKind::Command || replica.ledger.is_suppressed(index) {
                return None;
            }
            let (Request::Plain { command } | Request::InSession { command, .. }) =
                Request::parse(&entry.data).ok()?.1
            else {
                return None;
            };
            Some(Delivered {
                index,
                term: entry.id.term,
                replay: index <= self.replays_through,
                command: entry.data.slice_ref(command),
            })
        };
        each(&mut |entry| {
            if last.replace(entry.id.index).is_none() {
                events.reserve(count.min(MAX_BATCH_EVENTS));
            }
            if let Some(event) = event(entry) {
                events.push(event);
            }
        });
        let (mut last, mut permit) = (last?, None);
        if self.log.has_many_subscriptions() {
            let mut memory = self.log.memory.borrow_mut();
            permit = memory
                .prepare_batch(&mut events, &mut last, reserved)
                .map(Rc::new);
        }
        let (from, events) = (self.next, Arc::new(events));
        Some(Batch {
            from,
            last,
            events,
            permit,
        })
    }

    /// Delivers the snapshot that replaces the removed entries, or reports the gap if there is no state machine.
    async fn skip_compacted(&mut self) -> Result<(), Stop> {
        let (first, last) = self.log.begins.get();
        let Some(to) = &self.compacted else {
            return Err(SubscriptionEnd::Compacted { first }.into());
        };
        let from = self.next;
        if !self.log.replica.borrow().has_machine() {
            let gap = Compacted::Gap { from, first };
            let sent = to.send(gap).await;
            sent.map_err(|_| SubscriptionEnd::SubscriberGone)?;
            self.handled(first.prev());
            return Ok(());
        }
        if last.index.next() < first || last.index < from {
            // `LogReads` has reported that the log begins later, but this actor has not received the id of the snapshot
            // that covers the removed entries yet. An older snapshot would repeat entries, or leave a gap.
            sleep(Duration::from_millis(10)).await;
            return Ok(());
        }
        // Opening a file is quick. The subscriber reads it on its own thread.
        let reading = match file::open(self.log.snapshots.as_ref(), last) {
            Ok(opened) => opened.machine,
            // A newer snapshot may just have replaced this one, and this actor has not received its id yet.
            Err(_) if self.log.begins.get().1 == last && self.is_snapshot_deleted(last) => {
                sleep(Duration::from_millis(10)).await;
                return Ok(());
            }
            Err(_) if self.is_temporarily_unreadable(last) => {
                sleep(Duration::from_secs(1)).await;
                return Ok(());
            }
            Err(why) => {
                let message = format!("cannot open the snapshot for a subscriber: {why}");
                let index = last.index;
                return Err(Stop::Failure(NodeFailure::StateMachine { index, message }));
            }
        };
        let Some(reading) = reading else {
            return Err(SubscriptionEnd::Compacted { first }.into());
        };
        let snapshot = Compacted::Snapshot(SnapshotReader { last, reading });
        let sent = to.send(snapshot).await;
        sent.map_err(|_| SubscriptionEnd::SubscriberGone)?;
        self.handled(last.index);
        Ok(())
    }

    fn is_snapshot_deleted(&self, last: LogId) -> bool {
        let opened = self.log.snapshots.open(last);
        matches!(opened, Err(StorageError::NoSnapshot { .. }))
    }

    /// Whether the file cannot be opened for a temporary reason, such as too many open files.
    fn is_temporarily_unreadable(&self, last: LogId) -> bool {
        matches!(self.log.snapshots.open(last), Err(StorageError::Io { .. }))
    }

    /// Passes one batch to the subscriber, if it is not empty.
    fn send_batch(&self, events: Arc<Vec<Delivered>>) -> Option<BatchHandled> {
        if events.is_empty() {
            return None;
        }
        let handled = match &self.to {
            Subscriber::Batched(to) => to.send(DeliveredBatch(events)).boxed_local(),
            // Messages are handled in order, so when the last one is handled, all are. A full mailbox accepts them,
            // too: there are at most `MAX_SINGLE_EVENTS`, and no more come before these are handled.
            Subscriber::Single(to) => {
                let mut events = Arc::unwrap_or_clone(events);
                let last = events.pop()?;
                events.into_iter().for_each(|event| to.do_send(event));
                to.send(last).boxed_local()
            }
        };
        let mut in_flight = maybe_done(handled);
        // If the mailbox is full, the batch is sent when the future is polled again.
        let _ = (&mut in_flight).now_or_never();
        Some(in_flight)
    }
}

/// Resolves when the subscriber has handled a batch. An error means that the subscriber is gone.
type BatchHandled = MaybeDone<LocalBoxFuture<'static, Result<(), MailboxError>>>;
