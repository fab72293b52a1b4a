//! Tests the answers that `Delivery` sends to callers, and when it sends them.

use std::sync::Mutex;

use bytes::Bytes;
use raft_core::{Commit, Entry, EntryKind, SnapshotMeta, Term};
use raft_net::Limits;
use raft_storage::MemoryDisk;
use test_support::asynchronous::wait_until;

use super::*;
use crate::errors::UnknownCause;
use crate::ledger::{EntryOutcome, Request as LedgerRequest};
use crate::message::reply::{DeferredReply, deferred_reply};
use crate::shared::message::{AppendedProposals, Apply, Returned};
use crate::shared::proposal::{Budget, Proposal, ReplyTo, Settled, Waiter};
use crate::shared::reads::{ConfirmedReads, ReadJob};
use crate::{
    ApplyError, Committed, EntryContext, Fatal, FingerprintWriter, ProposeError, SnapshotWriter,
    StateMachine, write_snapshot,
};

impl<P: ApplierPorts> Applier<P> {
    pub(crate) fn replica_mut(&self) -> std::cell::RefMut<'_, Replica> {
        self.replica.borrow_mut()
    }
}

mod cursors;
pub(crate) mod folder;
mod lost_subscribers;
mod persisted;
mod stuck_subscribers;
mod subscribers;

/// Stands in for the node, and records the proposals that are returned to it.
#[derive(Clone, Default)]
struct FakeNode(Arc<Mutex<Vec<Returned>>>);

impl Actor for FakeNode {
    type Context = Context<Self>;
}

impl Handler<ComponentFailed> for FakeNode {
    type Result = ();

