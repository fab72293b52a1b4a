//! The positions of named cursors.

use raft_storage::MetadataUpdate;

use super::*;
use crate::delivery::cursor_store::CursorStore;
use crate::delivery::cursors::Cursor;
use crate::delivery::subscriber::SubscriberState;
use crate::message::ending::SubscriptionControl;

#[actix::test]
async fn the_node_knows_the_oldest_cursor_that_can_continue() {
    let store = MemoryDisk::new().open(Some(NodeId(1))).unwrap().store;
    let storage =
        LogStorage::start_on_current_thread(store, FakeNode::default().start().recipient());
    let stored = [("a", 5), ("b", 9)].map(|(name, at)| (name.to_owned(), LogIndex(at)));
    let memory = Arc::<SharedMemory>::default();
    let mut cursors = Cursors::new(stored.into(), storage.addr, Arc::clone(&memory));
    let oldest = |log_start| {
        memory
            .oldest_cursor(LogIndex(log_start))
            .map(|(_, at)| at.0)
    };
    assert_eq!([0, 5, 6, 10].map(oldest), [Some(5), Some(5), Some(9), None]);

    cursors
        .reserve("a", None)
        .unwrap()
        .position
        .set(LogIndex(7));
    cursors.save_if_due(Instant::now() + LONG_TIMEOUT);
    assert_eq!(oldest(0), Some(7));
    // A subscriber must not change the notes, which are stored as cursors too.
    assert!(
        cursors
            .reserve(raft_storage::notes::OUTVOTED, None)
            .is_err()
    );
}

#[actix::test]
async fn a_late_save_neither_moves_a_cursor_back_nor_affects_a_deleted_cursor() {
    let disk = MemoryDisk::new();
    let log = disk.open(Some(NodeId(1))).unwrap().store;
    let storage =
        LogStorage::start_on_current_thread(log, FakeNode::default().start().recipient()).addr;
    let mut store = CursorStore::new(storage.clone(), Arc::default());

    let [moved, deleted, replaced] =
        ["moved", "deleted", "replaced"].map(|name| store.add(name, LogIndex::ZERO));
    for id in [deleted, replaced] {
        store.delete(id).await.unwrap().unwrap();
    }
    let replacement = store.add("replaced", LogIndex::ZERO);
    store.save(&[(moved, LogIndex(9)), (replacement, LogIndex(2))]);

    store.save(&[moved, deleted, replaced].map(|id| (id, LogIndex(5))));

    // The storage answers this request after it has written the earlier ones.
    storage
        .send(MetadataUpdate::default())
        .await
        .unwrap()
        .unwrap();
    disk.crash();
    let expected =
        [("moved", 9), ("replaced", 2)].map(|(name, at)| (name.to_owned(), LogIndex(at)));
    assert_eq!(disk.open(Some(NodeId(1))).unwrap().cursors, expected.into());
}

#[actix::test]
async fn a_rewind_ends_at_the_position_of_the_start_and_outlasts_a_late_save() {
    let disk = MemoryDisk::new();
    let log = disk.open(Some(NodeId(1))).unwrap().store;
    let storage =
        LogStorage::start_on_current_thread(log, FakeNode::default().start().recipient()).addr;
    let mut store = CursorStore::new(storage, Arc::default());

    let [ahead, behind, old] =
        [("ahead", 0), ("behind", 0), ("old", 7)].map(|(name, at)| store.add(name, LogIndex(at)));
    store.save(&[
        (ahead, LogIndex(9)),
        (behind, LogIndex(2)),
        (old, LogIndex(9)),
    ]);

    store.rewind(LogIndex(5));
    store.save(&[(ahead, LogIndex(10))]);

    store.wait_for_earlier_writes().await.unwrap().unwrap();
    disk.crash();
    let expected =
        [("ahead", 5), ("behind", 2), ("old", 7)].map(|(name, at)| (name.to_owned(), LogIndex(at)));
    assert_eq!(disk.open(Some(NodeId(1))).unwrap().cursors, expected.into());
}

struct FlagActor(Rc<Cell<bool>>);

impl Actor for FlagActor {
    type Context = Context<Self>;
}

impl Handler<crate::Delivered> for FlagActor {
    type Result = ();

    fn handle(&mut self, _: crate::Delivered, _: &mut Self::Context) {
        self.0.set(true);
    }
}

#[actix::test]
async fn the_end_of_a_subscription_records_what_was_handled_since_its_task_last_ran() {
    let is_handled = Rc::<Cell<bool>>::default();
    let cursor = Rc::<Cursor>::default();
    let to = FlagActor(Rc::clone(&is_handled))
        .start()
        .recipient::<crate::Delivered>();
    let index = LogIndex(1);
    let control = SubscriptionControl::new();
    let subscriber = SubscriberState::new(to.into(), control, index, Some(Rc::clone(&cursor)));
    let event = crate::Delivered {
        index,
        term: Term(1),
        replay: false,
        command: Bytes::new(),
    };
    subscriber.send_batch(Arc::new(vec![event]), None, index);
    wait_until("the handler", async || is_handled.get()).await;
    subscriber.end(crate::SubscriptionEnd::Cancelled);
    assert_eq!(cursor.position.get(), index);
}
