//! Starts from a list of addresses (`Config::cluster`).

use std::net::TcpListener;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use futures_util::future::join_all;
use raft_actor::members::{ChangeMembership, ClusterId, Invite};
use raft_actor::messages::GetMetrics;
use raft_actor::settings::ConfigError;
use raft_actor::{Config, NodeId, Raft, RaftActor, StartError};
use tokio::task::JoinHandle;

use crate::support::{
    Adder, CapturedLogs, Command, Host, Node, Proxy, Requests, TestCa, free_address, in_time,
    patient, quick_elections, wait_for,
};

/// Returns hosts in the order of their addresses, which is the order of the founders' ids.
fn sorted_hosts<const N: usize>() -> [Host; N] {
    let mut hosts = [(); N].map(|()| Host::new());
    hosts.sort_by_key(|host| host.address.clone());
    hosts
}

fn listed(host: &Host, list: &[Host]) -> Config {
    quick_elections(host.config()).cluster(list.iter().map(|host| &host.address))
}

/// Begins to start a node. The task ends when the node is a member.
fn begin(config: Config) -> JoinHandle<Node> {
    actix::spawn(async { Node::new(RaftActor::start(config).await.unwrap()).await })
}

async fn finish(start: JoinHandle<Node>) -> Node {
    in_time(start).await.unwrap()
}

async fn start_all(configs: impl IntoIterator<Item = Config>) -> Vec<Node> {
    join_all(configs.into_iter().map(begin).map(finish)).await
}

async fn start_listed(hosts: &[Host]) -> Vec<Node> {
    start_all(hosts.iter().map(|host| listed(host, hosts))).await
}

/// Interrupts a start that is still waiting, and waits until its address is free.
async fn interrupt(start: JoinHandle<Node>, address: &str) {
    start.abort();
    assert!(start.await.is_err_and(|error| error.is_cancelled()));
    wait_for("a free address", async || TcpListener::bind(address).ok()).await;
}

async fn wait_for_line(logs: &CapturedLogs, parts: &[&str]) {
    let matches = |line: &String| parts.iter().all(|part| line.contains(part));
    let find = async || logs.lines().into_iter().find(matches);
    wait_for(&format!("a log line with {parts:?}"), find).await;
}

/// Waits for a log line with `parts`, and fails if one of `starts` ends before that.
async fn wait_while_starting(logs: &CapturedLogs, parts: &[&str], starts: &[JoinHandle<Node>]) {
    let matches = |line: &String| parts.iter().all(|part| line.contains(part));
    wait_for(&format!("a log line with {parts:?}"), async || {
        assert!(!starts.iter().any(JoinHandle::is_finished), "a node runs");
        logs.lines().into_iter().find(matches)
    })
    .await;
}

/// Waits until the nodes have the ids `ids`, and are the only members and all voters. Returns their cluster.
async fn wait_for_cluster(nodes: &[Node], ids: &[u64]) -> ClusterId {
    assert_eq!(Vec::from_iter(nodes.iter().map(|node| node.id.0)), ids);
    let ids = ids.iter().copied().map(NodeId).collect();
    let mut clusters = Vec::new();
    for node in nodes {
        let cluster = wait_for("the voters", async || {
            let status = node.status().await;
            let now = &status.configuration;
            let is_complete = now.voters == ids && now.members() == ids && !now.is_joint();
            if is_complete { status.cluster } else { None }
        });
        clusters.push(cluster.await);
        node.commit("x").await;
    }
    assert!(clusters.iter().all(|cluster| *cluster == clusters[0]));
    clusters[0]
}

async fn stop_all(nodes: Vec<Node>) {
    join_all(nodes.iter().map(|node| node.stop())).await;
}

