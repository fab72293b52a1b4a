//! Which node leads, and which nodes are ready, while disks or state machines are slow.
//!
//! A node lags after two seconds, and a leader that lags hands over after one more second.

use std::collections::BTreeSet;

use super::cluster::{Cluster, Counter, command};
use super::*;
use crate::config::TICK;
use crate::monitoring::NotReady;

const SECOND: Duration = Duration::from_secs(1);

fn is_lagging(node: &Node) -> bool {
    matches!(
        node.health().why,
        Some(NotReady::Lagging { .. } | NotReady::Blocked)
    )
}

#[test]
fn a_leader_with_a_slow_disk_does_not_hand_over_to_another_one() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(5);
    for _ in 0..50 {
        cluster.held_disks.extend([1, 2]);
        let answer = cluster.propose(3, command(0));
        cluster.run_for(2 * TICK);
        cluster.held_disks.clear();
        cluster.wait_for(answer).unwrap();
    }
    assert_eq!(cluster.leader(), Some(1), "the disk was slow only briefly");

    // All logs are equal now, so node 2 would be the first choice.
    cluster.run_for(2 * SECOND);
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn a_command_that_is_slow_on_all_nodes_causes_no_election() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    let before = cluster.leadership();

    cluster.blocked_appliers.extend([1, 2, 3]);
    let answer = cluster.propose(1, command(0));
    cluster.run_until("the leader to lag", |cluster| is_lagging(&cluster[1]));
    cluster.run_for(3 * SECOND);
    assert_eq!(cluster[1].health().why, Some(NotReady::Blocked));

    // The followers finish the command before the leader does.
    cluster.blocked_appliers = [1].into();
    cluster.run_for(SECOND / 2);
    cluster.blocked_appliers.clear();
    cluster.wait_for(answer).unwrap();

    cluster.run_for(2 * SECOND);
    assert_eq!(cluster.leadership(), before);
    assert_eq!(cluster[1].status().tolerance.unwrap().now, 1);
}

#[test]
fn a_node_that_has_not_applied_its_log_does_not_take_the_leadership() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    // Of two followers with the same log, the one with the lower id is preferred.
    cluster.stop(2);
    cluster.commit(1);
    cluster.blocked_appliers.insert(2);
    cluster.start(2);
    cluster.run_until("a leader", |cluster| cluster[2].health().leader.is_some());
    assert!(is_lagging(&cluster[2]));

    cluster.run_for(SECOND / 2);
    assert_eq!(cluster[1].status().members[1].healthy, Some(false));
    cluster.transfer_leadership(2).unwrap_err();

    cluster.stop(1);
    assert_eq!(cluster.leader(), Some(3));
    cluster.commit(3);
}

#[test]
fn entries_truncated_after_a_restart_do_not_make_later_entries_overdue() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    let last = cluster[1].status().last.index.0 + 50;
    cluster.stop(2);
    cluster.stop(3);
    let _answers = [(); 50].map(|()| cluster.propose(1, command(0).without_session()));
    cluster.run_until("the entries", |cluster| {
        cluster[1].status().durable.0 >= last
    });
    cluster.stop(1);

    cluster.start(2);
    cluster.start(3);
    cluster.commit(2);
    cluster.start(1);
    cluster.run_until("readiness", |cluster| cluster[1].health().ready);

    cluster.blocked_appliers.insert(1);
    let index = cluster.commit(2).index;
    cluster.run_for(SECOND);
    assert!(index.0 < last && cluster[1].status().commit >= index);
    assert_eq!(cluster[1].health().why, None);
}

#[test]
fn a_restarted_high_priority_node_leads_again_only_after_a_delay() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    let change = ChangeMembership::new().priority(NodeId(3), 9);
    cluster
        .ask(1, |node, now| node.change_membership(now, change))
        .unwrap();
    cluster.run_until("the preferred leader", |cluster| {
        cluster.leader() == Some(3)
    });

    cluster.stop(3);
    cluster.commit(1);
    cluster.run_for(SECOND);

    let returned_at = cluster.now;
    cluster.start(3);
    cluster.run_until("its return", |cluster| cluster.leader() == Some(3));
    let delay = cluster.now - returned_at;
    assert!((6 * SECOND..8 * SECOND).contains(&delay), "{delay:?}");
}

