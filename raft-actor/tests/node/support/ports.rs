//! Allocates TCP ports for the nodes of a test.

use std::net::TcpListener;
use std::sync::atomic::{AtomicU32, Ordering};

/// Returns a free loopback address, and never the same one twice. The port is below the ephemeral range, because an
/// outgoing connection could otherwise take it while a node is down.
pub(crate) fn free_address() -> String {
    static PORT_COUNTER: AtomicU32 = AtomicU32::new(0);
    let first = std::process::id() * 64;
    loop {
        let port = 12_000 + (first + PORT_COUNTER.fetch_add(1, Ordering::Relaxed)) % 20_000;
        let port = u16::try_from(port).unwrap();
        if TcpListener::bind(("127.0.0.1", port)).is_ok() {
            return format!("127.0.0.1:{port}");
        }
    }
}
