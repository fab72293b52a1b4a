//! Credentials that protect nothing: files that every user can read, and the nodes' CA for clients.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use raft_actor::{Config, MemoryDisk, NodeId, Raft};
use raft_http::{Access, Api, HttpConfig, Right, Server};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use tempfile::TempDir;
use test_support::write_private;

use crate::access::{Ca, https, new_ca, write_certificate};
use crate::support::{Connect as _, Http, eventually, serve_plain_with, warning};

fn set_mode(path: impl AsRef<Path>, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// A folder that every user can enter, with a private key for HTTPS.
struct Files {
    folder: TempDir,
    ca: Ca,
}

impl Files {
    fn new() -> Self {
        let folder = tempfile::tempdir_in("/tmp").unwrap();
        set_mode(&folder, 0o755);
        let ca = new_ca();
        write_certificate(&ca, folder.path());
        Self { folder, ca }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn https(&self) -> HttpConfig {
        HttpConfig::new("127.0.0.1:0").tls(self.path("pem"), self.path("key"))
    }

    fn with_tokens(&self, config: HttpConfig) -> HttpConfig {
        write_private(self.path("tokens"), "read the-first-token-of-all");
        config.access(Access::new().token_file(self.path("tokens")))
    }

    async fn start_node(&self) -> Raft {
        Raft::start(self.node_config()).await.unwrap()
    }

    /// Returns the settings of a node whose certificate is from this CA, which is in the file `node-ca`.
    fn node_config(&self) -> Config {
        let key = KeyPair::generate().unwrap();
        let params = CertificateParams::new(["node-1".to_owned()]).unwrap();
        fs::write(
            self.path("node.pem"),
            params.signed_by(&key, &self.ca).unwrap().pem(),
        )
        .unwrap();
        fs::write(self.path("node-ca"), self.ca.pem()).unwrap();
        write_private(self.path("node.key"), key.serialize_pem());

        Config::new(NodeId(1))
            .peers([(NodeId(1), "127.0.0.1:1")])
            .listen("127.0.0.1:0")
            .memory(MemoryDisk::new())
            .tls(
                self.path("node-ca"),
                self.path("node.pem"),
                self.path("node.key"),
            )
    }
}

async fn wait_for_warning(raft: &Raft, kind: &str, file: &Path) {
    let text = eventually(async || warning(raft, kind).await).await;
    assert!(text.contains(file.to_str().unwrap()), "{text}");
}

async fn wait_for_no_warning(raft: &Raft, kind: &str) {
    eventually(async || warning(raft, kind).await.is_none().then_some(())).await;
}

#[test]
fn a_server_does_not_start_with_a_key_or_tokens_that_every_user_can_read() {
    for name in ["key", "tokens"] {
        let files = Files::new();
        let config = files.with_tokens(files.https());
        set_mode(files.path(name), 0o644);

        let error = Server::bind(config.clone()).unwrap_err().to_string();
        assert!(
            error.contains(&format!("{name}: every user")) && error.contains("chmod o-rw"),
            "{error}"
        );

        set_mode(&files.folder, 0o750);
        Server::bind(config).unwrap();
    }
}

#[tokio::test]
async fn a_running_server_revokes_a_token_with_a_readable_file_and_warns() {
    let files = Files::new();
    let cluster = serve_plain_with(1, |config| files.with_tokens(config)).await;
    let raft = cluster.raft(1);
    let status = async |token| {
        let http = cluster
            .http(1)
            .with("authorization", &format!("Bearer {token}"));
        http.get("/v1/node").await.status
    };

    set_mode(files.path("tokens"), 0o644);
    fs::write(files.path("tokens"), "read a-token-that-replaces-the-first").unwrap();
    assert_eq!(status("the-first-token-of-all").await, 401);
    assert_eq!(status("a-token-that-replaces-the-first").await, 200);
    wait_for_warning(&raft, "ExposedFile", &files.path("tokens")).await;

    // This does not change the file itself.
    set_mode(&files.folder, 0o700);
    wait_for_no_warning(&raft, "ExposedFile").await;
}

#[tokio::test]
async fn a_running_server_loads_a_readable_key_and_warns() {
    let files = Files::new();
    let cluster = serve_plain_with(1, |_| files.https()).await;
    let raft = cluster.raft(1);

    let renewed = new_ca();
    write_certificate(&renewed, files.folder.path());
    set_mode(files.path("key"), 0o644);
    https(&cluster.http(1), &renewed, None, "/livez")
        .await
        .unwrap();
    wait_for_warning(&raft, "ExposedFile", &files.path("key")).await;

    set_mode(files.path("key"), 0o600);
    wait_for_no_warning(&raft, "ExposedFile").await;
}

#[tokio::test]
async fn a_running_node_warns_of_its_own_readable_key() {
    let files = Files::new();
    let raft = files.start_node().await;

    set_mode(files.path("node.key"), 0o644);
    wait_for_warning(&raft, "ExposedFile", &files.path("node.key")).await;
    raft.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_client_ca_that_the_nodes_trust_is_refused() {
    let files = Files::new();
    let raft = files.start_node().await;

    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let intermediate = params
        .signed_by(&KeyPair::generate().unwrap(), &files.ca)
        .unwrap();
    let reissued = params.signed_by(files.ca.key(), &new_ca()).unwrap();

    for content in [
        files.ca.pem(),
        new_ca().pem() + &files.ca.pem(),
        intermediate.pem(),
        reissued.pem(),
    ] {
        fs::write(files.path("client-ca"), content).unwrap();
        let config = files
            .https()
            .client_ca(files.path("client-ca"), [Right::Read]);

        let error = raft_http::serve(config, &raft, Api::new())
            .await
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("client-ca: the nodes trust this CA"),
            "{error}"
        );
    }
    raft.shutdown().await.unwrap();
}

#[cfg(feature = "cli")]
#[test]
fn a_service_refuses_the_ca_of_the_nodes_before_its_node_starts() {
    let files = Files::new();
    let config = files.node_config().data_dir(files.path("data"));
    let http = files
        .https()
        .client_ca(files.path("node-ca"), [Right::Read]);

    let code = raft_http::Service::new(config, http)
        .task(async |raft| Ok(raft.shutdown().await?))
        .run(crate::support::Counters::default(), |_| Api::new());
    assert_eq!(code, 2.into());
    assert!(!files.path("data").exists());
}

#[tokio::test]
async fn a_running_server_does_not_switch_to_a_client_ca_that_the_nodes_trust() {
    let files = Files::new();
    let raft = files.start_node().await;
    let client_ca = new_ca();
    let path = files.path("client-ca");
    fs::write(&path, client_ca.pem()).unwrap();

    let config = files.https().client_ca(&path, [Right::Read]);
    let server = raft_http::serve(config, &raft, Api::new()).await.unwrap();
    let http = Http::new(server.addresses()[0]);

    fs::write(&path, files.ca.pem()).unwrap();
    https(&http, &files.ca, Some(&client_ca), "/v1/node")
        .await
        .unwrap()
        .ok();
    wait_for_warning(&raft, "UnusableFile", &path).await;

    fs::write(&path, client_ca.pem()).unwrap();
    wait_for_no_warning(&raft, "UnusableFile").await;

    fs::write(files.path("node-ca"), files.ca.pem() + &client_ca.pem()).unwrap();
    wait_for_warning(&raft, "UnusableFile", &path).await;
    raft.shutdown().await.unwrap();
}
