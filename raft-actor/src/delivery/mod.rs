//! `Delivery`: the actor that applies committed entries, answers callers, and serves the subscribers.
//!
//! If there is a state machine, the actor runs on its own thread, because application code can be slow. The [`Applier`]
//! applies the log, and [`registry`] manages the subscriptions.

mod answers;
pub(crate) mod applied_log;
mod applier;
mod batches;
pub(crate) mod compare;
mod cursor_store;
mod cursor_watch;
mod cursors;
mod handlers;
pub(crate) mod reads;
pub(crate) mod recent;
mod records;
mod registry;
mod replica;
mod session_watch;
mod stall_watch;
pub(crate) mod subscriber;
pub(crate) mod subscription;
mod system_watch;
mod task_thread;
mod timer_watch;
mod waiters;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use actix::prelude::*;
use raft_core::{LogId, LogIndex, NodeId};
use raft_net::{Frame, FrameEncoder, PeerSender};
use raft_storage::{LogReads, LogStorage, ReadEntries, SaveOutcomes, Snapshots};
use tokio::sync::{Semaphore, watch};
use tokio::task::yield_now;

use crate::NodeFailure;
use crate::delivery::recent::RecentEntries;
use crate::delivery::subscription::SubscriptionLog;
use crate::ledger::ApplyProgress;
use crate::message::StopNodeActors;
use crate::metrics::Registry;
use crate::platform::time_since_boot;
use crate::shared::link::send_frame;
use crate::shared::link::{SendFailure, Urgency};
use crate::shared::memory::{SharedMemory, WarningSource};
use crate::shared::scan::ScanLimiter;

use crate::shared::message::{ComponentFailed, FromDelivery, StopDelivery, ToDelivery};
pub(crate) use applier::{Applier, ApplierPorts};
use cursor_store::CursorStore;
use cursors::Cursors;
pub(crate) use cursors::SaveCursors;
use registry::Subscriptions;
pub(crate) use replica::startup::recover_replica;
pub(crate) use replica::{RecoverError, Replica};
pub(crate) use system_watch::SystemWatch;
pub(crate) use task_thread::TaskThread;
pub(crate) use timer_watch::TimerProblem;
use waiters::Waiters;
pub(crate) use waiters::{WaitFor, reserve_place};

/// The maximum total size of the applied entries that are kept in memory for subscribers, in bytes.
const MAX_RECENT_BYTES: usize = 8 << 20;
/// How many subscriptions may read the log at the same time. These reads use memory, and delay Raft's own reads.
const MAX_LOG_READS: usize = 4;
/// How often the `Delivery` actor checks for stopped subscribers, cursors to save and digests to announce.
const PERIODIC_TASK_INTERVAL: Duration = Duration::from_millis(50);
/// `Delivery` stops itself when the node's actor has been gone for this long. An orderly shutdown takes less time.
const NODE_GONE_TIMEOUT: Duration = Duration::from_secs(15);

/// A message that makes the applier continue applying committed entries after it has yielded.
#[derive(Message)]
#[rtype(result = "()")]
struct ResumeApplying;

/// The thread on which `Delivery` runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Thread {
    /// `Delivery` runs on the node's thread.
    SharedWithNode,
    /// A dedicated thread, which ends when the actor stops.
    Dedicated,
    /// The thread that the application has set with `Config::delivery_arbiter`.
    Configured,
}

/// The arguments for creating a [`Delivery`].
pub(crate) struct DeliveryArgs {
    pub(crate) id: NodeId,
    pub(crate) metrics: Registry,
    pub(crate) replica: Replica,
    pub(crate) progress: watch::Sender<ApplyProgress>,
    pub(crate) memory: Arc<SharedMemory>,
    pub(crate) log_reader: Addr<LogReads>,
    pub(crate) storage: Addr<LogStorage>,
    pub(crate) snapshots: Arc<dyn Snapshots>,
    pub(crate) node: Recipient<FromDelivery>,
    pub(crate) failure_recipient: Recipient<ComponentFailed>,
    pub(crate) encoder: FrameEncoder,
    /// The index of the first entry in the log.
    pub(crate) first_index: LogIndex,
    /// The last entry of the snapshot that precedes the log.
    pub(crate) snapshot_last: LogId,
    /// The index of the last log entry when the node started.
    pub(crate) last_index: LogIndex,
    pub(crate) cursors: BTreeMap<String, LogIndex>,
}

