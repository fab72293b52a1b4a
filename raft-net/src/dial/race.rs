//! Connecting to a name with several addresses, some of which may not respond ("Happy Eyeballs", RFC 8305).
//!
//! Invariants:
//! - Each address has its own timeout, and the next one is tried after [`ATTEMPT_DELAY`] at the latest. So an address
//!   that drops all packets only delays the connection.
//! - If a lookup takes longer than [`ATTEMPT_DELAY`], the addresses from the previous one are tried.
//! - Addresses at which a handshake has failed are tried last, because another program may listen there.
//! - The first connection is used. The other attempts end when the future is dropped.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};

use super::names::{LookupError, LookupResult, PendingLookup};
use crate::DialError;
use crate::util::lock;

/// The delay before the next address is tried in parallel: the "Connection Attempt Delay" that RFC 8305 recommends.
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// The maximum number of entries in [`FAILED_HANDSHAKES`].
const MAX_FAILED_ADDRESSES: usize = 256;

/// The addresses at which a handshake has failed, and when.
static FAILED_HANDSHAKES: Mutex<BTreeMap<SocketAddr, Instant>> = Mutex::new(BTreeMap::new());

fn failed_handshakes() -> MutexGuard<'static, BTreeMap<SocketAddr, Instant>> {
    lock(&FAILED_HANDSHAKES)
}

/// Remembers the result of a handshake, for the order in which addresses are tried.
pub(crate) fn record_handshake(address: SocketAddr, has_succeeded: bool) {
    let mut failed = failed_handshakes();
    if has_succeeded {
        failed.remove(&address);
        return;
    }

    if failed.len() >= MAX_FAILED_ADDRESSES
        && let Some((&oldest, _)) = failed.iter().min_by_key(|(_, at)| **at)
    {
        failed.remove(&oldest);
    }
    failed.insert(address, Instant::now());
}

/// The state of the attempts to connect to the addresses of one name.
struct ConnectAttempts {
    timeout: Duration,
    /// The addresses that were not tried yet.
    untried: VecDeque<SocketAddr>,
    /// The addresses that were tried, with the error if the attempt has failed.
    tried: Vec<(SocketAddr, Option<io::Error>)>,
}

/// Connects to `target` (`host:port`), whose lookup has already started. The timeout `limit` applies separately to the
/// lookup and to each address.
pub(crate) async fn connect(
    target: &str,
    mut lookup: PendingLookup,
    limit: Duration,
) -> Result<TcpStream, DialError> {
    let last_addresses = std::mem::take(&mut lookup.last_addresses);
    let mut race = ConnectAttempts {
        timeout: limit,
        untried: VecDeque::new(),
        tried: Vec::new(),
    };
    let mut attempts = FuturesUnordered::new();
    let began = Instant::now();
    let mut next_at = began;
    let mut found: Option<LookupResult> = None;
    let mut is_slow = false;

    loop {
        let has_nothing_to_try = attempts.is_empty() && race.untried.is_empty();
        if has_nothing_to_try && (found.is_some() || is_slow) {
            let found = found.unwrap_or_else(|| Err(LookupError::timed_out(target, limit)));
            return Err(race.into_error(target, found.err()));
        }

        let may_start = !race.untried.is_empty();
        let falls_back = !may_start && race.tried.is_empty() && !last_addresses.is_empty();
        tokio::select! {
            biased;
            Some((address, connected)) = attempts.next() => match connected {
                Ok(stream) => return Ok(stream),
                Err(error) => {
                    race.record_failure(address, error);
                    next_at = Instant::now();
                }
            },
            result = lookup.result(), if found.is_none() => {
                match &result {
                    Ok(addresses) => race.set_addresses(addresses),
                    Err(_) if race.tried.is_empty() => race.set_addresses(&last_addresses),
                    Err(_) => {}
                }
                found = Some(result);
            }
            () = sleep_until(next_at), if may_start => {
                if let Some(address) = race.untried.pop_front() {
                    race.tried.push((address, None));
                    attempts.push(try_connect(address, limit));
                    next_at = Instant::now() + ATTEMPT_DELAY;
                }
            }
            () = sleep_until(began + ATTEMPT_DELAY.min(limit)), if falls_back && found.is_none() => {
                race.set_addresses(&last_addresses);
            }
            () = sleep_until(began + limit), if found.is_none() && !is_slow => is_slow = true,
        }
    }
}

/// Tries to connect to an address.
async fn try_connect(address: SocketAddr, limit: Duration) -> (SocketAddr, io::Result<TcpStream>) {
    let connect = async {
        let socket = TcpStream::connect(address).await?;
        // If nothing listens on a local port, a socket can connect to itself, which would keep the port occupied.
        if socket.local_addr()? == socket.peer_addr()? {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }
        Ok(socket)
    };

    let connected = timeout(limit, connect)
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
    (address, connected)
}

impl ConnectAttempts {
    /// Queues the addresses that were not tried yet. Those at which a handshake has failed come last.
    fn set_addresses(&mut self, addresses: &[SocketAddr]) {
        let is_new = |address: &&SocketAddr| !self.tried.iter().any(|(tried, _)| tried == *address);
        let mut untried: Vec<_> = addresses.iter().filter(is_new).copied().collect();

        let failed = failed_handshakes();
        untried.sort_by_key(|address| failed.get(address).copied());
        self.untried = untried.into();
    }

    fn record_failure(&mut self, address: SocketAddr, error: io::Error) {
        if let Some((_, failure)) = self.tried.iter_mut().find(|(tried, _)| *tried == address) {
            *failure = Some(error);
        }
    }

    /// Builds the error that explains why all connection attempts failed.
    fn into_error(self, target: &str, lookup: Option<LookupError>) -> DialError {
        let address = target.to_owned();
        let mut failures: Vec<_> = self
            .tried
            .into_iter()
            .filter_map(|(at, why)| Some((at, why?)))
            .collect();
        // Sorting makes repeated errors identical, so that the log can suppress them.
        failures.sort_by_key(|(at, _)| *at);

        let all = |kind| failures.iter().all(|(_, error)| error.kind() == kind);
        let source = match (lookup, failures.len()) {
            (None, 0) => io::ErrorKind::NotFound.into(),
            (Some(error), 0) => error.into(),
            (None, _) if all(io::ErrorKind::TimedOut) => {
                return DialError::TimedOut {
                    address,
                    limit: self.timeout,
                };
            }
            (None, 1) => failures.remove(0).1,
            (lookup, _) => {
                // The peer's process is only known to be gone if all addresses refuse the connection.
                let kind = if all(io::ErrorKind::ConnectionRefused) {
                    io::ErrorKind::ConnectionRefused
                } else {
                    io::ErrorKind::Other
                };
                let texts: Vec<_> = failures
                    .iter()
                    .map(|(at, error)| format!("{at}: {error}"))
                    .chain(lookup.map(|error| error.to_string()))
                    .collect();
                io::Error::new(kind, texts.join("; "))
            }
        };

        DialError::Connect { address, source }
    }
}
