//! Each condition of the warning about a lost subscriber. The tests decide when entries are applied, and when time passes.

use std::cell::{Cell, RefCell};
use std::io;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use actix::{Context, Handler, Message};
use bytes::Bytes;
use raft_core::{Entry, EntryKind, LogId, Term};
use raft_storage::{LogReads, MemoryDisk};
use tokio::sync::Semaphore;

use super::*;
use crate::delivery::recent::RecentEntries;
use crate::delivery::replica::Batch;
use crate::delivery::{Delivery, Replica};
use crate::ledger::Request;
use crate::shared::integrity::{Finding, Integrity};
use crate::{ApplyError, Config, EntryContext, Position, Raft, RaftActor, SimpleStateMachine};

const NODE: NodeId = NodeId(1);

/// Applies the command `true`, and refuses `false`.
#[derive(Default, serde::Serialize, serde::Deserialize)]
struct AcceptsTrue;

impl SimpleStateMachine for AcceptsTrue {
    type Command = bool;
    type Response = ();

    fn check(&self, _: EntryContext, is_accepted: &bool) -> Result<(), ApplyError> {
        if *is_accepted {
            Ok(())
        } else {
            Err(ApplyError::new("no"))
        }
    }

    fn apply(&mut self, _: EntryContext, _: bool) {}
}

#[derive(Clone, Copy)]
enum Kind {
    Internal,
    Applied,
    Refused,
}

use Kind::{Applied, Internal, Refused};

fn entry_of(kind: Kind, index: LogIndex) -> Entry {
    let is_accepted = match kind {
        Internal => return Entry::new(Term(1), index, EntryKind::Noop, Bytes::new()),
        Applied => true,
        Refused => false,
    };

    let command = Bytes::from(rmp_serde::to_vec(&is_accepted).unwrap());
    let mut data = Vec::new();
    Request::Plain { command }.encode_into(0, &mut data);
    Entry::new(Term(1), index, EntryKind::Command, Bytes::from(data))
}

/// A node's log, and a cursor that has lost its subscriber before entry 1.
struct Watched {
    log: SubscriptionLog,
    lost: LostSubscriber,
    now: Instant,
}

impl Watched {
    fn of_commands() -> Self {
        let store = MemoryDisk::new().open(Some(NODE)).unwrap().store;
        let replica = Replica::new(Some(Box::new(AcceptsTrue)));
        let log = SubscriptionLog {
            recent: RefCell::new(RecentEntries::new(usize::MAX)),
            replica: Rc::new(RefCell::new(replica)),
            snapshots: store.snapshots(),
            log_reader: LogReads::start_on_current_thread(store.reader()),
            log_start: Cell::new((LogIndex(1), LogId::ZERO)),
            last_index_at_start: LogIndex::ZERO,
            subscription_count: Cell::new(0),
            is_snapshot_wanted: Cell::new(false),
            shared_batches: RefCell::default(),
            batch_memory: RefCell::default(),
            log_read_permits: Semaphore::new(1),
        };

        Self {
            log,
            lost: LostSubscriber::new(CancellationToken::new(), false, LogIndex(1)),
            now: Instant::now(),
        }
    }

    fn of_updates() -> Self {
        let mut watched = Self::of_commands();
        watched.lost.wants_updates = true;
        watched
    }

    fn apply(&self, kinds: &[Kind]) {
        let mut replica = self.log.replica.borrow_mut();
        for kind in kinds {
            let entry = entry_of(*kind, replica.last_applied().index.next());
            replica.apply(&entry, &mut Batch::InMemory).unwrap();
            self.log.recent.borrow_mut().extend(&[entry].into(), 0..1);
        }
    }

    /// Lets `time` pass, and returns the entry that the node then warns about.
    fn check_after(&mut self, time: Duration) -> Option<u64> {
        self.now += time;
        let event = self.lost.check(NODE, "printer", &self.log, self.now);
        event.map(|index| index.0)
    }

    /// Returns the entry that the node warns about if no further entry is applied.
    fn final_warning(&mut self) -> Option<u64> {
        assert_eq!(self.check_after(Duration::ZERO), None);
        self.check_after(MAX_WAIT)
    }
}

#[actix::test]
async fn an_event_waits_30_s_from_when_it_is_found_and_then_stays_reported() {
    let mut watched = Watched::of_commands();
    assert_eq!(watched.check_after(Duration::from_hours(1)), None);
    watched.apply(&[Applied]);

    assert_eq!(watched.check_after(Duration::from_hours(1)), None);
    assert_eq!(watched.check_after(Duration::from_millis(29_999)), None);
    assert_eq!(watched.check_after(Duration::from_millis(1)), Some(1));
    assert_eq!(watched.check_after(Duration::ZERO), Some(1));
}

