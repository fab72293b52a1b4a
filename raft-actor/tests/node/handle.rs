//! Tests the `Raft` handle, the API for programs without actix.

use std::collections::BTreeSet;
use std::io::{self, Read as _};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use futures_util::{StreamExt, TryStreamExt};
use raft_actor::errors::{NodeEnded, UnknownCause};
use raft_actor::monitoring::{NodeView, Phase};
use raft_actor::sessions::Cancellation;
use raft_actor::{
    ApplyError, Config, EntryContext, Fatal, FingerprintWriter, LogIndex, NodeFailure, NodeId,
    OpenSession, Position, Propose, ProposeError, Raft, ReadError, Session, SnapshotWriter,
    StartError, StateMachine, SubscribeError, SubscriptionEnd, Update, Updates, read_snapshot,
    write_snapshot,
};

use crate::support::{
    Cluster, MANUAL_SNAPSHOTS, election_timeout, in_time, patient, wait_for, wait_until,
};

/// A state machine that adds numbers. It refuses the command 13, panics on 66, and stops its actix system on 99.
#[derive(Default)]
struct Sum {
    sum: u64,
    applied: u64,
}

impl StateMachine for Sum {
    type Command = u64;
    type Response = u64;

    fn apply(&mut self, _: EntryContext, command: u64) -> Result<u64, ApplyError> {
        match command {
            13 => return Err(ApplyError::new("bad luck")),
            66 => panic!("66"),
            99 => actix::System::current().stop(),
            _ => {}
        }
        self.sum += command;
        self.applied += 1;
        Ok(self.sum)
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&(self.sum, self.applied))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        (self.sum, self.applied) = read_snapshot(from)?;
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

async fn one_node() -> (Cluster, Raft) {
    let cluster = Cluster::new(1);
    let raft = cluster.handle(1).await;
    (cluster, raft)
}

async fn find_leader(nodes: &[Raft]) -> usize {
    let leader = wait_for("a leader", async || nodes[0].status().await.unwrap().leader);
    leader.await.0 as usize - 1
}

/// Starts node 1 as soon as its address and its disk are free.
async fn start_when_free(cluster: &Cluster) -> Raft {
    let start = async || match Raft::start(cluster.config(1)).await {
        Err(StartError::Open(_) | StartError::Listen(_)) => None,
        started => Some(started.unwrap()),
    };
    wait_for("the address and the disk to be free", start).await
}

async fn next_command(events: &mut Updates) -> (LogIndex, String) {
    let (at, command) = in_time(events.recv_applied()).await.unwrap();
    (at.index, String::from_utf8_lossy(&command).into_owned())
}

async fn next_commands(events: &mut Updates, count: usize) -> Vec<(LogIndex, String)> {
    let mut taken = Vec::new();
    for _ in 0..count {
        taken.push(next_command(events).await);
    }
    taken
}

#[test]
fn handles_can_be_used_on_any_thread() {
    fn assert_send_sync<T: Send + Sync + 'static>(_: &T) {}
    fn assert_spawnable<F: Future + Send + 'static>(_: F) {}
    fn assert_trait_bounds(raft: Raft, events: Updates, session: Session) {
        assert_send_sync(&raft.clone());
        assert_send_sync(&session.clone());
        assert_send_sync(&events);
        assert_spawnable(async move {
            let _ = raft.read(|sum: &Sum| sum.sum).await;
            let _ = raft.propose_batch(["a"]).await;
            let _ = raft.channels(Position::Now).await;
            let _ = raft.shutdown().await;
            let _ = session.propose("a").await;
            let _ = session.close().await;
            events.close().await;
        });
    }
    let _ = assert_trait_bounds;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_deliver_in_the_same_order() {
    let nodes = Cluster::new(3).handles().await;
    let mut committed = Vec::new();
    let tasks: Vec<_> = nodes
        .iter()
        .enumerate()
        .map(|(n, node)| {
            let node = node.clone();
            tokio::spawn(async move {
                let mut done = Vec::new();
                for i in 0..30 {
                    let text = format!("{n}-{i}");
                    done.push((node.propose(text.clone()).await.unwrap().index, text));
                }
                let texts: Vec<_> = (0..30).map(|i| format!("{n}-batch-{i}")).collect();
                let outcomes = node.propose_batch(texts.clone()).await;
                assert_eq!(outcomes.len(), 30);
                done.extend(outcomes.into_iter().map(|o| o.unwrap().index).zip(texts));
                done
            })
        })
        .collect();
    for task in tasks {
        committed.extend(in_time(task).await.unwrap());
    }
    committed.sort();
    for node in &nodes {
        let mut events = node.updates(Position::Start).await.unwrap();
        assert_eq!(next_commands(&mut events, 180).await, committed);
        let index = committed[100].0;
        let mut events = node.updates(Position::Index(index)).await.unwrap();
        assert_eq!(events.subscription().next, index);
        assert_eq!(next_command(&mut events).await, committed[100]);
        // This node may learn the commit index a moment later than the proposers.
        assert!(node.read_index().await.unwrap() >= committed[179].0);
        let mut events = node.updates(Position::Now).await.unwrap();
        assert!(events.subscription().next > committed[179].0);
        let late = node.propose("late").await.unwrap();
        assert_eq!(
            next_command(&mut events).await,
            (late.index, "late".to_owned())
        );
    }
    let zero = nodes[0].updates(Position::Index(LogIndex(0))).await;
    assert_eq!(zero.map(drop).unwrap_err(), SubscribeError::IndexZero);

    let leads = find_leader(&nodes).await;
    let to = NodeId(leads as u64 % 3 + 1);
    let other = nodes[(leads + 1) % 3].clone();
    let next_id = NodeId((leads as u64 + 1) % 3 + 1);
    assert_ne!(to, next_id);
    // A follower forwards the request for a leadership transfer to the leader.
    assert_eq!(
        in_time(other.transfer_leadership(next_id)).await,
        Ok(next_id)
    );
    nodes[leads].propose("under another").await.unwrap();
    let mut watched = Vec::new();
    for node in &nodes {
        let mut views = node.watch().await.unwrap();
        let leads = |view: &NodeView| view.leader == Some(next_id);
        in_time(views.wait_for(leads)).await.unwrap();
        assert!(node.health().await.unwrap().live);
        watched.push(views);
    }
    for (node, mut views) in nodes.iter().zip(watched) {
        in_time(node.shutdown()).await.unwrap();
        in_time(async { while views.changed().await.is_ok() {} }).await;
        assert_eq!(node.health().await, Err(NodeEnded::default()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_machine_can_be_read_and_restored() {
    let cluster = Cluster::new(1);
    let snapshots = MANUAL_SNAPSHOTS;
    let config = cluster
        .config(1)
        .snapshots(snapshots)
        .keep_log(Duration::ZERO);
    let raft = Raft::start_with(config.clone(), Sum::default())
        .await
        .unwrap();
    assert_eq!(raft.apply::<Sum>(&40).await, Ok(40));
    let committed = raft.propose(Propose::of(&2_u64).unwrap()).await.unwrap();
    assert_eq!(committed.response_as::<u64>(), Ok(42));
    let read = raft.read(|sum: &Sum| sum.sum).await.unwrap();
    assert!(read.value == 42 && read.index >= committed.index);
    assert_eq!(
        raft.read_stale(|sum: &Sum| sum.applied)
            .await
            .unwrap()
            .value,
        2
    );
    let other = raft.read(|text: &String| text.len()).await;
    assert_eq!(other, Err(ReadError::NoSuchMachine));
    let refused = raft.apply::<Sum>(&13).await.unwrap_err();
    assert!(
        matches!(&refused, ProposeError::Refused { .. }),
        "{refused}"
    );

    let last = in_time(raft.take_snapshot()).await.unwrap();
    assert_eq!(raft.apply::<Sum>(&8).await, Ok(50));
    // Restart the node, because the subscriber would otherwise receive the compacted commands from memory.
    in_time(raft.shutdown()).await.unwrap();
    let raft = Raft::start_with(config, Sum::default()).await.unwrap();
    let mut events = raft.updates(Position::Start).await.unwrap();
    let Ok(Update::Snapshot(mut snapshot)) = in_time(events.recv()).await else {
        panic!("the beginning is compacted")
    };
    assert_eq!(snapshot.last(), last);
    let mut replica = Sum::default();
    replica.restore(&mut snapshot).unwrap();
    assert_eq!((replica.sum, snapshot.read(&mut [0]).unwrap()), (42, 0));
    let Ok(Update::Command { at, .. }) = in_time(events.recv()).await else {
        panic!("the rest is in the log")
    };
    assert!(at.index > last.index);

    let (_, mut receiver) = raft.channels(Position::Start).await.unwrap();
    let end = SubscriptionEnd::Compacted {
        first: last.index.next(),
    };
    assert_eq!(in_time(receiver.recv()).await, Err(end.into()));
    assert_eq!(in_time(receiver.recv()).await, Err(end.into()));
    in_time(raft.shutdown()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn compacted_commands_are_reported_as_a_gap_without_a_state_machine() {
    let cluster = Cluster::new(1);
    // Automatic upgrades are off, because a version switch would add a log entry at an unpredictable time.
    let config = cluster.config(1).retention(1).automatic_upgrade(false);
    let raft = Raft::start(config.clone()).await.unwrap();
    for text in ["one", "two"] {
        raft.propose(text).await.unwrap();
    }
    let last = in_time(raft.take_snapshot()).await.unwrap();
    in_time(raft.shutdown()).await.unwrap();

    let raft = Raft::start(config).await.unwrap();
    let three = raft.propose("three").await.unwrap();
    let mut events = raft.updates(Position::Start).await.unwrap();
    let Ok(Update::Gap { from, first, .. }) = in_time(events.recv()).await else {
        panic!("the beginning is compacted")
    };
    // The log still contains the command "two", so the gap ends there.
    assert_eq!((from, first), (LogIndex(1), last.index));
    assert_eq!(
        next_command(&mut events).await,
        (last.index, "two".to_owned())
    );
    assert_eq!(
        next_command(&mut events).await,
        (three.index, "three".to_owned())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_stream_reports_why_it_ended() {
    let (_cluster, raft) = one_node().await;
    let from = Position::Index(raft.propose("one").await.unwrap().index);

    let events = raft.updates(from.clone()).await.unwrap();
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    let events = events.inspect(move |_| {
        let _ = sender.send(());
    });
    let collecting = tokio::spawn(events.collect::<Vec<_>>());
    // The stream ends when the node stops, even if more events are pending. So wait for the first event.
    in_time(receiver.recv()).await.unwrap();

    let mut failing = raft.updates(from).await.unwrap();
    assert!(matches!(
        failing.try_next().await,
        Ok(Some(Update::Command { .. }))
    ));

    in_time(raft.shutdown()).await.unwrap();
    let items = in_time(collecting).await.unwrap();
    assert!(matches!(items[0], Ok(Update::Command { .. })));
    assert_eq!(items[1].as_ref().unwrap_err(), &SubscriptionEnd::NodeEnded);
    assert_eq!(items.len(), 2);

    for _ in 0..2 {
        let end = in_time(failing.recv()).await.unwrap_err();
        assert_eq!(end, SubscriptionEnd::NodeEnded);
    }
    let gone = raft.updates(Position::Start).await;
    assert_eq!(gone.map(drop).unwrap_err(), SubscribeError::NodeEnded);
}

/// An event counts as handled when the reader asks for the first event of the next batch. So the cursor stays before
/// the batch that is being read. This test fails if batches count as handled when they arrive.
#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_advances_only_past_handled_events() {
    let (cluster, raft) = one_node().await;
    let texts: Vec<_> = (0..2000).map(|i| i.to_string()).collect();
    for outcome in raft.propose_batch(texts.clone()).await {
        outcome.unwrap();
    }
    let cursor = || Position::Cursor("reader".to_owned());
    let mut events = raft.updates(cursor()).await.unwrap();
    let taken: Vec<_> = next_commands(&mut events, 700).await;
    assert_eq!(taken[699].1, "699");
    // Wait long enough that a cursor that advances too early would have advanced.
    tokio::time::sleep(Duration::from_millis(300)).await;
    let used = raft.updates(cursor()).await.map(drop).unwrap_err();
    assert_eq!(used, SubscribeError::CursorInUse("reader".to_owned()));
    in_time(events.close()).await;

    let mut events = raft.updates(cursor()).await.unwrap();
    let (_, again) = next_command(&mut events).await;
    let again: usize = again.parse().unwrap();
    assert!((1..700).contains(&again), "delivered again from {again} on");
    assert!(again <= 512, "only the first batch was handled: {again}");
    let rest = next_commands(&mut events, 1999 - again).await;
    assert_eq!(rest.last().unwrap().1, "1999");
    // The last event counts as handled when the reader asks for another event, even though there is none yet.
    let pending = tokio::time::timeout(Duration::from_millis(200), events.recv()).await;
    assert!(pending.is_err());
    drop(events);
    in_time(raft.shutdown()).await.unwrap();

    let raft = cluster.handle(1).await;
    let mut events = raft.updates(cursor()).await.unwrap();
    raft.propose("new").await.unwrap();
    assert_eq!(next_command(&mut events).await.1, "new");
    in_time(events.close()).await;
    raft.forget_cursor("reader").await.unwrap();
    let mut events = raft.updates(cursor()).await.unwrap();
    assert_eq!(next_command(&mut events).await.1, "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unread_stream_does_not_delay_others() {
    let (_cluster, raft) = one_node().await;
    let mut idle = raft.updates(Position::Start).await.unwrap();
    let mut events = raft.updates(Position::Start).await.unwrap();
    for round in 0..5 {
        let texts: Vec<_> = (0..1000).map(|i| format!("{round}-{i}")).collect();
        for outcome in raft.propose_batch(texts).await {
            outcome.unwrap();
        }
        assert_eq!(
            next_commands(&mut events, 1000).await[999].1,
            format!("{round}-999")
        );
    }
    assert_eq!(next_commands(&mut idle, 5000).await[4999].1, "4-999");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_stops_when_its_last_handle_is_dropped() {
    let (cluster, raft) = one_node().await;
    raft.propose("kept").await.unwrap();
    let events = raft.updates(Position::Start).await.unwrap();
    let addr = raft.addr().clone();
    drop(raft.clone());
    drop(raft);
    // An open event stream keeps the node running, just as a handle does.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(addr.connected());
    let error = Raft::start(cluster.config(1)).await.map(drop).unwrap_err();
    assert!(matches!(error, StartError::Open(_)), "{error}");
    drop(events);
    wait_until("the end of the node", async || !addr.connected()).await;
    let raft = cluster.handle(1).await;
    let mut events = raft.updates(Position::Start).await.unwrap();
    assert_eq!(next_command(&mut events).await.1, "kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_after_a_shutdown_return_errors() {
    let (_cluster, raft) = one_node().await;
    let session = raft.open_session(OpenSession::new()).await.unwrap();
    let waiting = tokio::spawn({
        let raft = raft.clone();
        async move { raft.ended().await }
    });
    in_time(raft.shutdown()).await.unwrap();
    in_time(waiting).await.unwrap().unwrap();
    in_time(raft.shutdown()).await.unwrap();
    in_time(raft.ended()).await.unwrap();
    assert_eq!(raft.status().await, Err(NodeEnded::default()));
    assert_eq!(raft.propose("no").await, Err(ProposeError::ShuttingDown));
    assert_eq!(session.propose("no").await, Err(ProposeError::ShuttingDown));
    assert_eq!(raft.propose_batch(["no", "no"]).await.len(), 2);
    assert_eq!(raft.read_index().await, Err(ReadError::NodeEnded));
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_before_a_shutdown_are_answered() {
    let (_cluster, raft) = one_node().await;
    let last = raft.propose("one").await.unwrap();
    let both = async { tokio::join!(raft.read_index(), raft.shutdown()) };
    let (read, end) = in_time(both).await;
    assert!(read.unwrap() >= last.index);
    end.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_node_reports_why_and_frees_its_disk() {
    let cluster = Cluster::new(1);
    let raft = cluster.handle_with(1, Sum::default()).await;
    let error = raft.apply::<Sum>(&66).await.unwrap_err();
    assert!(matches!(&error, ProposeError::Unknown { .. }), "{error}");
    for _ in 0..2 {
        let failure = in_time(raft.ended()).await.unwrap_err();
        assert!(
            matches!(failure, NodeFailure::StateMachinePanicked { .. }),
            "{failure}"
        );
    }
    let phase = raft.status().await.unwrap().phase;
    assert!(matches!(phase, Phase::Failed(_)), "{phase:?}");
    let failure = in_time(raft.shutdown()).await.unwrap_err();
    assert_eq!(failure, in_time(raft.ended()).await.unwrap_err());
    assert_eq!(failure, in_time(raft.shutdown()).await.unwrap_err());
    cluster.handle(1).await;
}

/// The state machine stops the actix system of the node while callers wait.
#[tokio::test(flavor = "multi_thread")]
async fn all_calls_return_when_the_actix_system_stops() {
    let cluster = Cluster::new(1).configure(patient);
    let raft = cluster.handle_with(1, Sum::default()).await;
    raft.apply::<Sum>(&1).await.unwrap();
    let mut events = raft.updates(Position::Now).await.unwrap();
    let mut started = raft.updates(Position::Start).await.unwrap();
    next_command(&mut started).await;
    let ended = tokio::spawn({
        let raft = raft.clone();
        async move { raft.ended().await }
    });

    cluster.disk(1).hold();
    let waiting = tokio::spawn({
        let raft = raft.clone();
        async move { raft.apply::<Sum>(&99).await }
    });
    cluster.host(1).wait_until_held().await;
    let session = raft.resume_session(raft_actor::sessions::SessionId(1), 1);
    let behind = tokio::spawn(async move { session.propose("behind").await });

    cluster.disk(1).release();
    let error = in_time(waiting).await.unwrap();
    assert!(
        matches!(
            &error,
            Err(ProposeError::Unknown {
                cause: UnknownCause::NodeEnded,
                ..
            }) | Ok(100)
        ),
        "{error:?}"
    );
    in_time(behind).await.unwrap().unwrap_err();
    in_time(ended).await.unwrap().unwrap_err();

    loop {
        match in_time(events.recv()).await {
            Ok(_) => {}
            Err(end) => break assert_eq!(end, SubscriptionEnd::NodeEnded),
        }
    }
    while in_time(started.recv()).await.is_ok() {}
    in_time(raft.shutdown()).await.unwrap_err();
    in_time(raft.read(|sum: &Sum| sum.sum)).await.unwrap_err();

    // The address and the disk become free when the threads have ended, although there are still handles.
    start_when_free(&cluster).await;
}

/// Nine clients share a session while leaders are stopped. Each command must be applied exactly once.
#[tokio::test(flavor = "multi_thread")]
async fn a_session_repeats_proposals_when_the_leader_ends() {
    let cluster = Cluster::new(3);
    let mut nodes = cluster.handles_with(Sum::default).await;
    let session = nodes[0].open_session(OpenSession::new()).await.unwrap();

    let is_done = AtomicBool::new(false);
    let clients = (0..9).map(async |_| {
        let mut sums = vec![session.apply::<Sum>(&1).await.unwrap()];
        while !is_done.load(Ordering::SeqCst) {
            sums.push(session.apply::<Sum>(&1).await.unwrap());
        }
        sums
    });

    let stop_leaders = async {
        for id in [2, 3] {
            let transfer = async || nodes[0].transfer_leadership(NodeId(id)).await.ok();
            wait_for("a transfer", transfer).await;
            let leader = &mut nodes[id as usize - 1];
            leader.shutdown().await.unwrap();
            *leader = cluster.handle_with(id, Sum::default()).await;
        }
        is_done.store(true, Ordering::SeqCst);
    };

    let mut sums = tokio::join!(join_all(clients), stop_leaders).0.concat();
    sums.sort_unstable();
    // No sum is repeated or missing, so each addition was applied once.
    let count = sums.len() as u64;
    assert!(sums.into_iter().eq(1..=count));
    assert_eq!((session.low(), session.outstanding()), (count + 1, vec![]));
    for node in &nodes {
        let read = node.read(|sum: &Sum| (sum.sum, sum.applied)).await.unwrap();
        assert_eq!(read.value, (count, count));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_client_can_resume_its_session() {
    let nodes = Cluster::new(3).handles_with(Sum::default).await;
    let session = nodes[0].open_session(OpenSession::new()).await.unwrap();
    assert_eq!(session.apply::<Sum>(&5).await, Ok(5));
    let kept = [session.reserve(), session.reserve(), session.reserve()];
    assert_eq!((kept, session.low()), ([2, 3, 4], 2));
    // Only the middle one of the proposals is applied. Then the client restarts, and keeps only the sequence numbers
    // and the id of its session.
    let second = Propose::of(&20_u64).unwrap();
    let committed_before = session.propose_as(3, second.clone()).await.unwrap();
    let id = session.id();
    let low = session.low();
    drop(session);

    let session = nodes[1].resume_session(id, low);
    assert_eq!(session.resolve(2).await, Ok(None));
    // Repeating proposal 3 returns its first outcome, and leaves proposal 2 outstanding.
    assert_eq!(
        session.propose_as(3, second).await,
        Ok(committed_before.clone())
    );
    assert_eq!(session.outstanding(), [2]);
    assert_eq!(session.resolve(3).await, Ok(Some(committed_before)));
    let first = Propose::of(&10_u64).unwrap();
    let committed = session.propose_as(2, first.clone()).await.unwrap();
    assert_eq!(committed.response_as::<u64>(), Ok(35));
    assert!(matches!(
        session.cancel(2).await,
        Ok(Cancellation::Applied(_))
    ));
    assert_eq!(session.cancel(4).await, Ok(Cancellation::Cancelled));
    let cancelled = session.propose_as(4, first.clone()).await;
    assert_eq!(cancelled, Err(ProposeError::Cancelled));
    assert_eq!((session.low(), session.outstanding()), (5, vec![]));
    assert_eq!(session.apply::<Sum>(&1).await, Ok(36));
    let done = session.propose_as(2, first.clone()).await.unwrap_err();
    assert!(matches!(done, ProposeError::Done(_)), "{done}");
    let zero = session.propose_as(0, first.clone()).await;
    assert_eq!(zero, Err(ProposeError::SequenceZero));
    let far = session
        .propose_as(1 << 40, first.clone())
        .await
        .unwrap_err();
    assert!(matches!(far, ProposeError::BeyondWindow(_)), "{far}");

    // A proposal that is refused before it is sent does not stay outstanding.
    let full = nodes[0].open_session(OpenSession::new()).await.unwrap();
    let reserved: Vec<_> = (0..65_536).map(|_| full.reserve()).collect();
    let beyond = full.propose(first.clone()).await.unwrap_err();
    assert!(matches!(beyond, ProposeError::BeyondWindow(_)), "{beyond}");
    assert_eq!(full.outstanding(), reserved);
    let text = beyond.to_string();
    assert!(
        text.contains("`outstanding`") && text.contains("`cancel`"),
        "{text}"
    );

    let id = session.id();
    session.clone().close().await.unwrap();
    let closed = session.propose(first).await;
    assert_eq!(closed, Err(ProposeError::SessionExpired(id)));
}

/// The client may have sent the proposal before it restarted. A node that is too busy to find out must not answer that
/// the command was certainly not applied.
#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_proposal_on_a_busy_node_has_an_unknown_outcome() {
    let cluster = Cluster::new(1).configure(patient);
    let raft = Raft::start(cluster.config(1).max_pending_proposals(1, 1 << 20))
        .await
        .unwrap();
    let session = raft.open_session(OpenSession::new()).await.unwrap();
    let resumed = raft.resume_session(session.id(), 1);

    cluster.disk(1).hold();
    let waiting = tokio::spawn({
        let raft = raft.clone();
        async move { raft.propose("takes the only place").await }
    });
    cluster.host(1).wait_until_held().await;

    let short = Propose::new("x").timeout(Duration::from_millis(200));
    let since = Instant::now();
    assert_eq!(
        session.propose(short.clone()).await,
        Err(ProposeError::Busy)
    );
    assert!(
        since.elapsed() >= Duration::from_millis(150),
        "it was repeated until the timeout"
    );
    assert_eq!(session.low(), 2);

    let unknown = resumed.propose(short).await.unwrap_err();
    assert!(
        matches!(unknown, ProposeError::Unknown { id: Some(_), .. }),
        "{unknown}"
    );
    assert_eq!(resumed.outstanding(), [1]);

    // Once the other proposal has completed, the resumed proposal succeeds without a retry by the caller.
    let repeated = tokio::spawn(async move { resumed.propose_as(1, "x").await });
    cluster.disk(1).release();
    in_time(waiting).await.unwrap().unwrap();
    in_time(repeated).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn all_channels_receive_all_commands_in_the_same_order() {
    // The limit on pending proposals is lower than the number that the channels send, so the channels have to retry.
    let limits = |config: Config| {
        config
            .max_pending_proposals(16, 1 << 20)
            .max_command_bytes(100)
    };
    let mut nodes = Cluster::new(3).configure(limits).handles().await;

    let mut receivers = Vec::new();
    let mut senders = Vec::new();
    for (n, node) in nodes.iter().enumerate() {
        let (sender, receiver) = node.channels(Position::Start).await.unwrap();
        receivers.push(receiver);
        senders.push(tokio::spawn(async move {
            for i in 0..200 {
                sender.send(format!("{n}-{i}")).await.unwrap();
            }
            sender
        }));
    }

    let mut orders = Vec::new();
    for receiver in &mut receivers {
        let mut order = Vec::new();
        for _ in 0..600 {
            let delivered = in_time(receiver.recv()).await.unwrap();
            order.push(String::from_utf8_lossy(&delivered.command).into_owned());
        }
        orders.push(order);
    }
    assert!(orders[0] == orders[1] && orders[1] == orders[2]);
    let all: BTreeSet<_> = orders[0].iter().collect();
    assert_eq!(all.len(), 600, "each once");

    let mut kept = Vec::new();
    for sender in senders {
        kept.push(sender.await.unwrap());
    }
    let error = kept[0].send(vec![0; 101]).await.unwrap_err();
    assert_eq!(error, ProposeError::TooLarge { len: 101, max: 100 });

    // The channel is the last handle of the node, which ends only after it has committed the sent commands.
    let addr = nodes[0].addr().clone();
    nodes.remove(0);
    receivers.remove(0);
    kept[0].send("last").await.unwrap();
    kept.remove(0);
    let last = in_time(receivers[0].recv()).await.unwrap();
    assert_eq!(&last.command[..], b"last");
    wait_until("the end of the node", async || !addr.connected()).await;

    in_time(nodes[0].shutdown()).await.unwrap();
    let ended = async { while kept[0].send("no").await.is_ok() {} };
    in_time(ended).await;
}

/// The program has no async runtime. Timers run in the actix system of the node.
#[test]
fn a_handle_needs_no_async_runtime() {
    futures_executor::block_on(async {
        let cluster = Cluster::new(1);
        let config = cluster.config(1).max_pending_proposals(1, 1 << 20);
        let raft = Raft::start_with(config, Sum::default()).await.unwrap();
        let mut events = raft.updates(Position::Start).await.unwrap();
        let session = raft.open_session(OpenSession::new()).await.unwrap();
        assert_eq!(session.apply::<Sum>(&1).await, Ok(1));

        // Only one proposal can be pending. The other two are rejected as busy, and the session retries them.
        let (a, b, c) = futures_util::join!(
            session.apply::<Sum>(&1),
            session.apply::<Sum>(&1),
            session.apply::<Sum>(&1)
        );
        assert_eq!(
            BTreeSet::from([a.unwrap(), b.unwrap(), c.unwrap()]),
            BTreeSet::from([2, 3, 4])
        );

        for _ in 0..4 {
            events.recv_applied().await.unwrap();
        }
        assert_eq!(raft.read(|sum: &Sum| sum.sum).await.unwrap().value, 4);
        raft.take_snapshot().await.unwrap();

        let (sender, mut receiver) = raft.channels(Position::Now).await.unwrap();
        sender
            .send(rmp_serde::to_vec_named(&5_u64).unwrap())
            .await
            .unwrap();
        receiver.recv().await.unwrap();

        raft.shutdown().await.unwrap();
        raft.ended().await.unwrap();
    });
}

/// The runtime has only one thread, and starting a node must not block that thread.
#[tokio::test]
async fn a_start_does_not_block_the_runtime() {
    let (cluster, raft) = one_node().await;
    let (second, ()) = tokio::join!(Raft::start(cluster.config(1)), async {
        tokio::time::sleep(Duration::from_millis(1)).await;
    });
    assert!(matches!(second.map(drop), Err(StartError::Open(_))));
    let no_folder = Raft::start(Config::new(NodeId(1)))
        .await
        .map(drop)
        .unwrap_err();
    assert!(matches!(no_folder, StartError::Config(_)), "{no_folder}");
    raft.shutdown().await.unwrap();
    // Cancelling the start of a node releases its address and its disk.
    let given_up = tokio::time::timeout(Duration::ZERO, Raft::start(cluster.config(1)));
    drop(given_up.await);
    start_when_free(&cluster)
        .await
        .propose("here")
        .await
        .unwrap();
}

mod slow {
    use super::*;

    /// One session has too few sequence numbers for so many pending proposals. So the node opens another session, and keeps
    /// the proposals in order.
    #[tokio::test(flavor = "multi_thread")]
    #[ignore = "90,000 proposals"]
    async fn a_busy_node_opens_several_sessions() {
        const BATCH_COUNT: usize = 3;
        const PROPOSALS_PER_BATCH: usize = 30_000;
        let cluster = Cluster::new(1);
        let config = cluster
            .config(1)
            .max_pending_proposals(BATCH_COUNT * PROPOSALS_PER_BATCH, 64 << 20);
        let config = election_timeout(Duration::from_secs(5))(config)
            .propose_timeout(Duration::from_secs(900));
        let raft = Raft::start(config).await.unwrap();
        raft.propose("first").await.unwrap();

        // Block the disk, so that no proposal is acknowledged before all proposals are pending.
        cluster.disk(1).hold();
        let batches: Vec<_> = (0..BATCH_COUNT)
            .map(|batch| {
                let raft = raft.clone();
                let texts = (0..PROPOSALS_PER_BATCH).map(move |i| format!("{batch}-{i}"));
                tokio::spawn(async move { raft.propose_batch(texts).await })
            })
            .collect();

        let all_wait = async {
            while raft.status().await.unwrap().proposals_waiting < BATCH_COUNT * PROPOSALS_PER_BATCH
            {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        // The batches need several seconds of CPU time in a debug build, and much longer on a busy machine.
        let limit = Duration::from_secs(200);
        tokio::time::timeout(limit, all_wait).await.unwrap();

        cluster.disk(1).release();
        let mut all = BTreeSet::new();
        for batch in batches {
            let mut last = LogIndex(0);
            for outcome in tokio::time::timeout(limit, batch).await.unwrap().unwrap() {
                let index = outcome.unwrap().index;
                assert!(index > last && all.insert(index));
                last = index;
            }
        }

        assert_eq!(all.len(), BATCH_COUNT * PROPOSALS_PER_BATCH);
        let first = all.first().unwrap();
        let last = all.last().unwrap();
        assert!(
            last.0 - first.0 >= all.len() as u64,
            "no other session was opened between them"
        );

        let mut events = raft.updates(Position::Start).await.unwrap();
        let texts: BTreeSet<_> = next_commands(&mut events, 1 + BATCH_COUNT * PROPOSALS_PER_BATCH)
            .await
            .into_iter()
            .map(|(_, text)| text)
            .collect();
        assert_eq!(
            texts.len(),
            1 + BATCH_COUNT * PROPOSALS_PER_BATCH,
            "each once"
        );
        in_time(raft.shutdown()).await.unwrap();
    }
}

#[actix::test]
async fn a_dropped_call_stays_outstanding_until_it_would_block_the_session() {
    use futures_util::{FutureExt as _, StreamExt as _};

    let cluster = Cluster::without_sockets(1);
    let raft = cluster.handle_with(1, Sum::default()).await;
    let session = raft.open_session(OpenSession::new()).await.unwrap();
    let add_ones = async |count| {
        let calls = futures_util::stream::iter(0..count).map(|_| session.apply::<Sum>(&1));
        let results: Vec<_> = calls.buffered(1000).collect().await;
        assert_eq!(results.into_iter().find_map(Result::err), None);
    };

    // The node is busy with this read, so the call cannot finish at its first poll.
    let (resume, paused) = std::sync::mpsc::channel::<()>();
    let (began, has_begun) = tokio::sync::oneshot::channel();
    let reader = raft.clone();
    actix::spawn(async move {
        let pause = move |_: &Sum| {
            began.send(()).unwrap();
            paused.recv().unwrap_err()
        };
        reader.read(pause).await
    });
    has_begun.await.unwrap();
    assert!(session.apply::<Sum>(&1).now_or_never().is_none());
    drop(resume);

    let reserved = session.reserve();
    add_ones(65_534).await;
    assert_eq!(session.outstanding(), [1, reserved]);

    let sum = session.apply::<Sum>(&1).await.unwrap();
    assert_eq!(session.outstanding(), [reserved]);

    let blocked = session.propose(Propose::of(&1_u64).unwrap()).await;
    assert!(
        matches!(blocked, Err(ProposeError::BeyondWindow(_))),
        "{blocked:?}"
    );
    session.cancel(reserved).await.unwrap();
    assert_eq!(session.apply::<Sum>(&1).await, Ok(sum + 1));
    raft.shutdown().await.unwrap();
}
