//! Subscribers with each kind of handler. Their commands are the numbers from 0 on.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard};

use actix::dev::{MessageResponse, OneshotSender};

use super::*;

pub(super) const CURSOR: &str = "worker";

/// The result type of a handler.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    Sync,
    Future,
    ActFuture,
    Atomic,
}

impl Kind {
    pub(super) const ALL: [Self; 4] = [Self::Sync, Self::Future, Self::ActFuture, Self::Atomic];
}

/// What happens when a worker receives a command.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Fault {
    Panic,
    /// The handler's future never finishes.
    Hang,
    /// The handler takes this many milliseconds.
    Slow(u64),
    /// The handler calls `ctx.stop`.
    Stop,
    /// Unlike the other faults, this one happens at every attempt.
    AlwaysStop,
}

/// The state that a test shares with a worker and its successors.
#[derive(Clone, Default)]
pub(super) struct Record(Arc<Mutex<History>>);

#[derive(Default)]
pub(super) struct History {
    pub(super) faults: BTreeMap<u64, Fault>,
    pub(super) received: Vec<u64>,
    pub(super) finished: Vec<u64>,
    pub(super) starts: usize,
    /// The latest subscription that a worker has made itself.
    pub(super) subscription: Option<Subscription>,
    /// Events that were out of order, or that a cursor has skipped.
    pub(super) violations: Vec<String>,
}

impl Record {
    pub(super) fn with_faults(faults: impl IntoIterator<Item = (u64, Fault)>) -> Self {
        let record = Self::default();
        record.get().faults.extend(faults);
        record
    }

    pub(super) fn get(&self) -> MutexGuard<'_, History> {
        raft_net::lock(&self.0)
    }

    pub(super) fn worker(&self, kind: Kind) -> Worker {
        Worker {
            kind,
            record: self.clone(),
            mailbox: 16,
            subscribe: None,
            previous: None,
        }
    }

    /// Whether all numbers below `end` are finished.
    pub(super) fn has_finished(&self, end: u64) -> bool {
        let mut is_finished = vec![false; end as usize];
        for &number in self.get().finished.iter().filter(|number| **number < end) {
            is_finished[number as usize] = true;
        }
        !is_finished.contains(&false)
    }

    pub(super) async fn wait_until_finished(&self, end: u64) {
        wait_until("all events to be finished", async || self.has_finished(end)).await;
    }

    fn finish(&self, numbers: &[u64], fault: Option<Fault>) {
        if fault == Some(Fault::Panic) {
            // Unlike `panic!`, this prints no backtrace.
            std::panic::resume_unwind(Box::new(()));
        }
        self.get().finished.extend(numbers);
    }
}

pub(super) type NewSubscribe = fn(&Addr<Worker>) -> Subscribe;

pub(super) struct Worker {
    kind: Kind,
    record: Record,
    pub(super) mailbox: usize,
    subscribe: Option<(Addr<RaftActor>, NewSubscribe)>,
    /// The last number that the current subscription has delivered.
    previous: Option<u64>,
}

impl Worker {
    /// Makes the worker subscribe in `started`.
    pub(super) fn subscribing(mut self, node: &Addr<RaftActor>, new: NewSubscribe) -> Self {
        self.subscribe = Some((node.clone(), new));
        self
    }

    pub(super) fn supervise(self) -> Addr<Self> {
        Supervisor::start(|_| self)
    }

    fn receive(&mut self, number: u64) -> Option<Fault> {
        let previous = self.previous.replace(number);
        let is_next =
            previous.map_or_else(|| self.record.has_finished(number), |it| number == it + 1);
        let mut history = self.record.get();
        if !is_next {
            history
                .violations
                .push(format!("{number} after {previous:?}"));
        }
        history.received.push(number);
        match history.faults.get(&number) {
            Some(Fault::AlwaysStop) => Some(Fault::Stop),
            _ => history.faults.remove(&number),
        }
    }

    fn work(&mut self, numbers: Vec<u64>, ctx: &mut Context<Self>) -> Work {
        let fault = numbers
            .iter()
            .fold(None, |first, n| first.or(self.receive(*n)));
        if fault == Some(Fault::Stop) {
            ctx.stop();
        }
        Work {
            kind: self.kind,
            record: self.record.clone(),
            numbers,
            fault,
        }
    }
}

impl Actor for Worker {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.set_mailbox_capacity(self.mailbox);
        self.record.get().starts += 1;
        let Some((node, subscribe)) = &self.subscribe else {
            return;
        };
        let sent = node.send(subscribe(&ctx.address())).into_actor(self);
        ctx.wait(sent.map(|result, worker, _| {
            if let Ok(Ok(subscription)) = result {
                worker.previous = None;
                worker.record.get().subscription = Some(subscription);
            }
        }));
    }
}

impl Supervised for Worker {}

