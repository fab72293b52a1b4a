//! Tests which events subscribers receive, from memory and after a compaction.

use super::*;
use crate::message::Destination;
use crate::shared::integrity::Integrity;
use crate::shared::message::{GetSubscribers, NewLogStart, StopApplying};
use crate::{Position, Subscribe, SubscribeError, SubscriptionEnd};

/// A subscriber actor that records the log indexes of the events that it receives.
struct EventCollector(Arc<Mutex<Vec<u64>>>);

impl Actor for EventCollector {
    type Context = Context<Self>;
}

impl Handler<crate::Delivered> for EventCollector {
    type Result = ();

    fn handle(&mut self, event: crate::Delivered, _: &mut Self::Context) {
        self.0.lock().unwrap().push(event.index.0);
    }
}

#[actix::test]
async fn subscribers_receive_everything_once_in_order_from_any_position() {
    let delivery = start_delivery();
    delivery
        .send(apply_message([commit_of_range(1, 1, 500)]))
        .await
        .unwrap();

    let mut seen = Vec::new();
    for from in [1, 250, 500, 501, 700] {
        let collected = Arc::new(Mutex::new(Vec::new()));
        let to = EventCollector(Arc::clone(&collected))
            .start()
            .recipient::<crate::Delivered>();
        let subscribe = Subscribe::from_index(LogIndex(from), to);
        let subscribed = delivery.send(subscribe).await.unwrap().unwrap();
        assert_eq!(subscribed.next, LogIndex(from));
        seen.push((from, collected));
    }

    delivery
        .send(apply_message([commit_of_range(1, 501, 1000)]))
        .await
        .unwrap();
    for (from, collected) in seen {
        wait_until("the last event", async || {
            collected.lock().unwrap().last() == Some(&1000)
        })
        .await;
        assert_eq!(
            *collected.lock().unwrap(),
            (from..=1000).collect::<Vec<_>>()
        );
    }

    let to = EventCollector(Arc::default())
        .start()
        .recipient::<crate::Delivered>();
    let zero = delivery
        .send(Subscribe::from_index(LogIndex::ZERO, to))
        .await
        .unwrap();
    assert_eq!(zero.unwrap_err(), SubscribeError::IndexZero);
}

impl Handler<crate::DeliveredBatch> for EventCollector {
    type Result = ();

    fn handle(&mut self, batch: crate::DeliveredBatch, _: &mut Self::Context) {
        let indexes = batch.0.iter().map(|event| event.index.0);
        self.0.lock().unwrap().extend(indexes);
    }
}

/// The entries of this test are not in the log, so a subscriber that falls behind the entries in memory receives
/// nothing more.
#[actix::test]
async fn a_subscriber_on_a_busy_thread_keeps_up() {
    const COMMIT_COUNT: u64 = 50;
    let delivery = start_delivery();
    let collected = Arc::new(Mutex::new(Vec::new()));
    let to = EventCollector(Arc::clone(&collected))
        .start()
        .recipient::<crate::DeliveredBatch>();
    let subscribe = Subscribe::from_index(LogIndex(1), to);
    delivery.send(subscribe).await.unwrap().unwrap();

    let mut data = Vec::new();
    let command = Bytes::from(vec![0; MAX_RECENT_BYTES / 16]);
    LedgerRequest::Plain { command }.encode_into(0, &mut data);
    let data = Bytes::from(data);

    // Each reply from `Delivery` triggers the next commit at once, so the runtime runs no other task for dozens of
    // commits.
    let rounds = async move {
        for i in 1..=COMMIT_COUNT {
            let entry = Entry::new(Term(1), LogIndex(i), EntryKind::Command, data.clone());
            let commit = Commit {
                through: LogIndex(i),
                entries: Arc::new([entry]),
            };
            let applied = delivery.send(apply_message([commit]));
            applied.await.unwrap();
        }
    };
    actix_rt::spawn(rounds).await.unwrap();

    wait_until("all events", async || {
        collected.lock().unwrap().len() as u64 == COMMIT_COUNT
    })
    .await;
    assert_eq!(
        *collected.lock().unwrap(),
        (1..=COMMIT_COUNT).collect::<Vec<_>>()
    );
}

