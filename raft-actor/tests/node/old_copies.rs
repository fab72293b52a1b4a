//! Tests in which the first node of a cluster starts from an old copy of its data folder, made before other nodes
//! joined. According to that old log, the node can become the leader on its own.

use std::path::PathBuf;
use std::time::Duration;

use raft_actor::members::{ChangeMembership, Role};
use raft_actor::{Config, NodeFailure, Propose, RaftActor, Shutdown, WaitForEnd};

use crate::support::{
    Cluster, Host, LIMIT, Node, Proxy, Requests, copy_folder, free_address, in_time,
};

/// The first node of a cluster. Its data folder is named `current`, and the folder `old` is an earlier copy.
struct FirstNode {
    dir: tempfile::TempDir,
    host: Host,
}

impl FirstNode {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            host: Host::new(),
        }
    }

    /// Runs the first node as the only member of its cluster, and copies its data folder at that point.
    async fn with_old_copy() -> Self {
        let first = Self::new();
        let node = first.lead_from_folder("current").await;
        node.commit("alone").await;
        node.stop().await;
        first.copy_data_folder();
        first
    }

    fn copy_data_folder(&self) {
        copy_folder(&self.folder("current"), &self.folder("old")).unwrap();
    }

    fn folder(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn config(&self, folder: &str) -> Config {
        self.host.config().data_dir(self.folder(folder))
    }

    async fn lead_from_folder(&self, folder: &str) -> Node {
        lead(self.config(folder)).await
    }
}

async fn lead(config: Config) -> Node {
    Node::new(RaftActor::start(config.lead()).await.unwrap()).await
}

/// A node that starts from the old copy of its data folder always stops, whatever the other nodes remember about it.
#[actix::test]
async fn a_node_with_an_old_folder_stops_before_it_leads() {
    let first = FirstNode::with_old_copy().await;
    let hosts = [Host::new(), Host::new()];
    let one = first.lead_from_folder("current").await;
    let second = hosts[0].join(&[&first.host]).await;
    let third = hosts[1].join(&[&first.host]).await;
    one.wait_for_voters(&[&one, &second, &third]).await;
    one.commit("as three").await;
    one.stop().await;
    second.commit("as two").await;
    for _ in 0..3 {
        assert_old_copy_ends(&first).await;
        second.commit("and on").await;
    }
    // The remaining node has restarted. It remembers no earlier start of the first node, and has no leader.
    third.stop().await;
    second.stop().await;
    let _second = hosts[0].spawn().await;
    assert_old_copy_ends(&first).await;
}

/// Starts the node from the old copy of its data folder, and checks that it stops without committing anything.
async fn assert_old_copy_ends(first: &FirstNode) {
    let old = lead(long_timeouts(first.config("old"))).await;
    let propose = Propose::new("by the old copy");
    old.ask(propose).await.unwrap_err();
    wait_for_old_copy_failure(&old).await;
    old.ask(Shutdown).await.ok();
}

async fn wait_for_old_copy_failure(old: &Node) {
    let failure = in_time(old.ask(WaitForEnd)).await.unwrap_err();
    assert!(matches!(failure, NodeFailure::OldCopy { .. }), "{failure}");
}

/// At first, the other nodes cannot reach the node with the old data folder, so it leads and commits commands. It stops
/// as soon as another node connects.
#[actix::test]
async fn a_leader_with_an_old_folder_stops_once_others_connect() {
    let first = FirstNode::with_old_copy().await;
    let hosts = [Host::new(), Host::new()];
    let one = first.lead_from_folder("current").await;
    let second = hosts[0].join(&[&first.host]).await;
    let third = hosts[1].join(&[&first.host]).await;
    one.wait_for_voters(&[&one, &second, &third]).await;
    one.commit("as three").await;
    one.stop().await;
    second.commit("as two").await;
    let hidden = free_address();
    let old = lead(first.config("old").listen(hidden.clone())).await;
    for _ in 0..20 {
        old.commit("by the old copy").await;
    }
    assert_eq!(old.status().await.role, Role::Leader);
    Proxy::start_at(&first.host.address, hidden);
    wait_for_old_copy_failure(&old).await;
    second.commit("and on").await;
}

/// Sets timeouts with which the only voter elects itself after 5.5 seconds, or after 8.5 seconds if it has a learner.
/// So the other nodes can reach it before that, even on a busy machine.
fn long_timeouts(config: Config) -> Config {
    config.election_timeout(Duration::from_millis(2500), Duration::from_secs(3))
}

