//! Mutual TLS between nodes.

mod files;

use std::fs;
use std::io::Write;
use std::net::SocketAddr;
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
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

use super::snapshots::{CHUNK, content};
use super::{
    CLUSTER, Node, ONE, TWO, encode, folder, heartbeat, local, long_frame, members_with_folders,
};
use crate::{
    CertificateProblem, DiskState, GetListenerStats, LocalNode, PeerEvent, Refusal, Tls, TlsFile,
    TlsFileError, TlsFileProblem, TlsFiles, TlsName,
};

const DAY: i64 = 24 * 60 * 60;

/// A CA, and the folder with its files.
pub(super) struct Pki {
    dir: TempDir,
    issuer: Issuer<'static, KeyPair>,
}

/// The properties of a certificate.
pub(super) struct CertificateSpec<'a> {
    pub(super) names: &'a [&'a str],
    /// The start of the validity period, in seconds from now.
    pub(super) from: i64,
    pub(super) to: i64,
}

impl<'a> CertificateSpec<'a> {
    pub(super) fn of(names: &'a [&'a str]) -> Self {
        Self {
            names,
            from: -DAY,
            to: 365 * DAY,
        }
    }
}

fn in_seconds(seconds: i64) -> SystemTime {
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
        let since = in_seconds(seconds).duration_since(SystemTime::UNIX_EPOCH);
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
    fn intermediate(&self, to: i64) -> (Self, String) {
        let dir = TempDir::new().unwrap();
        fs::copy(self.dir.path().join("ca.pem"), dir.path().join("ca.pem")).unwrap();
        let issuer = Issuer::new(intermediate_params(), KeyPair::generate().unwrap());
        let below = Self { dir, issuer };
        let cert = self.certify(&below, -DAY, to);
        (below, cert)
    }

    /// Issues a certificate for an intermediate CA, as PEM. The times are in seconds from now.
    fn certify(&self, intermediate: &Self, from: i64, to: i64) -> String {
        let mut params = intermediate_params();
        set_validity(&mut params, from, to);
        let cert = params.signed_by(intermediate.issuer.key(), &self.issuer);
        cert.unwrap().pem()
    }

    pub(super) fn files(&self, node: NodeId) -> TlsFiles {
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
        set_validity(&mut params, wanted.from, wanted.to);
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let key = KeyPair::generate().unwrap();
        let cert = params.signed_by(&key, &self.issuer).unwrap();
        (cert.pem(), key.serialize_pem())
    }

    /// Writes the files of `node`, with this certificate.
    pub(super) fn write_files(&self, node: NodeId, wanted: &CertificateSpec<'_>) -> TlsFiles {
        let files = self.files(node);
        let (cert, key) = self.issue_certificate(wanted);
        fs::write(&files.cert, cert).unwrap();
        write_key(&files.key, &key);
        files
    }

    /// The files of `node` with a valid certificate.
    pub(super) fn tls(&self, node: NodeId) -> Tls {
        let name = Tls::default_name(node);
        self.write_files(node, &CertificateSpec::of(&[&name]));
        load(node, self.files(node)).unwrap()
    }
}

fn write_key(path: &PathBuf, key: &str) {
    let mut options = fs::OpenOptions::new();
    let mut file = options
        .create(true)
        .truncate(true)
        .write(true)
        .mode(0o600)
        .open(path)
        .unwrap();
    file.write_all(key.as_bytes()).unwrap();
}

fn load(node: NodeId, files: TlsFiles) -> Result<Tls, TlsFileError> {
    Tls::load(files, Some(TlsName::of(node)))
}

pub(super) fn tls_node(node: NodeId, tls: &Tls) -> Node {
    Node::new(local(node).with_tls(tls.clone()))
}

/// Like `tls_node`, but the node expects a non-default TLS name for node 1.
fn tls_node_expecting_name(node: NodeId, tls: &Tls) -> Node {
    let mut members = members_with_folders();
    members.get_mut(&ONE).unwrap().tls_name = Some(custom_name());
    let (folder, held) = (folder(node), DiskState::default());
    let local = LocalNode::new(node, folder, 1, Some(CLUSTER), members, held);
    Node::new(local.with_tls(tls.clone()))
}

fn custom_name() -> TlsName {
    TlsName::new("first.example").unwrap()
}

