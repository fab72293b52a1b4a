//! One server: its address, and the connections to it.
//!
//! Invariant: a connection is reused only after a complete response. Dropping a request closes its connection.

use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use http::Uri;
use http_body_util::Full;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::sleep;

use super::{ClientConfig, ClientError, lock};

/// Servers and proxies close a connection that stays unused. A request that is sent at that moment would have an unknown
/// effect.
const MAX_IDLE_TIME: Duration = Duration::from_secs(5);
/// How long a connection attempt runs alone before the next address of the name is tried as well (RFC 8305).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

pub(super) type Connection = SendRequest<Full<Bytes>>;

pub(super) struct Endpoint {
    /// The scheme, the authority and the prefix.
    pub(super) url: String,
    pub(super) authority: String,
    /// The start of every path, without a final slash.
    pub(super) prefix: String,
    host: String,
    port: u16,
    #[cfg(feature = "tls")]
    tls: Option<super::tls::Tls>,
    /// Unused connections with the time of their last response, oldest first.
    idle: Mutex<Vec<(Instant, Connection)>>,
    /// Until this time, each query has a request of its own.
    single_queries_until: Mutex<Option<Instant>>,
}

impl Endpoint {
    pub(super) fn new(address: &str, config: &ClientConfig) -> Result<Self, ClientError> {
        // This error does not quote the address, because these parts are where people put secrets.
        if address.contains(['@', '?', '#']) {
            return Err(ClientError::permanent(
                "an address must not contain `@`, `?` or `#`",
            ));
        }

        let invalid =
            |why| ClientError::permanent(format_args!("cannot use the address {address:?}: {why}"));
        let malformed = || invalid("it must have the form [http://|https://]HOST[:PORT][/PREFIX]");

        let default_scheme = if config.ca.is_some() { "https" } else { "http" };
        let (scheme, rest) = address
            .split_once("://")
            .unwrap_or((default_scheme, address));
        let uri: Uri = format!("{scheme}://{rest}")
            .parse()
            .map_err(|_| malformed())?;

        let (scheme, default_port) = match uri.scheme_str() {
            Some("http") => ("http", 80),
            Some("https") => ("https", 443),
            _ => return Err(malformed()),
        };
        let authority = uri
            .authority()
            .filter(|authority| !authority.host().is_empty())
            .ok_or_else(malformed)?;
        let port = match authority.port_u16() {
            None if authority.as_str() == authority.host() => Some(default_port),
            port => port,
        };

        let is_https = scheme == "https";
        if is_https && !cfg!(feature = "tls") {
            return Err(invalid("https needs the feature `tls` of raft-http"));
        }
        if is_https && config.ca.is_none() {
            return Err(invalid("https needs the file of a CA"));
        }

        let ca = if is_https { config.ca.as_deref() } else { None };
        if ca.is_none() && config.certificate.is_some() {
            return Err(invalid(
                "a client certificate needs https and the file of a CA",
            ));
        }

        let prefix = uri.path().trim_end_matches('/').to_owned();
        Ok(Self {
            url: format!("{scheme}://{authority}{prefix}"),
            authority: authority.to_string(),
            prefix,
            host: authority.host().trim_matches(['[', ']']).to_owned(),
            port: port.ok_or_else(malformed)?,
            #[cfg(feature = "tls")]
            tls: ca.map(|ca| super::tls::Tls::load(ca, config)).transpose()?,
            idle: Mutex::default(),
            single_queries_until: Mutex::default(),
        })
    }

    /// Returns an unused connection, or else a new one.
    pub(super) async fn connect(&self) -> io::Result<Connection> {
        while let Some(mut connection) = self.take_idle() {
            if connection.ready().await.is_ok() {
                return Ok(connection);
            }
        }

        let stream = connect_to_any(lookup_host((self.host.as_str(), self.port)).await?).await?;
        let _ = stream.set_nodelay(true);
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            return handshake(Box::pin(tls.connect(&self.host, stream)).await?).await;
        }
        handshake(stream).await
    }

    fn take_idle(&self) -> Option<Connection> {
        let mut idle = lock(&self.idle);
        let expired = idle.partition_point(|(since, _)| since.elapsed() > MAX_IDLE_TIME);
        idle.drain(..expired);
        idle.pop().map(|(_, connection)| connection)
    }

    pub(super) fn release(&self, connection: Connection) {
        lock(&self.idle).push((Instant::now(), connection));
    }

    pub(super) fn may_merge_queries(&self) -> bool {
        lock(&self.single_queries_until).is_none_or(|until| Instant::now() >= until)
    }

    pub(super) fn stop_merging_queries(&self, pause: Duration) {
        *lock(&self.single_queries_until) = Some(Instant::now() + pause);
    }

    /// Describes a failure of a connection. The text of hyper's errors does not include their cause.
    pub(super) fn describe(&self, what: &str, error: &(dyn Error + 'static)) -> String {
        let cause = std::iter::successors(Some(error), |&error| error.source()).last();
        format!("{}: {what}: {}", self.url, cause.unwrap_or(error))
    }
}

/// Connects to the first address that accepts, or returns the last error. A slow address does not hold up the others:
/// `localhost` has two addresses, and Windows reports a refusal only after about 2 s.
async fn connect_to_any(addresses: impl Iterator<Item = SocketAddr>) -> io::Result<TcpStream> {
    let mut addresses = addresses.peekable();
    let mut attempts = FuturesUnordered::new();
    let mut last_error = io::Error::other("the name has no address");

    loop {
        if let Some(address) = addresses.next() {
            attempts.push(TcpStream::connect(address));
        }

        tokio::select! {
            attempt = attempts.next() => match attempt {
                Some(Ok(stream)) => return Ok(stream),
                Some(Err(error)) => last_error = error,
                None => return Err(last_error),
            },
            () = sleep(ATTEMPT_DELAY), if addresses.peek().is_some() => {}
        }
    }
}

async fn handshake(
    stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
) -> io::Result<Connection> {
    let (connection, task) = http1::handshake(TokioIo::new(stream))
        .await
        .map_err(io::Error::other)?;
    tokio::spawn(task);
    Ok(connection)
}

#[cfg(test)]
mod tests {
    use tokio::net::{TcpListener, TcpSocket};
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn an_address_that_does_not_answer_does_not_hold_up_the_next() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let full = socket.listen(1).unwrap();
        let silent = full.local_addr().unwrap();

        // Once its backlog is full, a listener no longer answers.
        let mut backlog = Vec::new();
        for _ in 0..8 {
            backlog.push(timeout(ATTEMPT_DELAY / 2, TcpStream::connect(silent)).await);
        }

        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let open = listener.local_addr().unwrap();
        let connecting = timeout(
            Duration::from_secs(20),
            connect_to_any([silent, open].into_iter()),
        );
        assert_eq!(
            connecting.await.unwrap().unwrap().peer_addr().unwrap(),
            open
        );
    }
}
