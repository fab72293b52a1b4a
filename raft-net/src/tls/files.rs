//! Loads and checks a node's three TLS files: the CA file, the certificate and the private key.
//!
//! Invariant: other nodes with the same CA file accept the loaded certificate. It matches the key, was issued by a
//! trusted CA, is currently valid, contains the name of this node if that is known, and can be used for both sides of a
//! connection.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::SingleCertAndKey;
use rustls::version::TLS13;
use rustls::{ClientConfig, Error, RootCertStore, ServerConfig};

use super::pem::{self, InvalidFile};
use super::problem::now;
use super::secret::{SecretProblem, Secrets};
use super::validity::{ValidityPeriod, ca_validity};
use super::verify::{ClientVerifier, ServerVerifier};
use super::{CertificateProblem, CertificateValidity, TlsName};
use crate::text_file::{self, MAX_FILE_LEN};

/// The paths of the TLS files of a node. All three files have the PEM format.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsFiles {
    /// The certificates of the trusted CAs, at least one.
    pub ca: PathBuf,
    /// The certificate of the node, followed by those of the intermediate CAs, if any.
    pub cert: PathBuf,
    /// The private key of the certificate, not encrypted.
    pub key: PathBuf,
}

/// One of the three TLS files of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TlsFile {
    /// The file with the trusted CAs.
    #[error("the CA file")]
    Ca,
    /// The file with the certificate of the node.
    #[error("the certificate file")]
    Cert,
    /// The file with the private key of the node's certificate.
    #[error("the key file")]
    Key,
}

/// The CA file, the certificate file, the key file or the cluster secret is unreadable or invalid.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub struct TlsFileError {
    /// The file that is unreadable or invalid. A cluster secret counts as [`TlsFile::Key`].
    pub file: TlsFile,
    /// The path that was configured for this file. If the setting has the content of a file instead, this is a
    /// placeholder. It is empty for a cluster secret that does not come from a file.
    pub path: PathBuf,
    /// Why the file cannot be used.
    pub problem: TlsFileProblem,
}

impl TlsFileError {
    /// Creates the error, so that a test can check how a program handles it.
    #[must_use]
    pub fn new(file: TlsFile, path: impl Into<PathBuf>, problem: TlsFileProblem) -> Self {
        Self {
            file,
            path: path.into(),
            problem,
        }
    }
}

impl fmt::Display for TlsFileError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path.display();
        match &self.problem {
            TlsFileProblem::Secret(problem) if self.path.is_empty() => {
                write!(f, "the cluster secret: {problem}")
            }
            TlsFileProblem::Secret(problem) => {
                write!(f, "the cluster secret file {path}: {problem}")
            }
            problem => write!(f, "TLS: {} {path}: {problem}", self.file),
        }
    }
}

/// Why a TLS file cannot be used.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsFileProblem {
    /// The file does not exist.
    #[error("the file does not exist")]
    Missing,
    /// The file cannot be read. The value is the error of the operating system.
    #[error("cannot be read: {0}")]
    Unreadable(io::Error),
    /// The file is larger than 1 MiB, so it is probably the wrong file.
    #[error("has {len} bytes, but the limit is {MAX_FILE_LEN}")]
    TooLong {
        /// The length of the file, in bytes.
        len: u64,
    },
    /// Every user of the host has access to the private key. Make the node's user its owner, and run `chmod 600`.
    /// Only a start reports this problem, and not on Windows.
    #[error(
        "every user of this machine can access it (mode {mode:04o}): make sure that the node's user owns it, and run `chmod 600` on it"
    )]
    Exposed {
        /// The permissions of the file, as in `chmod`.
        mode: u32,
    },
    /// The file is not in PEM format. The string describes the parse error.
    #[error("is not PEM: {0}")]
    NotPem(String),
    /// The file contains no certificate.
    #[error("contains no certificate")]
    NoCertificate,
    /// The file contains no private key, or only an encrypted one.
    #[error("contains no unencrypted private key (PKCS#8, SEC1 or PKCS#1)")]
    NoKey,
    /// The private key is damaged, or has a type that is not supported. The string describes the problem.
    #[error("contains a key that cannot be used: {0}")]
    BadKey(String),
    /// The private key does not belong to the certificate.
    #[error("does not belong to the certificate, which must be the first one in its file")]
    KeyMismatch,
    /// Other nodes would not accept the certificate.
    #[error("the certificate {0}")]
    Certificate(CertificateProblem),
    /// The cluster secret cannot be used.
    #[error("{0}")]
    Secret(SecretProblem),
}