/// Creates a commit whose first entry opens session 1, followed by copies of one proposal. Only the first copy is
/// applied.
fn commit_with_duplicates(from: u64, through: u64) -> Commit {
    let session = crate::sessions::SessionId(1);
    let entry = |i| {
        let mut data = Vec::new();
        let request = match i {
            1 => LedgerRequest::OpenSession { timeout_ms: 60_000 },
            _ => LedgerRequest::InSession {
                id: crate::sessions::ProposalId {
                    session,
                    sequence: 1,
                },
                lowest_pending: 1,
                command: Bytes::from_static(b"x"),
            },
        };
        request.encode_into(0, &mut data);
        let term = Term(1);
        let index = LogIndex(i);
        Entry::new(term, index, EntryKind::Command, Bytes::from(data))
    };
    Commit {
        through: LogIndex(through),
        entries: (from..=through).map(entry).collect(),
    }
}

impl Handler<crate::Compacted> for EventCollector {
    type Result = ();

    fn handle(&mut self, compacted: crate::Compacted, _: &mut Self::Context) {
        if let crate::Compacted::Gap { first, .. } = compacted {
            self.0.lock().unwrap().push(first.0 * 1000);
        }
    }
}

async fn collect_delivered_indexes(delivery: &Addr<Delivery>, from: u64, through: u64) -> Vec<u64> {
    let collected = Arc::new(Mutex::new(Vec::new()));
    let to = EventCollector(Arc::clone(&collected)).start();
    let subscribe =
        Subscribe::from_index(LogIndex(from), to.clone().recipient::<crate::Delivered>());
    let subscribe = subscribe.or_compacted(to.recipient());
    delivery.send(subscribe).await.unwrap().unwrap();
    wait_until("the last event", async || {
        collected.lock().unwrap().last() == Some(&through)
    })
    .await;
    collected.lock().unwrap().clone()
}

/// Returns the indexes of the commands that the applied log has after `index`.
async fn read_commands(delivery: &Addr<Delivery>, index: u64) -> Result<Vec<u64>, SubscriptionEnd> {
    let log = delivery
        .send(crate::subscriptions::GetAppliedLog)
        .await
        .unwrap()
        .unwrap();
    let (updates, _) = log.read_after(LogIndex(index), usize::MAX).await?;
    let index_of = |update| match update {
        crate::Update::Command { at, .. } => at.index.0,
        other => panic!("{other:?}"),
    };
    Ok(updates.map(index_of).collect())
}

#[actix::test]
async fn entries_that_the_store_still_has_after_a_compaction_are_not_read() {
    let log = commit_with_duplicates(1, 9).entries;
    let next = commit_of_range(1, 10, 10);
    let folder = folder::folder_of(&[&log[..], &next.entries].concat(), 0, 0);
    let opened = folder::open(&folder);
    let replica = folder::replica_after(&log);
    let delivery = delivery_with_replica(&FakeNode::default(), opened, replica);
    delivery.do_send(apply_message([next]));
    assert_eq!(read_commands(&delivery, 1).await, Ok(vec![2, 10]));
    let first = LogIndex(8);
    let snapshot = log[8].id;
    delivery.do_send(ToDelivery::NewLogStart(NewLogStart { first, snapshot }));
    assert_eq!(
        read_commands(&delivery, 1).await,
        Err(SubscriptionEnd::Compacted { first })
    );
}

#[actix::test]
async fn suppressed_commands_are_not_delivered_from_memory_after_a_compaction() {
    let delivery = start_delivery();
    delivery
        .send(apply_message([
            commit_with_duplicates(1, 9),
            commit_of_range(1, 10, 10),
        ]))
        .await
        .unwrap();
    assert_eq!(collect_delivered_indexes(&delivery, 1, 10).await, [2, 10]);
    let begins = NewLogStart {
        first: LogIndex(8),
        snapshot: LogId::new(Term(1), LogIndex(9)),
    };
    delivery
        .send(ToDelivery::NewLogStart(begins))
        .await
        .unwrap();
    assert_eq!(
        collect_delivered_indexes(&delivery, 2, 10).await,
        [8_000, 10]
    );
    assert_eq!(read_commands(&delivery, 1).await, Ok(vec![2, 10]));
}

