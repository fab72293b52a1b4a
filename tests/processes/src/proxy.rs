//! A TCP proxy from one process to another, which can be blocked to simulate a partition.
//!
//! While blocked, the proxy drops no bytes and closes no connections: data waits, as it does when a network link is
//! down, and new connections are accepted but receive nothing. When the proxy is restored, it closes all existing
//! connections, and both sides reconnect.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};
use test_support::free_ports;

/// How often a thread checks whether the proxy was blocked or restored.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Accepts the connections from one process to another, and forwards their bytes in both directions.
#[derive(Debug)]
pub struct Proxy {
    state: Arc<ProxyState>,
    /// The proxy's address, which clients use instead of the address of the target process.
    pub address: SocketAddr,
}

#[derive(Debug)]
struct ProxyState {
    target_address: SocketAddr,
    is_blocked: AtomicBool,
    /// The number of times the proxy has been restored. A connection is closed when this number changes.
    restore_count: AtomicU64,
    is_dropped: AtomicBool,
}

impl Proxy {
    /// Starts a proxy on a free loopback port that forwards connections to `to`.
    pub fn new(to: SocketAddr) -> Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports(1)?[0]));
        let listener = TcpListener::bind(address).with_context(|| format!("bind {address}"))?;
        let state = Arc::new(ProxyState {
            target_address: to,
            is_blocked: AtomicBool::new(false),
            restore_count: AtomicU64::new(0),
            is_dropped: AtomicBool::new(false),
        });
        let accepting = Arc::clone(&state);
        thread::spawn(move || {
            for stream in listener.incoming() {
                if accepting.is_dropped.load(Ordering::Relaxed) {
                    return;
                }
                let Ok(stream) = stream else { continue };
                let state = Arc::clone(&accepting);
                thread::spawn(move || state.forward_connection(stream));
            }
        });
        Ok(Self { state, address })
    }

    /// Stops all traffic.
    pub fn block(&self) {
        self.state.is_blocked.store(true, Ordering::Relaxed);
    }

    /// Lets new connections through, and closes the existing ones.
    pub fn restore(&self) {
        if self.state.is_blocked.swap(false, Ordering::Relaxed) {
            self.state.restore_count.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.state.is_dropped.store(true, Ordering::Relaxed);
        // Connect once to wake the thread that accepts connections, so that the thread exits.
        let _ = TcpStream::connect_timeout(&self.address, Duration::from_secs(1));
    }
}

impl ProxyState {
    fn forward_connection(self: Arc<Self>, client: TcpStream) {
        let generation = self.restore_count.load(Ordering::Relaxed);
        while self.is_blocked.load(Ordering::Relaxed) && !self.is_dropped.load(Ordering::Relaxed) {
            thread::sleep(POLL_INTERVAL);
        }
        if self.should_close(generation) {
            return;
        }
        let Ok(server) = TcpStream::connect_timeout(&self.target_address, Duration::from_secs(1))
        else {
            return;
        };
        let Ok(client_copy) = client.try_clone() else {
            return;
        };
        let Ok(server_copy) = server.try_clone() else {
            return;
        };
        let state = Arc::clone(&self);
        let back = thread::spawn(move || state.copy_bytes(server_copy, client_copy, generation));
        self.copy_bytes(client, server, generation);
        // The thread cannot panic, and exits when its sockets are shut down.
        let _ = back.join();
    }

    fn should_close(&self, generation: u64) -> bool {
        self.is_dropped.load(Ordering::Relaxed)
            || self.restore_count.load(Ordering::Relaxed) != generation
    }

    /// Copies bytes in one direction until either side closes, and then shuts down both sockets.
    fn copy_bytes(&self, mut from: TcpStream, mut to: TcpStream, generation: u64) {
        let mut buffer = vec![0; 64 << 10];
        let _ = from.set_nodelay(true);
        let _ = from.set_read_timeout(Some(POLL_INTERVAL));

        while !self.should_close(generation) {
            if self.is_blocked.load(Ordering::Relaxed) {
                thread::sleep(POLL_INTERVAL);
                continue;
            }
            match from.read(&mut buffer) {
                Ok(0) => break,
                Ok(len) => {
                    // Bytes that were read just before the proxy was blocked must not be delivered while it is blocked.
                    while self.is_blocked.load(Ordering::Relaxed) && !self.should_close(generation)
                    {
                        thread::sleep(POLL_INTERVAL);
                    }
                    if self.should_close(generation) || to.write_all(&buffer[..len]).is_err() {
                        break;
                    }
                }
                Err(error)
                    if matches!(
                        error.kind(),
                        io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut
                    ) => {}
                Err(_) => break,
            }
        }

        let _ = from.shutdown(Shutdown::Both);
        let _ = to.shutdown(Shutdown::Both);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocked_proxy_delivers_nothing_until_restored() {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, free_ports(1).unwrap()[0])).unwrap();
        let proxy = Proxy::new(server.local_addr().unwrap()).unwrap();
        let soon = Some(Duration::from_secs(60));

        let mut client = TcpStream::connect(proxy.address).unwrap();
        let (mut other, _) = server.accept().unwrap();
        client.write_all(b"one").unwrap();
        let mut read = [0; 3];
        other.set_read_timeout(soon).unwrap();
        other.read_exact(&mut read).unwrap();
        assert_eq!(&read, b"one");

        proxy.block();
        client.write_all(b"two").unwrap();
        other
            .set_read_timeout(Some(Duration::from_millis(200)))
            .unwrap();
        assert!(other.read_exact(&mut read).is_err());

        other.set_read_timeout(soon).unwrap();
        proxy.restore();
        assert_eq!(other.read(&mut read).unwrap_or(0), 0);

        let mut client = TcpStream::connect(proxy.address).unwrap();
        let (mut other, _) = server.accept().unwrap();
        client.write_all(b"six").unwrap();
        other.set_read_timeout(soon).unwrap();
        other.read_exact(&mut read).unwrap();
        assert_eq!(&read, b"six");
    }
}
