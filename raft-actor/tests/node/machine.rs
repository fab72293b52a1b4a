//! State machines in whole nodes: responses, snapshots, subscriptions across compactions, and failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use raft_actor::members::TransferLeadership;
use raft_actor::messages::{ProposeBatch, TakeSnapshot};
use raft_actor::{
    Config, Consistency, LogIndex, NodeFailure, NodeId, Propose, ProposeError, Read,
    SnapshotPolicy, StartError, Subscribe, SubscribeError, WaitForEnd,
};

use crate::support::{
    Adder, Cluster, Collector, Command, CompactionEvent, Gate, MANUAL_SNAPSHOTS, NEVER, Requests,
    STEADY, add_command, patient, wait_for, wait_until,
};

fn decode_sum(outcome: Result<raft_actor::Committed, ProposeError>) -> u64 {
    let response: (u64, serde_bytes::ByteBuf) = outcome.unwrap().response_as().unwrap();
    response.0
}

#[actix::test]
async fn all_nodes_return_the_same_responses_and_states() {
    let cluster = Cluster::adders(3).start();
    for (id, total) in cluster.ids().zip([1, 3, 6]) {
        let outcome = cluster[id].ask(add_command(id)).await;
        assert_eq!(decode_sum(outcome), total);
        let refused = Propose::of(&Command::Refuse).unwrap();
        for (proposed, expected) in [
            (refused, "not this"),
            (Propose::new(vec![0xc1]), "it is no command of this program"),
        ] {
            match cluster[id].ask(proposed).await {
                Err(ProposeError::Refused { reason, .. }) => {
                    assert_eq!(reason.reason(), expected);
                }
                other => panic!("{other:?}"),
            }
        }
    }
    for id in cluster.ids() {
        assert_eq!(cluster[id].sum_and_count().await, (6, 3));
    }
    cluster.shut_down().await;
}

#[actix::test]
async fn long_responses_reach_callers_on_followers() {
    let follower = 2;
    let gate = Gate::default();
    let blockable = Adder {
        gate: gate.clone(),
        ..Adder::default()
    };
    let cluster = Cluster::new(3)
        .machine(move |id| {
            if id == follower {
                blockable.clone()
            } else {
                Adder::default()
            }
        })
        .start_stable(NEVER)
        .await;

    // A follower that has applied a command takes the response from its own ledger if the leader's answer is late.
    gate.set_blocked(true);

    // Together, the responses are longer than a frame can be.
    let long = |len| {
        let proposed = Propose::of(&Command::Long(len)).unwrap();
        cluster[follower].spawn_send(proposed)
    };
    let many: Vec<_> = (0..400).map(|_| long(40_000)).collect();
    for outcome in many {
        assert!(outcome.await.unwrap().unwrap().response.len() > 40_000);
    }
    // This response alone is too long for a frame. The caller only learns that the command was applied.
    match long(8 << 20).await.unwrap() {
        Err(ProposeError::ResponseForgotten { .. }) => {}
        other => panic!("{:?}", other.map(|committed| committed.index)),
    }

    gate.set_blocked(false);
    assert_eq!(cluster[follower].sum_and_count().await, (0, 401));
    cluster.shut_down().await;
}

#[actix::test]
async fn a_restart_uses_the_snapshot_and_later_entries() {
    // Automatic upgrades are off, because a version switch would add a log entry at an unpredictable time.
    let mut cluster = Cluster::adders(1)
        .configure(patient)
        .configure(|config| {
            config
                .snapshots(MANUAL_SNAPSHOTS)
                .keep_log(Duration::ZERO)
                .automatic_upgrade(false)
        })
        .start();
    for n in 1..=20 {
        cluster[1].add(n).await;
    }
    let last = cluster[1].ask_ok(TakeSnapshot).await;
    let again = cluster[1].ask(TakeSnapshot).await;
    assert_eq!(again, Err(raft_actor::errors::SnapshotError::NothingNew));
    for n in 21..=30 {
        cluster[1].add(n).await;
    }
    cluster.restart(1).await;
    assert_eq!(cluster[1].sum_and_count().await, (465, 30));

    // The log begins after the snapshot.
    let refused = cluster[1]
        .ask(Subscribe::from_start(Collector::default().recipient()).until_compacted())
        .await;
    let first = last.index.next();
    assert_eq!(refused.unwrap_err(), SubscribeError::Compacted { first });
    let log = Collector::of(&cluster[1]).await;
    log.wait_for(10).await;
    let replacement = CompactionEvent::Snapshot {
        last_index: last.index.0,
        sum: 210,
    };
    assert_eq!(log.compactions(), [replacement]);
    assert!(log.indexes()[0] > last.index.0);
    cluster.shut_down().await;
}

