//! Tests that every proposal has exactly one outcome, across sessions, retries and cancellations, and that reads
//! reflect this outcome.

use std::collections::BTreeMap;
use std::time::Duration;

use actix::prelude::*;
use raft_actor::members::Role;
use raft_actor::messages::{ProposeBatch, TakeSnapshot};
use raft_actor::sessions::{Cancel, Cancellation, CloseSession, ProposalId, Resolve, SessionId};
use raft_actor::{Committed, OpenSession, Propose, ProposeError, RaftActor, Read, SnapshotPolicy};

use crate::support::{
    Adder, Cluster, Collector, MANUAL_SNAPSHOTS, NEVER, Requests, add_command, in_time,
    quick_elections, wait_for,
};

fn proposal_id(session: SessionId, sequence: u64) -> ProposalId {
    ProposalId { session, sequence }
}

async fn propose(
    node: &Addr<RaftActor>,
    proposal: ProposalId,
    n: u64,
) -> Result<Committed, ProposeError> {
    node.ask(add_command(n).with_id(proposal)).await
}

#[actix::test]
async fn a_repeated_proposal_always_returns_the_first_outcome() {
    let mut cluster = Cluster::adders(3)
        .configure(|config| config.snapshots(MANUAL_SNAPSHOTS).keep_log(Duration::ZERO))
        .start();
    let session = cluster[2].ask_ok(OpenSession::new()).await;
    let mut first = Vec::new();
    // Send the proposals out of the order of their sequence numbers.
    for sequence in [3, 1, 2] {
        let node = &cluster[sequence];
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
                let repeated = propose(&cluster[node], proposal, 1000).await;
                assert_eq!(repeated.as_ref(), Ok(committed), "node {node}, {when}");
                let resolved = cluster[node].ask(Resolve(proposal)).await;
                assert_eq!(resolved, Ok(Some(committed.clone())), "node {node}, {when}");
            }
            assert_eq!(
                cluster[node].sum_and_count().await,
                (6, 3),
                "node {node}, {when}"
            );
        }
    };
    again(&cluster, "at once").await;
    cluster.make_leader(cluster.follower().await).await;
    again(&cluster, "with another leader").await;
    for node in cluster.ids() {
        cluster.restart(node).await;
    }
    again(&cluster, "after a restart of all").await;
    for node in cluster.ids() {
        cluster[node].ask_ok(TakeSnapshot).await;
        cluster.restart(node).await;
    }
    again(&cluster, "after a restart from snapshots").await;

    // The cluster forgets only the outcomes that the client no longer needs.
    let done = add_command(5)
        .with_id(proposal_id(session, 4))
        .done_below(3);
    cluster[1].ask_ok(done).await;
    let forgotten = propose(&cluster[1], proposal_id(session, 2), 1000).await;
    assert_eq!(forgotten, Err(ProposeError::Done(proposal_id(session, 2))));
    let kept = propose(&cluster[1], proposal_id(session, 3), 1000).await;
    assert_eq!(kept.unwrap().index, first[0].1.index);
    assert_eq!(cluster[2].sum_and_count().await, (11, 4));
    cluster.shut_down().await;
}

