//! Three nodes with mutual TLS must refuse each unauthorized peer for the right reason and at a bounded cost.
//!
//! Any peer can make a node compute a signature and a key exchange for a TLS handshake. The flood in this test does so,
//! and measures memory and latency again, as `hostile_tls_connection_memory` and `hostile_tls_crowd_latency`.

use std::fs::{self, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result};
use rcgen::{
    BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, date_time_ymd,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use super::crowd::Flood;
use super::forge::{Handshake, connect, kind, send, wait_end};
use super::impostor::{refusal_metric, sum_metric, wait_for_metric};
use super::{Leadership, REPEATS, WORKLOAD, timeout_args};
use crate::replicas::cluster::{Network, Replicas};
use crate::replicas::load::with_load;
use crate::report::Report;

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A certificate authority: its own certificate as PEM, and its signing key.
struct Authority {
    cert: String,
    issuer: Issuer<'static, KeyPair>,
}

/// A certificate and its key, both as PEM.
struct Credentials {
    cert: String,
    key: String,
}

/// The validity period of a certificate, relative to the current time.
#[derive(Clone, Copy)]
enum Validity {
    Current,
    Expired,
    Future,
}

impl Authority {
    fn new() -> Result<Self> {
        let key = KeyPair::generate()?;
        let mut params = CertificateParams::new([])?;
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let cert = params.self_signed(&key)?.pem();
        let issuer = Issuer::new(params, key);
        Ok(Self { cert, issuer })
    }

    /// Issues a certificate for node `id`.
    fn node(&self, id: u64, valid: Validity) -> Result<Credentials> {
        let mut params = CertificateParams::new([format!("node-{id}")])?;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
        let (from, to) = match valid {
            Validity::Current => (now - DAY, now + DAY),
            Validity::Expired => (now - 2 * DAY, now - DAY),
            Validity::Future => (now + DAY, now + 2 * DAY),
        };
        params.not_before = date_time_ymd(1970, 1, 1) + from;
        params.not_after = date_time_ymd(1970, 1, 1) + to;
        params.extended_key_usages = vec![
            ExtendedKeyUsagePurpose::ServerAuth,
            ExtendedKeyUsagePurpose::ClientAuth,
        ];
        let key = KeyPair::generate()?;
        let cert = params.signed_by(&key, &self.issuer)?.pem();
        let key = key.serialize_pem();
        Ok(Credentials { cert, key })
    }

    /// Configures a client that trusts this CA and presents the given certificate, if any.
    fn client(&self, credentials: Option<&Credentials>) -> Result<Arc<ClientConfig>> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.cert.as_bytes())?)?;
        let provider = cryptography();
        let config = ClientConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let config = match credentials {
            None => config.with_no_client_auth(),
            Some(Credentials { cert, key }) => {
                let chain = vec![CertificateDer::from_pem_slice(cert.as_bytes())?];
                let key = PrivateKeyDer::from_pem_slice(key.as_bytes())?;
                config.with_client_auth_cert(chain, key)?
            }
        };
        Ok(Arc::new(config))
    }

    /// Writes the CA certificate, and a certificate and key for each of three nodes, into `folder`.
    fn write_files(&self, folder: &Path) -> Result<()> {
        fs::create_dir_all(folder)?;
        fs::write(folder.join("ca.pem"), &self.cert)?;
        for id in 1..=3 {
            let credentials = self.node(id, Validity::Current)?;
            fs::write(folder.join(format!("node-{id}.pem")), credentials.cert)?;
            let mut key = OpenOptions::new();
            let key = key.create_new(true).write(true).mode(0o600);
            let path = folder.join(format!("node-{id}.key"));
            key.open(path)?.write_all(credentials.key.as_bytes())?;
        }
        Ok(())
    }
}

/// An unauthorized connection attempt, and the reason under which its refusal must be counted.
struct Case {
    name: &'static str,
    reason: &'static str,
    input: Input,
}

enum Input {
    /// Raw bytes without a TLS client.
    Bytes(Vec<u8>),
    /// A TLS client that claims to be node 3.
    Client(Arc<ClientConfig>),
}

/// Runs the floods and all cases. The cluster without TLS must already be stopped.
pub(super) fn run(report: &mut Report) -> Result<()> {
    let ca = Authority::new()?;
    let dir = report.dir().join("tls");
    let (certs, cluster) = (dir.join("certs"), dir.join("cluster"));
    ca.write_files(&certs)?;
    let certs = certs.display().to_string();
    let args = [&["--tls", &certs], timeout_args(report)].concat();
    let replicas = Replicas::with_three_nodes(&cluster, &args, Network::Loopback)?;
    let leader = replicas.start_all()?;

    let leadership = Leadership::of(&replicas)?;
    let hello = client_hello(&ca)?;
    let crowd = Flood {
        name: "hostile_tls",
        held: &hello,
        attempts: &|_| &hello,
    };
    crowd.memory(report, &replicas, leader)?;
    crowd.flood(report, &replicas)?;

    let cases = cases(&ca)?;
    let nodes: Vec<u64> = replicas.ids().collect();
    let (tried, seen) = with_load(&replicas, &nodes, &WORKLOAD, || {
        let tried = cases.iter().map(|case| case.run(&replicas, report));
        tried.sum::<Result<u64>>()
    });
    let sent = REPEATS * cases.len() as u64;
    let figures = &mut report.figures;
    figures.add_exactly("hostile_tls_failed_proposals", seen.failed, "count", 0);
    figures.add_exactly("hostile_tls_refused", tried?, "count", sent);
    leadership.check(report, &replicas, "hostile_tls_elections")?;
    super::check_health(report, &replicas, &nodes, "hostile_tls_hurt")
}

