//! Clusters with a shared secret. `make secret` runs more of their life in network namespaces.

use std::fs;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::join_all;
use raft_actor::messages::{GetHealth, GetReport};
use raft_actor::*;
use tokio::time::timeout;

use crate::support::{
    CapturedLogs, Cluster, Host, Node, Proxy, Requests, TestCa, in_time, wait_for, wait_until,
};

const SECRET: &str = "9f2c41d07be35a86c1f4e0d29b7a6358";
const OTHER_SECRET: &str = "04be7719a3c25df8e6019c4b72ad83f5";
/// Longer than a node waits before it creates a cluster.
const FOUNDING_TIME: Duration = Duration::from_secs(5);

fn with_secret(config: Config) -> Config {
    config.cluster_secret(SECRET)
}

fn addresses(hosts: &[Host]) -> Vec<String> {
    hosts.iter().map(|host| host.address.clone()).collect()
}

async fn start(config: Config) -> Node {
    Node::new(in_time(RaftActor::start(config)).await.unwrap()).await
}

#[actix::test]
async fn listed_nodes_need_no_names_and_replace_a_lost_folder() {
    let hosts = [Host::new(), Host::new(), Host::new()];
    let config = |host: &Host| with_secret(host.config()).cluster(addresses(&hosts));
    let nodes = join_all(hosts.iter().map(|host| start(config(host)))).await;
    nodes[0].commit("before").await;

    nodes[2].stop().await;
    let successor = start(config(&hosts[2].with_empty_disk())).await;
    successor
        .wait_for_voters(&[&nodes[0], &nodes[1], &successor])
        .await;
    successor.commit("after").await;
}

#[actix::test]
async fn a_cluster_can_change_between_all_kinds_of_protection() {
    let ca = TestCa::new();
    let mut cluster = Cluster::new(3);
    let plain: Vec<_> = cluster.ids().map(|id| cluster.config(id)).collect();
    let certificates = |config| ca.enable_tls(config);
    let kinds: [&dyn Fn(Config) -> Config; 5] =
        [&|it| it, &with_secret, &certificates, &with_secret, &|it| {
            it
        }];

    for protect in kinds {
        for (id, config) in cluster.ids().zip(&plain) {
            cluster.reconfigure(id, |_| protect(config.clone()));
            cluster.spawn(id);
        }
        for node in cluster.nodes() {
            node.commit("x").await;
        }
        cluster.shut_down().await;
    }
}

#[actix::test]
async fn the_tls_names_of_members_play_no_part() {
    let ca = TestCa::new();
    let hosts = [Host::new(), Host::new(), Host::new()];
    let listed = |host: &Host| host.config().cluster(addresses(&hosts));
    let named = hosts
        .iter()
        .zip(["a.example", "b.example", "c.example"])
        .map(|(host, name)| {
            let [ca, cert, key] = ca.issue_certificate(name);
            start(listed(host).own_tls_name(name).tls(ca, cert, key))
        });
    let nodes = join_all(named).await;
    join_all(nodes.iter().map(|node| node.commit("before"))).await;
    join_all(nodes.iter().map(|node| node.stop())).await;

    let now = [
        hosts[0].clone(),
        hosts[1].clone(),
        hosts[2].with_empty_disk(),
    ];
    let nodes = join_all(now.iter().map(|host| start(with_secret(listed(host))))).await;
    nodes[2]
        .wait_for_voters(&[&nodes[0], &nodes[1], &nodes[2]])
        .await;
    nodes[2].commit("after").await;
}

#[actix::test]
async fn a_node_with_another_secret_can_neither_join_nor_vote() {
    let mut cluster = Cluster::new(2).configure(with_secret).start();
    cluster[1].commit("x").await;

    let joining = Host::new().config().cluster_secret(OTHER_SECRET);
    let error = RaftActor::start(joining.join([&cluster.host(1).address]))
        .await
        .unwrap_err();
    assert!(
        error.to_string().contains("different cluster secrets"),
        "{error}"
    );
    assert_eq!(cluster[1].status().await.members.len(), 2);

    // Node 1 needs the vote of node 2.
    cluster.shut_down().await;
    cluster.reconfigure(2, |config| config.cluster_secret(OTHER_SECRET));
    cluster.spawn(1);
    cluster.spawn(2);
    let proposal = Propose::new("y").timeout(2 * FOUNDING_TIME);
    cluster[1].ask(proposal).await.unwrap_err();
    for node in cluster.nodes() {
        assert_eq!(node.status().await.leader, None);
    }
}