#[actix::test]
async fn repeated_proposals_are_delivered_once() {
    let snapshots = SnapshotPolicy {
        margin_entries: 1000,
        ..MANUAL_SNAPSHOTS
    };
    let mut cluster = Cluster::adders(1)
        .configure(|config| config.snapshots(snapshots).keep_log(Duration::ZERO))
        .start();
    let session = cluster[1].ask_ok(OpenSession::new()).await;
    let live = Collector::of(&cluster[1]).await;

    for sequence in 1..=20 {
        for _ in 0..3 {
            let proposal = proposal_id(session, sequence);
            propose(&cluster[1], proposal, sequence).await.unwrap();
        }
    }
    cluster[1].add(0).await;
    let live = live.wait_for(21).await;
    assert_eq!(live.len(), 21);

    let read_again = async |cluster: &Cluster, when: &str| {
        cluster[1].sum_and_count().await;
        let log = Collector::of(&cluster[1]).await;
        assert_eq!(log.wait_for(21).await, live, "{when}");
    };
    read_again(&cluster, "at once").await;

    cluster.restart(1).await;
    read_again(&cluster, "after a restart").await;

    cluster[1].ask_ok(TakeSnapshot).await;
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
    let cluster = Cluster::adders(3).start();
    let session = cluster[1].ask_ok(OpenSession::new()).await;
    let early = proposal_id(session, 1);
    let late = proposal_id(session, 2);
    assert_eq!(cluster[2].ask(Resolve(early)).await, Ok(None));
    let cancelled = cluster[2].ask(Cancel(early)).await;
    assert_eq!(cancelled, Ok(Cancellation::Cancelled));
    for node in cluster.ids() {
        let outcome = propose(&cluster[node], early, 1).await;
        assert_eq!(outcome, Err(ProposeError::Cancelled));
        let resolved = cluster[node].ask(Resolve(early)).await;
        assert_eq!(resolved, Err(ProposeError::Cancelled));
    }
    let applied = propose(&cluster[3], late, 2).await.unwrap();
    let too_late = cluster[1].ask(Cancel(late)).await;
    assert_eq!(too_late, Ok(Cancellation::Applied(applied)));
    assert_eq!(cluster[1].sum_and_count().await, (2, 1));

    cluster[1].ask_ok(CloseSession(session)).await;
    let outcome = propose(&cluster[2], proposal_id(session, 3), 1).await;
    assert_eq!(outcome, Err(ProposeError::SessionExpired(session)));
    let none = propose(&cluster[2], proposal_id(session, 0), 1).await;
    assert_eq!(none, Err(ProposeError::SequenceZero));
    assert_eq!(cluster[1].sum_and_count().await, (2, 1));
    cluster.shut_down().await;
}

#[actix::test]
async fn a_sequence_number_beyond_the_session_window_is_refused() {
    let cluster = Cluster::adders(1).start();
    let session = cluster[1].ask_ok(OpenSession::new()).await;
    let far = proposal_id(session, 65_537);
    let beyond = propose(&cluster[1], far, 1).await;
    assert_eq!(beyond, Err(ProposeError::BeyondWindow(far)));
    propose(&cluster[1], proposal_id(session, 65_536), 2)
        .await
        .unwrap();
    let raised = add_command(1).with_id(far).done_below(2);
    cluster[1].ask_ok(raised).await;
    assert_eq!(cluster[1].sum_and_count().await, (3, 2));
    cluster.shut_down().await;
}

/// The timeout of a proposal starts when the proposal is made. An earlier request, such as the node's request for its
/// own session, does not shorten the timeout.
#[actix::test]
async fn a_pause_does_not_shorten_the_next_timeout() {
    let timeout = Duration::from_secs(10);
    let cluster = Cluster::adders(1)
        .configure(|config| config.propose_timeout(timeout))
        .start();
    cluster.leader().await;
    cluster[1].add(1).await;
    tokio::time::sleep(timeout + Duration::from_millis(500)).await;
    cluster[1].add(2).await;
    cluster.shut_down().await;
}

#[actix::test]
async fn a_batch_returns_its_outcomes_in_order() {
    let cluster = Cluster::adders(3).start();
    let follower = cluster.follower().await;
    let session = cluster[1].ask_ok(OpenSession::new()).await;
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

    let outcomes = cluster[follower].ask(ProposeBatch(batch)).await;
    assert_eq!(outcomes.len(), 6);
    assert!(matches!(outcomes[1], Err(ProposeError::TooLarge { .. })));
    assert_eq!(outcomes[2], outcomes[4]);
    let indexes: Vec<_> = [0, 2, 3, 5]
        .map(|at: usize| outcomes[at].as_ref().unwrap().index)
        .into();
    assert!(indexes.is_sorted_by(|a, b| a < b), "{indexes:?}");

    let none = cluster[follower].send(ProposeBatch(Vec::new()));
    assert_eq!(none.await.unwrap(), []);
    assert_eq!(cluster[1].sum_and_count().await, (13, 4));
    cluster.shut_down().await;
}

