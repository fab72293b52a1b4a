//! Tests which answers callers receive, and when.

use std::sync::Mutex;

use bytes::Bytes;
use raft_core::{Commit, EntryKind, SnapshotMeta, Term};
use raft_net::Limits;
use raft_storage::MemoryDisk;

use super::*;
use crate::ledger::{Request as Asked, Settlement};
use crate::message::reply::{DeferredReply, deferred_reply};
use crate::proposals::{Budget, Proposal, ReplyTo, Settled, Waiter};
use crate::{
    ApplyError, Committed, EntryContext, ProposeError, SnapshotWriter, StateMachine, UnknownCause,
    write_snapshot,
};

mod subscribers;

/// Stands in for the node, and records the proposals that are returned to it.
#[derive(Clone, Default)]
struct Node(Arc<Mutex<Vec<Returned>>>);

impl Actor for Node {
    type Context = Context<Self>;
}

impl Handler<PartFailed> for Node {
    type Result = ();

    fn handle(&mut self, _: PartFailed, _: &mut Self::Context) {}
}

impl Handler<FromDelivery> for Node {
    type Result = ();

    fn handle(&mut self, told: FromDelivery, _: &mut Self::Context) {
        if let FromDelivery::Returned(back) = told {
            self.0.lock().unwrap().extend(back);
        }
    }
}

impl Handler<raft_storage::WriteResult> for Node {
    type Result = ();

    fn handle(&mut self, _: raft_storage::WriteResult, _: &mut Self::Context) {}
}

type Told1 = Result<Committed, ProposeError>;

/// Receives an answer through a mailbox, as callers do.
#[derive(Message)]
#[rtype(result = "Told1")]
struct Ask;

/// An actor that answers [`Ask`] once, with the given reply.
struct Caller(Option<DeferredReply<Told1>>);

impl Actor for Caller {
    type Context = Context<Self>;
}

impl Handler<Ask> for Caller {
    type Result = DeferredReply<Told1>;

    fn handle(&mut self, _: Ask, _: &mut Self::Context) -> Self::Result {
        self.0.take().unwrap()
    }
}

fn delivery_of(node: &Node) -> Addr<Delivery> {
    delivery_with(node, MemoryDisk::new().open(Some(NodeId(1))).unwrap())
}

fn delivery_with(node: &Node, opened: raft_storage::OpenedStore) -> Addr<Delivery> {
    delivery_for(node, opened, Replica::new(None))
}

thread_local! {
    /// What the test shares with its `Delivery`, in place of the node.
    static LAG: Arc<Lag> = Arc::new(Lag::new(1 << 20));
}

fn delivery_for(
    node: &Node,
    opened: raft_storage::OpenedStore,
    replica: Replica,
) -> Addr<Delivery> {
    let (reads, snapshots) = (
        LogReads::start(opened.store.reader()),
        opened.store.snapshots(),
    );
    let node = node.clone().start();
    let storage = LogStorage::start_on_current_thread(opened.store, node.clone().recipient()).addr;
    let making = DeliveryParts {
        id: NodeId(1),
        metrics: Registry::new(NodeId(1)),
        replica,
        progress: watch::channel(ApplyProgress::default()).0,
        lag: LAG.with(Arc::clone),
        reads,
        storage,
        snapshots,
        node: node.clone().recipient(),
        failed: node.recipient(),
        encoder: FrameEncoder::new(&Limits::default()),
        first: LogIndex(1),
        snapshot: LogId::ZERO,
        last: LogIndex::ZERO,
        cursors: BTreeMap::new(),
    };
    Delivery::new(making, Thread::Nodes).start()
}

fn delivery() -> Addr<Delivery> {
    delivery_of(&Node::default())
}

/// A proposal without an id, and a request that returns the answer to it.
fn waiter(budget: &Arc<Budget>, timeout: Duration) -> (Proposal, Request<Caller, Ask>) {
    let (reply, answer) = deferred_reply(|| {
        let (cause, id) = (UnknownCause::NodeEnded, None);
        Err(ProposeError::Unknown { cause, id })
    });
    let now = Instant::now();
    let permit = budget.take(1).unwrap();
    let waiter = Waiter::new(ReplyTo::Propose(answer), now, now + timeout, permit);
    let command = Bytes::from_static(b"x");
    let mut proposal = Proposal::new(Asked::Plain { command }, waiter);
    proposal.copies = 1;
    (proposal, Caller(Some(reply)).start().send(Ask))
}