/// The actor that applies committed entries, answers callers and serves subscribers. See the [module](self).
pub(crate) struct Delivery {
    id: NodeId,
    applier: Applier<ActorPorts>,
    cursors: Cursors,
    cursor_warnings: WarningSource,
    stall_warnings: WarningSource,
    subscriptions: Subscriptions,
    waiters: Waiters,
    scan_limiter: ScanLimiter,
    thread: Thread,
    /// When this actor first noticed that the node's actor had disappeared without stopping it.
    node_gone_since: Option<Instant>,
}

/// The [`ApplierPorts`] of a running node.
struct ActorPorts {
    log: Rc<SubscriptionLog>,
    storage: Addr<LogStorage>,
    cursor_store: Arc<Mutex<CursorStore>>,
    progress: watch::Sender<ApplyProgress>,
    node: Recipient<FromDelivery>,
    failure_recipient: Recipient<ComponentFailed>,
    encoder: FrameEncoder,
    deferred_actions: DeferredActions,
}

/// Actions that need the actor's context, and are therefore run after the applier has handled a message.
#[derive(Default)]
struct DeferredActions {
    should_resume: bool,
    should_retry_later: bool,
    log_read: Option<ReadEntries>,
}

impl ApplierPorts for ActorPorts {
    type Link = PeerSender;

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn time_since_boot(&self) -> Duration {
        time_since_boot()
    }

    fn send(&mut self, to: &PeerSender, frame: Frame) -> Result<(), SendFailure> {
        send_frame(&mut self.encoder, to, frame, Urgency::Batched)
    }

    fn send_to_node(&mut self, message: FromDelivery) {
        self.node.do_send(message);
    }

    fn fail(&mut self, failure: NodeFailure) {
        self.failure_recipient.do_send(ComponentFailed(failure));
    }

    fn read(&mut self, read: ReadEntries) {
        self.deferred_actions.log_read = Some(read);
    }

    fn save_outcomes(&mut self, outcomes: SaveOutcomes) {
        self.storage.do_send(outcomes);
    }

    fn rewind_cursors(&mut self, position: LogIndex) {
        raft_net::lock(&self.cursor_store).rewind(position);
    }

    fn resume_later(&mut self) {
        self.deferred_actions.should_resume = true;
    }

    fn retry_later(&mut self) {
        self.deferred_actions.should_retry_later = true;
    }

    fn log(&self) -> &SubscriptionLog {
        &self.log
    }

    fn publish(&mut self, progress: ApplyProgress) {
        self.progress.send_replace(progress);
    }
}

impl Delivery {
    pub(crate) fn new(parts: DeliveryArgs, thread: Thread) -> Self {
        let replica = Rc::new(RefCell::new(parts.replica));
        let log = SubscriptionLog {
            recent: RefCell::new(RecentEntries::new(MAX_RECENT_BYTES)),
            replica: Rc::clone(&replica),
            snapshots: Arc::clone(&parts.snapshots),
            log_reader: parts.log_reader,
            log_start: Cell::new((parts.first_index, parts.snapshot_last)),
            last_index_at_start: parts.last_index,
            subscription_count: Cell::new(0),
            is_snapshot_wanted: Cell::new(false),
            shared_batches: RefCell::default(),
            batch_memory: RefCell::default(),
            log_read_permits: Semaphore::new(MAX_LOG_READS),
        };
        let cursors = Cursors::new(
            parts.cursors,
            parts.storage.clone(),
            Arc::clone(&parts.memory),
        );
        let actors = ActorPorts {
            log: Rc::new(log),
            storage: parts.storage,
            cursor_store: Arc::clone(&cursors.store),
            progress: parts.progress,
            node: parts.node,
            failure_recipient: parts.failure_recipient,
            encoder: parts.encoder,
            deferred_actions: DeferredActions::default(),
        };

        let cursor_warnings = WarningSource::default();
        parts.memory.add_warning_source(&cursor_warnings);
        let stall_warnings = WarningSource::default();
        parts.memory.add_warning_source(&stall_warnings);

        let shares_caller_thread = thread == Thread::SharedWithNode;
        Self {
            id: parts.id,
            cursor_warnings,
            stall_warnings,
            cursors,
            applier: Applier::new(
                parts.id,
                &parts.metrics,
                replica,
                parts.memory,
                parts.snapshots,
                shares_caller_thread,
                actors,
            ),
            subscriptions: Subscriptions::new(parts.id),
            waiters: Waiters::new(),
            scan_limiter: ScanLimiter::default(),
            thread,
            node_gone_since: None,
        }
    }

