//! `System::stop`, which actix-web calls after a signal, shuts a node down cleanly.

use raft_actor::sessions::{ProposalId, SessionId};

use super::*;
use crate::support::{Host, election_timeout, patient};

#[actix::test]
async fn a_shutdown_right_after_the_stop_succeeds() {
    let cluster = Cluster::without_sockets(1).machine(|_| Delay(0)).start();
    commit(&cluster[1], 0..1).await;

    System::current().stop();
    wait_until("the stop", async || !Arbiter::current().alive()).await;
    cluster[1].stop().await;
}

#[actix::test]
async fn the_node_ends_by_itself_and_answers_until_a_shutdown() {
    let folder = tempfile::tempdir().unwrap();
    let config = Cluster::new(1).config(1).data_dir(folder.path());
    let node = RaftActor::spawn(config.clone()).unwrap();
    let handle = Raft::from_addr(node.clone()).await.unwrap();
    let indexes = commit(&node, 0..3).await;

    System::current().stop();
    node.ask_ok(WaitForEnd).await;

    // The address and the folder are free.
    let successor = Raft::start(config).await.unwrap();
    assert!(successor.status().await.unwrap().last.index >= indexes[2]);
    successor.shutdown().await.unwrap();

    // The actor checks periodically whether it is still needed.
    sleep(Duration::from_millis(300)).await;
    let proposed = node.ask(Propose::new("late")).await;
    assert_eq!(proposed, Err(ProposeError::ShuttingDown));
    assert_eq!(node.ask(ReadIndex::new()).await, Err(ReadError::NodeEnded));
    let status = node.status().await;
    assert_eq!(status.phase, Phase::ShuttingDown);
    assert!(status.commit >= indexes[2], "{status:?}");
    assert!(!node.ask(GetHealth).await.ready);
    assert_eq!(node.ask(WaitForEnd).await, Ok(()));
    assert_eq!(in_time(handle.ended()).await, Ok(()));

    node.stop().await;
    wait_until("the end of the actor", async || !node.connected()).await;
}

#[actix::test]
async fn watchers_learn_of_the_end_without_a_shutdown() {
    let cluster = Cluster::without_sockets(1).start();
    let mut views = cluster[1].ask(Watch).await;
    let leadership = cluster[1].ask(WatchLeadership).await;

    System::current().stop();
    in_time(leadership.while_leader(async |_| {})).await;
    in_time(views.wait_for(|_| false)).await.unwrap_err();
}

#[actix::test]
async fn a_leader_hands_over() {
    let mut cluster = Cluster::without_sockets(3)
        .configure(election_timeout(NEVER))
        .configure(|config| config.early_campaign(false));
    cluster.reconfigure(1, patient);
    cluster.spawn(1);
    // These nodes have systems of their own, and never begin an election by themselves.
    let others = [cluster.handle(2).await, cluster.handle(3).await];
    cluster.wait_until_healthy().await;

    // The hand-over then needs no answer, which a busy machine could delay beyond the shutdown's limit.
    let have_all_entries = |status: &NodeStatus| {
        let mut followers = status.members.iter().flat_map(|member| &member.progress);
        followers.all(|progress| progress.matched == status.last.index)
    };
    cluster[1].wait_for("the followers", have_all_entries).await;

    System::current().stop();
    cluster[1].ask_ok(WaitForEnd).await;

    others[0].propose("after the hand-over").await.unwrap();
}

#[actix::test]
async fn waiting_callers_are_answered() {
    let mut cluster = Cluster::without_sockets(3);
    cluster.spawn(1);
    let proposed = cluster[1].spawn_send(Propose::new("needs a majority"));
    let read = cluster[1].spawn_send(ReadIndex::new());
    cluster[1].status().await;

    System::current().stop();
    assert_eq!(proposed.await.unwrap(), Err(ProposeError::ShuttingDown));
    assert_eq!(read.await.unwrap(), Err(ReadError::NodeEnded));
}

#[actix::test]
async fn a_later_shutdown_reports_a_failure() {
    let cluster = Cluster::without_sockets(1).start();
    commit(&cluster[1], 0..1).await;
    cluster.disk(1).crash();
    cluster[1].do_send(OpenSession::new());
    let failure = cluster[1].ask(WaitForEnd).await.unwrap_err();

    System::current().stop();
    sleep(Duration::from_millis(300)).await;
    let phase = cluster[1].status().await.phase;
    assert_eq!(phase, Phase::Failed(failure.clone()));
    assert_eq!(cluster[1].ask(Shutdown).await, Err(failure));
}

#[actix::test]
async fn a_node_on_an_arbiter_of_the_application_names_the_cause_of_its_failure() {
    let arbiter = Arbiter::new();
    let cluster = Cluster::without_sockets(1)
        .configure(|config| config.delivery_arbiter(arbiter.handle()))
        .start();
    commit(&cluster[1], 0..1).await;

    arbiter.stop();
    let failure = cluster[1].ask(WaitForEnd).await.unwrap_err().to_string();
    assert!(failure.contains("its arbiter was stopped"), "{failure}");
}

#[derive(Default)]
struct Service;

impl Actor for Service {
    type Context = Context<Self>;
}

impl Supervised for Service {}
impl SystemService for Service {}

#[actix::test]
async fn the_state_machine_runs_in_the_callers_system() {
    let system_id = System::current().id();
    let cluster = Cluster::without_sockets(1).machine(|_| Delay(0)).start();
    assert_eq!(System::current().id(), system_id);

    let service = Read::new(|_: &Delay| Service::from_registry());
    assert!(cluster[1].ask_ok(service).await.value == Service::from_registry());

    cluster[1].do_send(Read::new(|_: &Delay| System::current().stop()));
    cluster[1].ask_ok(WaitForEnd).await;
}

#[test]
fn a_node_outlives_a_system_that_is_dropped_without_a_stop() {
    let node = System::new().block_on(Host::without_socket().lead());

    System::new().block_on(async {
        sleep(Duration::from_millis(300)).await;
        node.commit("one").await;
        node.stop().await;
    });
}

#[test]
fn a_proposal_is_answered_if_the_system_stops_before_the_applier_has_started() {
    let (unblock, blocked) = std::sync::mpsc::channel::<()>();
    let system = System::new();
    let (raft, call) = system.block_on(async {
        let arbiter = Arbiter::new().handle();
        arbiter.spawn_fn(move || _ = blocked.recv());
        let cluster = Cluster::without_sockets(1)
            .configure(|config| patient(config).delivery_arbiter(arbiter.clone()));
        let node = RaftActor::spawn(cluster.config(1)).unwrap();
        let raft = Raft::from_addr(node).await.unwrap();

        let commit_index = async || raft.status().await.unwrap().commit;
        wait_until("a leader", async || commit_index().await.0 > 0).await;
        let before = commit_index().await;

        // With an id, the proposal needs no session of the node, which only the applier could open.
        let id = ProposalId {
            session: SessionId(1),
            sequence: 1,
        };
        let call = raft.addr().send(Propose::new("one").with_id(id));
        wait_until("the commit", async || commit_index().await > before).await;

        System::current().stop();
        (raft, call)
    });
    system.run().unwrap();

    let outcome = System::new().block_on(in_time(call)).unwrap();
    assert!(
        matches!(outcome, Err(ProposeError::Unknown { .. })),
        "{outcome:?}"
    );
    drop((raft, unblock));
}
