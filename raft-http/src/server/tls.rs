//! The TLS settings of a server, which follow their files.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;
use x509_parser::parse_x509_certificate;

use super::{HttpConfig, ServeError};

pub(super) struct Tls {
    files: Files,
    modified: Vec<Option<SystemTime>>,
    has_failed: bool,
    acceptor: TlsAcceptor,
    /// The Unix time at which the certificate expires.
    pub(super) expiry: u64,
}

struct Files {
    certificate: PathBuf,
    key: PathBuf,
    client_ca: Option<PathBuf>,
}

impl Tls {
    pub(super) fn load(config: &HttpConfig) -> Result<Option<Self>, ServeError> {
        let client_ca = config.client_ca.as_ref().map(|(path, _)| path.clone());
        let Some((certificate, key)) = config.tls.clone() else {
            let why = "client certificates need TLS, but the server has no certificate";
            return client_ca.map_or(Ok(None), |path| Err(ServeError::file(path, why)));
        };
        let files = Files {
            certificate,
            key,
            client_ca,
        };
        let (modified, (acceptor, expiry)) = (files.modified(), files.read()?);
        Ok(Some(Self {
            files,
            modified,
            has_failed: false,
            acceptor,
            expiry,
        }))
    }

    /// Returns the acceptor for a new connection.
    pub(super) fn acceptor(&mut self) -> TlsAcceptor {
        self.reload();
        self.acceptor.clone()
    }

    /// Reads the files if they have changed, or were unusable. Until the files are valid, the previous certificates and
    /// key stay in use.
    pub(super) fn reload(&mut self) {
        let modified = self.files.modified();
        let has_changed = modified != self.modified;
        if has_changed || self.has_failed {
            let read = self.files.read();
            (self.modified, self.has_failed) = (modified, read.is_err());
            match read {
                Ok(read) => (self.acceptor, self.expiry) = read,
                Err(error) if has_changed => {
                    tracing::warn!("the HTTP server keeps its previous certificates: {error}")
                }
                Err(_) => {}
            }
        }
    }
}

/// Returns the subject of a client's certificate, or else its first alternative name.
pub(super) fn client_name(certificate: &CertificateDer<'_>) -> Arc<str> {
    let name = parse_x509_certificate(certificate)
        .ok()
        .and_then(|(_, it)| {
            let alternative = || {
                Some(
                    it.subject_alternative_name()
                        .ok()??
                        .value
                        .general_names
                        .first()?
                        .to_string(),
                )
            };
            Some(it.subject().to_string())
                .filter(|name| !name.is_empty())
                .or_else(alternative)
        });
    name.as_deref()
        .unwrap_or("a certificate without a name")
        .into()
}

/// Warns if a CA for clients has the key of a CA for nodes.
pub(super) fn warn_if_shared(client_ca: &Path, node_ca: &Path) {
    let keys = |path| {
        let key = |der: &CertificateDer<'_>| {
            Some(
                parse_x509_certificate(der)
                    .ok()?
                    .1
                    .public_key()
                    .raw
                    .to_vec(),
            )
        };
        Vec::from_iter(read_certificates(path).iter().flatten().filter_map(key))
    };
    let node_keys = keys(node_ca);
    if keys(client_ca).iter().any(|key| node_keys.contains(key)) {
        tracing::warn!(
            "the CA for HTTP clients, {}, is also the CA of the nodes, so every client can pose as a node: use a separate CA \
             (--http-client-ca)",
            client_ca.display()
        );
    }
}

impl Files {
    fn modified(&self) -> Vec<Option<SystemTime>> {
        let paths = [&self.certificate, &self.key]
            .into_iter()
            .chain(&self.client_ca);
        paths
            .map(|path| path.metadata().ok()?.modified().ok())
            .collect()
    }

    fn read(&self) -> Result<(TlsAcceptor, u64), ServeError> {
        // raft-actor uses the same provider, because the alternative takes much longer to compile.
        #[allow(deprecated)]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let verifier = match &self.client_ca {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(path) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(read_certificates(path)?);
                let verifier = WebPkiClientVerifier::builder_with_provider(
                    roots.into(),
                    Arc::clone(&provider),
                );
                // Health checks, and clients with a token, have no certificate.
                let verifier = verifier.allow_unauthenticated().build();
                verifier.map_err(|error| ServeError::file(path, error))?
            }
        };
        let chain = read_certificates(&self.certificate)?;
        let expiry = parse_x509_certificate(&chain[0])
            .map_or(0, |(_, it)| it.validity().not_after.timestamp());
        let bad_key = |why: &dyn std::fmt::Display| {
            let certificate = self.certificate.display();
            ServeError::file(
                &self.key,
                format!("it is not the PEM key of {certificate}: {why}"),
            )
        };
        let key = PrivateKeyDer::from_pem_file(&self.key).map_err(|error| bad_key(&error))?;
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .and_then(|config| {
                config
                    .with_client_cert_verifier(verifier)
                    .with_single_cert(chain, key)
            });
        let config = Arc::new(config.map_err(|error| bad_key(&error))?);
        Ok((config.into(), expiry.try_into().unwrap_or(0)))
    }
}

fn read_certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, ServeError> {
    match CertificateDer::pem_file_iter(path).and_then(Iterator::collect::<Result<Vec<_>, _>>) {
        Ok(certificates) if certificates.is_empty() => {
            Err(ServeError::file(path, "it contains no PEM certificate"))
        }
        read => read.map_err(|error| ServeError::file(path, error)),
    }
}
