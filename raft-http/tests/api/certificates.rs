//! The warnings about the certificates of a node, of its CA and of its HTTPS server.

use std::io::Write as _;
use std::path::PathBuf;
use std::time::{Duration, UNIX_EPOCH};

use raft_actor::monitoring::CertificateKind::{self, Ca, Https, Intermediate, Node};
use raft_actor::{Config, HealthWarning, MemoryDisk, NodeId, Raft};
use raft_http::{Api, HttpConfig, Server};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use tempfile::{NamedTempFile, TempDir};

use crate::support::eventually;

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
            (warning.urgency().as_str(), certificate.kind)
        }
        other => panic!("{other}"),
    };
    // A report makes the node collect its warnings at once.
    raft.local_report().await.unwrap();
    let warnings = raft.health_warnings().await.unwrap();
    warnings.iter().map(describe).collect()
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

    files.issue("https", 1);
    files.issue("node", YEAR);
    eventually(async || has(&[("now", Https)]).await).await;
    files.issue("https", YEAR);
    eventually(async || has(&[]).await).await;
    raft.shutdown().await.unwrap();
}

#[cfg(unix)]
#[tokio::test]
async fn a_key_that_every_user_can_read_is_logged() {
    use std::os::unix::fs::PermissionsExt as _;

    use crate::operation::log;

    log();
    let files = Files::new();
    let key = files.path("key");
    let warning = format!("can read the private key in {}", key.display());

    for (mode, is_logged) in [(0o640, false), (0o644, true)] {
        std::fs::set_permissions(&key, std::fs::Permissions::from_mode(mode)).unwrap();
        let config = HttpConfig::new("127.0.0.1:0").tls(files.path("https"), &key);
        Server::bind(config).unwrap().shutdown().await;
        assert_eq!(log().contains(&warning), is_logged);
    }
}
