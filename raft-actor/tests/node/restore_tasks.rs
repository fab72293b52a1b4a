//! State machines whose `restore` starts a task or an actor, for which they then wait.

use std::io;
use std::sync::{Arc, mpsc as blocking};
use std::time::Duration;

use actix::prelude::*;
use raft_actor::comparison::Verdict;
use raft_actor::*;
use tokio::sync::mpsc;

use crate::support::{Cluster, LIMIT, MANUAL_SNAPSHOTS, Requests, wait_until};

/// Asks the helper for an answer.
#[derive(Message)]
#[rtype(result = "()")]
struct Ping(blocking::Sender<()>);

/// Sends a request to the helper.
type Helper = Box<dyn Fn(Ping) + Send>;

/// Starts a helper, which keeps its argument until it ends. It does not end when the `Helper` is dropped.
type StartHelper = fn(Arc<()>) -> Helper;

fn start_task(alive: Arc<()>) -> Helper {
    let (sender, mut requests) = mpsc::unbounded_channel();
    let own_sender = sender.clone();
    tokio::spawn(async move {
        let _kept = (alive, own_sender);
        while let Some(Ping(reply)) = requests.recv().await {
            assert!(System::is_registered());
            reply.send(()).unwrap();
        }
    });
    Box::new(move |ping| drop(sender.send(ping)))
}

fn start_actor(alive: Arc<()>) -> Helper {
    let actor = Responder::create(|ctx| Responder {
        _alive: alive,
        _own_address: ctx.address(),
    });
    Box::new(move |ping| actor.do_send(ping))
}

struct Responder {
    _alive: Arc<()>,
    _own_address: Addr<Self>,
}

impl Actor for Responder {
    type Context = Context<Self>;
}

impl Handler<Ping> for Responder {
    type Result = ();

    fn handle(&mut self, Ping(reply): Ping, _: &mut Context<Self>) {
        reply.send(()).unwrap();
    }
}

struct WithHelper {
    start: StartHelper,
    helper: Option<Helper>,
    alive: Arc<()>,
    needs_helper_in_drop: bool,
}

impl WithHelper {
    fn new(start: StartHelper, alive: &Arc<()>) -> Self {
        Self {
            start,
            helper: None,
            alive: Arc::clone(alive),
            needs_helper_in_drop: false,
        }
    }

    /// Waits for the helper's answer, if there is a helper.
    fn ping(&self) -> Result<(), blocking::RecvTimeoutError> {
        let Some(helper) = &self.helper else {
            return Ok(());
        };

        let (reply, answer) = blocking::channel();
        helper(Ping(reply));
        answer.recv_timeout(LIMIT / 4)
    }
}

impl Drop for WithHelper {
    /// Keeps `alive` for ever, unless the helper still answers.
    fn drop(&mut self) {
        // A helper that is being stopped would answer at first.
        std::thread::sleep(std::time::Duration::from_millis(50));
        if self.needs_helper_in_drop && self.ping().is_err() {
            std::mem::forget(Arc::clone(&self.alive));
        }
    }
}

impl StateMachine for WithHelper {
    type Command = ();
    type Response = ();

    fn apply(&mut self, _: EntryContext, (): ()) -> Result<(), ApplyError> {
        self.ping().map_err(ApplyError::fatal)
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&())
    }

    fn restore(&mut self, _: &mut dyn io::Read) -> io::Result<()> {
        self.helper = Some((self.start)(Arc::clone(&self.alive)));
        Ok(())
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(None)
    }
}

async fn assert_helper_answers(node: &Addr<RaftActor>) {
    node.commit(Propose::of(&()).unwrap()).await;
    let read = Read::new(|machine: &WithHelper| machine.helper.is_some());
    assert!(node.ask_ok(read).await.value);
}

async fn wait_until_dropped(alive: &Arc<()>) {
    wait_until("the helper's end", async || Arc::strong_count(alive) == 1).await;
}

async fn restart_with_helper(config: Config, start: StartHelper) {
    let alive = Arc::default();
    let machine = || WithHelper::new(start, &alive);

    let raft = Raft::start_with(config.clone(), machine()).await.unwrap();
    raft.apply::<WithHelper>(&()).await.unwrap();
    raft.take_snapshot().await.unwrap();
    raft.shutdown().await.unwrap();

    let mut restarted = machine();
    restarted.needs_helper_in_drop = true;
    let node = RaftActor::start_with(config, restarted).await.unwrap();
    assert_helper_answers(&node).await;

    node.stop().await;
    wait_until_dropped(&alive).await;
}

#[actix::test]
async fn a_task_from_the_start_answers_and_ends_with_its_node() {
    let config = || Cluster::without_sockets(1).config(1);
    restart_with_helper(config(), start_task).await;

    let arbiter = Arbiter::new().handle();
    restart_with_helper(config().delivery_arbiter(arbiter), start_task).await;
}

#[actix::test]
async fn an_actor_from_the_start_answers_and_ends_with_its_node() {
    restart_with_helper(Cluster::without_sockets(1).config(1), start_actor).await;
}

#[actix::test]
async fn a_task_from_the_leaders_snapshot_answers_and_ends_with_its_node() {
    let alive = Arc::default();
    let shared = Arc::clone(&alive);
    let mut cluster = Cluster::in_folders(3)
        .configure(|config| config.snapshots(MANUAL_SNAPSHOTS).keep_log(Duration::ZERO))
        .run_with(move || WithHelper::new(start_task, &shared))
        .await;
    let leader_id = cluster.leader().await;
    let follower_id = leader_id % 3 + 1;
    let leader = cluster.raft(leader_id);

    cluster.disconnect(follower_id);
    let missed = leader.addr().commit(Propose::of(&()).unwrap()).await.index;
    wait_until("the compaction", async || {
        leader.apply::<WithHelper>(&()).await.unwrap();
        leader.take_snapshot().await.unwrap();
        leader.status().await.unwrap().log_start > missed
    })
    .await;

    cluster.reconnect(follower_id);
    assert_helper_answers(cluster.raft(follower_id).addr()).await;

    drop(leader);
    drop(cluster);
    wait_until_dropped(&alive).await;
}

