//! Runs the library's real subscription actors on simulated threads.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::mpsc::{Receiver, Sender, channel};

use actix::{Actor, Context, Handler};
use raft_core::LogIndex;
use raft_storage::{LogReads, LogStore};
use tokio::sync::{Semaphore, watch};

use super::Node;
use super::thread::SimThread;
use crate::delivery::Replica;
use crate::delivery::recent::RecentEntries;
use crate::delivery::subscriber::SubscriberState;
use crate::delivery::subscription::{Subscription, SubscriptionLog};
use crate::group::event_loop::start::RecoveredGroup;
use crate::ledger::ApplyProgress;
use crate::message::Destination;
use crate::message::ending::SubscriptionControl;
use crate::{Compacted, Delivered, DeliveredBatch, Update, UpdateBatch};

/// How many bytes of applied entries stay in memory. The limit is small, so that subscribers often have to read the
/// log.
const MAX_RECENT_BYTES: usize = 1_000;

/// An event that a subscriber receives from a simulated node.
#[derive(Debug)]
pub enum Received {
    /// A committed command.
    Command(Delivered),
    /// A snapshot that replaces commands that are no longer in the log.
    Compacted(Compacted),
    /// An event of a subscription to updates.
    Update(Update),
    /// The subscription has failed. A real node would stop.
    Failed(crate::NodeFailure),
}

/// The messages that a subscriber asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SubscriberKind {
    /// One message for each command.
    #[default]
    Single,
    /// Batches of commands.
    Batched,
    /// Batches of updates.
    Updates,
}

/// The subscriptions of a node.
pub(super) struct Subscribers {
    pub(super) log: Rc<SubscriptionLog>,
    pub(super) apply_progress: watch::Sender<ApplyProgress>,
    /// One thread for each subscription and its subscriber. On a shared thread, Tokio would wake them in random order.
    subscription_threads: Vec<SimThread>,
    /// The thread that reads the log for the subscriptions.
    reader_thread: SimThread,
}

impl Subscribers {
    pub(super) fn new(
        start: &RecoveredGroup<super::ports::SimLink>,
        store: &dyn LogStore,
        replica: &Rc<RefCell<Replica>>,
    ) -> Self {
        let reader_thread = SimThread::default();
        let log = SubscriptionLog {
            recent: RefCell::new(RecentEntries::new(MAX_RECENT_BYTES)),
            replica: Rc::clone(replica),
            snapshots: store.snapshots(),
            log_reader: reader_thread.start(|| LogReads::start_on_current_thread(store.reader())),
            log_start: Cell::new((start.first_index, start.snapshot.last)),
            last_index_at_start: start.last_index,
            subscription_count: Cell::new(0),
            is_snapshot_wanted: Cell::new(false),
            shared_batches: RefCell::default(),
            batch_memory: RefCell::default(),
            log_read_permits: Semaphore::new(1),
        };

        Self {
            log: Rc::new(log),
            apply_progress: watch::Sender::new(replica.borrow().progress()),
            subscription_threads: Vec::new(),
            reader_thread,
        }
    }
}

struct Subscriber(Sender<Received>);

impl Actor for Subscriber {
    type Context = Context<Self>;
}

impl Subscriber {
    fn forward(&self, received: Received, ctx: &mut Context<Self>) {
        if self.0.send(received).is_err() {
            actix::ActorContext::stop(ctx);
        }
    }
}

impl Handler<Delivered> for Subscriber {
    type Result = ();

    fn handle(&mut self, event: Delivered, ctx: &mut Self::Context) {
        self.forward(Received::Command(event), ctx);
    }
}

impl Handler<DeliveredBatch> for Subscriber {
    type Result = ();

    fn handle(&mut self, DeliveredBatch(events): DeliveredBatch, ctx: &mut Self::Context) {
        for event in events.iter() {
            self.forward(Received::Command(event.clone()), ctx);
        }
    }
}

impl Handler<UpdateBatch> for Subscriber {
    type Result = ();

    fn handle(&mut self, batch: UpdateBatch, ctx: &mut Self::Context) {
        for update in batch {
            self.forward(Received::Update(update), ctx);
        }
    }
}

impl Handler<Compacted> for Subscriber {
    type Result = ();

    fn handle(&mut self, compacted: Compacted, ctx: &mut Self::Context) {
        self.forward(Received::Compacted(compacted), ctx);
    }
}

impl Node {
    /// Subscribes from index `from` onwards. Dropping the receiver ends the subscription.
    pub fn subscribe(&mut self, from: LogIndex, kind: SubscriberKind) -> Receiver<Received> {
        let subscribers = &mut self.applier_ports_mut().subscribers;
        let thread = SimThread::default();
        let (sender, receiver) = channel();

        thread.start(|| {
            let to = Subscriber(sender.clone()).start();
            let progress = subscribers.apply_progress.subscribe();
            let compacted = (kind != SubscriberKind::Updates).then(|| to.clone().recipient());
            let to = match kind {
                SubscriberKind::Updates => Destination::Updates(to.recipient()),
                SubscriberKind::Batched => to.recipient::<DeliveredBatch>().into(),
                SubscriberKind::Single => to.recipient::<Delivered>().into(),
            };

            let subscriber = SubscriberState::new(to, SubscriptionControl::new(), from, None);
            let subscription =
                Subscription::new(&subscribers.log, progress, &subscriber, compacted);
            actix_rt::spawn(async move {
                if let Err(failure) = subscription.run().await {
                    let _ = sender.send(Received::Failed(failure));
                }
            });
        });

        subscribers.subscription_threads.push(thread);
        receiver
    }

    /// Runs the subscription actors, unless the state machine is keeping their thread busy. If `reads` is set, their
    /// pending log reads complete first.
    pub fn run_subscriptions(&mut self, reads: bool) {
        if self.group.ports.is_muted {
            return; // A node that ends stops its subscriptions before it closes its store.
        }

        let ports = self.applier_ports_mut();
        if reads {
            ports.subscribers.reader_thread.run_until_idle();
        }
        if ports.busy_until.is_none() {
            for thread in &mut ports.subscribers.subscription_threads {
                thread.run_until_idle();
            }
        }
    }
}
