//! A cursor does not pass an event whose handler has made a request that the stopping node has refused.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Instant;

use super::*;
use crate::support::{Adder, Command, Gate, STEADY};

/// The request that a handler makes for each event.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    Propose,
    ProposeBatch,
    OpenSession,
    Read,
    GetMembers,
    Channel,
    Subscribe,
}

impl Request {
    pub(super) const ALL: [Self; 7] = [
        Self::Propose,
        Self::ProposeBatch,
        Self::OpenSession,
        Self::Read,
        Self::GetMembers,
        Self::Channel,
        Self::Subscribe,
    ];

    pub(super) async fn succeeds(self, raft: &Raft, channel: &CommandSender) -> bool {
        match self {
            Self::Propose => raft.propose("next").await.is_ok(),
            Self::ProposeBatch => raft.propose_batch(["next"]).await[0].is_ok(),
            Self::OpenSession => matches!(raft.addr().send(OpenSession::new()).await, Ok(Ok(_))),
            Self::Read => raft.read_index().await.is_ok(),
            Self::GetMembers => raft.members().await.is_ok(),
            Self::Channel => channel.send("next").await.is_ok(),
            Self::Subscribe => raft.updates(Position::Now).await.is_ok(),
        }
    }
}

/// The indexes of the events, by the state of their requests.
#[derive(Default)]
struct Events {
    begun: Vec<LogIndex>,
    succeeded: Vec<LogIndex>,
    failed: Vec<LogIndex>,
    /// While this is set, a handler that has begun does not make its request.
    is_paused: bool,
}

/// Makes a request for each event, and returns even if that request fails.
#[derive(Clone)]
struct Requester {
    raft: Raft,
    channel: CommandSender,
    request: Request,
    events: Rc<RefCell<Events>>,
}

impl Requester {
    async fn subscribe(node: &Addr<RaftActor>, request: Request) -> Rc<RefCell<Events>> {
        let raft = Raft::from_addr(node.clone()).await.unwrap();
        let (channel, _) = raft.channels(Position::Now).await.unwrap();
        let events = Rc::default();
        let requester = Self {
            raft,
            channel,
            request,
            events: Rc::clone(&events),
        };

        let recipient = requester.start().recipient();
        node.ask_ok(Subscribe::from_cursor(CURSOR, recipient).until_compacted())
            .await;
        events
    }

    async fn make_request(self, index: LogIndex) {
        sleep(Duration::from_millis(2)).await;
        self.events.borrow_mut().begun.push(index);
        wait_until("the end of the pause", async || {
            !self.events.borrow().is_paused
        })
        .await;

        if self.request.succeeds(&self.raft, &self.channel).await {
            self.events.borrow_mut().succeeded.push(index);
        } else {
            self.events.borrow_mut().failed.push(index);
        }
    }
}

impl Actor for Requester {
    type Context = Context<Self>;
}

impl Handler<Delivered> for Requester {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, event: Delivered, _: &mut Context<Self>) -> Self::Result {
        let request = self.clone().make_request(event.index);
        AtomicResponse::new(Box::pin(request.into_actor(self)))
    }
}

/// Returns the last entry that the cursor has passed, according to the disk of a stopped node.
pub(super) fn saved_position(cluster: &Cluster, id: u64) -> LogIndex {
    let opened = cluster.disk(id).open(Some(NodeId(id))).unwrap();
    opened.cursors.get(CURSOR).copied().unwrap_or_default()
}

#[actix::test]
async fn a_cursor_does_not_pass_a_backlog_whose_requests_the_stopping_node_refuses() {
    for request in Request::ALL {
        let cluster = local_node_with_quick_stops();
        commit(&cluster[1], 0..1000).await;
        let events = Requester::subscribe(&cluster[1], request).await;
        wait_until("a success", async || !events.borrow().succeeded.is_empty()).await;

        cluster.shut_down().await;
        wait_until("the end of the handler", async || {
            let events = events.borrow();
            events.begun.len() == events.succeeded.len() + events.failed.len()
        })
        .await;
        let last_success = *events.borrow().succeeded.last().unwrap();
        assert!(saved_position(&cluster, 1) <= last_success, "{request:?}");
    }
}

#[actix::test]
async fn a_cursor_does_not_pass_an_event_whose_request_was_pending() {
    for request in [Request::Propose, Request::Read, Request::GetMembers] {
        let cluster = Cluster::without_sockets(2).start_stable(NEVER).await;
        let indexes = commit(&cluster[2], 0..1).await;
        cluster[2].ask_ok(ReadIndex::new()).await;
        cluster.crash(1).await;
        let events = Requester::subscribe(&cluster[2], request).await;
        wait_until("the request", async || events.borrow().begun == indexes).await;

        cluster[2].stop().await;
        wait_until("the failure", async || events.borrow().failed == indexes).await;
        assert!(saved_position(&cluster, 2) < indexes[0], "{request:?}");
    }
}

/// Commits a command, and pauses its handler before the request. Then blocks the state machine at `gate`. A stopping
/// node waits up to 2 s for the state machine, so the handler can return before the cursors are saved.
async fn pause_handler(
    node: &Addr<RaftActor>,
    request: Request,
    gate: &Gate,
) -> Rc<RefCell<Events>> {
    let events = Requester::subscribe(node, request).await;
    events.borrow_mut().is_paused = true;
    node.add(1).await;
    wait_until("the handler", async || !events.borrow().begun.is_empty()).await;

    gate.set_blocked(true);
    let reader_gate = gate.clone();
    node.do_send(Read::new(move |_: &Adder| reader_gate.pass()));
    wait_until("the read", async || gate.calls() == 1).await;
    events
}

