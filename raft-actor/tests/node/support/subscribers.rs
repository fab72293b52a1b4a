//! Subscribers that record their events, or never handle them.

use std::sync::{Arc, Mutex};

use actix::prelude::*;
use bytes::Bytes;
use raft_actor::{Compacted, Delivered, DeliveredBatch, RaftActor, Subscribe, read_snapshot};

use super::{Requests, wait_for};
use test_cluster::AdderState;

/// A subscriber that records its events. Clones share the records.
#[derive(Clone, Default)]
pub(crate) struct Collector {
    log: Arc<Mutex<Vec<(u64, Bytes)>>>,
    compactions: Arc<Mutex<Vec<CompactionEvent>>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CompactionEvent {
    Snapshot { last_index: u64, sum: u64 },
    Gap { from: u64, first: u64 },
}

impl Collector {
    /// Subscribes to all commands of `node`, and to the snapshots or gaps that replace compacted ones.
    pub(crate) async fn of(node: &Addr<RaftActor>) -> Self {
        let collector = Self::default();
        let to = collector.clone().start();
        let subscribe = Subscribe::from_start(to.clone().recipient::<Delivered>());
        node.ask_ok(subscribe.or_compacted(to.recipient())).await;
        collector
    }

    pub(crate) fn recipient(&self) -> Recipient<Delivered> {
        self.clone().start().recipient()
    }

    /// The index and the content of each delivered command, in the order of delivery.
    pub(crate) fn commands(&self) -> Vec<(u64, Bytes)> {
        self.log.lock().unwrap().clone()
    }

    pub(crate) fn indexes(&self) -> Vec<u64> {
        self.commands().iter().map(|(index, _)| *index).collect()
    }

    pub(crate) fn compactions(&self) -> Vec<CompactionEvent> {
        self.compactions.lock().unwrap().clone()
    }

    /// Waits for at least `count` commands, and returns all commands.
    pub(crate) async fn wait_for(&self, count: usize) -> Vec<(u64, Bytes)> {
        let all = async || Some(self.commands()).filter(|all| all.len() >= count);
        wait_for(&format!("{count} deliveries"), all).await
    }

    /// Waits until `command` is the last delivered command.
    pub(crate) async fn wait_for_last(&self, command: &str) {
        let last = async || self.commands().pop().filter(|(_, last)| last == command);
        wait_for(&format!("the command {command}"), last).await;
    }
}

impl Actor for Collector {
    type Context = Context<Self>;
}

impl Handler<Delivered> for Collector {
    type Result = ();

    fn handle(&mut self, event: Delivered, _: &mut Self::Context) {
        let mut log = self.log.lock().unwrap();
        log.push((event.index.0, event.command));
    }
}

impl Handler<DeliveredBatch> for Collector {
    type Result = ();

    fn handle(&mut self, DeliveredBatch(events): DeliveredBatch, ctx: &mut Self::Context) {
        for event in Arc::unwrap_or_clone(events) {
            self.handle(event, ctx);
        }
    }
}

impl Handler<Compacted> for Collector {
    type Result = ();

    fn handle(&mut self, compacted: Compacted, _: &mut Self::Context) {
        let replacement = match compacted {
            Compacted::Gap { from, first } => CompactionEvent::Gap {
                from: from.0,
                first: first.0,
            },
            Compacted::Snapshot(mut reader) => {
                let last_index = reader.last().index.0;
                let AdderState { sum, .. } = read_snapshot(&mut reader).unwrap();
                CompactionEvent::Snapshot { last_index, sum }
            }
        };
        self.compactions.lock().unwrap().push(replacement);
    }
}

/// A subscriber that never handles a message.
pub(crate) struct StalledSubscriber;

impl Actor for StalledSubscriber {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.wait(std::future::pending().into_actor(self));
    }
}

impl<M: Message<Result = ()>> Handler<M> for StalledSubscriber {
    type Result = ();

    fn handle(&mut self, _: M, _: &mut Self::Context) {}
}
