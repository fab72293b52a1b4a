//! State machines in whole nodes: responses, snapshots, subscriptions across compactions, and failures.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use crate::support::{
    Adder, Cluster, Collector, Command, CompactionEvent, add_command, spawn_send, status, wait_for,
    wait_for_deliveries,
};
use actix::prelude::*;
use raft_actor::{
    Consistency, Delivered, LogIndex, NodeFailure, NodeId, Propose, ProposeError, Read, Shutdown,
    SnapshotPolicy, Subscribe, SubscribeError, TakeSnapshot, TransferLeadership, WaitForEnd,
};

/// Returns a policy that takes snapshots only on request, and keeps no log entries behind them.
fn manual_snapshots() -> SnapshotPolicy {
    SnapshotPolicy {
        every_entries: 0,
        every_bytes: 0,
        margin_entries: 0,
    }
}

fn decode_sum(outcome: Result<raft_actor::Committed, ProposeError>) -> u64 {
    let response: (u64, serde_bytes::ByteBuf) = outcome.unwrap().response_as().unwrap();
    response.0
}

#[actix::test]
async fn all_nodes_return_the_same_responses_and_states() {
    let cluster = Cluster::start(3, |config| config);
    for (id, total) in cluster.ids().zip([1, 3, 6]) {
        let outcome = cluster.node(id).send(add_command(id)).await.unwrap();
        assert_eq!(decode_sum(outcome), total);
        let refused = Propose::of(&Command::Refuse).unwrap();
        for (proposed, expected) in [
            (refused, "not this"),
            (Propose::new(vec![0xc1]), "it is no command of this program"),
        ] {
            match cluster.node(id).send(proposed).await.unwrap() {
                Err(ProposeError::Refused { reason, .. }) => {
                    assert_eq!(reason.reason(), expected);
                }
                other => panic!("{other:?}"),
            }
        }
    }
    for id in cluster.ids() {
        assert_eq!(cluster.sum_and_count(id).await, (6, 3));
    }
    cluster.shut_down().await;
}

#[actix::test]
async fn long_responses_reach_callers_on_followers() {
    let cluster = Cluster::start(3, |config| config.propose_timeout(Duration::from_secs(60)));
    let follower = cluster.follower().await;
    // Together, the responses are longer than a frame can be.
    let long = |len| {
        let proposed = Propose::of(&Command::Long(len)).unwrap();
        spawn_send(cluster.node(follower), proposed)
    };
    let began = Instant::now();
    let many: Vec<_> = (0..400).map(|_| long(40_000)).collect();
    for outcome in many {
        assert!(outcome.await.unwrap().unwrap().response.len() > 40_000);
    }
    // This response alone is too long for a frame. The caller only learns that the command was applied.
    match long(8 << 20).await.unwrap() {
        Err(ProposeError::ResponseForgotten { .. }) => {}
        other => panic!("{:?}", other.map(|committed| committed.index)),
    }
    assert!(
        began.elapsed() < Duration::from_secs(40),
        "answers were lost"
    );
    assert_eq!(cluster.sum_and_count(follower).await, (0, 401));
    cluster.shut_down().await;
}

#[actix::test]
async fn a_restart_uses_the_snapshot_and_later_entries() {
    // Automatic upgrades are off, because a version switch would add a log entry at an unpredictable time.
    let mut cluster = Cluster::start(1, |config| {
        config
            .snapshots(manual_snapshots())
            .automatic_upgrade(false)
    });
    for n in 1..=20 {
        cluster.node(1).send(add_command(n)).await.unwrap().unwrap();
    }
    let last = cluster.node(1).send(TakeSnapshot).await.unwrap().unwrap();
    let again = cluster.node(1).send(TakeSnapshot).await.unwrap();
    assert_eq!(again, Err(raft_actor::SnapshotError::NothingNew));
    for n in 21..=30 {
        cluster.node(1).send(add_command(n)).await.unwrap().unwrap();
    }
    cluster.restart(1).await;
    assert_eq!(cluster.sum_and_count(1).await, (465, 30));

    // The log begins after the snapshot.
    let collector = Collector::default();
    let (log, compacted) = (
        Arc::clone(&collector.log),
        Arc::clone(&collector.compactions),
    );
    let to = collector.start();
    let from_start = Subscribe::from_start(to.clone().recipient::<Delivered>());
    let refused = cluster.node(1).send(from_start).await.unwrap();
    let first = last.index.next();
    assert_eq!(refused.unwrap_err(), SubscribeError::Compacted { first });
    let from_start = Subscribe::from_start(to.clone().recipient::<Delivered>());
    let from_start = from_start.or_compacted(to.recipient());
    cluster.node(1).send(from_start).await.unwrap().unwrap();
    wait_for_deliveries(&log, 10).await;
    let replacement = CompactionEvent::Snapshot {
        last_index: last.index.0,
        sum: 210,
    };
    assert_eq!(*compacted.lock().unwrap(), [replacement]);
    assert!(log.lock().unwrap()[0].0 > last.index.0);
    cluster.shut_down().await;
}

