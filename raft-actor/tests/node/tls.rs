//! Clusters with TLS.

use std::fs;
use std::time::Duration;

use crate::membership::refusal;
use futures_util::future::join_all;
use raft_actor::errors::{JoinError, Refusal, TlsFile, TlsFileProblem};
use raft_actor::monitoring::{NodeStatus, Phase};
use raft_actor::{Config, MemoryDisk, NodeId, Raft, RaftActor, StartError};
use tempfile::TempDir;
use tokio::time::sleep;

use crate::support::{Cluster, Host, Node, Requests, TestCa, wait_for};

#[actix::test]
async fn a_node_without_a_valid_certificate_is_excluded() {
    let ca = TestCa::new();
    let other = TestCa::new();
    let cluster = Cluster::plain(3);
    let plain = cluster.config(3);
    let mut cluster = cluster.configure(|config| ca.enable_tls(config)).start();
    for node in cluster.nodes() {
        node.commit("x").await;
    }

    let connected = |status: &NodeStatus| {
        let members = status.members.iter().filter(|member| member.connected);
        members.map(|member| member.id.0).collect::<Vec<_>>()
    };
    // Node 3 restarts with a certificate of another CA, and then without one.
    for wrong in [other.enable_tls(plain.clone()), plain.clone()] {
        cluster.reconfigure(3, |_| wrong);
        cluster.restart(3).await;
        let missed = cluster[1].commit("x").await.index;
        // Give the nodes time for several attempts to connect.
        sleep(Duration::from_secs(2)).await;

        let alone = cluster[3].status().await;
        assert!(alone.leader.is_none() && alone.last.index < missed);
        assert_eq!(connected(&alone), [3]);
        assert_eq!(connected(&cluster[1].status().await), [1, 2]);
    }

    // With its own certificate, node 3 takes part again.
    cluster.reconfigure(3, |_| ca.enable_tls(plain));
    cluster.restart(3).await;
    cluster[3].commit("x").await;
    cluster.shut_down().await;
}

#[actix::test]
async fn a_forming_cluster_reports_untrusted_certificates() {
    let ca = TestCa::new();
    let other = TestCa::new();
    let mut cluster = Cluster::plain(3).configure(|config| ca.enable_tls(config));
    cluster.reconfigure(3, |config| other.enable_tls(config));
    let cluster = cluster.start();
    for (node, untrusted) in [(1, NodeId(3)), (3, NodeId(1))] {
        wait_for("a reason", async || {
            let Phase::Forming { waiting_for } = cluster[node].status().await.phase else {
                panic!("the cluster must not form");
            };
            let (_, why) = waiting_for.into_iter().find(|(id, _)| *id == untrusted)?;
            let named = why.contains("certificate was issued by a CA that is not trusted");
            named.then_some(())
        })
        .await;
    }
    cluster.shut_down().await;
}

#[actix::test]
async fn a_node_can_have_another_tls_name() {
    let ca = TestCa::new();
    let mut cluster =
        Cluster::plain(2).configure(|config| config.tls_name(NodeId(2), "two.example"));
    cluster.reconfigure(1, |config| ca.enable_tls(config));
    let [ca, cert, key] = ca.issue_certificate("two.example");
    cluster.reconfigure(2, |config| config.tls(ca, cert, key));
    let cluster = cluster.start();
    cluster[1].commit("x").await;
    cluster[2].commit("x").await;
    cluster.shut_down().await;
}

#[actix::test]
async fn a_start_that_would_be_insecure_is_refused() {
    let ca = TestCa::new();
    let alone = |listen: &str| {
        Config::new(NodeId(1))
            .peers([(NodeId(1), "127.0.0.1:9")])
            .memory(MemoryDisk::new())
            .listen(listen)
    };
    let refused = RaftActor::spawn(alone("0.0.0.0:0")).unwrap_err();
    let StartError::Insecure { address } = refused else {
        panic!("{refused}");
    };
    assert!(address.ip().is_unspecified());
    let allowed = [
        alone("127.0.0.1:0"),
        alone("0.0.0.0:0").insecure(),
        ca.enable_tls(alone("0.0.0.0:0")),
    ];
    for config in allowed {
        RaftActor::spawn(config).unwrap().stop().await;
    }
}

