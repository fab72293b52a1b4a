//! Disks that fail, hang, or lose what they have synced.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use raft_actor::errors::Refusal;
use raft_actor::members::Role;
use raft_actor::messages::ProposeBatch;
use raft_actor::monitoring::{NodeStatus, Phase};
use raft_actor::{LogIndex, NodeFailure, NodeId, Propose, ProposeError, Shutdown, WaitForEnd};

use crate::support::{
    Cluster, Collector, NEVER, Node, Requests, STEADY, election_timeout, in_time, quick_elections,
    wait_until,
};

#[actix::test]
async fn a_node_that_lost_its_disk_fails() {
    let mut cluster = Cluster::plain(3).start();
    cluster[1].commit("kept").await;
    cluster.replace_disk(2);
    cluster.restart(2).await;
    let failure = cluster[2].ask(WaitForEnd).await.unwrap_err();
    assert!(failure.to_string().contains("wiped"), "{failure}");
    assert!(matches!(cluster[2].status().await.phase, Phase::Failed(_)));
    let error = cluster[2].ask(Propose::new("no")).await.unwrap_err();
    assert!(matches!(error, ProposeError::Failed(_)), "{error}");
    cluster[1].commit("goes on").await;
}

#[actix::test]
async fn a_leader_with_a_failing_disk_stops() {
    let cluster = Cluster::plain(3).start();
    let leader = cluster.leader().await;
    cluster.disk(leader).crash();
    let propose = Propose::new("lost or not").without_session();
    let outcome = cluster[leader].ask(propose).await;
    // The node may have noticed the disk failure before the proposal arrived, so several outcomes are valid.
    let known = matches!(
        outcome,
        Ok(_) | Err(ProposeError::Unknown { .. } | ProposeError::Failed(_))
    );
    assert!(known, "{outcome:?}");
    cluster[leader].ask(WaitForEnd).await.unwrap_err();
    let other = &cluster[leader % 3 + 1];
    let is_gone = |seen: &NodeStatus| !seen.members[leader as usize - 1].connected;
    other.wait_for("the end of the connection", is_gone).await;
    other.commit("goes on").await;
}

/// The disk neither completes a write nor fails it. If the leader did not step down, its heartbeats would continue and
/// prevent an election.
#[actix::test]
async fn a_leader_whose_disk_hangs_is_replaced() {
    let cluster = Cluster::plain(3).start_stable(STEADY).await;
    cluster.disk(1).hold();
    let held = cluster[1].spawn_send(Propose::new("at the stuck leader"));
    wait_until("another leader", async || cluster.leader().await != 1).await;
    // Every node accepts proposals. The node with the stuck disk forwards them to the new leader, as all followers do.
    for node in cluster.nodes() {
        node.commit("goes on").await;
    }
    assert_eq!(cluster[1].status().await.role, Role::Follower);

    cluster.disk(1).release();
    let index = held.await.unwrap().unwrap().index.0;
    for node in cluster.nodes() {
        let log = Collector::of(node).await.wait_for(4).await;
        assert!(log.contains(&(index, "at the stuck leader".into())));
    }
}

/// Proposes a command on the leader `at`. Waits until the leader has the acknowledgement of node `id`, and node `id`
/// knows that the command is committed.
async fn commit_acknowledged_by(cluster: &Cluster, id: u64, at: u64) -> LogIndex {
    let index = cluster[at].commit("kept").await.index;
    cluster[id]
        .wait_for("the commit", |it| it.commit >= index)
        .await;
    wait_until_matched(&cluster[at], id, index).await;
    index
}

/// Waits until the leader has received the acknowledgement of node `id` for the entries up to `index`.
async fn wait_until_matched(leader: &Node, id: u64, index: LogIndex) {
    let is_matched = |seen: &NodeStatus| {
        let progress = seen.members[id as usize - 1].progress.as_ref();
        progress.is_some_and(|progress| progress.matched >= index)
    };
    leader.wait_for("an acknowledgement", is_matched).await;
}

/// Removes the entries from index `from` on from the disk of a stopped node, starts the node, and waits until it fails.
/// Returns the peer that noticed the loss, and its refusal.
async fn start_without_entries(
    cluster: &mut Cluster,
    id: u64,
    from: LogIndex,
) -> (NodeId, Refusal) {
    cluster.disk(id).lose_from(from);
    cluster.spawn(id);
    let failure = in_time(cluster[id].ask(WaitForEnd)).await.unwrap_err();
    let text = failure.to_string();
    assert!(text.contains("has lost synced writes"), "{text}");
    assert_eq!(
        cluster[id].status().await.phase,
        Phase::Failed(failure.clone())
    );
    cluster[id].ask(Shutdown).await.unwrap_err();
    match failure {
        NodeFailure::LostAcknowledged { peer, refusal } => (peer, *refusal),
        failure => panic!("{failure}"),
    }
}

#[actix::test]
async fn a_node_that_lost_acknowledged_entries_ends() {
    let mut cluster = Cluster::plain(3).start_stable(NEVER).await;
    let index = commit_acknowledged_by(&cluster, 2, 1).await;
    let before = cluster[1].status().await;
    cluster[2].stop().await;

    // The node fails in the same way at every start.
    for _ in 0..2 {
        let (witness, refusal) = start_without_entries(&mut cluster, 2, index).await;
        assert_eq!(witness, NodeId(1));
        let Refusal::LostAcknowledged {
            node,
            term,
            acknowledged,
            found_term,
            found,
        } = refusal
        else {
            panic!("{refusal}")
        };
        assert_eq!((node, acknowledged), (NodeId(2), index));
        assert_eq!((term, found_term), (before.term, before.term));
        assert_eq!(found.index, index.prev());
    }

    // The messages of the refused node have not reached the protocol.
    cluster[1].commit("goes on").await;
    let after = cluster[1].status().await;
    assert_eq!((after.role, after.term), (Role::Leader, before.term));
}

