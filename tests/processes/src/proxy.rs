//! A TCP proxy from one process to another, which can be cut.
//!
//! While cut, it drops no bytes and closes no connections: data waits, as it does when a network link is down, and new
//! connections are accepted but receive nothing. When the proxy is restored, it closes all existing connections, and
//! both sides reconnect.

use std::io::{self, Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result};

use crate::free_ports;

/// How often a thread checks whether the proxy was cut or restored.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Accepts the connections from one process to another, and forwards their bytes in both directions.
#[derive(Debug)]
pub struct Proxy {
    state: Arc<ProxyState>,
    /// The address to connect to instead of that of the target process.
    pub address: SocketAddr,
}

#[derive(Debug)]
struct ProxyState {
    to: SocketAddr,
    cut: AtomicBool,
    /// The number of restores so server. A connection is closed when this changes.
    generation: AtomicU64,
    dropped: AtomicBool,
}

impl Proxy {
    /// Starts a proxy on a free loopback port that forwards connections to `to`.
    pub fn new(to: SocketAddr) -> Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports(1)?[0]));
        let listener = TcpListener::bind(address).with_context(|| format!("bind {address}"))?;
        let state = Arc::new(ProxyState {
            to,
            cut: AtomicBool::new(false),
            generation: AtomicU64::new(0),
            dropped: AtomicBool::new(false),
        });
        let accepting = Arc::clone(&state);
        thread::spawn(move || {
            for stream in listener.incoming() {
                if accepting.dropped.load(Ordering::Relaxed) {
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
    pub fn cut(&self) {
        self.state.cut.store(true, Ordering::Relaxed);
    }

    /// Lets new connections through, and closes the existing ones.
    pub fn restore(&self) {
        if self.state.cut.swap(false, Ordering::Relaxed) {
            self.state.generation.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.state.dropped.store(true, Ordering::Relaxed);
        // Wakes the accepting thread, so that it exits.
        let _ = TcpStream::connect_timeout(&self.address, Duration::from_secs(1));
    }
}

impl ProxyState {
    fn forward_connection(self: Arc<Self>, client: TcpStream) {
        let generation = self.generation.load(Ordering::Relaxed);
        while self.cut.load(Ordering::Relaxed) && !self.dropped.load(Ordering::Relaxed) {
            thread::sleep(POLL_INTERVAL);
        }
        if self.should_close(generation) {
            return;
        }
        let Ok(server) = TcpStream::connect_timeout(&self.to, Duration::from_secs(1)) else {
            return;
        };
        let (Ok(client_copy), Ok(server_copy)) = (client.try_clone(), server.try_clone()) else {
            return;
        };
        let state = Arc::clone(&self);
        let back = thread::spawn(move || state.copy_bytes(server_copy, client_copy, generation));
        self.copy_bytes(client, server, generation);
        // The thread cannot panic, and exits when its sockets are shut down.
        let _ = back.join();
    }

    fn should_close(&self, generation: u64) -> bool {
        self.dropped.load(Ordering::Relaxed)
            || self.generation.load(Ordering::Relaxed) != generation
    }

    /// Copies bytes in one direction until either side closes, and then shuts down both sockets.
    fn copy_bytes(&self, mut from: TcpStream, mut to: TcpStream, generation: u64) {
        let mut buffer = vec![0; 64 << 10];
        let _ = from.set_nodelay(true);
        let _ = from.set_read_timeout(Some(POLL_INTERVAL));
        while !self.should_close(generation) {
            if self.cut.load(Ordering::Relaxed) {
                thread::sleep(POLL_INTERVAL);
                continue;
            }
            match from.read(&mut buffer) {
                Ok(0) => break,
                Ok(len) => {
                    // Bytes that were read just before a cut must not be delivered during it.
                    while self.cut.load(Ordering::Relaxed) && !self.should_close(generation) {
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
    fn a_cut_proxy_delivers_nothing_and_closes_its_connections_when_it_is_restored() {
        let server = TcpListener::bind((Ipv4Addr::LOCALHOST, free_ports(1).unwrap()[0])).unwrap();
        let proxy = Proxy::new(server.local_addr().unwrap()).unwrap();
        let soon = Some(Duration::from_secs(5));
        let mut client = TcpStream::connect(proxy.address).unwrap();
        let (mut other, _) = server.accept().unwrap();
        client.write_all(b"one").unwrap();
        let mut read = [0; 3];
        other.set_read_timeout(soon).unwrap();
        other.read_exact(&mut read).unwrap();
        assert_eq!(&read, b"one");
        proxy.cut();
        client.write_all(b"two").unwrap();
        other
            .set_read_timeout(Some(Duration::from_millis(200)))
            .unwrap();
        assert!(other.read_exact(&mut read).is_err());
        proxy.restore();
        other.set_read_timeout(soon).unwrap();
        assert_eq!(other.read(&mut read).unwrap_or(0), 0);
        let mut client = TcpStream::connect(proxy.address).unwrap();
        let (mut other, _) = server.accept().unwrap();
        client.write_all(b"six").unwrap();
        other.set_read_timeout(soon).unwrap();
        other.read_exact(&mut read).unwrap();
        assert_eq!(&read, b"six");
    }
}