#[actix::test]
async fn tls_errors_name_the_invalid_file_and_the_reason() {
    let ca = TestCa::new();
    let other = TestCa::new();
    let config = || {
        Config::new(NodeId(1))
            .peers([(NodeId(1), "127.0.0.1:9")])
            .memory(MemoryDisk::new())
            .listen("127.0.0.1:0")
    };
    let [ca_file, cert, key] = ca.issue_certificate("node-1");
    let [.., foreign] = other.issue_certificate("node-1");

    let refused = RaftActor::spawn(config().tls(&ca_file, &cert, &foreign)).unwrap_err();
    let text = refused.to_string();
    let StartError::Tls(error) = refused else {
        panic!("{text}");
    };
    assert_eq!((error.file, &error.path), (TlsFile::Key, &foreign));
    assert!(matches!(error.problem, TlsFileProblem::KeyMismatch));
    assert!(text.contains(&foreign.display().to_string()), "{text}");

    let missing = ca.file().with_file_name("nowhere.pem");
    let refused = RaftActor::spawn(config().tls(&ca_file, &missing, &key)).unwrap_err();
    let text = refused.to_string();
    let expected = format!(
        "TLS: the certificate file {}: the file does not exist",
        missing.display()
    );
    assert_eq!(text, expected);
}

/// Returns the configuration and the address of a node whose certificate is issued for `name`.
fn config_with_cert_name(ca: &TestCa, name: &str) -> (Config, String) {
    let host = Host::new();
    let [ca, cert, key] = ca.issue_certificate(name);
    (host.config().tls(ca, cert, key), host.address)
}

#[actix::test]
async fn a_joining_node_needs_its_own_certificate() {
    let ca = TestCa::new();
    let other = TestCa::new();
    let (config, at) = config_with_cert_name(&ca, "node-1");
    let first = RaftActor::start(config.lead()).await.unwrap();
    let join = async |config: Config| RaftActor::start(config.join([&at])).await;
    let name_refused = async |config: Config| match refusal(join(config).await) {
        Refusal::TlsName { name } => name,
        other => panic!("{other}"),
    };

    // The certificate of a joining node can be issued for `node-<id>`, with the id that the node will get.
    let second = join(config_with_cert_name(&ca, "node-2").0).await.unwrap();
    assert_eq!(second.status().await.id, NodeId(2));

    // A certificate that is issued for another node id is refused, even if that id belongs to a member.
    assert_eq!(
        name_refused(config_with_cert_name(&ca, "node-7").0).await,
        "node-3"
    );
    assert_eq!(
        name_refused(config_with_cert_name(&ca, "node-1").0).await,
        "node-3"
    );
    let (config, _) = config_with_cert_name(&ca, "node-1");
    assert_eq!(name_refused(config.own_tls_name("node-1")).await, "node-1");

    // If the node is configured with a custom TLS name, its certificate must contain that name.
    let (config, _) = config_with_cert_name(&ca, "elsewhere.example");
    assert_eq!(
        name_refused(config.own_tls_name("three.example")).await,
        "three.example"
    );

    // Two nodes cannot use the same custom TLS name.
    let third = config_with_cert_name(&ca, "three.example")
        .0
        .own_tls_name("three.example");
    let third = join(third).await.unwrap();
    assert_eq!(third.status().await.id, NodeId(3));
    let (config, _) = config_with_cert_name(&ca, "three.example");
    assert_eq!(
        name_refused(config.own_tls_name("three.example")).await,
        "three.example"
    );

    // The certificate must not come from another CA.
    let (config, _) = config_with_cert_name(&other, "node-4");
    match join(config.join_timeout(Duration::from_secs(2))).await {
        Err(StartError::Join(JoinError::Refused { .. } | JoinError::TimedOut { .. })) => {}
        other => panic!("{other:?}"),
    }

    for node in [&first, &second, &third] {
        node.commit("x").await;
    }
    wait_for("three voters", async || {
        let configuration = third.status().await.configuration;
        (configuration.voters.len() == 3).then_some(())
    })
    .await;
    let members = first.status().await.configuration.members();
    assert_eq!(members.len(), 3);
    tokio::join!(first.stop(), second.stop(), third.stop());
}

mod slow {
    use super::*;