/// The raw bytes of the CA file, the certificate file and the key file.
#[derive(PartialEq, Eq)]
pub(super) struct FileContents {
    ca_pem: Vec<u8>,
    cert_pem: Vec<u8>,
    key_pem: Vec<u8>,
}

impl FileContents {
    pub(super) fn read(files: &TlsFiles) -> Result<Self, TlsFileError> {
        let read =
            |file| read_file(files.path(file), Some(file)).map_err(|why| files.error(file, why));
        Ok(Self {
            ca_pem: read(TlsFile::Ca)?,
            cert_pem: read(TlsFile::Cert)?,
            key_pem: read(TlsFile::Key)?,
        })
    }
}

/// The TLS files or the secrets after validation, with the rustls configurations that were built from them.
pub(crate) struct LoadedFiles {
    /// The configuration for connecting to a node whose certificate must contain a specific name.
    pub(super) client_config: Arc<ClientConfig>,
    /// The configuration for connecting to any node with a certificate from the CA.
    pub(super) any_name_client_config: Arc<ClientConfig>,
    pub(super) server_config: Arc<ServerConfig>,
    /// Checks whether a certificate is from a trusted CA, or whether a key is that of a secret.
    pub(super) verifier: Arc<dyn ClientCertVerifier>,
    pub(super) credentials: Credentials,
}

/// How a node proves that it belongs to the cluster.
pub(super) enum Credentials {
    Certificates(Box<Certificates>),
    Secrets(Secrets),
}

pub(super) struct Certificates {
    pub(super) content: FileContents,
    /// The validity period of the node's certificate chain.
    pub(super) validity: ValidityPeriod,
    /// The validity period of the CA of that chain, if it can be determined.
    pub(super) ca_validity: Option<CertificateValidity>,
}

impl LoadedFiles {
    pub(super) fn parse(
        content: FileContents,
        files: &TlsFiles,
        name: Option<&TlsName>,
    ) -> Result<Self, TlsFileError> {
        Self::from_content(content, name).map_err(|(file, problem)| files.error(file, problem))
    }

    pub(super) fn certificates(&self) -> Option<&Certificates> {
        match &self.credentials {
            Credentials::Certificates(certificates) => Some(certificates),
            Credentials::Secrets(_) => None,
        }
    }

    pub(super) fn secrets(&self) -> Option<&Secrets> {
        match &self.credentials {
            Credentials::Certificates(_) => None,
            Credentials::Secrets(secrets) => Some(secrets),
        }
    }

    fn from_content(content: FileContents, name: Option<&TlsName>) -> Result<Self, InvalidFile> {
        let in_ca = |problem| (TlsFile::Ca, problem);
        let in_cert = |problem| (TlsFile::Cert, problem);
        let refused = |error| in_cert(certificate_problem(&error));

        let cas = pem::parse_cas(&content.ca_pem).map_err(in_ca)?;
        let roots = Arc::new(trust(&cas).map_err(in_ca)?);
        let identity = pem::parse_identity(&content.cert_pem, &content.key_pem)?;
        let chain = identity.cert.clone();
        let own = Arc::new(SingleCertAndKey::from(identity));
        let provider = Arc::new(crypto_provider());

        // The CA file is known to contain a certificate, so building the verifiers cannot fail.
        let unusable = |error: &dyn ToString| in_ca(TlsFileProblem::NotPem(error.to_string()));
        let servers = ServerVerifier::new(&roots, &provider).map_err(|error| unusable(&error))?;
        let any_server = servers.without_name_check();
        let clients = ClientVerifier::new(&roots, &provider).map_err(|error| unusable(&error))?;

        let (leaf, rest) = chain
            .split_first()
            .ok_or_else(|| in_cert(TlsFileProblem::NoCertificate))?;
        let any = TlsName::placeholder();
        let verified = match name {
            Some(TlsName(name)) => servers.verify_server_cert(leaf, rest, name, &[], now()),
            None => any_server.verify_server_cert(leaf, rest, &any.0, &[], now()),
        };
        verified.map_err(refused)?;
        clients
            .verify_client_cert(leaf, rest, now())
            .map_err(refused)?;

        let validity = ValidityPeriod::from_chain(leaf, rest, &clients);
        let verifier: Arc<dyn ClientCertVerifier> = Arc::new(clients);

        let for_name =
            client(&provider, Arc::new(servers), Arc::clone(&own) as _).map_err(refused)?;
        let for_any_name =
            client(&provider, Arc::new(any_server), Arc::clone(&own) as _).map_err(refused)?;
        let server_config = server(&provider, Arc::clone(&verifier), own).map_err(refused)?;

        let certificates = Certificates {
            content,
            validity,
            ca_validity: ca_validity(&cas, &chain, &provider),
        };
        Ok(Self {
            client_config: Arc::new(for_name),
            any_name_client_config: Arc::new(for_any_name),
            server_config: Arc::new(server_config),
            verifier,
            credentials: Credentials::Certificates(Box::new(certificates)),
        })
    }
}

