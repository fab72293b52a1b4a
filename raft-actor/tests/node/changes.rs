//! Membership changes and leadership transfers in running clusters. The tests use real actors and sockets, and disks in
//! memory.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use raft_actor::{
    ChangeError, ChangeMembership, Config, Configuration, GetMembers, LogIndex, MemberRole,
    Members, MembershipChanged, MembershipError, NodeId, Role, Shutdown, Step, TransferLeadership,
    UnhealthyReason,
};

use crate::support::{Cluster, add_command, spawn_send, status, wait_for};

const SHORT_ELECTION_TIMEOUT: (Duration, Duration) =
    (Duration::from_millis(200), Duration::from_millis(400));

/// A cluster with short timeouts.
fn start_fast_cluster(size: u64) -> Cluster {
    Cluster::start(size, |config: Config| {
        let config = config.heartbeat_interval(Duration::from_millis(30));
        config.election_timeout(SHORT_ELECTION_TIMEOUT.0, SHORT_ELECTION_TIMEOUT.1)
    })
}

fn new_change() -> ChangeMembership {
    ChangeMembership::new()
}

async fn request_change(
    cluster: &Cluster,
    at: u64,
    change: ChangeMembership,
) -> Result<MembershipChanged, MembershipError> {
    cluster.node(at).send(change).await.unwrap()
}

async fn members(cluster: &Cluster, at: u64) -> Members {
    cluster.node(at).send(GetMembers).await.unwrap().unwrap()
}

fn role_of(members: &Members, id: u64) -> Option<MemberRole> {
    let found = members
        .members
        .iter()
        .find(|member| member.id == NodeId(id));
    found.and_then(|member| member.role)
}

fn voter_ids(configuration: &Configuration) -> Vec<u64> {
    assert!(!configuration.is_joint());
    configuration.voters.iter().map(|id| id.0).collect()
}

/// The two followers in a cluster of three nodes.
fn follower_ids(leader: u64) -> (u64, u64) {
    (leader % 3 + 1, (leader + 1) % 3 + 1)
}

/// Waits until the leader considers all members healthy.
async fn wait_until_healthy(cluster: &Cluster, at: u64) {
    wait_for("all members to be healthy", async || {
        let tolerance = members(cluster, at).await.tolerance?;
        tolerance.why.is_empty().then_some(())
    })
    .await;
}

#[actix::test]
async fn any_node_can_demote_and_promote_a_voter() {
    let cluster = start_fast_cluster(3);
    let leader = cluster.leader().await;
    let (asked, other) = follower_ids(leader);
    let demote = || new_change().demote(NodeId(other));
    let changed = request_change(&cluster, asked, demote()).await.unwrap();
    let index = changed.index.unwrap();
    assert!(!voter_ids(&changed.configuration).contains(&other));
    assert!(changed.configuration.learners.contains(&NodeId(other)));
    assert_eq!(changed.catching_up, []);

    // The node is already a learner, so repeating the request on any node appends no entry.
    for at in cluster.ids() {
        let again = request_change(&cluster, at, demote()).await.unwrap();
        assert_eq!(
            (again.index, again.configuration),
            (None, changed.configuration.clone())
        );
    }
    let seen = members(&cluster, asked).await;
    assert_eq!(
        (seen.leader, seen.index, seen.committed),
        (NodeId(leader), index, true)
    );
    assert_eq!(role_of(&seen, other), Some(MemberRole::Learner));
    assert_eq!(role_of(&seen, leader), Some(MemberRole::Voter));
    assert_eq!(seen.tolerance.unwrap().voters, 2);

    // The learner requests its own promotion. It has the whole log, so it becomes a voter at once.
    let promoted = request_change(&cluster, other, new_change().promote(NodeId(other)))
        .await
        .unwrap();
    assert!(promoted.index.unwrap() > index);
    wait_for("the vote", async || {
        let seen = members(&cluster, other).await;
        let votes = role_of(&seen, other) == Some(MemberRole::Voter);
        (votes && seen.committed).then_some(())
    })
    .await;
    let again = request_change(&cluster, other, new_change().promote(NodeId(other)))
        .await
        .unwrap();
    assert_eq!(
        (again.index, voter_ids(&again.configuration)),
        (None, vec![1, 2, 3])
    );
    cluster
        .node(asked)
        .send(add_command(1))
        .await
        .unwrap()
        .unwrap();
    cluster.shut_down().await;
}

