//! Nodes that are replaced, have moved, or have lost the right to connect.

use raft_actor::{NodeId, Raft};

use crate::support::{Host, wait_for};

async fn join(host: &Host, at: &[&Host]) -> Raft {
    let addresses = at.iter().map(|host| host.address.clone());
    Raft::start(host.config().join(addresses)).await.unwrap()
}

/// Starts a cluster in which all members are healthy, with the highest odd number of voters.
async fn start_cluster<const N: usize>() -> ([Host; N], Vec<Raft>) {
    let hosts = [(); N].map(|()| Host::new());
    let mut nodes = vec![Raft::start(hosts[0].config().lead()).await.unwrap()];
    for host in &hosts[1..] {
        nodes.push(join(host, &[&hosts[0]]).await);
        // Without this wait, a later node could catch up first and become the voter.
        wait_for_voters(&nodes[0], (nodes.len() - 1) | 1).await;
    }
    for node in &nodes {
        commit_command(node).await;
    }
    (hosts, nodes)
}

async fn commit_command(node: &Raft) {
    wait_for("a commit", async || node.propose("x").await.ok()).await;
}

async fn wait_for_voters(node: &Raft, count: usize) {
    wait_for("the voters", async || {
        let now = node.status().await.unwrap().configuration;
        (now.voters.len() == count && !now.is_joint()).then_some(())
    })
    .await;
}

async fn wait_for_peers(node: &Raft) {
    wait_for("connections to all members", async || {
        let members = node.status().await.unwrap().members;
        members.iter().all(|member| member.connected).then_some(())
    })
    .await;
    commit_command(node).await;
}

async fn shut_down(nodes: &[Raft]) {
    for node in nodes {
        node.shutdown().await.unwrap();
    }
}

#[actix::test]
async fn a_spare_learner_is_promoted_after_a_leadership_transfer() {
    let (_, nodes) = start_cluster::<4>().await;
    nodes[0].transfer_leadership(NodeId(2)).await.unwrap();
    let changed = nodes[0].promote(NodeId(4)).await.unwrap();
    assert_eq!(changed.catching_up, [NodeId(4)]);
    wait_for_voters(&nodes[0], 4).await;
    shut_down(&nodes).await;
}

#[actix::test]
async fn a_new_leader_replaces_a_removed_voter_with_a_spare_learner() {
    let (hosts, nodes) = start_cluster::<4>().await;
    // Block the disk of the spare learner, so that it answers the new leader later than the voters do.
    hosts[3].disk.hold();
    nodes[0].transfer_leadership(NodeId(2)).await.unwrap();
    let (changed, ()) = tokio::join!(nodes[1].remove(NodeId(3)), async {
        nodes[1].propose("after the request").await.unwrap();
        hosts[3].disk.release();
    });
    let voters = changed.unwrap().configuration.voters;
    assert_eq!(voters, [1, 2, 4].map(NodeId).into());
    shut_down(&[0, 1, 3].map(|at| nodes[at].clone())).await;
}

#[actix::test]
async fn the_only_voter_can_leave_right_after_a_restart() {
    let (hosts, nodes) = start_cluster::<2>().await;
    shut_down(&nodes).await;
    let first = Raft::start(hosts[0].config().lead()).await.unwrap();
    commit_command(&first).await;
    let (left, second) = tokio::join!(first.leave(), async {
        first.members().await.unwrap();
        join(&hosts[1], &[&hosts[0]]).await
    });
    assert_eq!(left, Ok(()));
    commit_command(&second).await;
    shut_down(&[second]).await;
}

#[actix::test]
async fn a_moved_node_that_starts_first_finds_the_others() {
    let (hosts, nodes) = start_cluster::<3>().await;
    shut_down(&nodes).await;
    let [one, two, three] = hosts.each_ref().map(Host::with_new_address);
    let nodes = [
        join(&three, &[&one]).await,
        Raft::start(one.config().lead()).await.unwrap(),
        join(&two, &[&one]).await,
    ];
    wait_for_peers(&nodes[0]).await;
    shut_down(&nodes).await;
}

/// The first node knows no addresses to contact, so the other nodes must search for it even though they have a leader.
#[actix::test]
async fn a_moved_node_that_starts_last_is_found_by_the_others() {
    let (hosts, nodes) = start_cluster::<3>().await;
    shut_down(&nodes).await;
    let [one, two, three] = hosts.each_ref().map(Host::with_new_address);
    let mut nodes = vec![join(&two, &[&one]).await, join(&three, &[&two]).await];
    commit_command(&nodes[0]).await;
    nodes.push(Raft::start(one.config().lead()).await.unwrap());
    wait_for_peers(&nodes[2]).await;
    shut_down(&nodes).await;
}

#[actix::test]
async fn a_removed_member_disappears_from_the_metrics() {
    let (_, nodes) = start_cluster::<4>().await;
    let wait_for_series = async |exist: bool| {
        for node in &nodes[..3] {
            let check = async || (node.metrics().contains("peer=\"4\"") == exist).then_some(());
            wait_for("the series of node 4", check).await;
        }
    };
    wait_for_series(true).await;
    nodes[3].leave().await.unwrap();
    wait_for_series(false).await;
    assert!(nodes[0].metrics().contains("peer=\"3\""));
    shut_down(&nodes[..3]).await;
}

/// Counters must start at zero, because Prometheus does not count the first value of a series as an increase.
#[actix::test]
async fn counters_exist_before_their_first_event() {
    let (_, nodes) = start_cluster::<3>().await;
    // The series for the other follower must exist, although followers send each other no messages.
    let text = wait_for("the series of the other follower", async || {
        Some(nodes[1].metrics()).filter(|text| text.contains("peer=\"3\""))
    })
    .await;
    assert!(text.contains("raft_peer_messages_total{node=\"2\",peer=\"3\"} 0\n"));
    for (what, reason) in [
        ("connection", "wrong_cluster"),
        ("connection", "certificate_chain"),
        ("frame", "checksum"),
        ("snapshot", "too_large"),
        ("refusal", "lost_acknowledged"),
    ] {
        let labels = format!("node=\"2\",what=\"{what}\",reason=\"{reason}\"");
        let series = format!("raft_refused_total{{{labels}}} 0\n");
        assert!(text.contains(&series), "{series}");
    }
    shut_down(&nodes).await;
}
