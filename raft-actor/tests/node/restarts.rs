//! Nodes that shut down and start again.

use futures_util::future::join_all;
use raft_actor::monitoring::NodeStatus;
use raft_actor::{Config, NodeId, Propose, ProposeError, Shutdown, StartError, WaitForEnd};

use crate::support::{Cluster, Collector, NEVER, Requests, free_address, patient};

#[actix::test]
async fn a_single_node_keeps_its_log_across_restarts() {
    let mut cluster = Cluster::plain(1).start();
    let first = cluster[1].commit("one").await.index.0;
    let second = cluster[1].commit("two").await.index.0;
    assert!(first < second);
    cluster.restart(1).await;
    let log = Collector::of(&cluster[1]).await.wait_for(2).await;
    assert_eq!(log, [(first, "one".into()), (second, "two".into())]);
    cluster.shut_down().await;
}

/// The log is synced either on a separate thread or on the node's thread. In both cases, the log is complete after a
/// restart.
#[actix::test]
async fn a_single_threaded_node_keeps_its_log_across_restarts() {
    let folder = tempfile::tempdir().unwrap();
    let on_disk = |config: Config| config.data_dir(folder.path()).current_thread();
    let mut cluster = Cluster::without_sockets(1).configure(on_disk);
    for count in 1..=4 {
        cluster.reconfigure(1, |config| config.sync_inline(count % 2 == 0));
        cluster.spawn(1);
        cluster[1].commit("again").await;
        Collector::of(&cluster[1]).await.wait_for(count).await;
        cluster[1].stop().await;
    }
}

#[actix::test]
async fn a_shutdown_answers_callers_and_frees_address_and_disk() {
    let mut cluster = Cluster::plain(1).configure(patient).start();
    let node = &cluster[1];
    node.commit("before").await;
    cluster.disk(1).hold();
    let waiting = node.spawn_send(Propose::new("under way"));
    let ended = node.spawn_send(WaitForEnd);
    let shutdown = node.spawn_send(Shutdown);
    let refused = node.ask(Propose::new("too late")).await;
    assert_eq!(refused, Err(ProposeError::ShuttingDown));
    cluster.disk(1).release();
    shutdown.await.unwrap().unwrap();
    ended.await.unwrap().unwrap();
    waiting.await.unwrap().unwrap();

    cluster.spawn(1);
    Collector::of(&cluster[1]).await.wait_for(2).await;
    let error = cluster.try_spawn(1).unwrap_err();
    assert!(matches!(error, StartError::Open(_)), "{error}");
    cluster.replace_disk(1);
    let error = cluster.try_spawn(1).unwrap_err();
    assert!(matches!(error, StartError::Listen(_)), "{error}");
    cluster.shut_down().await;
}

/// While a batch of proposals is in flight, the node collects the next batch. A node that shuts down does not wait for
/// more proposals.
#[actix::test]
async fn collected_proposals_are_committed_before_a_shutdown() {
    let cluster = Cluster::plain(1).configure(patient).start();
    let node = &cluster[1];
    node.commit("first").await;
    cluster.disk(1).hold();
    let under_way = node.spawn_send(Propose::new("under way"));
    cluster.host(1).wait_until_held().await;
    let collected = node.spawn_send(Propose::new("collected"));
    // These two requests return when the node has received the messages before them.
    node.status().await;
    let end = node.spawn_send(Shutdown);
    node.ask(Propose::new("too late")).await.unwrap_err();
    cluster.disk(1).release();
    under_way.await.unwrap().unwrap();
    collected.await.unwrap().unwrap();
    end.await.unwrap().unwrap();
}

#[actix::test]
async fn a_node_can_restart_at_once() {
    let restart_twice = async |mut cluster: Cluster| {
        for _ in 0..3 {
            cluster.spawn(1);
            cluster[1].commit("again").await;
            cluster[1].stop().await;
        }
    };
    // The only voter waits for more than a second after each restart, so the clusters run concurrently.
    join_all((0..10).map(|_| restart_twice(Cluster::plain(1)))).await;
}

#[actix::test]
async fn peers_find_a_node_at_its_new_port() {
    let mut cluster = Cluster::plain(3).start();
    cluster[1].commit("before").await;
    // Only the moved node's own list of peers contains the new address.
    let moved = free_address();
    let [one, two] = [1, 2].map(|id| cluster.host(id).address.clone());
    let peers = (1..).map(NodeId).zip([one, two, moved.clone()]);
    cluster.reconfigure(3, |config| config.peers(peers));
    cluster.restart(3).await;
    cluster[1].commit("after").await;
    Collector::of(&cluster[3]).await.wait_for(2).await;
    let is_found =
        |seen: &NodeStatus| seen.members[2].connected && seen.members[2].address == moved;
    for id in [1, 2] {
        cluster[id].wait_for("the new address", is_found).await;
    }
}

/// The follower that forwarded a proposal restarts before the proposal is committed. The late answer must not be
/// mistaken for the answer to a new proposal.
#[actix::test]
async fn answers_to_proposals_before_a_restart_are_ignored() {
    let mut cluster = Cluster::plain(3).start_stable(NEVER).await;
    // Both proposals are the first that node 2 forwards after a start.
    let before = cluster[1].commit("by the leader").await.index.0;
    cluster.disk(1).hold();
    cluster.disk(3).hold();
    let old = cluster[2].spawn_send(Propose::new("old").without_session());
    cluster[1]
        .wait_for("the old entry", |it| it.last.index.0 == before + 1)
        .await;
    cluster.restart(2).await;
    let old = old.await.unwrap();
    assert!(matches!(old, Err(ProposeError::Unknown { .. })), "{old:?}");
    let new = cluster[2].spawn_send(Propose::new("new").without_session());
    cluster[1]
        .wait_for("the new entry", |it| it.last.index.0 == before + 2)
        .await;
    cluster.disk(1).release();
    cluster.disk(3).release();
    assert_eq!(new.await.unwrap().unwrap().index.0, before + 2);
    let log = Collector::of(&cluster[1]).await.wait_for(3).await;
    assert_eq!(log[2], (before + 2, "new".into()));
}

#[test]
fn a_start_outside_an_actix_system_is_refused() {
    let error = Cluster::plain(1).try_spawn(1).unwrap_err();
    assert!(matches!(error, StartError::NoSystem), "{error}");
}
