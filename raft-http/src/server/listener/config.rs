//! The settings of a server.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use crate::server::access::{Access, Right};

/// The settings of a [`Server`](crate::Server). An address converts to the default settings.
///
/// Needs the feature `server`.
///
/// A server that other hosts can reach needs TLS and either tokens or a client CA, unless you declare the network
/// [trusted](Access::insecure).
///
/// ```
/// use raft_http::{Access, HttpConfig, Right};
///
/// # let token = String::new();
/// let config = HttpConfig::new("0.0.0.0:8001")
///     .tls("http.pem", "http.key")
///     .access(Access::new().token(token, [Right::Read, Right::Write]));
/// ```
#[derive(Clone, Debug)]
pub struct HttpConfig {
    pub(super) address: String,
    pub(crate) access: Access,
    pub(super) tls: Option<(PathBuf, PathBuf)>,
    pub(super) client_ca: Option<(PathBuf, Vec<Right>)>,
    /// A variable for the credentials that is set, but empty. The program can still supply credentials.
    pub(crate) empty_credential_variable: Option<&'static str>,
    /// The same for the certificate and its key.
    pub(crate) empty_tls_variable: Option<&'static str>,
    pub(super) max_connections: usize,
    pub(super) idle_timeout: Duration,
    pub(super) keep_alive: Duration,
    pub(super) threads: usize,
}

impl HttpConfig {
    /// Creates the default settings for a server that listens at `address` (`host:port`).
    #[must_use]
    pub fn new(address: impl Into<String>) -> Self {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        Self {
            address: address.into(),
            access: Access::new(),
            tls: None,
            client_ca: None,
            empty_credential_variable: None,
            empty_tls_variable: None,
            max_connections: 4096,
            idle_timeout: Duration::from_secs(10),
            keep_alive: Duration::from_secs(120),
            threads: (processors / 2).clamp(1, 8),
        }
    }

    /// Sets which clients the server accepts.
    #[must_use]
    pub fn access(mut self, access: Access) -> Self {
        self.access = access;
        self
    }

    /// Serves `https` (TLS 1.2 and 1.3) with a certificate chain and its key, both PEM files. If the files change, new
    /// connections use the new content, unless it is invalid or has expired. The server does not start if every user can
    /// read the key.
    #[must_use]
    pub fn tls(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.tls = Some((certificate.into(), key.into()));
        self
    }

    /// Gives `rights` to clients with a certificate from the CA in the PEM file `ca`. This needs [`tls`](Self::tls).
    ///
    /// The CA of the nodes is refused, because they accept every certificate of their CA as that of a peer.
    #[must_use]
    pub fn client_ca(
        mut self,
        ca: impl Into<PathBuf>,
        rights: impl IntoIterator<Item = Right>,
    ) -> Self {
        self.client_ca = Some((ca.into(), rights.into_iter().collect()));
        self
    }

    /// Sets the maximum number of connections. The default is 4,096. The server leaves a part of the process's limit of open
    /// files to the node: a limit of 1,024 allows 320 connections, and one of 6,144 allows 4,096.
    ///
    /// At the limit, a new connection replaces the one that has been idle longest. If no connection is idle, the new
    /// connection can make one request. Commands, queries and the log then answer `busy`, while health checks, metrics
    /// and administration work. The node then has the warning `TooManyConnections`.
    #[must_use]
    pub fn max_connections(mut self, count: usize) -> Self {
        self.max_connections = count;
        self
    }

    /// Sets how long a client may take to send the headers of a request, and how long it may read nothing of a response.
    /// The connection is then closed. The default is 10 s. This also sets [`keep_alive`](Self::keep_alive).
    #[must_use]
    pub fn idle_timeout(mut self, timeout: Duration) -> Self {
        self.idle_timeout = timeout;
        self.keep_alive = timeout;
        self
    }

    /// Sets how long a connection stays open between two requests, from a second to a day. The default is 120 s. Use a
    /// longer time than your clients and load balancers do. A request that is sent just as the server closes the
    /// connection has an unknown outcome.
    #[must_use]
    pub fn keep_alive(mut self, time: Duration) -> Self {
        self.keep_alive = time.clamp(Duration::from_secs(1), Duration::from_hours(24));
        self
    }

    /// Sets the number of the server's threads. The default is half the number of processors, but at most 8.
    #[must_use]
    pub fn threads(mut self, count: usize) -> Self {
        self.threads = count.max(1);
        self
    }
}

impl From<&str> for HttpConfig {
    fn from(address: &str) -> Self {
        Self::new(address)
    }
}

impl From<String> for HttpConfig {
    fn from(address: String) -> Self {
        Self::new(address)
    }
}

impl From<SocketAddr> for HttpConfig {
    fn from(address: SocketAddr) -> Self {
        Self::new(address.to_string())
    }
}
