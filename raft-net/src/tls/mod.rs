//! Mutual TLS: every node identifies itself with a certificate, or proves that it has the cluster's [`secret`].
//!
//! With certificates, both sides check that the certificate of the other one was issued by a CA in their CA file, and
//! that it contains the other node's name ([`KnownMember::tls_name`](crate::KnownMember)). If that name is not known
//! yet, any certificate from the CA is accepted.
//!
//! Invariants:
//! - Only TLS 1.3 is used, without resumption and early data.
//! - Before the other side has sent a certificate from the CA, it can make this node use less than 64 KiB of memory.
//!   [`HandshakeSocket`](crate::transport::stream::HandshakeSocket) limits how many bytes are read.
//! - Incoming handshakes take turns with the thread's other tasks ([`HandshakeTurns`]).
//!   [`Limits::handshakes_max`](crate::Limits::handshakes_max) limits how many handshakes wait.
//! - Changed files are used only if they are valid. An existing connection transfers nothing more once the CA of the
//!   other side is no longer trusted, or a secret that it has used is removed ([`TrustCheck`]). Other changes affect only
//!   new connections.
//! - Both sides learn what is wrong with a certificate ([`CertificateProblem`]), as far as a TLS alert can express it.

mod expiry;
pub(crate) mod files;
pub mod pem;
mod problem;
pub(crate) mod secret;
mod turns;
mod validity;
mod verify;
mod watch;

use std::fmt;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, RwLock};
use std::time::SystemTime;

use raft_core::NodeId;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector};

pub use expiry::{CertificateKind, CertificateValidity};
pub(crate) use files::LoadedFiles;
pub use files::{TlsFile, TlsFileError, TlsFileProblem, TlsFiles};
pub use problem::CertificateProblem;
pub(crate) use problem::{attach_refusal, from_unix_seconds, refusal_without_tls, unix_seconds};
pub use secret::{ClusterSecret, SecretProblem};

use crate::handshake::{HandshakeError, read_frame};
use crate::refusal::sanitize_text;
use crate::transport::socket::close_gracefully;
use crate::transport::stream::{HandshakeSocket, HandshakeTooLong, NotTls, Stream};
use crate::util::{lock, unpoisoned};
use crate::{DisconnectReason, FrameDecoder, FrameKind, Refusal};
use secret::PublicKey;
use turns::HandshakeTurns;
use watch::WatchState;

/// The certificate, the private key and the trusted CAs of a node, or its cluster secret. Clones share them.
#[derive(Clone)]
pub struct Tls(Arc<TlsInner>);

struct TlsInner {
    source: Source,
    loaded_files: RwLock<Arc<LoadedFiles>>,
    watch_state: Mutex<WatchState>,
    handshake_turns: HandshakeTurns,
}

/// Where a node loads its credentials from.
#[derive(Debug)]
enum Source {
    Certificates {
        files: TlsFiles,
        /// The DNS name that this node's own certificate must contain.
        required_name: Option<TlsName>,
    },
    Secret(ClusterSecret),
}

/// Statistics of the TLS files of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsStats {
    /// The number of times that changed TLS files were reloaded since the node started.
    pub reloads: u64,
    /// The number of times that changed TLS files were invalid, so that the previous files stayed in use.
    pub reloads_failed: u64,
    /// When the node's own certificate or one of its intermediate certificates expires. From then on, other nodes
    /// refuse it.
    pub not_after: SystemTime,
}

impl TlsStats {
    /// Creates the statistics of files that have not been reloaded yet.
    #[must_use]
    pub fn new(not_after: SystemTime) -> Self {
        Self {
            reloads: 0,
            reloads_failed: 0,
            not_after,
        }
    }
}