    /// Follows the manual's steps for replacing the CA, under load. Node 3 keeps its certificate from the old CA, but also
    /// trusts the new CA.
    #[actix::test]
    #[ignore = "keeps a cluster running for a long time"]
    async fn replacing_the_ca_locks_out_a_connected_node_and_keeps_the_leader() {
        let old = TestCa::new();
        let new = TestCa::new();
        let both = [&old, &new].map(|ca| fs::read(ca.file()).unwrap());
        let dir = TempDir::new().unwrap();
        let path = |id: usize, file: &str| dir.path().join(format!("{id}.{file}"));
        let certify = |id: usize, ca: &TestCa| {
            let [_, cert, key] = ca.issue_certificate(&format!("node-{id}"));
            fs::copy(key, path(id, "key")).unwrap();
            fs::copy(cert, path(id, "pem")).unwrap();
        };
        let mut nodes = Vec::new();
        let cluster = Cluster::plain(3);
        for id in 1..=3 {
            certify(id, &old);
            fs::write(path(id, "ca"), &both[0]).unwrap();
            let config =
                cluster
                    .config(id as u64)
                    .tls(path(id, "ca"), path(id, "pem"), path(id, "key"));
            nodes.push(Raft::start(config).await.unwrap());
        }
        let transfer = async || nodes[0].transfer_leadership(NodeId(1)).await.ok();
        wait_for("node 1 to lead", transfer).await;
        let term = nodes[0].status().await.unwrap().term;
        let wait_for_reloads = async |nodes: &[Raft], count: u32| {
            let loaded = format!("outcome=\"loaded\"}} {count}\n");
            wait_for("the new files", async || {
                nodes[1].propose("x").await.unwrap();
                let all = nodes.iter().all(|node| node.metrics().contains(&loaded));
                all.then_some(())
            })
            .await;
        };
        let trust = |id: usize, cas: &[u8]| {
            fs::write(path(id, "new"), cas).unwrap();
            fs::rename(path(id, "new"), path(id, "ca")).unwrap();
        };
        (1..=3).for_each(|id| trust(id, &both.concat()));
        wait_for_reloads(&nodes, 1).await;
        (1..=2).for_each(|id| certify(id, &new));
        wait_for_reloads(&nodes[..2], 2).await;
        (1..=2).for_each(|id| trust(id, &both[1]));
        wait_for_reloads(&nodes[..2], 3).await;

        let secret = nodes[1].propose("secret").await.unwrap().index;
        let third = wait_for("the end of all connections of node 3", async || {
            nodes[1].propose("x").await.unwrap();
            let status = nodes[2].status().await.unwrap();
            let connected = status.members.iter().filter(|member| member.connected);
            (connected.count() == 1).then_some(status)
        })
        .await;
        assert!(third.commit < secret);
        assert_eq!(nodes[0].status().await.unwrap().term, term);
        for node in nodes {
            node.shutdown().await.unwrap();
        }
    }
}

#[actix::test]
async fn a_node_rejoins_without_its_disk_after_tls_was_added() {
    let ca = TestCa::new();
    let hosts = [(); 3].map(|()| Host::new());
    let listed = |host: &Host| host.config().cluster(hosts.iter().map(|it| &it.address));
    let start = async |config| Node::new(RaftActor::start(config).await.unwrap()).await;

    let plain = join_all(hosts.iter().map(listed).map(start)).await;
    join_all(plain.iter().map(|node| node.commit("x"))).await;
    join_all(plain.iter().map(|node| node.stop())).await;

    let names = ["a.example", "b.example", "c.example"];
    let with_tls = |host: &Host, own: &str| {
        let [ca, cert, key] = ca.issue_certificate(own);
        let mut config = listed(host).tls(ca, cert, key).own_tls_name(own);
        for (node, name) in plain.iter().zip(names) {
            config = config.tls_name(node.id, name);
        }
        config
    };
    let nodes = join_all((0..3).map(|n| start(with_tls(&hosts[n], names[n])))).await;
    nodes[2].commit("y").await;
    nodes[2].stop().await;

    let rejoined = start(with_tls(&hosts[2].with_empty_disk(), names[2])).await;
    rejoined
        .wait_for_voters(&[&nodes[0], &nodes[1], &rejoined])
        .await;
    assert_eq!(rejoined.id, NodeId(4));
}