#[actix::test]
async fn an_offline_node_receives_a_snapshot_and_continues() {
    let policy = SnapshotPolicy {
        every_entries: 50,
        every_bytes: 0,
        margin_entries: 5,
    };
    let mut cluster = Cluster::adders(3)
        .configure(|config| config.snapshots(policy).keep_log(Duration::ZERO))
        .start_stable(STEADY)
        .await;
    let away = 2;
    let next = 3;
    cluster[1].add(1).await;
    cluster[away].stop().await;

    // A leader keeps the entries that a follower lacks only if that follower has answered it. The offline follower has
    // never answered the next leader.
    cluster.make_leader(next).await;
    cluster[next]
        .ask(ProposeBatch(vec![add_command(1); 300]))
        .await;
    cluster[next]
        .wait_for("a compaction", |it| it.log_start.0 >= 200)
        .await;

    cluster.spawn(away);
    // This subscriber starts at an index that the snapshot has replaced.
    let log = Collector::of(&cluster[away]).await;
    assert_eq!(cluster[away].sum_and_count().await, (301, 301));

    cluster[away]
        .ask(ProposeBatch(vec![add_command(1); 30]))
        .await;
    for id in cluster.ids() {
        assert_eq!(cluster[id].sum_and_count().await, (331, 331));
    }

    let all = async || {
        // Together, the last delivered snapshot and the commands after it account for all commands.
        let replacement = log.compactions().pop();
        let Some(CompactionEvent::Snapshot { last_index, sum }) = replacement else {
            return None;
        };
        let later = log.indexes().iter().filter(|i| **i > last_index).count() as u64;
        (sum + later == 331).then_some(())
    };
    wait_for("the subscriber to see everything", all).await;
    let indexes = log.indexes();
    assert!(indexes.is_sorted_by(|a, b| a < b), "{indexes:?}");
    cluster.shut_down().await;
}

#[actix::test]
async fn the_retention_removes_entries_and_leaves_a_gap() {
    let policy = SnapshotPolicy {
        every_entries: 40,
        every_bytes: 0,
        margin_entries: 0,
    };
    let mut cluster = Cluster::new(1)
        .configure(|config| {
            config
                .snapshots(policy)
                .keep_log(Duration::ZERO)
                .retention(10)
        })
        .start();

    for n in 0..100 {
        let proposed = Propose::new(format!("{n}"));
        cluster[1].ask_ok(proposed).await;
    }
    let first = wait_for("a compaction", async || {
        let to = Collector::default().recipient();
        match cluster[1]
            .ask(Subscribe::from_start(to).until_compacted())
            .await
        {
            Err(SubscribeError::Compacted { first }) => Some(first.0),
            _ => None,
        }
    })
    .await;
    assert!((30..=100).contains(&first), "{first}");

    // After a restart, the old entries are not in memory either.
    cluster.restart(1).await;
    let log = Collector::of(&cluster[1]).await;
    log.wait_for_last("99").await;
    let gaps = log.compactions();
    let [CompactionEvent::Gap { from: 1, first }] = gaps[..] else {
        panic!("{gaps:?}");
    };
    assert!(log.indexes()[0] >= first);
    cluster.shut_down().await;
}

#[actix::test]
async fn a_cursor_keeps_its_position_across_restarts() {
    let mut cluster = Cluster::adders(1).start();
    let mut all = Vec::new();
    for round in 0..3 {
        let log = Collector::default();
        let subscription = cluster[1]
            .ask_ok(Subscribe::from_cursor("mine", log.recipient()).until_compacted())
            .await;
        let other = Collector::default().recipient();
        let again = cluster[1].send(Subscribe::from_cursor("mine", other).until_compacted());
        let in_use = SubscribeError::CursorInUse("mine".to_owned());
        assert_eq!(again.await.unwrap().unwrap_err(), in_use);
        for _ in 0..10 {
            cluster[1].add(round).await;
        }
        subscription.caught_up().await.unwrap();
        cluster.restart(1).await;
        all.extend(log.indexes());
    }
    // A shutdown saves the cursor, so no event that was handled is delivered again.
    assert!(all.len() == 30 && all.is_sorted_by(|a, b| a < b), "{all:?}");
    cluster.shut_down().await;
}

