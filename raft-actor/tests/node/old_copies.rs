//! The first node of a cluster starts with an old copy of its folder, from before others joined. According to this log,
//! it needs no other node to lead.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use raft_actor::{
    ChangeMembership, Config, NodeFailure, Phase, Propose, RaftActor, Role, Shutdown,
};
use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};

use crate::support::hosts::{Host, Node, free_address, until};

/// The first node of a cluster. Its folder is `current`, and `old` is a copy of it.
struct First {
    dir: tempfile::TempDir,
    host: Host,
}

impl First {
    fn new() -> Self {
        Self {
            dir: tempfile::tempdir().unwrap(),
            host: Host::new(),
        }
    }

    /// The first node after it has led alone. Its folder was copied at that time.
    async fn alone() -> Self {
        let first = Self::new();
        let node = first.lead("current").await;
        node.commit("alone").await;
        node.stop().await;
        first.copy();
        first
    }

    fn copy(&self) {
        let copied = Command::new("cp")
            .arg("-r")
            .args(["current", "old"].map(|name| self.folder(name)))
            .status();
        assert!(copied.unwrap().success());
    }

    fn folder(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn config(&self, folder: &str) -> Config {
        self.host.config().data_dir(self.folder(folder))
    }

    async fn lead(&self, folder: &str) -> Node {
        self.start(self.config(folder)).await
    }

    async fn start(&self, config: Config) -> Node {
        self.host.node(RaftActor::lead(config).await.unwrap()).await
    }
}

/// The old copy ends at every start, whatever the other nodes remember of it.
#[actix::test]
async fn an_old_copy_ends_before_it_leads() {
    let first = First::alone().await;
    let hosts = [Host::new(), Host::new()];
    let one = first.lead("current").await;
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
    let second = RaftActor::spawn(hosts[0].config()).unwrap();
    assert_old_copy_ends(&first).await;
    drop(second);
}

/// Starts the old copy, which must end without committing anything.
async fn assert_old_copy_ends(first: &First) {
    let old = first.start(slow(first.config("old"))).await;
    let propose = Propose::new("by the old copy").timeout(Duration::from_secs(30));
    old.actor.send(propose).await.unwrap().unwrap_err();
    wait_for_old_copy_failure(&old).await;
    old.actor.send(Shutdown).await.unwrap().ok();
}

async fn wait_for_old_copy_failure(old: &Node) {
    let failure = until("the end of the old copy", async || {
        match old.status().await.phase {
            Phase::Failed(failure) => Some(failure),
            _ => None,
        }
    })
    .await;
    assert!(matches!(failure, NodeFailure::OldCopy { .. }), "{failure}");
}

/// At first, the others cannot reach the old copy, so it leads and commits commands. It ends as soon as one of them
/// reaches it.
#[actix::test]
async fn a_leading_old_copy_ends_once_others_connect() {
    let first = First::alone().await;
    let hosts = [Host::new(), Host::new()];
    let one = first.lead("current").await;
    let second = hosts[0].join(&[&first.host]).await;
    let third = hosts[1].join(&[&first.host]).await;
    one.wait_for_voters(&[&one, &second, &third]).await;
    one.commit("as three").await;
    one.stop().await;
    second.commit("as two").await;
    let hidden = free_address();
    let old = first
        .start(first.config("old").listen(hidden.clone()))
        .await;
    for _ in 0..20 {
        old.commit("by the old copy").await;
    }
    assert_eq!(old.status().await.role, Role::Leader);
    let proxy = TcpListener::bind(&first.host.address).await.unwrap();
    let proxy = actix_rt::spawn(async move {
        while let Ok((mut from, _)) = proxy.accept().await {
            let Ok(mut to) = TcpStream::connect(&hidden).await else {
                continue;
            };
            actix_rt::spawn(async move { copy_bidirectional(&mut from, &mut to).await });
        }
    });
    wait_for_old_copy_failure(&old).await;
    proxy.abort();
    second.commit("and on").await;
}

/// Such a node leads alone after 5.5 seconds, or after 8.5 seconds if it has a learner. So the others can reach it
/// before that, even on a busy machine.
fn slow(config: Config) -> Config {
    config.election_timeout(Duration::from_millis(2500), Duration::from_secs(3))
}

/// Such a node campaigns before a `slow` one with a learner leads alone.
fn slower(config: Config) -> Config {
    config.election_timeout(Duration::from_millis(5500), Duration::from_secs(6))
}

/// Checks that `leader` commits what is proposed on `old`.
async fn assert_follows(old: &Node, leader: &Node) {
    let propose = Propose::new("by the old copy").timeout(Duration::from_secs(30));
    let committed = old.actor.send(propose);
    let committed = committed.await.unwrap().unwrap();
    let status = leader.status().await;
    assert!(status.commit >= committed.index, "{status:?}");
    assert_eq!(status.role, Role::Leader);
}

/// In the log of the copy, the second node is a learner.
#[actix::test]
async fn an_old_copy_waits_for_its_learner() {
    let first = First::new();
    let hosts = [Host::new(), Host::new()];
    let one = first.lead("current").await;
    let learner = hosts[0].config().learner(true);
    let learner = RaftActor::join(learner, [first.host.address.clone()]);
    let second = hosts[0].node(learner.await.unwrap()).await;
    one.commit("with a learner").await;
    one.stop().await;
    first.copy();
    let one = first.lead("current").await;
    let promote = ChangeMembership::new().promote(second.id);
    one.actor.send(promote).await.unwrap().unwrap();
    let third = hosts[1].join(&[&first.host]).await;
    second.wait_for_voters(&[&one, &second, &third]).await;
    third.stop().await;
    second.commit("as three").await;
    // The leadership is not transferred, so the second node is in the term in which the copy would lead.
    second.stop().await;
    one.stop().await;
    let second = RaftActor::spawn(slower(hosts[0].config())).unwrap();
    let second = hosts[0].node(second).await;
    let old = first.start(slow(first.config("old"))).await;
    assert_follows(&old, &second).await;
}

/// After its start, the demoted node does not know yet that its demotion is committed, and campaigns.
#[actix::test]
async fn the_only_voter_leads_despite_a_demoted_node() {
    let hosts = [Host::new(), Host::new()];
    let one = hosts[0].lead().await;
    let second = hosts[1].join(&[&hosts[0]]).await;
    let promote = ChangeMembership::new().promote(second.id);
    one.actor.send(promote).await.unwrap().unwrap();
    one.wait_for_voters(&[&one, &second]).await;
    let demote = ChangeMembership::new().demote(second.id);
    one.actor.send(demote).await.unwrap().unwrap();
    second.stop().await;
    one.commit("alone").await;
    one.stop().await;
    let second = RaftActor::spawn(hosts[1].config()).unwrap();
    let second = hosts[1].node(second).await;
    let one = hosts[0].lead().await;
    one.commit("alone again").await;
    second.commit("and asked by the other").await;
}