#[actix::test]
async fn entries_that_a_snapshot_has_replaced_are_not_delivered() {
    let mut opened = MemoryDisk::new().open(Some(NodeId(1))).unwrap();
    let snapshots = opened.store.snapshots();
    // Build the snapshot of another node, whose log begins after the last copy of the proposal.
    let mut theirs = Replica::new(None);
    for entry in commit_with_duplicates(1, 20).entries.iter() {
        theirs
            .apply(entry, &mut crate::delivery::replica::Batch::InMemory)
            .unwrap();
    }
    theirs.set_log_start(LogIndex(20));
    let last = theirs.last_applied();
    let configuration = raft_core::membership::Configuration::of([NodeId(1)]);
    let meta = SnapshotMeta {
        last,
        configuration: Arc::new(configuration),
    };
    let captured = theirs.capture_state().unwrap();
    captured.write(snapshots.as_ref(), &meta).unwrap();
    let mut batch = raft_storage::Batch::new();
    batch.push_snapshot(raft_core::SnapshotWrite {
        snapshot: meta.clone(),
        log_start: last,
        replaces_log: true,
    });
    let hard_state = raft_core::HardState {
        term: last.term,
        voted_for: None,
    };
    batch.push(Some(hard_state), None, [].into());
    opened.store.write(&batch).unwrap();

    let delivery = delivery_with_store(&FakeNode::default(), opened);
    delivery
        .send(apply_message([commit_with_duplicates(1, 9)]))
        .await
        .unwrap();
    let restore = ToDelivery::Apply(Apply::Restore(meta));
    delivery.send(restore).await.unwrap();
    let first = LogIndex(21);
    assert_eq!(
        read_commands(&delivery, 2).await,
        Err(SubscriptionEnd::Compacted { first })
    );
    delivery
        .send(apply_message([commit_of_range(1, 21, 21)]))
        .await
        .unwrap();
    assert_eq!(
        collect_delivered_indexes(&delivery, 3, 21).await,
        [21_000, 21]
    );
}

impl Handler<crate::UpdateBatch> for EventCollector {
    type Result = ();

    /// Records the log time of each command.
    fn handle(&mut self, batch: crate::UpdateBatch, _: &mut Self::Context) {
        for update in batch {
            if let crate::Update::Command { at, .. } = update {
                self.0.lock().unwrap().push(at.log_time_ms);
            }
        }
    }
}

#[actix::test]
async fn updates_have_the_log_time_even_if_a_leader_wrote_a_lower_timestamp() {
    let delivery = start_delivery();
    let entry = |(index, timestamp_ms)| {
        let command = Bytes::new();
        let mut data = Vec::new();
        LedgerRequest::Plain { command }.encode_into(timestamp_ms, &mut data);
        Entry::new(
            Term(1),
            LogIndex(index),
            EntryKind::Command,
            Bytes::from(data),
        )
    };
    let commit = Commit {
        through: LogIndex(4),
        entries: (1..).zip([50, 40, 45, 60]).map(entry).collect(),
    };
    delivery.send(apply_message([commit])).await.unwrap();
    let times = Arc::new(Mutex::new(Vec::new()));
    let to = EventCollector(Arc::clone(&times)).start().recipient();
    let subscribe = Subscribe::updates(Position::Index(LogIndex(2)), to);
    delivery.send(subscribe).await.unwrap().unwrap();
    wait_until("three events", async || times.lock().unwrap().len() == 3).await;
    assert_eq!(*times.lock().unwrap(), [50, 50, 60]);
}

fn outvoted_notes<L>(index: Option<LogIndex>) -> ToDelivery<L> {
    let mut integrity = Integrity::default();
    integrity.set_note(raft_storage::notes::OUTVOTED, index);
    ToDelivery::Notes(Box::new(integrity.notes()))
}