#[actix::test]
async fn a_replica_that_differs_from_the_majority_ends() {
    let machines: [Adder; 3] = Default::default();
    let is_faulty = Arc::clone(&machines[1].is_faulty);
    let cluster = Cluster::new(3)
        .machine(move |id| machines[id as usize - 1].clone())
        .start_stable(NEVER)
        .await;
    let leader = 1;
    let faulty = 2;
    cluster[leader].add(1).await;

    is_faulty.store(true, Ordering::SeqCst);
    let ended = cluster[faulty].send(WaitForEnd);
    cluster[leader].add(1).await;
    match ended.await.unwrap() {
        Err(failure @ NodeFailure::Diverged { .. }) => {
            for advice in ["the clock", "`testing::check`", "`Raft::compare`"] {
                assert!(failure.to_string().contains(advice), "{failure}");
            }
        }
        other => panic!("{other:?}"),
    }

    let others = [1, 3];
    for id in others {
        cluster[id].add(1).await;
    }
    assert_eq!(cluster[others[0]].sum_and_count().await, (4, 4));
    assert_eq!(cluster[others[1]].sum_and_count().await, (4, 4));

    for id in others {
        cluster[id].stop().await;
    }
}

#[actix::test]
async fn a_panic_in_the_state_machine_ends_the_node() {
    let cluster = Cluster::adders(1).start();
    cluster[1].add(1).await;
    let ended = cluster[1].send(WaitForEnd);
    let panics = Propose::of(&Command::Panic).unwrap();
    let outcome = cluster[1].ask(panics).await;
    assert!(
        matches!(outcome, Err(ProposeError::Unknown { .. })),
        "{outcome:?}"
    );
    match ended.await.unwrap() {
        Err(NodeFailure::StateMachinePanicked { message, .. }) => {
            assert!(message.contains("what was that"), "{message}");
        }
        other => panic!("{other:?}"),
    }
    let refused = cluster[1].ask(add_command(1)).await;
    assert!(
        matches!(refused, Err(ProposeError::Failed(_))),
        "{refused:?}"
    );
}

#[actix::test]
async fn a_panic_in_a_read_fails_only_that_read() {
    let cluster = Cluster::adders(1).start();
    cluster[1].add(1).await;
    let read = Read::new(|_: &Adder| -> u64 { panic!("no") });
    let answer = cluster[1].ask(read).await;
    assert!(
        matches!(answer, Err(raft_actor::ReadError::Panicked(_))),
        "{answer:?}"
    );
    assert_eq!(cluster[1].sum_and_count().await, (1, 1));
    cluster.shut_down().await;
}

#[actix::test]
async fn a_slow_state_machine_causes_busy_errors() {
    let machine = Adder::default();
    let gate = machine.gate.clone();
    let limits = |config: Config| {
        config
            .max_command_bytes(1 << 10)
            .max_unapplied_bytes(1 << 10)
    };
    let mut cluster = Cluster::new(1).configure(limits);
    cluster.spawn_with(1, machine);
    cluster[1].add(1).await;

    gate.set_blocked(true);
    // While the state machine is blocked, only refused proposals are answered.
    let mut outcomes = Vec::new();
    wait_until("a refusal", async || {
        outcomes.extend((0..20).map(|_| cluster[1].spawn_send(add_command(1))));
        outcomes.iter().any(|outcome| outcome.is_finished())
    })
    .await;

    gate.set_blocked(false);
    let mut applied = 1;
    let mut busy = 0;
    for outcome in outcomes {
        match outcome.await.unwrap() {
            Ok(_) => applied += 1,
            Err(ProposeError::Busy) => busy += 1,
            other => panic!("{other:?}"),
        }
    }
    assert!(applied > 1 && busy > 0, "{applied} applied, {busy} refused");
    assert_eq!(cluster[1].sum_and_count().await.1, applied);

    wait_for("it to take proposals again", async || {
        cluster[1].ask(add_command(1)).await.ok()
    })
    .await;
    cluster.shut_down().await;
}

