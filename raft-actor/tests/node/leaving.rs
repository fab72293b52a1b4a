//! Nodes that leave their cluster, or are removed from it. The tests use real actors and sockets, and disks in memory.

use std::sync::Mutex;
use std::time::Duration;

use raft_actor::members::{ChangeMembership, Leave, MemberRole};
use raft_actor::messages::GetHealth;
use raft_actor::monitoring::{NodeStatus, NotReady, Phase};
use raft_actor::{
    Config, MembershipError, NodeFailure, NodeId, ProposeError, Raft, Shutdown, StartError, Step,
    WaitForEnd,
};

use crate::support::{
    CapturedLogs, Cluster, NEVER, Requests, STEADY, add_command, in_time, wait_for, wait_until,
};

/// The ids of the members according to the leader. Node `at` receives the request.
async fn member_ids(cluster: &Cluster, at: u64) -> Vec<u64> {
    let members = cluster[at].members().await;
    // The leader still lists a removed node until this node has received its removal.
    members
        .members
        .iter()
        .filter(|member| member.role != Some(MemberRole::Leaving))
        .map(|member| member.id.0)
        .collect()
}

/// Waits until the leader no longer sends entries to `gone`, which was offline when it was removed.
async fn wait_until_replication_stops(cluster: &Cluster, leader: u64, gone: u64) {
    cluster[leader]
        .wait_for("the leader to give the node up", |seen| {
            seen.members.iter().all(|member| member.id != NodeId(gone))
        })
        .await;
}

/// Checks that the node cannot start again, because its disk records that it has left.
fn assert_departed(cluster: &Cluster, id: u64) {
    match cluster.try_spawn(id) {
        Err(StartError::Departed { node }) => assert_eq!(node, Some(NodeId(id))),
        Err(error) => panic!("{error}"),
        Ok(_) => panic!("it starts"),
    }
}

#[actix::test]
async fn every_node_but_the_last_voter_can_leave() {
    let cluster = Cluster::adders(3).start_stable(NEVER).await;
    let leader = 1;
    let follower = 2;
    let last = 3;
    for n in 1..=10 {
        cluster[follower].add(n).await;
    }
    let end = in_time(cluster[follower].spawn_send(WaitForEnd));
    cluster[follower].ask(Leave::default()).await.unwrap();
    assert_eq!(end.await.unwrap(), Ok(()));
    wait_until("its actor to end", async || !cluster[follower].connected()).await;
    assert_departed(&cluster, follower);
    // By the time the leaving node stops, the other nodes already know that it has left.
    assert_eq!(member_ids(&cluster, last).await, [leader, last]);
    cluster[last].add(1).await;

    // Now the leader leaves. The last remaining node becomes the leader, and cannot leave.
    cluster[leader].ask(Leave::default()).await.unwrap();
    assert_departed(&cluster, leader);
    cluster[last]
        .wait_for("the last node to lead", |seen| {
            seen.leader == Some(NodeId(last))
        })
        .await;
    assert_eq!(
        cluster[last].ask(Leave::default()).await,
        Err(MembershipError::LastVoter)
    );
    // After its failed attempt to leave, the last node keeps working normally.
    assert_eq!(cluster[last].status().await.phase, Phase::Running);
    cluster[last].add(1).await;
    assert_eq!(cluster[last].sum_and_count().await, (57, 12));
    assert_eq!(member_ids(&cluster, last).await, [last]);
    cluster[last].stop().await;
    cluster.try_spawn(last).unwrap().stop().await;
}

#[actix::test]
async fn a_leaving_leader_causes_no_election_timeout() {
    let cluster = Cluster::adders(3).start_stable(NEVER).await;
    let leader = 1;
    let other = 2;
    let left = cluster[leader].spawn_send(Leave::default());
    while !left.is_finished() {
        cluster[other].add(1).await;
    }
    left.await.unwrap().unwrap();
    cluster[other].add(1).await;
    assert_departed(&cluster, leader);
}