#[actix::test]
async fn a_removed_id_is_never_used_again() {
    let cluster = start_fast_cluster(3);
    let (asked, other) = follower_ids(cluster.leader().await);
    let remove = || new_change().remove(NodeId(other));
    let removed = request_change(&cluster, asked, remove()).await.unwrap();
    assert_eq!(removed.configuration.members().len(), 2);
    assert!(removed.configuration.has_departed(NodeId(other)));
    // Removing a removed node succeeds, but its id cannot be used again.
    assert_eq!(
        request_change(&cluster, asked, remove())
            .await
            .unwrap()
            .index,
        None
    );
    for back in [
        new_change().promote(NodeId(other)),
        new_change().demote(NodeId(other)),
    ] {
        let refused = request_change(&cluster, asked, back).await;
        assert_eq!(refused, Err(MembershipError::IdUsed(NodeId(other))));
    }
    // Requests for ids that never belonged to a member are rejected.
    for (id, why) in [
        (9, MembershipError::NotAMember(NodeId(9))),
        (0, MembershipError::Change(ChangeError::NodeIdZero)),
    ] {
        for wrong in [
            new_change().remove(NodeId(id)),
            new_change().promote(NodeId(id)),
            new_change().demote(NodeId(id)),
            new_change().priority(NodeId(id), 1),
        ] {
            assert_eq!(
                request_change(&cluster, asked, wrong).await,
                Err(why.clone())
            );
        }
    }
    assert_eq!(members(&cluster, asked).await.index, removed.index.unwrap());
}

#[actix::test]
async fn the_steps_of_a_change_take_effect_together() {
    let cluster = start_fast_cluster(5);
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let stay: Vec<u64> = cluster.ids().filter(|id| *id != leader).collect();
    let [a, b, c, d] = stay[..] else {
        unreachable!()
    };
    let first = new_change().demote(NodeId(a));
    request_change(&cluster, b, first).await.unwrap();
    // Two voters lose their votes, and a learner gets one. This needs a joint configuration, which the leader leaves by
    // itself.
    let steps = new_change()
        .remove(NodeId(c))
        .demote(NodeId(d))
        .promote(NodeId(a))
        .priority(NodeId(b), 3);
    let changed = request_change(&cluster, b, steps).await.unwrap();
    assert!(!changed.configuration.is_joint());
    // The learner has the whole log, so it became a voter within the same change.
    assert_eq!(changed.catching_up, []);
    assert!(changed.configuration.voters.contains(&NodeId(a)));
    assert_eq!(changed.configuration.priority(NodeId(b)), 3);
    wait_for("the new voter", async || {
        let seen = members(&cluster, a).await;
        let as_wanted = [
            (a, Some(MemberRole::Voter)),
            (b, Some(MemberRole::Voter)),
            (leader, Some(MemberRole::Voter)),
            (d, Some(MemberRole::Learner)),
        ];
        let there = as_wanted
            .iter()
            .all(|(id, what)| role_of(&seen, *id) == *what);
        (there && !seen.joint && seen.committed).then_some(())
    })
    .await;
    // The member with the highest priority becomes the leader.
    wait_for("the leader with the highest priority", async || {
        (members(&cluster, a).await.leader == NodeId(b)).then_some(())
    })
    .await;
}

#[actix::test]
async fn a_change_without_a_healthy_majority_is_refused() {
    let cluster = start_fast_cluster(3);
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let (dead, other) = follower_ids(leader);
    cluster.node(dead).send(Shutdown).await.unwrap().unwrap();
    wait_for("the dead node to be noticed", async || {
        let tolerance = members(&cluster, other).await.tolerance?;
        assert_eq!((tolerance.possible, tolerance.voters), (1, 3));
        let [(id, UnhealthyReason::NotConnected(_))] = &tolerance.why[..] else {
            return None;
        };
        assert_eq!((*id, tolerance.now), (NodeId(dead), 0));
        Some(())
    })
    .await;
    let before = members(&cluster, leader).await;
    let missing = before
        .members
        .iter()
        .find(|m| m.id == NodeId(dead))
        .unwrap();
    assert_eq!((missing.healthy, missing.connected), (Some(false), false));
    let (mut remaining, healthy) = (vec![NodeId(dead), NodeId(leader)], vec![NodeId(leader)]);
    remaining.sort();
    for goal in [
        new_change().remove(NodeId(other)),
        new_change().demote(NodeId(other)),
    ] {
        assert_eq!(
            request_change(&cluster, other, goal).await,
            Err(MembershipError::NoHealthyQuorum {
                voters: remaining.clone(),
                healthy: healthy.clone(),
            })
        );
    }
    assert_eq!(members(&cluster, leader).await.index, before.index);
    // Changes that do not affect the voters are allowed, and so is the removal of the dead node.
    let priority = new_change().priority(NodeId(leader), 1);
    request_change(&cluster, other, priority)
        .await
        .unwrap()
        .index
        .unwrap();
    let remove = new_change().remove(NodeId(dead));
    let removed = request_change(&cluster, other, remove).await.unwrap();
    assert_eq!(removed.configuration.voters.len(), 2);
}