/// A handler's result, which turns into actix's own result type of the given kind.
pub(super) struct Work {
    kind: Kind,
    record: Record,
    numbers: Vec<u64>,
    fault: Option<Fault>,
}

impl Work {
    async fn run(self) {
        match self.fault {
            Some(Fault::Hang) => pending().await,
            Some(Fault::Slow(ms)) => sleep(Duration::from_millis(ms)).await,
            _ => tokio::task::yield_now().await,
        }
        self.record.finish(&self.numbers, self.fault);
    }
}

impl<M: Message<Result = ()>> MessageResponse<Worker, M> for Work {
    fn handle(self, ctx: &mut Context<Worker>, to: Option<OneshotSender<()>>) {
        let in_actor = |work: Self| fut::wrap_future::<_, Worker>(work.run()).boxed_local();
        match self.kind {
            Kind::Sync => {
                if let Some(Fault::Slow(ms)) = self.fault {
                    std::thread::sleep(Duration::from_millis(ms));
                }
                self.record.finish(&self.numbers, self.fault);
                MessageResponse::<Worker, M>::handle((), ctx, to);
            }
            Kind::Future => {
                let future: ResponseFuture<()> = Box::pin(self.run());
                MessageResponse::<Worker, M>::handle(future, ctx, to);
            }
            Kind::ActFuture => MessageResponse::<Worker, M>::handle(in_actor(self), ctx, to),
            Kind::Atomic => {
                MessageResponse::<Worker, M>::handle(AtomicResponse::new(in_actor(self)), ctx, to)
            }
        }
    }
}

impl Handler<Delivered> for Worker {
    type Result = Work;

    fn handle(&mut self, event: Delivered, ctx: &mut Context<Self>) -> Work {
        self.work(vec![event.command_as().unwrap()], ctx)
    }
}

impl Handler<DeliveredBatch> for Worker {
    type Result = Work;

    fn handle(&mut self, batch: DeliveredBatch, ctx: &mut Context<Self>) -> Work {
        self.work(
            batch
                .0
                .iter()
                .map(|event| event.command_as().unwrap())
                .collect(),
            ctx,
        )
    }
}

impl Handler<UpdateBatch> for Worker {
    type Result = Work;

    fn handle(&mut self, batch: UpdateBatch, ctx: &mut Context<Self>) -> Work {
        let number = |update: Update| match update.decode() {
            Update::Command {
                command,
                outcome: CommandOutcome::Applied,
                ..
            } => Some(command),
            _ => None,
        };
        self.work(batch.filter_map(number).collect(), ctx)
    }
}

/// The number of a status is 1 if the node knows a leader, and otherwise 0.
impl Handler<StatusChanged> for Worker {
    type Result = Work;

    fn handle(&mut self, StatusChanged(view): StatusChanged, ctx: &mut Context<Self>) -> Work {
        self.work(vec![view.leader.is_some().into()], ctx)
    }
}

/// Stops a worker, or restarts it if it has a supervisor.
#[derive(Message)]
#[rtype(result = "()")]
pub(super) struct Stop;

impl Handler<Stop> for Worker {
    type Result = ();

    fn handle(&mut self, _: Stop, ctx: &mut Context<Self>) {
        ctx.stop();
    }
}

/// The manual's supervised subscriber without a cursor.
pub(super) struct StreamWorker {
    raft: Raft,
    next: LogIndex,
    record: Record,
}

impl StreamWorker {
    pub(super) async fn supervise(node: &Addr<RaftActor>, record: &Record) -> Addr<Self> {
        let raft = Raft::from_addr(node.clone()).await.unwrap();
        let next = LogIndex(1);
        let record = record.clone();
        Supervisor::start(move |_| Self { raft, next, record })
    }
}

impl Actor for StreamWorker {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        self.record.get().starts += 1;
        let raft = self.raft.clone();
        let from = Position::Index(self.next);
        let updates = async move { raft.updates(from).await }.into_actor(self);
        ctx.wait(updates.map(|updates, _, ctx| {
            if let Ok(updates) = updates {
                ctx.add_stream(updates);
            }
        }));
    }
}

impl Supervised for StreamWorker {}

impl StreamHandler<Result<Update, SubscriptionEnd>> for StreamWorker {
    fn handle(&mut self, update: Result<Update, SubscriptionEnd>, ctx: &mut Context<Self>) {
        let Ok(Update::Command { at, command, .. }) = update.map(Update::decode) else {
            return;
        };
        self.next = at.index.next();
        let mut history = self.record.get();
        history.finished.push(command);
        match history.faults.remove(&command) {
            Some(Fault::Slow(ms)) => ctx.wait(sleep(Duration::from_millis(ms)).into_actor(self)),
            Some(_) => ctx.stop(),
            None => {}
        }
    }

    fn finished(&mut self, _: &mut Context<Self>) {}
}
