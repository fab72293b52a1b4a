//! Monitoring and load balancers connect to a node's port, and close the connection without sending anything.

use raft_actor::{Config, Raft};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::support::{Host, TestCa, in_time, wait_for};

/// Sends `bytes`, and waits until the node has closed the connection.
async fn exchange(host: &Host, bytes: &[u8]) {
    let mut stream = TcpStream::connect(&host.address).await.unwrap();
    stream.write_all(bytes).await.unwrap();
    stream.shutdown().await.unwrap();
    let _ = in_time(stream.read_to_end(&mut Vec::new())).await;
}

/// Returns the values of `raft_refused_total` that are not 0, with their labels.
fn refusals(node: &Raft) -> Vec<String> {
    node.metrics()
        .lines()
        .filter(|line| line.starts_with("raft_refused_total{") && !line.ends_with(" 0"))
        .map(str::to_owned)
        .collect()
}

#[actix::test]
async fn a_port_check_is_not_refused_input() {
    let ca = TestCa::new();
    let [ca, cert, key] = ca.issue_certificate("node-1");
    let protections: [&dyn Fn(Config) -> Config; 3] = [
        &|config| config,
        &|config| config.cluster_secret("9f2c41d07be35a86c1f4e0d29b7a6358"),
        &|config| config.tls(&ca, &cert, &key),
    ];

    for protect in protections {
        let host = Host::new();
        let node = Raft::start(protect(host.config()).lead()).await.unwrap();

        let reset = TcpStream::connect(&host.address).await.unwrap();
        reset.set_zero_linger().unwrap();
        drop(reset);
        exchange(&host, b"").await;

        // The metrics are updated periodically. When they have this refusal, they also cover the checks.
        exchange(&host, b"GET / HTTP/1.1\r\nHost: node.example\r\n\r\n").await;
        let counted = wait_for("the refusal of an HTTP request", async || {
            let counted = refusals(&node);
            let is_request = |line: &String| line.contains("malformed") || line.contains("tls");
            counted.iter().any(is_request).then_some(counted)
        })
        .await;

        assert!(
            matches!(&counted[..], [only] if only.ends_with(" 1")),
            "{counted:?}"
        );
        node.shutdown().await.unwrap();
    }
}