#[actix::test]
async fn a_forced_change_needs_no_healthy_majority() {
    let cluster = start_fast_cluster(3);
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let (dead, other) = follower_ids(leader);
    cluster.node(dead).send(Shutdown).await.unwrap().unwrap();
    wait_for("the dead node to be noticed", async || {
        let tolerance = members(&cluster, leader).await.tolerance?;
        (tolerance.now == 0).then_some(())
    })
    .await;
    let goal = new_change()
        .demote(NodeId(other))
        .forced()
        .timeout(Duration::from_secs(1));
    // One of the two remaining voters is dead. So the entry is appended, but cannot be committed.
    let error = request_change(&cluster, leader, goal).await.unwrap_err();
    assert!(matches!(error, MembershipError::TimedOut { .. }), "{error}");
    let found = status(cluster.node(leader)).await.configuration;
    assert!(found.learners.contains(&NodeId(other)), "{found}");
}

#[actix::test]
async fn a_new_leader_waits_before_refusing_a_change() {
    let min = Duration::from_millis(1500);
    let cluster = Cluster::start(3, move |config: Config| {
        let config = config.heartbeat_interval(Duration::from_millis(30));
        config.election_timeout(min, Duration::from_millis(2000))
    });
    let leader = cluster.leader().await;
    let (successor, dead) = follower_ids(leader);
    wait_until_healthy(&cluster, leader).await;
    cluster.node(dead).send(Shutdown).await.unwrap().unwrap();
    let to = Some(NodeId(successor));
    let began = Instant::now();
    let transferred = cluster.node(leader).send(TransferLeadership { to }).await;
    assert_eq!(transferred.unwrap(), Ok(NodeId(successor)));
    // The new leader has not heard from the dead node yet, which could also be alive and slow.
    let goal = new_change().demote(NodeId(leader));
    let refused = request_change(&cluster, leader, goal).await;
    assert!(
        matches!(refused, Err(MembershipError::NoHealthyQuorum { .. })),
        "{refused:?}"
    );
    assert!(began.elapsed() >= 2 * min, "{:?}", began.elapsed());
    // The leader does not delay a change that is safe whether or not the silent node is alive.
    let began = Instant::now();
    let to = Some(NodeId(leader));
    let back = cluster
        .node(successor)
        .send(TransferLeadership { to })
        .await;
    assert_eq!(back.unwrap(), Ok(NodeId(leader)));
    let remove = new_change().remove(NodeId(dead));
    request_change(&cluster, successor, remove)
        .await
        .unwrap()
        .index
        .unwrap();
    assert!(began.elapsed() < 2 * min, "{:?}", began.elapsed());
}