#[actix::test]
async fn a_list_in_any_order_founds_a_cluster_and_restarts_it() {
    let hosts = sorted_hosts::<3>();
    let configs = [0, 1, 2].map(|n| {
        let mut list = hosts.clone();
        list.rotate_left(n);
        listed(&hosts[n], &list)
    });
    let nodes = start_all(configs.clone()).await;
    let cluster = wait_for_cluster(&nodes, &[1, 2, 3]).await;
    let about = nodes[1].status().await.configuration.about.into_values();
    let addresses = hosts.iter().map(|host| host.address.clone());
    assert!(about.map(|member| member.address).eq(addresses));
    stop_all(nodes).await;

    // A node with data does not wait for the others, and a majority is enough.
    let mut nodes = start_all([configs[2].clone()]).await;
    nodes.extend(start_all([configs[1].clone()]).await);
    nodes[0].commit("by two").await;
    assert_eq!(nodes[0].status().await.cluster, Some(cluster));
}

#[actix::test]
async fn with_tls_a_listed_node_needs_a_certificate_for_a_name_of_its_own() {
    let ca = TestCa::new();
    let hosts = sorted_hosts::<1>();
    let [ca, cert, key] = ca.issue_certificate("node-1");
    let config = listed(&hosts[0], &hosts).tls(ca, cert, key);
    for (config, expected) in [
        (config.clone(), "needs the setting `own_tls_name`"),
        (config.clone().own_tls_name("node-1"), "the form node-ID"),
        (config.own_tls_name("other.example"), "other.example"),
    ] {
        let error = RaftActor::start(config).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    assert_eq!(hosts[0].disk.open(None).unwrap().identity.known, None);
}

#[actix::test]
async fn a_node_with_another_list_prevents_the_founding_until_it_is_corrected() {
    let (logs, _guard) = CapturedLogs::capture("raft_actor=info");
    let hosts = sorted_hosts::<3>();
    let [a, b] = [0, 1].map(|n| begin(listed(&hosts[n], &hosts)));
    let c = begin(listed(&hosts[2], &hosts[1..]));
    for host in &hosts[1..] {
        let waits = format!("waiting for {}: it has another list", host.address);
        wait_for_line(&logs, &[&waits]).await;
    }
    interrupt(c, &hosts[2].address).await;
    let c = begin(listed(&hosts[2], &hosts));
    wait_for_cluster(&join_all([a, b, c].map(finish)).await, &[1, 2, 3]).await;
}

#[actix::test]
async fn an_unlisted_node_waits_for_a_single_listed_node_and_joins() {
    let (logs, _guard) = CapturedLogs::capture("raft_actor=info");
    let list = sorted_hosts::<1>();
    let other = Host::new();
    let unlisted = begin(listed(&other, &list));
    wait_for_line(&logs, &[&other.address, "is not in the list"]).await;
    wait_for_line(&logs, &["asked", &list[0].address]).await;
    assert!(!unlisted.is_finished());

    let config = listed(&list[0], &list);
    let first = Raft::start_with(config, Adder::default()).await.unwrap();
    assert_eq!(first.apply::<Adder>(&Command::Add(2)).await.unwrap().0, 2);
    let first_status = first.status().await.unwrap();
    let joined = finish(unlisted).await;
    assert_eq!((first_status.id, joined.id), (NodeId(1), NodeId(2)));
    assert_eq!(joined.status().await.cluster, first_status.cluster);
    first.shutdown().await.unwrap();
}

#[actix::test]
async fn an_address_that_is_written_differently_is_reported_by_both_nodes() {
    let (logs, _guard) = CapturedLogs::capture("raft_actor=info");
    let [a, b] = sorted_hosts();
    let alias = b.address.replace("127.0.0.1", "localhost");
    let starts = [&a, &b].map(|host| begin(host.config().cluster([&a.address, &alias])));
    wait_for_line(&logs, &[&b.address, "is not in the list"]).await;
    wait_for_line(&logs, &[&alias, "it gives its address as", &b.address]).await;
    assert!(!starts.iter().any(JoinHandle::is_finished));
}

/// Stops node `victim` when only the first node has recorded the founders, and starts it again.
async fn interrupt_founding(victim: usize, is_emptied: bool, ids: [u64; 3]) {
    let mut hosts = sorted_hosts::<3>();
    // Each node is listed at a proxy. The first proxy is paused, so no other node can copy the record.
    let mut proxies = hosts
        .clone()
        .map(|host| (Proxy::start(host.address.clone()), host));
    proxies.sort_by_key(|((_, address), _)| address.clone());
    hosts = proxies.clone().map(|(_, host)| host);
    let list = proxies.clone().map(|((_, address), _)| address);
    let config = |n: usize, host: &Host| {
        quick_elections(host.config())
            .advertise(&list[n])
            .cluster(&list)
    };
    let ((first_proxy, _), _) = &proxies[0];
    first_proxy.is_paused.store(true, SeqCst);
    let (logs, _guard) = CapturedLogs::capture("raft_actor=debug");
    let mut starts = Vec::from([0, 1, 2].map(|n| begin(config(n, &hosts[n]))));
    wait_for_line(&logs, &["it has not recorded the initial members yet"]).await;

    interrupt(starts.remove(victim), &hosts[victim].address).await;
    if is_emptied {
        hosts[victim] = hosts[victim].with_empty_disk();
    }
    starts.insert(victim, begin(config(victim, &hosts[victim])));
    first_proxy.is_paused.store(false, SeqCst);
    wait_for_cluster(&join_all(starts.into_iter().map(finish)).await, &ids).await;
}

#[actix::test]
async fn a_node_that_is_restarted_during_the_founding_keeps_its_id() {
    interrupt_founding(0, false, [1, 2, 3]).await;
    interrupt_founding(1, false, [1, 2, 3]).await;
}

#[actix::test]
async fn a_node_that_is_emptied_during_the_founding_returns() {
    // The only record is lost, so the founding begins again.
    interrupt_founding(0, true, [1, 2, 3]).await;
    interrupt_founding(1, true, [1, 4, 3]).await;
}

#[actix::test]
async fn a_node_that_is_emptied_before_the_first_election_returns() {
    let mut hosts = sorted_hosts::<3>();
    let hour = Duration::from_hours(1);
    let slow = |host| listed(host, &hosts).election_timeout(hour, 2 * hour);
    let nodes = start_all(hosts.iter().map(slow)).await;
    assert_eq!(nodes[1].status().await.cluster, None);
    stop_all(nodes).await;
    hosts[0] = hosts[0].with_empty_disk();
    wait_for_cluster(&start_listed(&hosts).await, &[4, 2, 3]).await;
}

#[actix::test]
async fn an_emptied_node_waits_while_the_others_are_down_and_then_joins() {
    let (logs, _guard) = CapturedLogs::capture("raft_actor=info");
    let mut hosts = sorted_hosts::<3>();
    let nodes = start_listed(&hosts).await;
    let cluster = wait_for_cluster(&nodes, &[1, 2, 3]).await;
    stop_all(nodes).await;
    hosts[0] = hosts[0].with_empty_disk();
    let seen = logs.lines().len();
    let emptied = begin(listed(&hosts[0], &hosts));
    let waits = format!("waiting for {}", hosts[2].address);
    let find = async || {
        logs.lines()
            .split_off(seen)
            .into_iter()
            .find(|line| line.contains(&waits))
    };
    wait_for("a log line about the third node", find).await;

    let mut nodes = start_all(hosts[1..].iter().map(|host| listed(host, &hosts))).await;
    nodes.insert(0, finish(emptied).await);
    assert_eq!(wait_for_cluster(&nodes, &[4, 2, 3]).await, cluster);
}

#[actix::test]
async fn two_emptied_nodes_found_no_second_cluster_while_the_third_keeps_its_folder() {
    let mut hosts = sorted_hosts::<3>();
    let nodes = start_listed(&hosts).await;
    let cluster = wait_for_cluster(&nodes, &[1, 2, 3]).await;
    stop_all(nodes).await;

    hosts[0] = hosts[0].with_empty_disk();
    hosts[1] = hosts[1].with_empty_disk();
    let (logs, _guard) = CapturedLogs::capture("raft_actor=info");
    let [a, b] = [0, 1].map(|n| begin(listed(&hosts[n], &hosts)));
    wait_for_line(&logs, &["waiting for", &hosts[2].address]).await;

    let third = finish(begin(listed(&hosts[2], &hosts))).await;
    wait_for_line(&logs, &[&hosts[2].address, "it knows no leader"]).await;
    assert_eq!(third.status().await.cluster, Some(cluster));
    for (start, host) in [a, b].into_iter().zip(&hosts) {
        interrupt(start, &host.address).await;
        assert_eq!(host.disk.open(None).unwrap().identity.known, None);
    }
}

#[actix::test]
async fn folders_from_a_list_of_peers_and_from_join_continue() {
    let hosts = sorted_hosts::<3>();
    // The ids are not in the order of the addresses.
    let peers = [(2, 0), (1, 1)].map(|(id, n)| (NodeId(id), hosts[n].address.clone()));
    let config = |n: usize| {
        patient(Config::new(peers[n].0))
            .peers(peers.clone())
            .memory(hosts[n].disk.clone())
    };
    let mut nodes = start_all([0, 1].map(config)).await;
    nodes.push(hosts[2].join(&[&hosts[0]]).await);
    let cluster = wait_for_cluster(&nodes, &[2, 1, 3]).await;
    stop_all(nodes).await;
    let nodes = start_listed(&hosts).await;
    assert_eq!(wait_for_cluster(&nodes, &[2, 1, 3]).await, cluster);
}

#[actix::test]
async fn invalid_settings_are_reported() {
    let host = Host::new();
    let other = free_address();
    let error = RaftActor::spawn(host.config().cluster([&other])).unwrap_err();
    assert!(error.to_string().contains("`RaftActor::start`"), "{error}");

    for (list, expected) in [
        (vec![], "1 to 64 addresses"),
        (vec!["127.0.0.1:1"; 65], "1 to 64 addresses"),
        (vec![&other, "127.0.0.1"], "not of the form host:port"),
        (vec![&other, "${POD}:7001"], "placeholder"),
    ] {
        let error = RaftActor::start(host.config().cluster(list))
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains(expected), "{error}");
    }
    let with_id = Config::new(NodeId(1)).peers([(NodeId(1), &other)]);
    let error = RaftActor::start(with_id.cluster([&other])).await;
    assert!(matches!(
        error,
        Err(StartError::Config(ConfigError::IdGiven { .. }))
    ));
}

