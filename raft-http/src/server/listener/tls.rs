//! The TLS settings of a server, which follow their files.
//!
//! Invariant: while the server keeps the previous content of its files, it checks them again, and has a warning.

mod replacement;
mod validity;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use raft_actor::monitoring::HealthWarning;
use raft_net::pem::redact_path;
use raft_net::{absolute_if_exists, exposure};
use rustls::pki_types::CertificateDer;
use rustls::server::WebPkiClientVerifier;
use rustls::sign::SingleCertAndKey;
use rustls::{RootCertStore, ServerConfig};
use tokio_rustls::TlsAcceptor;
use x509_parser::parse_x509_certificate;

use self::validity::ChainValidity;
use super::config::HttpConfig;
use crate::pem_files::{read_cas, read_identity};
use crate::server::access::client_ca::check_separate;
use crate::server::error::ServeError;
use crate::server::platform::FileVersion;

/// A certificate and its key cannot be replaced at the same time. So files cause a health warning only after they have
/// been unusable for this long.
const WARNING_DELAY: Duration = Duration::from_secs(2);

pub(super) struct Tls {
    files: Files,
    versions: Vec<Option<FileVersion>>,
    /// Since when the files have been unusable, and the latest error.
    failure: Option<(Instant, String)>,
    /// Whether every user could read the key at the last check.
    is_key_exposed: bool,
    loaded: Loaded,
}

/// The last valid content of the files.
struct Loaded {
    acceptor: TlsAcceptor,
    /// The server's own certificate, followed by the other certificates that it sends.
    chain: Vec<CertificateDer<'static>>,
    validity: ChainValidity,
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
            certificate: absolute_if_exists(&certificate),
            key: absolute_if_exists(&key),
            client_ca: client_ca.as_deref().map(absolute_if_exists),
        };
        let versions = files.versions(None);
        let loaded = files.read()?;
        exposure::check(&files.key).map_err(|why| ServeError::file(&files.key, why))?;

        Ok(Some(Self {
            files,
            versions,
            failure: None,
            is_key_exposed: false,
            loaded,
        }))
    }

    /// Returns the acceptor for a new connection.
    pub(super) fn acceptor(&mut self, node_ca: Option<&Path>) -> TlsAcceptor {
        self.reload(node_ca);
        self.loaded.acceptor.clone()
    }

    pub(super) fn client_ca(&self) -> Option<PathBuf> {
        self.files.client_ca.clone()
    }

    /// Finds out whether every user can read the key. It stays in use, and is still [reloaded](exposure).
    pub(super) fn check_exposure(&mut self) {
        self.is_key_exposed = exposure::check(&self.files.key).is_err();
    }

    /// Returns the Unix time at which the server's own certificate expires.
    pub(super) fn expiry(&self) -> u64 {
        self.loaded.validity.own_expiry()
    }

    pub(super) fn warnings(&self) -> Vec<HealthWarning> {
        let mut warnings = Vec::new();
        if let Some(certificate) = self.loaded.validity.first_to_expire() {
            warnings.extend(HealthWarning::of_certificate(
                certificate,
                SystemTime::now(),
            ));
        }
        if let Some((since, error)) = &self.failure
            && since.elapsed() >= WARNING_DELAY
        {
            warnings.push(HealthWarning::unusable_file(error));
        }
        if self.is_key_exposed {
            warnings.push(HealthWarning::exposed_file(&self.files.key));
        }
        warnings
    }

    /// Reads the files if they have changed, or were unusable. Until the files are valid, the previous certificates and
    /// key stay in use. `node_ca` is the CA file of the attached node.
    pub(super) fn reload(&mut self, node_ca: Option<&Path>) {
        let versions = self.files.versions(node_ca);
        let has_changed = versions != self.versions;
        if !has_changed && self.failure.is_none() {
            return;
        }
        self.versions = versions;

        match self.read_replacement(node_ca) {
            Ok(loaded) => {
                self.warn_of_locked_out_clients(&loaded);
                self.loaded = loaded;
                self.failure = None;
            }
            Err(error) => {
                if has_changed {
                    tracing::warn!("the HTTP server keeps its previous certificates: {error}");
                }
                let since = self
                    .failure
                    .take()
                    .map_or_else(Instant::now, |(since, _)| since);
                self.failure = Some((since, error.to_string()));
            }
        }
    }

    /// Logs why clients that accept the current certificate may refuse the `new` one.
    fn warn_of_locked_out_clients(&self, new: &Loaded) {
        let path = self.files.certificate.display();
        let old = &self.loaded;

        if replacement::has_other_issuer(&old.chain, &new.chain) {
            tracing::warn!(
                "the new HTTPS certificate in {path} has another issuer than the previous one: clients that trust only the \
                 previous CA can no longer connect"
            );
        }

        let lost = replacement::lost_names(&old.chain[0], &new.chain[0]);
        if !lost.is_empty() {
            tracing::warn!(
                "the new HTTPS certificate in {path} lacks the names {lost:?} of the previous one: clients that use these \
                 names can no longer connect"
            );
        }
    }

    /// A start accepts an expired certificate, because the node can still serve its peers. But such a certificate must
    /// not replace a valid one.
    fn read_replacement(&self, node_ca: Option<&Path>) -> Result<Loaded, ServeError> {
        let new = self.files.read()?;
        check_separate(self.files.client_ca.as_deref(), node_ca)?;

        let now = SystemTime::now();
        if let Err(problem) = new.validity.check(now)
            && self.loaded.validity.check(now).is_ok()
        {
            let why = format!("a certificate {problem}");
            return Err(ServeError::file(&self.files.certificate, why));
        }
        Ok(new)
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

impl Files {
    /// Includes the nodes' CA file if it can conflict with that of the clients.
    fn versions(&self, node_ca: Option<&Path>) -> Vec<Option<FileVersion>> {
        let mut paths = vec![self.certificate.as_path(), self.key.as_path()];
        if let Some(client_ca) = &self.client_ca {
            paths.push(client_ca);
            paths.extend(node_ca);
        }
        paths.into_iter().map(FileVersion::of).collect()
    }

    fn read(&self) -> Result<Loaded, ServeError> {
        // raft-actor uses the same provider, because the alternative takes much longer to compile.
        #[allow(deprecated)]
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let identity = read_identity(&self.certificate, &self.key)?;

        let verifier = match &self.client_ca {
            None => WebPkiClientVerifier::no_client_auth(),
            Some(path) => {
                let mut roots = RootCertStore::empty();
                roots.add_parsable_certificates(read_cas(path)?);
                WebPkiClientVerifier::builder_with_provider(roots.into(), Arc::clone(&provider))
                    // Health checks, and clients with a token, have no certificate.
                    .allow_unauthenticated()
                    .build()
                    .map_err(|error| ServeError::file(path, error))?
            }
        };

        let chain = identity.cert.clone();
        let validity = ChainValidity::of(&chain);
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| ServeError::file(&self.certificate, error))?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(identity)));

        Ok(Loaded {
            acceptor: Arc::new(config).into(),
            chain,
            validity,
        })
    }
}
