//! A TCP proxy in front of a node, with which a test can slow down, pause and break connections.

use std::io::{Read, Write};
use std::net::{Shutdown as Direction, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::thread;
use std::time::Duration;

const SMALL_PACKET_BYTES: usize = 8 << 10;

/// Forwards the connections to one node.
#[derive(Default)]
pub struct Proxy {
    /// If set, each connection is limited to 8 Mbit/s.
    pub is_slow: AtomicBool,
    /// If set, nothing is forwarded, and the connections stay open.
    pub is_paused: AtomicBool,
    /// If set, a connection is closed when more than a small packet arrives at once.
    pub breaks_at_large_packets: AtomicBool,
    /// Changing this counter closes all connections, and discards the data that they have not delivered.
    pub generation: AtomicU64,
}

impl Proxy {
    /// Starts a proxy that forwards to the address `to`. Returns the proxy and the address on which it listens.
    pub fn start(to: String) -> (Arc<Self>, String) {
        Self::start_at("127.0.0.1:0", to)
    }

    /// Like [`start`](Self::start), but listens on `address`.
    pub fn start_at(address: &str, to: String) -> (Arc<Self>, String) {
        let listener = TcpListener::bind(address).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let proxy = Arc::new(Self::default());
        let shared = Arc::clone(&proxy);
        thread::spawn(move || {
            for near in listener.incoming().flatten() {
                let Ok(far) = TcpStream::connect(&to) else {
                    continue;
                };
                let back = (far.try_clone().unwrap(), near.try_clone().unwrap());
                for (from, to) in [(near, far), back] {
                    let proxy = Arc::clone(&shared);
                    thread::spawn(move || proxy.forward_bytes(from, to));
                }
            }
        });
        (proxy, address)
    }

    fn forward_bytes(&self, mut from: TcpStream, mut to: TcpStream) {
        let generation = self.generation.load(SeqCst);
        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = from.read(&mut buffer) {
            while self.is_paused.load(SeqCst) {
                thread::sleep(Duration::from_millis(5));
            }
            if self.is_slow.load(SeqCst) {
                thread::sleep(Duration::from_micros(len as u64));
            }
            if len > SMALL_PACKET_BYTES && self.breaks_at_large_packets.load(SeqCst) {
                break;
            }
            if generation != self.generation.load(SeqCst) || to.write_all(&buffer[..len]).is_err() {
                break;
            }
        }
        let _ = (from.shutdown(Direction::Both), to.shutdown(Direction::Both));
    }
}