/// Returns the refusal that `node` has received, or that it has sent.
async fn refused(node: &mut Node) -> Refusal {
    node.event(|event| match event {
        PeerEvent::Refused { reason, .. } => Some(reason.clone()),
        _ => None,
    })
    .await
}

async fn refused_connection(node: &mut Node) -> (Option<NodeId>, Refusal) {
    node.event(|event| match event {
        PeerEvent::Turned { peer, reason, .. } => Some((*peer, reason.clone())),
        _ => None,
    })
    .await
}

fn certificate(ours: bool, problem: CertificateProblem) -> Refusal {
    Refusal::Certificate { ours, problem }
}

#[actix_rt::test]
async fn frames_of_all_sizes_arrive_in_order() {
    let pki = Pki::new();
    let (mut one, mut two) = (tls_node(ONE, &pki.tls(ONE)), tls_node(TWO, &pki.tls(TWO)));
    one.limits.queue_bytes_max = 100 << 20;
    let to_two = one.dial(TWO, two.address);
    let to_one = two.dial(ONE, one.address);
    one.connected(TWO).await;
    two.connected(ONE).await;
    let sent: Vec<_> = (0..200_usize)
        .map(|i| match i % 7 {
            0 => long_frame(i * 400),
            1 if i > 150 => long_frame(3 << 20),
            1 => long_frame(15 << 10),
            _ => heartbeat(i as u64),
        })
        .collect();
    for frame in &sent {
        to_two.try_send(encode(frame)).unwrap();
    }
    let mut received = Vec::new();
    while received.len() < sent.len() {
        received.extend(two.batch().await.frames);
    }
    assert!(received == sent);
    to_one.try_send(encode(&heartbeat(2))).unwrap();
    assert_eq!(one.batch().await.frames, [heartbeat(2)]);
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    assert_eq!((stats.accepted, stats.refused.len()), (1, 0));
}

/// Sends a snapshot and other frames through a proxy that records all traffic.
#[actix_rt::test]
async fn a_snapshot_is_encrypted() {
    const BYTES: u64 = (3 << 20) + 17;
    let pki = Pki::new();
    let (mut one, mut two) = (tls_node(ONE, &pki.tls(ONE)), tls_node(TWO, &pki.tls(TWO)));
    let (address, received) = recording_proxy(two.address).await;
    let to_two = one.dial(TWO, address);
    one.connected(TWO).await;
    to_two.try_send(encode(&long_frame(100_000))).unwrap();
    assert_eq!(two.batch().await.frames, [long_frame(100_000)]);
    let sender = one.snapshots();
    one.offer_snapshot(&sender, TWO, address, BYTES);
    one.ended().await.unwrap();
    assert!(two.folder.finished.lock().unwrap()[..] == [content(0..BYTES)]);
    assert_eq!(
        two.incoming_transfers().await.chunks,
        BYTES.div_ceil(CHUNK as u64)
    );
    let received = received.lock().unwrap();
    assert!(received.len() as u64 > BYTES + 100_000);
    // A shorter part of the header would sometimes occur in the ciphertext by chance.
    let frame = encode(&long_frame(100_000));
    for secret in [&frame.as_bytes()[..8], &[7; 16], &content(5000..5016)] {
        assert!(
            !received
                .windows(secret.len())
                .any(|received| received == secret)
        );
    }
}

/// Forwards connections to `to`, and records their data.
async fn recording_proxy(to: SocketAddr) -> (SocketAddr, Arc<Mutex<Vec<u8>>>) {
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
    let (mut one, mut two) = (
        tls_node(ONE, &Pki::new().tls(ONE)),
        tls_node(TWO, &Pki::new().tls(TWO)),
    );
    let _to_two = one.dial(TWO, two.address);
    assert_eq!(
        refused(&mut one).await,
        certificate(false, CertificateProblem::Chain)
    );
    let expected = (None, certificate(true, CertificateProblem::Chain));
    assert_eq!(refused_connection(&mut two).await, expected);
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    assert!(stats.refused[&19] >= 1 && stats.accepted == 0, "{stats:?}");
}

