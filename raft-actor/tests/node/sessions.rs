//! Tests that every proposal has exactly one outcome, across sessions, retries and cancellations, and that reads
//! reflect this outcome.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::support::{
    Adder, Cluster, Collector, add_command, spawn_send, status, wait_for, wait_for_deliveries,
};
use actix::prelude::*;
use raft_actor::{
    Cancel, Cancellation, CloseSession, Committed, Delivered, GetStatus, OpenSession, ProposalId,
    Propose, ProposeBatch, ProposeError, RaftActor, Read, ReadIndex, Resolve, Role, SessionId,
    SnapshotPolicy, Subscribe, TakeSnapshot, TransferLeadership,
};

fn manual_snapshots() -> SnapshotPolicy {
    SnapshotPolicy {
        every_entries: 0,
        every_bytes: 0,
        margin_entries: 0,
    }
}

fn proposal_id(session: SessionId, sequence: u64) -> ProposalId {
    ProposalId { session, sequence }
}

async fn open_session(node: &Addr<RaftActor>) -> SessionId {
    node.send(OpenSession::new()).await.unwrap().unwrap()
}

type ProposeResult = Result<Committed, ProposeError>;

async fn propose(node: &Addr<RaftActor>, proposal: ProposalId, n: u64) -> ProposeResult {
    node.send(add_command(n).with_id(proposal)).await.unwrap()
}

async fn resolve(
    node: &Addr<RaftActor>,
    proposal: ProposalId,
) -> Result<Option<Committed>, ProposeError> {
    node.send(Resolve(proposal)).await.unwrap()
}

#[actix::test]
async fn a_repeated_proposal_always_returns_the_first_outcome() {
    let mut cluster = Cluster::start(3, |config| config.snapshots(manual_snapshots()));
    let session = open_session(cluster.node(2)).await;
    let mut first = Vec::new();
    // Send the proposals out of the order of their sequence numbers.
    for sequence in [3, 1, 2] {
        let node = cluster.node(sequence);
        first.push((
            sequence,
            propose(node, proposal_id(session, sequence), sequence)
                .await
                .unwrap(),
        ));
    }
    let again = async |cluster: &Cluster, when: &str| {
        for node in cluster.ids() {
            for (sequence, committed) in &first {
                // A repeated proposal returns the outcome of the first attempt, even if it contains a different
                // command.
                let proposal = proposal_id(session, *sequence);
                let repeated = propose(cluster.node(node), proposal, 1000).await;
                assert_eq!(repeated.as_ref(), Ok(committed), "node {node}, {when}");
                let resolved = resolve(cluster.node(node), proposal).await;
                assert_eq!(resolved, Ok(Some(committed.clone())), "node {node}, {when}");
            }
            assert_eq!(
                cluster.sum_and_count(node).await,
                (6, 3),
                "node {node}, {when}"
            );
        }
    };
    again(&cluster, "at once").await;
    let leader = cluster.leader().await;
    let transferred = cluster.node(leader).send(TransferLeadership { to: None });
    transferred.await.unwrap().unwrap();
    again(&cluster, "with another leader").await;
    for node in cluster.ids() {
        cluster.restart(node).await;
    }
    again(&cluster, "after a restart of all").await;
    for node in cluster.ids() {
        cluster
            .node(node)
            .send(TakeSnapshot)
            .await
            .unwrap()
            .unwrap();
        cluster.restart(node).await;
    }
    again(&cluster, "after a restart from snapshots").await;

    // The cluster forgets only the outcomes that the client no longer needs.
    let done = add_command(5)
        .with_id(proposal_id(session, 4))
        .done_below(3);
    cluster.node(1).send(done).await.unwrap().unwrap();
    let forgotten = propose(cluster.node(1), proposal_id(session, 2), 1000).await;
    assert_eq!(forgotten, Err(ProposeError::Done(proposal_id(session, 2))));
    let kept = propose(cluster.node(1), proposal_id(session, 3), 1000).await;
    assert_eq!(kept.unwrap().index, first[0].1.index);
    assert_eq!(cluster.sum_and_count(2).await, (11, 4));
    cluster.shut_down().await;
}