    /// Carries out the actions that the applier has requested in [`DeferredActions`], and serves the waiters.
    fn run_deferred(&mut self, ctx: &mut Context<Self>) {
        self.check_waiters(ctx);

        let next = std::mem::take(&mut self.applier.ports.deferred_actions);
        if let Some(read) = next.log_read {
            let sent = self.log().log_reader.send(read).into_actor(self);
            ctx.spawn(sent.map(|result, delivery, ctx| {
                // A mailbox error is ignored, because it means that the node is ending.
                if let Ok(result) = result {
                    delivery.applier.on_entries_read(result);
                    delivery.run_deferred(ctx);
                }
            }));
        }

        if next.should_retry_later {
            ctx.run_later(PERIODIC_TASK_INTERVAL, |delivery, ctx| {
                delivery.applier.apply_committed();
                delivery.run_deferred(ctx);
            });
        }

        if next.should_resume {
            // Yield, so that the applier continues only after up to 256 waiting messages and the other tasks of this
            // thread, which may include the node. Otherwise, `ResumeApplying` would be handled before those tasks.
            ctx.wait(yield_now().into_actor(self));
            ctx.notify(ResumeApplying);
        }
    }

    fn log(&self) -> &Rc<SubscriptionLog> {
        &self.applier.ports.log
    }

    fn run_periodic_tasks(&mut self, ctx: &mut Context<Self>) {
        self.applier.run_periodic_tasks();
        self.run_deferred(ctx);

        let now = Instant::now();
        if self
            .scan_limiter
            .allow(self.subscriptions.len() + self.waiters.len(), now)
        {
            self.waiters.remove_abandoned();
            self.subscriptions.remove_abandoned();
            self.subscriptions.record_confirmations();
            self.update_metrics();
            self.update_stall_warning(now);
        }
        if !self.applier.has_ended {
            self.cursors.save_if_due(now);
            self.update_cursor_warning(now);
        }
    }

    fn update_cursor_warning(&self, now: Instant) {
        let warning = self.cursors.check_subscribers(self.id, self.log(), now);
        *raft_net::lock(&self.cursor_warnings) = warning.into_iter().collect();
    }

    fn update_stall_warning(&self, now: Instant) {
        let warning = self.subscriptions.check_stalls(self.id, now);
        *raft_net::lock(&self.stall_warnings) = warning.into_iter().collect();
    }

    /// Whether the node's actor has been gone for [`NODE_GONE_TIMEOUT`], for example because its thread has ended.
    fn is_node_gone(&mut self) -> bool {
        if self.applier.ports.node.connected() {
            return false;
        }

        let gone_since = self.node_gone_since.get_or_insert_with(Instant::now);
        gone_since.elapsed() >= NODE_GONE_TIMEOUT
    }

    fn update_metrics(&mut self) {
        let applied = self.applier.applied_index();
        let lag = self.subscriptions.reports(applied).map(|it| it.lag).max();
        let sessions = self.applier.replica.borrow().ledger.session_count();
        self.applier
            .metrics
            .update_gauges(sessions, self.subscriptions.len(), lag.unwrap_or(0));
    }
}

#[cfg(test)]
pub(crate) mod tests;