/// The certificate of node 1 expires while the node is running.
#[actix_rt::test]
async fn expired_certificates_are_refused_on_both_sides() {
    let pki = Pki::new();
    let short = CertificateSpec {
        to: 2,
        ..CertificateSpec::of(&["node-1"])
    };
    let tls = load(ONE, pki.write_files(ONE, &short)).unwrap();
    let not_after = tls.stats().not_after;
    let (mut one, mut two) = (tls_node(ONE, &tls), tls_node(TWO, &pki.tls(TWO)));
    let left = not_after.duration_since(SystemTime::now());
    tokio::time::sleep(left.unwrap_or_default() + Duration::from_secs(1)).await;
    let expired = |ours| certificate(ours, CertificateProblem::Expired { not_after });

    let _to_two = one.dial(TWO, two.address);
    assert_eq!(refused(&mut one).await, expired(true));
    assert_eq!(refused_connection(&mut two).await, (None, expired(false)));
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    assert!(stats.refused[&16] >= 1 && stats.accepted == 0, "{stats:?}");

    let _to_one = two.dial(ONE, one.address);
    assert_eq!(refused(&mut two).await, expired(false));
    assert_eq!(refused_connection(&mut one).await, (None, expired(true)));
}

/// Node 2 expects a different name in the certificate of node 1.
#[actix_rt::test]
async fn the_certificate_of_another_node_is_refused_on_both_sides() {
    let pki = Pki::new();
    let mut two = tls_node_expecting_name(TWO, &pki.tls(TWO));
    let mut one = tls_node(ONE, &pki.tls(ONE));
    let name = |expected: &str| CertificateProblem::Name {
        expected: expected.into(),
    };
    let theirs = certificate(false, name("first.example, but node-1"));

    let _to_two = one.dial(TWO, two.address);
    // The TLS connection is already established when the node is refused, so the refusal can include all details.
    let ours = certificate(true, name("first.example, but node-1"));
    assert_eq!(refused(&mut one).await, ours);
    assert_eq!(
        refused_connection(&mut two).await,
        (Some(ONE), theirs.clone())
    );
    let stats = two.listener.send(GetListenerStats).await.unwrap();
    assert!(stats.refused[&18] >= 1 && stats.accepted == 0, "{stats:?}");
    assert!(two.inbound.try_recv().is_err());

    let _to_one = two.dial(ONE, one.address);
    assert_eq!(refused(&mut two).await, theirs);
    let (_, refusal) = refused_connection(&mut one).await;
    assert_eq!(
        refusal,
        certificate(true, name("that the other node expects"))
    );
}

#[actix_rt::test]
async fn a_configured_name_replaces_the_default_one() {
    let pki = Pki::new();
    let ones = pki.write_files(ONE, &CertificateSpec::of(&["first.example"]));
    let twos = pki.write_files(TWO, &CertificateSpec::of(&["also.example", "node-2"]));
    let ones = Tls::load(ones, Some(custom_name())).unwrap();
    let mut one = tls_node_expecting_name(ONE, &ones);
    let mut two = tls_node_expecting_name(TWO, &load(TWO, twos).unwrap());
    let (_to_two, _to_one) = (one.dial(TWO, two.address), two.dial(ONE, one.address));
    one.connected(TWO).await;
    two.connected(ONE).await;
    for name in ["", "a b", "10.0.0.1", "-"] {
        assert!(TlsName::new(name).is_err(), "{name}");
    }
}

#[actix_rt::test]
async fn nodes_with_and_without_tls_report_the_difference() {
    let pki = Pki::new();
    let (mut plain, mut tls) = (Node::new(local(ONE)), tls_node(TWO, &pki.tls(TWO)));
    let _dials = plain.dial(TWO, tls.address);
    assert_eq!(refused(&mut plain).await, Refusal::TlsWanted);
    assert_eq!(
        refused_connection(&mut tls).await,
        (None, Refusal::TlsWanted)
    );
    let _dials = tls.dial(ONE, plain.address);
    assert_eq!(refused(&mut tls).await, Refusal::NoTls);
    assert_eq!(refused_connection(&mut plain).await, (None, Refusal::NoTls));
    let count = |node: &Node| node.listener.send(GetListenerStats);
    assert!(count(&tls).await.unwrap().refused[&14] >= 1);
    assert!(count(&plain).await.unwrap().refused[&15] >= 1);
}