/// A sum whose `restore` starts a task. Both `restore` and `next_deadline` wait for that task.
#[derive(Default)]
struct WaitingSum {
    sum: u64,
    /// Makes this node's state differ from the others'.
    error: u64,
    helper: Option<Helper>,
}

impl WaitingSum {
    fn wait_for_task(&self) {
        if let Some(helper) = &self.helper {
            let (reply, answer) = blocking::channel();
            helper(Ping(reply));
            answer.recv_timeout(LIMIT / 4).expect("the task runs");
        }
    }
}

impl StateMachine for WaitingSum {
    type Command = u64;
    type Response = ();

    fn apply(&mut self, _: EntryContext, number: u64) -> Result<(), ApplyError> {
        self.sum += number + self.error;
        Ok(())
    }

    fn snapshot(&self) -> SnapshotWriter {
        write_snapshot(&self.sum)
    }

    fn restore(&mut self, from: &mut dyn io::Read) -> io::Result<()> {
        self.sum = read_snapshot(from)?;
        self.helper = Some(start_task(Arc::default()));
        self.wait_for_task();
        Ok(())
    }

    fn next_deadline(&self) -> Option<u64> {
        self.wait_for_task();
        None
    }

    fn fingerprint(&self) -> Result<Option<FingerprintWriter>, Fatal> {
        Ok(Some(fingerprint_of(&self.sum)))
    }

    fn snapshot_check(&self) -> SnapshotCheck {
        SnapshotCheck::restores(Self::default())
    }
}

async fn read_sum(node: &Addr<RaftActor>) -> u64 {
    let read = Read::new(|machine: &WaitingSum| machine.sum);
    node.ask_ok(read).await.value
}

/// Leaves a folder with a snapshot whose sum is 5. The check of that snapshot waits for a task too.
async fn take_snapshot_of_sum(config: Config) {
    let raft = Raft::start_with(config, WaitingSum::default())
        .await
        .unwrap();
    raft.apply::<WaitingSum>(&5).await.unwrap();
    raft.take_snapshot().await.unwrap();
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_task_answers_during_the_start_of_a_handle() {
    let config = Cluster::without_sockets(1).config(1);
    take_snapshot_of_sum(config.clone()).await;

    let raft = Raft::start_with(config, WaitingSum::default())
        .await
        .unwrap();
    assert_eq!(read_sum(raft.addr()).await, 5);
    raft.shutdown().await.unwrap();
}

#[actix::test]
async fn a_task_answers_during_a_blocking_start() {
    let config = Cluster::without_sockets(1).config(1);
    take_snapshot_of_sum(config.clone()).await;

    let node = RaftActor::spawn_with(config, WaitingSum::default()).unwrap();
    assert_eq!(read_sum(&node).await, 5);
    node.stop().await;
}

#[actix::test]
async fn a_task_answers_during_a_rebuild() {
    let new_machine = |id| WaitingSum {
        error: u64::from(id == 3),
        ..WaitingSum::default()
    };
    let cluster = Cluster::in_folders(3).run_with_id(new_machine).await;
    let trusted = cluster.raft(1);
    let wrong = cluster.raft(3);
    trusted.apply::<WaitingSum>(&5).await.unwrap();
    assert_eq!(read_sum(wrong.addr()).await, 6);

    // On a busy machine, a comparison can miss a node.
    wait_until("the decision", async || {
        let found = trusted.trust(NodeId(1)).await;
        found.is_ok_and(|found| found.verdict == Verdict::MinorityDiffers)
    })
    .await;
    wait_until("the rebuild", async || {
        let sum = wrong.read(|machine: &WaitingSum| machine.sum).await;
        assert!(
            !matches!(sum, Err(ReadError::NodeEnded)),
            "{:?}",
            wrong.ended().await
        );
        sum.is_ok_and(|sum| sum.value == 5)
    })
    .await;
}

#[tokio::test]
async fn a_task_answers_while_a_subscriber_restores_a_snapshot() {
    let config = Cluster::without_sockets(1)
        .config(1)
        .snapshots(MANUAL_SNAPSHOTS)
        .keep_log(Duration::ZERO);
    take_snapshot_of_sum(config.clone()).await;

    let raft = Raft::start_with(config, WaitingSum::default())
        .await
        .unwrap();
    let mut updates = raft.updates(Position::Start).await.unwrap();
    let Update::Snapshot(snapshot) = updates.recv().await.unwrap() else {
        panic!("the log was not compacted");
    };
    assert_eq!(snapshot.into_state::<WaitingSum>().unwrap().sum, 5);
    raft.shutdown().await.unwrap();
}

#[cfg(feature = "cli")]
#[tokio::test]
async fn a_task_answers_during_an_extraction() {
    let cluster = Cluster::in_folders(1);
    take_snapshot_of_sum(cluster.config(1)).await;

    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("state");
    let extraction = service::Extraction::new(cluster.data_dir(1));
    extraction.write(WaitingSum::default(), &file).unwrap();
    assert_eq!(std::fs::read(file).unwrap(), [5]);
}

#[test]
fn a_task_answers_during_a_check() {
    testing::check(
        WaitingSum::default,
        |rng| rng.u64(..9),
        |machine| machine.sum,
    )
    .seeds(3)
    .run();
}
