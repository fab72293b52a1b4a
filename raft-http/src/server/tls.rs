//! The TLS settings of a server, which follow their files.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use raft_actor::HealthWarning;
use raft_actor::monitoring::{CertificateKind, CertificateValidity};
use raft_net::pem::{SkippedBlock, redact_path};
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;
use x509_parser::parse_x509_certificate;

use super::{HttpConfig, ServeError, platform};
use crate::pem_files::{read_cas, read_identity};

pub(super) struct Tls {
    files: Files,
    modified: Vec<Option<SystemTime>>,
    has_failed: bool,
    loaded: Loaded,
}

/// The last valid content of the files.
struct Loaded {
    acceptor: TlsAcceptor,
    /// The Unix time at which the server's own certificate expires.
    expiry: u64,
    first_to_expire: Option<CertificateValidity>,
    /// The certificates that are in the files, but are not used.
    skipped: Vec<(PathBuf, SkippedBlock)>,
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
            return match client_ca {
                Some(path) => Err(ServeError::file(redact_path(&path), why)),
                None => Ok(None),
            };
        };

        let files = Files {
            certificate,
            key,
            client_ca,
        };
        let modified = files.modified();
        let loaded = files.read()?;
        files.log_warnings(&loaded);
        Ok(Some(Self {
            files,
            modified,
            has_failed: false,
            loaded,
        }))
    }

    /// Returns the acceptor for a new connection.
    pub(super) fn acceptor(&mut self) -> TlsAcceptor {
        self.reload();
        self.loaded.acceptor.clone()
    }

    /// Returns the Unix time at which the server's own certificate expires.
    pub(super) fn expiry(&self) -> u64 {
        self.loaded.expiry
    }

    pub(super) fn warning(&self) -> Option<HealthWarning> {
        HealthWarning::of_certificate(self.loaded.first_to_expire?, SystemTime::now())
    }

    /// Reads the files if they have changed, or were unusable. Until the files are valid, the previous certificates and
    /// key stay in use.
    pub(super) fn reload(&mut self) {
        let modified = self.files.modified();
        let has_changed = modified != self.modified;
        if !has_changed && !self.has_failed {
            return;
        }

        let read = self.files.read();
        self.modified = modified;
        self.has_failed = read.is_err();
        match read {
            Ok(loaded) => {
                self.files.log_warnings(&loaded);
                self.loaded = loaded;
            }
            Err(error) if has_changed => {
                tracing::warn!("the HTTP server keeps its previous certificates: {error}")
            }
            Err(_) => {}
        }
    }
}

/// Returns the subject of a client's certificate, or else its first alternative name.
pub(super) fn client_name(certificate: &CertificateDer<'_>) -> Arc<str> {
    if let Ok((_, parsed)) = parse_x509_certificate(certificate) {
        let subject = parsed.subject().to_string();
        if !subject.is_empty() {
            return subject.into();
        }

        if let Ok(Some(alternatives)) = parsed.subject_alternative_name()
            && let Some(name) = alternatives.value.general_names.first()
        {
            return name.to_string().into();
        }
    }

    "a certificate without a name".into()
}

/// Warns if a CA for clients has the key of a CA for nodes.
pub(super) fn warn_if_shared(client_ca: &Path, node_ca: &Path) {
    let keys = |path| -> Vec<_> {
        read_cas(path)
            .map(|cas| cas.list)
            .unwrap_or_default()
            .iter()
            .filter_map(|der| parse_x509_certificate(der).ok())
            .map(|(_, certificate)| certificate.public_key().raw.to_vec())
            .collect()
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
        [&self.certificate, &self.key]
            .into_iter()
            .chain(&self.client_ca)
            .map(|path| path.metadata().ok()?.modified().ok())
            .collect()
    }

    fn read(&self) -> Result<Loaded, ServeError> {
        // raft-actor uses the same provider, because the alternative takes much longer to compile.
        #[allow(deprecated)]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let identity = read_identity(&self.certificate, &self.key)?;
        let mut skipped = Vec::new();
        skipped.extend(
            identity
                .skipped
                .map(|block| (self.certificate.clone(), block)),
        );

        let verifier = match &self.client_ca {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(path) => {
                let cas = read_cas(path)?;
                skipped.extend(cas.skipped.map(|block| (path.clone(), block)));

                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(cas.list);
                WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
                    // Health checks, and clients with a token, have no certificate.
                    .allow_unauthenticated()
                    .build()
                    .map_err(|error| ServeError::file(path, error))?
            }
        };

        let chain = &identity.certified_key.cert;
        let expiry = parse_x509_certificate(&chain[0])
            .map_or(0, |(_, it)| it.validity().not_after.timestamp());
        let first_to_expire = first_to_expire(chain);
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| ServeError::file(&self.certificate, error))?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity.certified_key)));

        Ok(Loaded {
            acceptor: Arc::new(config).into(),
            expiry: expiry.try_into().unwrap_or(0),
            first_to_expire,
            skipped,
        })
    }

    /// Logs the mistakes in the files that do not prevent their use.
    fn log_warnings(&self, loaded: &Loaded) {
        for (path, block) in &loaded.skipped {
            block.warn(path);
        }

        if platform::is_readable_by_all(&self.key) {
            tracing::warn!(
                "every user of this machine can read the private key in {}: make sure that the node's user owns that \
                 file, and run `chmod o-rw` on it",
                self.key.display()
            );
        }
    }
}

/// Returns the certificate with which `chain` expires. Of several certificates for one key, a client needs only one.
fn first_to_expire(chain: &[CertificateDer<'_>]) -> Option<CertificateValidity> {
    let mut latest_by_key = BTreeMap::new();

    for (position, der) in chain.iter().enumerate() {
        let Ok((_, certificate)) = parse_x509_certificate(der) else {
            continue;
        };
        let dates = certificate.validity();
        let validity = CertificateValidity::new(
            CertificateKind::Https,
            dates.not_before.timestamp().try_into().unwrap_or(0),
            dates.not_after.timestamp().try_into().unwrap_or(0),
        );

        // Clients take the first certificate as the server's own, so nothing can replace it.
        let key = (position > 0).then(|| certificate.public_key().raw.to_vec());
        let latest = latest_by_key.entry(key).or_insert(validity);
        if validity.not_after > latest.not_after {
            *latest = validity;
        }
    }

    latest_by_key
        .into_values()
        .min_by_key(|validity| validity.not_after)
}