#[actix::test]
async fn a_node_that_is_outvoted_while_a_subscription_yields_delivers_nothing() {
    let delivery = start_delivery();
    let collected = Arc::new(Mutex::new(Vec::new()));
    let to = EventCollector(Arc::clone(&collected)).start();
    let subscribe = Subscribe::from_start(to.recipient::<crate::Delivered>());
    delivery.send(subscribe).await.unwrap().unwrap();

    // The subscription wakes up with this task, and lets it run first.
    let node = delivery.clone();
    let outvote = async move {
        node.send(apply_message([commit_of_range(1, 1, 1)]))
            .await
            .unwrap();
        node.send(outvoted_notes(Some(LogIndex(1)))).await.unwrap();
    };
    actix_rt::spawn(outvote).await.unwrap();

    for _ in 0..100 {
        yield_now().await;
    }
    assert!(collected.lock().unwrap().is_empty());

    delivery.do_send(outvoted_notes(None));
    wait_until("the first event", async || {
        *collected.lock().unwrap() == [1]
    })
    .await;
}

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Count(u64);

impl crate::SimpleStateMachine for Count {
    type Command = u8;
    type Response = ();

    fn apply(&mut self, _: EntryContext, _: u8) {
        self.0 += 1;
    }
}

#[actix::test]
async fn a_waiter_sees_neither_an_earlier_nor_an_outvoted_state() {
    let opened = MemoryDisk::new().open(Some(NodeId(1))).unwrap();
    let replica = Replica::new(Some(Box::new(Count::default())));
    let delivery = delivery_with_replica(&FakeNode::default(), opened, replica);
    let set_outvoted = |outvoted_at| delivery.send(outvoted_notes(outvoted_at));
    let wait = |read_index| WaitFor::new(LogIndex(read_index), |count: &Count| Some(count.0));

    let (waiter, answer) = wait(3);
    delivery.do_send(waiter);
    for index in 1..=3 {
        delivery
            .send(apply_message([commit_of_range(1, index, index)]))
            .await
            .unwrap();
    }
    assert_eq!(answer.await.unwrap().unwrap().value, 3);

    set_outvoted(Some(LogIndex(3))).await.unwrap();
    let (waiter, mut answer) = wait(3);
    delivery.send(waiter).await.unwrap();
    assert!(
        tokio::time::timeout(Duration::from_millis(100), &mut answer)
            .await
            .is_err()
    );
    set_outvoted(None).await.unwrap();
    assert_eq!(answer.await.unwrap().unwrap().value, 3);
}

#[actix::test]
async fn a_stopping_node_keeps_the_subscription_of_an_actor_that_subscribes_again() {
    let delivery = start_delivery();
    let to = EventCollector(Arc::default()).start();
    let subscribe = || Subscribe::from_cursor("a", to.clone().recipient::<crate::Delivered>());
    let _first = delivery.send(subscribe()).await.unwrap().unwrap();
    delivery.send(StopApplying).await.unwrap();
    let second = delivery.send(subscribe()).await.unwrap();
    assert_eq!(second.unwrap_err(), SubscribeError::NodeEnded);
    assert_eq!(delivery.send(GetSubscribers).await.unwrap().0.len(), 1);
}

#[actix::test]
async fn only_the_same_handler_of_the_same_actor_takes_over_a_cursor() {
    let actors = [(); 2].map(|()| EventCollector(Arc::default()).start());
    let handlers = |to: &Addr<EventCollector>| -> [Destination; 3] {
        [
            to.clone().recipient::<crate::Delivered>().into(),
            to.clone().recipient::<crate::DeliveredBatch>().into(),
            Destination::Updates(to.clone().recipient()),
        ]
    };
    let all = || actors.iter().flat_map(handlers).enumerate();
    for (first, holder) in all() {
        for (second, successor) in all() {
            assert_eq!(
                successor.is_same(&holder),
                first == second,
                "{first} {second}"
            );
        }
    }
}