#[actix::test]
async fn repeated_proposals_are_delivered_once() {
    let mut cluster = Cluster::start(1, |config| {
        let margin_entries = 1000;
        let snapshots = SnapshotPolicy {
            margin_entries,
            ..manual_snapshots()
        };
        config.snapshots(snapshots)
    });
    let session = open_session(cluster.node(1)).await;
    let collect = async |node: &Addr<RaftActor>| {
        let collector = Collector::default();
        let log = Arc::clone(&collector.log);
        let to = collector.start().recipient::<Delivered>();
        node.send(Subscribe::from_start(to)).await.unwrap().unwrap();
        log
    };
    let live = collect(cluster.node(1)).await;
    for sequence in 1..=20 {
        for _ in 0..3 {
            let proposal = proposal_id(session, sequence);
            propose(cluster.node(1), proposal, sequence).await.unwrap();
        }
    }
    cluster.node(1).send(add_command(0)).await.unwrap().unwrap();
    wait_for_deliveries(&live, 21).await;
    let live = live.lock().unwrap().clone();
    assert_eq!(live.len(), 21);
    let read_again = async |cluster: &Cluster, when: &str| {
        cluster.sum_and_count(1).await;
        let log = collect(cluster.node(1)).await;
        wait_for_deliveries(&log, 21).await;
        cluster
            .node(1)
            .send(ReadIndex::new())
            .await
            .unwrap()
            .unwrap();
        assert_eq!(*log.lock().unwrap(), live, "{when}");
    };
    read_again(&cluster, "at once").await;
    cluster.restart(1).await;
    read_again(&cluster, "after a restart").await;
    cluster.node(1).send(TakeSnapshot).await.unwrap().unwrap();
    cluster.restart(1).await;
    read_again(
        &cluster,
        "after a restart from a snapshot, with the log before it",
    )
    .await;
    cluster.shut_down().await;
}

#[actix::test]
async fn a_proposal_is_either_cancelled_or_applied() {
    let cluster = Cluster::start(3, |config| config);
    let session = open_session(cluster.node(1)).await;
    let (early, late) = (proposal_id(session, 1), proposal_id(session, 2));
    assert_eq!(resolve(cluster.node(2), early).await, Ok(None));
    let cancelled = cluster.node(2).send(Cancel(early)).await.unwrap();
    assert_eq!(cancelled, Ok(Cancellation::Cancelled));
    for node in cluster.ids() {
        let outcome = propose(cluster.node(node), early, 1).await;
        assert_eq!(outcome, Err(ProposeError::Cancelled));
        let resolved = resolve(cluster.node(node), early).await;
        assert_eq!(resolved, Err(ProposeError::Cancelled));
    }
    let applied = propose(cluster.node(3), late, 2).await.unwrap();
    let too_late = cluster.node(1).send(Cancel(late)).await.unwrap();
    assert_eq!(too_late, Ok(Cancellation::Applied(applied)));
    assert_eq!(cluster.sum_and_count(1).await, (2, 1));

    cluster
        .node(1)
        .send(CloseSession(session))
        .await
        .unwrap()
        .unwrap();
    let outcome = propose(cluster.node(2), proposal_id(session, 3), 1).await;
    assert_eq!(outcome, Err(ProposeError::SessionExpired(session)));
    let none = propose(cluster.node(2), proposal_id(session, 0), 1).await;
    assert_eq!(none, Err(ProposeError::SequenceZero));
    assert_eq!(cluster.sum_and_count(1).await, (2, 1));
    cluster.shut_down().await;
}

#[actix::test]
async fn only_unused_sessions_expire() {
    let cluster = Cluster::start(1, |config| config);
    let node = cluster.node(1);
    let short = OpenSession::new().expires_after(Duration::from_secs(3));
    let (used, unused) = (
        node.send(short).await.unwrap().unwrap(),
        node.send(short).await.unwrap().unwrap(),
    );
    let last = propose(node, proposal_id(unused, 1), 1).await.unwrap();
    for sequence in 1..=8 {
        tokio::time::sleep(Duration::from_millis(500)).await;
        propose(node, proposal_id(used, sequence), 1).await.unwrap();
    }
    // After the session has expired, the command is not proposed again without a session, and the error does not claim
    // that the command was not applied.
    let expired = propose(node, proposal_id(unused, 1), 1).await.unwrap_err();
    assert_eq!(expired, ProposeError::SessionExpired(unused));
    assert!(!expired.is_certainly_not_applied());
    assert_eq!(resolve(node, proposal_id(unused, 1)).await, Err(expired));
    assert!(last.index.0 > 0);
    assert_eq!(cluster.sum_and_count(1).await, (9, 9));
    cluster.shut_down().await;
}

