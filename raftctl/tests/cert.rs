//! Tests that `raftctl cert` creates certificates that a node accepts.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

use crate::common::told;
use raft_core::NodeId;
use raft_net::{Tls, TlsFiles, TlsName};

fn files(ca: &Path, nodes: &Path, id: u64) -> TlsFiles {
    TlsFiles {
        ca: ca.join("ca.pem"),
        cert: nodes.join(format!("node-{id}.pem")),
        key: nodes.join(format!("node-{id}.key")),
    }
}

#[test]
fn a_ca_and_its_certificates_are_what_a_node_starts_with() {
    let dir = tempfile::tempdir().unwrap();
    let ca = dir.path().join("ca");
    let nodes = dir.path().join("nodes");
    let ca_text = ca.display().to_string();
    let nodes_text = nodes.display().to_string();
    let (code, out, _) = told(&["cert", "ca", "--out", &ca_text]);
    assert_eq!(code, 0);
    assert!(out.contains("ca.pem") && out.contains("--tls-ca"), "{out}");

    let mut node = vec!["cert", "node", "--ca", &ca_text, "--out", &nodes_text];
    node.extend([
        "--id",
        "2",
        "--days",
        "9",
        "--host",
        "10.1.2.3",
        "--host",
        "b.example",
    ]);
    let (code, out, error) = told(&node);
    assert_eq!(code, 0, "{error}");
    let flags = format!(
        "--tls-ca {ca_text}/ca.pem --tls-cert {nodes_text}/node-2.pem --tls-key {nodes_text}/node-2.key"
    );
    assert!(out.contains(&flags), "{out}");
    assert!(
        out.contains("for node-2, 10.1.2.3, b.example, valid until"),
        "{out}"
    );
    let tls = Tls::load(files(&ca, &nodes, 2), Some(TlsName::of(NodeId(2)))).unwrap();
    let left = tls
        .stats()
        .not_after
        .duration_since(SystemTime::now())
        .unwrap();
    let nine_days = Duration::from_hours(9 * 24);
    assert!(
        left <= nine_days && left > nine_days - Duration::from_secs(120),
        "{left:?}"
    );

    for (path, mode) in [
        (ca.join("ca.key"), 0o600),
        (nodes.join("node-2.key"), 0o600),
    ] {
        let found = fs::metadata(&path).unwrap().permissions().mode() & 0o7777;
        assert_eq!(found, mode, "{}", path.display());
    }
    assert_eq!(
        fs::read_dir(&nodes).unwrap().count(),
        2,
        "nothing else is left"
    );
}

#[test]
fn another_name_is_told_with_how_to_bind_it() {
    let dir = tempfile::tempdir().unwrap();
    let text = dir.path().display().to_string();
    assert_eq!(told(&["cert", "ca", "--out", &text]).0, 0);
    let mut args = vec!["cert", "node", "--ca", &text, "--out", &text, "--id", "7"];
    args.extend(["--name", "seven.example"]);
    let (code, out, _) = told(&args);
    assert_eq!(code, 0);
    assert!(out.contains("--tls-names 7=seven.example"), "{out}");
    let load = |name| Tls::load(files(dir.path(), dir.path(), 7), Some(name));
    assert!(load(TlsName::of(NodeId(7))).is_err());
    load(TlsName::new("seven.example").unwrap()).unwrap();
    *args.last_mut().unwrap() = "10.0.0.1";
    let (code, _, error) = told(&args);
    assert_eq!(code, 2);
    assert!(error.contains("is not a valid DNS name"), "{error}");
}

#[test]
fn an_empty_host_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let text = dir.path().display().to_string();
    assert_eq!(told(&["cert", "ca", "--out", &text]).0, 0);
    for host in ["", " ", "a b"] {
        let node = ["cert", "node", "--ca", &text, "--out", &text, "--id", "1"];
        let (code, out, error) = told(&[&node[..], &["--host", host]].concat());
        assert_eq!((code, &*out), (2, ""));
        let words = format!("invalid value '{host}' for '--host <HOST>': a host is a DNS name");
        assert!(error.contains(&words), "{error}");
    }
    assert!(!dir.path().join("node-1.pem").exists());
}

#[test]
fn a_node_that_joins_needs_a_name_and_no_id() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().to_str().unwrap();
    told(&["cert", "ca", "--out", path]);

    let (code, _, error) = told(&["cert", "node", "--ca", path, "--out", path]);
    assert_eq!(code, 2, "{error}");
    assert!(error.contains("--id"), "{error}");

    let args = [
        "cert",
        "node",
        "--ca",
        path,
        "--out",
        path,
        "--name",
        "new.example",
    ];
    let (code, out, error) = told(&args);
    assert_eq!(code, 0, "{error}");
    assert!(out.contains("--own-tls-name new.example"), "{out}");

    let files = TlsFiles {
        ca: dir.path().join("ca.pem"),
        cert: dir.path().join("new.example.pem"),
        key: dir.path().join("new.example.key"),
    };
    let name = TlsName::new("new.example").unwrap();
    Tls::load(files, Some(name)).unwrap();
}

