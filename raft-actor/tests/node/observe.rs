//! What operators can see of a running node: its current view, its health, its status, and the span of its log lines.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use actix::prelude::*;
use raft_actor::members::Role;
use raft_actor::messages::{GetHealth, StatusChanged, Watch, WatchStatus};
use raft_actor::monitoring::{NodeView, NotReady, PeerState, Phase};
use raft_actor::{LogIndex, NodeFailure, NodeId, Propose, RaftActor, Shutdown};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use crate::support::{
    CapturedLogs, Cluster, LIMIT, NEVER, Requests, patient, wait_for, wait_until,
};

/// Waits for a view that meets `condition`.
async fn wait_for_view(
    views: &mut watch::Receiver<NodeView>,
    what: &str,
    condition: impl Fn(&NodeView) -> bool,
) -> NodeView {
    let found = timeout(LIMIT, views.wait_for(condition)).await;
    found.expect(what).unwrap().clone()
}

fn all_nodes_except(id: u64) -> BTreeSet<NodeId> {
    (1..=3).filter(|other| *other != id).map(NodeId).collect()
}

#[actix::test]
async fn a_watcher_sees_leaders_connections_and_shutdowns() {
    let mut cluster = Cluster::plain(3);
    cluster.spawn(1);
    cluster.spawn(2);
    let mut views = cluster[1].ask(Watch).await;
    let forming = wait_for_view(&mut views, "the missing node", |view| {
        matches!(&view.phase, Phase::Forming { waiting_for } if waiting_for.len() == 1)
            && view.connected.len() == 1
    })
    .await;
    assert!(
        matches!(forming.phase, Phase::Forming { waiting_for } if waiting_for[0].0 == NodeId(3))
    );
    let waiting = cluster[1].ask(GetHealth).await;
    assert_eq!(
        waiting.why,
        Some(NotReady::Forming {
            waiting_for: vec![NodeId(3)]
        })
    );
    assert!(waiting.live && !waiting.ready);

    cluster.spawn(3);
    let mut all = vec![
        views,
        cluster[2].ask(Watch).await,
        cluster[3].ask(Watch).await,
    ];
    let mut leaders = BTreeSet::new();
    for (id, views) in (1..).zip(&mut all) {
        let settled =
            |view: &NodeView| view.leader.is_some() && view.connected == all_nodes_except(id);
        let view = wait_for_view(views, "a leader and all connections", settled).await;
        assert_eq!(view.phase, Phase::Running);
        assert_eq!(view.configuration.voters, (1..=3).map(NodeId).collect());
        assert_eq!(view.role == Role::Leader, view.leader == Some(NodeId(id)));
        leaders.extend(view.leader);
    }
    let leader = leaders.pop_last().unwrap();
    assert!(leaders.is_empty(), "{leaders:?} and {leader}");
    for node in cluster.nodes() {
        wait_for("all to be ready", async || {
            let health = node.ask(GetHealth).await;
            let is_ready = health.live && health.ready && health.why.is_none();
            (is_ready && health.leader == Some(leader)).then_some(())
        })
        .await;
    }

    let at = leader.0 as usize - 1;
    let mut own = all.remove(at);
    cluster[leader.0].stop().await;
    let last = own.borrow_and_update().phase.clone();
    assert_eq!(
        last,
        Phase::ShuttingDown,
        "the last view of a node that is shut down"
    );
    assert!(own.changed().await.is_err(), "and then the channel closes");
    for views in &mut all {
        let gone = wait_for_view(views, "another leader", |view| {
            view.leader.is_some_and(|other| other != leader) && !view.connected.contains(&leader)
        });
        assert!(gone.await.term.0 >= 2);
    }
}

/// A watcher that handles one view for each semaphore permit that the test grants.
struct SlowWatcher {
    received_views: Arc<Mutex<Vec<NodeView>>>,
    permits: Arc<Semaphore>,
}

impl Actor for SlowWatcher {
    type Context = Context<Self>;
}

impl Handler<StatusChanged> for SlowWatcher {
    type Result = ResponseFuture<()>;

    fn handle(
        &mut self,
        StatusChanged(view): StatusChanged,
        _: &mut Self::Context,
    ) -> Self::Result {
        self.received_views.lock().unwrap().push(view);
        let permits = Arc::clone(&self.permits);
        Box::pin(async move { permits.acquire().await.unwrap().forget() })
    }
}