#[actix::test]
async fn the_warning_names_the_first_event() {
    for (kinds, first_event) in [
        (&[Internal, Applied][..], Some(2)),
        (&[Internal, Applied, Internal, Applied, Internal], Some(2)),
        (&[Refused, Internal, Applied], Some(3)),
        (&[Internal, Refused, Internal], None),
    ] {
        let mut watched = Watched::of_commands();
        watched.apply(kinds);
        assert_eq!(watched.final_warning(), first_event);
    }
}

#[actix::test]
async fn a_refused_command_is_an_event_for_a_subscriber_of_updates() {
    for (kinds, first_event) in [
        (&[Internal, Refused, Applied][..], Some(2)),
        (&[Internal, Applied], Some(2)),
        (&[Internal, Internal], None),
    ] {
        let mut watched = Watched::of_updates();
        watched.apply(kinds);
        assert_eq!(watched.final_warning(), first_event);
    }
}

#[actix::test]
async fn an_entry_that_has_left_the_memory_counts_as_an_event_unless_it_was_searched() {
    let mut watched = Watched::of_commands();
    watched.apply(&[Internal, Internal]);
    assert_eq!(watched.check_after(Duration::ZERO), None);
    watched.log.recent.borrow_mut().clear();
    assert_eq!(watched.final_warning(), None);

    watched.apply(&[Internal]);
    watched.log.recent.borrow_mut().clear();
    assert_eq!(watched.final_warning(), Some(3));
}

#[actix::test]
async fn no_event_waits_on_a_node_that_delivers_nothing() {
    let mut watched = Watched::of_commands();
    watched.apply(&[Applied]);
    let minority = Finding::MinorityDiffers {
        index: LogIndex(1),
        is_in_minority: true,
    };
    drop(watched.log.replica.borrow_mut().integrity.record(minority));
    assert_eq!(watched.final_warning(), None);

    watched.log.replica.borrow_mut().integrity = Integrity::default();
    assert_eq!(watched.final_warning(), Some(1));
}

#[actix::test]
async fn a_cancellation_ends_the_warning_in_each_state() {
    for checks_before in 0..3 {
        let mut watched = Watched::of_commands();
        watched.apply(&[Applied]);
        for _ in 0..checks_before {
            watched.check_after(MAX_WAIT);
        }

        watched.lost.cancellation.cancel();
        assert_eq!(watched.final_warning(), None);
    }
}

#[derive(Clone, Default)]
struct CapturedLog(Arc<Mutex<Vec<u8>>>);

impl io::Write for CapturedLog {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.lock().unwrap().write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[actix::test]
async fn the_name_of_the_cursor_and_the_remedy_are_logged_once() {
    // With only one dispatcher, `tracing` would let the thread of another test disable the log statement.
    let _second_dispatcher = tracing::Dispatch::new(tracing_subscriber::registry());
    let lines = CapturedLog::default();
    let writer = lines.clone();
    let subscriber = tracing_subscriber::fmt().with_writer(move || writer.clone());
    let _capture = tracing::subscriber::set_default(subscriber.finish());

    let mut watched = Watched::of_commands();
    watched.apply(&[Applied]);
    for _ in 0..5 {
        watched.check_after(MAX_WAIT);
    }

    let text = String::from_utf8(lines.0.lock().unwrap().clone()).unwrap();
    let remedy = "`raftctl cursors --forget printer`";
    assert_eq!(text.matches(remedy).count(), 1, "{text}");
}

/// Asks a running node whether it would warn about a cursor after [`MAX_WAIT`].
#[derive(Message)]
#[rtype(result = "bool")]
struct WouldWarn;

impl Handler<WouldWarn> for RaftActor {
    type Result = actix::ResponseFuture<bool>;

    fn handle(&mut self, message: WouldWarn, _: &mut Context<Self>) -> Self::Result {
        let answer = self.delivery.send(message);
        Box::pin(async { answer.await.unwrap() })
    }
}

impl Handler<WouldWarn> for Delivery {
    type Result = bool;

    fn handle(&mut self, _: WouldWarn, _: &mut Context<Self>) -> bool {
        let check = |now| self.cursors.check_subscribers(NODE, self.log(), now);
        let now = Instant::now();
        check(now).or_else(|| check(now + MAX_WAIT)).is_some()
    }
}

#[actix::test]
async fn a_stream_that_is_dropped_with_an_unhandled_event_causes_no_warning() {
    let config = Config::new(NODE)
        .peers([(NODE, test_support::free_address())])
        .propose_timeout(test_support::TIMEOUT)
        .memory(MemoryDisk::new());
    let raft = Raft::start(config).await.unwrap();
    let mut updates = raft
        .updates(Position::Cursor("printer".into()))
        .await
        .unwrap();
    raft.propose("first").await.unwrap();
    raft.propose("second").await.unwrap();

    updates.recv().await.unwrap();
    drop(updates);
    let is_released = async || !raft.cursors().await.unwrap()[0].is_in_use;
    test_support::asynchronous::wait_until("the end of the subscription", is_released).await;

    assert!(!raft.addr().send(WouldWarn).await.unwrap());
    raft.shutdown().await.unwrap();
}
