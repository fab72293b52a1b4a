//! Nodes that leave their cluster, or are removed from it. The tests use real actors and sockets, and disks in memory.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use raft_actor::{
    ChangeMembership, Config, GetHealth, GetMembers, Leave, MemberRole, MembershipError,
    NodeFailure, NodeId, NotReady, Phase, ProposeError, Shutdown, StartError, Step, WaitForEnd,
};

use crate::support::{Cluster, add_command, spawn_send, status, wait_for};

fn short_timeouts(config: Config) -> Config {
    let (min, max) = (Duration::from_millis(200), Duration::from_millis(400));
    config
        .heartbeat_interval(Duration::from_millis(30))
        .election_timeout(min, max)
}

/// Sets election timeouts so long that no node campaigns by itself.
fn long_timeouts(config: Config) -> Config {
    config.election_timeout(Duration::from_secs(6), Duration::from_secs(7))
}

async fn wait_until_healthy(cluster: &Cluster, at: u64) {
    wait_for("all members to be healthy", async || {
        let members = cluster.node(at).send(GetMembers).await.unwrap().ok()?;
        members.tolerance?.why.is_empty().then_some(())
    })
    .await;
}

/// The ids of the members according to the leader. Node `at` receives the request.
async fn member_ids(cluster: &Cluster, at: u64) -> Vec<u64> {
    let members = cluster.node(at).send(GetMembers).await.unwrap().unwrap();
    let members = members.members.iter();
    // The leader still lists a removed node until this node has received its removal.
    let stay = members.filter(|member| member.role != Some(MemberRole::Leaving));
    stay.map(|member| member.id.0).collect()
}

/// Waits until the leader no longer sends entries to `gone`, which was offline when it was removed.
async fn wait_until_replication_stops(cluster: &Cluster, leader: u64, gone: u64) {
    wait_for("the leader to give the node up", async || {
        let seen = status(cluster.node(leader)).await;
        seen.members
            .iter()
            .all(|member| member.id != NodeId(gone))
            .then_some(())
    })
    .await;
}

/// Waits at most 30 seconds for the node to stop, and returns its exit result.
fn wait_for_exit(
    cluster: &Cluster,
    id: u64,
) -> impl Future<Output = Result<(), NodeFailure>> + use<> {
    let ended = spawn_send(cluster.node(id), WaitForEnd);
    async move {
        let ended = tokio::time::timeout(Duration::from_secs(30), ended).await;
        ended.expect("it does not end").unwrap()
    }
}

async fn leave(cluster: &Cluster, id: u64) -> Result<(), MembershipError> {
    cluster.node(id).send(Leave::default()).await.unwrap()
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
    let cluster = Cluster::start(3, short_timeouts);
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let (follower, last) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    for n in 1..=10 {
        let sent = cluster.node(follower).send(add_command(n)).await;
        sent.unwrap().unwrap();
    }
    let end = wait_for_exit(&cluster, follower);
    leave(&cluster, follower).await.unwrap();
    assert_eq!(end.await, Ok(()));
    wait_for("its actor to end", async || {
        (!cluster.node(follower).connected()).then_some(())
    })
    .await;
    assert_departed(&cluster, follower);
    // By the time the leaving node stops, the other nodes already know that it has left.
    let mut left = vec![leader, last];
    left.sort();
    assert_eq!(member_ids(&cluster, last).await, left);
    cluster
        .node(last)
        .send(add_command(1))
        .await
        .unwrap()
        .unwrap();

    // Now the leader leaves. The last remaining node becomes the leader, and cannot leave.
    leave(&cluster, leader).await.unwrap();
    assert_departed(&cluster, leader);
    wait_for("the last node to lead", async || {
        let seen = status(cluster.node(last)).await;
        (seen.leader == Some(NodeId(last))).then_some(())
    })
    .await;
    assert_eq!(leave(&cluster, last).await, Err(MembershipError::LastVoter));
    // After its failed attempt to leave, the last node keeps working normally.
    assert_eq!(status(cluster.node(last)).await.phase, Phase::Running);
    cluster
        .node(last)
        .send(add_command(1))
        .await
        .unwrap()
        .unwrap();
    assert_eq!(cluster.sum_and_count(last).await, (57, 12));
    assert_eq!(member_ids(&cluster, last).await, [last]);
    cluster.node(last).send(Shutdown).await.unwrap().unwrap();
    let again = cluster.try_spawn(last).unwrap();
    again.send(Shutdown).await.unwrap().unwrap();
}