#[actix::test]
async fn a_leaving_node_refuses_new_proposals() {
    let cluster = Cluster::adders(3).start_stable(NEVER).await;
    let leader = 1;
    let leaves = 2;
    let other = 3;
    // Without a majority, the leaving node keeps waiting, so that the test can examine its state.
    cluster[other].stop().await;
    cluster.crash(leader).await;
    let node = &cluster[leaves];
    let is_alone = |seen: &NodeStatus| seen.members.iter().filter(|it| it.connected).count() == 1;
    node.wait_for("the others to end", is_alone).await;
    // A second request to leave waits for the same result as the first request.
    let leave = |timeout| {
        node.spawn_send(Leave {
            timeout: Some(timeout),
        })
    };
    for answer in [leave(Duration::from_secs(1)), leave(NEVER)] {
        let error = in_time(answer).await.unwrap().unwrap_err();
        let timed_out = matches!(
            error,
            MembershipError::NoLeader { .. } | MembershipError::TimedOut { .. }
        );
        assert!(timed_out, "{error}");
    }
    // After its failed attempt to leave, the node keeps working normally.
    assert_eq!(node.status().await.phase, Phase::Running);
    leave(Duration::ZERO).await.unwrap().unwrap_err();

    let waits = node.spawn_send(add_command(1));
    let leaving = leave(NEVER);
    cluster[leaves]
        .wait_for("the phase `Leaving`", |seen| seen.phase == Phase::Leaving)
        .await;
    let health = cluster[leaves].ask(GetHealth).await;
    assert_eq!((health.live, health.why), (true, Some(NotReady::Leaving)));
    let refused = cluster[leaves].ask(add_command(1)).await;
    assert_eq!(refused, Err(ProposeError::ShuttingDown));
    cluster[leaves].stop().await;
    assert_eq!(leaving.await.unwrap(), Err(MembershipError::NodeEnded));
    assert!(waits.await.unwrap().is_err());
}

#[actix::test]
async fn a_removed_node_ends_and_cannot_restart() {
    let mut cluster = Cluster::adders(3).start_stable(STEADY).await;
    let leader = 1;
    let gone = 2;
    let away = 3;
    let has_cluster = |seen: &NodeStatus| seen.cluster.is_some();
    cluster[away]
        .wait_for("the id of the cluster", has_cluster)
        .await;
    let cluster_id = cluster[gone]
        .wait_for("the id of the cluster", has_cluster)
        .await
        .cluster;
    let end = in_time(cluster[gone].spawn_send(WaitForEnd));
    let remove = ChangeMembership::new().remove(NodeId(gone));
    cluster[leader].ask_ok(remove).await;
    let removed = NodeFailure::Removed {
        cluster: cluster_id,
    };
    assert_eq!(end.await.unwrap(), Err(removed.clone()));
    let seen = cluster[gone].status().await;
    assert_eq!(seen.phase, Phase::Failed(removed.clone()));
    assert_eq!(
        cluster[gone].ask(Leave::default()).await,
        Err(MembershipError::Failed(removed.clone()))
    );
    let shut_down = cluster[gone].ask(Shutdown).await;
    assert_eq!(shut_down, Err(removed.clone()));
    assert_departed(&cluster, gone);

    // A node that was offline when it was removed learns this from the others when it starts.
    cluster[away].stop().await;
    let remove = ChangeMembership::new().remove(NodeId(away)).forced();
    cluster[leader].ask_ok(remove).await;
    wait_until_replication_stops(&cluster, leader, away).await;
    cluster.spawn(away);
    let end = in_time(cluster[away].spawn_send(WaitForEnd)).await;
    assert_eq!(end.unwrap(), Err(removed.clone()));
    cluster[away].ask(Shutdown).await.unwrap_err();
    assert_departed(&cluster, away);
    cluster[leader].add(1).await;
    cluster[leader].stop().await;
}

#[actix::test]
async fn no_node_logs_a_planned_removal_as_an_error() {
    let (logs, _guard) = CapturedLogs::capture("info");
    let mut cluster = Cluster::adders(4)
        .configure(Config::current_thread)
        .start_stable(STEADY)
        .await;
    let leader = 1;
    let stays = 2;
    let follower = 3;
    let offline = 4;
    let remove = |id| ChangeMembership::new().remove(NodeId(id));
    cluster[offline].stop().await;
    cluster[stays].ask_ok(remove(offline)).await;
    cluster.spawn(offline);
    for id in [offline, follower, leader] {
        let end = in_time(cluster[id].spawn_send(WaitForEnd));
        cluster[stays].ask_ok(remove(id)).await;
        let ended = end.await.unwrap();
        assert!(matches!(ended, Err(NodeFailure::Removed { .. })));
    }
    let lines = logs.lines();
    let count = |text| lines.iter().filter(|line| line.contains(text)).count();
    let removals = count("this node was removed from the cluster");
    assert_eq!((count(" ERROR "), removals), (0, 3), "{lines:#?}");
}