/// Sets timeouts with which a node campaigns before a node with `long_timeouts` and a learner elects itself.
fn longer_timeouts(config: Config) -> Config {
    config.election_timeout(Duration::from_millis(5500), Duration::from_secs(6))
}

/// Checks that `leader` commits what is proposed on `old`.
async fn assert_follows(old: &Node, leader: &Node) {
    let propose = Propose::new("by the old copy");
    let committed = old.commit(propose).await;
    let status = leader.status().await;
    assert!(status.commit >= committed.index, "{status:?}");
    assert_eq!(status.role, Role::Leader);
}

/// In the log of the old data folder, the second node is a learner.
#[actix::test]
async fn a_node_with_an_old_folder_waits_for_its_learner() {
    let first = FirstNode::new();
    let hosts = [Host::new(), Host::new()];
    let one = first.lead_from_folder("current").await;
    let learner = hosts[0].config().learner(true);
    let learner = RaftActor::start(learner.join([first.host.address.clone()]));
    let second = Node::new(learner.await.unwrap()).await;
    one.commit("with a learner").await;
    one.stop().await;
    first.copy_data_folder();
    let one = first.lead_from_folder("current").await;
    let promote = ChangeMembership::new().promote(second.id).timeout(LIMIT);
    one.ask_ok(promote).await;
    let third = hosts[1].join(&[&first.host]).await;
    second.wait_for_voters(&[&one, &second, &third]).await;
    third.stop().await;
    second.commit("as three").await;
    // The leadership is not transferred, so the second node stays in the term in which the node with the old folder
    // would lead.
    second.stop().await;
    one.stop().await;
    let second = RaftActor::spawn(longer_timeouts(hosts[0].config())).unwrap();
    let second = Node::new(second).await;
    let old = lead(long_timeouts(first.config("old"))).await;
    assert_follows(&old, &second).await;
}

/// After its start, the demoted node does not know yet that its demotion is committed, and campaigns.
#[actix::test]
async fn the_only_voter_leads_despite_a_demoted_node() {
    let hosts = [Host::new(), Host::new()];
    let one = hosts[0].lead().await;
    let second = hosts[1].join(&[&hosts[0]]).await;
    let promote = ChangeMembership::new().promote(second.id).timeout(LIMIT);
    one.ask_ok(promote).await;
    one.wait_for_voters(&[&one, &second]).await;
    let demote = ChangeMembership::new().demote(second.id);
    one.ask_ok(demote).await;
    second.stop().await;
    one.commit("alone").await;
    one.stop().await;
    let second = hosts[1].spawn().await;
    let one = hosts[0].lead().await;
    one.commit("alone again").await;
    second.commit("and asked by the other").await;
}

#[actix::test]
async fn a_node_with_newer_data_than_the_majority_stops_and_names_the_way_out() {
    let mut cluster = Cluster::adders(3).with_folders().start();
    let old_folder = |cluster: &Cluster, id| cluster.data_dir(id).with_extension("old");
    cluster[3].add(1).await;
    cluster.shut_down().await;
    for id in [1, 2] {
        copy_folder(&cluster.data_dir(id), &old_folder(&cluster, id)).unwrap();
    }

    cluster = cluster.start();
    for _ in 0..20 {
        cluster[3].add(1).await;
    }
    let newest_term = cluster[3].status().await.term;
    cluster.shut_down().await;
    for id in [1, 2] {
        std::fs::remove_dir_all(cluster.data_dir(id)).unwrap();
        std::fs::rename(old_folder(&cluster, id), cluster.data_dir(id)).unwrap();
    }

    // The two nodes write other entries, in terms that the third has not seen.
    cluster.spawn(1);
    cluster.spawn(2);
    for _ in 0..newest_term.0 {
        cluster[1].add(1).await;
        cluster.restart(1).await;
        cluster.restart(2).await;
    }
    cluster[1].add(1).await;

    cluster.spawn(3);
    let failure = in_time(cluster[3].ask(WaitForEnd)).await.unwrap_err();
    let text = failure.to_string();
    assert!(
        text.starts_with("the other nodes have lost committed entries"),
        "{text}"
    );
    assert!(
        text.contains("join again") && text.contains("raftctl recover"),
        "{text}"
    );
    #[cfg(feature = "cli")]
    assert_eq!(raft_actor::service::exit_code(&failure), 2.into());
}