fn unknown(cause: UnknownCause) -> Told1 {
    Err(ProposeError::Unknown { cause, id: None })
}

fn commit(term: u64, from: u64, through: u64) -> Commit {
    let mut data = Vec::new();
    let command = Bytes::from_static(b"x");
    Asked::Plain { command }.encode_into(0, &mut data);
    let data = Bytes::from(data);
    let entry = |i| {
        let (term, index) = (Term(term), LogIndex(i));
        Entry::new(term, index, EntryKind::Command, data.clone())
    };
    Commit {
        through: LogIndex(through),
        entries: (from..=through).map(entry).collect(),
    }
}

fn await_in(term: u64, first: u64, proposals: Vec<Proposal>) {
    LAG.with(Arc::clone).proposals.add(Await {
        first: LogIndex(first),
        term: Term(term),
        proposals,
    });
}

fn index(outcome: Told1) -> u64 {
    outcome.unwrap().index.0
}

const LONG: Duration = Duration::from_secs(60);

#[actix::test]
async fn each_proposal_gets_its_own_index() {
    let (delivery, budget) = (delivery(), Budget::new(9, 99));
    let (first, second, third) = (
        waiter(&budget, LONG),
        waiter(&budget, LONG),
        waiter(&budget, LONG),
    );
    await_in(1, 2, vec![first.0, second.0]);
    await_in(1, 4, vec![third.0]);
    delivery
        .send(Apply::Commits(vec![commit(1, 1, 2), commit(1, 3, 4)]))
        .await
        .unwrap();
    assert_eq!(index(first.1.await.unwrap()), 2);
    assert_eq!(index(second.1.await.unwrap()), 3);
    assert_eq!(index(third.1.await.unwrap()), 4);
    assert_eq!(budget.count(), 0);
}

