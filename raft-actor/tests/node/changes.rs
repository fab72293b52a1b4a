//! Membership changes and leadership transfers in running clusters. The tests use real actors and sockets, and disks in
//! memory.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use raft_actor::{
    ChangeError, ChangeMembership, Config, Configuration, GetMembers, LogIndex, MemberRole,
    Members, MembershipChanged, MembershipError, NodeId, Role, Shutdown, Step, TransferLeadership,
    UnhealthyReason,
};

use crate::support::{Cluster, add, send, status, until};

const QUICK: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(400));

/// A cluster with short timeouts.
fn quick(size: u64) -> Cluster {
    Cluster::start(size, |config: Config| {
        let config = config.heartbeat_interval(Duration::from_millis(30));
        config.election_timeout(QUICK.0, QUICK.1)
    })
}

fn change() -> ChangeMembership {
    ChangeMembership::new()
}

async fn request(
    cluster: &Cluster,
    at: u64,
    change: ChangeMembership,
) -> Result<MembershipChanged, MembershipError> {
    cluster.node(at).send(change).await.unwrap()
}

async fn members(cluster: &Cluster, at: u64) -> Members {
    cluster.node(at).send(GetMembers).await.unwrap().unwrap()
}

fn role(members: &Members, id: u64) -> Option<MemberRole> {
    let found = members
        .members
        .iter()
        .find(|member| member.id == NodeId(id));
    found.and_then(|member| member.role)
}

fn voters(configuration: &Configuration) -> Vec<u64> {
    assert!(!configuration.is_joint());
    configuration.voters.iter().map(|id| id.0).collect()
}

/// The two followers in a cluster of three nodes.
fn others(leader: u64) -> (u64, u64) {
    (leader % 3 + 1, (leader + 1) % 3 + 1)
}

/// Waits until the leader considers all members healthy.
async fn wait_until_healthy(cluster: &Cluster, at: u64) {
    until("all members to be healthy", async || {
        let tolerance = members(cluster, at).await.tolerance?;
        tolerance.why.is_empty().then_some(())
    })
    .await;
}

