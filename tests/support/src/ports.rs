//! Finds free TCP ports for nodes that are about to start.

use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context as _, Result};
use socket2::{Domain, Socket, Type};

/// The ports stay below 32768, where Linux's ephemeral ports begin (49152 on macOS). Otherwise a connection to a
/// stopped node could get that node's port as its source port and connect to itself (TCP simultaneous open), and the
/// node could not restart.
const FIRST_PORT: u64 = 10_000;
const PORT_COUNT: u64 = 22_000;

/// Returns `count` consecutive free ports. A process reuses a port only after it has used the whole range.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    static NEXT_PORT_OFFSET: OnceLock<AtomicU64> = OnceLock::new();
    // A random start makes it unlikely that concurrent processes choose the same ports.
    let next = NEXT_PORT_OFFSET
        .get_or_init(|| AtomicU64::new(RandomState::new().hash_one(0) % PORT_COUNT));
    let count = count as u64;
    (0..PORT_COUNT)
        .map(|_| next.fetch_add(count.max(1), Ordering::Relaxed) % PORT_COUNT)
        .filter(|start| start + count <= PORT_COUNT)
        .map(|start| (FIRST_PORT + start..FIRST_PORT + start + count).map(|port| port as u16))
        .find(|ports| ports.clone().all(is_free))
        .map(Iterator::collect)
        .with_context(|| format!("no {count} consecutive free ports at or above {FIRST_PORT}"))
}

/// Returns a loopback address with a free port. Panics if there is none.
#[must_use]
pub fn free_address() -> String {
    format!("127.0.0.1:{}", free_ports(1).expect("a free port")[0])
}

/// Whether a listener could use this port of the loopback address.
///
/// The check does not listen. A process that another thread is starting shares all sockets until it runs its program,
/// so a listener could keep the port in use after it was closed here.
#[must_use]
pub fn is_free(port: u16) -> bool {
    let bind = || -> io::Result<()> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        // As for a listener of the standard library. On Windows, this option would allow a port that is in use.
        socket.set_reuse_address(cfg!(unix))?;
        socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, port)).into())
    };
    bind().is_ok()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;
    use std::process::Command;

    use super::*;

    #[test]
    fn ports_are_free_consecutive_and_below_the_ephemeral_range() {
        let held = free_ports(1).unwrap()[0];
        let _listener = TcpListener::bind((Ipv4Addr::LOCALHOST, held)).unwrap();
        assert!(!is_free(held));
        for _ in 0..100 {
            let ports = free_ports(40).unwrap();
            assert_eq!(ports.len(), 40);
            assert!(ports.windows(2).all(|pair| pair[0] + 1 == pair[1]));
            assert!(ports.iter().all(|port| (10_000..32_768).contains(port)));
        }
    }

    #[test]
    fn a_port_is_free_while_another_thread_starts_processes() {
        std::thread::scope(|scope| {
            let starts = scope.spawn(|| {
                for _ in 0..200 {
                    // The test program itself exists on every system.
                    let mut program = Command::new(std::env::current_exe().unwrap());
                    program.arg("--list").output().unwrap();
                }
            });
            for _ in (0..10_000).take_while(|_| !starts.is_finished()) {
                let port = free_ports(1).unwrap()[0];
                TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
            }
        });
    }
}