#[actix::test]
async fn a_sequence_number_beyond_the_session_window_is_refused() {
    let cluster = Cluster::start(1, |config| config);
    let session = open_session(cluster.node(1)).await;
    let far = proposal_id(session, 65_537);
    let beyond = propose(cluster.node(1), far, 1).await;
    assert_eq!(beyond, Err(ProposeError::BeyondWindow(far)));
    propose(cluster.node(1), proposal_id(session, 65_536), 2)
        .await
        .unwrap();
    let raised = add_command(1).with_id(far).done_below(2);
    cluster.node(1).send(raised).await.unwrap().unwrap();
    assert_eq!(cluster.sum_and_count(1).await, (3, 2));
    cluster.shut_down().await;
}

/// The timeout of a proposal starts when the proposal is made. An earlier request, such as the node's request for its
/// own session, does not shorten the timeout.
#[actix::test]
async fn a_pause_does_not_shorten_the_next_timeout() {
    let timeout = Duration::from_secs(3);
    let cluster = Cluster::start(1, |config| config.propose_timeout(Duration::from_secs(3)));
    cluster.node(1).send(add_command(1)).await.unwrap().unwrap();
    tokio::time::sleep(timeout + Duration::from_millis(500)).await;
    cluster.node(1).send(add_command(2)).await.unwrap().unwrap();
    cluster.shut_down().await;
}

#[actix::test]
async fn a_batch_returns_its_outcomes_in_order() {
    let cluster = Cluster::start(3, |config| config);
    let follower = cluster.follower().await;
    let session = open_session(cluster.node(1)).await;
    let long = Propose::new(vec![0; 2 << 20]);
    let repeated = || add_command(7).with_id(proposal_id(session, 1));
    let batch = vec![
        add_command(1),
        long,
        repeated(),
        add_command(2),
        repeated(),
        add_command(3).without_session(),
    ];
    let outcomes = cluster
        .node(follower)
        .send(ProposeBatch(batch))
        .await
        .unwrap();
    assert_eq!(outcomes.len(), 6);
    assert!(matches!(outcomes[1], Err(ProposeError::TooLarge { .. })));
    assert_eq!(outcomes[2], outcomes[4]);
    let indexes: Vec<_> = [0, 2, 3, 5]
        .map(|at: usize| outcomes[at].as_ref().unwrap().index)
        .into();
    assert!(indexes.iter().all(|index| index.0 > 0));
    let none = cluster.node(follower).send(ProposeBatch(Vec::new()));
    assert_eq!(none.await.unwrap(), []);
    assert_eq!(cluster.sum_and_count(1).await, (13, 4));
    cluster.shut_down().await;
}

#[actix::test]
async fn proposals_are_applied_once_while_leaders_change() {
    let mut cluster = Cluster::start(3, |config| {
        let (min, max) = (Duration::from_millis(300), Duration::from_millis(600));
        config
            .election_timeout(min, max)
            .propose_timeout(Duration::from_secs(50))
    });
    cluster.leader().await;
    let mut expected = BTreeMap::new();
    let (mut next, mut total) = (0u64, 0);
    for round in 0..6 {
        let leader = cluster.leader().await;
        let mut under_way = Vec::new();
        let stays: Vec<_> = cluster.ids().filter(|node| *node != leader).collect();
        let disk = &cluster.disks[leader as usize - 1];
        if round % 2 == 1 {
            // Block the disk, so that a write is pending and detects the crash.
            disk.hold();
        }
        for _ in 0..100 {
            next += 1;
            let node = cluster.node(stays[next as usize % 2]);
            under_way.push((next, spawn_send(node, add_command(next))));
        }
        if round % 2 == 0 {
            cluster.restart(leader).await;
        } else {
            // Simulate a power loss on the leader, without a clean shutdown.
            cluster.disks[leader as usize - 1].crash();
            wait_for("it to fail", async || {
                let status = status(cluster.node(leader)).await;
                matches!(status.phase, raft_actor::Phase::Failed(_)).then_some(())
            })
            .await;
            cluster
                .node(leader)
                .send(raft_actor::Shutdown)
                .await
                .unwrap()
                .unwrap_err();
            cluster.nodes[leader as usize - 1] = cluster.spawn(leader);
        }
        for (n, outcome) in under_way {
            let committed = outcome.await.unwrap().unwrap();
            total += n;
            expected.insert(committed.index.0, n);
        }
    }
    assert_eq!(
        expected.len() as u64,
        next,
        "two proposals have the same index"
    );
    for node in cluster.ids() {
        assert_eq!(
            cluster.sum_and_count(node).await,
            (total, next),
            "node {node}"
        );
        let collector = Collector::default();
        let log = Arc::clone(&collector.log);
        let to = collector.start().recipient::<Delivered>();
        let subscribe = Subscribe::from_start(to);
        cluster.node(node).send(subscribe).await.unwrap().unwrap();
        wait_for_deliveries(&log, next as usize).await;
        let delivered = log.lock().unwrap().clone();
        let indexes: Vec<_> = delivered.iter().map(|(index, _)| *index).collect();
        assert_eq!(indexes, expected.keys().copied().collect::<Vec<_>>());
    }
    cluster.shut_down().await;
}

