//! Tests which answers callers receive, and when.

use std::sync::Mutex;

use bytes::Bytes;
use raft_core::{Commit, Entry, EntryKind, SnapshotMeta, Term};
use raft_net::Limits;
use raft_storage::MemoryDisk;

use super::*;
use crate::ledger::{Request as LedgerRequest, Settlement};
use crate::message::reply::{DeferredReply, deferred_reply};
use crate::proposals::{Budget, Proposal, ReplyTo, Settled, Waiter};
use crate::{
    ApplyError, Committed, EntryContext, ProposeError, SnapshotWriter, StateMachine, UnknownCause,
    write_snapshot,
};

mod subscribers;

/// Stands in for the node, and records the proposals that are returned to it.
#[derive(Clone, Default)]
struct FakeNode(Arc<Mutex<Vec<Returned>>>);

impl Actor for FakeNode {
    type Context = Context<Self>;
}

impl Handler<PartFailed> for FakeNode {
    type Result = ();

    fn handle(&mut self, _: PartFailed, _: &mut Self::Context) {}
}

impl Handler<FromDelivery> for FakeNode {
    type Result = ();

    fn handle(&mut self, message: FromDelivery, _: &mut Self::Context) {
        if let FromDelivery::Returned(returned) = message {
            self.0.lock().unwrap().extend(returned);
        }
    }
}

impl Handler<raft_storage::WriteResult> for FakeNode {
    type Result = ();

    fn handle(&mut self, _: raft_storage::WriteResult, _: &mut Self::Context) {}
}

type Outcome = Result<Committed, ProposeError>;

/// Receives an answer through a mailbox, as callers do.
#[derive(Message)]
#[rtype(result = "Outcome")]
struct GetOutcome;

/// An actor that answers [`GetOutcome`] once, with the given reply.
struct Caller(Option<DeferredReply<Outcome>>);

impl Actor for Caller {
    type Context = Context<Self>;
}

impl Handler<GetOutcome> for Caller {
    type Result = DeferredReply<Outcome>;

    fn handle(&mut self, _: GetOutcome, _: &mut Self::Context) -> Self::Result {
        self.0.take().unwrap()
    }
}

fn delivery_with_node(node: &FakeNode) -> Addr<Delivery> {
    delivery_with_store(node, MemoryDisk::new().open(Some(NodeId(1))).unwrap())
}

fn delivery_with_store(node: &FakeNode, opened: raft_storage::OpenedStore) -> Addr<Delivery> {
    delivery_with_replica(node, opened, Replica::new(None))
}

thread_local! {
    /// The backlog counters that the test, acting as the node, shares with its `Delivery`.
    static LAG: Arc<Lag> = Arc::new(Lag::new(1 << 20));
}