#[actix::test]
async fn a_persistent_state_machine_continues_from_its_file() {
    let dir = tempfile::tempdir().unwrap();
    let writes_left = Arc::new(AtomicU64::new(u64::MAX));
    let gate = Gate::default();
    let machine = Adder {
        state_file: Some(dir.path().join("state")),
        writes_left: Some(Arc::clone(&writes_left)),
        gate: gate.clone(),
        ..Adder::default()
    };
    let mut cluster = Cluster::new(1)
        .configure(|config| config.snapshots(MANUAL_SNAPSHOTS).keep_log(Duration::ZERO))
        .machine(move |_| machine.clone())
        .start();
    for n in 1..=20 {
        cluster[1].add(n).await;
    }

    // The state machine's file is up to date with the log, so no entry is applied again.
    cluster.restart(1).await;
    assert_eq!(cluster[1].sum_and_count().await, (210, 20));
    assert_eq!(gate.calls(), 20);

    // The state machine's file is older than the log, so only the missing entries are applied.
    writes_left.store(0, Ordering::SeqCst);
    for n in 21..=30 {
        cluster[1].add(n).await;
    }
    cluster.restart(1).await;
    assert_eq!(cluster[1].sum_and_count().await, (465, 30));
    assert_eq!(gate.calls(), 40);

    // The state machine's file is older than a snapshot that has replaced the log, so the snapshot is restored.
    cluster[1].ask_ok(TakeSnapshot).await;
    cluster.restart(1).await;
    assert_eq!(cluster[1].sum_and_count().await, (465, 30));
    assert_eq!(gate.calls(), 40);

    writes_left.store(u64::MAX, Ordering::SeqCst);
    cluster[1].add(35).await;
    cluster.restart(1).await;
    assert_eq!(cluster[1].sum_and_count().await, (500, 31));
    assert_eq!(gate.calls(), 41);
    cluster.shut_down().await;
}

#[actix::test]
async fn a_state_machine_ahead_of_the_log_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let machine = Adder {
        state_file: Some(dir.path().join("state")),
        ..Adder::default()
    };
    let cluster = Cluster::new(1).machine(move |_| machine.clone()).start();
    for n in 1..=5 {
        cluster[1].add(n).await;
    }
    let applied = cluster[1].status().await.applied;
    cluster[1].stop().await;
    cluster.disk(1).lose_from(LogIndex(applied.0 - 1));
    let error = cluster.try_spawn(1).unwrap_err();
    assert!(matches!(error, StartError::PersistedState(_)), "{error}");
}

#[actix::test]
async fn leadership_is_transferred_on_request_and_at_shutdown() {
    // The leader can only change through a leadership transfer.
    let mut cluster = Cluster::adders(3)
        .configure(|config| config.early_campaign(false))
        .start_stable(NEVER)
        .await;
    let leader = 1;
    let to = NodeId(2);
    let transfer = TransferLeadership { to: Some(to) };
    let transferred = cluster[leader].ask(transfer).await;
    assert_eq!(transferred, Ok(to));
    assert_eq!(cluster.leader().await, to.0);
    cluster[leader].add(1).await;

    cluster.wait_until_healthy().await;
    cluster.restart(to.0).await;
    let next = cluster.leader().await;
    assert!(next != to.0);
    assert_eq!(cluster[to.0].sum_and_count().await, (1, 1));
    cluster.shut_down().await;
}

#[actix::test]
async fn a_stale_read_does_not_wait_for_a_majority() {
    let cluster = Cluster::adders(3).start();
    cluster[1].add(3).await;
    cluster[2].sum_and_count().await;
    tokio::join!(cluster[1].stop(), cluster[3].stop());
    let read = || Read::new(|adder: &Adder| adder.state.sum);
    let stale = cluster[2]
        .ask_ok(read().consistency(Consistency::Stale))
        .await;
    assert_eq!(stale.value, 3);
    let fresh = cluster[2]
        .ask(read().timeout(Duration::from_millis(500)))
        .await;
    assert!(fresh.is_err(), "{fresh:?}");
    cluster[2].stop().await;
}
