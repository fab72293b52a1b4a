//! The listening sockets of a node: one for each address of the name on which it listens.
//!
//! Invariants:
//! - A node listens on all addresses of a name that this host has, or on none.
//! - Connections are accepted from all sockets in turn.
//! - When the last handle of the sockets is dropped, their addresses are free. On Linux, that holds even if a child
//!   process shares them.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::net::{Shutdown, SocketAddr, TcpListener};
use std::sync::Arc;
use std::task::Poll;

use socket2::Socket;
use tokio::net::TcpStream;

use crate::AddressProblem;
use crate::dial::names::Resolver;
use crate::platform::{EAFNOSUPPORT, duplicate, listen};

/// The maximum number of attempts to find a free port. With port 0, the operating system chooses a port for the first
/// address. If that port is in use at another address, binding starts again with a new port.
const MAX_BIND_ATTEMPTS: usize = 8;

/// One or more listening sockets that are not registered with a runtime yet.
#[derive(Debug)]
pub(crate) struct Sockets {
    sockets: Vec<TcpListener>,
    guard: Arc<ListenGuard>,
}

/// Makes sockets stop listening when it is dropped.
///
/// Closing them is not enough. A process that another thread is starting shares all sockets until it runs its program,
/// and a node that restarts meanwhile would find its address in use.
#[derive(Debug)]
struct ListenGuard(Vec<Socket>);

impl Drop for ListenGuard {
    fn drop(&mut self) {
        for socket in &self.0 {
            // Only Linux is known to support this for a listening socket. Other systems can return an error.
            let _ = socket.shutdown(Shutdown::Read);
        }
    }
}

/// Returns a second handle of each socket.
fn duplicate_all<S: From<Socket>>(sockets: &[TcpListener]) -> io::Result<Vec<S>> {
    sockets
        .iter()
        .map(|socket| duplicate(socket.into()))
        .collect()
}

/// The host name resolves to an address at which other nodes cannot reach this node.
#[derive(Debug, thiserror::Error)]
#[error("its host name resolves to {address}, which {problem}: correct the DNS or hosts entry")]
struct UnusableAddress {
    address: SocketAddr,
    problem: AddressProblem,
}

impl Sockets {
    /// Listens on `address` (`host:port`). If the host is a name, this blocks while resolving it.
    pub(crate) fn bind(address: &str, names: &Resolver) -> io::Result<Self> {
        let addresses = names.look_up(address)?;

        let is_name = address.parse::<SocketAddr>().is_err();
        if is_name {
            for &address in &addresses {
                if let Some(problem) = AddressProblem::check_ip(address.ip()) {
                    return Err(io::Error::new(
                        io::ErrorKind::InvalidInput,
                        UnusableAddress { address, problem },
                    ));
                }
            }
        }

        let has_port_zero = addresses.iter().any(|address| address.port() == 0);
        for _ in 1..MAX_BIND_ATTEMPTS {
            match Self::bind_all(&addresses) {
                Err(error) if has_port_zero && error.kind() == io::ErrorKind::AddrInUse => {}
                bound => return bound,
            }
        }
        Self::bind_all(&addresses)
    }

    fn bind_all(addresses: &[SocketAddr]) -> io::Result<Self> {
        let mut sockets: Vec<TcpListener> = Vec::new();
        let mut not_local = None;
        for address in addresses {
            let mut address = *address;
            if address.port() == 0
                && let Some(first) = sockets.first()
            {
                address.set_port(first.local_addr()?.port());
            }

            match listen(address) {
                Ok(socket) => {
                    socket.set_nonblocking(true)?;
                    sockets.push(socket);
                }
                Err(error) if is_address_unavailable(&error) => {
                    tracing::debug!(%address, %error, "not an address of this host");
                    not_local = Some(error);
                }
                Err(error) => return Err(error),
            }
        }

        if sockets.is_empty() {
            return Err(not_local.unwrap_or_else(|| io::ErrorKind::NotFound.into()));
        }

        let guard = Arc::new(ListenGuard(duplicate_all(&sockets)?));
        Ok(Self { sockets, guard })
    }

    /// Returns the address of one of the sockets, preferring an address that other hosts can reach.
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        let mut addresses = Vec::new();
        for socket in &self.sockets {
            addresses.push(socket.local_addr()?);
        }

        let open = addresses
            .iter()
            .find(|at| !at.ip().to_canonical().is_loopback());
        open.or(addresses.first())
            .copied()
            .ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub(crate) fn try_clone(&self) -> io::Result<Self> {
        Ok(Self {
            sockets: duplicate_all(&self.sockets)?,
            guard: Arc::clone(&self.guard),
        })
    }