#[actix::test]
async fn an_entry_of_another_term_supersedes_a_proposal_and_all_later_ones() {
    let node = Node::default();
    let (delivery, budget) = (delivery_of(&node), Budget::new(9, 99));
    let (first, second, third) = (
        waiter(&budget, LONG),
        waiter(&budget, LONG),
        waiter(&budget, LONG),
    );
    await_in(1, 2, vec![first.0, second.0]);
    await_in(3, 3, vec![third.0]);
    delivery
        .send(Apply::Commits(vec![
            commit(1, 1, 1),
            commit(2, 2, 2),
            commit(3, 3, 3),
        ]))
        .await
        .unwrap();
    assert_eq!(index(third.1.await.unwrap()), 3);
    // The node decides whether to send the other two again.
    for _ in 0..100 {
        if node.0.lock().unwrap().len() == 2 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let back = std::mem::take(&mut *node.0.lock().unwrap());
    let superseded = |back: &Returned| matches!(back, Returned::Superseded(_));
    assert!(back.len() == 2 && back.iter().all(superseded));
    drop(back);
    assert!(first.1.await.unwrap().is_err() && second.1.await.unwrap().is_err());
}

#[actix::test]
async fn an_expired_proposal_does_not_move_the_others() {
    let (delivery, budget) = (delivery(), Budget::new(9, 99));
    let (first, second) = (
        waiter(&budget, Duration::from_millis(1)),
        waiter(&budget, LONG),
    );
    await_in(1, 1, vec![first.0, second.0]);
    let later = Instant::now() + LONG / 2;
    let expired = LAG.with(|lag| lag.proposals.lock().expired(later));
    assert_eq!(expired.len(), 1);
    delivery.do_send(Apply::Commits(vec![commit(1, 1, 2)]));
    assert_eq!(index(second.1.await.unwrap()), 2);
}

#[actix::test]
async fn all_callers_are_answered_at_the_end() {
    let (delivery, budget) = (delivery(), Budget::new(9, 99));
    let (proposal, answer) = waiter(&budget, LONG);
    await_in(1, 1, vec![proposal]);
    delivery.send(Finish).await.unwrap();
    assert_eq!(answer.await.unwrap(), unknown(UnknownCause::NodeEnded));
    assert_eq!(budget.count(), 0);
}

#[actix::test]
async fn a_refused_copy_has_no_outcome_while_another_may_be_applied() {
    let budget = Budget::new(9, 99);
    for (copies, settlement, is_known) in [
        (1, Settlement::BeyondWindow { low: 1 }, true),
        (2, Settlement::BeyondWindow { low: 1 }, false),
        (2, Settlement::Cancelled { at: LogId::ZERO }, true),
    ] {
        let (mut proposal, told) = waiter(&budget, LONG);
        proposal.copies = copies;
        let at = LogId::ZERO;
        proposal.answer(Ok(Settled { at, settlement }), Instant::now());
        let told = told.await.unwrap().unwrap_err();
        assert_eq!(told.is_certainly_not_applied(), is_known, "{told}");
    }
}

/// A state machine that takes a millisecond for each command, or panics if `breaks` is set.
struct Slow {
    breaks: bool,
}

impl StateMachine for Slow {
    type Command = u8;
    type Response = ();

    fn apply(&mut self, _: EntryContext, _: u8) -> Result<(), ApplyError> {
        assert!(!self.breaks, "as it is meant to");
        std::thread::sleep(Duration::from_millis(1));
        Ok(())
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(())
    }

    fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> {
        Ok(())
    }
}

/// Counts how often other tasks on this thread run.
fn turns() -> Rc<Cell<usize>> {
    let turns = Rc::new(Cell::new(0));
    let count = Rc::clone(&turns);
    actix_rt::spawn(async move {
        loop {
            count.set(count.get() + 1);
            tokio::task::yield_now().await;
        }
    });
    turns
}

#[actix::test]
async fn a_slow_state_machine_yields_to_other_tasks() {
    let opened = MemoryDisk::new().open(Some(NodeId(1))).unwrap();
    let replica = Replica::new(Some(Box::new(Slow { breaks: false })));
    let delivery = delivery_for(&Node::default(), opened, replica);
    let (budget, turns) = (Budget::new(1, 99), turns());
    let (last, told) = waiter(&budget, LONG);
    await_in(1, 100, vec![last]);
    delivery.do_send(Apply::Commits(vec![commit(1, 1, 100)]));
    assert_eq!(index(told.await.unwrap()), 100);
    // A turn ends after eight commands at most.
    assert!(turns.get() >= 12, "{}", turns.get());
}

/// `count` reads that take a millisecond each, and increment `done` when they receive a state.
fn slow_reads(count: usize, budget: &Arc<Budget>, done: &Arc<Mutex<usize>>) -> ReadsReady {
    let job = || {
        let (now, done) = (Instant::now(), Arc::clone(done));
        ReadJob {
            waits_for_birth: false,
            consistency: crate::Consistency::Linearizable,
            since: now,
            deadline: now + LONG,
            obstacle: crate::error::ReadTimeoutReason::NoLeader,
            run: Box::new(move |replica| {
                replica.unwrap();
                std::thread::sleep(Duration::from_millis(1));
                *done.lock().unwrap() += 1;
            }),
            _permit: budget.take(0).unwrap(),
        }
    };
    ReadsReady::new(LogIndex::ZERO, None, (0..count).map(|_| job()).collect())
}

#[actix::test]
async fn slow_reads_yield_to_other_tasks() {
    const READS: usize = 100;
    let (delivery, budget) = (delivery(), Budget::new(READS, usize::MAX));
    let done = Arc::new(Mutex::new(0));
    delivery.do_send(slow_reads(READS / 2, &budget, &done));
    delivery.do_send(slow_reads(READS / 2, &budget, &done));
    delivery.send(Apply::Commits(vec![])).await.unwrap();
    let before = *done.lock().unwrap();
    assert!((1..READS / 2).contains(&before), "{before}");
    for _ in 0..500 {
        if *done.lock().unwrap() == READS {
            return;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    panic!("some were forgotten");
}

#[actix::test]
async fn a_failed_state_cannot_be_read() {
    const READS: usize = 100;
    let opened = MemoryDisk::new().open(Some(NodeId(1))).unwrap();
    let replica = Replica::new(Some(Box::new(Slow { breaks: true })));
    let delivery = delivery_for(&Node::default(), opened, replica);
    let budget = Budget::new(READS, usize::MAX);
    let done = Arc::new(Mutex::new(0));
    delivery.do_send(slow_reads(READS, &budget, &done));
    delivery.do_send(Apply::Commits(vec![commit(1, 1, 1)]));
    for _ in 0..500 {
        if budget.count() == 0 {
            break;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let done = *done.lock().unwrap();
    assert!(budget.count() == 0 && done < READS, "{done}");
}
