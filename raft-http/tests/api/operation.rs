//! What operators see and change: metrics, the log, and the file of tokens.

use std::io::Read as _;
use std::sync::{Arc, LazyLock};

use raft_http::{Access, Right};
use serde_json::json;

use crate::access::{https, new_ca, write_certificate};
use crate::log::Events;
use crate::support::{Connect as _, eventually, serve_plain_with};

/// Returns what all tests have logged since the first call.
pub(crate) fn log() -> String {
    static FILE: LazyLock<tempfile::NamedTempFile> = LazyLock::new(|| {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt()
            .with_env_filter("raft_http=debug")
            .with_ansi(false);
        log.with_writer(Arc::new(file.reopen().unwrap())).init();
        // The static is never dropped.
        let _ = std::fs::remove_file(&file);
        file
    });
    static TEXT: std::sync::Mutex<Vec<u8>> = std::sync::Mutex::new(Vec::new());
    let mut text = TEXT.lock().unwrap();
    FILE.as_file().read_to_end(&mut text).unwrap();
    String::from_utf8_lossy(&text).into_owned()
}

#[track_caller]
fn assert_logged(parts: &[&str]) {
    let is_logged = log()
        .lines()
        .any(|line| parts.iter().all(|part| line.contains(part)));
    assert!(is_logged, "no line has {parts:?}");
}

#[tokio::test]
async fn requests_are_counted_by_route_and_logged_with_the_name_of_their_token() {
    const TOKEN: &str = "a-token-that-is-never-logged";
    log();
    let access = Access::new().named_token("deploy job", TOKEN, [Right::Read, Right::Admin]);
    let cluster = serve_plain_with(1, |config| {
        config.access(access.clone()).max_connections(50)
    })
    .await;
    let http = cluster
        .http(1)
        .with("authorization", &format!("Bearer {TOKEN}"));
    for id in [7, 8] {
        http.send("DELETE", &format!("/v1/proposals/{id}"), "")
            .await;
    }
    http.send("PATCH", "/v1/members?dry_run=true", "").await;
    http.send("POST", "/v1/node/snapshot", "").await;
    http.send("INVENTED", &format!("/{TOKEN}?access_token={TOKEN}"), "")
        .await;
    let client = "client=\"deploy job\"";
    assert_logged(&[
        "INFO",
        client,
        "method=POST path=/v1/node/snapshot status=200",
    ]);
    assert_logged(&["INFO", client, "path=/v1/members dry_run=true"]);
    assert_logged(&["DEBUG", client, "route=/v1/proposals/{id} status=403"]);
    assert!(!log().contains(TOKEN));

    let metrics = String::from_utf8(http.get("/metrics").await.bytes.into()).unwrap();
    for line in [
        r#"raft_http_requests_total{node="1",method="DELETE",route="/v1/proposals/{id}",status="403"} 2"#,
        r#"raft_http_requests_total{node="1",method="other",route="other",status="404"} 1"#,
        r#"raft_http_request_duration_seconds_count{node="1",method="POST",route="/v1/node/snapshot"} 1"#,
        r#"raft_http_connections_limit{node="1"} 50"#,
    ] {
        assert!(
            metrics.lines().any(|it| it == line),
            "{line} is not in {metrics}"
        );
    }
    let _stream = Events::open(&http, "after=now").await;
    let has_one = || {
        cluster
            .raft(1)
            .metrics()
            .contains("raft_http_connections{node=\"1\"} 1\n")
    };
    eventually(async || has_one().then_some(())).await;
}

#[tokio::test]
async fn a_changed_file_of_tokens_applies_at_once_and_ends_revoked_streams() {
    log();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("tokens");
    let write = |names: &[&str]| {
        let lines = names
            .iter()
            .map(|name| format!("{name}: read,write the-long-token-of-{name}\n"));
        test_support::write_private(&file, lines.collect::<String>());
    };
    write(&["old", "kept"]);
    let cluster =
        serve_plain_with(1, |config| config.access(Access::new().token_file(&file))).await;
    let http = |name| {
        cluster
            .http(1)
            .with("authorization", &format!("Bearer the-long-token-of-{name}"))
    };
    let status = async |name| http(name).post("/v1/commands", json!(name)).await.status;
    let mut old = Events::open(&http("old"), "").await;
    let mut kept = Events::open(&http("kept"), "").await;
    old.expect("progress").await;

    write(&["kept", "newer"]);
    assert_eq!((status("old").await, status("newer").await), (401, 200));
    old.expect_end("unauthenticated").await;
    assert_eq!(kept.expect("command").await["command"], "newer");

    std::fs::write(&file, "the-long-token-of-invalid").unwrap();
    assert_eq!(status("newer").await, 200);
    let warnings = http("kept").get("/v1/node").await.ok()["warnings"].to_string();
    assert!(warnings.contains("keeps its previous tokens"), "{warnings}");

    std::fs::write(&file, "// third: write the-long-token-of-third").unwrap();
    assert_eq!((status("third").await, status("newer").await), (401, 200));
    let warnings = http("kept").get("/v1/node").await.ok()["warnings"].to_string();
    assert!(warnings.contains("looks like a comment"), "{warnings}");

    std::fs::remove_file(&file).unwrap();
    cluster.servers[&1].reload();
    assert_eq!(status("newer").await, 200);
    let warning = ["WARN", "keeps its previous tokens", file.to_str().unwrap()];
    assert_logged(&[&warning[..], &["line 1 must have the form"]].concat());
    assert!(!log().contains("the-long-token"));

    write(&[]);
    eventually(async || (status("kept").await == 401).then_some(())).await;
    assert_eq!(cluster.http(1).get("/v1/node").await.status, 401);
}

#[tokio::test]
async fn certificates_have_an_expiry_and_a_name() {
    log();
    let folder = tempfile::tempdir().unwrap();
    let ca = new_ca();
    let file = |name| folder.path().join(name);
    write_certificate(&ca, folder.path());
    std::fs::write(file("ca"), ca.pem()).unwrap();
    let cluster = serve_plain_with(1, |config| {
        config
            .tls(file("pem"), file("key"))
            .client_ca(file("ca"), [Right::Admin])
    })
    .await;
    let http = cluster.http(1);
    let raft = cluster.raft(1);

    https(&http, &ca, Some(&ca), "/v1/admin/node")
        .await
        .unwrap()
        .ok();
    assert_logged(&[
        "client=\"CN=rcgen self signed cert\"",
        "path=/v1/admin/node",
    ]);
    // rcgen's certificates expire at the start of the year 4096.
    let expiry = "raft_http_certificate_expiry_timestamp_seconds{node=\"1\"} 67090118400\n";
    eventually(async || raft.metrics().contains(expiry).then_some(())).await;
    https(&http, &new_ca(), None, "/livez").await.unwrap_err();
    eventually(async || {
        log()
            .contains("the TLS handshake with the HTTP client")
            .then_some(())
    })
    .await;
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_host_name_can_resolve_later_but_a_malformed_address_stays_wrong() {
    // The resolver rejects a label of this length without asking a name server.
    let unknown = format!("{}.invalid:8001", "a".repeat(64));
    for (address, is_temporary) in [(unknown.as_str(), true), ("localhost", false)] {
        let error = raft_http::Server::bind(address).err().unwrap();
        assert_eq!(error.is_temporary(), is_temporary, "{error}");
    }
}
