//! Tests which events subscribers receive, from memory and after a compaction.

use super::*;
use crate::shared::message::NewLogStart;
use crate::{Position, Subscribe, SubscribeError};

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
        wait_until(|| collected.lock().unwrap().last() == Some(&1000)).await;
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
    let to = EventCollector(Arc::clone(&collected)).start();
    let to = to.recipient::<crate::DeliveredBatch>();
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
    wait_until(|| collected.lock().unwrap().len() as u64 == COMMIT_COUNT).await;
    assert_eq!(
        *collected.lock().unwrap(),
        (1..=COMMIT_COUNT).collect::<Vec<_>>()
    );
}

/// Creates a commit whose first entry opens session 1, followed by copies of one proposal. Only the first copy is
/// applied.
fn commit_with_duplicates(from: u64, through: u64) -> Commit {
    let session = crate::SessionId(1);
    let entry = |i| {
        let mut data = Vec::new();
        let request = match i {
            1 => LedgerRequest::OpenSession { timeout_ms: 60_000 },
            _ => LedgerRequest::InSession {
                id: crate::ProposalId {
                    session,
                    sequence: 1,
                },
                lowest_pending: 1,
                command: Bytes::from_static(b"x"),
            },
        };
        request.encode_into(0, &mut data);
        let (term, index) = (Term(1), LogIndex(i));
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
    wait_until(|| collected.lock().unwrap().last() == Some(&through)).await;
    collected.lock().unwrap().clone()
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
}

#[actix::test]
async fn entries_that_a_snapshot_has_replaced_are_not_delivered() {
    let opened = MemoryDisk::new().open(Some(NodeId(1))).unwrap();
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

    let delivery = delivery_with_store(&FakeNode::default(), opened);
    delivery
        .send(apply_message([commit_with_duplicates(1, 9)]))
        .await
        .unwrap();
    let restore = ToDelivery::Apply(Apply::Restore(meta));
    delivery.send(restore).await.unwrap();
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
        let (command, mut data) = (Bytes::new(), Vec::new());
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
    wait_until(|| times.lock().unwrap().len() == 3).await;
    assert_eq!(*times.lock().unwrap(), [50, 50, 60]);
}