#[actix::test]
async fn an_offline_node_receives_a_snapshot_and_continues() {
    let policy = SnapshotPolicy {
        every_entries: 50,
        every_bytes: 0,
        margin_entries: 5,
    };
    let mut cluster = Cluster::start(3, move |config| config.snapshots(policy));
    let led = cluster.leader().await;
    cluster
        .node(led)
        .send(add_command(1))
        .await
        .unwrap()
        .unwrap();
    let away = led % 3 + 1;
    cluster.node(away).send(Shutdown).await.unwrap().unwrap();
    // A leader keeps the entries that a follower lacks only if that follower has answered it. The offline follower has
    // never answered the next leader.
    let here = (cluster.ids())
        .find(|id| *id != away && *id != led)
        .unwrap();
    let next = here;
    let to = Some(NodeId(next));
    let transferred = cluster.node(led).send(TransferLeadership { to }).await;
    assert_eq!(transferred.unwrap(), Ok(NodeId(next)));
    for _ in 0..300 {
        cluster
            .node(here)
            .send(add_command(1))
            .await
            .unwrap()
            .unwrap();
    }
    let subscribe_from = async |index| {
        let to = Collector::default().start().recipient::<Delivered>();
        let subscribe = Subscribe::from_index(LogIndex(index), to);
        cluster.node(next).send(subscribe).await.unwrap()
    };
    wait_for("a compaction of what the node lacks", async || {
        subscribe_from(200).await.is_err().then_some(())
    })
    .await;
    cluster.nodes[away as usize - 1] = cluster.spawn(away);
    // This subscriber starts at an index that the snapshot has replaced.
    let collector = Collector::default();
    let (log, compacted) = (
        Arc::clone(&collector.log),
        Arc::clone(&collector.compactions),
    );
    let to = collector.start();
    let from_start = Subscribe::from_start(to.clone().recipient::<Delivered>());
    let from_start = from_start.or_compacted(to.recipient());
    cluster.node(away).send(from_start).await.unwrap().unwrap();
    assert_eq!(cluster.sum_and_count(away).await, (301, 301));
    for _ in 0..30 {
        cluster
            .node(away)
            .send(add_command(1))
            .await
            .unwrap()
            .unwrap();
    }
    for id in cluster.ids() {
        assert_eq!(cluster.sum_and_count(id).await, (331, 331));
    }
    let all = async || {
        // Together, the last delivered snapshot and the commands after it account for all commands.
        let replacement = compacted.lock().unwrap().last().cloned();
        let Some(CompactionEvent::Snapshot { last_index, sum }) = replacement else {
            return None;
        };
        let later = log
            .lock()
            .unwrap()
            .iter()
            .filter(|(i, _)| *i > last_index)
            .count() as u64;
        (sum + later == 331).then_some(())
    };
    wait_for("the subscriber to see everything", all).await;
    let indexes: Vec<_> = log
        .lock()
        .unwrap()
        .iter()
        .map(|(index, _)| *index)
        .collect();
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
    let mut cluster = Cluster::start_with(
        1,
        move |config| config.snapshots(policy).retention(10),
        |_| None,
    );
    for n in 0..100 {
        let proposed = Propose::new(format!("{n}"));
        cluster.node(1).send(proposed).await.unwrap().unwrap();
    }
    let first = wait_for("a compaction", async || {
        let to = Collector::default().start().recipient::<Delivered>();
        match cluster
            .node(1)
            .send(Subscribe::from_start(to))
            .await
            .unwrap()
        {
            Err(SubscribeError::Compacted { first }) => Some(first.0),
            _ => None,
        }
    })
    .await;
    assert!((30..=100).contains(&first), "{first}");
    // After a restart, the old entries are not in memory either.
    cluster.restart(1).await;
    let collector = Collector::default();
    let (log, compacted) = (
        Arc::clone(&collector.log),
        Arc::clone(&collector.compactions),
    );
    let to = collector.start();
    let from_start = Subscribe::from_start(to.clone().recipient::<Delivered>());
    let from_start = from_start.or_compacted(to.recipient());
    cluster.node(1).send(from_start).await.unwrap().unwrap();
    wait_for("the last one", async || {
        let last = log.lock().unwrap().last().cloned();
        last.is_some_and(|(_, command)| command == "99")
            .then_some(())
    })
    .await;
    let gaps = compacted.lock().unwrap().clone();
    let [
        CompactionEvent::Gap {
            from_index: 1,
            first_available: first,
        },
    ] = gaps[..]
    else {
        panic!("{gaps:?}");
    };
    assert!(log.lock().unwrap()[0].0 >= first);
    cluster.shut_down().await;
}

