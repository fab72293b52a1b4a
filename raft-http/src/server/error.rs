//! Why a server does not start.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use crate::pem_files::FileError;

/// Why a server did not start.
///
/// Needs the feature `server`.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ServeError {
    /// The address is invalid or in use, or the server's threads cannot be started.
    #[error("cannot listen on {address:?} (host:port): {error}")]
    #[non_exhaustive]
    Listen {
        /// The configured address.
        address: String,
        /// The error of the operating system.
        error: io::Error,
    },
    /// Other hosts can reach the address, and the server lacks TLS or credentials.
    #[error(
        "other hosts can reach {0}, so the HTTP server needs TLS (--http-cert, --http-key) and credentials \
         (--http-tokens or --http-client-ca): set these, or declare the network trusted (--http-insecure). A program \
         without these flags uses `HttpConfig::tls` and `HttpConfig::access`"
    )]
    Unprotected(SocketAddr),
    /// A [`router`](crate::router) has no tokens, and is not declared [insecure](crate::Access::insecure).
    #[error(
        "a router cannot tell who its clients are, so all of them could read and change all data: give it tokens \
         (`Access::token`, `Access::token_file`). If your application checks every request itself, use `Access::insecure`"
    )]
    UnprotectedRouter,
    /// A variable is set but empty, so that the server would require no credentials, or serve other hosts without TLS. The
    /// value is its name.
    #[error(
        "{0} is set but empty, so the HTTP server would lack that protection: give it its value, or unset it"
    )]
    EmptyVariable(&'static str),
    /// A file with a certificate, a key or tokens cannot be used.
    #[error("cannot use {}: {why}", path.display())]
    #[non_exhaustive]
    File {
        /// The path of the file, or a placeholder if the setting may have a secret instead of a path.
        path: PathBuf,
        /// What is wrong with it.
        why: String,
    },
    /// A token is invalid. The value is its number, starting at 1.
    #[error("token {0} is invalid: it needs at least 16 printable ASCII characters, and no spaces")]
    Token(usize),
    /// The node cannot be attached. The text is the reason.
    #[error("cannot serve the node: {0}")]
    Node(String),
    /// An allowed origin is invalid.
    #[error(
        "the origin {0:?} must have the form https://HOST[:PORT], without a path or a wildcard"
    )]
    Origin(String),
    /// The server has settings, but no address.
    #[error(
        "--http is missing, but another --http-… flag or a RAFT_HTTP_… variable is set: add the address, or remove that setting"
    )]
    NoAddress,
}

impl ServeError {
    /// Whether the cause can end by itself. After a boot, a machine can get its address and its name late.
    #[doc(hidden)]
    #[must_use]
    pub fn is_temporary(&self) -> bool {
        let Self::Listen { error, .. } = self else {
            return false;
        };
        matches!(
            error.kind(),
            io::ErrorKind::AddrNotAvailable | io::ErrorKind::NotFound
        )
    }

    pub(super) fn file(path: impl Into<PathBuf>, why: impl ToString) -> Self {
        Self::File {
            path: path.into(),
            why: why.to_string(),
        }
    }
}

impl From<FileError> for ServeError {
    fn from(error: FileError) -> Self {
        Self::file(error.path, error.why)
    }
}