#[actix::test]
async fn a_restart_without_data_loss_is_not_refused() {
    let mut cluster = Cluster::plain(3).start_stable(STEADY).await;
    for (is_leader, crashes) in [(false, false), (true, false), (false, true), (true, true)] {
        let leader = cluster.leader().await;
        let follower = leader % 3 + 1;
        commit_acknowledged_by(&cluster, follower, leader).await;
        let id = if is_leader { leader } else { follower };
        if crashes {
            cluster.crash(id).await;
        } else {
            cluster[id].stop().await;
        }
        cluster.spawn(id);
    }
    cluster.wait_until_healthy().await;
    cluster.shut_down().await;
}

/// Node 1 acknowledged the lost entries to an earlier leader, and they were committed.
#[actix::test]
async fn a_former_leader_detects_lost_entries() {
    let mut cluster = Cluster::plain(3)
        .configure(|config| config.early_campaign(false))
        .start_stable(NEVER)
        .await;
    cluster.make_leader(2).await;
    let index = commit_acknowledged_by(&cluster, 1, 2).await;
    cluster.make_leader(1).await;
    cluster.crash(1).await;
    let (witness, refusal) = start_without_entries(&mut cluster, 1, index).await;
    assert_eq!(witness, NodeId(2), "{refusal}");
    let is_expected = matches!(refusal, Refusal::LostAcknowledged { acknowledged, term, found_term, .. }
        if acknowledged >= index && found_term >= term);
    assert!(is_expected, "{refusal}");
}

/// Two nodes of an existing cluster start, and the address of the third one accepts connections without ever answering.
/// Node 1 campaigns at once. Node 2 must not vote until its peers have checked that its disk lost nothing, or until it
/// has waited for an election timeout.
#[actix::test]
async fn a_node_votes_only_after_its_disk_check() {
    let mut cluster = Cluster::plain(3).start();
    cluster.leader().await;
    cluster.shut_down().await;
    let _silent = TcpListener::bind(&cluster.host(3).address).unwrap();
    cluster.reconfigure(1, quick_elections);
    let since = Instant::now();
    cluster.spawn(2);
    cluster.spawn(1);
    // Node 2 may be elected instead of node 1, but must wait just as long.
    cluster.leader().await;
    let waited = since.elapsed();
    assert!(waited > STEADY - Duration::from_millis(100), "{waited:?}");
}

/// A commit needs three of five nodes, and one of the nodes that acknowledged the entry has lost the entry.
#[actix::test]
async fn lost_entries_do_not_count_towards_a_majority() {
    let mut cluster = Cluster::plain(5).start_stable(NEVER).await;
    let kept = commit_acknowledged_by(&cluster, 2, 1).await;
    join_all((3..=5).map(|id| cluster[id].stop())).await;
    let outcome = cluster[1].spawn_send(Propose::new("on two of five"));
    wait_until_matched(&cluster[1], 2, kept.next()).await;
    cluster[2].stop().await;
    let (witness, _) = start_without_entries(&mut cluster, 2, kept.next()).await;
    assert_eq!(witness, NodeId(1));

    cluster.spawn(3);
    wait_until_matched(&cluster[1], 3, kept.next()).await;
    let leader = cluster[1].status().await;
    assert_eq!((leader.role, leader.commit), (Role::Leader, kept));
    cluster.spawn(4);
    assert_eq!(outcome.await.unwrap().unwrap().index, kept.next());
}

mod slow {
    use super::*;

    /// Node 2 acknowledges entries to node 1 that no majority has, and nodes 3 to 5 elect a leader without these entries.
    #[actix::test]
    #[ignore = "keeps a cluster running for a long time"]
    async fn truncated_entries_do_not_count_as_lost() {
        let mut cluster = Cluster::plain(5).configure(election_timeout(NEVER));
        cluster.reconfigure(1, election_timeout(STEADY));
        let mut cluster = cluster.start();
        let kept = commit_acknowledged_by(&cluster, 2, 1).await;
        join_all((3..=5).map(|id| cluster[id].stop())).await;

        // Node 1 records what node 2 acknowledges, and does not campaign again while its disk hangs.
        cluster.disk(1).hold();
        let propose = Propose::new("to be truncated").without_session();
        let truncated = cluster[1].spawn_send(ProposeBatch(vec![propose; 20]));
        let has_entries = |seen: &NodeStatus| seen.last.index.0 >= kept.0 + 20;
        cluster[2].wait_for("all entries", has_entries).await;
        cluster[1]
            .wait_for("node 1 to step down", |it| it.role != Role::Leader)
            .await;

        for id in 3..=5 {
            cluster.reconfigure(id, election_timeout(STEADY));
            cluster.spawn(id);
        }
        cluster[3]
            .wait_for("a leader", |status| {
                status.leader.is_some_and(|id| id > NodeId(2))
            })
            .await;

        cluster.disk(1).release();
        let outcomes = truncated.await.unwrap();
        assert_eq!(outcomes.iter().filter(|it| it.is_err()).count(), 20);
        cluster[2]
            .wait_for("the truncation", |it| !has_entries(it))
            .await;

        for _ in 0..2 {
            cluster.restart(2).await;
            cluster[2].wait_for_connections().await;
            assert!(!has_entries(&cluster[2].status().await));
        }
        commit_acknowledged_by(&cluster, 2, cluster.leader().await).await;
    }
}
