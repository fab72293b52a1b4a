//! `Delivery`: the actor that applies committed entries, answers callers, and serves the subscribers.
//!
//! If there is a state machine, the actor runs on its own thread, because application code can be slow. The [`Applier`]
//! applies the log, and this module manages the subscribers and their cursors.

mod answers;
mod applier;
mod batches;
mod cursors;
mod digests;
mod handlers;
pub(crate) mod lag;
mod message;
mod reads;
pub(crate) mod recent;
mod replica;
pub(crate) mod subscription;
mod waiting;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::sync::Arc;
use std::time::{Duration, Instant};

use actix::prelude::*;
use raft_core::{LogId, LogIndex, NodeId};
use raft_net::{Frame, FrameEncoder, PeerSender};
use raft_storage::{LogReads, LogStorage, ReadEntries, Snapshots};
use tokio::sync::{Semaphore, watch};
use tokio::task::yield_now;

use crate::clocks::boot_time;
use crate::delivery::lag::Lag;
use crate::delivery::recent::Recent;
use crate::delivery::subscription::{Log, Subscription};
use crate::ledger::ApplyProgress;
use crate::message::{Start, Stop, Subscribe};
use crate::metrics::Registry;
use crate::view::link::send_frame;
use crate::view::{NotSent, Urgency};
use crate::{ForgetCursor, NodeFailure, SubscribeError};

pub(crate) use applier::{Applier, ApplierPorts};
use cursors::Cursors;
pub(crate) use message::{
    AppendedProposals, Apply, Finish, FromDelivery, PartFailed, PeerDigest, Returned, ToDelivery,
};
pub(crate) use reads::{ReadJob, ReadTimeouts, ReadsReady};
pub(crate) use replica::{RecoverError, Replica};

/// The maximum total size of the applied entries that are kept in memory for subscribers, in bytes.
const MAX_RECENT_BYTES: usize = 8 << 20;
/// How many subscriptions may read the log at the same time. These reads use memory, and delay Raft's own reads.
const MAX_LOG_READS: usize = 4;
/// How often the actor saves cursors and announces digests, if either is due.
const SWEEP_INTERVAL: Duration = Duration::from_millis(50);
/// `Delivery` stops when its node has been gone for this long. An orderly shutdown takes less.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(15);

/// Makes the applier continue with the remaining entries.
#[derive(Message)]
#[rtype(result = "()")]
struct Resume;

/// The thread on which `Delivery` runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Thread {
    /// The node's thread.
    SharedWithNode,
    /// A dedicated thread, which ends when the actor stops.
    Own,
    /// A thread that the configuration specifies.
    Configured,
}

/// The arguments for creating a [`Delivery`].
pub(crate) struct DeliveryParts {
    pub(crate) id: NodeId,
    pub(crate) metrics: Registry,
    pub(crate) replica: Replica,
    pub(crate) progress: watch::Sender<ApplyProgress>,
    pub(crate) lag: Arc<Lag>,
    pub(crate) reads: Addr<LogReads>,
    pub(crate) storage: Addr<LogStorage>,
    pub(crate) snapshots: Arc<dyn Snapshots>,
    pub(crate) node: Recipient<FromDelivery>,
    pub(crate) failed: Recipient<PartFailed>,
    pub(crate) encoder: FrameEncoder,
    /// The first entry of the log.
    pub(crate) first: LogIndex,
    /// The last entry of the snapshot that precedes the log.
    pub(crate) snapshot: LogId,
    /// The last entry of the log when the node was started.
    pub(crate) last: LogIndex,
    pub(crate) cursors: BTreeMap<String, LogIndex>,
}

/// See the [module](self).
pub(crate) struct Delivery {
    applier: Applier<ActorPorts>,
    cursors: Cursors,
    subscriptions: Vec<tokio::task::JoinHandle<()>>,
    /// The positions of the current subscriptions.
    positions: Vec<Weak<Cell<LogIndex>>>,
    thread: Thread,
    /// When this actor first noticed that the node's actor had disappeared without stopping it.
    orphaned_since: Option<Instant>,
}

/// The [`ApplierPorts`] of a running node.
struct ActorPorts {
    #[cfg(feature = "simulation")]
    id: NodeId,
    log: Rc<Log>,
    progress: watch::Sender<ApplyProgress>,
    node: Recipient<FromDelivery>,
    failed: Recipient<PartFailed>,
    encoder: FrameEncoder,
    deferred: DeferredActions,
}

/// Actions that need the actor's context, and are therefore run after the applier has handled a message.
#[derive(Default)]
struct DeferredActions {
    resume: bool,
    retry_later: bool,
    read: Option<ReadEntries>,
}

impl ApplierPorts for ActorPorts {
    type Link = PeerSender;

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn boot_time(&self) -> Duration {
        boot_time()
    }