fn cases(ca: &Authority) -> Result<[Case; 8]> {
    let other_ca = Authority::new()?;
    let client = |credentials: Result<Credentials>| -> Result<Input> {
        let config = ca.client(Some(&credentials?))?;
        Ok(Input::Client(config))
    };
    let case = |name, reason, input| Case {
        name,
        reason,
        input,
    };
    let plaintext = Handshake::with_fake_identity(3).frame(kind::HELLO);
    Ok([
        case("plaintext", "tls_wanted", Input::Bytes(plaintext)),
        case(
            "a certificate of another CA",
            "certificate_chain",
            client(other_ca.node(3, Validity::Current))?,
        ),
        case(
            "an expired certificate",
            "certificate_expired",
            client(ca.node(3, Validity::Expired))?,
        ),
        case(
            "a not yet valid certificate",
            "certificate_not_yet_valid",
            client(ca.node(3, Validity::Future))?,
        ),
        case(
            "another node's certificate",
            "certificate_name",
            client(ca.node(2, Validity::Current))?,
        ),
        case(
            "no certificate",
            "certificate_missing",
            Input::Client(ca.client(None)?),
        ),
        case(
            "a recorded session",
            "malformed",
            Input::Bytes(record_session(ca)?),
        ),
        case(
            "garbage that starts like TLS",
            "malformed",
            Input::Bytes([&[0x16, 3, 1, 0, 64][..], &[7; 64]].concat()),
        ),
    ])
}

impl Case {
    /// Connects [`REPEATS`] times. Returns the number of refusals that were counted with the expected reason.
    fn run(&self, replicas: &Replicas, report: &mut Report) -> Result<u64> {
        let counter = refusal_metric("connection", self.reason);
        let before = sum_metric(replicas, &counter)?;
        for number in 0..REPEATS {
            let node = 1 + number % 3;
            let mut socket = connect(replicas.slot(node).address)?;
            match &self.input {
                Input::Bytes(bytes) => send(&mut socket, bytes),
                Input::Client(config) => {
                    let mut client = client(config, node, &mut socket)?;
                    // A refusal appears either as a write error here, or as the end of the connection below.
                    let hello = Handshake::with_fake_identity(node).frame(kind::HELLO);
                    let _ = client.write_all(&hello).and_then(|()| client.flush());
                }
            }
            wait_end(&mut socket)?;
        }
        let counted = wait_for_metric(replicas, &counter, before + REPEATS)? - before;
        if counted != REPEATS {
            report.fault(&format!(
                "TLS, {}: sent {REPEATS} times, {counted} counted as refused (reason {})",
                self.name, self.reason
            ));
        }
        Ok(counted.min(REPEATS))
    }
}

fn client<S: Read + Write>(
    config: &Arc<ClientConfig>,
    node: u64,
    socket: S,
) -> Result<StreamOwned<ClientConnection, S>> {
    let name = ServerName::try_from(format!("node-{node}"))?;
    let connection = ClientConnection::new(Arc::clone(config), name)?;
    Ok(StreamOwned::new(connection, socket))
}

/// The `ClientHello` of a client that trusts a new CA.
pub(super) fn any_client_hello() -> Result<Vec<u8>> {
    client_hello(&Authority::new()?)
}

fn client_hello(ca: &Authority) -> Result<Vec<u8>> {
    let name = ServerName::try_from("node-1")?;
    let mut connection = ClientConnection::new(ca.client(None)?, name)?;
    let mut bytes = Vec::new();
    connection.write_tls(&mut bytes)?;
    Ok(bytes)
}

/// The cryptography provider that the nodes also use.
#[allow(deprecated)]
fn cryptography() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Records the bytes that node 3 sends in a valid TLS session, up to and including its `Hello`.
fn record_session(ca: &Authority) -> Result<Vec<u8>> {
    let server = ca.node(1, Validity::Current)?;
    let chain = vec![CertificateDer::from_pem_slice(server.cert.as_bytes())?];
    let key = PrivateKeyDer::from_pem_slice(server.key.as_bytes())?;
    let provider = cryptography();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.cert.as_bytes())?)?;
    let wants = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(wants.build()?)
        .with_single_cert(chain, key)?;
    let mut server = rustls::ServerConnection::new(Arc::new(config))?;
    let credentials = ca.node(3, Validity::Current)?;
    let wire = RecordingStream {
        server: &mut server,
        sent: Vec::new(),
    };
    let mut client = client(&ca.client(Some(&credentials))?, 1, wire)?;
    client.write_all(&Handshake::with_fake_identity(1).frame(kind::HELLO))?;
    client.flush().context("a session to record")?;
    Ok(client.sock.sent)
}

/// An in-memory connection to a TLS server that records the bytes sent to it.
struct RecordingStream<'a> {
    server: &'a mut rustls::ServerConnection,
    sent: Vec<u8>,
}

impl Read for RecordingStream<'_> {
    fn read(&mut self, mut bytes: &mut [u8]) -> io::Result<usize> {
        self.server.write_tls(&mut bytes)
    }
}

impl Write for RecordingStream<'_> {
    fn write(&mut self, mut bytes: &[u8]) -> io::Result<usize> {
        self.sent.extend(bytes);
        let len = bytes.len();
        while !bytes.is_empty() {
            self.server.read_tls(&mut bytes)?;
            self.server
                .process_new_packets()
                .map_err(io::Error::other)?;
        }
        Ok(len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