#[actix::test]
async fn any_node_can_demote_and_promote_a_voter() {
    let cluster = quick(3);
    let leader = cluster.leader().await;
    let (asked, other) = others(leader);
    let demote = || change().demote(NodeId(other));
    let changed = request(&cluster, asked, demote()).await.unwrap();
    let index = changed.index.unwrap();
    assert!(!voters(&changed.configuration).contains(&other));
    assert!(changed.configuration.learners.contains(&NodeId(other)));
    assert_eq!(changed.catching_up, []);

    // The node is a learner already. So a repeated request appends nothing, on whichever node.
    for at in cluster.ids() {
        let again = request(&cluster, at, demote()).await.unwrap();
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
    assert_eq!(role(&seen, other), Some(MemberRole::Learner));
    assert_eq!(role(&seen, leader), Some(MemberRole::Voter));
    assert_eq!(seen.tolerance.unwrap().voters, 2);

    // The learner requests its own promotion. It has the whole log, so it becomes a voter at once.
    let promoted = request(&cluster, other, change().promote(NodeId(other)))
        .await
        .unwrap();
    assert!(promoted.index.unwrap() > index);
    until("the vote", async || {
        let seen = members(&cluster, other).await;
        let votes = role(&seen, other) == Some(MemberRole::Voter);
        (votes && seen.committed).then_some(())
    })
    .await;
    let again = request(&cluster, other, change().promote(NodeId(other)))
        .await
        .unwrap();
    assert_eq!(
        (again.index, voters(&again.configuration)),
        (None, vec![1, 2, 3])
    );
    cluster.node(asked).send(add(1)).await.unwrap().unwrap();
    cluster.shut_down().await;
}

#[actix::test]
async fn a_removed_id_is_never_used_again() {
    let cluster = quick(3);
    let (asked, other) = others(cluster.leader().await);
    let remove = || change().remove(NodeId(other));
    let removed = request(&cluster, asked, remove()).await.unwrap();
    assert_eq!(removed.configuration.members().len(), 2);
    assert!(removed.configuration.has_departed(NodeId(other)));
    // Removing a removed node succeeds, but its id cannot be used again.
    assert_eq!(
        request(&cluster, asked, remove()).await.unwrap().index,
        None
    );
    for back in [
        change().promote(NodeId(other)),
        change().demote(NodeId(other)),
    ] {
        let refused = request(&cluster, asked, back).await;
        assert_eq!(refused, Err(MembershipError::IdUsed(NodeId(other))));
    }
    // Ids that never belonged to a member.
    for (id, why) in [
        (9, MembershipError::NotAMember(NodeId(9))),
        (0, MembershipError::Change(ChangeError::NodeIdZero)),
    ] {
        for wrong in [
            change().remove(NodeId(id)),
            change().promote(NodeId(id)),
            change().demote(NodeId(id)),
            change().priority(NodeId(id), 1),
        ] {
            assert_eq!(request(&cluster, asked, wrong).await, Err(why.clone()));
        }
    }
    assert_eq!(members(&cluster, asked).await.index, removed.index.unwrap());
}

#[actix::test]
async fn the_steps_of_a_change_take_effect_together() {
    let cluster = quick(5);
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let stay: Vec<u64> = cluster.ids().filter(|id| *id != leader).collect();
    let [a, b, c, d] = stay[..] else {
        unreachable!()
    };
    let first = change().demote(NodeId(a));
    request(&cluster, b, first).await.unwrap();
    // Two voters lose their votes, and a learner gets one. This needs a joint configuration, which the leader leaves by
    // itself.
    let steps = change()
        .remove(NodeId(c))
        .demote(NodeId(d))
        .promote(NodeId(a))
        .priority(NodeId(b), 3);
    let changed = request(&cluster, b, steps).await.unwrap();
    assert!(!changed.configuration.is_joint());
    // The learner has the whole log, so it became a voter within the same change.
    assert_eq!(changed.catching_up, []);
    assert!(changed.configuration.voters.contains(&NodeId(a)));
    assert_eq!(changed.configuration.priority(NodeId(b)), 3);
    until("the new voter", async || {
        let seen = members(&cluster, a).await;
        let as_wanted = [
            (a, Some(MemberRole::Voter)),
            (b, Some(MemberRole::Voter)),
            (leader, Some(MemberRole::Voter)),
            (d, Some(MemberRole::Learner)),
        ];
        let there = as_wanted.iter().all(|(id, what)| role(&seen, *id) == *what);
        (there && !seen.joint && seen.committed).then_some(())
    })
    .await;
    // The member with the highest priority becomes the leader.
    until("the leader with the highest priority", async || {
        (members(&cluster, a).await.leader == NodeId(b)).then_some(())
    })
    .await;
}

#[actix::test]
async fn a_change_without_a_healthy_majority_is_refused() {
    let cluster = quick(3);
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let (dead, other) = others(leader);
    cluster.node(dead).send(Shutdown).await.unwrap().unwrap();
    until("the dead node to be noticed", async || {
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
        change().remove(NodeId(other)),
        change().demote(NodeId(other)),
    ] {
        assert_eq!(
            request(&cluster, other, goal).await,
            Err(MembershipError::NoHealthyQuorum {
                voters: remaining.clone(),
                healthy: healthy.clone(),
            })
        );
    }
    assert_eq!(members(&cluster, leader).await.index, before.index);
    // Changes that do not affect the voters are allowed, and so is the removal of the dead node.
    let priority = change().priority(NodeId(leader), 1);
    request(&cluster, other, priority)
        .await
        .unwrap()
        .index
        .unwrap();
    let remove = change().remove(NodeId(dead));
    let removed = request(&cluster, other, remove).await.unwrap();
    assert_eq!(removed.configuration.voters.len(), 2);
}

#[actix::test]
async fn a_forced_change_needs_no_healthy_majority() {
    let cluster = quick(3);
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let (dead, other) = others(leader);
    cluster.node(dead).send(Shutdown).await.unwrap().unwrap();
    until("the dead node to be noticed", async || {
        let tolerance = members(&cluster, leader).await.tolerance?;
        (tolerance.now == 0).then_some(())
    })
    .await;
    let goal = change()
        .demote(NodeId(other))
        .forced()
        .timeout(Duration::from_secs(1));
    // One of the two remaining voters is dead. So the entry is appended, but cannot be committed.
    let error = request(&cluster, leader, goal).await.unwrap_err();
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
    let (successor, dead) = others(leader);
    wait_until_healthy(&cluster, leader).await;
    cluster.node(dead).send(Shutdown).await.unwrap().unwrap();
    let to = Some(NodeId(successor));
    let began = Instant::now();
    let transferred = cluster.node(leader).send(TransferLeadership { to }).await;
    assert_eq!(transferred.unwrap(), Ok(NodeId(successor)));
    // The new leader has not heard from the dead node yet, which could also be alive and slow.
    let goal = change().demote(NodeId(leader));
    let refused = request(&cluster, leader, goal).await;
    assert!(
        matches!(refused, Err(MembershipError::NoHealthyQuorum { .. })),
        "{refused:?}"
    );
    assert!(began.elapsed() >= 2 * min, "{:?}", began.elapsed());
    // The leader does not wait before a change that is safe in any case.
    let began = Instant::now();
    let to = Some(NodeId(leader));
    let back = cluster
        .node(successor)
        .send(TransferLeadership { to })
        .await;
    assert_eq!(back.unwrap(), Ok(NodeId(leader)));
    let remove = change().remove(NodeId(dead));
    request(&cluster, successor, remove)
        .await
        .unwrap()
        .index
        .unwrap();
    assert!(began.elapsed() < 2 * min, "{:?}", began.elapsed());
}

#[actix::test]
async fn a_leader_transfers_leadership_before_losing_its_vote() {
    static TRANSFERS: AtomicU32 = AtomicU32::new(0);
    fn count(step: Step) {
        let is_transfer = u32::from(step == Step::LeaveTransferred);
        TRANSFERS.fetch_add(is_transfer, Ordering::SeqCst);
    }
    let cluster = Cluster::start(3, |config: Config| {
        // So long that the leader can only change by a transfer.
        let config = config.election_timeout(Duration::from_secs(6), Duration::from_secs(7));
        config.at_step(count)
    });
    let leader = cluster.leader().await;
    let (successor, other) = others(leader);
    wait_until_healthy(&cluster, leader).await;
    let began = Instant::now();
    let demoted = request(&cluster, leader, change().demote(NodeId(leader)))
        .await
        .unwrap();
    assert!(demoted.configuration.learners.contains(&NodeId(leader)));
    assert_ne!(cluster.leader().await, leader);
    let follows = status(cluster.node(leader)).await;
    assert_eq!(follows.role, Role::Follower);
    // The leader did not just step down when it had lost its vote.
    assert_eq!(TRANSFERS.load(Ordering::SeqCst), 1);

    // Another node requests the removal of the next leader.
    let back = change().promote(NodeId(leader));
    request(&cluster, leader, back).await.unwrap();
    until("three voters", async || {
        let seen = members(&cluster, leader).await;
        (seen.committed && role(&seen, leader) == Some(MemberRole::Voter)).then_some(())
    })
    .await;
    let next = cluster.leader().await;
    assert!(next == successor || next == other);
    wait_until_healthy(&cluster, next).await;
    let removed = request(&cluster, leader, change().remove(NodeId(next)))
        .await
        .unwrap();
    assert!(!removed.configuration.contains(NodeId(next)));
    cluster.node(leader).send(add(1)).await.unwrap().unwrap();
    // The removed leader may report this step after the others have continued.
    until("the transfer to be counted", async || {
        (TRANSFERS.load(Ordering::SeqCst) == 2).then_some(())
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
    let cluster = quick(2);
    let leader = cluster.leader().await;
    let other = 3 - leader;
    wait_until_healthy(&cluster, leader).await;
    // This makes the leader the only voter. No other member can take over then, and the last vote cannot be removed.
    request(&cluster, other, change().demote(NodeId(other)))
        .await
        .unwrap();
    for goal in [
        change().remove(NodeId(leader)),
        change().demote(NodeId(leader)).forced(),
    ] {
        assert_eq!(
            request(&cluster, other, goal).await,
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
    let (asked, other) = others(leader);
    let to = |id| TransferLeadership {
        to: Some(NodeId(id)),
    };
    // To the asked node, to another node, to the current leader, and to an unknown node.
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
    // The leader must not change. The next one would answer a repeated request without an index.
    let cluster = Cluster::start(3, |config: Config| {
        let config = config.heartbeat_interval(Duration::from_millis(30));
        config.election_timeout(Duration::from_secs(3), Duration::from_secs(4))
    });
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let (asked, other) = others(leader);
    // Requests from all nodes at the same time wait for each other.
    let mut sent = Vec::new();
    for priority in 1..=20 {
        for at in cluster.ids() {
            let goal = change().priority(NodeId(leader), 100 + priority * 3 + at as u32);
            sent.push(send(cluster.node(at), goal));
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
    // Requests above the limit are refused at once, and do not affect the others.
    let disks = [asked, other].map(|id| &cluster.disks[id as usize - 1]);
    disks.iter().for_each(|disk| disk.hold());
    let many: Vec<_> = (0..200)
        .map(|n| send(cluster.node(asked), change().priority(NodeId(other), n + 1)))
        .collect();
    until("the refusals", async || {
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
    let (mut steps, mut count) = (change(), 0);
    while count <= 1024 {
        (steps, count) = (steps.remove(NodeId(other)), count + 1);
    }
    let error = ChangeError::TooManyMembers(count);
    assert_eq!(
        request(&cluster, asked, steps).await,
        Err(MembershipError::Change(error))
    );
    cluster.shut_down().await;
}

#[actix::test]
async fn a_change_without_a_leader_times_out() {
    let cluster = quick(3);
    let leader = cluster.leader().await;
    let (left, other) = others(leader);
    for id in [leader, other] {
        cluster.node(id).send(Shutdown).await.unwrap().unwrap();
    }
    until("no leader", async || {
        status(cluster.node(left))
            .await
            .leader
            .is_none()
            .then_some(())
    })
    .await;
    let (began, timeout) = (Instant::now(), Duration::from_millis(300));
    let goal = change().remove(NodeId(other)).timeout(timeout);
    match request(&cluster, left, goal).await {
        Err(MembershipError::NoLeader { waited }) => assert!(waited >= timeout, "{waited:?}"),
        other => panic!("{other:?}"),
    }
    assert!(
        began.elapsed() < Duration::from_secs(5),
        "{:?}",
        began.elapsed()
    );
    // A request that is waiting when the node ends returns an error.
    let waiting = send(cluster.node(left), change().remove(NodeId(other)));
    cluster.node(left).send(Shutdown).await.unwrap().unwrap();
    assert_eq!(waiting.await.unwrap(), Err(MembershipError::NodeEnded));
}

#[actix::test]
async fn a_request_survives_the_end_of_the_leader() {
    let cluster = quick(3);
    let leader = cluster.leader().await;
    let (asked, other) = others(leader);
    wait_until_healthy(&cluster, leader).await;
    // The leader may end before it has answered the request. Then the next leader answers it.
    let goal = change().priority(NodeId(other), 5);
    let sent = send(cluster.node(asked), goal);
    cluster.node(leader).do_send(Shutdown);
    let changed = sent.await.unwrap().unwrap();
    assert_eq!(changed.configuration.priority(NodeId(other)), 5);
    let late = request(&cluster, asked, change().remove(NodeId(leader)))
        .await
        .unwrap();
    assert_eq!(late.configuration.voters.len(), 2);
    assert!(late.index > Some(LogIndex(1)));
}

#[actix::test]
async fn only_the_leader_reports_which_members_are_healthy() {
    let cluster = quick(3);
    let leader = cluster.leader().await;
    wait_until_healthy(&cluster, leader).await;
    let seen = status(cluster.node(leader)).await;
    assert_eq!(seen.tolerance.unwrap().now, 1);
    for member in &seen.members {
        assert_eq!(member.healthy, Some(true), "{member:?}");
    }
    let (follower, _) = others(leader);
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