#[actix::test]
async fn a_cursor_keeps_its_position_across_restarts() {
    let mut cluster = Cluster::start(1, |config| config);
    let mut all = Vec::new();
    for round in 0..3 {
        let collector = Collector::default();
        let log = Arc::clone(&collector.log);
        let to = collector.start().recipient::<Delivered>();
        let subscribe = Subscribe::from_cursor("mine", to);
        cluster.node(1).send(subscribe).await.unwrap().unwrap();
        let other = Collector::default().start().recipient::<Delivered>();
        let again = cluster.node(1).send(Subscribe::from_cursor("mine", other));
        let in_use = SubscribeError::CursorInUse("mine".to_owned());
        assert_eq!(again.await.unwrap().unwrap_err(), in_use);
        for _ in 0..10 {
            cluster
                .node(1)
                .send(add_command(round))
                .await
                .unwrap()
                .unwrap();
        }
        wait_for_deliveries(&log, 10).await;
        cluster.restart(1).await;
        all.extend(log.lock().unwrap().iter().map(|(index, _)| *index));
    }
    // A shutdown saves the cursor. Only events whose acknowledgement was still in flight are delivered again.
    assert!(all.len() >= 30 && all.len() <= 35, "{all:?}");
    all.dedup();
    all.sort_unstable();
    all.dedup();
    assert_eq!(all.len(), 30);
    cluster.shut_down().await;
}

#[actix::test]
async fn a_replica_that_differs_from_the_majority_ends() {
    let is_faulty: [Arc<AtomicBool>; 3] = Default::default();
    let new_machine = {
        let is_faulty = is_faulty.clone();
        move |id: u64| {
            let is_faulty = Arc::clone(&is_faulty[id as usize - 1]);
            Some(Adder {
                is_faulty,
                ..Adder::default()
            })
        }
    };
    let cluster = Cluster::start_with(3, |config| config, new_machine);
    let leader = cluster.leader().await;
    cluster
        .node(leader)
        .send(add_command(1))
        .await
        .unwrap()
        .unwrap();
    let faulty = cluster.follower().await;
    is_faulty[faulty as usize - 1].store(true, Ordering::SeqCst);
    let ended = cluster.node(faulty).send(WaitForEnd);
    cluster
        .node(leader)
        .send(add_command(1))
        .await
        .unwrap()
        .unwrap();
    let began = Instant::now();
    match ended.await.unwrap() {
        Err(NodeFailure::Diverged { .. }) => {}
        other => panic!("{other:?}"),
    }
    // The expected time is one second. The rest of the limit is slack for a busy machine.
    assert!(
        began.elapsed() < Duration::from_secs(3),
        "{:?}",
        began.elapsed()
    );
    let others: Vec<_> = cluster.ids().filter(|id| *id != faulty).collect();
    for id in &others {
        cluster
            .node(*id)
            .send(add_command(1))
            .await
            .unwrap()
            .unwrap();
    }
    assert_eq!(cluster.sum_and_count(others[0]).await, (4, 4));
    assert_eq!(cluster.sum_and_count(others[1]).await, (4, 4));
    for id in others {
        cluster.node(id).send(Shutdown).await.unwrap().unwrap();
    }
}