#[test]
fn nothing_is_replaced_unless_asked_for() {
    let dir = tempfile::tempdir().unwrap();
    let text = dir.path().display().to_string();
    let ca = ["cert", "ca", "--out", &text];
    assert_eq!(told(&ca).0, 0);
    let before = fs::read(dir.path().join("ca.pem")).unwrap();
    // The command fails even if only one of the two files exists.
    fs::remove_file(dir.path().join("ca.key")).unwrap();
    let (code, _, error) = told(&ca);
    assert_eq!(code, 2);
    assert!(error.contains("ca.pem already exists"), "{error}");
    assert!(!dir.path().join("ca.key").exists());
    assert_eq!(fs::read(dir.path().join("ca.pem")).unwrap(), before);
    assert_eq!(told(&[&ca[..], &["--force"]].concat()).0, 0);
    assert_ne!(fs::read(dir.path().join("ca.pem")).unwrap(), before);

    let node = ["cert", "node", "--ca", &text, "--out", &text, "--id", "1"];
    assert_eq!(told(&node).0, 0);
    let key = dir.path().join("node-1.key");
    let before = fs::read(&key).unwrap();
    let (code, out, _) = told(&[&node[..], &["--json"]].concat());
    assert_eq!(code, 2);
    assert!(out.contains("\"error\""), "{out}");
    assert_eq!(fs::read(&key).unwrap(), before);
    let (code, out, _) = told(&[&node[..], &["--force", "--json"]].concat());
    assert_eq!(code, 0);
    let value: serde_json::Value = serde_json::from_str(&out).unwrap();
    assert_eq!(value["key"], key.display().to_string());
    assert_ne!(fs::read(&key).unwrap(), before);
}

/// With the certificate of one CA and the key of another, no node would accept the new certificate.
#[test]
fn a_key_that_is_not_the_cas_makes_nothing() {
    let one = tempfile::tempdir().unwrap();
    let two = tempfile::tempdir().unwrap();
    let texts = [&one, &two].map(|dir| dir.path().display().to_string());
    for text in &texts {
        assert_eq!(told(&["cert", "ca", "--out", text]).0, 0);
    }
    fs::copy(two.path().join("ca.key"), one.path().join("ca.key")).unwrap();
    let out = one.path().join("nodes").display().to_string();
    let (code, _, error) = told(&[
        "cert", "node", "--ca", &texts[0], "--out", &out, "--id", "1",
    ]);
    assert_eq!(code, 1);
    assert!(
        error.contains("was issued by a CA that is not trusted"),
        "{error}"
    );
    assert_eq!(fs::read_dir(&out).unwrap().count(), 0, "nothing is left");
}

/// Writes `ca.pem` and `ca.key` as `openssl req -x509` does. The certificate expires at the start of `year`.
fn write_self_signed(dir: &Path, year: i32) {
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::new(["127.0.0.1".to_owned()]).unwrap();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    params.not_after = rcgen::date_time_ymd(year, 1, 1);

    fs::write(dir.join("ca.pem"), params.self_signed(&key).unwrap().pem()).unwrap();
    test_support::write_private(dir.join("ca.key"), key.serialize_pem());
}

#[test]
fn an_expired_ca_causes_a_warning() {
    for (year, has_expired) in [(2020, true), (3000, false)] {
        let dir = tempfile::tempdir().unwrap();
        write_self_signed(dir.path(), year);

        let dir = dir.path().to_str().unwrap();
        let (code, _, error) = told(&["cert", "node", "--ca", dir, "--out", dir, "--id", "1"]);
        assert_eq!(code, 0, "{error}");
        assert_eq!(error.contains("CA expired at"), has_expired, "{error}");
    }
}

#[test]
fn a_self_signed_certificate_of_a_server_is_named_as_the_cause() {
    let dir = tempfile::tempdir().unwrap();
    write_self_signed(dir.path(), 3000);
    let certificate = dir.path().join("ca.pem");
    let config =
        raft_http::HttpConfig::new("127.0.0.1:0").tls(&certificate, dir.path().join("ca.key"));
    let server = raft_http::Server::bind(config).unwrap();

    let (_, _, error) = told(&[
        "status",
        "--node",
        server.url(),
        "--cacert",
        certificate.to_str().unwrap(),
    ]);
    assert!(
        error.contains("self-signed") && !error.contains("that the node runs"),
        "{error}"
    );
}

#[test]
fn no_error_quotes_a_key() {
    let dir = tempfile::tempdir().unwrap();
    write_self_signed(dir.path(), 3000);
    let folder = dir.path().to_str().unwrap();
    let certificate = format!("{folder}/ca.pem");
    let key = fs::read_to_string(dir.path().join("ca.key")).unwrap();
    let secret = key.lines().nth(1).unwrap();
    // The parser takes the lines before a blank line for headers.
    fs::write(
        dir.path().join("ca.key"),
        key.replace(secret, &format!("{secret}\n")),
    )
    .unwrap();

    let status = [
        "status",
        "--node=127.0.0.1:1",
        "--cacert",
        &certificate,
        "--cert",
        &certificate,
        "--key",
        &key,
    ];
    let sign = ["cert", "node", "--ca", folder, "--out", folder, "--id", "1"];
    let key_as_ca = format!("--ca={key}");
    for (args, cause) in [
        (status.as_slice(), "must have its path"),
        (
            &["cert", "node", &key_as_ca, "--out", folder, "--id=1"],
            "needs a folder",
        ),
        (&[secret], "not shown"),
        (&sign, "not a valid private key"),
    ] {
        let (_, _, error) = told(args);
        assert!(error.contains(cause) && !error.contains(secret), "{error}");
    }
}