#[actix::test]
async fn proposals_are_applied_once_while_leaders_change() {
    let mut cluster = Cluster::adders(3).configure(quick_elections).start();
    let mut expected = BTreeMap::new();
    let mut next = 0u64;
    let mut total = 0;

    for round in 0..6 {
        let leader = cluster.leader().await;
        let mut under_way = Vec::new();
        let stays: [_; 2] = cluster.others(leader);
        let disk = cluster.disk(leader);
        if round % 2 == 1 {
            // Block the disk, so that a write is pending and detects the crash.
            disk.hold();
        }

        for _ in 0..100 {
            next += 1;
            let node = &cluster[stays[next as usize % 2]];
            under_way.push((next, node.spawn_send(add_command(next))));
        }

        if round % 2 == 0 {
            cluster.restart(leader).await;
        } else {
            cluster.crash(leader).await;
            cluster.spawn(leader);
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
            cluster[node].sum_and_count().await,
            (total, next),
            "node {node}"
        );
        let log = Collector::of(&cluster[node]).await;
        log.wait_for(next as usize).await;
        assert_eq!(log.indexes(), expected.keys().copied().collect::<Vec<_>>());
    }
    cluster.shut_down().await;
}

async fn assert_reads_see_acknowledged_writes(cluster: &Cluster) {
    let mut total = 0;
    for round in 1..=60u64 {
        let writer = &cluster[round % 3 + 1];
        writer.add(round).await;
        total += round;
        let read = || Read::new(|adder: &Adder| adder.state.sum);
        let reads: Vec<_> = cluster.nodes().map(|node| node.send(read())).collect();
        for read in reads {
            assert_eq!(read.await.unwrap().unwrap().value, total);
        }
        if round % 20 == 0 {
            cluster.make_leader(cluster.follower().await).await;
        }
    }
}

#[actix::test]
async fn linearizable_reads_see_all_acknowledged_writes() {
    let cluster = Cluster::adders(3).start();
    assert_reads_see_acknowledged_writes(&cluster).await;
    cluster.shut_down().await;
}

#[actix::test]
async fn lease_reads_see_all_acknowledged_writes() {
    let cluster = Cluster::adders(3)
        .configure(|config| config.lease_reads(Duration::from_millis(50)))
        .start();
    assert_reads_see_acknowledged_writes(&cluster).await;
    cluster.shut_down().await;
}

mod slow {
    use super::*;

    #[actix::test]
    #[ignore = "much data"]
    async fn a_busy_leader_without_a_session_keeps_responding() {
        let cluster = Cluster::adders(3)
            .configure(|config| config.max_pending_proposals(65_536, 256 << 20))
            .start_stable(NEVER)
            .await;
        let node = &cluster[1];
        let first = node.send(Propose::new("x").without_session());
        assert!(first.await.unwrap().is_err());

        let disks = [cluster.disk(2), cluster.disk(3)];
        disks.iter().for_each(|disk| disk.hold());
        // Propose more bytes than the limit for uncommitted entries allows.
        let flood: Vec<_> = (0..80)
            .map(|_| node.spawn_send(Propose::new(vec![1; 1 << 20]).without_session()))
            .collect();

        let mut small = Vec::new();
        // Without a majority, only a refused proposal is answered.
        let refused = wait_for("a refusal", async || {
            small.push(node.spawn_send(Propose::new("x").without_session()));
            let at = small.iter().position(|sent| sent.is_finished())?;
            Some(small.remove(at))
        });
        assert_eq!(refused.await.await.unwrap(), Err(ProposeError::Busy));

        let with_session = node.spawn_send(add_command(1));
        for _ in 0..20 {
            assert_eq!(in_time(node.status()).await.role, Role::Leader);
            tokio::time::sleep(Duration::from_millis(20)).await;
        }

        disks.iter().for_each(|disk| disk.release());
        with_session.await.unwrap().unwrap();
        for outcome in flood {
            // The proposals fail, because the state machine cannot decode their commands.
            assert!(outcome.await.unwrap().is_err());
        }
        cluster.shut_down().await;
    }
}