    /// Adds the sockets to the runtime of this thread.
    pub(crate) fn register(self) -> io::Result<RegisteredSockets> {
        let sockets = self
            .sockets
            .into_iter()
            .map(tokio::net::TcpListener::from_std)
            .collect::<io::Result<_>>()?;
        Ok(RegisteredSockets {
            sockets,
            next_socket_index: Cell::new(0),
            _guard: self.guard,
        })
    }
}

/// Whether the error means that this host does not have the address.
fn is_address_unavailable(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::AddrNotAvailable || error.raw_os_error() == Some(EAFNOSUPPORT)
}

/// Listening sockets that are registered with a runtime, and can accept connections.
#[derive(Debug)]
pub(crate) struct RegisteredSockets {
    sockets: Vec<tokio::net::TcpListener>,
    /// The index of the socket that is polled first.
    next_socket_index: Cell<usize>,
    _guard: Arc<ListenGuard>,
}

impl RegisteredSockets {
    /// Waits for the next connection. If the future is dropped, no connection is lost.
    pub(crate) async fn accept(&self) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|cx| {
            let len = self.sockets.len();
            for offset in 0..len {
                let at = (self.next_socket_index.get() + offset) % len;
                if let Poll::Ready(accepted) = self.sockets[at].poll_accept(cx) {
                    self.next_socket_index.set(at + 1);
                    return Poll::Ready(accepted);
                }
            }
            Poll::Pending
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpStream as Client;

    use super::*;

    fn fixed_resolver(addresses: &[&str]) -> Resolver {
        let addresses: Vec<_> = addresses.iter().map(|at| at.parse().unwrap()).collect();
        Resolver::new(move |_| Ok(addresses.clone()))
    }

    #[actix_rt::test]
    #[cfg_attr(target_os = "macos", ignore = "macOS has no address 127.0.0.2")]
    async fn a_node_listens_on_all_addresses_of_a_name() {
        let names = fixed_resolver(&["127.0.0.1:0", "127.0.0.2:0", "127.0.0.3:0"]);
        let sockets = Sockets::bind("three.example:0", &names).unwrap();
        let port = sockets.local_addr().unwrap().port();
        let open = sockets.register().unwrap();
        for last in [3, 1, 2] {
            let client = Client::connect(SocketAddr::from(([127, 0, 0, last], port))).unwrap();
            let (_, remote) = open.accept().await.unwrap();
            assert_eq!(remote, client.local_addr().unwrap());
        }
    }

    #[test]
    #[cfg_attr(target_os = "macos", ignore = "macOS has no address 127.0.0.2")]
    fn an_address_in_use_is_an_error_even_if_others_are_free() {
        let used = TcpListener::bind("127.0.0.2:0").unwrap();
        let port = used.local_addr().unwrap().port();
        let names = fixed_resolver(&[&format!("127.0.0.1:{port}"), &format!("127.0.0.2:{port}")]);
        let error = Sockets::bind("two.example:1", &names).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
    }

    #[actix_rt::test]
    #[cfg(target_os = "linux")]
    async fn the_last_handle_frees_the_address_although_another_process_shares_the_socket() {
        let first = Sockets::bind(&test_support::free_address(), &Resolver::system()).unwrap();
        let address = first.local_addr().unwrap();
        let _inherited = first.sockets[0].try_clone().unwrap();
        let last = first.try_clone().unwrap().register().unwrap();

        drop(first);
        let client = Client::connect(address).unwrap();
        let (_, remote) = last.accept().await.unwrap();
        assert_eq!(remote, client.local_addr().unwrap());

        drop(last);
        TcpListener::bind(address).unwrap();
    }

    #[test]
    fn addresses_of_other_hosts_are_ignored() {
        let names = fixed_resolver(&["[::2]:0", "127.0.0.1:0"]);
        let sockets = Sockets::bind("two.example:0", &names).unwrap();
        assert!(sockets.local_addr().unwrap().ip().is_loopback());
        let error = Sockets::bind("one.example:0", &fixed_resolver(&["[::2]:0"])).unwrap_err();
        assert!(is_address_unavailable(&error), "{error}");
    }

    #[test]
    fn names_that_resolve_to_a_wildcard_address_are_rejected() {
        let names = fixed_resolver(&["0.0.0.0:0"]);
        let error = Sockets::bind("any.example:0", &names).unwrap_err();
        assert!(
            error
                .to_string()
                .starts_with("its host name resolves to 0.0.0.0:0")
        );
        let sockets = Sockets::bind("0.0.0.0:0", &names).unwrap();
        assert!(sockets.local_addr().unwrap().ip().is_unspecified());
    }
}
