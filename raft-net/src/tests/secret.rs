//! Connections between nodes that share a secret, or that should.

use std::fs;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use raft_core::NodeId;
use rustls::SignatureScheme;
use rustls::client::{AlwaysResolvesClientRawPublicKeys, ResolvesClientCert};
use rustls::pki_types::ServerName;
use rustls::server::AlwaysResolvesServerRawPublicKeys;
use rustls::sign::CertifiedKey;
use tempfile::NamedTempFile;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::snapshots::snapshot_content;
use super::tls::{Pki, recording_proxy, tls_node, wait_for_refusal, wait_for_refused_connection};
use super::{
    NODE_1, NODE_2, NODE_3, Node, encode, heartbeat_frame, local_node, long_frame, test_limits,
};
use crate::tls::files::{client, crypto_provider, server};
use crate::tls::secret::{KeyVerifier, SecretKey};
use crate::{ClusterSecret, FrameKind, InquiryError, PeerEvent, PeerSender, Refusal, Tls, inquire};

/// Returns a file's content with a secret for each letter.
fn secrets(letters: &str) -> String {
    let line = |letter: char| format!("{}\n", letter.to_string().repeat(40));
    letters.chars().map(line).collect()
}

fn tls(letters: &str) -> Tls {
    Tls::with_secret(ClusterSecret::Text(secrets(letters))).unwrap()
}

fn node(id: NodeId, letters: &str) -> Node {
    tls_node(id, &tls(letters))
}

async fn assert_delivers(sender: &PeerSender, to: &mut Node) {
    sender.try_send(encode(&heartbeat_frame(7))).unwrap();
    assert_eq!(to.next_batch().await.frames, [heartbeat_frame(7)]);
}

/// Checks that both sides report `reason`, for a connection and for a request to join, and that nothing arrives.
async fn assert_refused(mut dialling: Node, mut accepting: Node, reason: &Refusal) {
    let _sender = dialling.dial(NODE_2, accepting.address);
    assert_eq!(wait_for_refusal(&mut dialling).await, *reason);
    assert_eq!(wait_for_refused_connection(&mut accepting).await.1, *reason);

    let address = accepting.address.to_string();
    match inquire(&address, Bytes::new(), dialling.local.tls(), &test_limits()).await {
        Err(InquiryError::Refused { refusal, .. }) => assert_eq!(refusal, *reason),
        other => panic!("{other:?}"),
    }

    let sender = dialling.snapshot_sender();
    dialling.offer_snapshot(&sender, NODE_2, accepting.address, 100);
    dialling.next_transfer_result().await.unwrap_err();

    assert!(accepting.inbound.is_empty());
    assert!(accepting.inquiries.is_empty());
    assert!(accepting.arrived_snapshots.is_empty());
}

#[actix_rt::test]
async fn neighbouring_steps_of_a_replacement_connect() {
    for (first, second) in [("a", "a"), ("a", "ab"), ("ab", "ba"), ("ba", "b")] {
        for (dialling, accepting) in [(first, second), (second, first)] {
            let mut one = node(NODE_1, dialling);
            let mut two = node(NODE_2, accepting);
            let sender = one.dial(NODE_2, two.address);
            one.wait_until_connected(NODE_2).await;
            assert_delivers(&sender, &mut two).await;
        }
    }
}

#[actix_rt::test]
async fn each_side_refuses_a_secret_that_it_does_not_have() {
    // In the last two cases, only one side refuses.
    for (dialling, accepting) in [("a", "b"), ("xa", "a"), ("a", "xa")] {
        assert_refused(
            node(NODE_1, dialling),
            node(NODE_2, accepting),
            &Refusal::OtherSecret,
        )
        .await;
    }
}

#[actix_rt::test]
async fn both_sides_say_that_one_has_no_protection() {
    let plain = |id| Node::new(local_node(id));
    assert_refused(node(NODE_1, "a"), plain(NODE_2), &Refusal::SecretMissing).await;
    assert_refused(plain(NODE_1), node(NODE_2, "a"), &Refusal::SecretMissing).await;
}