    fn handle(&mut self, _: ComponentFailed, _: &mut Self::Context) {}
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

/// A message that asks for a proposal's outcome, so that the test receives it through a mailbox, as real callers do.
#[derive(Message)]
#[rtype(result = "Outcome")]
struct GetOutcome;

/// An actor that answers [`GetOutcome`] once, with the given reply.
struct ReplyActor(Option<DeferredReply<Outcome>>);

impl Actor for ReplyActor {
    type Context = Context<Self>;
}

impl Handler<GetOutcome> for ReplyActor {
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
    static MEMORY: Arc<SharedMemory> = Arc::new(SharedMemory::new(1 << 20));
}

fn delivery_with_replica(
    node: &FakeNode,
    opened: raft_storage::OpenedStore,
    replica: Replica,
) -> Addr<Delivery> {
    let log_reader = LogReads::start(opened.store.reader());
    let snapshots = opened.store.snapshots();
    let node = node.clone().start();
    let storage = LogStorage::start_on_current_thread(opened.store, node.clone().recipient()).addr;
    let parts = DeliveryArgs {
        id: NodeId(1),
        metrics: Registry::new(NodeId(1)),
        replica,
        progress: watch::channel(ApplyProgress::default()).0,
        memory: MEMORY.with(Arc::clone),
        log_reader,
        storage,
        snapshots,
        node: node.clone().recipient(),
        failure_recipient: node.recipient(),
        encoder: FrameEncoder::new(&Limits::default()),
        first_index: LogIndex(1),
        snapshot_last: LogId::ZERO,
        last_index: LogIndex::ZERO,
        cursors: BTreeMap::new(),
    };
    Delivery::new(parts, Thread::SharedWithNode).start()
}

fn start_delivery() -> Addr<Delivery> {
    delivery_with_node(&FakeNode::default())
}

/// Creates a proposal without an id, and a request that resolves to the proposal's outcome.
fn pending_proposal(
    budget: &Arc<Budget>,
    timeout: Duration,
) -> (Proposal, Request<ReplyActor, GetOutcome>) {
    let (reply, answer) = deferred_reply(crate::shared::proposal::node_ended);
    let now = Instant::now();
    let permit = budget.try_reserve(1).unwrap();
    let waiter = Waiter::new(ReplyTo::Propose(answer), now, now + timeout, permit);
    let command = Bytes::from_static(b"x");
    let mut proposal = Proposal::new(LedgerRequest::Plain { command }, waiter);
    proposal.copy_count = 1;
    (proposal, ReplyActor(Some(reply)).start().send(GetOutcome))
}

fn unknown_outcome(cause: UnknownCause) -> Outcome {
    Err(ProposeError::Unknown { cause, id: None })
}

fn commit_of_range(term: u64, from: u64, through: u64) -> Commit {
    let mut data = Vec::new();
    let command = Bytes::from_static(b"x");
    LedgerRequest::Plain { command }.encode_into(0, &mut data);
    let data = Bytes::from(data);
    let entry = |i| {
        let term = Term(term);
        let index = LogIndex(i);
        Entry::new(term, index, EntryKind::Command, data.clone())
    };
    Commit {
        through: LogIndex(through),
        entries: (from..=through).map(entry).collect(),
    }
}

fn apply_message(commits: impl Into<Vec<Commit>>) -> ToDelivery<PeerSender> {
    ToDelivery::Apply(Apply::Commits(commits.into()))
}

fn add_appended_proposals(term: u64, first: u64, proposals: Vec<Proposal>) {
    MEMORY.with(Arc::clone).proposals.add(AppendedProposals {
        first_index: LogIndex(first),
        term: Term(term),
        proposals,
    });
}

fn committed_index(outcome: Outcome) -> u64 {
    outcome.unwrap().index.0
}

const LONG_TIMEOUT: Duration = Duration::from_secs(60);

#[actix::test]
async fn each_proposal_gets_its_own_index() {
    let delivery = start_delivery();
    let budget = Budget::new(9, 99);
    let [first, second, third] =
        [LONG_TIMEOUT; 3].map(|timeout| pending_proposal(&budget, timeout));
    add_appended_proposals(1, 2, vec![first.0, second.0]);
    add_appended_proposals(1, 4, vec![third.0]);
    delivery
        .send(apply_message([
            commit_of_range(1, 1, 2),
            commit_of_range(1, 3, 4),
        ]))
        .await
        .unwrap();
    assert_eq!(committed_index(first.1.await.unwrap()), 2);
    assert_eq!(committed_index(second.1.await.unwrap()), 3);
    assert_eq!(committed_index(third.1.await.unwrap()), 4);
    assert_eq!(budget.count(), 0);
}

#[actix::test]
async fn an_entry_of_another_term_supersedes_a_proposal_and_all_later_ones() {
    let node = FakeNode::default();
    let delivery = delivery_with_node(&node);
    let budget = Budget::new(9, 99);
    let [first, second, third] =
        [LONG_TIMEOUT; 3].map(|timeout| pending_proposal(&budget, timeout));
    add_appended_proposals(1, 2, vec![first.0, second.0]);
    add_appended_proposals(3, 3, vec![third.0]);

    delivery
        .send(apply_message([
            commit_of_range(1, 1, 1),
            commit_of_range(2, 2, 2),
            commit_of_range(3, 3, 3),
        ]))
        .await
        .unwrap();
    assert_eq!(committed_index(third.1.await.unwrap()), 3);

    // The two superseded proposals are returned to the node, which decides whether to resend them.
    wait_until("two reports to the node", async || {
        node.0.lock().unwrap().len() == 2
    })
    .await;
    let returned = std::mem::take(&mut *node.0.lock().unwrap());
    let superseded = |returned: &Returned| matches!(returned, Returned::Superseded(_));
    assert!(returned.len() == 2 && returned.iter().all(superseded));

    drop(returned);
    assert!(first.1.await.unwrap().is_err() && second.1.await.unwrap().is_err());
}

#[actix::test]
async fn an_expired_proposal_does_not_shift_the_indexes_of_others() {
    let delivery = start_delivery();
    let budget = Budget::new(9, 99);
    let first = pending_proposal(&budget, Duration::from_millis(1));
    let second = pending_proposal(&budget, LONG_TIMEOUT);
    add_appended_proposals(1, 1, vec![first.0, second.0]);
    let later = Instant::now() + LONG_TIMEOUT / 2;
    let expired = MEMORY.with(|lag| lag.proposals.lock().take_due(later, false));
    assert_eq!(expired.len(), 1);
    delivery.do_send(apply_message([commit_of_range(1, 1, 2)]));
    assert_eq!(committed_index(second.1.await.unwrap()), 2);
}

#[actix::test]
async fn all_callers_are_answered_at_shutdown() {
    let delivery = start_delivery();
    let budget = Budget::new(9, 99);
    let (proposal, answer) = pending_proposal(&budget, LONG_TIMEOUT);
    add_appended_proposals(1, 1, vec![proposal]);
    delivery
        .send(crate::shared::message::StopApplying)
        .await
        .unwrap();
    assert_eq!(
        answer.await.unwrap(),
        unknown_outcome(UnknownCause::NodeEnded)
    );
    assert_eq!(budget.count(), 0);
}

#[actix::test]
async fn only_the_single_copy_of_a_duplicate_is_a_repeat() {
    use std::sync::atomic::{AtomicBool, Ordering};

    use super::answers::AnswerBatch;

    let budget = Budget::new(9, 99);
    let at = |index| LogId::new(Term(1), LogIndex(index));
    // An outcome from a snapshot has the snapshot's index, which says nothing about duplicates.
    for (copies, index, is_from_snapshot, expected) in [
        (1, 7, false, true),
        (2, 7, false, false),
        (1, 5, false, false),
        (1, 7, true, false),
    ] {
        let mut proposal = pending_proposal(&budget, LONG_TIMEOUT).0;
        let flag = Arc::<AtomicBool>::default();
        proposal.copy_count = copies;
        proposal.repeat_flag = Some(Arc::clone(&flag));
        let outcome = EntryOutcome::Applied {
            applied_at: at(5),
            response: Ok(Bytes::new()),
        };
        let resolve = if is_from_snapshot {
            AnswerBatch::resolve
        } else {
            AnswerBatch::on_applied
        };
        resolve(
            &mut AnswerBatch::new(Instant::now()),
            proposal,
            crate::shared::proposal::Settled {
                at: at(index),
                outcome,
            },
        );
        assert_eq!(flag.load(Ordering::Acquire), expected, "{copies} {index}");
    }
}

#[actix::test]
async fn a_refusal_is_not_final_while_another_copy_may_be_applied() {
    let budget = Budget::new(9, 99);
    for (copies, outcome, is_known) in [
        (1, EntryOutcome::SequenceTooHigh { lowest_pending: 1 }, true),
        (
            2,
            EntryOutcome::SequenceTooHigh { lowest_pending: 1 },
            false,
        ),
        (
            2,
            EntryOutcome::Cancelled {
                cancelled_at: LogId::ZERO,
            },
            true,
        ),
    ] {
        let (mut proposal, answer) = pending_proposal(&budget, LONG_TIMEOUT);
        proposal.copy_count = copies;
        let at = LogId::ZERO;
        proposal.answer(Ok(Settled { at, outcome }), Instant::now());
        let answer = answer.await.unwrap().unwrap_err();
        assert_eq!(answer.is_certainly_not_applied(), is_known, "{answer}");
    }
}

/// A state machine that takes a millisecond for each command, or panics if `should_panic` is set.
struct SlowMachine {
    should_panic: bool,
}

impl StateMachine for SlowMachine {
    type Command = u8;
    type Response = ();

