//! Three nodes with a cluster secret get the floods of [`tls`](super::tls), and peers that do not have the secret.

use std::fs;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use rcgen::{KeyPair, PKCS_ED25519};
use rustls::client::AlwaysResolvesClientRawPublicKeys;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, ClientConnection, DigitallySignedStruct, Error, SignatureScheme};

use super::forge::{Handshake, kind};
use super::tls::{Input, TlsRefusalCase, attack, client_hello_for_new_ca, crypto_provider};
use crate::report::Report;

/// The secret of the test vector in `raft-net/WIRE.md`.
const SECRET: &str = "0123456789abcdef0123456789abcdef";
/// Its public key as TLS sends it. Anyone who connects to a node can learn it.
const PUBLIC_KEY: &[u8] = b"\x30\x2a\x30\x05\x06\x03\x2b\x65\x70\x03\x21\x00\
    \x10\x20\xae\xa8\x58\x44\x1a\xb2\x53\xd0\xce\x4c\x08\xc8\x1b\xc9\
    \xff\x30\x35\x3f\x2e\x8b\xae\x23\x28\x65\x3b\xb3\x26\xe9\x57\xd0";

pub(super) fn run_secret_attacks(report: &mut Report) -> Result<()> {
    let dir = report.dir().join("secret");
    let file = dir.join("cluster.secret");
    fs::create_dir_all(&dir)?;
    test_support::write_private(&file, SECRET);

    let case = |name, reason_label, input| TlsRefusalCase {
        name,
        reason_label,
        input,
    };
    let plaintext = Handshake::with_fake_identity(3).to_frame(kind::HELLO);
    let garbage = [&[0x16, 3, 1, 0, 64][..], &[7; 64]].concat();
    let cases = [
        case("plaintext", "secret_missing", Input::RawBytes(plaintext)),
        case(
            "another secret",
            "other_secret",
            Input::TlsClient(client_config(None)?),
        ),
        case(
            "the public key without the private key",
            "secret_not_proved",
            Input::TlsClient(client_config(Some(PUBLIC_KEY))?),
        ),
        case(
            "certificates",
            "secret_and_certificates",
            Input::RawBytes(client_hello_for_new_ca()?),
        ),
        case(
            "garbage that starts like TLS",
            "malformed",
            Input::RawBytes(garbage),
        ),
    ];

    let mut hello = Vec::new();
    ClientConnection::new(client_config(None)?, ServerName::try_from("node")?)?
        .write_tls(&mut hello)?;

    let flags = [
        "--cluster-secret-file",
        file.to_str().context("the path is not UTF-8")?,
    ];
    attack(
        report,
        "hostile_secret",
        &dir.join("cluster"),
        &flags,
        &hello,
        &cases,
    )
}

/// Configures a client with a random private key. It presents `public_key`, or else the key that belongs to that one.
fn client_config(public_key: Option<&[u8]>) -> Result<Arc<ClientConfig>> {
    let provider = crypto_provider();
    let pkcs8 = PrivatePkcs8KeyDer::from(KeyPair::generate_for(&PKCS_ED25519)?.serialize_der());
    let private = provider.key_provider.load_private_key(pkcs8.into())?;
    let public = match public_key {
        Some(key) => key.to_vec(),
        None => private.public_key().context("no public key")?.to_vec(),
    };

    let key = Arc::new(CertifiedKey::new(vec![public.into()], private));
    let config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(AcceptsAnyKey))
        .with_client_cert_resolver(Arc::new(AlwaysResolvesClientRawPublicKeys::new(key)));
    Ok(Arc::new(config))
}

/// Unlike a node, an attacker continues with any server.
#[derive(Debug)]
struct AcceptsAnyKey;

impl ServerCertVerifier for AcceptsAnyKey {
    fn requires_raw_public_keys(&self) -> bool {
        true
    }

    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        vec![SignatureScheme::ED25519]
    }
}
