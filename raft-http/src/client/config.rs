//! The settings of a client.

use std::path::PathBuf;
use std::time::Duration;

/// The settings of a [`Client`](super::Client).
///
/// Needs the feature `client`.
///
/// ```
/// use raft_http::{Client, ClientConfig};
///
/// # let token = "0123456789abcdef";
/// let config = ClientConfig::new(["127.0.0.1:8001", "http://127.0.0.1:8002/raft"]).token(token);
/// let client = Client::with_config(config)?;
/// # Ok::<(), raft_http::ClientError>(())
/// ```
#[derive(Clone)]
pub struct ClientConfig {
    pub(super) addresses: Vec<String>,
    pub(super) token: Option<String>,
    pub(super) ca: Option<PathBuf>,
    pub(super) certificate: Option<(PathBuf, PathBuf)>,
    pub(super) timeout: Duration,
    pub(super) attempt_timeout: Duration,
}

impl ClientConfig {
    /// Creates the default settings for the servers at `addresses`, which must belong to one cluster. An address has
    /// the form `[http://|https://]HOST[:PORT][/PREFIX]`. The default scheme is `https` if there is a [CA](Self::ca).
    #[must_use]
    pub fn new<A: ToString>(addresses: impl IntoIterator<Item = A>) -> Self {
        Self {
            addresses: addresses
                .into_iter()
                .map(|address| address.to_string())
                .collect(),
            token: None,
            ca: None,
            certificate: None,
            timeout: Duration::from_secs(30),
            attempt_timeout: Duration::from_secs(2),
        }
    }

    /// Sends `token` with each request. A byte order mark and white space around it, as in a file, are ignored.
    #[must_use]
    pub fn token(mut self, token: impl Into<String>) -> Self {
        self.token = Some(token.into());
        self
    }

    /// Trusts the servers whose certificates come from a CA in the PEM file `ca`. `https` needs this setting.
    ///
    /// Needs the feature `tls`.
    #[must_use]
    pub fn ca(mut self, ca: impl Into<PathBuf>) -> Self {
        self.ca = Some(ca.into());
        self
    }

    /// Identifies the client with a certificate chain and its key, both PEM files. This needs a [CA](Self::ca).
    ///
    /// Needs the feature `tls`.
    #[must_use]
    pub fn certificate(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.certificate = Some((certificate.into(), key.into()));
        self
    }

    /// Sets how long a call may take, with all its attempts. The default is 30 s.
    #[must_use]
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Sets how long a call waits for a node before it tries the next one. The time doubles whenever it runs out, so
    /// that a slow cluster can answer. The default is 2 s.
    #[must_use]
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = timeout.max(Duration::from_millis(1));
        self
    }
}

/// Shows neither the token nor the addresses, which could contain a password until they are checked.
impl std::fmt::Debug for ClientConfig {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClientConfig").finish_non_exhaustive()
    }
}