#[actix::test]
async fn a_cursor_does_not_pass_an_event_whose_request_a_removed_node_refuses() {
    let cluster = Cluster::adders(2).start_stable(NEVER).await;
    let gate = Gate::default();
    let events = pause_handler(&cluster[2], Request::Propose, &gate).await;

    let removal = ChangeMembership::new().remove(NodeId(2));
    cluster[1].ask_ok(removal).await;
    let has_failed = |status: &NodeStatus| matches!(status.phase, Phase::Failed(_));
    cluster[2].wait_for("the removal", has_failed).await;

    events.borrow_mut().is_paused = false;
    wait_until("the refusal", async || !events.borrow().failed.is_empty()).await;
    gate.set_blocked(false);

    cluster[2].ask(Shutdown).await.unwrap_err();
    assert!(saved_position(&cluster, 2) < events.borrow().failed[0]);
}

#[actix::test]
async fn a_cursor_does_not_pass_an_event_whose_read_a_failed_state_machine_drops() {
    let cluster = Cluster::adders(1).configure(Config::current_thread).start();
    let gate = Gate::default();
    let events = pause_handler(&cluster[1], Request::Read, &gate).await;

    // No caller waits for this command any more when the state machine panics.
    let before = cluster[1].status().await.last.index;
    let panic = Propose::of(&Command::Panic).unwrap();
    wait_until("the commit", async || {
        let proposal = panic.clone().timeout(Duration::from_millis(100));
        cluster[1].ask(proposal).await.unwrap_err();
        cluster[1].status().await.commit > before
    })
    .await;

    events.borrow_mut().is_paused = false;
    sleep(Duration::from_millis(100)).await;

    // Block the node's thread, so that the read fails before the node learns of the panic.
    gate.set_blocked(false);
    std::thread::sleep(Duration::from_millis(500));

    wait_until("the failure", async || !events.borrow().failed.is_empty()).await;
    cluster[1].ask(Shutdown).await.unwrap_err();
    assert!(saved_position(&cluster, 1) < events.borrow().failed[0]);
}

#[actix::test]
async fn requests_that_succeed_during_a_shutdown_do_not_hold_the_cursor_back() {
    let (saved, handled) = wait_for("a proposal that succeeds", async || {
        let cluster = local_node();
        let indexes = commit(&cluster[1], 0..3).await;
        let worker = Record::default().worker(Kind::Sync).start();
        let subscription = cluster[1].ask_ok(with_cursor(&worker)).await;
        subscription.caught_up().await.unwrap();

        let began = Instant::now();
        let proposed = cluster[1].send(Propose::of(&3).unwrap());
        let stopped = cluster[1].spawn_send(Shutdown);
        cluster[1].ask(GetVersions).await;
        stopped.await.unwrap().unwrap();

        if let Err(error) = proposed.await.unwrap() {
            // A shutdown waits one second for a proposal, which a busy machine can exceed.
            assert!(began.elapsed() >= Duration::from_secs(1), "{error}");
            return None;
        }
        Some((saved_position(&cluster, 1), indexes[2]))
    })
    .await;
    assert!(saved >= handled);
}

#[actix::test]
async fn a_cursor_is_not_saved_while_a_leaving_node_refuses_requests() {
    let cluster = Cluster::without_sockets(2).start_stable(NEVER).await;
    let indexes = commit(&cluster[2], 0..5).await;
    cluster[2].ask_ok(ReadIndex::new()).await;
    cluster.crash(1).await;

    let timeout = Some(NEVER);
    cluster[2].do_send(Leave { timeout });
    cluster[2]
        .wait_for("leaving", |status| status.phase == Phase::Leaving)
        .await;
    let events = Requester::subscribe(&cluster[2], Request::Propose).await;
    wait_until("the failures", async || events.borrow().failed == indexes).await;

    // A running node saves its cursors twice a second.
    sleep(Duration::from_millis(700)).await;
    cluster[2].stop().await;
    assert!(saved_position(&cluster, 2) < indexes[0]);
}

/// Stops node 1. Node 2 then cannot leave, and refuses a proposal while it tries.
async fn fail_to_leave(cluster: &Cluster) {
    cluster.crash(1).await;

    // On a busy machine, the attempt can end before the proposal arrives.
    wait_until("a refusal", async || {
        let timeout = Some(Duration::from_millis(200));
        let left = cluster[2].spawn_send(Leave { timeout });
        cluster[2].status().await;

        let proposal = Propose::of(&9).unwrap().timeout(Duration::from_millis(10));
        let proposed = cluster[2].ask(proposal).await;
        left.await.unwrap().unwrap_err();
        proposed == Err(ProposeError::ShuttingDown)
    })
    .await;
}

#[actix::test]
async fn after_a_failed_leave_cursors_are_saved_from_the_next_commit_on() {
    for commits_again in [false, true] {
        let mut cluster = Cluster::without_sockets(2).start_stable(STEADY).await;
        let indexes = commit(&cluster[2], 0..3).await;
        cluster[2].ask_ok(ReadIndex::new()).await;

        fail_to_leave(&cluster).await;
        if commits_again {
            cluster.spawn(1);
            commit(&cluster[2], 3..4).await;
            cluster[2].ask_ok(ReadIndex::new()).await;
        }

        let record = Record::default();
        let worker = record.worker(Kind::Sync).start();
        cluster[2].ask_ok(with_cursor(&worker)).await;
        record.wait_until_finished(3).await;
        cluster[2].stop().await;

        let is_saved = saved_position(&cluster, 2) >= indexes[0];
        assert_eq!(is_saved, commits_again);
    }
}