/// Starts a cluster with `listed_count` listed nodes, adds further nodes, and empties the disks of all listed nodes.
/// The added nodes are a majority.
async fn empty_all_listed_nodes(listed_count: usize) {
    let mut hosts = sorted_hosts::<5>();
    let list = hosts[..listed_count].to_vec();
    let mut nodes = start_listed(&list).await;
    for host in &hosts[listed_count..] {
        nodes.push(finish(begin(listed(host, &list))).await);
    }
    let cluster = wait_for_cluster(&nodes, &[1, 2, 3, 4, 5]).await;
    stop_all(nodes.drain(..listed_count).collect()).await;
    for host in &mut hosts[..listed_count] {
        *host = host.with_empty_disk();
    }

    let (logs, _guard) = CapturedLogs::capture("raft_actor=warn");
    let emptied = &hosts[..listed_count];
    let starts: Vec<_> = emptied
        .iter()
        .map(|host| begin(listed(host, &list)))
        .collect();
    for (host, id) in emptied.iter().zip(1..) {
        let parts = [&host.address, &format!("{cluster} expects node {id}")];
        wait_while_starting(&logs, &parts.map(String::as_str), &starts).await;
    }
    // Follow the advice of the log line.
    for (start, host) in starts.into_iter().zip(emptied) {
        interrupt(start, &host.address).await;
        let node = finish(begin(listed(host, &hosts))).await;
        assert_eq!(node.status().await.cluster, Some(cluster));
        nodes.push(node);
    }
}

