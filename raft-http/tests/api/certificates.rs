//! The warnings about the certificates of a node, of its CA and of its HTTPS server.

mod damaged_files;

use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use raft_actor::monitoring::CertificateKind::{self, Ca, Https, Intermediate, Node};
use raft_actor::monitoring::HealthWarning;
use raft_actor::{Config, MemoryDisk, NodeId, Raft};
use raft_http::{Access, Api, HttpConfig, Server};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::{NamedTempFile, TempDir};
use test_support::asynchronous::wait_until;

use crate::support::{Http, eventually};

const DAY: i64 = 24 * 60 * 60;
const YEAR: i64 = 365 * DAY;

/// A name and a key, for which a test issues certificates.
struct Subject {
    params: CertificateParams,
    key: KeyPair,
}

impl Subject {
    fn new(name: &str, is_ca: IsCa) -> Self {
        let mut params = CertificateParams::new([name.to_owned()]).unwrap();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = is_ca;
        params.use_authority_key_identifier_extension = true;
        let key = KeyPair::generate().unwrap();
        Self { params, key }
    }

    fn ca(name: &str) -> Self {
        Self::new(name, IsCa::Ca(BasicConstraints::Unconstrained))
    }

    /// Returns a certificate as PEM. It has been valid for years, and expires this many seconds from now.
    fn certificate(&self, issuer: &Self, seconds_left: i64) -> String {
        let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
        let end = Duration::from_secs(now.saturating_add_signed(seconds_left));
        let mut params = self.params.clone();
        params.not_after = rcgen::date_time_ymd(1970, 1, 1) + end;

        let issuer = Issuer::from_params(&issuer.params, &issuer.key);
        params.signed_by(&self.key, &issuer).unwrap().pem()
    }
}

/// The files `ca`, `node` and `https`, which are valid for a year at first, and the file `key`.
struct Files {
    folder: TempDir,
    ca: Subject,
    node: Subject,
}