fn delivery_with_replica(
    node: &FakeNode,
    opened: raft_storage::OpenedStore,
    replica: Replica,
) -> Addr<Delivery> {
    let (reads, snapshots) = (
        LogReads::start(opened.store.reader()),
        opened.store.snapshots(),
    );
    let node = node.clone().start();
    let storage = LogStorage::start_on_current_thread(opened.store, node.clone().recipient()).addr;
    let parts = DeliveryParts {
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
    Delivery::new(parts, Thread::SharedWithNode).start()
}

fn delivery() -> Addr<Delivery> {
    delivery_with_node(&FakeNode::default())
}

/// Creates a proposal without an id, and a request that resolves to the proposal's outcome.
fn waiter(budget: &Arc<Budget>, timeout: Duration) -> (Proposal, Request<Caller, GetOutcome>) {
    let (reply, answer) = deferred_reply(crate::proposals::node_ended);
    let now = Instant::now();
    let permit = budget.take(1).unwrap();
    let waiter = Waiter::new(ReplyTo::Propose(answer), now, now + timeout, permit);
    let command = Bytes::from_static(b"x");
    let mut proposal = Proposal::new(LedgerRequest::Plain { command }, waiter);
    proposal.copies = 1;
    (proposal, Caller(Some(reply)).start().send(GetOutcome))
}

fn unknown(cause: UnknownCause) -> Outcome {
    Err(ProposeError::Unknown { cause, id: None })
}

fn commit(term: u64, from: u64, through: u64) -> Commit {
    let mut data = Vec::new();
    let command = Bytes::from_static(b"x");
    LedgerRequest::Plain { command }.encode_into(0, &mut data);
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

fn apply(commits: impl Into<Vec<Commit>>) -> ToDelivery<PeerSender> {
    ToDelivery::Apply(Apply::Commits(commits.into()))
}

/// Waits until `condition` holds, for at most five seconds.
async fn wait_until(condition: impl Fn() -> bool) {
    for _ in (0..500).take_while(|_| !condition()) {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

fn add_appended(term: u64, first: u64, proposals: Vec<Proposal>) {
    LAG.with(Arc::clone).proposals.add(AppendedProposals {
        first: LogIndex(first),
        term: Term(term),
        proposals,
    });
}

fn index(outcome: Outcome) -> u64 {
    outcome.unwrap().index.0
}

const LONG_TIMEOUT: Duration = Duration::from_secs(60);

#[actix::test]
async fn each_proposal_gets_its_own_index() {
    let (delivery, budget) = (delivery(), Budget::new(9, 99));
    let [first, second, third] = [LONG_TIMEOUT; 3].map(|timeout| waiter(&budget, timeout));
    add_appended(1, 2, vec![first.0, second.0]);
    add_appended(1, 4, vec![third.0]);
    delivery
        .send(apply([commit(1, 1, 2), commit(1, 3, 4)]))
        .await
        .unwrap();
    assert_eq!(index(first.1.await.unwrap()), 2);
    assert_eq!(index(second.1.await.unwrap()), 3);
    assert_eq!(index(third.1.await.unwrap()), 4);
    assert_eq!(budget.count(), 0);
}

#[actix::test]
async fn an_entry_of_another_term_supersedes_a_proposal_and_all_later_ones() {
    let node = FakeNode::default();
    let (delivery, budget) = (delivery_with_node(&node), Budget::new(9, 99));
    let [first, second, third] = [LONG_TIMEOUT; 3].map(|timeout| waiter(&budget, timeout));
    add_appended(1, 2, vec![first.0, second.0]);
    add_appended(3, 3, vec![third.0]);
    delivery
        .send(apply([commit(1, 1, 1), commit(2, 2, 2), commit(3, 3, 3)]))
        .await
        .unwrap();
    assert_eq!(index(third.1.await.unwrap()), 3);
    // The node decides whether to resend the other two proposals.
    wait_until(|| node.0.lock().unwrap().len() == 2).await;
    let returned = std::mem::take(&mut *node.0.lock().unwrap());
    let superseded = |returned: &Returned| matches!(returned, Returned::Superseded(_));
    assert!(returned.len() == 2 && returned.iter().all(superseded));
    drop(returned);
    assert!(first.1.await.unwrap().is_err() && second.1.await.unwrap().is_err());
}

#[actix::test]
async fn an_expired_proposal_does_not_shift_the_indexes_of_others() {
    let (delivery, budget) = (delivery(), Budget::new(9, 99));
    let (first, second) = (
        waiter(&budget, Duration::from_millis(1)),
        waiter(&budget, LONG_TIMEOUT),
    );
    add_appended(1, 1, vec![first.0, second.0]);
    let later = Instant::now() + LONG_TIMEOUT / 2;
    let expired = LAG.with(|lag| lag.proposals.lock().take_expired(later));
    assert_eq!(expired.len(), 1);
    delivery.do_send(apply([commit(1, 1, 2)]));
    assert_eq!(index(second.1.await.unwrap()), 2);
}

#[actix::test]
async fn all_callers_are_answered_at_shutdown() {
    let (delivery, budget) = (delivery(), Budget::new(9, 99));
    let (proposal, answer) = waiter(&budget, LONG_TIMEOUT);
    add_appended(1, 1, vec![proposal]);
    delivery.send(Finish).await.unwrap();
    assert_eq!(answer.await.unwrap(), unknown(UnknownCause::NodeEnded));
    assert_eq!(budget.count(), 0);
}

#[actix::test]
async fn a_refusal_is_not_final_while_another_copy_may_be_applied() {
    let budget = Budget::new(9, 99);
    for (copies, settlement, is_known) in [
        (1, Settlement::BeyondWindow { lowest_pending: 1 }, true),
        (2, Settlement::BeyondWindow { lowest_pending: 1 }, false),
        (2, Settlement::Cancelled { at: LogId::ZERO }, true),
    ] {
        let (mut proposal, answer) = waiter(&budget, LONG_TIMEOUT);
        proposal.copies = copies;
        let at = LogId::ZERO;
        proposal.answer(Ok(Settled { at, settlement }), Instant::now());
        let answer = answer.await.unwrap().unwrap_err();
        assert_eq!(answer.is_certainly_not_applied(), is_known, "{answer}");
    }
}

/// A state machine that takes a millisecond for each command, or panics if `panics` is set.
struct SlowMachine {
    panics: bool,
}

impl StateMachine for SlowMachine {
    type Command = u8;
    type Response = ();

    fn apply(&mut self, _: EntryContext, _: u8) -> Result<(), ApplyError> {
        assert!(!self.panics, "intended panic");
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
fn count_yields() -> Rc<Cell<usize>> {
    let count_yields = Rc::new(Cell::new(0));
    let count = Rc::clone(&count_yields);
    actix_rt::spawn(async move {
        loop {
            count.set(count.get() + 1);
            tokio::task::yield_now().await;
        }
    });
    count_yields
}

#[actix::test]
async fn a_slow_state_machine_yields_to_other_tasks() {
    let opened = MemoryDisk::new().open(Some(NodeId(1))).unwrap();
    let replica = Replica::new(Some(Box::new(SlowMachine { panics: false })));
    let delivery = delivery_with_replica(&FakeNode::default(), opened, replica);
    let (budget, count_yields) = (Budget::new(1, 99), count_yields());
    let (last, answer) = waiter(&budget, LONG_TIMEOUT);
    add_appended(1, 100, vec![last]);
    delivery.do_send(apply([commit(1, 1, 100)]));
    assert_eq!(index(answer.await.unwrap()), 100);
    // A turn ends after eight commands at most.
    assert!(count_yields.get() >= 12, "{}", count_yields.get());
}

/// Creates `count` reads that take a millisecond each. Each read increments `done` if it receives the state.
fn slow_reads(
    count: usize,
    budget: &Arc<Budget>,
    done: &Arc<Mutex<usize>>,
) -> ToDelivery<PeerSender> {
    let job = || {
        let (now, done) = (Instant::now(), Arc::clone(done));
        ReadJob {
            timeout_starts_after_formation: false,
            consistency: crate::Consistency::Linearizable,
            since: now,
            deadline: now + LONG_TIMEOUT,
            timeout_reason: crate::error::ReadTimeoutReason::NoLeader,
            run: Box::new(move |replica| {
                replica.unwrap();
                std::thread::sleep(Duration::from_millis(1));
                *done.lock().unwrap() += 1;
            }),
            _permit: budget.take(0).unwrap(),
        }
    };
    let jobs = (0..count).map(|_| job()).collect();
    ToDelivery::Reads(ReadsReady::new(LogIndex::ZERO, None, jobs))
}

#[actix::test]
async fn slow_reads_yield_to_other_tasks() {
    const READS: usize = 100;
    let (delivery, budget) = (delivery(), Budget::new(READS, usize::MAX));
    let done = Arc::new(Mutex::new(0));
    delivery.do_send(slow_reads(READS / 2, &budget, &done));
    delivery.do_send(slow_reads(READS / 2, &budget, &done));
    delivery.send(apply([])).await.unwrap();
    let before = *done.lock().unwrap();
    assert!((1..READS / 2).contains(&before), "{before}");
    wait_until(|| *done.lock().unwrap() == READS).await;
    assert_eq!(*done.lock().unwrap(), READS);
}

#[actix::test]
async fn a_failed_state_cannot_be_read() {
    const READS: usize = 100;
    let opened = MemoryDisk::new().open(Some(NodeId(1))).unwrap();
    let replica = Replica::new(Some(Box::new(SlowMachine { panics: true })));
    let delivery = delivery_with_replica(&FakeNode::default(), opened, replica);
    let budget = Budget::new(READS, usize::MAX);
    let done = Arc::new(Mutex::new(0));
    delivery.do_send(slow_reads(READS, &budget, &done));
    delivery.do_send(apply([commit(1, 1, 1)]));
    wait_until(|| budget.count() == 0).await;
    let done = *done.lock().unwrap();
    assert!(budget.count() == 0 && done < READS, "{done}");
}
