//! Three nodes with mutual TLS must refuse each unauthorized peer for the right reason and at a bounded cost.
//!
//! Any peer can make a node compute a signature and a key exchange for a TLS handshake. The flood in this test does so,
//! and measures memory and latency again, as `hostile_tls_connection_memory` and `hostile_tls_crowd_latency`. During the
//! flood, commits must continue, and a restarted peer must connect.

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

use super::floods::ConnectionFlood;
use super::forge::{Handshake, connect, kind, read_to_eof, send};
use super::impostor::{refusal_metric, sum_metric, wait_for_metric};
use super::{ElectionBaseline, REPEATS, wait_all_follow, workload};
use crate::replicas::cluster::{Network, Replicas};
use crate::replicas::load::with_load;
use crate::report::Report;

const DAY: Duration = Duration::from_hours(24);

/// A certificate authority: its own certificate as PEM, and its signing key.
struct CertAuthority {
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
enum CertValidity {
    Current,
    Expired,
    NotYetValid,
}

impl CertAuthority {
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
    fn issue_node_cert(&self, id: u64, valid: CertValidity) -> Result<Credentials> {
        let mut params = CertificateParams::new([format!("node-{id}")])?;
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?;
        let (from, to) = match valid {
            CertValidity::Current => (now - DAY, now + DAY),
            CertValidity::Expired => (now - 2 * DAY, now - DAY),
            CertValidity::NotYetValid => (now + DAY, now + 2 * DAY),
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
    fn client_config(&self, credentials: Option<&Credentials>) -> Result<Arc<ClientConfig>> {
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(self.cert.as_bytes())?)?;
        let provider = crypto_provider();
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
    fn write_pem_files(&self, folder: &Path) -> Result<()> {
        fs::create_dir_all(folder)?;
        fs::write(folder.join("ca.pem"), &self.cert)?;
        for id in 1..=3 {
            let credentials = self.issue_node_cert(id, CertValidity::Current)?;
            fs::write(folder.join(format!("node-{id}.pem")), credentials.cert)?;
            let path = folder.join(format!("node-{id}.key"));
            let mut key = OpenOptions::new()
                .create_new(true)
                .write(true)
                .mode(0o600)
                .open(path)?;
            key.write_all(credentials.key.as_bytes())?;
        }
        Ok(())
    }
}

/// An unauthorized connection attempt, and the reason under which its refusal must be counted.
pub(super) struct TlsRefusalCase {
    pub(super) name: &'static str,
    pub(super) reason_label: &'static str,
    pub(super) input: Input,
}

pub(super) enum Input {
    /// Sends these bytes directly over TCP, without a TLS client.
    RawBytes(Vec<u8>),
    /// A TLS client that claims to be node 3.
    TlsClient(Arc<ClientConfig>),
}

/// Runs the connection floods and all refusal cases against a cluster with TLS.
pub(super) fn run_tls_attacks(report: &mut Report) -> Result<()> {
    let ca = CertAuthority::new()?;
    let dir = report.dir().join("tls");
    let certs = dir.join("certs");
    let cluster = dir.join("cluster");
    ca.write_pem_files(&certs)?;
    let certs = certs.display().to_string();
    let cases = build_refusal_cases(&ca)?;
    attack(
        report,
        "hostile_tls",
        &cluster,
        &["--tls", &certs],
        &client_hello(&ca)?,
        &cases,
    )
}

/// Starts nodes with `flags` in `folder`, floods them with the first message of a TLS handshake, and runs `cases`.
pub(super) fn attack(
    report: &mut Report,
    prefix: &'static str,
    folder: &Path,
    flags: &[&str],
    hello: &[u8],
    cases: &[TlsRefusalCase],
) -> Result<()> {
    let figure = |name: &str| format!("{prefix}_{name}");
    let args = [flags, report.stable_leader_args()].concat();
    let replicas = Replicas::with_three_nodes(folder, &args, Network::Loopback)?;
    let leader = replicas.start_all()?;
    wait_all_follow(&replicas, leader)?;

    let leadership = ElectionBaseline::capture(&replicas)?;
    let crowd = ConnectionFlood {
        measurement_prefix: prefix,
        memory_test_bytes: hello,
        latency_test_bytes: &|_| hello,
        // The signatures for this flood run on the nodes' threads, so commits must wait for some of them.
        max_latency_percent: 1_000,
    };
    crowd.measure_memory(report, &replicas, leader)?;
    crowd.measure_latency(report, &replicas)?;
    leadership.check(report, &replicas, &figure("crowd_elections"))?;
    crowd.check_progress(report, &replicas)?;

    let leadership = ElectionBaseline::capture(&replicas)?;
    let nodes: Vec<u64> = replicas.ids().collect();
    let (tried, seen) = with_load(&replicas, &nodes, &workload(report), || {
        let tried = cases.iter().map(|case| case.run(&replicas, report));
        tried.sum::<Result<u64>>()
    });
    let sent = REPEATS * cases.len() as u64;
    let figures = &mut report.metrics;
    figures.add_exactly(&figure("failed_proposals"), seen.failed_count, "count", 0);
    figures.add_exactly(&figure("refused"), tried?, "count", sent);
    leadership.check(report, &replicas, &figure("elections"))?;
    super::check_health(report, &replicas, &nodes, &figure("hurt"))
}

fn build_refusal_cases(ca: &CertAuthority) -> Result<[TlsRefusalCase; 8]> {
    let other_ca = CertAuthority::new()?;
    let client = |credentials: Result<Credentials>| -> Result<Input> {
        let config = ca.client_config(Some(&credentials?))?;
        Ok(Input::TlsClient(config))
    };
    let case = |name, reason_label, input| TlsRefusalCase {
        name,
        reason_label,
        input,
    };
    let plaintext = Handshake::with_fake_identity(3).to_frame(kind::HELLO);
    Ok([
        case("plaintext", "tls_wanted", Input::RawBytes(plaintext)),
        case(
            "a certificate of another CA",
            "certificate_chain",
            client(other_ca.issue_node_cert(3, CertValidity::Current))?,
        ),
        case(
            "an expired certificate",
            "certificate_expired",
            client(ca.issue_node_cert(3, CertValidity::Expired))?,
        ),
        case(
            "a not yet valid certificate",
            "certificate_not_yet_valid",
            client(ca.issue_node_cert(3, CertValidity::NotYetValid))?,
        ),
        case(
            "another node's certificate",
            "certificate_name",
            client(ca.issue_node_cert(2, CertValidity::Current))?,
        ),
        case(
            "no certificate",
            "certificate_missing",
            Input::TlsClient(ca.client_config(None)?),
        ),
        case(
            "a recorded session",
            "malformed",
            Input::RawBytes(record_session(ca)?),
        ),
        case(
            "garbage that starts like TLS",
            "malformed",
            Input::RawBytes([&[0x16, 3, 1, 0, 64][..], &[7; 64]].concat()),
        ),
    ])
}

impl TlsRefusalCase {
    /// Connects [`REPEATS`] times. Returns the number of refusals that were counted with the expected reason.
    fn run(&self, replicas: &Replicas, report: &mut Report) -> Result<u64> {
        let counter = refusal_metric("connection", self.reason_label);
        let before = sum_metric(replicas, &counter)?;
        for number in 0..REPEATS {
            let node = 1 + number % 3;
            let mut socket = connect(replicas.replica(node).address)?;
            match &self.input {
                Input::RawBytes(bytes) => send(&mut socket, bytes),
                Input::TlsClient(config) => {
                    let mut client = new_tls_stream(config, node, &mut socket)?;
                    // A refusal appears either as a write error here, or as the end of the connection below.
                    let hello = Handshake::with_fake_identity(node).to_frame(kind::HELLO);
                    let _ = client.write_all(&hello).and_then(|()| client.flush());
                }
            }
            read_to_eof(&mut socket)?;
        }
        let counted = wait_for_metric(replicas, &counter, before + REPEATS)? - before;
        if counted != REPEATS {
            report.record_fault(&format!(
                "TLS, {}: sent {REPEATS} times, {counted} counted as refused (reason {})",
                self.name, self.reason_label
            ));
        }
        Ok(counted.min(REPEATS))
    }
}

fn new_tls_stream<S: Read + Write>(
    config: &Arc<ClientConfig>,
    node: u64,
    socket: S,
) -> Result<StreamOwned<ClientConnection, S>> {
    let name = ServerName::try_from(format!("node-{node}"))?;
    let connection = ClientConnection::new(Arc::clone(config), name)?;
    Ok(StreamOwned::new(connection, socket))
}

/// Returns the bytes of the TLS `ClientHello` of a client that trusts a newly generated CA.
pub(super) fn client_hello_for_new_ca() -> Result<Vec<u8>> {
    client_hello(&CertAuthority::new()?)
}

fn client_hello(ca: &CertAuthority) -> Result<Vec<u8>> {
    let name = ServerName::try_from("node-1")?;
    let mut connection = ClientConnection::new(ca.client_config(None)?, name)?;
    let mut bytes = Vec::new();
    connection.write_tls(&mut bytes)?;
    Ok(bytes)
}

/// The cryptography provider that the nodes also use.
#[allow(deprecated)]
pub(super) fn crypto_provider() -> Arc<rustls::crypto::CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

/// Records the bytes that node 3 sends in a valid TLS session, up to and including its `Hello`.
fn record_session(ca: &CertAuthority) -> Result<Vec<u8>> {
    let server = ca.issue_node_cert(1, CertValidity::Current)?;
    let chain = vec![CertificateDer::from_pem_slice(server.cert.as_bytes())?];
    let key = PrivateKeyDer::from_pem_slice(server.key.as_bytes())?;
    let provider = crypto_provider();
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(ca.cert.as_bytes())?)?;
    let wants = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), Arc::clone(&provider));
    let config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_client_cert_verifier(wants.build()?)
        .with_single_cert(chain, key)?;
    let mut server = rustls::ServerConnection::new(Arc::new(config))?;
    let credentials = ca.issue_node_cert(3, CertValidity::Current)?;
    let wire = RecordingStream {
        server: &mut server,
        sent_bytes: Vec::new(),
    };
    let mut client = new_tls_stream(&ca.client_config(Some(&credentials))?, 1, wire)?;
    client.write_all(&Handshake::with_fake_identity(1).to_frame(kind::HELLO))?;
    client.flush().context("a session to record")?;
    Ok(client.sock.sent_bytes)
}

/// An in-memory connection to a TLS server that records the bytes sent to it.
struct RecordingStream<'a> {
    server: &'a mut rustls::ServerConnection,
    sent_bytes: Vec<u8>,
}

impl Read for RecordingStream<'_> {
    fn read(&mut self, mut bytes: &mut [u8]) -> io::Result<usize> {
        self.server.write_tls(&mut bytes)
    }
}

impl Write for RecordingStream<'_> {
    fn write(&mut self, mut bytes: &[u8]) -> io::Result<usize> {
        self.sent_bytes.extend(bytes);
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