    fn apply(&mut self, _: EntryContext, _: u8) -> Result<(), ApplyError> {
        assert!(!self.should_panic, "intended panic");
        std::thread::sleep(Duration::from_millis(1));
        Ok(())
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&())
    }

    fn restore(&mut self, _: &mut dyn std::io::Read) -> std::io::Result<()> {
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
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
    let replica = Replica::new(Some(Box::new(SlowMachine {
        should_panic: false,
    })));
    let delivery = delivery_with_replica(&FakeNode::default(), opened, replica);
    let budget = Budget::new(1, 99);
    let count_yields = count_yields();
    let (last, answer) = pending_proposal(&budget, LONG_TIMEOUT);
    add_appended_proposals(1, 100, vec![last]);
    delivery.do_send(apply_message([commit_of_range(1, 1, 100)]));
    assert_eq!(committed_index(answer.await.unwrap()), 100);
    // Each time slice applies at most eight commands, so 100 commands cause at least 12 yields.
    assert!(count_yields.get() >= 12, "{}", count_yields.get());
}

/// Creates `count` reads that take a millisecond each. Each read increments `done` if it receives the state.
fn slow_reads(
    count: usize,
    budget: &Arc<Budget>,
    done: &Arc<Mutex<usize>>,
) -> ToDelivery<PeerSender> {
    let job = || {
        let now = Instant::now();
        let done = Arc::clone(done);
        ReadJob {
            timeout_starts_after_formation: false,
            consistency: crate::Consistency::Linearizable,
            requested_at: now,
            deadline: now + LONG_TIMEOUT,
            timeout_reason: crate::error::ReadTimeoutReason::NoLeader,
            is_direct: false,
            is_for_operator: false,
            callback: Box::new(move |replica| {
                replica.unwrap();
                std::thread::sleep(Duration::from_millis(1));
                *done.lock().unwrap() += 1;
            }),
            _permit: budget.try_reserve(0).unwrap(),
        }
    };
    let jobs = (0..count).map(|_| job()).collect();
    ToDelivery::Reads(ConfirmedReads::new(LogIndex::ZERO, None, jobs))
}

#[actix::test]
async fn slow_reads_yield_to_other_tasks() {
    const READ_COUNT: usize = 100;
    let delivery = start_delivery();
    let budget = Budget::new(READ_COUNT, usize::MAX);
    let done = Arc::new(Mutex::new(0));
    delivery.do_send(slow_reads(READ_COUNT / 2, &budget, &done));
    delivery.do_send(slow_reads(READ_COUNT / 2, &budget, &done));
    delivery.send(apply_message([])).await.unwrap();
    let before = *done.lock().unwrap();
    assert!((1..READ_COUNT / 2).contains(&before), "{before}");
    wait_until("all reads", async || *done.lock().unwrap() == READ_COUNT).await;
}

#[actix::test]
async fn reads_stop_after_the_state_machine_panics() {
    const READ_COUNT: usize = 100;
    let opened = MemoryDisk::new().open(Some(NodeId(1))).unwrap();
    let replica = Replica::new(Some(Box::new(SlowMachine { should_panic: true })));
    let delivery = delivery_with_replica(&FakeNode::default(), opened, replica);
    let budget = Budget::new(READ_COUNT, usize::MAX);
    let done = Arc::new(Mutex::new(0));
    delivery.do_send(slow_reads(READ_COUNT, &budget, &done));
    delivery.do_send(apply_message([commit_of_range(1, 1, 1)]));
    wait_until("an empty budget", async || budget.count() == 0).await;
    let done = *done.lock().unwrap();
    assert!(done < READ_COUNT, "{done}");
}
