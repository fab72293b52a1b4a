//! Tests with TLS clients and servers that have no valid certificate.

use std::io::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{
    AlertDescription, ClientConfig, DigitallySignedStruct, ServerConfig, SignatureScheme,
};
use test_support::asynchronous::in_time;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::tls::{CertificateSpec, Pki, tls_node};
use super::{NODE_1, NODE_2, Node, SHORT_TIMEOUT, TEST_TIMEOUT, local_node, test_limits};
use crate::handshake::read_frame;
use crate::tls::files::crypto_provider;
use crate::transport::stream::MAX_HANDSHAKE_LEN;
use crate::{FrameDecoder, FrameKind, GetListenerStats, Limits, ListenerStats, PeerEvent, Refusal};

/// Accepts any certificate.
#[derive(Debug)]
struct AcceptAnyCertificate;

impl ServerCertVerifier for AcceptAnyCertificate {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        let provider = crypto_provider();
        provider
            .signature_verification_algorithms
            .supported_schemes()
    }
}

/// Pairs a certificate with a private key, without checking that they match.
fn certificate_with_key((cert, key): &(String, String)) -> Arc<SingleCertAndKey> {
    let chain = vec![CertificateDer::from_pem_slice(cert.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap();
    let key = crypto_provider()
        .key_provider
        .load_private_key(key)
        .unwrap();
    Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)))
}

fn tls_connector(certificate_and_key: Option<&(String, String)>) -> TlsConnector {
    let config = ClientConfig::builder_with_provider(Arc::new(crypto_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptAnyCertificate));
    let config = match certificate_and_key {
        Some(certificate_and_key) => {
            config.with_client_cert_resolver(certificate_with_key(certificate_and_key))
        }
        None => config.with_no_client_auth(),
    };
    TlsConnector::from(Arc::new(config))
}

/// Connects to `node` as a TLS client with this certificate, and returns the alert that it receives.
async fn provoke_alert(
    node: &Node,
    certificate_and_key: Option<&(String, String)>,
) -> AlertDescription {
    let socket = TcpStream::connect(node.address).await.unwrap();
    let name = ServerName::try_from("node-2").unwrap();
    let mut stream = tls_connector(certificate_and_key)
        .connect(name, socket)
        .await
        .unwrap();
    // The client sends its hello at once, like a node.
    let hello = local_node(NODE_1)
        .handshake_info(NODE_2)
        .encode(FrameKind::Hello, &test_limits())
        .unwrap();
    stream.write_all(hello.as_bytes()).await.unwrap();
    let error = stream.read(&mut [0; 64]).await.unwrap_err();
    let tls = error.get_ref().and_then(|inner| inner.downcast_ref());
    match tls {
        Some(rustls::Error::AlertReceived(alert)) => *alert,
        _ => panic!("{error}"),
    }
}

async fn wait_for_refused_connection(node: &mut Node) -> Refusal {
    node.wait_for_event(|event| match event {
        PeerEvent::Turned {
            peer: None, reason, ..
        } => Some(reason.clone()),
        _ => None,
    })
    .await
}

async fn listener_stats(node: &Node) -> ListenerStats {
    node.listener.send(GetListenerStats).await.unwrap()
}

#[actix_rt::test]
async fn a_client_without_a_valid_certificate_is_refused_with_the_reason() {
    let pki = Pki::new();
    let mut two = tls_node(NODE_2, &pki.tls(NODE_2));

    let good = pki.issue_certificate(&CertificateSpec::for_names(&["node-1"]));
    let early = CertificateSpec {
        not_before_secs: 3600,
        ..CertificateSpec::for_names(&["node-1"])
    };
    let expired = CertificateSpec {
        not_after_secs: -3600,
        ..CertificateSpec::for_names(&["node-1"])
    };
    let stolen = (
        good.0.clone(),
        pki.issue_certificate(&CertificateSpec::for_names(&["node-1"]))
            .1,
    );

    for (certificate_and_key, alerted, number) in [
        (
            Some(pki.issue_certificate(&expired)),
            AlertDescription::CertificateExpired,
            16,
        ),
        (
            Some(pki.issue_certificate(&early)),
            AlertDescription::CertificateExpired,
            17,
        ),
        (
            Some(Pki::new().issue_certificate(&CertificateSpec::for_names(&["node-1"]))),
            AlertDescription::UnknownCA,
            19,
        ),
        (Some(stolen), AlertDescription::DecryptError, 20),
        (None, AlertDescription::CertificateRequired, 21),
    ] {
        assert_eq!(
            provoke_alert(&two, certificate_and_key.as_ref()).await,
            alerted
        );
        let refusal = wait_for_refused_connection(&mut two).await;
        assert!(
            matches!(refusal, Refusal::Certificate { ours: false, .. }),
            "{refusal}"
        );
        assert_eq!(refusal.number(), number, "{refusal}");
        assert_eq!(listener_stats(&two).await.refused[&number], 1);
    }

    assert_eq!(listener_stats(&two).await.accepted, 0);
    assert!(two.inbound.try_recv().is_err());
}