#[actix::test]
async fn a_leaving_leader_causes_no_election_timeout() {
    let cluster = Cluster::start(3, long_timeouts);
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let other = leader % 3 + 1;
    let began = Instant::now();
    let left = spawn_send(cluster.node(leader), Leave::default());
    while !left.is_finished() {
        cluster
            .node(other)
            .send(add_command(1))
            .await
            .unwrap()
            .unwrap();
    }
    left.await.unwrap().unwrap();
    cluster
        .node(other)
        .send(add_command(1))
        .await
        .unwrap()
        .unwrap();
    // The leave must finish sooner than an election timeout, which is six seconds.
    assert!(
        began.elapsed() < Duration::from_secs(5),
        "{:?}",
        began.elapsed()
    );
    assert_departed(&cluster, leader);
}

#[actix::test]
async fn a_leaving_node_refuses_new_proposals() {
    let cluster = Cluster::start(3, long_timeouts);
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let (leaves, other) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    // Without a majority, the leaving node keeps waiting, so that the test can examine its state.
    for id in [leader, other] {
        cluster.node(id).do_send(Shutdown);
    }
    wait_for("the others to end", async || {
        let seen = status(cluster.node(leaves)).await;
        (seen
            .members
            .iter()
            .filter(|member| member.connected)
            .count()
            == 1)
            .then_some(())
    })
    .await;
    let limit = Duration::from_secs(3);
    let timeout = Some(limit);
    let began = Instant::now();
    let left = spawn_send(cluster.node(leaves), Leave { timeout });
    wait_for("the phase `Leaving`", async || {
        let seen = status(cluster.node(leaves)).await;
        (seen.phase == Phase::Leaving).then_some(())
    })
    .await;
    let health = cluster.node(leaves).send(GetHealth).await.unwrap();
    assert_eq!((health.live, health.why), (true, Some(NotReady::Leaving)));
    let refused = cluster.node(leaves).send(add_command(1)).await.unwrap();
    assert_eq!(refused, Err(ProposeError::ShuttingDown));
    // A second request to leave waits for the same result as the first request.
    let again = spawn_send(cluster.node(leaves), Leave::default());
    for answer in [left, again] {
        let answer = answer.await.unwrap();
        assert!(
            matches!(
                answer,
                Err(MembershipError::NoLeader { .. } | MembershipError::TimedOut { .. })
            ),
            "{answer:?}"
        );
    }
    assert!(began.elapsed() < limit + Duration::from_secs(5));
    // After its failed attempt to leave, the node keeps working normally.
    let seen = status(cluster.node(leaves)).await;
    assert_eq!(seen.phase, Phase::Running);
    let timeout = Some(Duration::ZERO);
    assert!(
        cluster
            .node(leaves)
            .send(Leave { timeout })
            .await
            .unwrap()
            .is_err()
    );
    let waits = spawn_send(cluster.node(leaves), add_command(1));
    let leaving = spawn_send(cluster.node(leaves), Leave::default());
    cluster.node(leaves).send(Shutdown).await.unwrap().unwrap();
    assert_eq!(leaving.await.unwrap(), Err(MembershipError::NodeEnded));
    assert!(waits.await.unwrap().is_err());
}

#[actix::test]
async fn a_removed_node_ends_and_cannot_restart() {
    let mut cluster = Cluster::start(3, short_timeouts);
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let (gone, away) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let known = async |id| {
        wait_for("the id of the cluster", async || {
            status(cluster.node(id)).await.cluster
        })
        .await
    };
    known(away).await;
    let cluster_id = Some(known(gone).await);
    let end = wait_for_exit(&cluster, gone);
    let remove = ChangeMembership::new().remove(NodeId(gone));
    cluster.node(leader).send(remove).await.unwrap().unwrap();
    let removed = NodeFailure::Removed {
        cluster: cluster_id,
    };
    assert_eq!(end.await, Err(removed.clone()));
    let seen = status(cluster.node(gone)).await;
    assert_eq!(seen.phase, Phase::Failed(removed.clone()));
    assert_eq!(
        leave(&cluster, gone).await,
        Err(MembershipError::Failed(removed.clone()))
    );
    let shut_down = cluster.node(gone).send(Shutdown).await.unwrap();
    assert_eq!(shut_down, Err(removed.clone()));
    assert_departed(&cluster, gone);

    // A node that was offline when it was removed learns this from the others when it starts.
    cluster.node(away).send(Shutdown).await.unwrap().unwrap();
    let remove = ChangeMembership::new().remove(NodeId(away)).forced();
    cluster.node(leader).send(remove).await.unwrap().unwrap();
    wait_until_replication_stops(&cluster, leader, away).await;
    let again = cluster.spawn(away);
    cluster.nodes[away as usize - 1] = again;
    let end = wait_for_exit(&cluster, away).await;
    assert_eq!(end, Err(removed.clone()));
    cluster
        .node(away)
        .send(Shutdown)
        .await
        .unwrap()
        .unwrap_err();
    assert_departed(&cluster, away);
    cluster
        .node(leader)
        .send(add_command(1))
        .await
        .unwrap()
        .unwrap();
    cluster.node(leader).send(Shutdown).await.unwrap().unwrap();
}

