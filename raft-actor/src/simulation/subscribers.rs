//! Real subscriptions, on simulated threads.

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
use crate::delivery::recent::Recent;
use crate::delivery::subscription::{Log, Subscription};
use crate::group::start::GroupStart;
use crate::ledger::ApplyProgress;
use crate::{Compacted, Delivered, DeliveredBatch};

/// How many bytes of applied entries stay in memory. The limit is small, so that subscribers often have to read the
/// log.
const MAX_RECENT_BYTES: usize = 1_000;

/// What a subscriber receives.
#[derive(Debug)]
pub enum Received {
    /// A committed command.
    Command(Delivered),
    /// A snapshot that replaces commands that are no longer in the log.
    Compacted(Compacted),
    /// The subscription has failed. A real node would stop.
    Failed(crate::NodeFailure),
}

/// The subscriptions of a node.
pub(super) struct Subscribers {
    pub(super) log: Rc<Log>,
    pub(super) progress: watch::Sender<ApplyProgress>,
    /// The thread of the subscriptions and their subscribers.
    thread: SimThread,
    /// The thread that reads the log for the subscriptions.
    reader: SimThread,
}

impl Subscribers {
    pub(super) fn new(
        start: &GroupStart<super::ports::SimLink>,
        store: &dyn LogStore,
        replica: &Rc<RefCell<Replica>>,
    ) -> Self {
        let reader = SimThread::default();
        let log = Log {
            recent: RefCell::new(Recent::new(MAX_RECENT_BYTES)),
            replica: Rc::clone(replica),
            snapshots: store.snapshots(),
            reads: reader.start(|| LogReads::start_on_current_thread(store.reader())),
            begins: Cell::new((start.first, start.snapshot)),
            last_index_at_start: start.last,
            subscriptions: Cell::new(0),
            shared: RefCell::default(),
            memory: RefCell::default(),
            log_reads: Semaphore::new(1),
        };
        Self {
            log: Rc::new(log),
            progress: watch::Sender::new(replica.borrow().progress()),
            thread: SimThread::default(),
            reader,
        }
    }
}

struct Subscriber(Sender<Received>);

impl Actor for Subscriber {
    type Context = Context<Self>;
}

impl Subscriber {
    fn pass_on(&self, received: Received, ctx: &mut Context<Self>) {
        if self.0.send(received).is_err() {
            actix::ActorContext::stop(ctx);
        }
    }
}

impl Handler<Delivered> for Subscriber {
    type Result = ();

    fn handle(&mut self, event: Delivered, ctx: &mut Self::Context) {
        self.pass_on(Received::Command(event), ctx);
    }
}

impl Handler<DeliveredBatch> for Subscriber {
    type Result = ();

    fn handle(&mut self, DeliveredBatch(events): DeliveredBatch, ctx: &mut Self::Context) {
        for event in events.iter() {
            self.pass_on(Received::Command(event.clone()), ctx);
        }
    }
}

impl Handler<Compacted> for Subscriber {
    type Result = ();

    fn handle(&mut self, compacted: Compacted, ctx: &mut Self::Context) {
        self.pass_on(Received::Compacted(compacted), ctx);
    }
}

impl Node {
    /// Subscribes to single events or to batches, starting at index `from`. Dropping the receiver ends the
    /// subscription.
    pub fn subscribe(&self, from: LogIndex, is_batched: bool) -> Receiver<Received> {
        let (subscribers, (sender, receiver)) = (&self.applier_ports().subscribers, channel());
        subscribers.thread.start(|| {
            let to = Subscriber(sender.clone()).start();
            let (log, progress) = (&subscribers.log, subscribers.progress.subscribe());
            let compacted = Some(to.clone().recipient());
            let to = match is_batched {
                true => to.recipient::<DeliveredBatch>().into(),
                false => to.recipient::<Delivered>().into(),
            };
            let subscription = Subscription::new(log, progress, from, to, compacted);
            actix_rt::spawn(async move {
                if let Err(failure) = subscription.run().await {
                    let _ = sender.send(Received::Failed(failure));
                }
            });
        });
        receiver
    }

    /// Runs the subscriptions, unless the state machine is keeping their thread busy. If `reads` is set, their pending
    /// log reads complete first.
    pub fn run_subscriptions(&mut self, reads: bool) {
        if self.group.ports.is_muted {
            return; // A node that ends stops its subscriptions before it closes its store.
        }
        let ports = self.applier_ports_mut();
        if reads {
            ports.subscribers.reader.run();
        }
        if ports.busy_until.is_none() {
            ports.subscribers.thread.run();
        }
    }
}
