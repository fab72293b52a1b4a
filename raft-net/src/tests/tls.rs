//! Mutual TLS between nodes.

mod files;

use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use raft_core::NodeId;
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use tempfile::TempDir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use super::snapshots::{CHUNK_BYTES, snapshot_content};
use super::{
    CLUSTER, NODE_1, NODE_2, Node, encode, folder_id, heartbeat_frame, local_node, long_frame,
    members_with_folders,
};
use crate::{
    CertificateProblem, DiskState, GetListenerStats, LocalNode, PeerEvent, Refusal, Tls, TlsFile,
    TlsFileError, TlsFileProblem, TlsFiles, TlsName,
};

const SECONDS_PER_DAY: i64 = 24 * 60 * 60;

/// A CA, and the folder with its files.
pub(super) struct Pki {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

/// The properties of a certificate.
pub(super) struct CertificateSpec<'a> {
    pub(super) names: &'a [&'a str],
    /// The start of the validity period, in seconds from now.
    pub(super) not_before_secs: i64,
    pub(super) not_after_secs: i64,
}

impl<'a> CertificateSpec<'a> {
    pub(super) fn for_names(names: &'a [&'a str]) -> Self {
        Self {
            names,
            not_before_secs: -SECONDS_PER_DAY,
            not_after_secs: 365 * SECONDS_PER_DAY,
        }
    }
}

fn time_from_now(seconds: i64) -> SystemTime {
    let offset = Duration::from_secs(seconds.unsigned_abs());
    let now = SystemTime::now();
    if seconds < 0 {
        now - offset
    } else {
        now + offset
    }
}

/// Sets the validity of a certificate, in seconds from now.
fn set_validity(params: &mut CertificateParams, from: i64, to: i64) {
    let date = |seconds| {
        let since = time_from_now(seconds).duration_since(SystemTime::UNIX_EPOCH);
        date_time_ymd(1970, 1, 1) + since.unwrap()
    };
    params.not_before = date(from);
    params.not_after = date(to);
}