#[actix::test]
async fn a_wrong_address_in_the_list_does_not_lead_into_a_cluster_with_another_name() {
    for (theirs, ours, expected) in [
        ("old", "new", r#"is "old", but this node's is "new""#),
        ("", "new", r#"is not set, but this node's is "new""#),
        ("old", "", r#"is "old", but this node's is not set"#),
    ] {
        let (logs, _guard) = CapturedLogs::capture("raft_actor=info");
        let hosts = sorted_hosts::<3>();
        let other = finish(begin(listed(&hosts[0], &hosts[..1]).cluster_name(theirs))).await;
        other.commit("x").await;
        let join = RaftActor::start(
            hosts[2]
                .config()
                .cluster_name(ours)
                .join([&hosts[0].address]),
        );
        let start = [begin(listed(&hosts[1], &hosts).cluster_name(ours))];
        let mismatches = async || {
            assert!(!start[0].is_finished(), "the listed node has joined");
            let mut lines = logs.lines();
            lines.retain(|line| line.contains(&hosts[0].address) && line.contains(expected));
            (lines.len() >= 2).then_some(())
        };
        tokio::select! {
            joined = join => panic!("{joined:?}"),
            () = wait_for("a log line from each new node", mismatches) => {}
        }
        assert_eq!(other.status().await.configuration.members().len(), 1);
        start[0].abort();
    }
}

#[actix::test]
async fn only_listed_nodes_with_the_same_name_found_a_cluster() {
    let (logs, _guard) = CapturedLogs::capture("raft_actor=info");
    let hosts = sorted_hosts::<2>();
    let named = |n: usize, name: &str| begin(listed(&hosts[n], &hosts).cluster_name(name));
    let starts = [named(0, "one"), named(1, "two")];
    wait_while_starting(&logs, &[&hosts[1].address, r#"is "two", but"#], &starts).await;
    let [a, b] = starts;
    interrupt(b, &hosts[1].address).await;
    wait_for_cluster(&join_all([a, named(1, "one")].map(finish)).await, &[1, 2]).await;
}

#[actix::test]
async fn a_rolling_restart_names_a_cluster_although_nodes_lose_their_folders() {
    let mut hosts = sorted_hosts::<3>();
    let mut nodes = start_listed(&hosts).await;
    let mut ids = [1, 2, 3];
    let cluster = wait_for_cluster(&nodes, &ids).await;
    // Two nodes start with an empty disk: the first node that gets the cluster name, and the last node that lacks it.
    for (n, name, id) in [(0, "shop", 4), (1, "shop", 2), (2, "", 5), (2, "shop", 5)] {
        nodes[n].stop().await;
        if ids[n] != id {
            ids[n] = id;
            hosts[n] = hosts[n].with_empty_disk();
        }
        nodes[n] = finish(begin(listed(&hosts[n], &hosts).cluster_name(name))).await;
        assert_eq!(wait_for_cluster(&nodes, &ids).await, cluster);
    }
    let added = finish(begin(listed(&Host::new(), &hosts).cluster_name("shop"))).await;
    assert_eq!(added.status().await.cluster, Some(cluster));

    let unnamed = Host::new();
    let invite = nodes[0].ask_ok(Invite::new(&unnamed.address));
    let (invited, id) = tokio::join!(unnamed.join(&[]), invite);
    assert_eq!(invited.id, id);
}

#[actix::test]
async fn a_replacement_is_logged_and_counted_and_keeps_the_priority() {
    let (logs, _guard) = CapturedLogs::capture("raft_actor=warn");
    let mut hosts = sorted_hosts::<3>();
    let list = hosts.clone();
    let config = |host: &Host| listed(host, &list).current_thread();
    let mut nodes = start_all(hosts.iter().map(config)).await;
    wait_for_cluster(&nodes, &[1, 2, 3]).await;
    let priority = ChangeMembership::new().priority(NodeId(3), 7);
    nodes[0].ask_ok(priority).await;
    let counts = async |nodes: &[Node]| {
        let texts = join_all(nodes.iter().map(|node| node.ask(GetMetrics))).await;
        texts
            .iter()
            .flat_map(|text| text.lines())
            .filter(|line| line.starts_with("raft_members_replaced_total{"))
            .map(|line| line.rsplit_once(' ').unwrap().1.to_owned())
            .collect::<Vec<_>>()
    };

    nodes[2].stop().await;
    hosts[2] = hosts[2].with_empty_disk();
    nodes[2] = finish(begin(config(&hosts[2]))).await;
    wait_for_cluster(&nodes, &[1, 2, 4]).await;
    let priorities = nodes[0].status().await.configuration.priorities;
    assert_eq!(priorities, [(NodeId(4), 7)].into());
    assert_eq!(counts(&nodes).await, ["1", "1", "0"]);
    let mut warnings = logs.lines();
    warnings.retain(|line| line.contains("node 4 has replaced node 3") && line.contains("volume"));
    assert_eq!(warnings.len(), 2, "{warnings:?}");

    // A restarted node does not count the replacement in its log again.
    nodes[0].stop().await;
    nodes[0] = finish(begin(config(&hosts[0]))).await;
    wait_for_cluster(&nodes, &[1, 2, 4]).await;
    assert_eq!(counts(&nodes).await, ["0", "1", "0"]);
}

#[actix::test]
async fn an_empty_node_with_a_stored_state_neither_joins_nor_founds() {
    let dir = tempfile::tempdir().unwrap();
    let machine = |n: usize| Adder {
        state_file: Some(dir.path().join(n.to_string())),
        ..Adder::default()
    };
    let start = async |config, n| {
        let actor = in_time(RaftActor::start_with(config, machine(n))).await?;
        Ok::<_, StartError>(Node::new(actor).await)
    };
    let hosts = sorted_hosts::<3>();
    let mut nodes: Vec<_> = join_all([0, 1, 2].map(|n| start(listed(&hosts[n], &hosts), n)))
        .await
        .into_iter()
        .map(Result::unwrap)
        .collect();
    nodes[2].add(5).await;
    nodes[2].sum_and_count().await;
    nodes[2].stop().await;

    let emptied = hosts[2].with_empty_disk();
    let config = listed(&emptied, &hosts);
    let alone = config.clone().cluster([&emptied.address]);
    for config in [config.clone(), config.clone().lead(), alone] {
        let error = start(config, 2).await.map(drop).unwrap_err();
        assert_eq!(emptied.disk.open(None).unwrap().identity.node, None);
        assert!(matches!(error, StartError::PersistedState(_)), "{error}");
        let advice = "delete the state machine's own database or files";
        assert!(error.to_string().contains(advice), "{error}");
    }
    assert!(nodes[0].status().await.configuration.votes(NodeId(3)));

    std::fs::remove_file(dir.path().join("2")).unwrap();
    nodes[2] = start(config, 2).await.unwrap();
    assert_eq!(nodes[2].id, NodeId(4));
    assert_eq!(nodes[2].sum_and_count().await, (5, 1));
}

mod slow {
    use super::*;

    #[actix::test]
    #[ignore = "keeps a cluster running for a long time"]
    async fn each_emptied_node_returns_under_a_new_id_with_and_without_tls() {
        let empty_each = async |ca: Option<TestCa>| {
            let mut hosts = sorted_hosts::<3>();
            let config = |n: usize, hosts: &[Host]| {
                let config = listed(&hosts[n], hosts);
                let name = format!("host{n}.example");
                let Some(ca) = &ca else { return config };
                let [ca, cert, key] = ca.issue_certificate(&name);
                config.tls(ca, cert, key).own_tls_name(name)
            };
            let mut nodes = start_all([0, 1, 2].map(|n| config(n, &hosts))).await;
            let mut ids = [1, 2, 3];
            let cluster = wait_for_cluster(&nodes, &ids).await;
            // Begin with the leader.
            let find_leader = async || nodes[0].status().await.leader;
            let leader = wait_for("a leader", find_leader).await.0 as usize - 1;
            for (n, id) in (leader..).map(|n| n % 3).zip(4..=6) {
                nodes[n].stop().await;
                hosts[n] = hosts[n].with_empty_disk();
                nodes[n] = finish(begin(config(n, &hosts))).await;
                ids[n] = id;
                assert_eq!(wait_for_cluster(&nodes, &ids).await, cluster);
            }
        };
        tokio::join!(empty_each(None), empty_each(Some(TestCa::new())));
    }

    #[actix::test]
    #[ignore = "keeps a cluster running for a long time"]
    async fn emptied_nodes_found_no_second_cluster_while_unlisted_members_dial_them() {
        empty_all_listed_nodes(1).await;
        empty_all_listed_nodes(2).await;
    }
}
