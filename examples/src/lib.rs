//! Finds free ports and starts processes, for the tests and for `counter`, which kills its own nodes.

mod processes;

use std::io;
use std::net::{Ipv4Addr, TcpListener};

use raft_actor::NodeId;

pub use processes::{Processes, stdin_lines};

/// Returns the first of three consecutive free ports.
///
/// # Errors
/// [`io::ErrorKind::AddrInUse`] if there are no three consecutive free ports.
pub fn free_ports() -> io::Result<u16> {
    // Linux uses the ports from 32768 for outgoing connections. Such a connection could take the port of a node while
    // the node restarts, so all ports here are lower. The tests, which run beside an example, use those below 30000.
    const FIRST: u16 = 30_000;
    const TRIPLES: u16 = 900;

    // Examples that run at the same time start their search at different ports.
    let start = (std::process::id() % u32::from(TRIPLES)) as u16;
    let is_free = |port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).is_ok();
    (0..TRIPLES)
        .map(|n| FIRST + (start + n) % TRIPLES * 3)
        .find(|first| (*first..first + 3).all(is_free))
        .ok_or_else(|| {
            io::Error::new(
                io::ErrorKind::AddrInUse,
                "no three consecutive ports are free",
            )
        })
}

/// Returns the list of peers for nodes 1, 2 and 3, which use three consecutive ports.
pub fn peers(first_port: u16) -> impl Iterator<Item = (NodeId, String)> {
    (1..=3)
        .zip(first_port..)
        .map(|(id, port)| (NodeId(id), format!("127.0.0.1:{port}")))
}
