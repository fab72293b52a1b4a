//! The handle `Raft`, for programs without actix, with the same nodes, sockets and disks as in `cluster.rs`.

use std::collections::BTreeSet;
use std::future::Future;
use std::io::{self, Read as _};
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt};
use raft_actor::{
    ApplyError, Cancellation, CommandError, Config, EntryContext, Event, Events, LogIndex,
    MemoryDisk, NodeEnded, NodeFailure, NodeId, NodeView, OpenSession, Phase, Position, Propose,
    ProposeError, Raft, ReadError, Role, Session, SnapshotPolicy, SnapshotWriter, StartError,
    StateMachine, SubscribeError, SubscriptionEnd, UnknownCause, read_snapshot, write_snapshot,
};

use crate::support::free_port;

/// Adds numbers. It refuses 13, panics at 66, and stops its actix system at 99.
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
        write_snapshot((self.sum, self.applied))
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        (self.sum, self.applied) = read_snapshot(from)?;
        Ok(())
    }
}

/// The addresses and disks of the nodes of a cluster.
struct Plan {
    peers: Vec<(NodeId, String)>,
    disks: Vec<MemoryDisk>,
}

impl Plan {
    fn new(size: u64) -> Self {
        let addresses = (0..size).map(|_| format!("127.0.0.1:{}", free_port()));
        Self {
            peers: (1..=size).map(NodeId).zip(addresses).collect(),
            disks: (0..size).map(|_| MemoryDisk::new()).collect(),
        }
    }

    fn config(&self, id: u64) -> Config {
        Config::new(NodeId(id))
            .peers(self.peers.clone())
            .memory(self.disks[id as usize - 1].clone())
    }

    async fn start(&self, id: u64) -> Raft {
        Raft::start(self.config(id)).await.unwrap()
    }

    async fn start_sum(&self, id: u64) -> Raft {
        let started = Raft::start_with(self.config(id), Sum::default());
        started.await.unwrap()
    }
}

async fn three_nodes() -> Vec<Raft> {
    let plan = Plan::new(3);
    vec![
        plan.start(1).await,
        plan.start(2).await,
        plan.start(3).await,
    ]
}

async fn three_sums() -> (Plan, Vec<Raft>) {
    let plan = Plan::new(3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        nodes.push(plan.start_sum(id).await);
    }
    (plan, nodes)
}

async fn one_node() -> (Plan, Raft) {
    let plan = Plan::new(1);
    let raft = plan.start(1).await;
    (plan, raft)
}

/// Waits for `what`, but no longer than 20 seconds.
async fn soon<T>(what: impl Future<Output = T>) -> T {
    let limit = tokio::time::timeout(Duration::from_secs(20), what);
    limit.await.expect("it ends within 20 s")
}