fn intermediate_params() -> CertificateParams {
    let mut params = CertificateParams::new([]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params
        .distinguished_name
        .push(DnType::CommonName, "Intermediate");
    params
}

impl Pki {
    /// Creates a CA. All test CAs have the same name.
    pub(super) fn new() -> Self {
        let dir = TempDir::new().unwrap();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new([]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        params.distinguished_name.push(DnType::CommonName, "CA");
        let ca = params.self_signed(&key).unwrap();
        fs::write(dir.path().join("ca.pem"), ca.pem()).unwrap();
        let issuer = Issuer::new(params, key);
        Self { dir, issuer }
    }

    /// Creates an intermediate CA that is valid for `to` seconds. Also returns its certificate as PEM.
    fn create_intermediate(&self, to: i64) -> (Self, String) {
        let dir = TempDir::new().unwrap();
        fs::copy(self.dir.path().join("ca.pem"), dir.path().join("ca.pem")).unwrap();
        let issuer = Issuer::new(intermediate_params(), KeyPair::generate().unwrap());
        let below = Self { dir, issuer };
        let cert = self.certify_intermediate(&below, -SECONDS_PER_DAY, to);
        (below, cert)
    }

    /// Issues a certificate for an intermediate CA, as PEM. The times are in seconds from now.
    fn certify_intermediate(&self, intermediate: &Self, from: i64, to: i64) -> String {
        let mut params = intermediate_params();
        set_validity(&mut params, from, to);
        let cert = params.signed_by(intermediate.issuer.key(), &self.issuer);
        cert.unwrap().pem()
    }

    pub(super) fn file_paths(&self, node: NodeId) -> TlsFiles {
        let path = |name: &str| self.dir.path().join(name);
        TlsFiles {
            ca: path("ca.pem"),
            cert: path(&format!("{node}.pem")),
            key: path(&format!("{node}.key")),
        }
    }

    /// Creates a certificate and its key, as PEM.
    pub(super) fn issue_certificate(&self, wanted: &CertificateSpec<'_>) -> (String, String) {
        let names: Vec<String> = wanted.names.iter().map(|name| (*name).into()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        set_validity(&mut params, wanted.not_before_secs, wanted.not_after_secs);
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        (cert.pem(), key.serialize_pem())
    }

    /// Writes the TLS files of `node`, with a certificate that matches `wanted`.
    pub(super) fn write_files(&self, node: NodeId, wanted: &CertificateSpec<'_>) -> TlsFiles {
        let files = self.file_paths(node);
        let (cert, key) = self.issue_certificate(wanted);
        fs::write(&files.cert, cert).unwrap();
        write_key(&files.key, &key);
        files
    }

    /// Returns the TLS configuration of `node`, with a valid certificate.
    pub(super) fn tls(&self, node: NodeId) -> Tls {
        let name = Tls::default_name(node);
        self.write_files(node, &CertificateSpec::for_names(&[&name]));
        load_tls(node, self.file_paths(node)).unwrap()
    }
}

fn write_key(path: &PathBuf, key: &str) {
    let mut options = fs::OpenOptions::new();
    options.create(true).truncate(true).write(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.open(path).unwrap();
    file.write_all(key.as_bytes()).unwrap();
}

fn load_tls(node: NodeId, files: TlsFiles) -> Result<Tls, TlsFileError> {
    Tls::load(files, Some(TlsName::of(node)))
}

pub(super) fn tls_node(node: NodeId, tls: &Tls) -> Node {
    Node::new(local_node(node).with_tls(tls.clone()))
}

/// Like `tls_node`, but the node expects a non-default TLS name for node 1.
fn tls_node_expecting_name(node: NodeId, tls: &Tls) -> Node {
    let mut members = members_with_folders();
    members.get_mut(&NODE_1).unwrap().tls_name = Some(custom_name());
    let folder = folder_id(node);
    let held = DiskState::default();
    let local = LocalNode::new(node, folder, 1, Some(CLUSTER), members, held);
    Node::new(local.with_tls(tls.clone()))
}

fn custom_name() -> TlsName {
    TlsName::new("first.example").unwrap()
}

/// Returns the refusal that `node` has received, or that it has sent.
pub(super) async fn wait_for_refusal(node: &mut Node) -> Refusal {
    node.wait_for_event(|event| match event {
        PeerEvent::Refused { reason, .. } => Some(reason.clone()),
        _ => None,
    })
    .await
}

pub(super) async fn wait_for_refused_connection(node: &mut Node) -> (Option<NodeId>, Refusal) {
    node.wait_for_event(|event| match event {
        PeerEvent::Turned { peer, reason, .. } => Some((*peer, reason.clone())),
        _ => None,
    })
    .await
}

fn certificate_refusal(ours: bool, problem: CertificateProblem) -> Refusal {
    Refusal::Certificate { ours, problem }
}

#[actix_rt::test]
async fn frames_of_all_sizes_arrive_in_order() {
    let pki = Pki::new();
    let mut one = tls_node(NODE_1, &pki.tls(NODE_1));
    let mut two = tls_node(NODE_2, &pki.tls(NODE_2));
    one.limits.queue_bytes_max = 100 << 20;
    let to_two = one.dial(NODE_2, two.address);
    let to_one = two.dial(NODE_1, one.address);
    one.wait_until_connected(NODE_2).await;
    two.wait_until_connected(NODE_1).await;

    let sent: Vec<_> = (0..200_usize)
        .map(|i| match i % 7 {
            0 => long_frame(i * 400),
            1 if i > 150 => long_frame(3 << 20),
            1 => long_frame(15 << 10),
            _ => heartbeat_frame(i as u64),
        })
        .collect();
    for frame in &sent {
        to_two.try_send(encode(frame)).unwrap();
    }

    let mut received = Vec::new();
    while received.len() < sent.len() {
        received.extend(two.next_batch().await.frames);
    }
    assert!(received == sent);

    to_one.try_send(encode(&heartbeat_frame(2))).unwrap();
    assert_eq!(one.next_batch().await.frames, [heartbeat_frame(2)]);
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    assert_eq!((stats.accepted, stats.refused.len()), (1, 0));
}

/// Sends a snapshot and other frames through a proxy that records all traffic.
#[actix_rt::test]
async fn a_snapshot_is_encrypted() {
    const BYTES: u64 = (3 << 20) + 17;
    let pki = Pki::new();
    let mut one = tls_node(NODE_1, &pki.tls(NODE_1));
    let mut two = tls_node(NODE_2, &pki.tls(NODE_2));
    let (address, received) = recording_proxy(two.address).await;

    let to_two = one.dial(NODE_2, address);
    one.wait_until_connected(NODE_2).await;
    to_two.try_send(encode(&long_frame(100_000))).unwrap();
    assert_eq!(two.next_batch().await.frames, [long_frame(100_000)]);

    let sender = one.snapshot_sender();
    one.offer_snapshot(&sender, NODE_2, address, BYTES);
    one.next_transfer_result().await.unwrap();
    assert!(
        two.snapshot_store.finished_snapshots.lock().unwrap()[..] == [snapshot_content(0..BYTES)]
    );
    assert_eq!(
        two.reception_stats().await.chunks,
        BYTES.div_ceil(CHUNK_BYTES as u64)
    );

    let received = received.lock().unwrap();
    assert!(received.len() as u64 > BYTES + 100_000);
    // Search for a long prefix of the frame header: a shorter one would sometimes occur in the ciphertext by chance.
    let frame = encode(&long_frame(100_000));
    for secret in [
        &frame.as_bytes()[..8],
        &[7; 16],
        &snapshot_content(5000..5016),
    ] {
        assert!(
            !received
                .windows(secret.len())
                .any(|received| received == secret)
        );
    }
}

/// Forwards connections to `to`, and records their data.
pub(super) async fn recording_proxy(to: SocketAddr) -> (SocketAddr, Arc<Mutex<Vec<u8>>>) {
    let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = socket.local_addr().unwrap();
    let received = Arc::new(Mutex::new(Vec::new()));
    let hears = Arc::clone(&received);
    actix_rt::spawn(async move {
        while let Ok((near, _)) = socket.accept().await {
            let far = TcpStream::connect(to).await.unwrap();
            let (near_read, near_write) = near.into_split();
            let (far_read, far_write) = far.into_split();
            for (mut from, mut to) in [(near_read, far_write), (far_read, near_write)] {
                let hears = Arc::clone(&hears);
                actix_rt::spawn(async move {
                    let mut piece = vec![0; 64 << 10];
                    while let Ok(read @ 1..) = from.read(&mut piece).await {
                        hears.lock().unwrap().extend_from_slice(&piece[..read]);
                        to.write_all(&piece[..read]).await.unwrap();
                    }
                });
            }
        }
    });
    (address, received)
}

#[actix_rt::test]
async fn certificates_from_another_ca_are_refused_on_both_sides() {
    // Both CAs have the same name. They differ only in their keys.
    let mut one = tls_node(NODE_1, &Pki::new().tls(NODE_1));
    let mut two = tls_node(NODE_2, &Pki::new().tls(NODE_2));
    let _to_two = one.dial(NODE_2, two.address);
    assert_eq!(
        wait_for_refusal(&mut one).await,
        certificate_refusal(false, CertificateProblem::Chain)
    );
    let expected = (None, certificate_refusal(true, CertificateProblem::Chain));
    assert_eq!(wait_for_refused_connection(&mut two).await, expected);
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    assert!(stats.refused[&19] >= 1 && stats.accepted == 0, "{stats:?}");
}

/// The certificate of node 1 expires while the node is running.
#[actix_rt::test]
async fn expired_certificates_are_refused_on_both_sides() {
    let pki = Pki::new();
    let short = CertificateSpec {
        not_after_secs: 10,
        ..CertificateSpec::for_names(&["node-1"])
    };
    let tls = load_tls(NODE_1, pki.write_files(NODE_1, &short)).unwrap();
    let not_after = tls.stats().not_after;
    let mut one = tls_node(NODE_1, &tls);
    let mut two = tls_node(NODE_2, &pki.tls(NODE_2));
    let left = not_after.duration_since(SystemTime::now());
    tokio::time::sleep(left.unwrap_or_default() + Duration::from_secs(1)).await;
    let expired = |ours| certificate_refusal(ours, CertificateProblem::Expired { not_after });

    let _to_two = one.dial(NODE_2, two.address);
    assert_eq!(wait_for_refusal(&mut one).await, expired(true));
    assert_eq!(
        wait_for_refused_connection(&mut two).await,
        (None, expired(false))
    );
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    assert!(stats.refused[&16] >= 1 && stats.accepted == 0, "{stats:?}");

    let _to_one = two.dial(NODE_1, one.address);
    assert_eq!(wait_for_refusal(&mut two).await, expired(false));
    assert_eq!(
        wait_for_refused_connection(&mut one).await,
        (None, expired(true))
    );
}

/// Node 2 expects a different name in the certificate of node 1.
#[actix_rt::test]
async fn the_certificate_of_another_node_is_refused_on_both_sides() {
    let pki = Pki::new();
    let mut two = tls_node_expecting_name(NODE_2, &pki.tls(NODE_2));
    let mut one = tls_node(NODE_1, &pki.tls(NODE_1));
    let name = |expected: &str| CertificateProblem::Name {
        expected: expected.into(),
    };
    let theirs = certificate_refusal(false, name("first.example, but node-1"));

    let _to_two = one.dial(NODE_2, two.address);
    // The TLS connection is already established when the node is refused, so the refusal can include all details.
    let ours = certificate_refusal(true, name("first.example, but node-1"));
    assert_eq!(wait_for_refusal(&mut one).await, ours);
    assert_eq!(
        wait_for_refused_connection(&mut two).await,
        (Some(NODE_1), theirs.clone())
    );
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    assert!(stats.refused[&18] >= 1 && stats.accepted == 0, "{stats:?}");
    assert!(two.inbound.try_recv().is_err());

    let _to_one = two.dial(NODE_1, one.address);
    assert_eq!(wait_for_refusal(&mut two).await, theirs);
    let (_, refusal) = wait_for_refused_connection(&mut one).await;
    assert_eq!(
        refusal,
        certificate_refusal(true, name("that the other node expects"))
    );
}

#[actix_rt::test]
async fn a_configured_name_replaces_the_default_one() {
    let pki = Pki::new();
    let ones = pki.write_files(NODE_1, &CertificateSpec::for_names(&["first.example"]));
    let twos = pki.write_files(
        NODE_2,
        &CertificateSpec::for_names(&["also.example", "node-2"]),
    );
    let ones = Tls::load(ones, Some(custom_name())).unwrap();
    let mut one = tls_node_expecting_name(NODE_1, &ones);
    let mut two = tls_node_expecting_name(NODE_2, &load_tls(NODE_2, twos).unwrap());
    let _to_two = one.dial(NODE_2, two.address);
    let _to_one = two.dial(NODE_1, one.address);
    one.wait_until_connected(NODE_2).await;
    two.wait_until_connected(NODE_1).await;
    for name in ["", "a b", "10.0.0.1", "-"] {
        assert!(TlsName::new(name).is_err(), "{name}");
    }
}

#[actix_rt::test]
async fn nodes_with_and_without_tls_report_the_difference() {
    let pki = Pki::new();
    let mut plain = Node::new(local_node(NODE_1));
    let mut tls = tls_node(NODE_2, &pki.tls(NODE_2));
    let _dials = plain.dial(NODE_2, tls.address);
    assert_eq!(wait_for_refusal(&mut plain).await, Refusal::TlsWanted);
    assert_eq!(
        wait_for_refused_connection(&mut tls).await,
        (None, Refusal::TlsWanted)
    );
    let _dials = tls.dial(NODE_1, plain.address);
    assert_eq!(wait_for_refusal(&mut tls).await, Refusal::NoTls);
    assert_eq!(
        wait_for_refused_connection(&mut plain).await,
        (None, Refusal::NoTls)
    );
    let count = |node: &Node| node.listener.send(GetListenerStats);
    assert!(count(&tls).await.unwrap().refused[&14] >= 1);
    assert!(count(&plain).await.unwrap().refused[&15] >= 1);
}