#[actix::test]
async fn a_slow_watcher_receives_only_the_newest_view() {
    let mut cluster = Cluster::plain(3);
    cluster.spawn(1);
    let seen = Arc::default();
    let permits = Arc::new(Semaphore::new(0));
    let slow = SlowWatcher {
        received_views: Arc::clone(&seen),
        permits: Arc::clone(&permits),
    }
    .start();
    cluster[1].ask(WatchStatus(slow.recipient())).await;
    wait_until("the first view", async || !seen.lock().unwrap().is_empty()).await;

    cluster.spawn(2);
    cluster.spawn(3);
    // While the watcher is blocked, the nodes connect, the cluster forms, and a leader is elected.
    let mut views = cluster[1].ask(Watch).await;
    let settled = |view: &NodeView| view.leader.is_some() && view.connected == all_nodes_except(1);
    let newest = wait_for_view(&mut views, "a leader", settled).await;
    tokio::time::sleep(Duration::from_millis(50)).await;
    assert_eq!(
        seen.lock().unwrap().len(),
        1,
        "nothing is sent before the last is handled"
    );

    permits.add_permits(1);
    wait_until("the second view", async || seen.lock().unwrap().len() >= 2).await;
    let second = seen.lock().unwrap()[1].clone();
    assert!(
        second.leader.is_some() && second.connected == newest.connected,
        "{second:?}"
    );
}

#[actix::test]
async fn a_failed_node_is_neither_live_nor_ready() {
    let cluster = Cluster::plain(1).configure(patient).start();
    let mut views = cluster[1].ask(Watch).await;
    wait_for_view(&mut views, "a leader", |view| view.leader.is_some()).await;
    cluster.disk(1).fail_write(1);
    cluster[1].ask(Propose::new("lost")).await.unwrap_err();
    let failed = wait_for_view(&mut views, "the failure", |view| {
        matches!(view.phase, Phase::Failed(_))
    });
    assert_eq!(failed.await.leader, None);
    let health = cluster[1].ask(GetHealth).await;
    assert!(!health.live && !health.ready, "{health:?}");
    assert!(
        matches!(health.why, Some(NotReady::Failed(NodeFailure::Storage(_)))),
        "{health:?}"
    );
    cluster[1].ask(Shutdown).await.unwrap_err();
}

#[actix::test]
async fn the_status_contains_the_progress_of_all_members() {
    let cluster = Cluster::plain(3).start_stable(NEVER).await;
    let committed = cluster[1].commit("x").await;

    let settled = wait_for("all to have it", async || {
        let mut statuses = Vec::new();
        for node in cluster.nodes() {
            statuses.push(node.status().await);
        }
        let leader = statuses.iter().find(|status| status.role == Role::Leader)?;
        let progress = |id: u64| leader.members[id as usize - 1].progress.clone();
        let has_all = |id| progress(id).is_none_or(|progress| progress.matched == committed.index);
        ((1..=3).all(has_all)
            && statuses.iter().all(|status| {
                status.durable == committed.index
                    && status.unapplied == 0
                    && status.applied == committed.index
            }))
        .then_some(statuses)
    });

    for status in settled.await {
        assert_eq!(status.last.index, status.durable);
        assert_eq!(
            (status.log_start, status.snapshot),
            (LogIndex::ZERO, LogIndex::ZERO)
        );
        assert_eq!(status.configuration.voters.len(), 3);
        assert_eq!(status.members.len(), 3);

        for member in status.members {
            assert_eq!(member.queue.is_some(), member.id != status.id);
            assert_eq!(
                member.progress.is_some(),
                status.role == Role::Leader && member.id != status.id
            );
            if let Some(progress) = member.progress {
                assert_eq!(
                    (progress.state, progress.active),
                    (PeerState::Replicate, true)
                );
                assert_eq!(progress.next, committed.index.next());
                assert!(member.queue.unwrap().frames > 0);
            }
        }
    }
}

#[actix::test]
async fn log_lines_have_the_span_of_their_node() {
    let (lines, _guard) = CapturedLogs::capture("warn,raft_actor=info");
    let config = patient(Cluster::plain(1).config(1));
    let node = RaftActor::spawn(config.current_thread()).unwrap();
    node.commit("x").await;
    node.stop().await;
    let log = lines.lines();
    let last = log
        .iter()
        .find(|line| line.contains("shutting down"))
        .unwrap();
    for field in ["node{", "id=1", "term=1", "role=leader", "cluster="] {
        assert_eq!(last.matches(field).count(), 1, "{field} in {last}");
    }
}