async fn leader(nodes: &[Raft]) -> usize {
    let find = async {
        loop {
            for (at, node) in nodes.iter().enumerate() {
                if matches!(node.status().await, Ok(status) if status.role == Role::Leader) {
                    return at;
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    soon(find).await
}

async fn next(events: &mut Events) -> (LogIndex, String) {
    match soon(events.recv()).await.unwrap() {
        Event::Delivered(event) => {
            let text = String::from_utf8_lossy(&event.command).into_owned();
            (event.index, text)
        }
        other => panic!("{other:?}"),
    }
}

async fn take(events: &mut Events, count: usize) -> Vec<(LogIndex, String)> {
    let mut taken = Vec::new();
    for _ in 0..count {
        taken.push(next(events).await);
    }
    taken
}

#[test]
fn handles_can_be_used_on_any_thread() {
    fn is_send_and_sync<T: Send + Sync + 'static>(_: &T) {}
    fn can_be_spawned<F: Future + Send + 'static>(_: F) {}
    fn cases(raft: Raft, events: Events, session: Session) {
        is_send_and_sync(&raft.clone());
        is_send_and_sync(&session.clone());
        is_send_and_sync(&events);
        can_be_spawned(async move {
            let _ = raft.read(|sum: &Sum| sum.sum).await;
            let _ = raft.propose_batch(["a"]).await;
            let _ = raft.channels(Position::Now).await;
            let _ = raft.shutdown().await;
            let _ = session.propose("a").await;
            let _ = session.close().await;
            events.close().await;
        });
    }
    let _ = cases;
}

#[tokio::test(flavor = "multi_thread")]
async fn three_nodes_deliver_in_one_order() {
    let nodes = three_nodes().await;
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
        committed.extend(soon(task).await.unwrap());
    }
    committed.sort();
    for node in &nodes {
        let mut events = node.subscribe(Position::Start).await.unwrap();
        assert_eq!(take(&mut events, 180).await, committed);
        let index = committed[100].0;
        let mut events = node.subscribe(Position::Index(index)).await.unwrap();
        assert_eq!(events.first(), index);
        assert_eq!(next(&mut events).await, committed[100]);
        // This node may learn the commit index a moment later than the proposers.
        assert!(node.read_index().await.unwrap() >= committed[179].0);
        let mut events = node.subscribe(Position::Now).await.unwrap();
        assert!(events.first() > committed[179].0);
        let late = node.propose("late").await.unwrap();
        assert_eq!(next(&mut events).await, (late.index, "late".to_owned()));
    }
    let zero = nodes[0].subscribe(Position::Index(LogIndex(0))).await;
    assert_eq!(zero.map(drop).unwrap_err(), SubscribeError::IndexZero);

    let leads = leader(&nodes).await;
    let (to, other) = (NodeId(leads as u64 % 3 + 1), nodes[(leads + 1) % 3].clone());
    let next_id = NodeId((leads as u64 + 1) % 3 + 1);
    assert_ne!(to, next_id);
    // A follower forwards the request to the leader.
    assert_eq!(soon(other.transfer_leadership(next_id)).await, Ok(next_id));
    nodes[leads].propose("under another").await.unwrap();
    let mut watched = Vec::new();
    for node in &nodes {
        let mut views = node.watch().await.unwrap();
        let leads = |view: &NodeView| view.leader == Some(next_id);
        soon(views.wait_for(leads)).await.unwrap();
        assert!(node.health().await.unwrap().live);
        watched.push(views);
    }
    for (node, mut views) in nodes.iter().zip(watched) {
        soon(node.shutdown()).await.unwrap();
        soon(async { while views.changed().await.is_ok() {} }).await;
        assert_eq!(node.health().await, Err(NodeEnded));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_state_machine_can_be_read_and_restored() {
    let plan = Plan::new(1);
    let snapshots = SnapshotPolicy {
        every_entries: 0,
        every_bytes: 0,
        margin_entries: 0,
    };
    let config = plan.config(1).snapshots(snapshots);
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
        matches!(
            &refused,
            CommandError::Propose(ProposeError::Refused { .. })
        ),
        "{refused}"
    );

    let last = soon(raft.take_snapshot()).await.unwrap();
    assert_eq!(raft.apply::<Sum>(&8).await, Ok(50));
    // Without the restart, the events would come from memory.
    soon(raft.shutdown()).await.unwrap();
    let raft = Raft::start_with(config, Sum::default()).await.unwrap();
    let mut events = raft.subscribe(Position::Start).await.unwrap();
    let Ok(Event::Snapshot(mut snapshot)) = soon(events.recv()).await else {
        panic!("the beginning is compacted")
    };
    assert_eq!(snapshot.last(), last);
    let mut replica = Sum::default();
    replica.restore(&mut snapshot).unwrap();
    assert_eq!((replica.sum, snapshot.read(&mut [0]).unwrap()), (42, 0));
    let Ok(Event::Delivered(event)) = soon(events.recv()).await else {
        panic!("the rest is in the log")
    };
    assert!(event.index > last.index);

    let (_, mut receiver) = raft.channels(Position::Start).await.unwrap();
    let end = SubscriptionEnd::Compacted {
        first: last.index.next(),
    };
    assert_eq!(soon(receiver.recv()).await, Err(end));
    assert_eq!(soon(receiver.recv()).await, Err(end));
    soon(raft.shutdown()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_state_machine_compacted_commands_are_a_gap() {
    let plan = Plan::new(1);
    // The switch of versions would add an entry at an unknown time.
    let config = plan.config(1).retention(1).automatic_upgrade(false);
    let raft = Raft::start(config.clone()).await.unwrap();
    for text in ["one", "two"] {
        raft.propose(text).await.unwrap();
    }
    let last = soon(raft.take_snapshot()).await.unwrap();
    soon(raft.shutdown()).await.unwrap();
    let raft = Raft::start(config).await.unwrap();
    let three = raft.propose("three").await.unwrap();
    let mut events = raft.subscribe(Position::Start).await.unwrap();
    let Ok(Event::Gap { from, first }) = soon(events.recv()).await else {
        panic!("the beginning is compacted")
    };
    // The entry of "two" is kept.
    assert_eq!((from, first), (LogIndex(1), last.index));
    assert_eq!(next(&mut events).await, (last.index, "two".to_owned()));
    assert_eq!(next(&mut events).await, (three.index, "three".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stream_ends_with_the_reason() {
    let (_plan, raft) = one_node().await;
    raft.propose("one").await.unwrap();
    let events = raft.subscribe(Position::Start).await.unwrap();
    let (sender, mut receiver) = tokio::sync::mpsc::unbounded_channel();
    let events = events.inspect(move |_| {
        let _ = sender.send(());
    });
    let collecting = tokio::spawn(events.collect::<Vec<_>>());
    // The stream ends with the node, even if there are more events. So wait for the first one.
    soon(receiver.recv()).await.unwrap();
    let mut failing = raft.subscribe(Position::Start).await.unwrap();
    assert!(matches!(
        failing.try_next().await,
        Ok(Some(Event::Delivered(_)))
    ));
    soon(raft.shutdown()).await.unwrap();
    let items = soon(collecting).await.unwrap();
    assert!(matches!(items[0], Ok(Event::Delivered(_))));
    assert_eq!(items[1].as_ref().unwrap_err(), &SubscriptionEnd::NodeEnded);
    assert_eq!(items.len(), 2);
    for _ in 0..2 {
        let end = soon(failing.recv()).await.unwrap_err();
        assert_eq!(end, SubscriptionEnd::NodeEnded);
    }
    let gone = raft.subscribe(Position::Start).await;
    assert_eq!(gone.map(drop).unwrap_err(), SubscribeError::NodeEnded);
}

/// An event is handled when the reader asks for the next one after its batch. So the cursor stays before the batch that
/// the reader is in. This test fails if batches count as handled when they arrive.
#[tokio::test(flavor = "multi_thread")]
async fn a_cursor_advances_only_past_handled_events() {
    let (plan, raft) = one_node().await;
    let texts: Vec<_> = (0..2000).map(|i| i.to_string()).collect();
    for outcome in raft.propose_batch(texts.clone()).await {
        outcome.unwrap();
    }
    let cursor = || Position::Cursor("reader".to_owned());
    let mut events = raft.subscribe(cursor()).await.unwrap();
    let taken: Vec<_> = take(&mut events, 700).await;
    assert_eq!(taken[699].1, "699");
    // Long enough for a cursor that moves too early.
    tokio::time::sleep(Duration::from_millis(300)).await;
    let used = raft.subscribe(cursor()).await.map(drop).unwrap_err();
    assert_eq!(used, SubscribeError::CursorInUse("reader".to_owned()));
    soon(events.close()).await;

    let mut events = raft.subscribe(cursor()).await.unwrap();
    let (_, again) = next(&mut events).await;
    let again: usize = again.parse().unwrap();
    assert!((1..700).contains(&again), "delivered again from {again} on");
    assert!(again <= 512, "only the first batch was handled: {again}");
    let rest = take(&mut events, 1999 - again).await;
    assert_eq!(rest.last().unwrap().1, "1999");
    // The last event is handled when the reader asks for the next one, although there is none yet.
    let pending = tokio::time::timeout(Duration::from_millis(200), events.recv()).await;
    assert!(pending.is_err());
    drop(events);
    soon(raft.shutdown()).await.unwrap();

    let raft = plan.start(1).await;
    let mut events = raft.subscribe(cursor()).await.unwrap();
    raft.propose("new").await.unwrap();
    assert_eq!(next(&mut events).await.1, "new");
    soon(events.close()).await;
    raft.forget_cursor("reader").await.unwrap();
    let mut events = raft.subscribe(cursor()).await.unwrap();
    assert_eq!(next(&mut events).await.1, "0");
}

/// A session has too few numbers for so many pending proposals. So the node opens another one, and keeps the order.
#[tokio::test(flavor = "multi_thread")]
async fn a_busy_node_opens_several_sessions() {
    const BATCHES: usize = 3;
    const BATCH: usize = 30_000;
    let plan = Plan::new(1);
    let config = plan
        .config(1)
        .max_pending_proposals(BATCHES * BATCH, 64 << 20);
    let config = config.election_timeout(Duration::from_secs(5), Duration::from_secs(6));
    let config = config.propose_timeout(Duration::from_secs(300));
    let raft = Raft::start(config).await.unwrap();
    raft.propose("first").await.unwrap();
    // None of them is acknowledged before all are pending.
    plan.disks[0].hold();
    let batches: Vec<_> = (0..BATCHES)
        .map(|batch| {
            let raft = raft.clone();
            let texts = (0..BATCH).map(move |i| format!("{batch}-{i}"));
            tokio::spawn(async move { raft.propose_batch(texts).await })
        })
        .collect();
    let all_wait = async {
        while raft.status().await.unwrap().proposals_waiting < BATCHES * BATCH {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    // The batches need several seconds of CPU time in a debug build, and much longer on a busy machine.
    let limit = Duration::from_secs(200);
    tokio::time::timeout(limit, all_wait).await.unwrap();
    plan.disks[0].release();
    let mut all = BTreeSet::new();
    for batch in batches {
        let mut last = LogIndex(0);
        for outcome in tokio::time::timeout(limit, batch).await.unwrap().unwrap() {
            let index = outcome.unwrap().index;
            assert!(index > last && all.insert(index));
            last = index;
        }
    }
    assert_eq!(all.len(), BATCHES * BATCH);
    let (first, last) = (all.first().unwrap(), all.last().unwrap());
    assert!(
        last.0 - first.0 >= all.len() as u64,
        "no other session was opened between them"
    );
    let mut events = raft.subscribe(Position::Start).await.unwrap();
    let texts: BTreeSet<_> = take(&mut events, 1 + BATCHES * BATCH)
        .await
        .into_iter()
        .map(|(_, text)| text)
        .collect();
    assert_eq!(texts.len(), 1 + BATCHES * BATCH, "each once");
    soon(raft.shutdown()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_unread_stream_does_not_delay_others() {
    let (_plan, raft) = one_node().await;
    let mut idle = raft.subscribe(Position::Start).await.unwrap();
    let mut events = raft.subscribe(Position::Start).await.unwrap();
    for round in 0..5 {
        let texts: Vec<_> = (0..1000).map(|i| format!("{round}-{i}")).collect();
        for outcome in raft.propose_batch(texts).await {
            outcome.unwrap();
        }
        assert_eq!(take(&mut events, 1000).await[999].1, format!("{round}-999"));
    }
    assert_eq!(take(&mut idle, 5000).await[4999].1, "4-999");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_ends_with_its_last_handle() {
    let (plan, raft) = one_node().await;
    raft.propose("kept").await.unwrap();
    let events = raft.subscribe(Position::Start).await.unwrap();
    let addr = raft.addr().clone();
    drop(raft.clone());
    drop(raft);
    // The stream keeps the node running, too.
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(addr.connected());
    let error = Raft::start(plan.config(1)).await.map(drop).unwrap_err();
    assert!(matches!(error, StartError::Open(_)), "{error}");
    drop(events);
    let ended = async {
        while addr.connected() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    soon(ended).await;
    let raft = plan.start(1).await;
    let mut events = raft.subscribe(Position::Start).await.unwrap();
    assert_eq!(next(&mut events).await.1, "kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_after_a_shutdown_return_errors() {
    let (_plan, raft) = one_node().await;
    let session = raft.open_session(OpenSession::new()).await.unwrap();
    let waiting = tokio::spawn({
        let raft = raft.clone();
        async move { raft.ended().await }
    });
    soon(raft.shutdown()).await.unwrap();
    soon(waiting).await.unwrap().unwrap();
    soon(raft.shutdown()).await.unwrap();
    soon(raft.ended()).await.unwrap();
    assert_eq!(raft.status().await, Err(NodeEnded));
    assert_eq!(raft.propose("no").await, Err(ProposeError::ShuttingDown));
    assert_eq!(session.propose("no").await, Err(ProposeError::ShuttingDown));
    assert_eq!(raft.propose_batch(["no", "no"]).await.len(), 2);
    assert_eq!(raft.read_index().await, Err(ReadError::NodeEnded));
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_before_a_shutdown_are_answered() {
    let (_plan, raft) = one_node().await;
    let last = raft.propose("one").await.unwrap();
    let both = async { tokio::join!(raft.read_index(), raft.shutdown()) };
    let (read, end) = soon(both).await;
    assert!(read.unwrap() >= last.index);
    end.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_node_reports_why_and_frees_its_disk() {
    let plan = Plan::new(1);
    let raft = plan.start_sum(1).await;
    let error = raft.apply::<Sum>(&66).await.unwrap_err();
    assert!(
        matches!(&error, CommandError::Propose(ProposeError::Unknown { .. })),
        "{error}"
    );
    for _ in 0..2 {
        let failure = soon(raft.ended()).await.unwrap_err();
        assert!(
            matches!(failure, NodeFailure::StateMachinePanicked { .. }),
            "{failure}"
        );
    }
    let phase = raft.status().await.unwrap().phase;
    assert!(matches!(phase, Phase::Failed(_)), "{phase:?}");
    let failure = soon(raft.shutdown()).await.unwrap_err();
    assert_eq!(failure, soon(raft.ended()).await.unwrap_err());
    assert_eq!(failure, soon(raft.shutdown()).await.unwrap_err());
    plan.start(1).await;
}

/// The state machine stops the actix system of the node while callers wait.
#[tokio::test(flavor = "multi_thread")]
async fn all_calls_return_when_the_actix_system_stops() {
    let plan = Plan::new(1);
    let raft = plan.start_sum(1).await;
    raft.apply::<Sum>(&1).await.unwrap();
    let mut events = raft.subscribe(Position::Now).await.unwrap();
    let mut started = raft.subscribe(Position::Start).await.unwrap();
    next(&mut started).await;
    let ended = tokio::spawn({
        let raft = raft.clone();
        async move { raft.ended().await }
    });
    plan.disks[0].hold();
    let waiting = tokio::spawn({
        let raft = raft.clone();
        async move { raft.apply::<Sum>(&99).await }
    });
    tokio::time::sleep(Duration::from_millis(100)).await;
    let session = raft.resume_session(raft_actor::SessionId(1), 1);
    let behind = tokio::spawn(async move { session.propose("behind").await });
    plan.disks[0].release();
    let error = soon(waiting).await.unwrap();
    assert!(
        matches!(
            &error,
            Err(CommandError::Propose(ProposeError::Unknown {
                cause: UnknownCause::NodeEnded,
                ..
            })) | Ok(100)
        ),
        "{error:?}"
    );
    soon(behind).await.unwrap().unwrap_err();
    soon(ended).await.unwrap().unwrap_err();
    loop {
        match soon(events.recv()).await {
            Ok(_) => {}
            Err(end) => break assert_eq!(end, SubscriptionEnd::NodeEnded),
        }
    }
    while soon(started.recv()).await.is_ok() {}
    soon(raft.shutdown()).await.unwrap_err();
    soon(raft.read(|sum: &Sum| sum.sum)).await.unwrap_err();
    // The address and the disk become free when the threads have ended, although there are still handles.
    crate::support::until(
        "the address and the disk to be free",
        async || match Raft::start_with(plan.config(1), Sum::default()).await {
            Ok(raft) => Some(raft),
            Err(StartError::Open(_) | StartError::Listen(_)) => None,
            Err(error) => panic!("{error}"),
        },
    )
    .await;
}

/// Nine clients share a session, and leaders end meanwhile. Each addition is applied once.
#[tokio::test(flavor = "multi_thread")]
async fn a_session_repeats_proposals_when_the_leader_ends() {
    let (plan, mut nodes) = three_sums().await;
    let leads = leader(&nodes).await;
    let at = (leads + 1) % 3;
    let session = nodes[at].open_session(OpenSession::new()).await.unwrap();
    let patient = |n: u64| Propose::of(&n).unwrap().timeout(Duration::from_secs(20));
    let clients: Vec<_> = (0..9)
        .map(|_| {
            let session = session.clone();
            tokio::spawn(async move {
                let mut answers = Vec::new();
                for _ in 0..50 {
                    let committed = session.propose(patient(1)).await.unwrap();
                    answers.push(committed.response_as::<u64>().unwrap());
                }
                answers
            })
        })
        .collect();
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_millis(50)).await;
        let leads = leader(&nodes).await;
        if leads == at {
            continue;
        }
        soon(nodes[leads].shutdown()).await.unwrap();
        nodes[leads] = plan.start_sum(leads as u64 + 1).await;
    }
    let mut answers = BTreeSet::new();
    for client in clients {
        answers.extend(
            tokio::time::timeout(Duration::from_secs(60), client)
                .await
                .unwrap()
                .unwrap(),
        );
    }
    // No sum is repeated or missing, so each addition was applied once.
    assert!(answers.into_iter().eq(1..=450));
    assert_eq!((session.low(), session.outstanding()), (451, vec![]));
    for node in &nodes {
        let read = node.read(|sum: &Sum| (sum.sum, sum.applied)).await.unwrap();
        assert_eq!(read.value, (450, 450));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_client_can_resume_its_session() {
    let (_plan, nodes) = three_sums().await;
    let session = nodes[0].open_session(OpenSession::new()).await.unwrap();
    assert_eq!(session.apply::<Sum>(&5).await, Ok(5));
    let kept = [session.reserve(), session.reserve(), session.reserve()];
    assert_eq!((kept, session.low()), ([2, 3, 4], 2));
    // The middle one is applied. Then the client restarts, and has kept only the numbers and the id of its session.
    let second = Propose::of(&20_u64).unwrap();
    let committed_before = session.propose_as(3, second.clone()).await.unwrap();
    let (id, low) = (session.id(), session.low());
    drop(session);

    let session = nodes[1].resume_session(id, low);
    assert_eq!(session.resolve(2).await, Ok(None));
    // Number 2 is still outstanding after that.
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

    let id = session.id();
    session.clone().close().await.unwrap();
    let closed = session.propose(first).await;
    assert_eq!(closed, Err(ProposeError::SessionExpired(id)));
}

/// The client may have sent the proposal before it restarted. A node that is too busy to find out must not answer that
/// the command was certainly not applied.
#[tokio::test(flavor = "multi_thread")]
async fn a_resumed_proposal_on_a_busy_node_is_unknown() {
    let plan = Plan::new(1);
    let raft = Raft::start(plan.config(1).max_pending_proposals(1, 1 << 20))
        .await
        .unwrap();
    let session = raft.open_session(OpenSession::new()).await.unwrap();
    let resumed = raft.resume_session(session.id(), 1);
    plan.disks[0].hold();
    let waiting = tokio::spawn({
        let raft = raft.clone();
        async move { raft.propose("takes the only place").await }
    });
    tokio::time::sleep(Duration::from_millis(100)).await;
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
    // When the other proposal is done, the resumed one succeeds by itself.
    let patient = tokio::spawn(async move { resumed.propose_as(1, "x").await });
    plan.disks[0].release();
    soon(waiting).await.unwrap().unwrap();
    soon(patient).await.unwrap().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn all_channels_receive_all_commands_in_one_order() {
    let plan = Plan::new(3);
    let mut nodes = Vec::new();
    for id in 1..=3 {
        // Fewer proposals are allowed than the channels send, so the channels try again.
        let config = plan
            .config(id)
            .max_pending_proposals(16, 1 << 20)
            .max_command_bytes(100);
        nodes.push(Raft::start(config).await.unwrap());
    }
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
            let delivered = soon(receiver.recv()).await.unwrap();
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
    let last = soon(receivers[0].recv()).await.unwrap();
    assert_eq!(&last.command[..], b"last");
    soon(async {
        while addr.connected() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    soon(nodes[0].shutdown()).await.unwrap();
    let ended = async { while kept[0].send("no").await.is_ok() {} };
    soon(ended).await;
}

/// The program has no async runtime. Timers run in the actix system of the node.
#[test]
fn a_handle_needs_no_async_runtime() {
    futures_executor::block_on(async {
        let plan = Plan::new(1);
        let config = plan.config(1).max_pending_proposals(1, 1 << 20);
        let raft = Raft::start_with(config, Sum::default()).await.unwrap();
        let mut events = raft.subscribe(Position::Start).await.unwrap();
        let session = raft.open_session(OpenSession::new()).await.unwrap();
        assert_eq!(session.apply::<Sum>(&1).await, Ok(1));
        // Only one proposal can be pending. The other two are busy, and are repeated.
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
            assert!(matches!(events.recv().await, Ok(Event::Delivered(_))));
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

/// The runtime has only one thread, which the start must not block.
#[tokio::test]
async fn a_start_does_not_block_the_runtime() {
    let (plan, raft) = one_node().await;
    let (second, ()) = tokio::join!(Raft::start(plan.config(1)), async {
        tokio::time::sleep(Duration::from_millis(1)).await;
    });
    assert!(matches!(second.map(drop), Err(StartError::Open(_))));
    let no_folder = Raft::start(Config::new(NodeId(1)))
        .await
        .map(drop)
        .unwrap_err();
    assert!(matches!(no_folder, StartError::Config(_)), "{no_folder}");
    raft.shutdown().await.unwrap();
    // A cancelled start does not keep the address or the disk.
    let given_up = tokio::time::timeout(Duration::ZERO, Raft::start(plan.config(1)));
    drop(given_up.await);
    let again = async {
        loop {
            match Raft::start(plan.config(1)).await {
                Ok(raft) => return raft,
                Err(StartError::Open(_) | StartError::Listen(_)) => {}
                Err(error) => panic!("{error}"),
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    soon(again).await.propose("here").await.unwrap();
}