#[actix::test]
async fn an_interrupted_leave_can_be_repeated() {
    let mut cluster = Cluster::start(3, short_timeouts);
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let leaves = leader % 3 + 1;
    // Simulate a node that stops before its disk records that its removal was committed.
    cluster.node(leaves).send(Shutdown).await.unwrap().unwrap();
    let remove = ChangeMembership::new().remove(NodeId(leaves));
    cluster.node(leader).send(remove).await.unwrap().unwrap();
    wait_until_replication_stops(&cluster, leader, leaves).await;
    let again = cluster.spawn(leaves);
    cluster.nodes[leaves as usize - 1] = again;
    // The node may learn from the others that it was removed before it receives the request.
    match leave(&cluster, leaves).await {
        Ok(()) | Err(MembershipError::Failed(NodeFailure::Removed { .. })) => {}
        Err(error) => panic!("{error}"),
    }
    wait_for("the end of the node", async || {
        match cluster.try_spawn(leaves) {
            Err(StartError::Departed { .. }) => Some(()),
            _ => None,
        }
    })
    .await;
    cluster
        .node(leader)
        .send(add_command(1))
        .await
        .unwrap()
        .unwrap();
}

#[actix::test]
async fn a_learner_leaves_and_a_removed_leader_ends() {
    let cluster = Cluster::start(4, short_timeouts);
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let learner = leader % 4 + 1;
    let demote = ChangeMembership::new().demote(NodeId(learner));
    cluster.node(leader).send(demote).await.unwrap().unwrap();
    leave(&cluster, learner).await.unwrap();
    assert_departed(&cluster, learner);

    let leader = {
        let seen = status(cluster.node(leader)).await;
        seen.leader.unwrap().0
    };
    let other = cluster
        .ids()
        .find(|id| ![leader, learner].contains(id))
        .unwrap();
    let end = wait_for_exit(&cluster, leader);
    let remove = ChangeMembership::new().remove(NodeId(leader));
    cluster.node(other).send(remove).await.unwrap().unwrap();
    let ended = end.await.unwrap_err();
    assert!(matches!(ended, NodeFailure::Removed { .. }), "{ended}");
    cluster
        .node(leader)
        .send(Shutdown)
        .await
        .unwrap()
        .unwrap_err();
    assert_departed(&cluster, leader);
    cluster
        .node(other)
        .send(add_command(1))
        .await
        .unwrap()
        .unwrap();
}

#[actix::test]
async fn the_steps_of_a_leave_are_in_order() {
    static RECORDED_STEPS: Mutex<Vec<Step>> = Mutex::new(Vec::new());
    fn record_step(step: Step) {
        RECORDED_STEPS.lock().unwrap().push(step);
    }
    let cluster = Cluster::start(3, |config| short_timeouts(config).at_step(record_step));
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    RECORDED_STEPS.lock().unwrap().clear();
    leave(&cluster, leader).await.unwrap();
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
    let distinct: BTreeSet<usize> = places.into_iter().collect();
    assert_eq!(distinct.len(), order.len());
}

/// The thread and the actix system behind a `Raft` handle stop when the node stops.
#[test]
fn a_handle_ends_when_its_node_has_left() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .unwrap();
    runtime.block_on(async {
        let configs = crate::support::node_configs(3);
        let mut nodes = Vec::new();
        for (config, _) in &configs {
            nodes.push(
                raft_actor::Raft::start(short_timeouts(config.clone()))
                    .await
                    .unwrap(),
            );
        }
        wait_for("all members to be healthy", async || {
            let members = nodes[0].members().await.ok()?;
            members.tolerance?.why.is_empty().then_some(())
        })
        .await;
        nodes[1].leave().await.unwrap();
        assert_eq!(nodes[1].ended().await, Ok(()));
        assert_eq!(nodes[1].leave().await, Err(MembershipError::NodeEnded));
        let (config, _) = &configs[1];
        let again = raft_actor::Raft::start(config.clone()).await.map(drop);
        assert!(
            matches!(again, Err(StartError::Departed { .. })),
            "{again:?}"
        );
        nodes[0].propose("on").await.unwrap();
        for at in [0, 2] {
            nodes[at].shutdown().await.unwrap();
            assert_eq!(nodes[at].leave().await, Err(MembershipError::NodeEnded));
        }
    });
}