    fn send(&mut self, to: &PeerSender, frame: Frame) -> Result<(), NotSent> {
        #[cfg(feature = "simulation")]
        crate::simulation::tape::sent(self.id, to.peer(), &frame);
        send_frame(&mut self.encoder, to, frame, Urgency::Gathered)
    }

    fn send_to_node(&mut self, message: FromDelivery) {
        self.node.do_send(message);
    }

    fn fail(&mut self, failure: NodeFailure) {
        self.failed.do_send(PartFailed(failure));
    }

    fn read(&mut self, read: ReadEntries) {
        self.deferred.read = Some(read);
    }

    fn resume_later(&mut self) {
        self.deferred.resume = true;
    }

    fn retry_later(&mut self) {
        self.deferred.retry_later = true;
    }

    fn log(&self) -> &Log {
        &self.log
    }

    fn publish(&mut self, progress: ApplyProgress) {
        self.progress.send_replace(progress);
    }
}

impl Delivery {
    pub(crate) fn new(parts: DeliveryParts, thread: Thread) -> Self {
        let replica = Rc::new(RefCell::new(parts.replica));
        let log = Log {
            recent: RefCell::new(Recent::new(MAX_RECENT_BYTES)),
            replica: Rc::clone(&replica),
            snapshots: Arc::clone(&parts.snapshots),
            reads: parts.reads,
            begins: Cell::new((parts.first, parts.snapshot)),
            last_index_at_start: parts.last,
            subscriptions: Cell::new(0),
            shared: RefCell::new(None),
            memory: RefCell::default(),
            log_reads: Semaphore::new(MAX_LOG_READS),
        };
        let actors = ActorPorts {
            #[cfg(feature = "simulation")]
            id: parts.id,
            log: Rc::new(log),
            progress: parts.progress,
            node: parts.node,
            failed: parts.failed,
            encoder: parts.encoder,
            deferred: DeferredActions::default(),
        };
        let (lag, snapshots) = (parts.lag, parts.snapshots);
        let shares_caller_thread = thread == Thread::SharedWithNode;
        Self {
            applier: Applier::new(
                parts.id,
                &parts.metrics,
                replica,
                lag,
                snapshots,
                shares_caller_thread,
                actors,
            ),
            cursors: Cursors::new(parts.cursors, parts.storage),
            subscriptions: Vec::new(),
            positions: Vec::new(),
            thread,
            orphaned_since: None,
        }
    }

    /// Carries out the actions that the applier has requested in [`DeferredActions`].
    fn run_deferred(&mut self, ctx: &mut Context<Self>) {
        let next = std::mem::take(&mut self.applier.ports.deferred);
        if let Some(read) = next.read {
            let sent = self.log().reads.send(read).into_actor(self);
            ctx.spawn(sent.map(|result, delivery, ctx| {
                // An error means that the node is ending.
                if let Ok(result) = result {
                    delivery.applier.entries_read(result);
                    delivery.run_deferred(ctx);
                }
            }));
        }
        if next.retry_later {
            ctx.run_later(SWEEP_INTERVAL, |delivery, ctx| {
                delivery.applier.apply_committed();
                delivery.run_deferred(ctx);
            });
        }
        if next.resume {
            // The applier continues after up to 256 waiting messages and the other tasks of this thread, which may
            // include the node. Without the yield, the message would be handled before those tasks.
            ctx.wait(yield_now().into_actor(self));
            ctx.notify(Resume);
        }
    }

    fn log(&self) -> &Rc<Log> {
        &self.applier.ports.log
    }

    fn sweep(&mut self, ctx: &mut Context<Self>) {
        #[cfg(feature = "simulation")]
        crate::simulation::tape::sweep(self.applier.ports.id);
        self.applier.sweep();
        self.run_deferred(ctx);
        if !self.applier.ended {
            self.cursors.save_if_due(Instant::now());
        }
        self.update_metrics();
    }

    /// Whether the node's actor has been gone for [`ORPHAN_TIMEOUT`], for example because its thread has ended.
    fn is_orphaned(&mut self) -> bool {
        if self.applier.ports.node.connected() {
            return false;
        }
        self.orphaned_since
            .get_or_insert_with(Instant::now)
            .elapsed()
            >= ORPHAN_TIMEOUT
    }

    fn update_metrics(&mut self) {
        let applied = self.applier.applied();
        self.positions.retain(|at| at.strong_count() > 0);
        let lags = self.positions.iter().filter_map(Weak::upgrade);
        let lag = lags.map(|at| applied.0.saturating_sub(at.get().0)).max();
        let sessions = self.applier.replica.borrow().ledger.sessions();
        let metrics = &self.applier.metrics;
        metrics.sample(sessions, self.positions.len(), lag.unwrap_or(0));
    }
}

#[cfg(test)]
mod tests;