impl Tls {
    /// Loads the files, and checks that other nodes will accept the certificate: for `name`, or for any name if it is
    /// not known yet.
    ///
    /// While a [`Listener`](crate::Listener) uses the returned value, the files are checked every few seconds, and
    /// reloaded when they have changed.
    ///
    /// # Errors
    /// A file is invalid, or every user has access to the key.
    pub fn load(files: TlsFiles, name: Option<TlsName>) -> Result<Self, TlsFileError> {
        let content = files::FileContents::read(&files)?;
        files.check_private()?;

        let loaded = LoadedFiles::parse(content, &files, name.as_ref())?;
        let source = Source::Certificates {
            files,
            required_name: name,
        };

        let tls = Self::new(source, loaded);
        tls.warn_about_expiry();
        Ok(tls)
    }

    /// Like [`load`](Self::load), but for a cluster secret. For internal use only.
    #[doc(hidden)]
    pub fn with_secret(secret: ClusterSecret) -> Result<Self, TlsFileError> {
        let secrets = secret.read()?;
        secret.check_private()?;

        let loaded = secret.load(secrets)?;
        Ok(Self::new(Source::Secret(secret), loaded))
    }

    fn new(source: Source, loaded: LoadedFiles) -> Self {
        Self(Arc::new(TlsInner {
            source,
            loaded_files: RwLock::new(Arc::new(loaded)),
            watch_state: Mutex::default(),
            handshake_turns: HandshakeTurns::default(),
        }))
    }

    /// Whether the nodes have certificates, and so have names. Otherwise, they share a secret.
    #[doc(hidden)]
    #[must_use]
    pub fn has_certificates(&self) -> bool {
        matches!(self.0.source, Source::Certificates { .. })
    }

    /// Returns the fingerprints of the loaded secrets, beginning with the one that this node presents.
    pub(crate) fn secret_fingerprints(&self) -> Vec<String> {
        let loaded = self.loaded_files();
        loaded
            .secrets()
            .map(|it| it.fingerprints())
            .unwrap_or_default()
    }

    /// Whether `stream` needs no TLS handshake. A connection within the process has nothing to protect, but
    /// certificates would also have to show the name of the peer.
    pub(crate) fn is_exempt(&self, stream: &Stream) -> bool {
        matches!(stream, Stream::InProcess(_)) && !self.has_certificates()
    }

    /// Returns the name that the certificate of `node` must contain unless another one is configured: `node-` and its
    /// id.
    #[must_use]
    pub fn default_name(node: NodeId) -> String {
        format!("node-{node}")
    }

    /// Returns the reload counters and the expiry time of the node's certificate.
    #[must_use]
    pub fn stats(&self) -> TlsStats {
        let not_after = match self.loaded_files().certificates() {
            Some(certificates) => certificates.validity.not_after,
            None => from_unix_seconds(u64::MAX),
        };

        let watch_state = self.watch_state();
        TlsStats {
            reloads: watch_state.reload_count,
            reloads_failed: watch_state.failed_reload_count,
            not_after,
        }
    }

    /// Returns the certificate with which the node's chain expires, and that of its CA.
    #[doc(hidden)]
    #[must_use]
    pub fn certificates(&self) -> Vec<CertificateValidity> {
        let loaded = self.loaded_files();
        let Some(own) = loaded.certificates() else {
            return Vec::new();
        };

        let mut certificates = vec![own.validity.first_to_expire];
        certificates.extend(own.ca_validity);
        certificates
    }

    /// Completes the TLS handshake on the accepting side. The caller sets a deadline.
    pub(crate) async fn accept(&self, socket: TcpStream) -> Result<Stream, TlsHandshakeError> {
        let own = self.loaded_files();
        let acceptor = TlsAcceptor::from(Arc::clone(&own.server_config));
        let handshake = acceptor.accept(HandshakeSocket::new(socket));
        match self.0.handshake_turns.run(handshake.into_fallible()).await {
            Ok(stream) => Ok(Stream::tls(stream, self.trust(own))),
            Err((error, socket)) => Err(self.fail_handshake(error, socket, &own).await),
        }
    }