/// A mismatch keeps a new node from creating a cluster, and a health check must not.
#[actix_rt::test]
async fn a_client_that_is_not_a_node_does_not_count_as_a_mismatch() {
    let mut node = node(NODE_2, "a");
    let mut client = TcpStream::connect(node.address).await.unwrap();
    client.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();

    let (_, refusal) = wait_for_refused_connection(&mut node).await;
    assert!(matches!(refusal, Refusal::Malformed { .. }), "{refusal}");
}

#[actix_rt::test]
async fn both_sides_say_that_one_has_certificates() {
    let pki = Pki::new();
    let certified = |id| tls_node(id, &pki.tls(id));
    let reason = Refusal::SecretAndCertificates;
    assert_refused(node(NODE_1, "a"), certified(NODE_2), &reason).await;
    assert_refused(certified(NODE_1), node(NODE_2, "a"), &reason).await;
}

/// The ways in which a side that speaks TLS can lack the secret `a`.
#[derive(Clone, Copy, Debug)]
enum Impostor {
    /// It presents no key at all.
    NoKey,
    /// It presents the key of another secret.
    OtherKey,
    /// It presents the public key of the secret, but signs with another key.
    OnlyPublicKey,
    /// It presents its own key, followed by the public key of the secret.
    PublicKeyAsSecond,
    /// It presents the public key of the secret followed by its own key, and signs with its own.
    PublicKeyAsFirst,
    /// It presents bytes that are not a key.
    InvalidKey,
}

impl Impostor {
    const ALL: [Self; 6] = [
        Self::NoKey,
        Self::OtherKey,
        Self::OnlyPublicKey,
        Self::PublicKeyAsSecond,
        Self::PublicKeyAsFirst,
        Self::InvalidKey,
    ];

    /// Returns what the impostor presents, and a verifier that accepts the secret.
    fn credentials(self) -> (Arc<CertifiedKey>, Arc<KeyVerifier>) {
        let derive = |letter| SecretKey::derive(secrets(letter).trim()).unwrap();
        let public = derive("a").public;
        let own = derive("x");

        let presented = match self {
            Self::NoKey => vec![],
            Self::OtherKey => vec![own.public.0],
            Self::OnlyPublicKey => vec![public.0.clone()],
            Self::PublicKeyAsSecond => vec![own.public.0, public.0.clone()],
            Self::PublicKeyAsFirst => vec![public.0.clone(), own.public.0],
            Self::InvalidKey => vec![vec![7; 44].into()],
        };
        let key = CertifiedKey::new(presented, Arc::clone(&own.key_pair.key));
        let verifier = KeyVerifier::new(vec![public], &crypto_provider());
        (Arc::new(key), Arc::new(verifier))
    }

    fn refusal(self) -> Refusal {
        match self {
            Self::OtherKey | Self::InvalidKey => Refusal::OtherSecret,
            _ => Refusal::SecretNotProved,
        }
    }
}

/// Offers a raw public key like a node, but then answers the server's request for it with an empty list.
#[derive(Debug)]
struct WithoutKey;

impl ResolvesClientCert for WithoutKey {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        None
    }

    fn only_raw_public_keys(&self) -> bool {
        true
    }

    fn has_certs(&self) -> bool {
        true
    }
}