#[test]
fn a_lasting_backlog_keeps_nodes_ready_and_lets_a_new_leader_start_its_task() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    // Each command waits for four seconds.
    let slow = || command(100).timeout(60 * SECOND);
    let mut answers = [(); 40].map(|()| cluster.propose(1, slow()));
    let mut run_under_load = |cluster: &mut Cluster, what, holds: &dyn Fn(&Cluster) -> bool| {
        cluster.run_until(what, |cluster| {
            for answer in &mut answers {
                if let Ok(outcome) = answer.try_recv() {
                    outcome.unwrap();
                    *answer = cluster.propose(1, slow());
                }
            }
            holds(cluster)
        });
        for id in cluster.ids() {
            assert_eq!(cluster[id].health().why, None, "node {id} after {what}");
        }
    };
    run_under_load(&mut cluster, "a backlog", &|cluster| {
        cluster[1].status().applied.0 > 60
    });

    cluster.transfer_leadership(2).unwrap();
    run_under_load(&mut cluster, "the task", &|cluster| {
        cluster[2].leader_task_term().is_some()
    });

    let now = cluster.now;
    let demoted = cluster[1].change_membership(now, ChangeMembership::new().demote(NodeId(1)));
    run_under_load(&mut cluster, "the demotion", &|_| !demoted.is_empty());
    cluster.wait_for(demoted).unwrap();
}

#[test]
fn a_task_that_begins_with_a_slow_read_does_not_cause_endless_elections() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    let mut terms = BTreeSet::new();
    let mut reads = Vec::new();

    for _ in 0..120 {
        for id in cluster.ids() {
            if let Some(term) = cluster[id].leader_task_term()
                && terms.insert(term)
            {
                let now = cluster.now;
                reads.push(cluster[id].read(now, Read::new(|_: &Counter| spend(4 * SECOND))));
            }
        }
        let _answer = cluster.propose(1, command(0));
        cluster.run_for(SECOND / 10);
    }

    // The first leader hands over during its read, but the second one waits for longer.
    assert_eq!(terms.len(), 2, "{terms:?}");
    cluster.wait_for(reads.pop().unwrap()).unwrap();
}

#[test]
fn callers_do_not_wait_for_the_whole_backlog_after_the_leader_has_shut_down() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    // The first command of a leader also appends a reading of its clock.
    cluster.commit(1);
    let last = cluster[1].status().last.index.0 + 120;
    // One of the two followers becomes the leader.
    let calls = [2, 3].map(|id| (id, [(); 60].map(|()| cluster.propose(id, command(50)))));
    cluster.run_until("the commits", |cluster| {
        cluster[1].status().commit.0 >= last
    });
    cluster.stop(1);

    for (id, answers) in &calls {
        cluster.run_until("the first answers", |_| {
            answers[..15].iter().all(|answer| !answer.is_empty())
        });
        assert!(cluster[*id].status().applied.0 < last, "node {id}");
    }
    for answer in calls.into_iter().flat_map(|(_, answers)| answers) {
        let index = cluster.wait_for(answer).unwrap().index;
        assert!(index.0 <= last, "{index} is after {last}");
    }
    assert_eq!(cluster.command_count(2), 4 + 120);
}

#[test]
fn a_blocked_applier_causes_a_warning_after_ten_seconds_but_the_end_of_a_restore_does_not() {
    let _runtime = enter_runtime();
    let mut cluster = Cluster::new(3);
    let kinds = |node: &mut Node| {
        let warnings = node.group().publish_warnings();
        warnings.iter().map(|it| it.kind()).collect::<Vec<_>>()
    };

    cluster.blocked_appliers.extend([2, 3]);
    cluster[3].group().memory.set_restoring(true);
    cluster.run_for(9 * SECOND);
    assert!(kinds(&mut cluster[2]).is_empty());
    cluster.run_for(2 * SECOND);
    assert_eq!(kinds(&mut cluster[2]), ["StateMachineStuck"]);
    assert!(kinds(&mut cluster[3]).is_empty());

    // A peer can ask for the warnings before the next tick.
    cluster[3].group().memory.record_activity();
    cluster[3].group().memory.set_restoring(false);
    assert!(kinds(&mut cluster[3]).is_empty());
}