    /// Completes the TLS handshake on the dialling side. `name` is the name of the other node, or `None` to accept any
    /// name. The caller sets a deadline.
    ///
    /// The other side may still refuse this node's certificate. Then the next read returns the refusal.
    pub(crate) async fn connect(
        &self,
        name: Option<TlsName>,
        stream: Stream,
        decoder: &mut FrameDecoder,
    ) -> Result<Stream, HandshakeError> {
        if self.is_exempt(&stream) {
            return Ok(stream);
        }
        let Stream::Plain(socket) = stream else {
            return Err(HandshakeError::Ended(DisconnectReason::NotTls));
        };

        let own = self.loaded_files();
        let client = match name {
            Some(_) => &own.client_config,
            None => &own.any_name_client_config,
        };
        let connector = TlsConnector::from(Arc::clone(client));

        let TlsName(name) = name.unwrap_or_else(TlsName::placeholder);
        let connected = connector.connect(name, HandshakeSocket::new(socket));
        match connected.into_fallible().await {
            Ok(stream) => Ok(Stream::tls(stream, self.trust(own))),
            Err((error, socket)) => Err(match self.fail_handshake(error, socket, &own).await {
                TlsHandshakeError::Plaintext(socket) => self.read_refusal(socket, decoder).await,
                TlsHandshakeError::Failed(error) => error,
            }),
        }
    }

    /// Reads the unencrypted refusal message that the dialled node sent instead of a TLS handshake. An attacker could have
    /// forged the message, so the only refusal reasons accepted are those that explain why there is no connection.
    async fn read_refusal(
        &self,
        mut socket: TcpStream,
        decoder: &mut FrameDecoder,
    ) -> HandshakeError {
        let refusal = match read_frame(&mut socket, decoder).await {
            Ok(frame) if frame.kind == FrameKind::Refuse => Refusal::decode(&frame).ok(),
            _ => None,
        };

        match refusal {
            // A node recognises a secret only if the whole first message of the TLS handshake has arrived.
            Some(Refusal::NoTls | Refusal::SecretMissing) if !self.has_certificates() => {
                HandshakeError::Refused(Refusal::SecretMissing)
            }
            Some(refusal @ (Refusal::NoTls | Refusal::TooManyConnections)) => {
                HandshakeError::Refused(refusal)
            }
            _ => HandshakeError::Ended(DisconnectReason::NotTls),
        }
    }

    /// Gives the other side time to read the reason for a failed TLS handshake, and then returns the error.
    async fn fail_handshake(
        &self,
        error: io::Error,
        socket: HandshakeSocket,
        own: &LoadedFiles,
    ) -> TlsHandshakeError {
        let Some(mut socket) = socket.into_inner() else {
            return TlsHandshakeError::Failed(error.into());
        };

        let inner = error.get_ref();
        let is_tls = inner
            .is_some_and(|inner| inner.is::<rustls::Error>() || inner.is::<HandshakeTooLong>());
        if is_tls {
            let malformed = Refusal::Malformed {
                what: sanitize_text(&format!("TLS: {error}")),
            };
            let error = HandshakeError::from(attach_refusal(error, own));
            close_gracefully(&mut socket).await;
            return TlsHandshakeError::Failed(match error {
                HandshakeError::Ended(DisconnectReason::Io(_)) => {
                    HandshakeError::Refused(malformed)
                }
                error => error,
            });
        }

        if inner.is_some_and(|inner| inner.is::<NotTls>()) {
            return TlsHandshakeError::Plaintext(socket);
        }
        TlsHandshakeError::Failed(error.into())
    }

    /// Returns the [`TrustCheck`] that verifies the peer's certificate again after a reload. `files` are the TLS files
    /// with which the connection has just completed its handshake.
    fn trust(&self, files: Arc<LoadedFiles>) -> TrustCheck {
        TrustCheck {
            tls: self.clone(),
            own_key: files.secrets().map(|it| it.presented.public.clone()),
            files,
            connected_at: problem::now(),
        }
    }

    fn loaded_files(&self) -> Arc<LoadedFiles> {
        let loaded = unpoisoned(self.0.loaded_files.read());
        Arc::clone(&loaded)
    }