#[actix::test]
async fn a_panic_in_the_state_machine_ends_the_node() {
    let cluster = Cluster::start(1, |config| config);
    cluster.node(1).send(add_command(1)).await.unwrap().unwrap();
    let ended = cluster.node(1).send(WaitForEnd);
    let panics = Propose::of(&Command::Panic).unwrap();
    let outcome = cluster.node(1).send(panics).await.unwrap();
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
    let refused = cluster.node(1).send(add_command(1)).await.unwrap();
    assert!(
        matches!(refused, Err(ProposeError::Failed(_))),
        "{refused:?}"
    );
}

#[actix::test]
async fn a_panic_in_a_read_fails_only_that_read() {
    let cluster = Cluster::start(1, |config| config);
    cluster.node(1).send(add_command(1)).await.unwrap().unwrap();
    let read = Read::new(|_: &Adder| -> u64 { panic!("no") });
    let answer = cluster.node(1).send(read).await.unwrap();
    assert!(
        matches!(answer, Err(raft_actor::ReadError::Panicked(_))),
        "{answer:?}"
    );
    assert_eq!(cluster.sum_and_count(1).await, (1, 1));
    cluster.shut_down().await;
}

#[actix::test]
async fn a_slow_state_machine_causes_busy_errors() {
    let cluster = Cluster::start(1, |config| {
        let config = config
            .max_command_bytes(1 << 10)
            .max_unapplied_bytes(1 << 10);
        config.propose_timeout(Duration::from_secs(60))
    });
    cluster.node(1).send(add_command(1)).await.unwrap().unwrap();
    let slow = || Propose::of(&Command::Sleep(2)).unwrap();
    let mut outcomes = Vec::new();
    // Send the proposals in waves, because proposals that arrive together are accepted together.
    for _ in 0..10 {
        outcomes.extend((0..100).map(|_| spawn_send(cluster.node(1), slow())));
        tokio::time::sleep(Duration::from_millis(30)).await;
    }
    let (mut applied, mut busy) = (1, 0);
    for outcome in outcomes {
        match outcome.await.unwrap() {
            Ok(_) => applied += 1,
            Err(ProposeError::Busy) => busy += 1,
            other => panic!("{other:?}"),
        }
    }
    assert!(applied > 1 && busy > 0, "{applied} applied, {busy} refused");
    assert_eq!(cluster.sum_and_count(1).await.1, applied);
    wait_for("it to take proposals again", async || {
        cluster.node(1).send(add_command(1)).await.unwrap().ok()
    })
    .await;
    cluster.shut_down().await;
}

#[actix::test]
async fn a_persistent_state_machine_continues_from_its_file() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("state");
    let writes_left = Arc::new(AtomicU64::new(u64::MAX));
    let calls = Arc::new(AtomicU64::new(0));
    let new_machine = {
        let (writes_left, calls) = (Arc::clone(&writes_left), Arc::clone(&calls));
        move |_| {
            Some(Adder {
                state_file: Some(file.clone()),
                writes_left: Some(Arc::clone(&writes_left)),
                apply_calls: Arc::clone(&calls),
                ..Adder::default()
            })
        }
    };
    let mut cluster = Cluster::start_with(1, |c| c.snapshots(manual_snapshots()), new_machine);
    for n in 1..=20 {
        cluster.node(1).send(add_command(n)).await.unwrap().unwrap();
    }
    // The state machine's file is up to date with the log, so no entry is applied again.
    cluster.restart(1).await;
    assert_eq!(cluster.sum_and_count(1).await, (210, 20));
    assert_eq!(calls.load(Ordering::SeqCst), 20);
    // The state machine's file is older than the log, so only the missing entries are applied.
    writes_left.store(0, Ordering::SeqCst);
    for n in 21..=30 {
        cluster.node(1).send(add_command(n)).await.unwrap().unwrap();
    }
    cluster.restart(1).await;
    assert_eq!(cluster.sum_and_count(1).await, (465, 30));
    assert_eq!(calls.load(Ordering::SeqCst), 40);
    // The state machine's file is older than a snapshot that has replaced the log, so the snapshot is restored.
    cluster.node(1).send(TakeSnapshot).await.unwrap().unwrap();
    cluster.restart(1).await;
    assert_eq!(cluster.sum_and_count(1).await, (465, 30));
    assert_eq!(calls.load(Ordering::SeqCst), 40);
    writes_left.store(u64::MAX, Ordering::SeqCst);
    cluster
        .node(1)
        .send(add_command(35))
        .await
        .unwrap()
        .unwrap();
    cluster.restart(1).await;
    assert_eq!(cluster.sum_and_count(1).await, (500, 31));
    assert_eq!(calls.load(Ordering::SeqCst), 41);
    cluster.shut_down().await;
}

