//! `secret --wait-for`, while the listed node gives no report.

use std::sync::atomic::{AtomicUsize, Ordering};

use raft_net::ClusterSecret;

use super::*;

const SECRET: &str = "9f2c41d07be35a86c1f4e0d29b7a6358";

/// Returns the exit code and the output. A timeout of an hour is longer than [`told`] waits.
fn wait_for_secret(url: &str, timeout: &str) -> (i32, String) {
    let folder = tempfile::tempdir().unwrap();
    let file = format!("{}/cluster.secret", folder.path().display());
    test_support::write_private(&file, SECRET);

    let args = ["secret", "--wait-for", &file, "--timeout", timeout];
    let (code, output, error) = told(&[&["--node", url], &args[..]].concat());
    (code, output + &error)
}

fn problem(code: Code) -> Vec<u8> {
    let problem = json!(Problem::new(code, "the node's reason"));
    response(code.status(), problem.to_string().as_bytes())
}

#[test]
fn the_wait_continues_while_the_node_restarts() {
    let secret = ClusterSecret::Text(SECRET.to_owned());
    let mut member = MemberReport::default();
    member.id = "1".to_owned();
    member.state = MemberState::Healthy;
    member.secret_fingerprints = secret.fingerprints().unwrap();

    let mut report = ClusterReport::default();
    report.node.id = "1".to_owned();
    report.members.push(member);

    let requests = AtomicUsize::new(0);
    let url = fake_node(move || match requests.fetch_add(1, Ordering::Relaxed) {
        0 => problem(Code::Starting),
        1 | 2 => Vec::new(),
        _ => response(200, json!(report).to_string().as_bytes()),
    });

    let (code, output) = wait_for_secret(&url, "1h");
    assert!(code == 0 && output.starts_with("Secret: "), "{output}");
}

#[test]
fn the_wait_for_a_node_that_stays_down_ends_at_the_timeout() {
    let port = test_support::free_ports(1).unwrap()[0];
    let started = std::time::Instant::now();

    let (code, output) = wait_for_secret(&format!("http://127.0.0.1:{port}"), "2s");
    assert!(started.elapsed() >= Duration::from_secs(2), "{output}");
    assert_eq!(code, 1, "{output}");
    assert!(output.contains("Check that the node runs"), "{output}");
}

#[test]
fn a_rejected_token_ends_the_wait_at_once() {
    let url = fake_node(|| problem(Code::Unauthenticated));

    let (code, output) = wait_for_secret(&url, "1h");
    assert!(code == 1 && output.contains("--token-file"), "{output}");
}