#[actix::test]
async fn listed_nodes_that_differ_say_how_and_form_no_cluster() {
    let ca = TestCa::new();
    let [ca, cert, key] = ca.issue_certificate("b.example");
    let cases: [(&dyn Fn(Config) -> Config, &str); 3] = [
        (
            &|it| it.cluster_secret(OTHER_SECRET),
            "different cluster secrets",
        ),
        (&|it| it, "the other has no protection"),
        (
            &|it| it.own_tls_name("b.example").tls(&ca, &cert, &key),
            "the other certificates",
        ),
    ];

    let (logs, _guard) = CapturedLogs::capture("info");
    let check = async |(protect, reason): (&dyn Fn(Config) -> Config, &str)| {
        let hosts = [Host::new(), Host::new()];
        let listed = |host: &Host| host.config().cluster(addresses(&hosts));
        let both_say_why = wait_until(reason, async || {
            hosts.iter().all(|host| {
                let start = format!("waiting for {}", host.address);
                logs.lines()
                    .iter()
                    .any(|line| line.contains(&start) && line.contains(reason))
            })
        });

        tokio::select! {
            _ = RaftActor::start(with_secret(listed(&hosts[0]))) => panic!("{reason}: node 1 has started"),
            _ = RaftActor::start(protect(listed(&hosts[1]))) => panic!("{reason}: node 2 has started"),
            _ = async { tokio::join!(both_say_why, tokio::time::sleep(FOUNDING_TIME)) } => {}
        }
    };
    join_all(cases.map(check)).await;

    let log = logs.lines().concat();
    assert!(!log.contains(SECRET) && !log.contains(OTHER_SECRET));
}

#[actix::test]
async fn a_first_node_that_has_lost_its_folder_and_its_secret_creates_no_second_cluster() {
    let hosts = [Host::new(), Host::new()];
    let first = start(with_secret(hosts[0].config()).lead()).await;
    let second = start(with_secret(hosts[1].config()).join([&hosts[0].address])).await;
    second.commit("x").await;
    first.stop().await;

    let wiped = || {
        hosts[0]
            .with_empty_disk()
            .config()
            .join_timeout(Duration::from_secs(1))
    };
    for config in [wiped(), wiped().cluster_secret(OTHER_SECRET)] {
        // A busy machine can delay the other node's attempts to connect.
        let config = config.election_timeout(FOUNDING_TIME, 2 * FOUNDING_TIME);
        let error = in_time(RaftActor::start(config.lead())).await.unwrap_err();
        assert!(error.to_string().contains("cluster secret"), "{error}");
    }
}

#[actix::test]
async fn a_listed_node_creates_no_cluster_while_it_refuses_the_secret_of_a_member() {
    let hosts = [Host::new(), Host::new()];
    let listed = |host: &Host| host.config().cluster([&hosts[0].address]);
    let first = start(with_secret(listed(&hosts[0]))).await;
    let second = start(with_secret(hosts[1].config()).join([&hosts[0].address])).await;
    second.commit("x").await;
    first.stop().await;

    let wiped = listed(&hosts[0].with_empty_disk()).cluster_secret(OTHER_SECRET);
    let mut starting = pin!(RaftActor::start(wiped));
    timeout(FOUNDING_TIME, &mut starting).await.unwrap_err();

    // Without such connections, nothing suggests that a cluster exists.
    second.stop().await;
    in_time(starting).await.unwrap();
}