#[actix::test]
async fn a_state_machine_ahead_of_the_log_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let state_file = dir.path().join("state");
    let new_machine = move |_| {
        let state_file = Some(state_file.clone());
        Some(Adder {
            state_file,
            ..Adder::default()
        })
    };
    let cluster = Cluster::start_with(1, |config| config, new_machine);
    for n in 1..=5 {
        cluster.node(1).send(add_command(n)).await.unwrap().unwrap();
    }
    let applied = status(cluster.node(1)).await.applied;
    cluster.node(1).send(Shutdown).await.unwrap().unwrap();
    cluster.disks[0].lose_from(LogIndex(applied.0 - 1));
    let config = raft_actor::Config::new(NodeId(1))
        .peers([(NodeId(1), "127.0.0.1:1")])
        .memory(cluster.disks[0].clone());
    let machine = Adder {
        state_file: Some(dir.path().join("state")),
        ..Adder::default()
    };
    let error = raft_actor::RaftActor::spawn_with(config, machine).unwrap_err();
    assert!(
        matches!(error, raft_actor::StartError::OwnDisk(_)),
        "{error}"
    );
}

#[actix::test]
async fn leadership_is_transferred_on_request_and_at_shutdown() {
    let mut cluster = Cluster::start(3, |config| {
        let (min, max) = (Duration::from_secs(6), Duration::from_secs(7));
        // The election timeout is so long that the leader can only change through a leadership transfer.
        config.election_timeout(min, max)
    });
    let leader = cluster.leader().await;
    let to = NodeId(leader % 3 + 1);
    let transfer = TransferLeadership { to: Some(to) };
    let transferred = cluster.node(leader).send(transfer).await.unwrap();
    assert_eq!(transferred, Ok(to));
    assert_eq!(cluster.leader().await, to.0);
    cluster
        .node(leader)
        .send(add_command(1))
        .await
        .unwrap()
        .unwrap();

    let began = Instant::now();
    cluster.restart(to.0).await;
    let next = cluster.leader().await;
    assert!(next != to.0);
    // No node has waited for an election timeout.
    assert!(
        began.elapsed() < Duration::from_secs(5),
        "{:?}",
        began.elapsed()
    );
    assert_eq!(cluster.sum_and_count(to.0).await, (1, 1));
    cluster.shut_down().await;
}

#[actix::test]
async fn a_stale_read_does_not_wait_for_a_majority() {
    let cluster = Cluster::start(3, |config| config.propose_timeout(Duration::from_secs(2)));
    let leader = cluster.leader().await;
    cluster
        .node(leader)
        .send(add_command(3))
        .await
        .unwrap()
        .unwrap();
    cluster.sum_and_count(leader % 3 + 1).await;
    for id in cluster.ids().filter(|id| *id != leader % 3 + 1) {
        cluster.node(id).send(Shutdown).await.unwrap().unwrap();
    }
    let alone = cluster.node(leader % 3 + 1);
    let read = || Read::new(|adder: &Adder| adder.state.sum);
    let stale = alone.send(read().consistency(Consistency::Stale));
    assert_eq!(stale.await.unwrap().unwrap().value, 3);
    let fresh = alone.send(read()).await.unwrap();
    assert!(fresh.is_err(), "{fresh:?}");
    alone.send(Shutdown).await.unwrap().unwrap();
}