#[actix_rt::test]
async fn a_server_without_a_valid_certificate_is_refused_with_the_reason() {
    let pki = Pki::new();
    let mut one = tls_node(NODE_1, &pki.tls(NODE_1));

    let good = pki.issue_certificate(&CertificateSpec::for_names(&["node-2"]));
    let early = CertificateSpec {
        not_before_secs: 3600,
        ..CertificateSpec::for_names(&["node-2"])
    };
    let stolen = (
        good.0,
        pki.issue_certificate(&CertificateSpec::for_names(&["node-2"]))
            .1,
    );

    for (certificate_and_key, number) in [(pki.issue_certificate(&early), 17), (stolen, 20)] {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let config = ServerConfig::builder_with_provider(Arc::new(crypto_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_cert_resolver(certificate_with_key(&certificate_and_key));

        let sender = one.dial(NODE_2, socket.local_addr().unwrap());
        let (stream, _) = in_time(socket.accept()).await.unwrap();
        let error = TlsAcceptor::from(Arc::new(config)).accept(stream).await;
        assert!(error.unwrap_err().to_string().contains("alert"));

        let refused = one.wait_for_event(|event| match event {
            PeerEvent::Refused { reason, .. } => Some(reason.clone()),
            _ => None,
        });
        let refusal = refused.await;
        assert!(
            matches!(refusal, Refusal::Certificate { ours: false, .. }),
            "{refusal}"
        );
        assert_eq!(refusal.number(), number, "{refusal}");
        sender.stop();
    }
}

/// An unencrypted refusal is ignored, because an attacker could have sent it.
#[actix_rt::test]
async fn a_forged_unencrypted_refusal_is_ignored() {
    let pki = Pki::new();
    let mut one = tls_node(NODE_1, &pki.tls(NODE_1));

    for (said, believed) in [
        (Refusal::DuplicateNode { node: NODE_1 }, false),
        (Refusal::UnknownNode { node: NODE_1 }, false),
        (Refusal::TooManyConnections, true),
        (Refusal::NoTls, true),
    ] {
        let socket = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let sender = one.dial(NODE_2, socket.local_addr().unwrap());
        let (mut stream, _) = in_time(socket.accept()).await.unwrap();
        let frame = said.encode(&test_limits()).unwrap();
        stream.write_all(frame.as_bytes()).await.unwrap();

        let received = one.wait_for_event(|event| match event {
            PeerEvent::Refused { reason, .. } => Some(Ok(reason.clone())),
            PeerEvent::Unreachable { reason, .. } => Some(Err(reason.to_string())),
            _ => None,
        });
        match received.await {
            Ok(reason) => assert!(believed && reason == said, "{reason}"),
            Err(reason) => {
                assert!(!believed, "{reason}");
                assert!(reason.contains("does not speak TLS"), "{reason}");
            }
        }
        sender.stop();
    }
}

#[actix_rt::test]
async fn invalid_data_does_not_affect_the_listener() {
    let pki = Pki::new();
    let mut two = tls_node(NODE_2, &pki.tls(NODE_2));
    for (bytes, expected) in [
        (&b"GET / HTTP/1.1\r\n\r\n"[..], 14),
        (&[0; 100][..], 14),
        // Send a TLS handshake record without a valid message.
        (&[0x16, 3, 1, 0, 5, 9, 9, 9, 9, 9][..], 9),
        // Send a TLS record that announces more bytes than allowed.
        (&[0x16, 3, 1, 0xff, 0xff, 1, 0, 0, 0][..], 9),
    ] {
        let mut stream = TcpStream::connect(two.address).await.unwrap();
        stream.write_all(bytes).await.unwrap();
        let refusal = wait_for_refused_connection(&mut two).await;
        assert_eq!(refusal.number(), expected, "{refusal}");
    }
    let mut one = tls_node(NODE_1, &pki.tls(NODE_1));
    let _to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
    assert_eq!(listener_stats(&two).await.accepted, 1);
}

/// The client sends a valid ClientHello of 60 KiB, which exceeds the limit for a TLS handshake.
#[actix_rt::test]
async fn a_long_tls_handshake_is_refused() {
    let pki = Pki::new();
    let mut two = tls_node(NODE_2, &pki.tls(NODE_2));
    let mut stream = TcpStream::connect(two.address).await.unwrap();
    let len: usize = 60 << 10;
    let mut hello = vec![1, 0, (len >> 8) as u8, len as u8];
    hello.resize(4 + len, 0);
    let mut sent = 0;
    for piece in hello.chunks(1 << 10) {
        let mut record = vec![0x16, 3, 1, (piece.len() >> 8) as u8, piece.len() as u8];
        record.extend_from_slice(piece);
        if stream.write_all(&record).await.is_err() {
            break;
        }
        sent += record.len();
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    let refusal = wait_for_refused_connection(&mut two).await;
    assert!(
        refusal.to_string().contains("longer than 16384"),
        "{refusal}"
    );
    assert_eq!(listener_stats(&two).await.refused[&9], 1);
    assert!(sent >= MAX_HANDSHAKE_LEN, "{sent}");
}

fn client_hello() -> Vec<u8> {
    let mut hello = Vec::new();
    let name = ServerName::try_from("node-2").unwrap();
    let config = Arc::clone(tls_connector(None).config());
    let mut connection = rustls::ClientConnection::new(config, name).unwrap();
    connection.write_tls(&mut hello).unwrap();
    hello
}

#[actix_rt::test]
async fn other_tasks_run_during_a_flood_of_tls_handshakes() {
    const CLIENTS: usize = 32;
    let pki = Pki::new();
    let two = tls_node(NODE_2, &pki.tls(NODE_2));
    let hello = client_hello();
    // The node runs on this thread, so blocking calls make it receive all hellos at once.
    let connect = |_| {
        let mut client = std::net::TcpStream::connect(two.address).unwrap();
        client.write_all(&hello).unwrap();
        client.set_nonblocking(true).unwrap();
        client
    };
    let mut waiting: Vec<_> = (0..CLIENTS).map(connect).collect();
    let began = Instant::now();
    while !waiting.is_empty() {
        assert!(began.elapsed() < TEST_TIMEOUT, "some clients got no answer");
        let before = waiting.len();
        tokio::task::yield_now().await;
        waiting.retain(|client| !matches!(client.peek(&mut [0]), Ok(1)));
        let answered = before - waiting.len();
        assert!(answered < CLIENTS / 2, "{answered} handshakes ran in a row");
    }
}

#[actix_rt::test]
async fn an_incomplete_tls_handshake_times_out() {
    let pki = Pki::new();
    let narrow = Limits {
        handshake_timeout: SHORT_TIMEOUT,
        handshakes_max: 4,
        ..test_limits()
    };
    let mut two = Node::with_limits(local_node(NODE_2).with_tls(pki.tls(NODE_2)), narrow);
    let hello = client_hello();
    let began = Instant::now();
    let mut stream = TcpStream::connect(two.address).await.unwrap();
    stream.write_all(&hello[..hello.len() / 2]).await.unwrap();
    assert_eq!(
        wait_for_refused_connection(&mut two).await,
        Refusal::Slow { limit_ms: 3000 }
    );
    assert_eq!(in_time(stream.read(&mut [0])).await.unwrap_or(0), 0);
    assert!(began.elapsed() >= two.limits.handshake_timeout);

    // Incomplete handshakes evict each other, but never the connection of a peer.
    let mut others = Vec::new();
    for _ in 0..20 {
        let mut other = TcpStream::connect(two.address).await.unwrap();
        other.write_all(&hello[..hello.len() / 2]).await.unwrap();
        others.push(other);
    }
    let mut one = tls_node(NODE_1, &pki.tls(NODE_1));
    let _to_two = one.dial(NODE_2, two.address);
    one.wait_until_connected(NODE_2).await;
}

/// The TLS handshake is complete, but no hello follows.
#[actix_rt::test]
async fn a_silent_member_is_refused_as_too_slow() {
    let pki = Pki::new();
    let quick = Limits {
        handshake_timeout: SHORT_TIMEOUT,
        ..test_limits()
    };
    let two = Node::with_limits(local_node(NODE_2).with_tls(pki.tls(NODE_2)), quick);
    let socket = TcpStream::connect(two.address).await.unwrap();
    let name = ServerName::try_from("node-2").unwrap();
    let good = pki.issue_certificate(&CertificateSpec::for_names(&["node-1"]));
    let mut stream = tls_connector(Some(&good))
        .connect(name, socket)
        .await
        .unwrap();
    let mut decoder = FrameDecoder::for_handshake(&test_limits());
    let frame = in_time(read_frame(&mut stream, &mut decoder))
        .await
        .unwrap();
    let refusal = Refusal::decode(&frame).unwrap();
    assert_eq!(refusal, Refusal::Slow { limit_ms: 3000 });
}