#[actix_rt::test]
async fn a_client_without_the_secret_is_refused() {
    // These frames begin a connection for entries, for votes, for a snapshot, and for a request to join.
    let hello = |kind| {
        local_node(NODE_1)
            .handshake_info(NODE_2)
            .encode(kind, &test_limits())
    };
    let first_frames = [
        hello(FrameKind::Hello),
        hello(FrameKind::UrgentHello),
        hello(FrameKind::SnapshotHello),
        crate::inquiry::encode(FrameKind::Visit, &Bytes::new()),
    ]
    .map(Result::unwrap);

    for impostor in Impostor::ALL {
        let mut two = node(NODE_2, "a");
        let (key, verifier) = impostor.credentials();
        let resolver: Arc<dyn ResolvesClientCert> = match impostor {
            Impostor::NoKey => Arc::new(WithoutKey),
            _ => Arc::new(AlwaysResolvesClientRawPublicKeys::new(key)),
        };
        let config = client(&Arc::new(crypto_provider()), verifier, resolver).unwrap();
        let connector = TlsConnector::from(Arc::new(config));

        for frame in &first_frames {
            let socket = TcpStream::connect(two.address).await.unwrap();
            let name = ServerName::try_from("node").unwrap();
            let mut stream = connector.connect(name, socket).await.unwrap();
            stream.write_all(frame.as_bytes()).await.unwrap();
            stream.flush().await.unwrap();

            let answer = stream.read_u8().await.map_err(|error| error.to_string());
            let is_alert = answer
                .as_ref()
                .is_err_and(|error| error.contains("fatal alert"));
            assert!(is_alert, "{impostor:?}: {answer:?}");
        }

        let (_, refusal) = wait_for_refused_connection(&mut two).await;
        assert_eq!(refusal, impostor.refusal(), "{impostor:?}");
        assert!(two.inquiries.is_empty());
    }
}

#[actix_rt::test]
async fn a_server_without_the_secret_receives_nothing() {
    for impostor in Impostor::ALL {
        let (key, verifier) = impostor.credentials();
        let resolver = Arc::new(AlwaysResolvesServerRawPublicKeys::new(key));
        let config = server(&Arc::new(crypto_provider()), verifier, resolver).unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let assert_handshake_fails = async || {
            let (socket, _) = listener.accept().await.unwrap();
            assert!(acceptor.accept(socket).await.is_err(), "{impostor:?}");
        };

        let mut one = node(NODE_1, "a");
        let text = address.to_string();
        let limits = test_limits();
        let inquiry = inquire(&text, Bytes::new(), one.local.tls(), &limits);
        let (answer, ()) = tokio::join!(inquiry, assert_handshake_fails());
        assert!(answer.is_err(), "{impostor:?}");

        let _sender = one.dial(NODE_2, address);
        assert_handshake_fails().await;
        assert_eq!(
            wait_for_refusal(&mut one).await,
            impostor.refusal(),
            "{impostor:?}"
        );
    }
}

#[actix_rt::test]
async fn a_relay_cannot_pass_off_another_node_as_the_dialled_one() {
    let three = node(NODE_3, "a");
    let mut one = node(NODE_1, "a");
    let (relay, _) = recording_proxy(three.address).await;
    let _sender = one.dial(NODE_2, relay);
    let expected = Refusal::NotMe {
        asked: NODE_2,
        am: NODE_3,
    };
    assert_eq!(wait_for_refusal(&mut one).await, expected);
    assert!(three.inbound.is_empty());

    let mut one = node(NODE_1, "a");
    let (relay, _) = recording_proxy(one.address).await;
    let _sender = one.dial(NODE_2, relay);
    assert_eq!(
        wait_for_refusal(&mut one).await,
        Refusal::Itself { node: NODE_1 }
    );
    assert!(one.inbound.is_empty());
}

#[actix_rt::test]
async fn a_relay_can_read_neither_frames_nor_snapshots() {
    let mut one = node(NODE_1, "a");
    let mut two = node(NODE_2, "a");
    let (relay, recorded) = recording_proxy(two.address).await;

    let to_two = one.dial(NODE_2, relay);
    one.wait_until_connected(NODE_2).await;
    let frame = encode(&long_frame(10_000));
    to_two.try_send(frame.clone()).unwrap();
    assert_eq!(two.next_batch().await.frames, [long_frame(10_000)]);

    let sender = one.snapshot_sender();
    one.offer_snapshot(&sender, NODE_2, relay, 10_000);
    one.next_transfer_result().await.unwrap();

    let recorded = recorded.lock().unwrap();
    assert!(recorded.len() > 20_000);
    for part in [
        &frame.as_bytes()[..8],
        &[7; 16],
        &snapshot_content(5000..5016),
        &[b'a'; 16],
    ] {
        assert!(!recorded.windows(part.len()).any(|window| window == part));
    }
}