#[actix::test]
async fn an_interrupted_leave_can_be_repeated() {
    let mut cluster = Cluster::adders(3).start_stable(STEADY).await;
    let leader = 1;
    let leaves = 2;
    // Simulate a node that stops before its disk records that its removal was committed.
    cluster[leaves].stop().await;
    let remove = ChangeMembership::new().remove(NodeId(leaves));
    cluster[leader].ask_ok(remove).await;
    wait_until_replication_stops(&cluster, leader, leaves).await;
    cluster.spawn(leaves);
    // The node may learn from the others that it was removed before it receives the request.
    match cluster[leaves].ask(Leave::default()).await {
        Ok(()) | Err(MembershipError::Failed(NodeFailure::Removed { .. })) => {}
        Err(error) => panic!("{error}"),
    }
    let has_left = async || matches!(cluster.try_spawn(leaves), Err(StartError::Departed { .. }));
    wait_until("the end of the node", has_left).await;
    cluster[leader].add(1).await;
}

#[actix::test]
async fn a_learner_leaves_and_a_removed_leader_ends() {
    let cluster = Cluster::adders(4).start_stable(NEVER).await;
    let leader = 1;
    let learner = 2;
    let demote = ChangeMembership::new().demote(NodeId(learner));
    cluster[leader].ask_ok(demote).await;
    cluster[learner].ask(Leave::default()).await.unwrap();
    assert_departed(&cluster, learner);

    let other = 3;
    let end = in_time(cluster[leader].spawn_send(WaitForEnd));
    let remove = ChangeMembership::new().remove(NodeId(leader));
    cluster[other].ask_ok(remove).await;
    let ended = end.await.unwrap().unwrap_err();
    assert!(matches!(ended, NodeFailure::Removed { .. }), "{ended}");
    cluster[leader].ask(Shutdown).await.unwrap_err();
    assert_departed(&cluster, leader);
    cluster[other].add(1).await;
}

#[actix::test]
async fn the_steps_of_a_leave_are_in_order() {
    static RECORDED_STEPS: Mutex<Vec<Step>> = Mutex::new(Vec::new());
    fn record_step(step: Step) {
        RECORDED_STEPS.lock().unwrap().push(step);
    }

    let cluster = Cluster::adders(3)
        .configure(|config| config.at_step(record_step))
        .start_stable(NEVER)
        .await;
    let leader = 1;
    RECORDED_STEPS.lock().unwrap().clear();
    cluster[leader].ask(Leave::default()).await.unwrap();

    let seen: Vec<Step> = RECORDED_STEPS.lock().unwrap().clone();
    let place = |step| {
        seen.iter()
            .position(|seen| *seen == step)
            .unwrap_or_else(|| panic!("{step:?} {seen:?}"))
    };
    let order = [
        Step::LeaveAsked,
        Step::LeaveTransferred,
        Step::LeaveAppended,
        Step::LeaveCommitted,
        Step::LeaveRecorded,
    ];
    let places: Vec<usize> = order.into_iter().map(place).collect();
    assert!(places.is_sorted(), "{seen:?}");
}

/// The thread and the actix system behind a `Raft` handle stop when the node stops.
#[tokio::test]
async fn a_handle_ends_when_its_node_has_left() {
    let cluster = Cluster::plain(3);
    let nodes = cluster.handles().await;
    wait_for("all members to be healthy", async || {
        let members = nodes[0].members().await.ok()?;
        members.tolerance?.why.is_empty().then_some(())
    })
    .await;
    nodes[1].leave().await.unwrap();
    assert_eq!(nodes[1].ended().await, Ok(()));
    assert_eq!(nodes[1].leave().await, Err(MembershipError::NodeEnded));
    let again = Raft::start(cluster.config(2)).await.map(drop);
    assert!(
        matches!(again, Err(StartError::Departed { .. })),
        "{again:?}"
    );
    nodes[0].propose("on").await.unwrap();
    for at in [0, 2] {
        nodes[at].shutdown().await.unwrap();
        assert_eq!(nodes[at].leave().await, Err(MembershipError::NodeEnded));
    }
}