#[actix::test]
async fn a_relay_does_not_make_a_node_count_twice_in_a_new_cluster() {
    let host = Host::new();
    let (_relay, relayed) = Proxy::start(host.address.clone());
    let config = with_secret(host.config()).cluster([&host.address, &relayed]);

    let (logs, _guard) = CapturedLogs::capture("info");
    let mut starting = pin!(RaftActor::start(config));
    tokio::select! {
        _ = &mut starting => panic!("the node has started"),
        () = wait_until("the reason", async || logs.lines().concat().contains("it gives its address as")) => {}
    }
    timeout(FOUNDING_TIME, starting).await.unwrap_err();
}

fn alone(listen: &str) -> Config {
    Config::new(NodeId(1))
        .peers([(NodeId(1), "127.0.0.1:9")])
        .memory(MemoryDisk::new())
        .listen(listen)
}

#[actix::test]
async fn a_secret_allows_a_public_address_and_is_offered_first() {
    let error = RaftActor::spawn(alone("0.0.0.0:0"))
        .unwrap_err()
        .to_string();
    let position = |text| error.find(text).unwrap();
    assert!(
        position("raftctl secret") < position("certificates"),
        "{error}"
    );

    RaftActor::spawn(with_secret(alone("0.0.0.0:0")))
        .unwrap()
        .stop()
        .await;
}

#[actix::test]
async fn a_secret_is_still_used_with_insecure() {
    let host = Host::new();
    let _first = start(with_secret(host.config()).insecure().lead()).await;

    let error = Host::new().try_join(&[&host]).await.unwrap_err();
    assert!(error.to_string().contains("has no protection"), "{error}");
}

#[actix::test]
async fn nodes_within_a_process_accept_a_secret() {
    let cluster = Cluster::without_sockets(2).configure(with_secret).start();
    cluster[1].commit("x").await;
}

#[actix::test]
async fn unusable_secrets_are_refused_and_never_shown() {
    let ca = TestCa::new();
    let short = &SECRET[..31];
    let config = || alone("127.0.0.1:0");
    let cases = [
        (config().cluster_secret(short), "`raftctl secret --out"),
        (config().cluster_secret(""), "contains no secret"),
        (config().cluster_secret_file(SECRET), "is not shown"),
        (
            config().cluster_secret_file("missing.secret"),
            "missing.secret: the file does not exist",
        ),
        (
            ca.enable_tls(with_secret(config())),
            "together with certificates",
        ),
    ];

    for (config, reason) in cases {
        assert!(!format!("{config:?}").contains(short));
        let error = RaftActor::spawn(config).unwrap_err();
        assert!(error.to_string().contains(reason), "{error}");
        assert!(!format!("{error} {error:?}").contains(short), "{error:?}");
    }
}

#[actix::test]
async fn a_node_reports_the_secrets_of_all_members_and_keeps_its_own_if_the_file_is_lost() {
    let folder = tempfile::tempdir().unwrap();
    let path = |id: u64| folder.path().join(format!("{id}.secret"));
    let mut cluster = Cluster::new(2);
    for id in cluster.ids() {
        test_support::write_private(path(id), SECRET);
        cluster.reconfigure(id, |config| config.cluster_secret_file(path(id)));
    }
    let mut cluster = cluster.start();

    fs::write(path(2), format!("{SECRET}\n{OTHER_SECRET}\n")).unwrap();
    let report = wait_for("the second secret", async || {
        let report = cluster[1].ask_ok(GetReport::cluster()).await;
        let count = report
            .members
            .get(1)?
            .details
            .as_ref()?
            .secret_fingerprints
            .len();
        (count == 2).then_some(report)
    })
    .await;
    let fingerprints = |at: usize| {
        &report.members[at]
            .details
            .as_ref()
            .unwrap()
            .secret_fingerprints
    };
    assert_eq!(fingerprints(0)[..], fingerprints(1)[..1]);
    assert!(!format!("{report:?}").contains(SECRET));

    fs::remove_file(path(1)).unwrap();
    let warning = wait_for("the warning", async || {
        cluster[1].ask(GetHealth).await.warnings.pop()
    })
    .await;
    assert_eq!(warning.kind(), "UnusableFile");

    // The new connections use the secret that node 1 has kept.
    cluster.restart(2).await;
    cluster[2].commit("x").await;
}
