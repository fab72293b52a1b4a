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

/// How often a thread looks whether the proxy was cut or restored.
const INTERVAL: Duration = Duration::from_millis(20);

/// Takes the connections that one process dials to another. Their bytes go both ways.
#[derive(Debug)]
pub struct Proxy {
    state: Arc<State>,
    /// The address to dial in place of the other process's.
    pub address: SocketAddr,
}

#[derive(Debug)]
struct State {
    to: SocketAddr,
    cut: AtomicBool,
    /// How often it was restored. A connection that was made before the last time is closed.
    restored: AtomicU64,
    gone: AtomicBool,
}

impl Proxy {
    /// A proxy on a free port of loopback, for connections to `to`.
    pub fn new(to: SocketAddr) -> Result<Self> {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports(1)?[0]));
        let listener = TcpListener::bind(address).with_context(|| format!("bind {address}"))?;
        let state = Arc::new(State {
            to,
            cut: AtomicBool::new(false),
            restored: AtomicU64::new(0),
            gone: AtomicBool::new(false),
        });
        let accepting = Arc::clone(&state);
        thread::spawn(move || {
            for stream in listener.incoming() {
                if accepting.gone.load(Ordering::Relaxed) {
                    return;
                }
                let Ok(stream) = stream else { continue };
                let state = Arc::clone(&accepting);
                thread::spawn(move || state.carry(stream));
            }
        });
        Ok(Self { state, address })
    }

    /// Stops all traffic.
    pub fn cut(&self) {
        self.state.cut.store(true, Ordering::Relaxed);
    }

    /// Lets new connections through, and closes those that there are.
    pub fn restore(&self) {
        if self.state.cut.swap(false, Ordering::Relaxed) {
            self.state.restored.fetch_add(1, Ordering::Relaxed);
        }
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.state.gone.store(true, Ordering::Relaxed);
        // Wakes the thread that accepts.
        let _ = TcpStream::connect_timeout(&self.address, Duration::from_secs(1));
    }
}

impl State {
    fn carry(self: Arc<Self>, near: TcpStream) {
        let began = self.restored.load(Ordering::Relaxed);
        while self.cut.load(Ordering::Relaxed) && !self.gone.load(Ordering::Relaxed) {
            thread::sleep(INTERVAL);
        }
        if self.is_over(began) {
            return;
        }
        let Ok(far) = TcpStream::connect_timeout(&self.to, Duration::from_secs(1)) else {
            return;
        };
        let (Ok(near_too), Ok(far_too)) = (near.try_clone(), far.try_clone()) else {
            return;
        };
        let state = Arc::clone(&self);
        let back = thread::spawn(move || state.pump(far_too, near_too, began));
        self.pump(near, far, began);
        // It cannot panic, and ends with its sockets.
        let _ = back.join();
    }

    fn is_over(&self, began: u64) -> bool {
        self.gone.load(Ordering::Relaxed) || self.restored.load(Ordering::Relaxed) != began
    }

    /// Carries bytes until one side is done, and then ends both.
    fn pump(&self, mut from: TcpStream, mut to: TcpStream, began: u64) {
        let mut buffer = vec![0; 64 << 10];
        let _ = from.set_nodelay(true);
        let _ = from.set_read_timeout(Some(INTERVAL));
        while !self.is_over(began) {
            if self.cut.load(Ordering::Relaxed) {
                thread::sleep(INTERVAL);
                continue;
            }
            match from.read(&mut buffer) {
                Ok(0) => break,
                Ok(len) => {
                    // What was read before the cut does not arrive after it.
                    while self.cut.load(Ordering::Relaxed) && !self.is_over(began) {
                        thread::sleep(INTERVAL);
                    }
                    if self.is_over(began) || to.write_all(&buffer[..len]).is_err() {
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
        let far = TcpListener::bind((Ipv4Addr::LOCALHOST, free_ports(1).unwrap()[0])).unwrap();
        let proxy = Proxy::new(far.local_addr().unwrap()).unwrap();
        let soon = Some(Duration::from_secs(5));
        let mut near = TcpStream::connect(proxy.address).unwrap();
        let (mut other, _) = far.accept().unwrap();
        near.write_all(b"one").unwrap();
        let mut read = [0; 3];
        other.set_read_timeout(soon).unwrap();
        other.read_exact(&mut read).unwrap();
        assert_eq!(&read, b"one");
        proxy.cut();
        near.write_all(b"two").unwrap();
        other
            .set_read_timeout(Some(Duration::from_millis(200)))
            .unwrap();
        assert!(other.read_exact(&mut read).is_err());
        proxy.restore();
        other.set_read_timeout(soon).unwrap();
        assert_eq!(other.read(&mut read).unwrap_or(0), 0);
        let mut near = TcpStream::connect(proxy.address).unwrap();
        let (mut other, _) = far.accept().unwrap();
        near.write_all(b"six").unwrap();
        other.set_read_timeout(soon).unwrap();
        other.read_exact(&mut read).unwrap();
        assert_eq!(&read, b"six");
    }
}