    fn watch_state(&self) -> MutexGuard<'_, WatchState> {
        lock(&self.0.watch_state)
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tls")
            .field("source", &self.0.source)
            .finish_non_exhaustive()
    }
}

/// Verifies the peer's certificate on an established connection again whenever the TLS files have changed.
pub(crate) struct TrustCheck {
    tls: Tls,
    /// The most recent version of the TLS files against which the peer's certificate was verified.
    pub(crate) files: Arc<LoadedFiles>,
    /// The key of the secret that this node has presented on this connection.
    own_key: Option<PublicKey>,
    /// When the connection was established. Later certificate checks use this time, so the connection stays open if the
    /// peer's certificate expires.
    connected_at: UnixTime,
}

impl TrustCheck {
    /// Whether the other side has presented a certificate, and not the key of a secret.
    pub(crate) fn has_certificates(&self) -> bool {
        self.tls.has_certificates()
    }

    /// Fails if the current files do not accept `chain`, the certificates or the key of the other side. It also fails if
    /// this node's own secret for the connection was removed.
    pub(crate) fn check(&mut self, chain: Option<&[CertificateDer<'_>]>) -> io::Result<()> {
        let current = self.tls.loaded_files();
        if Arc::ptr_eq(&current, &self.files) {
            return Ok(());
        }

        let is_trusted = match chain {
            Some([leaf, rest @ ..]) => current
                .verifier
                .verify_client_cert(leaf, rest, self.connected_at)
                .is_ok(),
            _ => false,
        };
        if let Some(secrets) = current.secrets() {
            let has_own_key = self
                .own_key
                .as_ref()
                .is_some_and(|key| secrets.public_keys().contains(key));
            if !is_trusted || !has_own_key {
                return Err(io::Error::other(
                    "it used a cluster secret that has since been removed",
                ));
            }
        } else if !is_trusted {
            return Err(io::Error::other(
                "the certificate that the other node used for it is from a CA that is no longer in the CA file",
            ));
        }

        self.files = current;
        Ok(())
    }
}

/// A name that a certificate can contain: a DNS name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsName(ServerName<'static>);

/// The error for a string that is not a valid DNS name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a valid DNS name")]
pub struct TlsNameError(String);

impl TlsName {
    /// Parses a DNS name that a certificate is expected to contain.
    ///
    /// # Errors
    /// `name` is not a DNS name.
    pub fn new(name: impl Into<String>) -> Result<Self, TlsNameError> {
        let name = name.into();
        match ServerName::try_from(name.clone()) {
            Ok(dns @ ServerName::DnsName(_)) => Ok(Self(dns)),
            _ => Err(TlsNameError(name)),
        }
    }

    /// Returns the default name of `node`, see [`default_name`](Tls::default_name).
    #[must_use]
    pub fn of(node: NodeId) -> Self {
        match ServerName::try_from(Tls::default_name(node)) {
            Ok(name) => Self(name),
            Err(_) => unreachable!("node- and a number is a DNS name"),
        }
    }

    /// Returns a placeholder name, for calls where rustls requires a name that is never checked.
    fn placeholder() -> Self {
        Self::of(NodeId(0))
    }

    /// Checks whether the certificate of the other side contains this name.
    pub(crate) fn check(&self, certificate: Option<&CertificateDer<'_>>) -> Result<(), Refusal> {
        let refused = |problem| Refusal::Certificate {
            ours: false,
            problem,
        };

        let certificate = certificate.ok_or_else(|| refused(CertificateProblem::Missing))?;
        ParsedCertificate::try_from(certificate)
            .and_then(|certificate| rustls::client::verify_server_name(&certificate, &self.0))
            .map_err(|error| refused(CertificateProblem::from_tls_error(&error)))
    }
}

/// Why a TLS handshake did not result in a connection.
pub(crate) enum TlsHandshakeError {
    /// The other side does not use TLS. None of its data has been read from the socket.
    Plaintext(TcpStream),
    /// The peer uses TLS, but the handshake has failed.
    Failed(HandshakeError),
}