/// Forwards connections to `to`, and flips the bit after the first `offset` bytes that each client sends.
async fn corrupting_relay(to: SocketAddr, offset: u64) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    actix_rt::spawn(async move {
        while let Ok((near, _)) = listener.accept().await {
            let (mut from_client, mut to_client) = near.into_split();
            let (mut from_server, mut to_server) =
                TcpStream::connect(to).await.unwrap().into_split();

            actix_rt::spawn(async move { tokio::io::copy(&mut from_server, &mut to_client).await });
            actix_rt::spawn(async move {
                tokio::io::copy(&mut (&mut from_client).take(offset), &mut to_server).await?;
                to_server.write_u8(from_client.read_u8().await? ^ 1).await?;
                tokio::io::copy(&mut from_client, &mut to_server).await
            });
        }
    });
    address
}

#[actix_rt::test]
async fn a_relay_cannot_change_a_frame() {
    let mut one = node(NODE_1, "a");
    let mut two = node(NODE_2, "a");
    let sender = one.dial(NODE_2, corrupting_relay(two.address, 50_000).await);
    one.wait_until_connected(NODE_2).await;
    sender.try_send(encode(&long_frame(100_000))).unwrap();

    // A checksum would notice the change too, but a relay could correct that.
    let reason = two.wait_for_event(|event| match event {
        PeerEvent::Closed { reason, .. } => Some(reason.to_string()),
        _ => None,
    });
    assert!(reason.await.contains("decrypt"));
    assert!(two.inbound.is_empty());
}

/// A node's file with its secrets.
struct SecretFile {
    file: NamedTempFile,
    tls: Tls,
}

impl SecretFile {
    fn new(letters: &str) -> Self {
        let file = NamedTempFile::new().unwrap();
        fs::write(&file, secrets(letters)).unwrap();
        let tls = Tls::with_secret(ClusterSecret::File(file.path().to_owned())).unwrap();
        Self { file, tls }
    }

    fn change(&self, letters: &str) {
        fs::write(&self.file, secrets(letters)).unwrap();
        self.tls.check_files();
    }
}

#[actix_rt::test]
async fn a_connection_is_closed_when_a_secret_that_it_has_used_is_removed() {
    // The first case removes the secret of the other side, and the second this node's own.
    for (own, other) in [("ba", "ab"), ("ab", "ba")] {
        let file = SecretFile::new(own);
        let mut two = tls_node(NODE_2, &file.tls);
        let mut one = node(NODE_1, other);
        let sender = one.dial(NODE_2, two.address);
        one.wait_until_connected(NODE_2).await;

        // Another order removes nothing.
        file.change(other);
        assert_delivers(&sender, &mut two).await;

        file.change("b");
        sender.try_send(encode(&heartbeat_frame(8))).unwrap();
        let reason = two.wait_for_event(|event| match event {
            PeerEvent::Closed { reason, .. } => Some(reason.to_string()),
            _ => None,
        });
        assert!(reason.await.contains("has since been removed"));
        assert!(two.inbound.is_empty());
    }
}

#[test]
fn an_unusable_file_is_reported_and_the_secret_stays() {
    let file = SecretFile::new("a");
    let loaded = file.tls.secret_fingerprints();

    for (text, error) in [
        ("", "contains no secret"),
        ("hunter2", "fewer than 32"),
        (
            "created a secret with the fingerprint 0123abcd",
            "a message of `raftctl secret`",
        ),
        (&secrets("abc"), "more than two"),
        (&secrets("ab").replace('\n', ""), "a line break is missing"),
        (&secrets("ba").replace('\n', ""), "a line break is missing"),
    ] {
        fs::write(&file.file, text).unwrap();
        file.tls.check_files();
        file.tls.check_files();

        let reported = file.tls.reload_error().unwrap();
        assert!(
            reported.contains(error) && !reported.contains("hunter2"),
            "{reported}"
        );
        assert_eq!(file.tls.secret_fingerprints(), loaded);
    }

    file.change("ba");
    assert_eq!(file.tls.reload_error(), None);
    assert_eq!(file.tls.secret_fingerprints()[1..], loaded);
}