async fn assert_reads_see_acknowledged_writes(cluster: &Cluster) {
    let mut total = 0;
    for round in 1..=60u64 {
        let writer = cluster.node(round % 3 + 1);
        writer.send(add_command(round)).await.unwrap().unwrap();
        total += round;
        let read = || Read::new(|adder: &Adder| adder.state.sum);
        let reads: Vec<_> = cluster.nodes.iter().map(|node| node.send(read())).collect();
        for read in reads {
            assert_eq!(read.await.unwrap().unwrap().value, total);
        }
        if round % 20 == 0 {
            let leader = cluster.leader().await;
            let transferred = cluster.node(leader).send(TransferLeadership { to: None });
            transferred.await.unwrap().unwrap();
        }
    }
}

#[actix::test]
async fn linearizable_reads_see_all_acknowledged_writes() {
    let cluster = Cluster::start(3, |config| config);
    assert_reads_see_acknowledged_writes(&cluster).await;
    cluster.shut_down().await;
}

#[actix::test]
async fn lease_reads_see_all_acknowledged_writes() {
    let cluster = Cluster::start(3, |config| config.lease_reads(Duration::from_millis(50)));
    assert_reads_see_acknowledged_writes(&cluster).await;
    cluster.shut_down().await;
}

#[actix::test]
async fn a_busy_leader_without_a_session_keeps_responding() {
    let cluster = Cluster::start(3, |config| {
        config
            .election_timeout(Duration::from_secs(5), Duration::from_secs(6))
            .propose_timeout(Duration::from_secs(60))
            .max_pending_proposals(65_536, 256 << 20)
    });
    let leader = cluster.leader().await;
    let node = cluster.node(leader);
    let first = node.send(Propose::new("x").without_session());
    assert!(first.await.unwrap().is_err());
    let others: Vec<_> = cluster.ids().filter(|id| *id != leader).collect();
    for other in &others {
        cluster.disks[*other as usize - 1].hold();
    }
    // Propose more bytes than the limit for uncommitted entries allows.
    let flood: Vec<_> = (0..80)
        .map(|_| spawn_send(node, Propose::new(vec![1; 1 << 20]).without_session()))
        .collect();
    wait_for("Busy", async || {
        let small = node.send(Propose::new("x").without_session());
        let outcome = tokio::time::timeout(Duration::from_millis(100), small).await;
        matches!(outcome, Ok(Ok(Err(ProposeError::Busy)))).then_some(())
    })
    .await;
    let with_session = spawn_send(node, add_command(1));
    for _ in 0..20 {
        // If the thread of the leader were blocked for an election timeout, the leader would step down.
        let asked = tokio::time::timeout(Duration::from_secs(3), node.send(GetStatus)).await;
        let status = asked.expect("the node does not answer any more").unwrap();
        assert_eq!(status.role, Role::Leader);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    for other in &others {
        cluster.disks[*other as usize - 1].release();
    }
    with_session.await.unwrap().unwrap();
    for outcome in flood {
        // The proposals fail, because the state machine cannot decode their commands.
        assert!(outcome.await.unwrap().is_err());
    }
    cluster.shut_down().await;
}
