//! Membership changes and leadership transfers in running clusters. The tests use real actors and sockets, and disks in
//! memory.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use raft_actor::errors::ChangeError;
use raft_actor::members::{
    ChangeMembership, Configuration, MemberRole, Members, Role, TransferLeadership,
};
use raft_actor::monitoring::{NodeStatus, UnhealthyReason};
use raft_actor::{LogIndex, MembershipError, NodeId, Shutdown, Step};

use crate::support::{Cluster, LIMIT, NEVER, Requests, STEADY, wait_for, wait_until};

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

#[actix::test]
async fn any_node_can_demote_and_promote_a_voter() {
    let cluster = Cluster::adders(3).start_stable(NEVER).await;
    let leader = 1;
    let asked = 2;
    let other = 3;
    let demote = || ChangeMembership::new().demote(NodeId(other));
    let changed = cluster[asked].ask_ok(demote()).await;
    let index = changed.index.unwrap();
    assert!(!voter_ids(&changed.configuration).contains(&other));
    assert!(changed.configuration.learners.contains(&NodeId(other)));
    assert_eq!(changed.catching_up, []);

    // The node is already a learner, so repeating the request on any node appends no entry.
    for at in cluster.ids() {
        let again = cluster[at].ask_ok(demote()).await;
        assert_eq!(
            (again.index, again.configuration),
            (None, changed.configuration.clone())
        );
    }
    let seen = cluster[asked].members().await;
    assert_eq!(
        (seen.leader, seen.index, seen.committed),
        (NodeId(leader), index, true)
    );
    assert_eq!(role_of(&seen, other), Some(MemberRole::Learner));
    assert_eq!(role_of(&seen, leader), Some(MemberRole::Voter));
    assert_eq!(seen.tolerance.unwrap().voters, 2);

    // The learner requests its own promotion. It has the whole log, so it becomes a voter at once.
    let promoted = cluster[other]
        .ask_ok(ChangeMembership::new().promote(NodeId(other)))
        .await;
    assert!(promoted.index.unwrap() > index);
    wait_for("the vote", async || {
        let seen = cluster[other].members().await;
        let votes = role_of(&seen, other) == Some(MemberRole::Voter);
        (votes && seen.committed).then_some(())
    })
    .await;
    let again = cluster[other]
        .ask_ok(ChangeMembership::new().promote(NodeId(other)))
        .await;
    assert_eq!(
        (again.index, voter_ids(&again.configuration)),
        (None, vec![1, 2, 3])
    );
    cluster[asked].add(1).await;
    cluster.shut_down().await;
}

#[actix::test]
async fn a_removed_id_is_never_used_again() {
    let cluster = Cluster::adders(3).start_stable(NEVER).await;
    let asked = 2;
    let other = 3;

    let remove = || ChangeMembership::new().remove(NodeId(other));
    let removed = cluster[asked].ask_ok(remove()).await;
    assert_eq!(removed.configuration.members().len(), 2);
    assert!(removed.configuration.has_departed(NodeId(other)));

    // Removing a removed node succeeds, but its id cannot be used again.
    assert_eq!(cluster[asked].ask_ok(remove()).await.index, None);
    for back in [
        ChangeMembership::new().promote(NodeId(other)),
        ChangeMembership::new().demote(NodeId(other)),
    ] {
        let refused = cluster[asked].ask(back).await;
        assert_eq!(refused, Err(MembershipError::IdUsed(NodeId(other))));
    }

    // Requests for ids that never belonged to a member are rejected.
    for (id, why) in [
        (9, MembershipError::NotAMember(NodeId(9))),
        (0, MembershipError::Change(ChangeError::NodeIdZero)),
    ] {
        for wrong in [
            ChangeMembership::new().remove(NodeId(id)),
            ChangeMembership::new().promote(NodeId(id)),
            ChangeMembership::new().demote(NodeId(id)),
            ChangeMembership::new().priority(NodeId(id), 1),
        ] {
            assert_eq!(cluster[asked].ask(wrong).await, Err(why.clone()));
        }
    }
    assert_eq!(cluster[asked].members().await.index, removed.index.unwrap());
}

