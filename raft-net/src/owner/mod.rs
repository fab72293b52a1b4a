//! Checks which user is at the other end of a connection.
//!
//! Every user of a machine can reach loopback. So a port without credentials serves only the user of this process and
//! root, who can read the data folder anyway.
//!
//! Invariants:
//! - One self-test decides whether the system names the owners of sockets. If it does, every doubt is a refusal.
//! - A check takes constant time, however many sockets the machine has.

#[cfg(target_os = "linux")]
mod sock_diag;

use std::io;
use std::net::SocketAddr;
use std::sync::OnceLock;

use tokio::net::TcpStream;

use crate::handshake::HandshakeError;
use crate::transport::stream::Stream;
use crate::{DisconnectReason, Refusal};
#[cfg(target_os = "linux")]
use sock_diag::SocketTable;

/// Why the other end of a connection is not trusted. The text continues a sentence that begins with that end.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Untrusted {
    /// Another user owns the socket. The value is the id of that user.
    #[error("runs as the user {0}")]
    OtherUser(u32),
    /// The socket is closed, and so has no owner.
    #[error("has closed its socket, so its user is unknown")]
    Closed,
    /// The system does not know the socket, for example because a virtual machine forwards the connection.
    #[error("has no socket on this machine, so its user is unknown")]
    Unknown,
}

/// Checks the owners of sockets.
#[derive(Clone, Copy, Debug)]
pub struct OwnerCheck(&'static SocketTable);

impl OwnerCheck {
    /// Returns the check, or `None` if the system does not name the owners of sockets. The first call runs the self-test,
    /// so make it before the first connection is accepted.
    #[must_use]
    pub fn if_supported() -> Option<Self> {
        static TABLE: OnceLock<Option<SocketTable>> = OnceLock::new();

        let table = TABLE.get_or_init(|| SocketTable::open().inspect_err(warn_unsupported).ok());
        table.as_ref().map(Self)
    }

    /// Checks that the user of this process, or root, owns the other end of `stream`, whose address is `remote`.
    ///
    /// # Errors
    /// Why that end is not trusted.
    pub fn check(self, stream: &TcpStream, remote: SocketAddr) -> Result<(), Untrusted> {
        self.0.check(stream, remote)
    }

    /// Checks the node at the other end of `stream`, which has sent a frame.
    pub(crate) fn check_node(self, stream: &Stream) -> Result<(), HandshakeError> {
        let Stream::Plain(socket) = stream else {
            return Ok(());
        };

        match self.check(socket, socket.peer_addr()?) {
            Ok(()) => Ok(()),
            // A node that stops closes its sockets, which is no reason for a warning.
            Err(Untrusted::Closed) => Err(HandshakeError::Ended(DisconnectReason::Closed)),
            Err(why) => Err(HandshakeError::Refused(Refusal::OtherUser {
                what: why.to_string(),
            })),
        }
    }
}

fn warn_unsupported(error: &io::Error) {
    tracing::warn!(
        "this system does not tell which user has opened a connection ({error}), so every user of this machine can read \
         and change all data through a port without credentials. On a shared machine, use a cluster secret and tokens"
    );
}

/// Only Linux names the owners of sockets.
#[cfg(not(target_os = "linux"))]
#[derive(Debug)]
enum SocketTable {}

#[cfg(not(target_os = "linux"))]
impl SocketTable {
    fn open() -> io::Result<Self> {
        Err(io::Error::other("only Linux does"))
    }

    fn check(&self, _: &TcpStream, _: SocketAddr) -> Result<(), Untrusted> {
        match *self {}
    }
}
