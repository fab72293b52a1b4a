//! Finds free TCP ports for nodes that are about to start.
//!
//! A port looks free until its node has started, and while that node is down. So a process first claims a whole block of
//! ports, which other test processes then avoid. The claim is a UDP socket on the block's first port: only one process can
//! have it, it disturbs no TCP listener, and it ends with the process.

use std::collections::VecDeque;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::sync::{LazyLock, Mutex, PoisonError};

use anyhow::{Context as _, Result, ensure};
use socket2::{Domain, Socket, Type};

/// The ports stay below 32768, where Linux's ephemeral ports begin (49152 on macOS). Otherwise a connection to a
/// stopped node could get that node's port as its source port and connect to itself (TCP simultaneous open), and the
/// node could not restart. The ports from 30,000 belong to the example `counter`.
const FIRST_PORT: u16 = 10_000;
const BLOCK_COUNT: u16 = 200;
const PORTS_PER_BLOCK: u16 = 100;
/// A process gives up its older claims, so that a long run leaves blocks for other processes.
const MAX_CLAIMS: usize = 20;

static ALLOCATOR: LazyLock<Mutex<Allocator>> = LazyLock::new(|| {
    let block = RandomState::new().hash_one(0) % u64::from(BLOCK_COUNT);
    Mutex::new(Allocator::starting_at(block as u16))
});

/// Returns `count` consecutive free ports, at most 100. A process reuses a port only after it has used the whole range.
pub fn free_ports(count: usize) -> Result<Vec<u16>> {
    let mut allocator = ALLOCATOR.lock().unwrap_or_else(PoisonError::into_inner);
    allocator.take(count)
}

struct Allocator {
    next_block: u16,
    /// The ports of the newest claim that have not been handed out.
    unused: Range<u16>,
    claims: VecDeque<UdpSocket>,
}

impl Allocator {
    fn starting_at(block: u16) -> Self {
        Self {
            next_block: block,
            unused: 0..0,
            claims: VecDeque::new(),
        }
    }

    fn take(&mut self, count: usize) -> Result<Vec<u16>> {
        ensure!(
            count <= PORTS_PER_BLOCK.into(),
            "{count} ports do not fit into a block of {PORTS_PER_BLOCK}"
        );

        (0..BLOCK_COUNT * PORTS_PER_BLOCK)
            .find_map(|_| self.try_next_ports(count))
            .with_context(|| format!("no {count} consecutive free ports at or above {FIRST_PORT}"))
    }

    fn try_next_ports(&mut self, count: usize) -> Option<Vec<u16>> {
        if self.unused.len() < count {
            self.claim_next_block().ok()?;
        }

        let ports: Vec<_> = self.unused.by_ref().take(count).collect();
        ports.iter().copied().all(is_free).then_some(ports)
    }

    fn claim_next_block(&mut self) -> io::Result<()> {
        let first = FIRST_PORT + self.next_block * PORTS_PER_BLOCK;
        self.next_block = (self.next_block + 1) % BLOCK_COUNT;

        let claim = UdpSocket::bind((Ipv4Addr::LOCALHOST, first))?;
        self.claims.push_back(claim);
        if self.claims.len() > MAX_CLAIMS {
            self.claims.pop_front();
        }
        self.unused = first..first + PORTS_PER_BLOCK;
        Ok(())
    }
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
    fn two_processes_that_start_at_one_block_get_different_ports() {
        let mut first = Allocator::starting_at(7);
        let mut second = Allocator::starting_at(7);

        let taken = first.take(3).unwrap();
        let other = second.take(3).unwrap();
        assert_ne!(taken[0] / PORTS_PER_BLOCK, other[0] / PORTS_PER_BLOCK);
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
