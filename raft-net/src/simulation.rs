//! Handshakes without sockets, for the simulation in `tests/nodes`. This module is not part of the supported API.

use futures_util::FutureExt;
use raft_core::NodeId;
use tokio_util::sync::CancellationToken;

use crate::local::{Purpose, Registration, Side};
use crate::transport::close::CloseHandle;
use crate::{LocalNode, PeerHello, Refusal};

/// One end of a connection. It is registered until it is dropped.
#[derive(Debug)]
pub struct End {
    /// The information about itself that the other node sent in the handshake.
    pub hello: PeerHello,
    closer: CloseHandle,
    _registration: Registration,
}

impl End {
    /// Whether this node has closed the connection because its handshake would no longer be accepted.
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.closer.closed().now_or_never().is_some()
    }
}

/// Runs a handshake in which `from` connects to `to` and expects it to have the id `peer`. Returns the accepting end of
/// the connection, and either the connecting end or the reason why `from` refused.
///
/// # Errors
/// `to` has refused the connection.
pub fn handshake(
    from: &LocalNode,
    peer: NodeId,
    to: &LocalNode,
) -> Result<(End, Result<End, Refusal>), Refusal> {
    let register = |local: &LocalNode, side, theirs| {
        let closer = CloseHandle::child_of(&CancellationToken::new());
        Ok(End {
            _registration: local.register(side, Purpose::Main, theirs, None, &closer)?,
            hello: theirs.to_peer_hello(),
            closer,
        })
    };

    let hello = from.handshake_info(peer);
    let welcome = to.handshake_info(from.node());
    let accepted = register(to, Side::Accepted, &hello)?;
    Ok((accepted, register(from, Side::Dialled(peer), &welcome)))
}
