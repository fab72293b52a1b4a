//! Connecting to an address, and the dialling node's side of the handshake.
//!
//! Invariant: connecting and the handshake each have a timeout, and release their socket when they fail.
//!
//! | module | content |
//! |---|---|
//! | `address` | typical mistakes in addresses |
//! | `names` | looking up the addresses of a name |
//! | `race` | connecting to the first of several addresses that responds |

mod address;
pub(crate) mod names;
mod race;
#[cfg(feature = "slow-names")]
pub(crate) mod slow_names;

use std::net::SocketAddr;
use std::time::Duration;

use raft_core::NodeId;
use tokio::time::timeout;

use crate::handshake::{HandshakeError, read_welcome, send_confirm, while_connected, write_frame};
use crate::local::{Purpose, Registration, Side};
use crate::transport::close::CloseHandle;
use crate::transport::in_process::{self, is_within_process};
use crate::transport::socket::configure_socket;
use crate::transport::stream::Stream;
use crate::{DialError, DisconnectReason, FrameDecoder, Limits, LocalNode, PeerHello, Refusal};
use names::{PendingLookup, Resolver};
use race::{connect, record_handshake};

pub use address::{AddressProblem, is_unexpected_loopback};
pub use names::LookupError;

/// Resolves `address` (`host:port`) to socket addresses. If the lookup fails or takes longer than `limit`, returns the
/// result of the last successful lookup.
///
/// A slow lookup continues on its own thread, and the next call for the same address uses its result.
///
/// # Errors
/// `address` is invalid, or its name cannot be looked up, or there is no result in time.
pub async fn look_up(address: &str, limit: Duration) -> Result<Vec<SocketAddr>, LookupError> {
    let mut lookup = start_lookup(address);
    let found = timeout(limit, lookup.result()).await;
    match found.unwrap_or_else(|_| Err(LookupError::timed_out(address, limit))) {
        Err(_) if !lookup.last_addresses.is_empty() => Ok(lookup.last_addresses),
        found => found,
    }
}

/// Resolves `address` to a list of addresses, so that the caller can try each one separately.
pub(crate) async fn resolve(address: &str, limits: &Limits) -> Result<Vec<String>, DialError> {
    if is_within_process(address) {
        return Ok(vec![address.to_owned()]);
    }

    let found = look_up(address, limits.connect_timeout)
        .await
        .map_err(|error| DialError::Connect {
            address: address.to_owned(),
            source: error.into(),
        })?;
    Ok(found.iter().map(ToString::to_string).collect())
}

/// Resolves `address`, and connects to the first resolved address that responds.
pub(crate) async fn dial(address: &str, limits: &Limits) -> Result<Stream, DialError> {
    let failed = |source| DialError::Connect {
        address: address.to_owned(),
        source,
    };

    let limit = limits.connect_timeout;
    let stream = if is_within_process(address) {
        let pipe = timeout(limit, in_process::connect(address))
            .await
            .map_err(|_| DialError::TimedOut {
                address: address.to_owned(),
                limit,
            })?;
        Stream::InProcess(pipe.map_err(failed)?)
    } else {
        Stream::Plain(connect(address, start_lookup(address), limit).await?)
    };

    configure_socket(&stream, limits).map_err(failed)?;
    Ok(stream)
}

/// Starts the lookup of `address`.
fn start_lookup(address: &str) -> PendingLookup {
    #[cfg(test)]
    let address = &crate::tests::address_of(address);
    Resolver::system().start_lookup(address)
}

/// Why an attempt to connect has failed, or an established connection has ended.
#[derive(Debug)]
pub(crate) enum ConnectionError {
    Unreachable(DialError),
    Refused(Refusal),
    Lost(DisconnectReason),
}

/// A connection to a peer, after its handshake.
pub(crate) struct Connection {
    pub(crate) stream: Stream,
    pub(crate) decoder: FrameDecoder,
    pub(crate) registration: Registration,
    pub(crate) hello: PeerHello,
}

/// Connects to `peer` at `address`, and completes the handshake, with TLS if this node uses it.
pub(crate) async fn connect_peer(
    peer: NodeId,
    address: &str,
    purpose: Purpose,
    local: &LocalNode,
    limits: &Limits,
    closer: &CloseHandle,
) -> Result<Connection, ConnectionError> {
    let mut stream = closer
        .run(local.dialling(dial(address, limits)))
        .await
        .map_err(ConnectionError::Lost)?
        .map_err(ConnectionError::Unreachable)?;
    let remote = match &stream {
        Stream::Plain(socket) => socket.peer_addr().ok(),
        _ => None,
    };

    let handshake = async {
        let mut decoder = FrameDecoder::for_handshake(limits);
        if let Some(tls) = local.tls() {
            let name = local.tls_name(peer);
            stream = tls.connect(name, stream, &mut decoder).await?;
        }

        let hello = local.handshake_info(peer).encode(purpose.hello(), limits);
        write_frame(&mut stream, hello).await?;
        let theirs = read_welcome(&mut stream, &mut decoder).await?;

        // Any user can listen at the port of a node that is down. A socket has an owner only once it is accepted, which
        // the welcome shows.
        if let Some(check) = local.owner_check() {
            check.check_node(&stream)?;
        }
        send_confirm(&mut stream, theirs.extra.nonce, limits).await?;

        let side = Side::Dialled(peer);
        let check = local.refuse_copy(side, &theirs, limits);
        let checked = while_connected(&mut stream, &mut decoder, check).await?;

        let certificate = stream.peer_certificate();
        match checked.and_then(|()| local.register(side, purpose, &theirs, certificate, closer)) {
            Ok(registration) => Ok(Connection {
                stream,
                decoder,
                registration,
                hello: theirs.to_peer_hello(),
            }),
            Err(refusal) => {
                // If the refusal cannot be sent, the other node only sees a closed connection.
                let refuse = refusal.without_secrets().encode(limits);
                let _ = write_frame(&mut stream, refuse).await;
                Err(HandshakeError::Refused(refusal))
            }
        }
    };

    let failed = |error: HandshakeError| match error.into_refusal() {
        Ok(refusal) => ConnectionError::Refused(refusal),
        Err(source) => ConnectionError::Unreachable(DialError::Handshake {
            address: address.to_owned(),
            source,
        }),
    };

    let limit = limits.handshake_timeout;
    let result = match closer.run(timeout(limit, handshake)).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(HandshakeError::Ended(DisconnectReason::Stalled(limit))),
        Err(reason) => return Err(failed(HandshakeError::Ended(reason))),
    };

    if let Some(remote) = remote {
        record_handshake(remote, result.is_ok());
    }
    result.map_err(failed)
}