#[actix::test]
async fn a_leader_transfers_leadership_before_losing_its_vote() {
    static TRANSFER_COUNT: AtomicU32 = AtomicU32::new(0);
    fn count_transfer(step: Step) {
        let is_transfer = u32::from(step == Step::LeaveTransferred);
        TRANSFER_COUNT.fetch_add(is_transfer, Ordering::SeqCst);
    }
    let cluster = Cluster::start(3, |config: Config| {
        // The election timeout is so long that the leader can only change through a leadership transfer.
        let config = config.election_timeout(Duration::from_secs(6), Duration::from_secs(7));
        config.at_step(count_transfer)
    });
    let leader = cluster.leader().await;
    let (successor, other) = follower_ids(leader);
    wait_until_healthy(&cluster, leader).await;
    let began = Instant::now();
    let demoted = request_change(&cluster, leader, new_change().demote(NodeId(leader)))
        .await
        .unwrap();
    assert!(demoted.configuration.learners.contains(&NodeId(leader)));
    assert_ne!(cluster.leader().await, leader);
    let follows = status(cluster.node(leader)).await;
    assert_eq!(follows.role, Role::Follower);
    // The demoted leader transferred its leadership, instead of just stepping down.
    assert_eq!(TRANSFER_COUNT.load(Ordering::SeqCst), 1);

    // Another node requests the removal of the next leader.
    let back = new_change().promote(NodeId(leader));
    request_change(&cluster, leader, back).await.unwrap();
    wait_for("three voters", async || {
        let seen = members(&cluster, leader).await;
        (seen.committed && role_of(&seen, leader) == Some(MemberRole::Voter)).then_some(())
    })
    .await;
    let next = cluster.leader().await;
    assert!(next == successor || next == other);
    wait_until_healthy(&cluster, next).await;
    let removed = request_change(&cluster, leader, new_change().remove(NodeId(next)))
        .await
        .unwrap();
    assert!(!removed.configuration.contains(NodeId(next)));
    cluster
        .node(leader)
        .send(add_command(1))
        .await
        .unwrap()
        .unwrap();
    // The removed leader may report its leadership transfer only after the other nodes have moved on.
    wait_for("the transfer to be counted", async || {
        (TRANSFER_COUNT.load(Ordering::SeqCst) == 2).then_some(())
    })
    .await;
    // No node has waited for an election timeout.
    assert!(
        began.elapsed() < Duration::from_secs(5),
        "{:?}",
        began.elapsed()
    );
}

#[actix::test]
async fn the_last_voter_cannot_be_removed_or_demoted() {
    let cluster = start_fast_cluster(2);
    let leader = cluster.leader().await;
    let other = 3 - leader;
    wait_until_healthy(&cluster, leader).await;
    // Demoting the other node makes the leader the only voter. No other member can take over then, and the last voter
    // cannot be removed.
    request_change(&cluster, other, new_change().demote(NodeId(other)))
        .await
        .unwrap();
    for goal in [
        new_change().remove(NodeId(leader)),
        new_change().demote(NodeId(leader)).forced(),
    ] {
        assert_eq!(
            request_change(&cluster, other, goal).await,
            Err(MembershipError::LastVoter)
        );
    }
    let alone = cluster
        .node(other)
        .send(TransferLeadership::default())
        .await
        .unwrap();
    assert_eq!(alone, Err(MembershipError::NoCandidate));
    cluster.shut_down().await;
}

#[actix::test]
async fn any_node_can_request_a_leadership_transfer() {
    let cluster = Cluster::start(3, |config: Config| {
        config.election_timeout(Duration::from_secs(6), Duration::from_secs(7))
    });
    let leader = cluster.leader().await;
    let (asked, other) = follower_ids(leader);
    let to = |id| TransferLeadership {
        to: Some(NodeId(id)),
    };
    // Transfer the leadership to the node that receives the request, to another node, to the current leader, and to an
    // unknown node.
    for (at, id, answer) in [
        (asked, asked, Ok(NodeId(asked))),
        (leader, other, Ok(NodeId(other))),
        (asked, other, Ok(NodeId(other))),
        (asked, 9, Err(MembershipError::NoCandidate)),
    ] {
        assert_eq!(
            cluster.node(at).send(to(id)).await.unwrap(),
            answer,
            "{at} {id}"
        );
        if answer.is_ok() {
            assert_eq!(cluster.leader().await, id);
        }
    }
    let to_any = TransferLeadership::default();
    let next = cluster.node(leader).send(to_any).await.unwrap().unwrap();
    assert_ne!(next, NodeId(other));
    assert_eq!(NodeId(cluster.leader().await), next);
    cluster.shut_down().await;
}