impl Files {
    fn new() -> Self {
        let files = Self {
            folder: tempfile::tempdir().unwrap(),
            ca: Subject::ca("ca"),
            node: Subject::new("node-1", IsCa::NoCa),
        };

        files.write("key", &[files.node.key.serialize_pem()]);
        for name in ["ca", "node", "https"] {
            files.issue(name, YEAR);
        }
        files
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Replaces a file atomically. Only its owner can read it.
    fn write(&self, name: &str, parts: &[String]) {
        let mut file = NamedTempFile::new_in(&self.folder).unwrap();
        file.write_all(parts.concat().as_bytes()).unwrap();
        file.persist(self.path(name)).unwrap();
    }

    fn issue(&self, name: &str, seconds_left: i64) {
        let subject = if name == "ca" { &self.ca } else { &self.node };
        self.write(name, &[subject.certificate(&self.ca, seconds_left)]);
    }

    async fn start(&self) -> (Raft, Server) {
        let config = Config::new(NodeId(1))
            .peers([(NodeId(1), "127.0.0.1:1")])
            .listen("127.0.0.1:0")
            .memory(MemoryDisk::new())
            .tls(self.path("ca"), self.path("node"), self.path("key"));
        let raft = Raft::start(config).await.unwrap();

        let http = HttpConfig::new("127.0.0.1:0").tls(self.path("https"), self.path("key"));
        let server = raft_http::serve(http, &raft, Api::new()).await.unwrap();
        (raft, server)
    }

    async fn warnings_at_start(&self) -> Vec<Warning> {
        let (raft, _server) = self.start().await;
        let found = warnings(&raft).await;
        raft.shutdown().await.unwrap();
        found
    }
}

/// The urgency of a warning, and its certificate.
type Warning = (&'static str, CertificateKind);

async fn warnings(raft: &Raft) -> Vec<Warning> {
    let describe = |warning: &HealthWarning| match warning {
        HealthWarning::CertificateExpires { certificate, .. }
        | HealthWarning::CertificateExpired { certificate, .. } => {
            Some((warning.urgency().as_str(), certificate.kind))
        }
        // On a slow machine, a short-lived certificate expires before it is loaded.
        HealthWarning::UnusableFile { .. } => None,
        other => panic!("{other}"),
    };
    // A report makes the node collect its warnings at once.
    raft.local_report().await.unwrap();
    let warnings = raft.health().await.unwrap().warnings;
    warnings.iter().filter_map(describe).collect()
}

#[tokio::test]
async fn each_certificate_causes_a_warning_in_its_last_14_days() {
    let files = Files::new();
    for (name, kind) in [("node", Node), ("ca", Ca), ("https", Https)] {
        files.issue(name, 13 * DAY);
        assert_eq!(files.warnings_at_start().await, [("today", kind)]);
        files.issue(name, 15 * DAY);
    }
    assert_eq!(files.warnings_at_start().await, []);
}

#[tokio::test]
async fn the_warning_names_the_certificate_that_expires_first() {
    let files = Files::new();
    files.issue("node", 5 * DAY);
    for (days_left, kind) in [(4, Https), (6, Node)] {
        files.issue("https", days_left * DAY);
        assert_eq!(files.warnings_at_start().await, [("today", kind)]);
    }
}

#[tokio::test]
async fn an_expired_ca_hides_no_other_certificate() {
    let files = Files::new();
    files.issue("ca", -DAY);
    files.issue("node", DAY);
    assert_eq!(
        files.warnings_at_start().await,
        [("now", Ca), ("today", Node)]
    );

    files.issue("https", -1);
    assert_eq!(
        files.warnings_at_start().await,
        [("now", Https), ("today", Node)]
    );
}

#[tokio::test]
async fn only_the_latest_certificate_of_the_issuing_ca_counts() {
    let files = Files::new();
    let other = Subject::ca("other");
    let own = |seconds_left| files.ca.certificate(&files.ca, seconds_left);

    files.write("ca", &[other.certificate(&other, YEAR), own(DAY)]);
    assert_eq!(files.warnings_at_start().await, [("today", Ca)]);

    files.write(
        "ca",
        &[other.certificate(&other, -DAY), own(DAY), own(YEAR)],
    );
    assert_eq!(files.warnings_at_start().await, []);
}

#[tokio::test]
async fn an_intermediate_certificate_causes_a_warning_until_it_is_renewed() {
    let files = Files::new();
    let intermediate = Subject::ca("intermediate");
    let chain = [
        files.node.certificate(&intermediate, YEAR),
        intermediate.certificate(&files.ca, DAY),
        intermediate.certificate(&files.ca, YEAR),
    ];

    for (name, kind) in [("node", Intermediate), ("https", Https)] {
        files.write(name, &chain[..2]);
        assert_eq!(files.warnings_at_start().await, [("today", kind)]);
        files.write(name, &chain);
        assert_eq!(files.warnings_at_start().await, []);
    }
}

/// Waits until the gauge `name` has a finite value above 0, and returns that value.
async fn gauge(raft: &Raft, name: &str) -> f64 {
    let series = format!("{name}{{node=\"1\"}} ");
    eventually(async || {
        let metrics = raft.metrics();
        let text = metrics
            .lines()
            .find_map(|line| line.strip_prefix(&series))?;
        let value: f64 = text.parse().unwrap();
        (value.is_finite() && value > 0.0).then_some(value)
    })
    .await
}

#[tokio::test]
async fn the_metrics_have_the_expiry_of_the_nodes_chain_and_of_the_servers_own_certificate() {
    let files = Files::new();
    let intermediate = Subject::ca("intermediate");
    let chain = [
        files.node.certificate(&intermediate, 200 * DAY),
        intermediate.certificate(&files.ca, 100 * DAY),
    ];
    files.write("node", &chain);
    files.write("https", &chain);
    let (raft, _server) = files.start().await;

    let now = UNIX_EPOCH.elapsed().unwrap().as_secs_f64();
    for (name, origin, expected_days) in [
        ("raft_tls_certificate_left_seconds", 0.0, 100),
        ("raft_tls_certificate_expiry_timestamp_seconds", now, 100),
        ("raft_http_certificate_expiry_timestamp_seconds", now, 200),
    ] {
        let days = (gauge(&raft, name).await - origin) / DAY as f64;
        assert_eq!(days.round() as i64, expected_days, "{name}");
    }
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_running_node_notices_the_expiry_and_the_renewal() {
    let files = Files::new();
    let (raft, _server) = files.start().await;
    let has = async |expected: &[Warning]| (warnings(&raft).await == expected).then_some(());

    // The node loads only a certificate that is still valid.
    eventually(async || {
        files.issue("node", 2);
        warnings(&raft).await.pop()
    })
    .await;
    eventually(async || has(&[("now", Node)]).await).await;

    files.issue("node", YEAR);
    eventually(async || {
        files.issue("https", 2);
        warnings(&raft)
            .await
            .into_iter()
            .find(|(_, kind)| *kind == Https)
    })
    .await;
    eventually(async || has(&[("now", Https)]).await).await;
    files.issue("https", YEAR);
    eventually(async || has(&[]).await).await;
    raft.shutdown().await.unwrap();
}

/// Waits until the node's only warning is about a file that it cannot use for this `cause`.
async fn wait_for_unusable_file(raft: &Raft, cause: &str) {
    wait_until(cause, async || {
        let warnings = raft.health().await.unwrap().warnings;
        matches!(warnings[..], [HealthWarning::UnusableFile { error, .. }] if error.as_str().contains(cause))
    })
    .await;
}

async fn wait_for_no_warning(raft: &Raft) {
    wait_until("no warning", async || {
        raft.health().await.unwrap().warnings.is_empty()
    })
    .await;
}

/// Replaces or deletes the file `name` of a running node, and then corrects it.
async fn assert_rejected(name: &str, content: fn(&Files) -> Option<String>, cause: &str) {
    let files = Files::new();
    let (raft, _server) = files.start().await;
    let original = std::fs::read_to_string(files.path(name)).unwrap();

    match content(&files) {
        Some(text) => files.write(name, &[text]),
        None => std::fs::remove_file(files.path(name)).unwrap(),
    }
    wait_for_unusable_file(&raft, cause).await;

    files.write(name, &[original]);
    wait_for_no_warning(&raft).await;
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_file_that_would_fail_the_next_start_causes_a_warning() {
    let with_other_key =
        |files: &Files| Some(Subject::new("node-1", IsCa::NoCa).certificate(&files.ca, YEAR));
    tokio::join!(
        assert_rejected("ca", |_| None, "does not exist"),
        assert_rejected("node", with_other_key, "does not belong"),
        assert_rejected("https", with_other_key, "is not the PEM key"),
        assert_rejected("https", |_| None, "https: "),
    );
}

#[tokio::test]
async fn https_keeps_a_valid_certificate_if_the_new_one_is_not_valid() {
    let expired = |files: &Files| Some(files.node.certificate(&files.ca, -DAY));
    let with_expired_issuer = |files: &Files| {
        let issuer = Subject::ca("intermediate");
        Some(files.node.certificate(&issuer, YEAR) + &issuer.certificate(&files.ca, -DAY))
    };
    let early = |files: &Files| {
        let mut params = files.node.params.clone();
        params.not_before = rcgen::date_time_ymd(3000, 1, 1);
        Some(params.self_signed(&files.node.key).unwrap().pem())
    };

    tokio::join!(
        assert_rejected("https", expired, "has expired"),
        assert_rejected("https", with_expired_issuer, "has expired"),
        assert_rejected("https", early, "is not valid before"),
    );
}

#[tokio::test]
async fn https_loads_a_chain_with_an_expired_cross_certificate() {
    let files = Files::new();
    let [issuer, old_root] = ["intermediate", "old"].map(Subject::ca);
    let chain = files.node.certificate(&issuer, YEAR) + &issuer.certificate(&files.ca, YEAR);

    files.write(
        "https",
        &[chain.clone(), old_root.certificate(&old_root, -DAY)],
    );
    let (raft, _server) = files.start().await;
    assert_eq!(warnings(&raft).await, []);

    // The server cannot know whether its clients trust the CA itself, or only the old root.
    files.write("https", &[chain, files.ca.certificate(&old_root, -DAY)]);
    let warning = eventually(async || raft.health().await.unwrap().warnings.pop()).await;
    assert!(
        warning.to_string().contains("cross-certificate"),
        "{warning}"
    );
    raft.shutdown().await.unwrap();
}

#[cfg(unix)]
#[tokio::test]
async fn a_file_without_tokens_causes_a_warning_even_with_its_old_time_and_size() {
    let files = Files::new();
    let write_tokens = |start: &str| {
        let mut file = NamedTempFile::new_in(&files.folder).unwrap();
        write!(file, "{start}read a-token-that-is-long-enough").unwrap();
        file.as_file().set_modified(UNIX_EPOCH).unwrap();
        file.persist(files.path("tokens")).unwrap();
    };
    write_tokens(" ");

    let (raft, _server) = files.start().await;
    let access = Access::new().token_file(files.path("tokens"));
    let config = HttpConfig::new("127.0.0.1:0").access(access);
    raft_http::serve(config, &raft, Api::new()).await.unwrap();
    raft.read_index().await.unwrap();

    write_tokens("#");
    wait_for_unusable_file(&raft, "it contains no token").await;
    write_tokens(" ");
    wait_for_no_warning(&raft).await;
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn relative_paths_keep_their_files_when_the_working_directory_changes() {
    use test_support::process::{assert_passes, child_command, is_child};

    if !is_child() {
        assert_passes(&mut child_command());
        return;
    }

    let files = Files::new();
    let write_token = |token: &str| files.write("tokens", &[format!("read {token}")]);
    write_token("the-first-token-of-this-test");
    let elsewhere = tempfile::tempdir().unwrap();
    std::env::set_current_dir(&files.folder).unwrap();

    let config = Config::new(NodeId(1))
        .peers([(NodeId(1), "127.0.0.1:1")])
        .listen("127.0.0.1:0")
        .data_dir("data/1")
        .tls("ca", "node", "key");
    let raft = Raft::start(config).await.unwrap();
    let https = HttpConfig::new("127.0.0.1:0").tls("https", "key");
    let _https = raft_http::serve(https, &raft, Api::new()).await.unwrap();
    let http = HttpConfig::new("127.0.0.1:0").access(Access::new().token_file("tokens"));
    let http = raft_http::serve(http, &raft, Api::new()).await.unwrap();
    std::env::set_current_dir(&elsewhere).unwrap();

    // The log needs new files for these commands.
    for _ in 0..4 {
        raft.propose(vec![7; 600_000]).await.unwrap();
    }

    let token = "the-second-token-of-this-test";
    write_token(token);
    let client = Http::new(http.addresses()[0]).with("authorization", &format!("Bearer {token}"));
    client.get("/v1/cluster").await.ok();

    // Only the certificate that expires first causes a warning.
    for (name, kind, days) in [("node", Node, 2), ("https", Https, 1)] {
        files.issue(name, days * DAY);
        wait_until(name, async || {
            warnings(&raft)
                .await
                .iter()
                .any(|(_, found)| *found == kind)
        })
        .await;
    }

    raft.shutdown().await.unwrap();
    assert_eq!(elsewhere.path().read_dir().unwrap().count(), 0);
}

#[tokio::test]
async fn https_logs_a_new_certificate_that_can_lock_out_clients() {
    use crate::operation::log;

    log();
    let ca = Subject::ca("ca");
    let ca_with_same_name = Subject::ca("ca");
    let [first, second, other] = ["first", "second", "other"].map(Subject::ca);
    let names = ["a.example.com", "127.0.0.1"];

    // The new names, the new issuer, that issuer's own issuer, and the expected warning.
    let replace =
        async |new_names: &[&str], issuer: &Subject, root: &Subject, expected: Option<&str>| {
            let files = Files::new();
            let write = |names: &[&str], issuer: &Subject, root: &Subject, seconds_left| {
                let names: Vec<_> = names.iter().map(|name| name.to_string()).collect();
                let mut own = Subject::new("https", IsCa::NoCa);
                own.key = KeyPair::from_pem(&files.node.key.serialize_pem()).unwrap();
                own.params.subject_alt_names =
                    CertificateParams::new(names).unwrap().subject_alt_names;
                files.write(
                    "https",
                    &[
                        own.certificate(issuer, seconds_left),
                        issuer.certificate(root, YEAR),
                    ],
                );
            };
            write(&names, &first, &ca, YEAR);
            let (raft, _server) = files.start().await;

            // The warning about the expiry shows that the server has loaded the new certificate.
            write(new_names, issuer, root, DAY);
            wait_until("the reload", async || !warnings(&raft).await.is_empty()).await;
            raft.shutdown().await.unwrap();

            let start = format!(
                "the new HTTPS certificate in {}",
                files.path("https").display()
            );
            let text = log();
            let lines: Vec<_> = text.lines().filter(|line| line.contains(&start)).collect();
            match expected {
                Some(part) => assert!(
                    lines.len() == 1 && lines[0].contains(part),
                    "{part}: {lines:?}"
                ),
                None => assert_eq!(lines, [""; 0]),
            }
        };

    tokio::join!(
        replace(&names, &second, &ca, None),
        replace(&["*.example.com", "127.0.0.1"], &first, &ca, None),
        replace(&names, &second, &other, Some("another issuer")),
        replace(&names, &second, &ca_with_same_name, Some("another issuer")),
        replace(
            &["b.example.com"],
            &first,
            &ca,
            Some(r#"["a.example.com", "127.0.0.1"]"#)
        ),
    );
}