pub(super) fn certificate_problem(error: &Error) -> TlsFileProblem {
    TlsFileProblem::Certificate(CertificateProblem::from_tls_error(error))
}

fn trust(cas: &[CertificateDer<'_>]) -> Result<RootCertStore, TlsFileProblem> {
    let mut roots = RootCertStore::empty();
    for ca in cas {
        roots
            .add(ca.clone())
            .map_err(|error| certificate_problem(&error))?;
    }
    Ok(roots)
}

pub(crate) fn client(
    provider: &Arc<CryptoProvider>,
    servers: Arc<dyn ServerCertVerifier>,
    own: Arc<dyn ResolvesClientCert>,
) -> Result<ClientConfig, Error> {
    let mut config = ClientConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(servers)
        .with_client_cert_resolver(own);
    config.resumption = Resumption::disabled();
    Ok(config)
}

pub(crate) fn server(
    provider: &Arc<CryptoProvider>,
    clients: Arc<dyn ClientCertVerifier>,
    own: Arc<dyn ResolvesServerCert>,
) -> Result<ServerConfig, Error> {
    let mut config = ServerConfig::builder_with_provider(Arc::clone(provider))
        .with_protocol_versions(&[&TLS13])?
        .with_client_cert_verifier(clients)
        .with_cert_resolver(own);
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}

impl TlsFiles {
    /// Checks that not every user has access to the private key.
    pub(super) fn check_private(&self) -> Result<(), TlsFileError> {
        let metadata = std::fs::metadata(&self.key).ok();
        match metadata.as_ref().and_then(crate::platform::exposed_mode) {
            Some(mode) => Err(self.error(TlsFile::Key, TlsFileProblem::Exposed { mode })),
            None => Ok(()),
        }
    }

    fn path(&self, file: TlsFile) -> &Path {
        match file {
            TlsFile::Ca => &self.ca,
            TlsFile::Cert => &self.cert,
            TlsFile::Key => &self.key,
        }
    }

    fn error(&self, file: TlsFile, problem: TlsFileProblem) -> TlsFileError {
        TlsFileError {
            file,
            path: pem::redact_path(self.path(file)).to_owned(),
            problem,
        }
    }
}

/// Reads one of the three files, or with `None` the file of a cluster secret.
pub(super) fn read_file(path: &Path, file: Option<TlsFile>) -> Result<Vec<u8>, TlsFileProblem> {
    let unreadable = |error: io::Error| match error.kind() {
        io::ErrorKind::NotFound => TlsFileProblem::Missing,
        _ => TlsFileProblem::Unreadable(error),
    };

    if file.is_some() {
        pem::check_path(path).map_err(unreadable)?;
    }

    // Opening anything other than a regular file, such as a pipe, could block forever.
    let metadata = std::fs::metadata(path).map_err(unreadable)?;
    if !metadata.is_file() {
        let error = io::Error::new(io::ErrorKind::InvalidInput, "it is not a file");
        return Err(TlsFileProblem::Unreadable(error));
    }

    text_file::read_bytes(path).map_err(|error| match error.kind() {
        io::ErrorKind::FileTooLarge => TlsFileProblem::TooLong {
            len: metadata.len(),
        },
        _ => unreadable(error),
    })
}

/// Returns the crypto provider for all connections. `rustls` has deprecated this provider because it has no
/// post-quantum key exchange. The alternative provider takes much longer to compile.
#[allow(deprecated)]
pub(crate) fn crypto_provider() -> rustls::crypto::CryptoProvider {
    rustls::crypto::ring::default_provider()
}