#[actix::test]
async fn the_steps_of_a_change_take_effect_together() {
    let cluster = Cluster::adders(5).start_stable(STEADY).await;
    let leader = 1;
    let a = 2;
    let b = 3;
    let c = 4;
    let d = 5;
    let first = ChangeMembership::new().demote(NodeId(a));
    cluster[b].ask_ok(first).await;

    // Two voters lose their votes, and a learner gets one. This needs a joint configuration, which the leader leaves by
    // itself.
    let steps = ChangeMembership::new()
        .remove(NodeId(c))
        .demote(NodeId(d))
        .promote(NodeId(a))
        .priority(NodeId(b), 3);
    let changed = cluster[b].ask_ok(steps).await;
    assert!(!changed.configuration.is_joint());
    // The learner has the whole log, so it became a voter within the same change.
    assert_eq!(changed.catching_up, []);
    assert!(changed.configuration.voters.contains(&NodeId(a)));
    assert_eq!(changed.configuration.priority(NodeId(b)), 3);

    wait_for("the new voter", async || {
        let seen = cluster[a].members().await;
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
    wait_until("the leader with the highest priority", async || {
        cluster[a].members().await.leader == NodeId(b)
    })
    .await;
}

#[actix::test]
async fn a_change_without_a_healthy_majority_is_refused() {
    let cluster = Cluster::adders(3).start_stable(STEADY).await;
    let leader = 1;
    let dead = 2;
    let other = 3;

    cluster[dead].stop().await;
    wait_for("the dead node to be noticed", async || {
        let tolerance = cluster[other].members().await.tolerance?;
        assert_eq!((tolerance.possible, tolerance.voters), (1, 3));
        let [(id, UnhealthyReason::NotConnected(_))] = &tolerance.why[..] else {
            return None;
        };
        assert_eq!((*id, tolerance.now), (NodeId(dead), 0));
        Some(())
    })
    .await;

    let before = cluster[leader].members().await;
    let missing = before
        .members
        .iter()
        .find(|m| m.id == NodeId(dead))
        .unwrap();
    assert_eq!((missing.healthy, missing.connected), (Some(false), false));

    for goal in [
        ChangeMembership::new().remove(NodeId(other)),
        ChangeMembership::new().demote(NodeId(other)),
    ] {
        assert_eq!(
            cluster[other].ask(goal).await,
            Err(MembershipError::NoHealthyQuorum {
                voters: vec![NodeId(leader), NodeId(dead)],
                healthy: vec![NodeId(leader)],
            })
        );
    }
    assert_eq!(cluster[leader].members().await.index, before.index);

    // Changes that do not affect the voters are allowed, and so is the removal of the dead node.
    let priority = ChangeMembership::new().priority(NodeId(leader), 1);
    cluster[other].ask_ok(priority).await.index.unwrap();
    let remove = ChangeMembership::new().remove(NodeId(dead));
    let removed = cluster[other].ask_ok(remove).await;
    assert_eq!(removed.configuration.voters.len(), 2);
}

#[actix::test]
async fn a_forced_change_needs_no_healthy_majority() {
    let cluster = Cluster::adders(3).start_stable(STEADY).await;
    let leader = 1;
    let dead = 2;
    let other = 3;
    cluster[dead].stop().await;
    wait_for("the dead node to be noticed", async || {
        let tolerance = cluster[leader].members().await.tolerance?;
        (tolerance.now == 0).then_some(())
    })
    .await;
    let goal = ChangeMembership::new()
        .demote(NodeId(other))
        .forced()
        .timeout(Duration::from_secs(1));
    // One of the two remaining voters is dead. So the entry is appended, but cannot be committed.
    let error = cluster[leader].ask(goal).await.unwrap_err();
    assert!(matches!(error, MembershipError::TimedOut { .. }), "{error}");
    let is_demoted = |seen: &NodeStatus| seen.configuration.learners.contains(&NodeId(other));
    cluster[leader].wait_for("the entry", is_demoted).await;
}

#[actix::test]
async fn a_new_leader_waits_before_refusing_a_change() {
    let cluster = Cluster::adders(3).start_stable(STEADY).await;
    let leader = 1;
    let successor = 2;
    let dead = 3;
    cluster[dead].stop().await;
    let to = Some(NodeId(successor));
    let began = Instant::now();
    let transferred = cluster[leader].send(TransferLeadership { to }).await;
    assert_eq!(transferred.unwrap(), Ok(NodeId(successor)));
    // The new leader has not heard from the dead node yet, which could also be alive and slow.
    let goal = ChangeMembership::new().demote(NodeId(leader));
    let refused = cluster[leader].ask(goal).await;
    assert!(
        matches!(refused, Err(MembershipError::NoHealthyQuorum { .. })),
        "{refused:?}"
    );
    assert!(began.elapsed() >= 2 * STEADY, "{:?}", began.elapsed());
}

/// The change is safe whether or not the silent node is alive.
#[actix::test]
async fn a_new_leader_removes_a_silent_node_at_once() {
    let cluster = Cluster::adders(3).start_stable(NEVER).await;
    cluster[3].stop().await;
    cluster.make_leader(2).await;
    let remove = ChangeMembership::new().remove(NodeId(3));
    assert!(cluster[1].ask_ok(remove).await.index.is_some());
}

#[actix::test]
async fn a_leader_transfers_leadership_before_losing_its_vote() {
    static TRANSFER_COUNT: AtomicU32 = AtomicU32::new(0);
    fn count_transfer(step: Step) {
        let is_transfer = u32::from(step == Step::LeaveTransferred);
        TRANSFER_COUNT.fetch_add(is_transfer, Ordering::SeqCst);
    }
    // The leader can only change through a leadership transfer.
    let cluster = Cluster::adders(3)
        .configure(|config| config.at_step(count_transfer))
        .start_stable(NEVER)
        .await;
    let leader = 1;
    let successor = 2;
    let other = 3;
    let demoted = cluster[leader]
        .ask_ok(ChangeMembership::new().demote(NodeId(leader)))
        .await;
    assert!(demoted.configuration.learners.contains(&NodeId(leader)));
    assert_ne!(cluster.leader().await, leader);
    let follows = cluster[leader].status().await;
    assert_eq!(follows.role, Role::Follower);
    // The demoted leader transferred its leadership, instead of just stepping down.
    assert_eq!(TRANSFER_COUNT.load(Ordering::SeqCst), 1);

    // Another node requests the removal of the next leader.
    let back = ChangeMembership::new().promote(NodeId(leader));
    cluster[leader].ask_ok(back).await;
    wait_for("three voters", async || {
        let seen = cluster[leader].members().await;
        (seen.committed && role_of(&seen, leader) == Some(MemberRole::Voter)).then_some(())
    })
    .await;
    let next = cluster.leader().await;
    assert!(next == successor || next == other);
    cluster.wait_until_healthy().await;
    let removed = cluster[leader]
        .ask_ok(ChangeMembership::new().remove(NodeId(next)))
        .await;
    assert!(!removed.configuration.contains(NodeId(next)));
    cluster[leader].add(1).await;
    // The removed leader may report its leadership transfer only after the other nodes have moved on.
    wait_until("the transfer to be counted", async || {
        TRANSFER_COUNT.load(Ordering::SeqCst) == 2
    })
    .await;
}

#[actix::test]
async fn the_last_voter_cannot_be_removed_or_demoted() {
    let cluster = Cluster::adders(2).start_stable(NEVER).await;
    let leader = 1;
    let other = 2;
    // Demoting the other node makes the leader the only voter. No other member can take over then, and the last voter
    // cannot be removed.
    cluster[other]
        .ask_ok(ChangeMembership::new().demote(NodeId(other)))
        .await;
    for goal in [
        ChangeMembership::new().remove(NodeId(leader)),
        ChangeMembership::new().demote(NodeId(leader)).forced(),
    ] {
        assert_eq!(
            cluster[other].ask(goal).await,
            Err(MembershipError::LastVoter)
        );
    }
    let alone = cluster[other].ask(TransferLeadership::default()).await;
    assert_eq!(alone, Err(MembershipError::NoCandidate));
    cluster.shut_down().await;
}

#[actix::test]
async fn any_node_can_request_a_leadership_transfer() {
    let cluster = Cluster::adders(3).start_stable(NEVER).await;
    let leader = 1;
    let asked = 2;
    let other = 3;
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
        assert_eq!(cluster[at].ask(to(id)).await, answer, "{at} {id}");
        if answer.is_ok() {
            assert_eq!(cluster.leader().await, id);
        }
    }

    let to_any = TransferLeadership::default();
    let next = cluster[leader].ask_ok(to_any).await;
    assert_ne!(next, NodeId(other));
    assert_eq!(NodeId(cluster.leader().await), next);
    cluster.shut_down().await;
}

#[actix::test]
async fn changes_are_queued_up_to_a_limit() {
    // A new leader would answer a repeated request without a log index.
    let cluster = Cluster::adders(3).start_stable(NEVER).await;
    let leader = 1;
    let asked = 2;
    let other = 3;

    // Concurrent requests from all nodes are queued and handled one at a time.
    let set_priority = |id, priority| {
        ChangeMembership::new()
            .priority(NodeId(id), priority)
            .timeout(LIMIT)
    };
    let mut sent = Vec::new();
    for priority in 1..=4 {
        for at in cluster.ids() {
            let goal = set_priority(leader, 100 + priority * 3 + at as u32);
            sent.push(cluster[at].spawn_send(goal));
        }
    }

    let mut seen = BTreeSet::new();
    for sent in sent {
        seen.insert(sent.await.unwrap().unwrap().index.unwrap());
    }
    assert_eq!(seen.len(), 12);

    // A slow node repeats its requests, and a repetition that arrives after the answer is queued again. These requests
    // wait until such repetitions have left the queue.
    for at in [asked, other] {
        let sent = cluster[at].spawn_send(set_priority(leader, 100));
        sent.await.unwrap().unwrap();
    }

    // Requests that exceed the queue limit are refused at once, and do not affect the queued requests.
    let disks = [asked, other].map(|id| cluster.disk(id));
    disks.iter().for_each(|disk| disk.hold());
    let send = |_| cluster[asked].spawn_send(set_priority(other, 1));
    let many: Vec<_> = (0..200).map(send).collect();
    wait_until("the refusals", async || {
        many.iter().filter(|sent| sent.is_finished()).count() >= 200 - 64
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

    let steps = (0..1025).fold(ChangeMembership::new(), |steps, _| {
        steps.remove(NodeId(other))
    });
    let error = ChangeError::TooManyMembers(1025);
    assert_eq!(
        cluster[asked].ask(steps).await,
        Err(MembershipError::Change(error))
    );
    cluster.shut_down().await;
}

#[actix::test]
async fn a_change_without_a_leader_times_out() {
    let cluster = Cluster::adders(3).start_stable(STEADY).await;
    let leader = 1;
    let left = 2;
    let other = 3;
    for id in [leader, other] {
        cluster[id].stop().await;
    }
    cluster[left]
        .wait_for("no leader", |it| it.leader.is_none())
        .await;
    let timeout = Duration::from_millis(300);
    let goal = ChangeMembership::new()
        .remove(NodeId(other))
        .timeout(timeout);
    match cluster[left].ask(goal).await {
        Err(MembershipError::NoLeader { waited }) => assert!(waited >= timeout, "{waited:?}"),
        other => panic!("{other:?}"),
    }
    // A request that is waiting when the node ends returns an error.
    let waiting = cluster[left].spawn_send(ChangeMembership::new().remove(NodeId(other)));
    cluster[left].stop().await;
    assert_eq!(waiting.await.unwrap(), Err(MembershipError::NodeEnded));
}

#[actix::test]
async fn a_change_request_survives_a_leader_shutdown() {
    let cluster = Cluster::adders(3).start_stable(STEADY).await;
    let leader = 1;
    let asked = 2;
    let other = 3;
    // If the leader shuts down before it answers the request, the next leader answers instead.
    let goal = ChangeMembership::new().priority(NodeId(other), 5);
    let sent = cluster[asked].spawn_send(goal);
    cluster[leader].do_send(Shutdown);
    let changed = sent.await.unwrap().unwrap();
    assert_eq!(changed.configuration.priority(NodeId(other)), 5);
    let late = cluster[asked]
        .ask_ok(ChangeMembership::new().remove(NodeId(leader)))
        .await;
    assert_eq!(late.configuration.voters.len(), 2);
    assert!(late.index > Some(LogIndex(1)));
}

#[actix::test]
async fn only_the_leader_reports_which_members_are_healthy() {
    let cluster = Cluster::adders(3).start_stable(NEVER).await;
    let leader = 1;
    let seen = cluster[leader].status().await;
    assert_eq!(seen.tolerance.unwrap().now, 1);
    let healthy = seen.members.iter().map(|member| member.healthy);
    assert_eq!(Vec::from_iter(healthy), [Some(true); 3]);
    let follower = 2;
    let seen = cluster[follower].status().await;
    assert_eq!(seen.tolerance, None);
    let members = seen
        .members
        .iter()
        .map(|member| (member.role, member.healthy));
    assert_eq!(
        Vec::from_iter(members),
        [(Some(MemberRole::Voter), None); 3]
    );
    cluster.shut_down().await;
}