#[actix::test]
async fn changes_are_queued_up_to_a_limit() {
    // Long timeouts keep the leader from changing. A new leader would answer a repeated request without a log index.
    let cluster = Cluster::start(3, |config: Config| {
        let config = config.heartbeat_interval(Duration::from_millis(30));
        config.election_timeout(Duration::from_secs(3), Duration::from_secs(4))
    });
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let (asked, other) = follower_ids(leader);
    // Concurrent requests from all nodes are queued and handled one at a time.
    let mut sent = Vec::new();
    for priority in 1..=20 {
        for at in cluster.ids() {
            let goal = new_change().priority(NodeId(leader), 100 + priority * 3 + at as u32);
            sent.push(spawn_send(cluster.node(at), goal));
        }
    }
    let mut seen = Vec::new();
    for sent in sent {
        seen.push(sent.await.unwrap().unwrap().index.unwrap());
    }
    seen.sort();
    let count = seen.len();
    seen.dedup();
    assert_eq!((seen.len(), count), (60, 60));
    // Requests that exceed the queue limit are refused at once, and do not affect the queued requests.
    let disks = [asked, other].map(|id| &cluster.disks[id as usize - 1]);
    disks.iter().for_each(|disk| disk.hold());
    let many: Vec<_> = (0..200)
        .map(|n| {
            spawn_send(
                cluster.node(asked),
                new_change().priority(NodeId(other), n + 1),
            )
        })
        .collect();
    wait_for("the refusals", async || {
        (many.iter().filter(|sent| sent.is_finished()).count() >= 200 - 64).then_some(())
    })
    .await;
    disks.iter().for_each(|disk| disk.release());
    let mut busy = 0;
    for sent in many {
        match sent.await.unwrap() {
            Ok(_) => {}
            Err(MembershipError::Busy) => busy += 1,
            Err(error) => panic!("{error}"),
        }
    }
    assert_eq!(busy, 200 - 64);
    let (mut steps, mut count) = (new_change(), 0);
    while count <= 1024 {
        (steps, count) = (steps.remove(NodeId(other)), count + 1);
    }
    let error = ChangeError::TooManyMembers(count);
    assert_eq!(
        request_change(&cluster, asked, steps).await,
        Err(MembershipError::Change(error))
    );
    cluster.shut_down().await;
}

#[actix::test]
async fn a_change_without_a_leader_times_out() {
    let cluster = start_fast_cluster(3);
    let leader = cluster.leader().await;
    let (left, other) = follower_ids(leader);
    for id in [leader, other] {
        cluster.node(id).send(Shutdown).await.unwrap().unwrap();
    }
    wait_for("no leader", async || {
        status(cluster.node(left))
            .await
            .leader
            .is_none()
            .then_some(())
    })
    .await;
    let (began, timeout) = (Instant::now(), Duration::from_millis(300));
    let goal = new_change().remove(NodeId(other)).timeout(timeout);
    match request_change(&cluster, left, goal).await {
        Err(MembershipError::NoLeader { waited }) => assert!(waited >= timeout, "{waited:?}"),
        other => panic!("{other:?}"),
    }
    assert!(
        began.elapsed() < Duration::from_secs(5),
        "{:?}",
        began.elapsed()
    );
    // A request that is waiting when the node ends returns an error.
    let waiting = spawn_send(cluster.node(left), new_change().remove(NodeId(other)));
    cluster.node(left).send(Shutdown).await.unwrap().unwrap();
    assert_eq!(waiting.await.unwrap(), Err(MembershipError::NodeEnded));
}

#[actix::test]
async fn a_change_request_survives_a_leader_shutdown() {
    let cluster = start_fast_cluster(3);
    let leader = cluster.leader().await;
    let (asked, other) = follower_ids(leader);
    wait_until_healthy(&cluster, leader).await;
    // If the leader shuts down before it answers the request, the next leader answers instead.
    let goal = new_change().priority(NodeId(other), 5);
    let sent = spawn_send(cluster.node(asked), goal);
    cluster.node(leader).do_send(Shutdown);
    let changed = sent.await.unwrap().unwrap();
    assert_eq!(changed.configuration.priority(NodeId(other)), 5);
    let late = request_change(&cluster, asked, new_change().remove(NodeId(leader)))
        .await
        .unwrap();
    assert_eq!(late.configuration.voters.len(), 2);
    assert!(late.index > Some(LogIndex(1)));
}

#[actix::test]
async fn only_the_leader_reports_which_members_are_healthy() {
    let cluster = start_fast_cluster(3);
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let seen = status(cluster.node(leader)).await;
    assert_eq!(seen.tolerance.unwrap().now, 1);
    for member in &seen.members {
        assert_eq!(member.healthy, Some(true), "{member:?}");
    }
    let (follower, _) = follower_ids(leader);
    let seen = status(cluster.node(follower)).await;
    assert_eq!(seen.tolerance, None);
    for member in &seen.members {
        assert_eq!(
            (member.role, member.healthy),
            (Some(MemberRole::Voter), None)
        );
    }
    cluster.shut_down().await;
}
